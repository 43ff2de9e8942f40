//! [`DamagedRange`], and the notes by which a log still knows of its damage after a restart.
//!
//! A note is an empty file in the log's directory, named after the first damaged entry. It is only a hint: opening the
//! log checks that entry, and removes the note if the entry is intact. So nothing else has to keep notes up to date.

use std::io;
use std::path::{Path, PathBuf};

use flowstone_protocol::{LeaderEpoch, Offset, RaftIndex};

use crate::disk::{Disk, OpenMode};
use crate::segment::segment_name::SegmentName;

const NOTE_SUFFIX: &str = ".damage";

/// Consecutive damaged batches in a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedRange {
    /// Name of the segment that contains the damaged batches.
    pub segment: SegmentName,
    /// Raft index of the first damaged entry.
    pub first_index: RaftIndex,
    /// Raft index of the last damaged entry.
    pub last_index: RaftIndex,
    /// Byte position of the first damaged batch in the segment's file.
    pub position: u64,
    /// Total size of the damaged batches in bytes.
    pub bytes: u64,
    /// Offset of the first damaged batch.
    pub first_offset: Offset,
    /// Description of what is wrong with the first batch of the damaged range.
    pub detail: String,
    /// Leader epoch of the entry before the damaged ones, if known.
    pub(crate) epoch_before: Option<LeaderEpoch>,
}

fn note_path(dir: &Path, index: RaftIndex) -> PathBuf {
    dir.join(format!("{:020}{NOTE_SUFFIX}", index.get()))
}

/// Returns the entry that the file `name` notes; `None` if it is another kind of file.
pub(crate) fn index_of_note(name: &str) -> Option<RaftIndex> {
    name.strip_suffix(NOTE_SUFFIX)?.parse().ok().map(RaftIndex::new)
}

/// Notes durably that the entry `index` is damaged. A failure is only logged, so that it cannot hold up the repair.
pub(super) fn write_note(disk: &dyn Disk, dir: &Path, index: RaftIndex) {
    let written = disk.open(&note_path(dir, index), OpenMode::CreateNew).and_then(|_| disk.sync_dir(dir));
    if let Err(error) = written
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        tracing::warn!(dir = %dir.display(), %error, "cannot note damage: after a restart, it has to be found again");
    }
}

pub(super) fn remove_note(disk: &dyn Disk, dir: &Path, index: RaftIndex) {
    // Ignore failures: the next opening tries again.
    let _ = disk.remove_file(&note_path(dir, index));
}
