//! Compares a log with its folder. Another thread lists the folder, and the log's owner judges the result.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::checkpoint::{Checkpoint, MANIFEST_NAME};
use crate::compaction::COMPACTED_NAME;
use crate::data_dir::RELAXED_NAME;
use crate::disk::{Disk, DiskFile};
use crate::log::Log;
use crate::segment::segment_name::SegmentName;

/// Number of listings under one stamp from which the stamp alone is trusted. A change in the same tick of the file
/// system's clock keeps the stamp, and a tick can last a second.
const LISTINGS_MIN: u8 = 3;

/// State of a folder when it last had all files of its log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Seen {
    stamp: u64,
    listings: u8,
}

/// The job that looks at a log's folder.
#[derive(Debug)]
pub struct Look {
    dir: Arc<Path>,
    active: Arc<dyn DiskFile>,
    seen: Seen,
}

/// The files in a log's folder a moment ago.
#[derive(Debug, Default)]
pub struct Listing {
    /// State for the next look, if no file is missing.
    pub seen: Seen,
    segments: BTreeSet<SegmentName>,
    small_files: Vec<PathBuf>,
    is_active_nameless: bool,
}

impl Look {
    /// Lists the folder. Returns `None` if it is unchanged, which takes one system call, or if the disk fails.
    pub fn run(&self, disk: &dyn Disk) -> Option<Listing> {
        let seen = match disk.dir_stamp(&self.dir) {
            Some(stamp) if stamp != self.seen.stamp => Seen { stamp, listings: 1 },
            Some(_) if self.seen.listings >= LISTINGS_MIN => return None,
            Some(stamp) => Seen { stamp, listings: self.seen.listings + 1 },
            None => Seen::default(),
        };
        let mut listing = Listing { seen, is_active_nameless: self.active.has_lost_name(), ..Listing::default() };
        let names = match disk.read_dir(&self.dir) {
            Err(error) if listing.is_active_nameless || error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names.ok()?,
        };
        for name in names {
            if let Some(segment) = SegmentName::of_log_file(&name) {
                listing.segments.insert(segment);
            } else if SegmentName::of_index_file(&name).is_none() {
                listing.small_files.push(self.dir.join(name));
            }
        }
        Some(listing)
    }
}

impl Log {
    /// Returns the job that looks at the log's folder.
    pub fn look(&self, seen: Seen) -> Look {
        Look { dir: Arc::clone(&self.dir), active: Arc::clone(&self.active.log), seen }
    }

    /// Returns a file that the log needs and its folder lacks. With `is_relaxed`, it needs [`RELAXED_NAME`] too.
    ///
    /// The log may have changed since `listing` was made. So the disk is asked again about each file that it lacks.
    pub fn missing_file(&self, listing: &Listing, is_relaxed: bool) -> Option<PathBuf> {
        if listing.is_active_nameless && self.active.log.has_lost_name() {
            return Some(self.active.name.log_path(&self.dir));
        }
        let small = self.small_files().into_iter().chain(is_relaxed.then(|| self.dir.join(RELAXED_NAME)));
        let unlisted = self.sealed.iter().filter(|segment| !listing.segments.contains(&segment.name));
        let sealed = unlisted.filter(|segment| !segment.files.is_retired()).map(|segment| segment.files.log_path());
        let mut suspects = small.filter(|path| !listing.small_files.contains(path)).chain(sealed);
        suspects.find(|path| matches!(self.disk.exists(path), Ok(false)))
    }

    /// Returns the files other than segments without which the next start would lose records.
    pub(super) fn small_files(&self) -> Vec<PathBuf> {
        let mut paths =
            vec![self.dir.join(MANIFEST_NAME), self.dir.join(Checkpoint::file_name(self.checkpoint.applied))];
        paths.extend((self.compaction.cleaned_segments > 0).then(|| self.dir.join(COMPACTED_NAME)));
        paths.extend(self.journaled.key().map(|key| key.path(&self.dir)));
        paths
    }
}
