//! Raft replicas, written without I/O of their own, and the threads that run them. Each such thread is called a shard.
//!
//! Guarantees:
//!
//! - A request is answered only when its effect is as durable as requested.
//! - Acknowledged records survive every crash that the replica's flush mode covers.
//! - A replica's state machine receives every committed entry once and in order.
//! - A replica whose disk has failed answers nothing until it has been reopened.
//!
//! This crate must not depend on the meaning of topics, groups or transactions, nor on gRPC services.
//!
//! Reading order:
//!
//! 1. [`Machine`]: the state machine that a log feeds.
//! 2. [`effects`]: input and output of a replica's step.
//! 3. [`Replica`]: the order of work in one step. Each task of a replica has a file in `replica/`, and each part of its
//!    state has a file in `replica/state/`. `raft_adapter` and `raft_log` contain everything specific to the Raft
//!    crate.
//! 4. `shard`: one thread and its replicas. Each task of a shard has a file in `shard/`.
//! 5. [`Shards`]: all shards of a broker. `port` has the inbox through which callers reach a shard.
//! 6. [`PeerTransport`]: the connection to other brokers.
//! 7. [`membership_plan`]: how a leader changes its group's members.
//! 8. [`ReplicaHandle`]: the interface for callers. `archive` has the types of the archive's requests.

#![forbid(unsafe_code)]

mod archive;
mod comparison;
mod doubt;
pub mod effects;
mod handle;
mod hard_state_writer;
mod keys;
mod membership;
pub mod membership_plan;
mod metrics;
mod new_replicas;
mod opening;
mod parked;
mod peer;
mod port;
mod raft_adapter;
mod raft_log;
mod replica;
mod reply;
mod request;
mod shard;
mod shards;
mod state_machine;
mod status_cell;
mod transport;
mod vanished;
mod workers;
mod writers;

pub use archive::{ArchiveRequest, ArchiveState, ArchiveStatus, Cut, KeptLocal, Offloading};
pub use doubt::{Doubt, FoundLoss};
pub use effects::{Answer, Effects, Ended, Event};
pub use flowstone_storage::{Cleanness, LogConfig, ReadBytes, RetentionConfig};
pub use handle::ReplicaHandle;
pub use keys::{Erased, KeyRequest, too_many_erasures};
pub use membership::{Membership, MembershipChange, MembershipError};
pub use metrics::{FLUSH_BUCKETS, ShardMetrics};
pub use opening::{RECOVERED_TERMS, SurveyJob};
pub use peer::{GroupHeartbeat, GroupHeartbeatAnswer, HeartbeatEntry, PeerBody, PeerMessage};
pub use replica::{CannotOpen, Replica, ReplicaConfig};
pub use reply::{Permit, Reply};
pub use request::{
    Acks, BatchKeys, FlushMode, FoundOffset, GroupStatus, Health, MemberStatus, OffsetQuery, Produce, Produced,
    ReadAnswer, ReadRequest, Reconfigure, ReplicaSpec, ReplicaStatus, Role, SoftState, SoftStates, Start, TrimTo,
};
pub use shard::config::{Clock, ShardsConfig, StartError, system_clock};
pub use shard::poll_backoff::{POLLED_WRITE_BYTES_MAX, PollBackoff};
pub use shard::wall_clock::{AgreedClock, Agreement, Expiry, Times};
pub use shards::{ManualShards, Shards};
pub use state_machine::{Admission, Commanded, Machine, MachineBody, MachineEntry};
pub use status_cell::{Compared, LeaderOffsets};
pub use transport::{GroupMessage, NoPeers, PeerTransport, PullAnswer, PullRequest, PullWhat};
pub use workers::{JobKind, NextStage, StagedJob, Workers};
pub use writers::{Copied, WritersAnswer, WritersRequest};
