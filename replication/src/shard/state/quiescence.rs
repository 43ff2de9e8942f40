//! State of quiesced (idle) Raft groups, and of the shard-to-shard sessions that send one heartbeat for many of them.

use std::collections::BTreeMap;

use flowstone_protocol::{BrokerId, ReplicaId, TopicPartition};

use super::confirmations::Confirmation;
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
    /// Broker of the Raft group's leader if this replica is a follower; -1 if this replica leads.
    pub(crate) broker: BrokerId,
    /// Whether this cached copy of a replica's Raft state is known to be up to date. Set to false whenever the replica
    /// gets an event. The copy must then be refreshed.
    pub(crate) is_certain: bool,
    /// Clock tick since which the idle Raft group's state has been unchanged.
    pub(crate) since: u64,
    /// Tick of the leader's last ordinary Raft heartbeat. The combined heartbeats that shards exchange for idle groups
    /// do not count.
    pub(crate) heard_at: Option<u64>,
    /// Bit set of the followers that have responded to this Raft group's own heartbeat; bit `i` stands for the follower
    /// `rest.others[i]`. Responses to a combined heartbeat, which covers many idle groups at once, do not count.
    pub(crate) answered: u8,
    /// Remote shard of each peer of this replica. A leader's peers are its followers, and a follower's only peer is the
    /// leader.
    ///
    /// Two shards exchange one combined heartbeat for their idle Raft groups. An entry is set only while such a
    /// heartbeat covers this group.
    pub(crate) lanes: [Option<Lane>; QUIESCED_FOLLOWERS_MAX],
}

impl QuiescedState {
    /// Returns this replica's peers (a leader's followers, or a follower's leader), as pairs of list index and replica
    /// id. At that index, the field `lanes` holds the remote shard that runs the other replica.
    pub(crate) fn others(&self) -> impl Iterator<Item = (usize, ReplicaId)> {
        self.rest.others.into_iter().enumerate().take_while(|(_, other)| other.get() != 0)
    }

    /// Returns whether combined heartbeats cover all peers of this replica. If so, its idle Raft group needs no
    /// heartbeats of its own. A combined heartbeat is one message between two shards that replaces the heartbeats of
    /// many idle groups.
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
    /// Id for the next heartbeat session that this shard opens. A session is a series of heartbeats to one other shard,
    /// in which each heartbeat covers many idle Raft groups. The id increases with every session, also across restarts.
    pub(crate) next_session: u64,
    /// Sessions in which this shard sends one combined heartbeat for many idle Raft groups, keyed by the receiving
    /// shard.
    pub(crate) told: BTreeMap<Lane, HeartbeatSender>,
    /// State of the combined heartbeats that this shard receives, keyed by the sending shard. A combined heartbeat is
    /// one message for many idle Raft groups.
    pub(crate) heard: BTreeMap<Lane, Heard>,
    /// Linearizable reads that wait for answers to the group heartbeats of `told`.
    pub(crate) confirmations: Vec<Confirmation>,
}

impl HeartbeatSessions {
    /// Creates a shard's table of heartbeat sessions, initially empty. A session is a series of combined heartbeats
    /// between two shards. One combined heartbeat covers many idle Raft groups.
    ///
    /// `shard` is the local shard's index, counted from 0. Session ids are derived from `start`, which must increase
    /// with every broker restart.
    pub(crate) fn new(shard: usize, start: u64) -> Self {
        let own = u32::try_from(shard + 1).unwrap_or(u32::MAX);
        Self {
            own,
            next_session: start << 20,
            told: BTreeMap::new(),
            heard: BTreeMap::new(),
            confirmations: Vec::new(),
        }
    }

    /// Returns whether the shard neither sends nor receives combined heartbeats for idle Raft groups. If so, the shard
    /// needs no timer for such heartbeats.
    pub(crate) fn is_empty(&self) -> bool {
        self.told.is_empty() && self.heard.is_empty()
    }
}

impl HeartbeatSessions {
    /// Removes the idle Raft group `row` from the combined heartbeat between this shard and the remote shard `lane`. A
    /// combined heartbeat covers many idle groups in one message. `leads` is true if the local replica is the group's
    /// leader.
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
    /// Ticks that the last answer took; 0 if it came before the next heartbeat was sent. Until the first answer, the
    /// longest round trip is assumed.
    pub(crate) round_trip: u64,
    /// Whether a linearizable read waits for the next group heartbeat.
    pub(crate) is_awaited: bool,
    pub(crate) groups: usize,
    /// Checksum of the set of idle Raft groups that share one heartbeat to the remote shard. It is computed from each
    /// group's partition, leader, follower and term.
    pub(crate) sum: u64,
    /// Idle Raft groups to add to the next combined heartbeat, which is one message to the remote shard for many idle
    /// groups. Each element is a pair: the leader's index among this shard's replicas, and the follower's replica id. A
    /// group that has become active in the meantime is not added.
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
    /// Checksum of the idle Raft groups that the remote shard covers with its combined heartbeat (one message for many
    /// idle groups). The checksum still includes the groups in `left`, which this shard has removed from the heartbeat
    /// but the remote shard has not removed yet.
    pub(crate) sum: u64,
    /// Raft groups that this shard has removed from the remote shard's combined heartbeat (one message for many idle
    /// groups). A group stays listed until the remote shard confirms the removal.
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
