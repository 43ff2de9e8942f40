//! Prepares a replica for being opened without the journal that it has used.
//!
//! Opening notices missing entries only below the flushed index, and a power failure leaves that index up to a second
//! old. So the replica also gets the mark of one that has acknowledged unflushed records. If the machine was restarted,
//! the replica is then replaced. If it is the only one, it reports above which offset records may be missing.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::data_dir::layout::{JOURNAL_LOST_NOTE, RELAXED_NAME};
use crate::disk::small_file::replace_file;
use crate::disk::{Disk, OpenMode};
use crate::journal::key::Key;
use crate::segment::segment_name::SegmentName;

/// Durably marks the replica in `dir`, if it has ever used the journal. Returns whether it has.
pub(crate) fn mark_replica(disk: &Arc<dyn Disk>, dir: &Path) -> io::Result<bool> {
    let names = match disk.read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        names => names?,
    };
    if !names.iter().any(|name| Key::of_file(name).is_some()) {
        return Ok(false);
    }
    // After a kill the page cache still has the entries. Opening would not flush those in closed segments.
    for segment in names.iter().filter_map(|name| SegmentName::of_log_file(name)) {
        disk.open(&segment.log_path(dir), OpenMode::ReadWrite)?.sync_data()?;
    }
    // An existing mark has the same effect after a restart of the machine, and says more without one.
    if !names.iter().any(|name| name == RELAXED_NAME) {
        replace_file(disk, &dir.join(RELAXED_NAME), JOURNAL_LOST_NOTE)?;
    }
    disk.sync_dir(dir)?;
    Ok(true)
}
