//! Data types for the background work of a shard, which is a thread that runs many replicas. The logic is in the other
//! modules of `shard`.

pub(crate) mod compaction;
pub(crate) mod comparing;
pub(crate) mod confirmations;
pub(crate) mod copy_flushes;
pub(crate) mod file_watch;
pub(crate) mod flushes;
pub(crate) mod lost_log;
pub(crate) mod outbox;
pub(crate) mod places;
pub(crate) mod polling;
pub(crate) mod quiescence;
pub(crate) mod repair;
pub(crate) mod scrub;
pub(crate) mod slot;
pub(crate) mod snapshot_transfer;
pub(crate) mod timers;
