//! State of one partition that a consumer reads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::confirmation::{Confirmation, Role};
use super::settings::ConsumerBuilder;
use crate::cluster::metadata::{Snapshot, TopicInfo};
use crate::error::Error;

/// State of one partition that a consumer reads.
#[derive(Debug)]
pub(super) struct Partition {
    pub(super) topic: Arc<str>,
    pub(super) topic_id: Bytes,
    pub(super) partition: i32,
    /// Offset of the next record to return to the program.
    pub(super) position: i64,
    /// Offset of the next record to fetch. Ahead of `position` if fetched records have not been returned yet.
    pub(super) fetch_position: i64,
    /// Offset at which reading of the partition ends.
    pub(super) until: i64,
    /// Whether the program also gets the records outside its range that a batch has.
    pub(super) has_whole_batches: bool,
    /// Counter that is incremented whenever fetching restarts, for example after a seek. Fetch responses echo it, so
    /// outdated ones can be ignored.
    pub(super) session: u32,
    pub(super) last_epoch: i32,
    pub(super) paused: bool,
    pub(super) failures: u32,
    /// Error that the broker returned for the last request for this partition, if any.
    pub(super) trouble: Option<Error>,
    /// Largest high watermark reported by any broker, so that switching to a lagging replica does not lower it.
    pub(super) high_watermark: Option<i64>,
    /// Last stable offset in the newest fetch response.
    pub(super) last_stable_offset: i64,
    /// Offset below which the replica of the newest fetch response may have removed tombstones.
    pub(super) tombstones_removed_to: i64,
    /// Whether an open transaction blocks this `read_committed` consumer. If so, the fetch position has reached the
    /// last stable offset but is still below the high watermark.
    pub(super) is_held_up: bool,
    /// Broker to avoid after a failed fetch of this partition, as (broker id, deadline). Until the deadline, the
    /// consumer skips this broker when it chooses a replica in its own rack.
    pub(super) avoided: Option<(i32, Instant)>,
    /// What a follower's answers must fit; `None` until the leader has accepted the position.
    pub(super) confirmation: Option<Confirmation>,
    /// Role of the broker in [`Fetching::Set`].
    pub(super) role: Role,
    pub(super) state: Fetching,
}

/// How long the consumer avoids a follower after fetching a partition from it has failed.
const AVOIDED_FOR: Duration = Duration::from_secs(5);
/// How long the consumer waits before checking again whether a leaderless partition has a leader.
pub(super) const LEADERLESS_WAIT: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fetching {
    /// The partition is not being fetched yet. The consumer must still request it from the partition's leader, or from
    /// a replica in the consumer's rack.
    Unset,
    /// The partition is being fetched from the broker with this id.
    Set(i32),
    /// Backing off after an error: fetching is retried at the given time.
    Waiting(Instant),
    /// The partition has no leader. The consumer retries at the given time, or as soon as the metadata names a leader.
    Leaderless(Instant),
    /// The consumer's position was out of range. The consumer is looking up a new offset to continue from.
    LookedUp,
    /// Fetching stopped because of an error, which is returned to the application. A seek resumes it.
    Stopped,
    /// The partition has been read up to the offset at which the consumer was told to stop.
    Done,
    /// The partition was unassigned from the consumer. Its slot in the consumer's partition list can be reused.
    Gone,
}

impl Partition {
    pub(super) fn new(topic: &TopicInfo, partition: i32, start: i64, until: i64) -> Self {
        let mut partition = Self {
            topic: topic.name.clone(),
            topic_id: topic.id.clone(),
            partition,
            position: start,
            fetch_position: start,
            until,
            has_whole_batches: false,
            session: 0,
            last_epoch: -1,
            paused: false,
            failures: 0,
            trouble: None,
            high_watermark: None,
            last_stable_offset: 0,
            tombstones_removed_to: 0,
            is_held_up: false,
            avoided: None,
            confirmation: None,
            role: Role::Unchecked,
            state: Fetching::Unset,
        };
        partition.check_done();
        partition
    }

    /// Returns whether the metadata still has this partition's topic under the topic id that the consumer knows. A
    /// topic that was deleted and created again has a new id.
    pub(super) fn is_known(&self, snapshot: &Snapshot) -> bool {
        snapshot.topic(&self.topic).is_some_and(|topic| topic.id == self.topic_id)
    }

    /// Returns the broker from which to read this partition: a replica in the consumer's rack if there is one,
    /// otherwise the leader. Returns `None` if the topic is not known, or the partition has no leader.
    pub(super) fn source(&self, snapshot: &Snapshot, settings: &ConsumerBuilder, now: Instant) -> Option<i32> {
        if !self.is_known(snapshot) {
            return None;
        }
        let leader = || snapshot.leader(&self.topic, self.partition);
        let is_confirmed =
            |known: Confirmation| Some(known.leader_epoch) >= snapshot.leader_epoch(&self.topic, self.partition);
        let rack = &*settings.rack;
        if rack.is_empty() || settings.leader_checks && !self.confirmation.is_some_and(is_confirmed) {
            return leader();
        }
        let avoided = |broker| self.avoided.is_some_and(|(known, until)| known == broker && until > now);
        snapshot.nearest(&self.topic, self.partition, rack, avoided).or_else(leader)
    }

    /// Records that fetching this partition from `broker` failed, so that other replicas are preferred for a while.
    pub(super) fn avoid(&mut self, broker: i32) {
        self.avoid_for(broker, AVOIDED_FOR);
    }

    pub(super) fn avoid_for(&mut self, broker: i32, time: Duration) {
        self.avoided = Some((broker, Instant::now() + time));
        self.confirmation = None;
    }

    pub(super) fn check_done(&mut self) {
        if self.fetch_position >= self.until {
            self.state = Fetching::Done;
        }
    }
}
