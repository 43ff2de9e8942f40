//! State of quiesced (idle) Raft groups, and of the shard-to-shard sessions that send one heartbeat for many of them.

use std::collections::BTreeMap;

use flowstone_protocol::{BrokerId, ReplicaId, TopicPartition};

use crate::peer::HeartbeatEntry;
use crate::raft_adapter::{QUIESCED_FOLLOWERS_MAX, QuiescedGroup, mix};

/// Identifies a shard of another broker. Two shards can exchange a single heartbeat for all idle Raft groups that they
/// have in common.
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
    /// Whether this cached copy of a replica's Raft state is up to date. Any event for the replica clears the flag, so
    /// that the copy is refreshed.
    pub(crate) is_certain: bool,
    /// Clock tick since which the idle Raft group's state has been unchanged.
    pub(crate) since: u64,
    /// Tick of the leader's last ordinary Raft heartbeat. The combined heartbeats that shards exchange for idle groups
    /// do not count.
    pub(crate) heard_at: Option<u64>,
    /// Bit set of the followers that have responded to this Raft group's own heartbeat. Responses to a combined
    /// heartbeat, which covers many idle groups at once, do not count.
    pub(crate) answered: u8,
    /// For each peer of this replica: the remote shard that runs the peer. Set only while this Raft group is covered by
    /// the combined heartbeat that the two shards exchange for all their idle groups. A leader's peers are its
    /// followers. A follower's only peer is the leader.
    pub(crate) lanes: [Option<Lane>; QUIESCED_FOLLOWERS_MAX],
}

impl QuiescedState {
    /// Returns the ids of this replica's peers in its Raft group, each with its index in the peer list. The same index
    /// selects the peer's remote shard in the field `lanes`.
    pub(crate) fn others(&self) -> impl Iterator<Item = (usize, ReplicaId)> {
        self.rest.others.into_iter().enumerate().take_while(|(_, other)| other.get() != 0)
    }

    /// Returns whether this idle Raft group needs no heartbeats of its own. A shard sends one combined heartbeat per
    /// remote shard for many idle groups. The result is true if such heartbeats cover all of this replica's peers.
    pub(crate) fn has_group_heartbeats(&self) -> bool {
        self.is_certain && self.others().all(|(at, _)| self.lanes[at].is_some())
    }

    pub(crate) fn row(&self, tp: TopicPartition, at: usize) -> HeartbeatEntry {
        let other = self.rest.others[at];
        let (leader, follower) = if self.rest.leads { (self.own, other) } else { (other, self.own) };
        HeartbeatEntry { tp, leader, follower, term: self.rest.term }
    }
}

/// State of the combined heartbeats that one shard (a thread that runs replicas) exchanges with shards of other
/// brokers. Each combined heartbeat replaces the heartbeats of many idle Raft groups.
#[derive(Debug)]
pub(crate) struct HeartbeatSessions {
    /// Number of the local shard (a thread that runs replicas) within this broker, counted from 1.
    pub(crate) own: u32,
    /// Id for the next heartbeat session that this shard opens. In such a session, it sends another shard one combined
    /// heartbeat for many idle Raft groups. The id increases with every session, also across restarts.
    pub(crate) next_session: u64,
    /// Sessions in which this shard sends one combined heartbeat for many idle Raft groups, keyed by the receiving
    /// shard.
    pub(crate) told: BTreeMap<Lane, HeartbeatSender>,
    /// Sessions in which this shard receives one combined heartbeat for many idle Raft groups, keyed by the sending
    /// shard.
    pub(crate) heard: BTreeMap<Lane, Heard>,
}

impl HeartbeatSessions {
    /// Creates a shard's empty state for combined heartbeats, each of which covers many idle Raft groups. A series of
    /// such heartbeats between two shards is a session. The argument `start` seeds the session ids, and must increase
    /// with every broker restart.
    pub(crate) fn new(shard: usize, start: u64) -> Self {
        let own = u32::try_from(shard + 1).unwrap_or(u32::MAX);
        Self { own, next_session: start << 20, told: BTreeMap::new(), heard: BTreeMap::new() }
    }

    /// Returns whether the shard neither sends nor receives combined heartbeats for idle Raft groups. If so, the shard
    /// needs no timer for such heartbeats.
    pub(crate) fn is_empty(&self) -> bool {
        self.told.is_empty() && self.heard.is_empty()
    }
}

impl HeartbeatSessions {
    /// Removes an idle Raft group from the combined heartbeat that this shard and a remote shard exchange for many such
    /// groups. The argument `row` identifies the group, and `lane` the remote shard. `leads` is true if the local
    /// replica is the group's leader.
    pub(crate) fn left(&mut self, lane: Lane, leads: bool, row: HeartbeatEntry) {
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

/// State for sending combined heartbeats to one remote shard. One such heartbeat replaces the individual heartbeats of
/// many idle Raft groups whose leaders run on this shard.
#[derive(Debug)]
pub(crate) struct HeartbeatSender {
    pub(crate) session: u64,
    /// Sequence number of the last combined heartbeat (one message for many idle Raft groups) sent to the remote shard.
    pub(crate) number: u64,
    /// Sequence number of the last combined heartbeat (one message for many idle Raft groups) that the remote shard has
    /// answered. The tick of that answer is in the field `answered_at`.
    pub(crate) answered: u64,
    pub(crate) answered_at: u64,
    pub(crate) groups: usize,
    /// Checksum of the set of idle Raft groups that share one heartbeat to the remote shard. It is computed from each
    /// group's partition, leader, follower and term.
    pub(crate) sum: u64,
    /// Idle Raft groups to add to the next combined heartbeat (one message for many idle groups) to the remote shard. A
    /// group is added only if it is still idle then. Each element holds the index of the group's leader among this
    /// shard's replicas, and the follower's replica id.
    pub(crate) joins: Vec<(u32, ReplicaId)>,
    pub(crate) leaves: Vec<HeartbeatEntry>,
    /// Index of the local replica whose partition was named in the last combined heartbeat (one message for many idle
    /// Raft groups). Such a heartbeat must name one partition, because messages between brokers are routed by
    /// partition. The next heartbeat uses the same partition if possible.
    pub(crate) carrier: u32,
}

/// State for receiving combined heartbeats from one remote shard. One such heartbeat replaces the individual heartbeats
/// of many idle Raft groups whose leaders run on that remote shard.
#[derive(Debug)]
pub(crate) struct Heard {
    pub(crate) session: u64,
    pub(crate) number: u64,
    pub(crate) heard_at: u64,
    pub(crate) groups: usize,
    /// Checksum of the set of idle Raft groups that the remote shard's next combined heartbeat is expected to cover.
    /// Groups that this shard has removed (the field `left`) are still included, because the remote shard has not
    /// removed them yet.
    pub(crate) sum: u64,
    /// Raft groups that this shard has removed from the combined heartbeat (one message for many idle groups) that it
    /// receives from the remote shard. They stay in this list until the remote shard confirms the removal.
    pub(crate) left: Vec<HeartbeatEntry>,
}

/// Hashes a Raft group's partition, leader, follower and term. Two shards that exchange one heartbeat for many idle
/// groups each add up these hashes, to check that they agree on the set of groups. Every broker must compute the same
/// hash.
pub(crate) fn sum_of(row: &HeartbeatEntry) -> u64 {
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
