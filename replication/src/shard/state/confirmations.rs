//! [`Confirmation`]: a linearizable read of a quiesced Raft group that waits for group heartbeats.

use flowstone_protocol::{Error, Offset};

use crate::port::SlotKey;
use crate::raft_adapter::QUIESCED_FOLLOWERS_MAX;
use crate::reply::Reply;

/// A linearizable read that waits until enough followers have answered a group heartbeat.
#[derive(Debug)]
pub(crate) struct Confirmation {
    pub(crate) slot: SlotKey,
    /// `QuiescedState::since` when the read arrived. It changes if the group leaves one of its sessions.
    pub(crate) since: u64,
    /// For each follower that votes, the number of its session's first group heartbeat after the read's arrival. Has
    /// the same indexes as `QuiescedState::lanes`.
    pub(crate) heartbeats: [Option<u64>; QUIESCED_FOLLOWERS_MAX],
    /// Number of those followers that make a majority together with the leader.
    pub(crate) needed: usize,
    pub(crate) reply: Reply<Result<Offset, Error>>,
}
