//! Lets a consumer read from a follower in its rack, and keep what only the leader can promise.
//!
//! A follower does not know whether a reader's position belongs to a log that has lost records. It may also lack an
//! erasure that the leader has, and it compacts at its own times. So with
//! [`leader_checks`](super::ConsumerBuilder::leader_checks), a partition's first answer comes from the leader. A
//! follower's answer counts only if it [fits](Confirmation::admits) that one. The partition returns to the leader when
//! an answer does not fit, after any failure, and when the follower is silent.

use std::pin::Pin;
use std::task::Context;
use std::time::{Duration, Instant};

use flowstone_protocol::pb;
use tokio::time::{Sleep, sleep};

use super::Consumer;
use super::confirmation::{Confirmation, Role};
use super::partition::{Fetching, Partition};

/// Interval at which a consumer without records counts the silence of followers.
const SILENCE_TICK: Duration = Duration::from_secs(1);
/// Number of such intervals after which a partition goes to its leader. The follower may be hours behind. If the
/// partition is only idle, waiting at the leader costs nothing.
const SILENCE_TICKS_MAX: u8 = 5;
/// Time for which a silent follower is avoided, unless the leader has nothing to send either.
const SILENT_AVOIDED_FOR: Duration = Duration::from_secs(30);

pub(super) type SilenceTimer = Option<Pin<Box<Sleep>>>;

impl Partition {
    /// Judges an answer whose last batch has the leader epoch `last_epoch`. If it returns false, the answer must be
    /// dropped, and the partition be fetched again.
    pub(super) fn accepts(&mut self, response: &pb::FetchResponse, last_epoch: i32) -> bool {
        match (self.role, self.confirmation, self.state) {
            (Role::Unchecked, ..) => true,
            (Role::Leader { epoch }, earlier, _) => {
                self.confirmation = Some(Confirmation {
                    leader_epoch: epoch.max(last_epoch),
                    // No follower of a busy partition has the newest high watermark.
                    high_watermark: earlier.map_or(response.high_watermark, |earlier| earlier.high_watermark),
                    tombstones_removed_to: response.tombstones_removed_to,
                });
                true
            }
            (Role::Follower { .. }, Some(known), Fetching::Set(broker))
                if !known.admits(response, self.fetch_position) =>
            {
                self.avoid(broker);
                false
            }
            (Role::Follower { .. }, ..) => {
                self.role = Role::Follower { silent_ticks: 0 };
                // A later leader may have begun with a shorter log.
                self.confirmation.take_if(|known| last_epoch > known.leader_epoch);
                self.confirmation.is_some()
            }
        }
    }

    /// Counts a tick without records. Returns whether the partition must leave its follower.
    fn has_waited_too_long(&mut self) -> bool {
        match (&mut self.role, self.state) {
            _ if self.paused => {}
            (Role::Follower { silent_ticks }, Fetching::Set(broker)) => {
                *silent_ticks += 1;
                if *silent_ticks >= SILENCE_TICKS_MAX {
                    self.avoid_for(broker, SILENT_AVOIDED_FOR);
                    return true;
                }
            }
            // The partition is idle, or waits for a transaction. That is not the follower's fault.
            (Role::Leader { .. }, Fetching::Set(_)) if self.confirmation.is_none() => self.avoided = None,
            _ => {}
        }
        false
    }
}

impl Consumer {
    /// Moves a partition to a replica in the consumer's rack, if the leader's answer or the end of an avoidance allows it.
    pub(super) fn move_nearer(&mut self, index: usize) {
        let partition = &mut self.partitions[index];
        let Fetching::Set(broker) = partition.state else { return };
        let is_forgiven = partition.avoided.take_if(|(_, until)| *until <= Instant::now()).is_some();
        let is_confirmed = matches!(partition.role, Role::Leader { .. }) && partition.avoided.is_none();
        if is_forgiven || is_confirmed {
            let source = partition.source(&self.settings.cluster.snapshot(), &self.settings, Instant::now());
            if source.is_some_and(|source| source != broker) {
                self.unset(index);
                self.dirty = true;
            }
        }
    }

    /// Sends the partitions of silent followers to their leaders. Call it whenever the consumer has nothing to return,
    /// so that the time which the program spends elsewhere does not count.
    pub(super) fn leave_silent_followers(&mut self, context: &mut Context<'_>) {
        while self.settings.checks_followers() {
            let timer = self.silence_timer.get_or_insert_with(|| Box::pin(sleep(SILENCE_TICK)));
            if timer.as_mut().poll(context).is_pending() {
                return;
            }
            self.silence_timer = None;
            for index in 0..self.partitions.len() {
                let partition = &mut self.partitions[index];
                if partition.has_waited_too_long() {
                    self.unset(index);
                    self.dirty = true;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::metadata::TopicInfo;

    fn answer(high_watermark: i64, tombstones_removed_to: i64) -> pb::FetchResponse {
        pb::FetchResponse { high_watermark, tombstones_removed_to, ..Default::default() }
    }

    #[test]
    fn silent_follower_is_avoided_only_if_the_leader_has_records() {
        for leader_has_records in [true, false] {
            let mut partition = Partition::new(&TopicInfo::from_pb(&pb::TopicMetadata::default()), 0, 50, i64::MAX);
            (partition.role, partition.state) = (Role::Follower { silent_ticks: 0 }, Fetching::Set(2));
            assert_eq!((1..=9).find(|_| partition.has_waited_too_long()), Some(SILENCE_TICKS_MAX));
            (partition.role, partition.state) = (Role::Leader { epoch: 3 }, Fetching::Set(1));
            assert!(!leader_has_records || partition.accepts(&answer(100, 0), 3));
            assert!(!partition.has_waited_too_long());
            assert_eq!(partition.avoided.is_some(), leader_has_records);
        }
    }

    #[test]
    fn follower_counts_only_if_its_answer_fits_that_of_the_leader() {
        let topic = TopicInfo::from_pb(&pb::TopicMetadata::default());
        // The reader is at offset 50, and the leader of epoch 3 has 100 offsets.
        for (what, leader_removed_to, follower, last_epoch, counts, is_avoided) in [
            ("level", 0, answer(100, 0), 3, true, false),
            ("older records", 0, answer(120, 0), 2, true, false),
            ("behind", 0, answer(99, 0), 3, false, true),
            ("later leader", 0, answer(120, 0), 4, false, false),
            ("compacted alike", 70, answer(100, 70), 3, true, false),
            ("compacted behind the reader", 20, answer(100, 50), 3, true, false),
            ("compacted further", 0, answer(100, 70), 3, false, true),
            ("compacted less", 70, answer(100, 0), 3, false, true),
        ] {
            let mut partition = Partition::new(&topic, 0, 50, i64::MAX);
            (partition.role, partition.state) = (Role::Leader { epoch: 3 }, Fetching::Set(1));
            assert!(partition.accepts(&answer(100, leader_removed_to), 2));
            (partition.role, partition.state) = (Role::Follower { silent_ticks: 0 }, Fetching::Set(2));
            assert_eq!(partition.accepts(&follower, last_epoch), counts, "{what}");
            assert_eq!((partition.confirmation.is_some(), partition.avoided.is_some()), (counts, is_avoided), "{what}");
        }
    }
}
