//! Files of a log: the active segment, to which batches are appended, and the sealed segments, which never change.

pub mod batch_index;
pub mod inspect;
pub mod segment_name;
pub(crate) mod slots;
pub(crate) mod walk;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::{Offset, RaftIndex, Timestamp};

use self::batch_index::Slot;
use self::segment_name::SegmentName;
use self::slots::{SealedFiles, Slots, View, WaitingSlots};
use crate::disk::DiskFile;

/// Maximum size of a segment. Positions within a segment are stored in 32 bits.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 1 << 31;

/// Maximum number of bytes to which a batch may decompress in a lookup by timestamp or in compaction. A batch that
/// exceeds this counts as damaged.
pub const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

/// State of the active segment's index file. The file is open only while a block of 127 index entries is written.
/// Keeping it open would cost each replica one more file descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IndexFile {
    /// The active segment's index file does not exist yet. It is created once a full block of index entries is ready.
    None,
    /// The active segment's index file exists, and `blocks` full blocks of index entries have been written to it.
    Written { blocks: usize },
    /// The active segment's index file could not be written. The file is rebuilt when the log is next opened.
    Off,
}

/// A memory map of a segment file, and the file position up to which the map is known to be up to date.
#[derive(Debug)]
pub(crate) struct SegmentMap {
    pub(crate) bytes: Bytes,
    /// File position at which the segment's data ended when the file was memory-mapped. Later writes are visible in the
    /// map only if [`DiskFile::map_is_live`] returns true.
    pub(crate) current_to: u64,
}

/// The segment to which batches are appended.
///
/// ```text
/// 0                    end            zeroed_to            allocated_to
/// |  batches, indexed  |    zeros     |  allocated space   |
///                      ^ next batch   ^ length of the file
/// ```
#[derive(Debug)]
pub(crate) struct Active {
    pub(crate) name: SegmentName,
    pub(crate) log: Arc<dyn DiskFile>,
    pub(crate) index_file: IndexFile,
    /// Index entries of the segment, one per batch.
    pub(crate) slots: Vec<Slot>,
    /// Position in the segment's file after the last batch. The next batch is written there.
    pub(crate) end: u64,
    /// Length of the segment's file. The bytes between the last batch (position `end`) and this length are zeros.
    pub(crate) zeroed_to: u64,
    /// Position in the segment's file up to which disk space is preallocated.
    pub(crate) allocated_to: u64,
    /// Approximate time at which the first data record was appended to the segment. Used to roll the segment by age.
    /// `None` while the segment holds only control batches.
    pub(crate) born: Option<Timestamp>,
    /// Time at which records were last appended, or at which the log was opened if none were appended since.
    pub(crate) written_at: Timestamp,
    /// File position from which bytes may be read through a memory map: the current process wrote them, and no read has
    /// found pages of the segment evicted since. Older bytes may lie on a bad sector, which would kill the process if
    /// it were read through a map.
    pub(crate) own_from: u64,
    pub(crate) map: Option<Box<SegmentMap>>,
}

impl Active {
    pub(crate) fn end_index(&self) -> RaftIndex {
        self.name.first_index.plus(self.slots.len() as u64)
    }

    pub(crate) fn records(&self) -> u64 {
        self.slots.last().map_or(0, |slot| u64::from(slot.records))
    }

    pub(crate) fn max_timestamp(&self) -> Timestamp {
        self.slots.last().map_or(Timestamp::NONE, |slot| slot.max_timestamp)
    }

    /// Returns the offset after the segment's last record; `None` if it has no records. Control records do not count.
    /// `end_offset` is the offset after the segment's last batch.
    pub(crate) fn records_end(&self, end_offset: Offset) -> Option<Offset> {
        let records = self.slots.last().map(|slot| slot.records).filter(|records| *records > 0)?;
        let last = self.slots.partition_point(|slot| slot.records < records);
        let behind = self.slots.get(last + 1);
        Some(behind.map_or(end_offset, |slot| slot.base_offset(self.name.base_offset)))
    }
}

/// Finds the segment's first batch that has timestamps, and returns the highest record timestamp in that batch.
pub(crate) fn first_timestamp(slots: &[Slot]) -> Option<Timestamp> {
    slots.iter().map(|slot| slot.max_timestamp).find(|timestamp| *timestamp != Timestamp::NONE)
}

/// A closed segment, which does not change any more.
#[derive(Debug)]
pub(crate) struct Sealed {
    pub(crate) name: SegmentName,
    /// Offset after the segment's last record.
    pub(crate) end_offset: Offset,
    /// Index after the segment's last entry.
    pub(crate) end_index: RaftIndex,
    /// Total size of the segment's batches in bytes.
    pub(crate) bytes: u64,
    pub(crate) batches: usize,
    pub(crate) records: u64,
    pub(crate) max_timestamp: Timestamp,
    /// Cached offset after the segment's last non-control record; `None` if there is no such record. Sealing the
    /// segment fills this cache, so the log need not rebuild a missing index to find the offset. After a restart, the
    /// first use reads the offset from the index.
    pub(crate) records_end: OnceLock<Option<Offset>>,
    /// Highest record timestamp in the segment's first batch that has timestamps, see [`first_timestamp`]. Read from
    /// the disk at first use.
    pub(crate) first_timestamp: OnceLock<Timestamp>,
    /// How long the segment's highest record timestamp has been ahead of the local clock. An age cannot be computed
    /// from a future timestamp, so retention uses this duration as the segment's age; see `log/age.rs`.
    pub(crate) ahead_for: Option<Duration>,
    /// The segment's files, which are opened at first use.
    pub(crate) files: Arc<SealedFiles>,
    /// File position from which bytes may be read through a memory map: the current process wrote them, and no read has
    /// found pages of the segment evicted since. Older bytes may lie on a bad sector, which would kill the process if
    /// it were read through a map.
    pub(crate) own_from: u64,
    /// Memory map of the segment's file. Only the newest sealed segment has one.
    pub(crate) map: Option<Box<SegmentMap>>,
}

impl Sealed {
    pub(crate) fn batches(&self) -> usize {
        self.batches
    }

    /// Returns the highest record timestamp in the segment's first batch that has timestamps. Falls back to the
    /// segment's highest timestamp if the index has no such batch or cannot be read. The first call reads
    /// from the disk, unless the segment was sealed since the broker started.
    pub(crate) fn first_timestamp(&self) -> Timestamp {
        *self.first_timestamp.get_or_init(|| {
            let slots = &mut WaitingSlots::of(&self.files);
            let first = View::search_near(slots, 0..self.batches, 0, |slot| slot.max_timestamp == Timestamp::NONE);
            let slot = first.ok().filter(|first| *first < self.batches).and_then(|first| slots.slot(first).ok());
            slot.map_or(self.max_timestamp, |slot| slot.max_timestamp)
        })
    }
}
