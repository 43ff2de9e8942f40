//! [`ReplicaSlot`]: one entry of a shard's replica table.

use std::sync::Arc;
use std::time::Instant;

use flowstone_protocol::{BrokerId, Error, ReplicaId};

use super::comparing::Sweep;
use super::places::Places;
use super::repair::Repairing;
use super::snapshot_transfer::Pull;
use crate::effects::Event;
use crate::opening::Lost;
use crate::port::{OpenedSlot, RelaxedNote};
use crate::replica::Replica;
use crate::reply::Reply;
use crate::request::{ReplicaSpec, ReplicaStatus};
use crate::state_machine::Machine;
use crate::status_cell::StatusCell;

/// Entry of a shard thread's replica table, with the state of one replica. After that replica is closed, the entry is
/// reused for another. Rarely used parts are boxed, because a broker has thousands of entries.
#[derive(Debug)]
pub(crate) struct ReplicaSlot<M: Machine> {
    pub(crate) life: u32,
    pub(crate) spec: ReplicaSpec,
    pub(crate) status: Arc<StatusCell>,
    pub(crate) state: State<M>,
    /// Events queued for the next call of `Replica::step`.
    pub(crate) events: Vec<Event<M>>,
    pub(crate) touched: bool,
    /// Whether the replica is queued for a delayed log flush. Only replicas that acknowledge unflushed data are queued.
    pub(crate) awaits_flush: bool,
    /// Whether the replica is queued for a check of free disk space.
    pub(crate) awaits_disk_space: bool,
    /// Number of background jobs in progress for this replica. Examples are flushing the log or the Raft hard state,
    /// writing a checkpoint, and opening the replica.
    pub(crate) jobs: u32,
    /// The replica's last published status. Kept so that the published offsets do not decrease while the replica is
    /// reopened.
    pub(crate) shown: ReplicaStatus,
    /// Number of consecutive failures of the replica. Reset once it has run for long enough.
    pub(crate) ends: u32,
    pub(crate) running_since: Instant,
    pub(crate) opened: Option<Box<Reply<Result<OpenedSlot, Error>>>>,
    pub(crate) closing: Option<Box<Closing>>,
    pub(crate) places: Places,
    /// Snapshot transfer that is copying log data to this replica, if one is in progress.
    pub(crate) pull: Option<Box<Pull>>,
    /// Broker on which the partition's leader was last known to be. Used while the replica has no log and so cannot
    /// learn the leader through Raft.
    pub(crate) hint: Option<BrokerId>,
    pub(crate) repair: Option<Box<Repairing>>,
    /// Whether the log has just been copied from other replicas.
    pub(crate) is_copied: bool,
    /// Whether the partition had no other replica when this one was assigned to the slot.
    pub(crate) began_alone: bool,
    /// Id of an earlier replica whose files are still in this replica's directory. The files are removed once the
    /// current replica has received its snapshot.
    pub(crate) replaces: Option<ReplicaId>,
    pub(crate) relaxed: RelaxedNote,
    /// Description of how the replica has diverged from its leader, if it has. Its files are then set aside instead of
    /// being reopened.
    pub(crate) diverged: Option<Box<str>>,
    /// Whether a comparison of records has found that divergence.
    pub(crate) is_outvoted: bool,
    pub(crate) sweep: Sweep,
}

#[derive(Debug, Default)]
pub(crate) struct Closing {
    pub(crate) delete_files: bool,
    pub(crate) closed: Vec<Reply<()>>,
}

#[derive(Debug)]
pub(crate) enum State<M: Machine> {
    /// This entry of the shard's replica table holds no replica.
    Free,
    /// The replica is being opened on a thread pool.
    Opening,
    Running(Box<Replica<M>>),
    /// The replica failed. It is reopened at `reopen_at`, once it has no jobs in progress.
    Failed {
        machine: M,
        message: String,
        reopen_at: Instant,
    },
    /// The replica stopped because it read damaged log data. The data is being repaired from other replicas, and the
    /// replica is reopened afterwards.
    Mending {
        replica: Box<Replica<M>>,
        message: String,
    },
    /// The replica's files are unusable, and retrying will not help. It stays offline until an operator intervenes.
    Quarantined {
        message: String,
    },
    /// The replica has lost acknowledged entries or its vote, so it cannot safely rejoin its Raft group. The controller
    /// must replace it.
    Lost(Lost),
    /// The replica has no usable log and copies one from other replicas.
    Pulling {
        machine: M,
    },
    /// The replica's log is being closed, or its files are being removed.
    Ending,
}

/// Returns whether a replica in this state may have acknowledged data that is not on its disk. If so, the broker must
/// not record its shutdown as clean.
pub(crate) fn is_in_doubt<M: Machine>(state: &State<M>) -> bool {
    matches!(state, State::Failed { .. } | State::Mending { .. } | State::Lost(Lost { lost_memory: true, .. }))
}
