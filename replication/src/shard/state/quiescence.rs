//! State of quiesced (idle) Raft groups, and of the shard-to-shard sessions that send one heartbeat for many of them.

use std::collections::BTreeMap;

use flowstone_protocol::{BrokerId, ReplicaId, TopicPartition};

use crate::peer::RestingGroup;
use crate::raft_adapter::{QUIESCED_FOLLOWERS_MAX, QuiescedGroup, mix};

/// Identifies a shard of another broker, with which group heartbeats may be exchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lane {
    pub(crate) broker: BrokerId,
    pub(crate) lane: u32,
}

/// Compact copy of an idle replica's Raft state, for handling heartbeats. It takes a few cache lines, whereas reading
/// the replica itself would touch dozens.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QuiescedState {
    pub(crate) rest: QuiescedGroup,
    pub(crate) own: ReplicaId,
    /// Broker of the Raft group's leader.
    pub(crate) broker: BrokerId,
    /// Whether this cached Raft state is current. Cleared when the replica gets an event, after which the state is read
    /// again.
    pub(crate) is_certain: bool,
    /// Tick at which the Raft group's state last changed.
    pub(crate) since: u64,
    /// Tick of the leader's last ordinary Raft heartbeat. Shared group heartbeats do not count.
    pub(crate) heard_at: Option<u64>,
    /// Bit set of the followers that responded to an ordinary Raft heartbeat. Shared group heartbeats do not count.
    pub(crate) answered: u8,
    /// For each peer, the remote shard whose shared heartbeat session covers this Raft group, if any. The peers are the
    /// followers on a leader, and the leader on a follower.
    pub(crate) lanes: [Option<Lane>; QUIESCED_FOLLOWERS_MAX],
}

impl QuiescedState {
    /// Returns the other replicas of the Raft group, with their positions in `lanes`.
    pub(crate) fn others(&self) -> impl Iterator<Item = (usize, ReplicaId)> {
        self.rest.others.into_iter().enumerate().take_while(|(_, other)| other.get() != 0)
    }

    /// Returns whether shared group heartbeats have replaced all of this Raft group's own heartbeats.
    pub(crate) fn has_group_heartbeats(&self) -> bool {
        self.is_certain && self.others().all(|(at, _)| self.lanes[at].is_some())
    }

    pub(crate) fn row(&self, tp: TopicPartition, at: usize) -> RestingGroup {
        let other = self.rest.others[at];
        let (leader, follower) = if self.rest.leads { (self.own, other) } else { (other, self.own) };
        RestingGroup { tp, leader, follower, term: self.rest.term }
    }
}

/// A shard's sessions with remote shards. Each session exchanges one heartbeat for many idle Raft groups.
#[derive(Debug)]
pub(crate) struct HeartbeatSessions {
    /// Number of the shard, counted from 1.
    pub(crate) own: u32,
    /// Id of the next group-heartbeat session. It grows with every session and across restarts.
    pub(crate) next_session: u64,
    /// Sessions in which this shard sends group heartbeats, by receiving shard.
    pub(crate) told: BTreeMap<Lane, HeartbeatSender>,
    /// Sessions in which this shard receives group heartbeats, by sending shard.
    pub(crate) heard: BTreeMap<Lane, Heard>,
}

impl HeartbeatSessions {
    /// Creates the heartbeat state of shard `shard`, with no sessions yet. Session ids are derived from `start`, which
    /// must increase with every broker restart.
    pub(crate) fn new(shard: usize, start: u64) -> Self {
        let own = u32::try_from(shard + 1).unwrap_or(u32::MAX);
        Self { own, next_session: start << 20, told: BTreeMap::new(), heard: BTreeMap::new() }
    }

    /// Returns whether the shard neither sends nor receives group heartbeats, so that they need no timer.
    pub(crate) fn is_empty(&self) -> bool {
        self.told.is_empty() && self.heard.is_empty()
    }
}

impl HeartbeatSessions {
    /// Removes the Raft group `row` from the heartbeats shared with the remote shard `lane`. `leads` is whether the
    /// local replica is the leader.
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

/// Sender state of the group heartbeats to one remote shard, for idle Raft groups that are led here.
#[derive(Debug)]
pub(crate) struct HeartbeatSender {
    pub(crate) session: u64,
    /// Sequence number of the last group heartbeat that was sent.
    pub(crate) number: u64,
    /// Sequence number of the last group heartbeat that was answered. `answered_at` is the tick of the answer.
    pub(crate) answered: u64,
    pub(crate) answered_at: u64,
    pub(crate) groups: usize,
    /// Checksum over all Raft groups that the group heartbeat covers.
    pub(crate) sum: u64,
    /// Raft groups to add to the next group heartbeat if they are still quiesced: the local replica's index in the
    /// shard, and the follower's id.
    pub(crate) joins: Vec<(u32, ReplicaId)>,
    pub(crate) leaves: Vec<RestingGroup>,
    /// Slot index of the replica whose partition was used to route the last shared heartbeat. It is tried first for the
    /// next one.
    pub(crate) carrier: u32,
}

/// Receiver state of the group heartbeats from one remote shard, for idle Raft groups that are led there.
#[derive(Debug)]
pub(crate) struct Heard {
    pub(crate) session: u64,
    pub(crate) number: u64,
    pub(crate) heard_at: u64,
    pub(crate) groups: usize,
    /// Checksum expected in incoming shared heartbeats. It includes the Raft groups in `left`, which the sender has not
    /// removed yet.
    pub(crate) sum: u64,
    /// Raft groups that this shard has removed from the shared heartbeat. They stay listed until the sender confirms
    /// the removal.
    pub(crate) left: Vec<RestingGroup>,
}

/// Returns one Raft group's contribution to the checksum of a group heartbeat. It must be the same on every broker.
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
