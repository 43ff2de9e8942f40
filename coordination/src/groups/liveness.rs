//! Member liveness: when a member last sent a message, and for how long it has kept partitions that it was asked to
//! give up. The coordinator keeps this in memory only.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flowstone_protocol::TopicPartition;

use super::state::Member;

/// When a consumer group member last sent a message, and when it was asked to give up each revoked partition.
#[derive(Clone, Debug)]
pub struct MemberLiveness {
    heard: Instant,
    /// Maps each partition that the member has to give up to the time at which the coordinator revoked it. The
    /// rebalance timeout applies to each partition separately.
    revoking: BTreeMap<TopicPartition, Instant>,
    /// Since when the coordinator waits for a classic member's `JoinGroup` or `SyncGroup`.
    awaited: Option<Instant>,
}

/// Whether the coordinator keeps a member, or why it removes the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Stays,
    /// The member must be removed, because it sent nothing during its session timeout.
    IsSilent,
    /// The member must be removed, because it did not give up a revoked partition within its rebalance timeout. Also
    /// for a classic member that did not join again, or did not fetch its assignment, within that time.
    Keeps,
}

impl MemberLiveness {
    /// Starts tracking whether a group member is alive. The member's session timeout starts at `now`.
    pub fn new(now: Instant) -> Self {
        Self { heard: now, revoking: BTreeMap::new(), awaited: None }
    }

    /// Restarts the session timeout, because the member has sent a message.
    pub fn note_message(&mut self, now: Instant) {
        self.heard = now;
    }

    /// Restarts the session timeout and the rebalance timeouts of a group member. Called after the coordinator's
    /// process was suspended, because the coordinator may have missed messages from the member.
    pub fn restart(&mut self, now: Instant) {
        self.heard = now;
        self.revoking.values_mut().chain(&mut self.awaited).for_each(|since| *since = now);
    }

    /// Starts the rebalance timeout of a classic member that was told to join again, unless it runs already.
    pub fn told_to_join(&mut self, now: Instant) {
        self.awaited.get_or_insert(now);
    }

    /// Restarts the timeouts of a classic member that has joined, and now has to fetch its assignment. Only from that
    /// assignment does a cooperative member learn which partitions to give up.
    pub fn joined(&mut self, now: Instant) {
        self.awaited = Some(now);
        self.restart(now);
    }

    /// Records that a classic member has fetched its assignment.
    pub fn synced(&mut self) {
        self.awaited = None;
    }

    /// Replaces the set of partitions that the member must give up with `revoking`, which must be sorted. For
    /// partitions that were not in the set before, the rebalance timeout starts at `now`.
    pub fn asked(&mut self, revoking: &[TopicPartition], now: Instant) {
        self.revoking.retain(|tp, _| revoking.binary_search(tp).is_ok());
        for tp in revoking {
            self.revoking.entry(*tp).or_insert(now);
        }
    }

    pub fn verdict(&self, member: &Member, now: Instant) -> Verdict {
        if now.saturating_duration_since(self.heard) > member.session_timeout() {
            Verdict::IsSilent
        } else if self.keeps(member.rebalance_timeout(), now) {
            Verdict::Keeps
        } else {
            Verdict::Stays
        }
    }

    /// Returns whether the member still owns a partition that it was asked to give up more than `timeout` ago, or has
    /// been awaited for that long.
    fn keeps(&self, timeout: Duration, now: Instant) -> bool {
        self.revoking.values().chain(&self.awaited).any(|since| now.saturating_duration_since(*since) > timeout)
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{PartitionId, TopicId};

    use super::*;

    fn tp(partition: i32) -> TopicPartition {
        TopicPartition { topic: TopicId::new(1), partition: PartitionId::new(partition) }
    }

    #[test]
    fn classic_member_has_one_rebalance_timeout_to_join_and_one_to_sync() {
        let (start, timeout) = (Instant::now(), Duration::from_secs(60));
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut liveness = MemberLiveness::new(start);
        liveness.told_to_join(at(0));
        liveness.told_to_join(at(50));
        assert!(!liveness.keeps(timeout, at(60)) && liveness.keeps(timeout, at(61)));
        liveness.joined(at(55));
        assert!(!liveness.keeps(timeout, at(115)) && liveness.keeps(timeout, at(116)));
        liveness.synced();
        assert!(!liveness.keeps(timeout, at(1_000)));
    }

    #[test]
    fn member_that_gives_up_partitions_survives_many_rebalances() {
        let (start, timeout) = (Instant::now(), Duration::from_secs(60));
        let mut liveness = MemberLiveness::new(start);
        // Every 20 s the member gives up one partition and is asked for the next one.
        for round in 0..30 {
            let now = start + Duration::from_secs(20) * round;
            liveness.asked(&[tp(round as i32)], now);
            assert!(!liveness.keeps(timeout, now), "round {round}");
        }
        // A partition that is kept counts, even if others are given up.
        let asked = start + Duration::from_secs(600);
        for round in 0..5 {
            let now = asked + Duration::from_secs(20) * round;
            liveness.asked(&[tp(100), tp(200 + round as i32)], now);
            assert_eq!(liveness.keeps(timeout, now), round > 3, "round {round}");
        }
        liveness.asked(&[], asked);
        assert!(!liveness.keeps(timeout, asked + timeout * 10));
    }
}
