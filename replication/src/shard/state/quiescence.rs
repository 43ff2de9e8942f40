//! Quiesced Raft groups, and the sessions whose group heartbeats cover them.

use std::collections::BTreeMap;

use flowstone_protocol::{BrokerId, ReplicaId, TopicPartition};

use crate::peer::RestingGroup;
use crate::raft_adapter::{QUIESCED_FOLLOWERS_MAX, Rest, mix};

/// A shard of another broker, with which there may be a heartbeat session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lane {
    pub(crate) broker: BrokerId,
    pub(crate) lane: u32,
}

/// State of a quiesced Raft group, as its local replica knows it. It fits into a few cache lines; reading it from the
/// replica would touch dozens.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QuiescedState {
    pub(crate) rest: Rest,
    pub(crate) own: ReplicaId,
    /// Broker of the Raft group's leader.
    pub(crate) broker: BrokerId,
    /// Whether the replica has handled no events since this state was read. If it has, the state is read again after
    /// its step.
    pub(crate) is_certain: bool,
    /// Tick since which the state has not changed.
    pub(crate) since: u64,
    /// Tick of the last heartbeat that the leader sent for this Raft group alone.
    pub(crate) heard_at: Option<u64>,
    /// Bit set of the followers that answered a heartbeat for this Raft group alone.
    pub(crate) answered: u8,
    /// Shards whose sessions cover the group: the leader's shard, or the shard of each follower.
    pub(crate) lanes: [Option<Lane>; QUIESCED_FOLLOWERS_MAX],
}

impl QuiescedState {
    /// Returns the other replicas of the Raft group, with their positions in `lanes`.
    pub(crate) fn others(&self) -> impl Iterator<Item = (usize, ReplicaId)> {
        self.rest.others.into_iter().enumerate().take_while(|(_, other)| other.get() != 0)
    }

    /// Returns whether group heartbeats replace all heartbeats of the Raft group.
    pub(crate) fn has_group_heartbeats(&self) -> bool {
        self.is_certain && self.others().all(|(at, _)| self.lanes[at].is_some())
    }

    pub(crate) fn row(&self, tp: TopicPartition, at: usize) -> RestingGroup {
        let other = self.rest.others[at];
        let (leader, follower) = if self.rest.leads { (self.own, other) } else { (other, self.own) };
        RestingGroup { tp, leader, follower, term: self.rest.term }
    }
}

/// All heartbeat sessions of a shard.
#[derive(Debug)]
pub(crate) struct HeartbeatSessions {
    /// Number of the shard, counted from 1.
    pub(crate) own: u32,
    /// Id of the next session. It grows with every session and across restarts.
    pub(crate) next_session: u64,
    /// Sessions in which this shard has the leaders, by the followers' shard.
    pub(crate) told: BTreeMap<Lane, Told>,
    /// Sessions in which this shard has the followers, by the leaders' shard.
    pub(crate) heard: BTreeMap<Lane, Heard>,
}

impl HeartbeatSessions {
    /// Creates an empty list of sessions for the shard with this index. `start` must be larger than at earlier starts
    /// of the broker.
    pub(crate) fn new(shard: usize, start: u64) -> Self {
        let own = u32::try_from(shard + 1).unwrap_or(u32::MAX);
        Self { own, next_session: start << 20, told: BTreeMap::new(), heard: BTreeMap::new() }
    }

    /// Returns whether the shard has no heartbeat sessions, so that they need no clock.
    pub(crate) fn is_empty(&self) -> bool {
        self.told.is_empty() && self.heard.is_empty()
    }
}

impl HeartbeatSessions {
    /// Removes a Raft group from the session with the shard `lane`.
    pub(crate) fn left(&mut self, lane: Lane, leads: bool, row: RestingGroup) {
        if leads {
            if let Some(told) = self.told.get_mut(&lane) {
                told.groups -= 1;
                told.sum = told.sum.wrapping_sub(sum_of(&row));
                told.leaves.push(row);
            }
        } else if let Some(heard) = self.heard.get_mut(&lane) {
            heard.groups -= 1;
            heard.left.push(row);
        }
    }
}

/// A heartbeat session in which the local shard has the leaders.
#[derive(Debug)]
pub(crate) struct Told {
    pub(crate) session: u64,
    /// Number of the last group heartbeat that was sent.
    pub(crate) number: u64,
    /// Number of the last group heartbeat that was answered. `answered_at` is the tick of the answer.
    pub(crate) answered: u64,
    pub(crate) answered_at: u64,
    pub(crate) groups: usize,
    /// Checksum over all groups of the session.
    pub(crate) sum: u64,
    /// Groups that the next group heartbeat adds if they are still quiesced: table index, and id of the follower.
    pub(crate) joins: Vec<(u32, ReplicaId)>,
    pub(crate) leaves: Vec<RestingGroup>,
    /// Table index of a group that the session covered recently. Each group heartbeat is addressed to a group that the
    /// session covers.
    pub(crate) carrier: u32,
}

/// A heartbeat session in which the local shard has the followers.
#[derive(Debug)]
pub(crate) struct Heard {
    pub(crate) session: u64,
    pub(crate) number: u64,
    pub(crate) heard_at: u64,
    pub(crate) groups: usize,
    /// Checksum over all groups that the leaders' shard counts: the groups of the session, and those in `left`.
    pub(crate) sum: u64,
    /// Groups that this shard has removed from the session. The leaders' shard has not confirmed this yet.
    pub(crate) left: Vec<RestingGroup>,
}

/// Returns the checksum of a Raft group in a session. It must be the same on every broker.
pub(crate) fn sum_of(row: &RestingGroup) -> u64 {
    let topic = row.tp.topic.get();
    let words = [
        (topic >> 64) as u64,
        topic as u64,
        row.tp.partition.get() as u64,
        row.leader.get(),
        row.follower.get(),
        row.term.get(),
    ];
    words.into_iter().fold(0, |sum, word| mix(sum ^ word))
}
