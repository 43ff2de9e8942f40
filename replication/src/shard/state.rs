//! Types that hold the state of a shard's background work. The logic is in the other modules of `shard`.

pub(crate) mod compaction;
pub(crate) mod places;
pub(crate) mod quiescence;
pub(crate) mod repair;
pub(crate) mod scrub;
pub(crate) mod slot;
pub(crate) mod snapshot_transfer;
pub(crate) mod timers;
