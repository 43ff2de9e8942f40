//! State of one partition that a consumer reads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::error::Error;
use crate::metadata::{Snapshot, TopicInfo};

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
    /// Serial number of the current position, sent with each request. Answers with an older number are ignored.
    pub(super) session: u32,
    pub(super) last_epoch: i32,
    pub(super) paused: bool,
    pub(super) failures: u32,
    /// Error that the broker returned for the last request.
    pub(super) trouble: Option<Error>,
    /// The highest high watermark that any broker sent. It does not decrease when another replica is read.
    pub(super) high_watermark: Option<i64>,
    /// Whether an open transaction at the fetch position blocks committed records after it.
    pub(super) is_held_up: bool,
    /// A broker in the consumer's rack that did not serve this partition, and the time until which it is not asked
    /// again.
    pub(super) avoided: Option<(i32, Instant)>,
    pub(super) state: Fetching,
}

/// Time for which a follower that did not serve a partition is skipped.
const AVOIDED_FOR: Duration = Duration::from_secs(5);
/// Time between two checks of a partition without a leader.
pub(super) const LEADERLESS_WAIT: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fetching {
    /// The partition is on no fetch stream. It must be added to that of its leader, or of a replica in the consumer's
    /// rack.
    Unset,
    /// The partition is being fetched from the broker with this id.
    Set(i32),
    /// Fetching the partition is retried at this time.
    Waiting(Instant),
    /// The partition has no leader. This is checked again at this time, or when the metadata names a leader.
    Leaderless(Instant),
    /// The partition's new position is being looked up.
    LookedUp,
    /// An error that was returned to the program stopped the partition. A seek resumes it.
    Stopped,
    /// The partition has been read up to its end offset.
    Done,
    /// The partition was removed. Its index in `partitions` can be reused.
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
            session: 0,
            last_epoch: -1,
            paused: false,
            failures: 0,
            trouble: None,
            high_watermark: None,
            is_held_up: false,
            avoided: None,
            state: Fetching::Unset,
        };
        partition.check_done();
        partition
    }

    /// Returns whether the metadata has this partition's topic with the same id. A topic that is deleted and created
    /// again has a new id.
    pub(super) fn is_known(&self, snapshot: &Snapshot) -> bool {
        snapshot.topic(&self.topic).is_some_and(|topic| topic.id == self.topic_id)
    }

    /// Returns the broker from which to read this partition: the nearest replica, or the leader. Returns `None` if the
    /// topic is not known, or the partition has no leader.
    pub(super) fn source(&self, snapshot: &Snapshot, rack: &str, now: Instant) -> Option<i32> {
        if !self.is_known(snapshot) {
            return None;
        }
        let leader = || snapshot.leader(&self.topic, self.partition);
        if rack.is_empty() {
            return leader();
        }
        let avoided = |broker| self.avoided.is_some_and(|(known, until)| known == broker && until > now);
        snapshot.nearest(&self.topic, self.partition, rack, avoided).or_else(leader)
    }

    /// Records that this broker did not serve the partition. Another replica is then used for some time.
    pub(super) fn avoid(&mut self, broker: i32) {
        self.avoided = Some((broker, Instant::now() + AVOIDED_FOR));
    }

    pub(super) fn check_done(&mut self) {
        if self.fetch_position >= self.until {
            self.state = Fetching::Done;
        }
    }
}
