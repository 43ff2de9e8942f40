//! Settings of a log.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use flowstone_protocol::Offset;

use super::offload::ArchiveConfig;
use crate::disk::Disk;

/// Settings of a log. They may be changed while the log is open: `Log::set_config`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// Maximum size of a segment in bytes. The segment is closed before a batch would exceed it. A larger batch gets a
    /// segment of its own. At most 2 GiB.
    pub segment_bytes: u64,
    /// The active segment is rolled once its first records reach this age. `None` disables time-based rolling.
    pub segment_age: Option<Duration>,
    /// Maximum number of zero bytes that the log writes past its end after a small append. Later appends overwrite
    /// these zeros, and so are flushed faster than appends that grow the file. The log writes fewer zeros in small
    /// segments, and none after a large append.
    pub zero_ahead_bytes: u64,
    /// Disk space to keep free, in bytes per 256 open logs on the disk. `Log::reserve` leaves this space for control
    /// batches, checkpoints and internal topics. [`LogConfig::headroom_on`] computes the total.
    pub headroom_bytes: u64,
    /// Maximum number of batches in a segment. A segment with this many is closed, so that its index stays small (32
    /// bytes per batch).
    pub segment_batches_max: u32,
    /// Settings for compaction, which keeps only the last record of each key (`Log::begin_compaction`). `None` if the
    /// log is not compacted.
    pub compaction: Option<CompactionConfig>,
    /// Settings for the archive. `None` if the log's records are not copied there.
    pub archive: Option<ArchiveConfig>,
    /// The queues that hold their jobs in this log.
    pub holds: QueueHolds,
}

/// Settings for the compaction of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionConfig {
    /// Time for which a tombstone is kept after a compaction pass has first read it. The same time applies to the
    /// marker of a transaction that has no records left.
    pub tombstones_kept: Duration,
    /// Minimum age of all records in a segment before the segment is compacted.
    pub lag_min: Duration,
    /// Maximum compaction lag: uncompacted records of this age trigger a pass regardless of the dirty ratio. `None`
    /// means no limit.
    pub lag_max: Option<Duration>,
    /// Minimum dirty ratio that triggers a compaction pass, in thousandths. The ratio is the size of the uncompacted
    /// segments divided by the size of all segments. Only segments that are eligible for compaction count.
    pub dirty_per_mille_min: u32,
}

impl Default for CompactionConfig {
    fn default() -> Self {
        Self {
            tombstones_kept: Duration::from_secs(24 * 60 * 60),
            lag_min: Duration::ZERO,
            lag_max: None,
            dirty_per_mille_min: 500,
        }
    }
}

/// The holds of one log. Most logs have none, and then need only one word for them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueHolds(Option<Arc<Vec<QueueHold>>>);

impl From<Vec<QueueHold>> for QueueHolds {
    fn from(holds: Vec<QueueHold>) -> Self {
        Self((!holds.is_empty()).then(|| Arc::new(holds)))
    }
}

impl std::ops::Deref for QueueHolds {
    type Target = [QueueHold];

    fn deref(&self) -> &[QueueHold] {
        self.0.as_deref().map_or(&[], Vec::as_slice)
    }
}

/// A reader whose unfinished records retention and compaction must not remove. The replica enforces it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueHold {
    /// Id of the queue; 0 for a holder that has no state in the log, such as a table.
    pub queue: u64,
    /// Name of the queue, for errors.
    pub name: String,
    /// Generation of `start`. A stored state of the queue with a lower one is about to be replaced.
    pub generation: u64,
    /// Where the queue begins; `None` for the log start.
    pub start: Option<Offset>,
    /// The size at which the hold is full.
    pub bytes_max: u64,
    /// What counts towards that size, and what happens there.
    pub bound: HoldBound,
}

/// What fills a [`QueueHold`], and what happens when it is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldBound {
    /// All bytes from the oldest unfinished record on count. Producers are refused.
    Backlog,
    /// Only the bytes count that retention or compaction would have removed. Producers are refused.
    Overdue,
    /// The bytes count as for `Overdue`. Retention and compaction go on.
    Yielding,
}

impl LogConfig {
    /// Returns how many bytes to leave free on `disk`. The amount grows with the number of open logs, because each log
    /// must write a control batch and a checkpoint before it can delete data from a full disk.
    pub fn headroom_on(&self, disk: &dyn Disk) -> u64 {
        let logs = disk.open_logs().load(Ordering::Relaxed) as u64;
        self.headroom_bytes.saturating_mul(logs.div_ceil(LOGS_PER_HEADROOM).max(1))
    }
}

/// Number of open logs that share one reserve of free disk space, whose size is [`LogConfig::headroom_bytes`]. With the
/// default reserve of 4 MiB, each log's share is 16 KiB.
const LOGS_PER_HEADROOM: u64 = 256;

/// Guard that keeps a log included in its disk's count of open logs, until the guard is dropped.
#[derive(Debug)]
pub(crate) struct OpenLog(Arc<AtomicUsize>);

impl OpenLog {
    pub(crate) fn on(disk: &dyn Disk) -> Self {
        let logs = Arc::clone(disk.open_logs());
        logs.fetch_add(1, Ordering::Relaxed);
        Self(logs)
    }
}

impl Drop for OpenLog {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            segment_age: None,
            zero_ahead_bytes: 1 << 20,
            headroom_bytes: 4 << 20,
            segment_batches_max: 1 << 18,
            compaction: None,
            archive: None,
            holds: QueueHolds::default(),
        }
    }
}

/// Maximum number of offsets in a segment. A segment stores relative offsets and record counts in 32 bits. The limit
/// leaves room for one more batch, which may increase these values by up to `i32::MAX`.
pub(super) const SEGMENT_OFFSETS_MAX: u64 = 1 << 31;
