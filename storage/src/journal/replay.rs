//! Writes the journal's entries into their segments again, and flushes those.
//!
//! A replay only writes bytes that the segment had under its log's current key. It never creates or shortens a file. So
//! it can be repeated, and a crash in the middle of it needs nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::Journal;
use super::entry::{Entry, SegmentId, entries};
use super::files::Need;
use super::segment::JournaledSegment;
use crate::data_dir::layout::replica_dir;
use crate::disk::{DiskFile, FileSystem, OpenMode};
use crate::error::StorageError;
use crate::repair::scrub::is_unreadable;

/// Size of the pieces in which a file with unreadable parts is read.
const SECTOR_BYTES: usize = 512;
/// Number of segments from which a start flushes the whole file system once, and not each of them.
const FLUSHED_TOGETHER_MIN: usize = 16;

/// A segment into which entries are being written.
struct Target {
    /// `None` if the entries are outdated: the log has another key, or the segment is gone.
    file: io::Result<Option<Arc<dyn DiskFile>>>,
    /// Position after the last entry.
    end: u64,
    /// Numbers of the journal files that have its entries.
    numbers: BTreeSet<u64>,
}

type Targets = BTreeMap<SegmentId, Target>;

impl Journal {
    /// Replays all files, and removes those that are no longer needed.
    pub(super) fn replay_after_crash(&self) -> Result<(), StorageError> {
        let names = match self.disk.read_dir(&self.dir()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.is_inside() => return Ok(()),
            names => names.map_err(StorageError::io("read", &self.dir()))?,
        };
        let numbers: BTreeSet<u64> = names.iter().filter_map(|name| name.parse().ok()).collect();
        let file_system = self.disk.file_system(&self.root);
        let mut targets = Targets::new();
        let mut sizes = Vec::new();
        for &number in &numbers {
            sizes.push(self.write_entries(number, |_| true, &mut targets)?);
        }
        self.flush_targets(&mut targets, file_system.as_deref());
        let mut failed = Vec::new();
        for (&id, target) in &targets {
            if let Err(error) = &target.file {
                let path = self.segment_path(id);
                tracing::error!(path = %path.display(), %error, "cannot replay the journal into a segment");
                let segment = self.new_segment(id, 0);
                segment.fail(error);
                failed.push((id, Need { segment, end: target.end, is_tried: true }));
            }
        }
        for (number, bytes) in numbers.into_iter().zip(sizes) {
            let needs = failed.iter().filter(|(id, _)| targets[id].numbers.contains(&number)).cloned().collect();
            self.state().files.add_found(number, bytes, needs);
        }
        let unneeded = self.state().files.take_spoiled();
        unneeded.into_iter().for_each(|number| self.remove_file(number));
        self.leave_place();
        let (entries, segments) = (self.metrics().replayed, targets.len());
        if entries > 0 {
            tracing::info!(entries, segments, "replayed the journal, as the broker had not stopped cleanly");
        }
        Ok(())
    }

    /// Replays the entries of all segments whose flush has failed. If that fails for a segment, the segment keeps
    /// the error. The caller holds the lock `upkeep`.
    pub(super) fn replay_failed(&self) -> Result<(), StorageError> {
        let (numbers, needs) = self.state().files.needed_by_failed();
        let mut targets = Targets::new();
        for number in numbers {
            self.write_entries(number, |entry| needs.contains_key(&entry.segment), &mut targets)?;
        }
        self.flush_targets(&mut targets, None);
        for (id, need) in needs {
            match targets.remove(&id).map(|target| target.file) {
                Some(Err(error)) => need.segment.set_replay_failure(error),
                _ => need.segment.flushed(need.end),
            }
        }
        Ok(())
    }

    /// Returns why the latest replay of a segment has failed, if that was not reported yet.
    pub(super) fn take_replay_failure(&self, segment: &JournaledSegment) -> Option<StorageError> {
        segment.take_replay_failure().map(StorageError::io("rewrite", &self.segment_path(segment.id())))
    }

    /// Writes the wanted entries of a journal file into their segments. Returns the size of the file.
    fn write_entries(
        &self,
        number: u64,
        is_wanted: impl Fn(&Entry<'_>) -> bool,
        targets: &mut Targets,
    ) -> Result<u64, StorageError> {
        let path = self.file_path(number);
        let stored = self.disk.open(&path, OpenMode::Read).and_then(|file| read_readable(&*file));
        let stored = stored.map_err(StorageError::io("read", &path))?;
        let mut wanted: Vec<_> = entries(&stored).filter(is_wanted).collect();
        wanted.sort_unstable_by_key(|entry| (entry.segment, entry.position));
        for run in wanted.chunk_by(|left, right| left.segment == right.segment && left.end() == right.position) {
            let (first, last) = (run[0], run[run.len() - 1]);
            let new = || Target { file: self.open_segment(first.segment), end: 0, numbers: BTreeSet::new() };
            let target = targets.entry(first.segment).or_insert_with(new);
            target.end = target.end.max(last.end());
            target.numbers.insert(number);
            let Ok(Some(file)) = &target.file else { continue };
            let parts: Vec<_> = run.iter().map(|entry| io::IoSlice::new(entry.bytes)).collect();
            match file.write_vectored_at(&parts, first.position) {
                Ok(()) => self.state().metrics.replayed += run.len() as u64,
                Err(error) => target.file = Err(error),
            }
        }
        Ok(stored.len() as u64)
    }

    fn open_segment(&self, id: SegmentId) -> io::Result<Option<Arc<dyn DiskFile>>> {
        let file = match self.disk.open(&self.segment_path(id), OpenMode::ReadWrite) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened,
        };
        // The key is checked last, because a copy of the log may have replaced the folder meanwhile.
        if self.disk.exists(&id.key.path(&replica_dir(&self.root, id.tp)))? { file.map(Some) } else { Ok(None) }
    }

    fn flush_targets(&self, targets: &mut Targets, file_system: Option<&dyn FileSystem>) {
        targets.retain(|_, target| !matches!(target.file, Ok(None)));
        let has_all = |file_system: &&dyn FileSystem| {
            targets.keys().all(|&id| file_system.contains(&self.segment_path(id)).unwrap_or(false))
        };
        let together =
            file_system.filter(|_| targets.len() >= FLUSHED_TOGETHER_MIN).filter(has_all).map(|it| it.sync());
        for target in targets.values_mut() {
            let flushed = match (&target.file, &together) {
                (Ok(Some(_)), Some(Err(error))) => Err(io::Error::new(error.kind(), error.to_string())),
                (Ok(Some(file)), None) => file.sync_data(),
                _ => Ok(()),
            };
            if let Err(error) = flushed {
                target.file = Err(error);
            }
        }
    }

    fn segment_path(&self, id: SegmentId) -> PathBuf {
        id.name.log_path(&replica_dir(&self.root, id.tp))
    }
}

/// Reads a whole file. Sectors that the disk cannot read become zeros, and so cost only their entries.
pub(super) fn read_readable(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let mut stored = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    if file.read_exact_at(&mut stored, 0).is_ok() {
        return Ok(stored);
    }
    for (number, sector) in stored.chunks_mut(SECTOR_BYTES).enumerate() {
        match file.read_exact_at(sector, (number * SECTOR_BYTES) as u64) {
            Err(error) if is_unreadable(&error) => sector.fill(0),
            read => read?,
        }
    }
    Ok(stored)
}
