//! Self-contained types that each hold one part of a replica's state. None of them depends on `Replica` or on another
//! of these types.

mod archive_waits;
mod backlog;
mod checkpoints;
mod hard_states;
mod leadership;
mod linearizable_reads;
mod log_flushes;
mod members;
mod readable_records;
mod recent_keys;
mod rollback_guard;
mod truncation;
mod unflushed_readies;

pub(super) use self::archive_waits::ArchiveWaits;
pub(super) use self::backlog::Backlog;
pub(super) use self::checkpoints::{CheckpointState, Checkpoints};
pub(super) use self::hard_states::HardStates;
pub(super) use self::leadership::{Leadership, LeadershipTransfer};
pub(super) use self::linearizable_reads::{Linearizable, LinearizableReads};
pub(super) use self::log_flushes::LogFlushes;
pub(crate) use self::log_flushes::SLOW_FLUSH_TICKS;
pub(super) use self::members::Members;
pub(super) use self::readable_records::ReadableRecords;
pub(super) use self::recent_keys::RecentKeys;
pub(super) use self::rollback_guard::{Inquiry, LogEnd, RollbackGuard};
pub(super) use self::truncation::{Truncation, TruncationStep};
pub(super) use self::unflushed_readies::{UnflushedReadies, UnflushedReady};
