//! [`HeldFiles`]: the open segments and the state of a stopped log, from which its folder is written again.
//!
//! Saving decides nothing. The next opening judges the folder, as it does after a crash.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::checkpoint::{Checkpoint, ReplicaIdentity};
use crate::compaction::Cleaning;
use crate::disk::small_file::{replace_file, temporary_path};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::StorageError;
use crate::journal::key::Key;
use crate::log::Log;
use crate::recovery::first_needed;
use crate::repair::scrub::is_unreadable;
use crate::segment::segment_name::SegmentName;

/// Size of the pieces in which a segment is copied.
const PIECE_BYTES: usize = 1 << 20;
/// Size of the pieces around a sector that cannot be read.
const PAGE_BYTES: usize = 4 << 10;

/// All that a log has in memory and in open files. It stays valid until the log's next append or truncation.
#[derive(Debug)]
pub struct HeldFiles {
    disk: Arc<dyn Disk>,
    dir: Arc<Path>,
    identity: ReplicaIdentity,
    checkpoint: Checkpoint,
    cleaning: Cleaning,
    key: Option<Key>,
    small_files: Vec<PathBuf>,
    /// The segments that an opening needs, oldest first.
    segments: Vec<HeldSegment>,
    /// Whether an attempt to save has failed, so that files may exist without being durable.
    is_unfinished: bool,
    /// Whether the log may begin after missing first segments, because only its checkpoint's state matters.
    pub may_begin_later: bool,
}

#[derive(Debug)]
struct HeldSegment {
    name: SegmentName,
    bytes: u64,
    is_sealed: bool,
    /// `None` if this process has neither written nor read the segment.
    file: Option<Arc<dyn DiskFile>>,
}

/// Result of saving a log.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Saved {
    /// Number of segments that were written again.
    pub segments: usize,
    /// The segments that are gone, and were not open.
    pub lost: Vec<PathBuf>,
}

impl Log {
    /// Returns what keeps the log's open files alive after the log is dropped.
    pub fn held_files(&self) -> HeldFiles {
        let sealed = self.sealed.iter().filter(|segment| !segment.files.is_retired()).map(|segment| HeldSegment {
            name: segment.name,
            bytes: segment.bytes,
            is_sealed: true,
            file: segment.files.log_if_open(),
        });
        let file = Some(Arc::clone(&self.active.log));
        let active = HeldSegment { name: self.active.name, bytes: self.active.end, is_sealed: false, file };
        let mut segments: Vec<HeldSegment> = sealed.chain([active]).collect();
        let names: Vec<SegmentName> = segments.iter().map(|segment| segment.name).collect();
        segments.drain(..first_needed(&names, self.checkpoint.log_start, self.checkpoint.applied));
        HeldFiles {
            disk: Arc::clone(&self.disk),
            dir: Arc::clone(&self.dir),
            identity: self.identity,
            checkpoint: Checkpoint::clone(&self.checkpoint),
            cleaning: self.compaction.cleaning.clone(),
            key: self.journaled.key(),
            small_files: self.small_files(),
            segments,
            is_unfinished: false,
            may_begin_later: false,
        }
    }
}

impl HeldFiles {
    /// Returns the replica whose files these are.
    pub fn identity(&self) -> &ReplicaIdentity {
        &self.identity
    }

    /// Returns whether the folder lacks a file. Blocks on disk I/O.
    pub fn must_be_saved(&self) -> bool {
        let is_missing = |path: &PathBuf| matches!(self.disk.exists(path), Ok(false));
        let is_gone = |segment: &HeldSegment| match &segment.file {
            Some(file) => file.has_lost_name(),
            None => is_missing(&segment.name.log_path(&self.dir)),
        };
        self.is_unfinished || self.small_files.iter().any(is_missing) || self.segments.iter().any(is_gone)
    }

    /// Durably writes the missing files. If the folder is another replica's, it is first renamed to `aside`. No job of
    /// the log may be running. May be repeated after a failure, which loses nothing.
    pub fn save(&mut self, aside: &Path) -> Result<Saved, StorageError> {
        self.is_unfinished = true;
        self.prepare_folder(aside).map_err(StorageError::io("write", &self.dir))?;
        let mut saved = Saved::default();
        for (position, segment) in self.segments.iter_mut().enumerate() {
            let path = segment.name.log_path(&self.dir);
            let is_start = position == 0 && !self.may_begin_later;
            segment.save(&*self.disk, &self.dir, is_start, &mut saved).map_err(StorageError::io("write", &path))?;
        }
        if self.cleaning != Cleaning::nothing() {
            self.cleaning.write(&self.disk, &self.dir)?;
        }
        // As in a new replica, the manifest comes last.
        self.identity.write(&self.disk, &self.dir)?;
        self.is_unfinished = false;
        Ok(saved)
    }

    /// Makes the reopened `log` open the segments that were open before. What has deleted them may run again.
    pub fn pass_on(&self, log: &Log) {
        let open = self.segments.iter().filter(|segment| segment.file.is_some());
        let open: BTreeSet<SegmentName> = open.map(|segment| segment.name).collect();
        for segment in log.sealed.iter().filter(|segment| open.contains(&segment.name)) {
            // The next read reports a failure.
            drop(segment.files.log());
        }
    }

    /// Gives the log a durable folder with its checkpoint and its key.
    fn prepare_folder(&self, aside: &Path) -> io::Result<()> {
        let Self { disk, dir, .. } = self;
        if ReplicaIdentity::read(disk, dir).is_ok_and(|found| found.replica != self.identity.replica) {
            disk.create_dir_all(aside.parent().unwrap_or(aside))?;
            disk.rename(dir, aside)?;
            sync_parents(&**disk, aside)?;
        }
        disk.create_dir_all(dir)?;
        sync_parents(&**disk, dir)?;
        // Under the key of an older copy, the journal would replay entries that the log has truncated since.
        let names = disk.read_dir(dir)?;
        for key in names.iter().filter_map(|name| Key::of_file(name)).filter(|key| Some(*key) != self.key) {
            disk.remove_file(&key.path(dir))?;
        }
        if let Some(key) = self.key
            && !disk.exists(&key.path(dir))?
        {
            disk.open(&key.path(dir), OpenMode::CreateNew)?;
        }
        let path = dir.join(Checkpoint::file_name(self.checkpoint.applied));
        replace_file(disk, &path, &self.checkpoint.encode()).map(drop)
    }
}

impl HeldSegment {
    fn save(&mut self, disk: &dyn Disk, dir: &Path, is_start: bool, saved: &mut Saved) -> io::Result<()> {
        let path = self.name.log_path(dir);
        let stored_bytes = unless_missing(disk.file_len(&path))?;
        // A repair, too, replaces a sealed segment by a file of the same length.
        if self.is_sealed && stored_bytes == Some(self.bytes) {
            return Ok(());
        }
        let source = match &self.file {
            // The disk may have closed the descriptor to stay within its limit.
            Some(file) if file.has_lost_name() => unless_missing(file.len())?.map(|_| file),
            _ => None,
        };
        if source.is_none() && stored_bytes.is_some_and(|stored| stored >= self.bytes) {
            return Ok(());
        }
        // An index that is left may describe other bytes.
        unless_missing(disk.remove_file(&self.name.index_path(dir)))?;
        if let Some(source) = source {
            replace_with_copy(disk, &path, &**source, self.bytes)?;
            // This frees the space of the deleted file, so saving needs space for one segment only.
            self.file = Some(disk.open(&path, OpenMode::Read)?);
            saved.segments += 1;
            return disk.sync_dir(dir);
        }
        // Opening lets a log begin after missing first segments. An empty file makes it find the loss instead.
        if stored_bytes.is_none() && !self.name.is_cleaned() && (is_start || !self.is_sealed) {
            disk.open(&path, OpenMode::CreateNew)?;
        }
        saved.lost.extend((self.bytes > 0).then_some(path));
        Ok(())
    }
}

/// Puts a flushed copy of the first `bytes` of `source` at `path`.
fn replace_with_copy(disk: &dyn Disk, path: &Path, source: &dyn DiskFile, bytes: u64) -> io::Result<()> {
    let new = temporary_path(path);
    unless_missing(disk.remove_file(&new))?;
    let copied = disk.open(&new, OpenMode::CreateNew).and_then(|target| copy(source, &*target, bytes));
    // The space of a partial copy may be enough for another log.
    copied.inspect_err(|_| drop(disk.remove_file(&new)))?;
    disk.rename(&new, path)
}

/// Pages that cannot be read become zeros, and so cost only their batches.
fn copy(source: &dyn DiskFile, target: &dyn DiskFile, bytes: u64) -> io::Result<()> {
    let bytes = bytes.min(source.len()?);
    let mut piece = Vec::new();
    for position in (0..bytes).step_by(PIECE_BYTES) {
        piece.resize((bytes - position).min(PIECE_BYTES as u64) as usize, 0);
        if source.read_exact_at(&mut piece, position).is_err() {
            for (page, position) in piece.chunks_mut(PAGE_BYTES).zip((position..).step_by(PAGE_BYTES)) {
                match source.read_exact_at(page, position) {
                    Err(error) if is_unreadable(&error) => page.fill(0),
                    read => read?,
                }
            }
        }
        target.write_at(&piece, position)?;
    }
    target.sync_data()
}

/// Makes the names of `dir` and of its parent durable.
fn sync_parents(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    dir.ancestors().skip(1).take(2).try_for_each(|parent| disk.sync_dir(parent))
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
