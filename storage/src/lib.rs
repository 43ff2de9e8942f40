//! Storage of one partition's replica: segments, their index, durability and recovery.
//!
//! Guarantees:
//! - [`Log::open`](log::Log::open) finds all entries that [`Log::flush_done`](log::Log::flush_done) reported as
//!   flushed. If an entry is lost, opening fails. The error has the missing offset and says what to do.
//! - An entry that was not flushed is either found completely or not at all.
//! - No entry up to the flushed index is ever truncated without an error.
//! - After a failed write or flush, the log writes no more data until it is opened again.
//!
//! This crate must not depend on topic names, Raft roles or the network. The time is passed as an argument.
//!
//! The directory of a replica contains `replica` (its identity and the format's version), `<applied index>.state`
//! (checkpoints) and segments: `<base offset>-<first Raft index>.log` with its `.index`. `docs/internals/formats.md` describes
//! every byte.
//!
//! Reading order: [`disk`] (access to files), [`batch_index`] (one slot per batch), [`recovery`] (the table that
//! decides what to keep), [`log`] (append, flush, read, truncate, roll), [`hard_state`], [`checkpoint`], [`data_dir`].
//! For exchange between replicas: [`range`](mod@range) (entries to send), [`install`] (a copy of a whole replica),
//! [`scrub`] and [`repair`] (damaged files). `docs/internals/storage.md` explains the design.
//!
//! | folder | subject |
//! |---|---|
//! | `disk/` | files, memory maps, permissions, and the threads that wait for the disk |
//! | `segment/` | one segment: its name, its index, and walking over its batches |
//! | `log/` | changes to a log: append, flush, commit, truncate, roll, retention, offloading |
//! | `catalog/` | the list of a partition's objects in the archive |
//! | `erasure/` | the list of a partition's erased keys |
//! | `journal/` | one flush for the small appends of many logs |
//! | `read/` | lookups and reads, for consumers and for other replicas |
//! | `recovery/` | opening a log |
//! | `rebuild/` | making a new log from what is left of a damaged one |
//! | `repair/` | finding damage, and filling a log from other replicas |
//! | `vanished/` | finding the files that another program has taken from an open log, and saving them |
//! | `compaction/` | keeping only the last record of each key, and removing those of erased keys |
//! | `testing/` | the simulated disk, the fuzz targets and the injected bugs |

#![deny(unsafe_code)]

pub mod arrival;
pub mod catalog;
pub mod checkpoint;
mod cleanness;
pub mod compaction;
pub mod data_dir;
pub mod disk;
pub mod erasure;
pub mod error;
pub mod hard_state;
pub mod journal;
pub mod log;
pub mod read;
mod rebuild;
pub mod recovery;
pub mod repair;
mod segment;
mod testing;
pub mod vanished;

pub use disk::{flush, small_file};
pub use log::retention;
pub use read::range;
pub use repair::{install, salvage, scrub};
pub use segment::{batch_index, inspect, segment_name};
pub use testing::sim_disk;
#[doc(hidden)]
pub use testing::{fuzz_targets, injected_bugs};

pub use catalog::{ArchivedObject, Catalog, CatalogChange, CatalogCleaning, ObjectName};
pub use checkpoint::{Checkpoint, CheckpointDone, CheckpointJob, EpochStart, MachineState, ReplicaIdentity};
pub use cleanness::Cleanness;
pub use compaction::copying::{OffsetCopy, OffsetRange, OffsetRangeTicket};
pub use compaction::{AbortedTransaction, Compaction, CompactionLimits, CompactionStep, CompactionTotals, Settled};
pub use data_dir::layout::KEYS_DIR_NAME;
pub use data_dir::{DataDir, DataDirError};
pub use disk::flush::FlushPool;
pub use disk::mapped_files::MappedFrom;
pub use disk::{Disk, DiskFile, FileSystem, OpenMode, RealDisk};
pub use erasure::{ErasedKey, Erasure, ErasureChange, Erasures, Finding, KeyHash};
pub use error::{OpenError, ReadError, StorageError};
pub use hard_state::{HardState, HardStateDamage, HardStateFile};
pub use journal::{Journal, JournalConfig, JournalMetrics, OVERLAPPING_FLUSHES_MAX};
pub use log::log_start::LogStart;
pub use log::offload::ArchiveConfig;
pub use log::retention::RetentionConfig;
pub use log::{
    Appended, CompactionConfig, EntryBody, EntryMeta, FlushDone, FlushGroup, FlushJob, HoldBound, Log, LogConfig,
    LogEntry, NewLog, QueueHold, QueueHolds,
};
pub use read::archived::ArchivedRead;
pub use read::excerpt::{Excerpt, ExcerptTicket, Fingerprint, Fingerprints, LogState, RecordKind};
pub use read::range::{Range, RangeTicket};
pub use read::visible_records::{AbortedRecords, VisibleFromEnd, WALKED_BATCHES_MAX};
pub use read::{CountTicket, FoundRecord, Lookup, LookupTicket, Read, ReadBytes, ReadTicket, RecordCount};
pub use rebuild::{Rebuild, Replay, Survey};
pub use repair::install::Install;
pub use repair::salvage::KeptLog;
pub use repair::scrub::{DamagedRange, ScrubJob, ScrubPosition, Scrubbed};
pub use repair::{NoRepair, Repair, RepairDone};
pub use segment::DECOMPRESSED_BYTES_MAX;
pub use testing::sim_disk::SimDisk;
