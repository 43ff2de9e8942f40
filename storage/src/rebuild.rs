//! [`Rebuild`]: makes a new log from all that can be read of a damaged one. A forced recovery needs it if no intact
//! replica is left.
//!
//! ```text
//!   damaged:   | segment | batches ##### batches |  missing  | batches ####
//!   rebuilt:   | link    | batches  gap  batches     gap       batches |  <- checkpoint
//! ```
//! Every record keeps its offset. All of the new log becomes cleaned segments, which may have gaps and are copied by
//! offset. So no replica can take an entry of the old log for one of the new log. See `docs/internals/storage.md`.
//!
//! | file | job |
//! |---|---|
//! | `intact_batches.rs` | finds the intact batches of one file |
//! | `scan.rs` | decides which batches are kept, and replays them |
//! | `write.rs` | writes the new log, and sets the damaged files aside |

mod intact_batches;
mod scan;
mod write;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::batch::stamped_prefix;
use flowstone_protocol::control::encode_marker;
use flowstone_protocol::{BatchHeader, ControlRecord, LeaderEpoch, Marker, Offset, RaftIndex, Term, Timestamp};

use crate::checkpoint::{Checkpoint, ReplicaIdentity};
use crate::compaction::{AbortedTransaction, Cleaning};
use crate::disk::Disk;
use crate::segment::segment_name::SegmentName;

/// The state machine of a log that is being rebuilt.
pub trait Replay {
    /// Replaces the state with that of a checkpoint. Empty bytes give the empty state.
    fn restore(&mut self, state: &[u8]) -> Result<(), String>;
    /// Applies a batch. `control` is set for a control batch of the log.
    fn apply(&mut self, index: RaftIndex, header: &BatchHeader, batch: &[u8], control: Option<&ControlRecord>);
    /// Returns whether batches can be applied although earlier ones are lost.
    fn tolerates_gaps(&self) -> bool;
    /// Dooms the open transactions that begin below `offset`, and returns an abort marker for each. The next leader
    /// appends those that are not applied before.
    fn orphan_transactions(&mut self, offset: Offset) -> Vec<Marker>;
    /// Returns the aborted transactions that overlap `offsets`.
    fn aborted(&self, offsets: Range<Offset>) -> Vec<AbortedTransaction>;
    /// Returns the offset below which compaction has removed the records of aborted transactions.
    fn aborts_forgotten_to(&self) -> Offset;
    /// Returns the encoded state. Fails if a batch could not be applied.
    fn state(&self) -> Result<Bytes, String>;
}

/// What a rebuilt log keeps and loses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// First offset of the rebuilt log.
    pub log_start: Offset,
    /// Offset at which the rebuilt log continues.
    pub end_offset: Offset,
    /// Term of the last entry that is kept.
    pub last_term: Term,
    /// Index of the last entry that is kept. It may be too low if entries before it are lost.
    pub last_index: RaftIndex,
    /// Offsets whose records are lost, in ascending order. They are not used again.
    pub gaps: Vec<Range<Offset>>,
    /// Whether entries after the last kept one are known to be lost.
    pub is_end_lost: bool,
    /// Number of flushed entries that are missing at the end; `None` if it is unknown.
    pub missing_entries: Option<u64>,
    /// Whether both the checkpoints and the log's first entries are gone. The state then has only the effects of the
    /// remaining entries.
    pub is_state_lost: bool,
    /// Number of transactions that are aborted because their markers may be lost.
    pub aborted_transactions: usize,
    /// Names of the files that are set aside.
    pub damaged_files: Vec<String>,
}

/// The plan for a new log. [`Rebuild::plan`] only reads; [`Rebuild::finish`] replaces the damaged log.
#[derive(Debug)]
pub struct Rebuild {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    identity: ReplicaIdentity,
    now: Timestamp,
    survey: Survey,
    /// State after the last piece. It has no members yet, and its index may still rise.
    checkpoint: Checkpoint,
    /// Progress of compaction, without segments.
    cleaning: Cleaning,
    /// Content of the new log. Each piece begins where the one before it ends.
    pieces: Vec<Piece>,
}

impl Rebuild {
    /// Returns what the new log keeps and loses.
    pub fn survey(&self) -> &Survey {
        &self.survey
    }
}

#[derive(Debug)]
struct Piece {
    offsets: Range<Offset>,
    content: Content,
}

#[derive(Debug)]
enum Content {
    /// Consecutive batches of one file. `is_linked` is set if the new log can use the whole file as it is.
    Batches { file: SegmentName, positions: Range<u64>, is_linked: bool },
    /// No records. The abort markers, in ascending order, take the place of markers that are or may be lost.
    Gap { aborts: Vec<(Offset, Marker)> },
}

/// Returns the batch of `marker` as it is stored at `offset`.
fn stored_marker(marker: &Marker, offset: Offset, epoch: LeaderEpoch, now: Timestamp) -> (BatchHeader, Vec<u8>) {
    let encoded = encode_marker(marker, now);
    let prefix = stamped_prefix(&encoded, offset, epoch);
    let batch = [&prefix[..], &encoded[prefix.len()..]].concat();
    (BatchHeader::parse(&batch).expect("created above"), batch)
}
