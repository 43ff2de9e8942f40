//! [`Files`]: the files of the journal, and which segments must be flushed before each is used again. It does not touch
//! the disk.
//!
//! ```text
//!  free -> current -> closed -> closed -> closed -> free
//!                                           ^ its segments are flushed while the third file after it fills
//! ```
//! The later a segment is flushed, the more entries that flush covers. The pace follows the writes: when a third of a
//! file's size is written, a third of those segments is flushed.
//!
//! Each running flush has a current file to itself. So several files are current once flushes have overlapped.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_protocol::TopicPartition;

use super::entry::SegmentId;
use super::segment::JournaledSegment;
use super::{ENTRY_BYTES_MAX, OVERLAPPING_FLUSHES_MAX};
use crate::disk::DiskFile;
use crate::testing::injected_bugs::{Bug, is_injected};

/// Maximum number of files. Five are enough while the flushes of segments keep up, and no flushes overlap.
pub(super) const FILES_MAX: usize = 8;
/// The segments of a file are flushed once this many times its size has been written since its last entry.
const FLUSHED_AFTER_FILES: u64 = 3;

#[derive(Debug, Default)]
pub(super) struct Files {
    /// Size of a file; 0 if the journal is not in use.
    file_bytes: u64,
    /// The files with entries, oldest first.
    used: Vec<UsedFile>,
    free: Vec<FreeFile>,
    /// Numbers of the files that are neither needed nor fit to be used again.
    spoiled: Vec<u64>,
    next_number: u64,
    /// Bytes that were written to all files, with the unused ends of full ones.
    progress: u64,
    /// Whether a flush had to wait because each current file had one running.
    lacks_file: bool,
    reuses: u64,
}

#[derive(Debug)]
struct FreeFile {
    number: u64,
    file: Arc<dyn DiskFile>,
    is_new: bool,
}

#[derive(Debug)]
struct UsedFile {
    number: u64,
    /// `None` if the file must not be written again.
    file: Option<Arc<dyn DiskFile>>,
    /// Value of `Files::progress` when the file was last written, or found full.
    written_at: u64,
    is_current: bool,
    /// Whether a flush is writing to it.
    is_claimed: bool,
    end: u64,
    /// The segments that may still need entries of this file.
    needs: BTreeMap<SegmentId, Need>,
    /// Number of segments that had entries when the file was last written.
    segments: usize,
}

impl UsedFile {
    fn closed(number: u64, end: u64, needs: BTreeMap<SegmentId, Need>) -> Self {
        Self { number, file: None, written_at: 0, is_current: false, is_claimed: false, end, needs, segments: 0 }
    }
}

/// A segment that needs a file until it is flushed up to `end`.
#[derive(Clone, Debug)]
pub(super) struct Need {
    pub(super) segment: Arc<JournaledSegment>,
    pub(super) end: u64,
    /// Whether it has had its flush. If it is still needed then, only a replay helps.
    pub(super) is_tried: bool,
}

impl Need {
    fn is_met(&self) -> bool {
        self.segment.is_flushed_to(self.end)
    }
}

/// The unwritten part of a current file.
#[derive(Debug)]
pub(super) struct Room {
    pub(super) number: u64,
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) position: u64,
    pub(super) bytes: u64,
    /// Whether another flush was running when this room was claimed.
    pub(super) overlaps: bool,
}

/// Why a flush gets no room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoRoom {
    /// Running flushes have all the files with room.
    Busy,
    Full,
}

impl Files {
    pub(super) fn set_file_bytes(&mut self, bytes: u64) {
        self.file_bytes = bytes;
    }

    pub(super) fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    pub(super) fn entry_bytes_max(&self) -> u64 {
        ENTRY_BYTES_MAX.min(self.file_bytes / 4)
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.used.iter().map(|file| file.end).sum()
    }

    pub(super) fn reuses(&self) -> u64 {
        self.reuses
    }

    pub(super) fn has_room(&self) -> bool {
        self.current().next().is_some() || !self.free.is_empty()
    }

    /// Claims the oldest current file that has no running flush and room for an entry of `bytes`. Closes those that are
    /// too full, and begins another file if none is left.
    pub(super) fn claim(&mut self, bytes: u64) -> Result<Room, NoRoom> {
        let is_idle = |file: &UsedFile| file.is_current && (!file.is_claimed || is_injected(Bug::ShareJournalFile));
        for file in self.used.iter_mut().filter(|file| is_idle(file)) {
            if file.end + bytes <= self.file_bytes {
                break;
            }
            self.progress += self.file_bytes.saturating_sub(file.end);
            (file.is_current, file.written_at) = (false, self.progress);
        }
        let overlaps = self.current().any(|file| file.is_claimed);
        if !self.used.iter().any(is_idle) {
            let free = self.free.pop_if(|_| bytes <= self.file_bytes);
            self.lacks_file = overlaps && free.is_none();
            let FreeFile { number, file, is_new } = free.ok_or(if overlaps { NoRoom::Busy } else { NoRoom::Full })?;
            self.reuses += u64::from(!is_new);
            let new = UsedFile::closed(number, 0, BTreeMap::new());
            self.used.push(UsedFile { file: Some(file), written_at: self.progress, is_current: true, ..new });
        }
        let claimed = self.used.iter_mut().find(|file| is_idle(file)).expect("there is an idle file");
        claimed.is_claimed = true;
        let file = Arc::clone(claimed.file.as_ref().expect("a current file can be written"));
        Ok(Room { number: claimed.number, file, position: claimed.end, bytes: self.file_bytes - claimed.end, overlaps })
    }

    pub(super) fn is_current(&self, number: u64) -> bool {
        self.current().any(|file| file.number == number)
    }

    /// Notes that the first `bytes` of `room` are durable, and ends its claim. `ends` has the place where each entry
    /// ends in its segment. A log's entries come in order, because flushes take the oldest waiting ones.
    pub(super) fn written<'a>(
        &mut self,
        room: &Room,
        bytes: u64,
        ends: impl Iterator<Item = (&'a Arc<JournaledSegment>, u64)>,
    ) {
        self.progress += bytes;
        let file = self.used.iter_mut().find(|file| file.number == room.number).expect("a claimed file stays");
        (file.end, file.written_at, file.is_claimed) = (room.position + bytes, self.progress, false);
        for (segment, end) in ends {
            file.needs.insert(segment.id(), Need { segment: Arc::clone(segment), end, is_tried: false });
        }
        file.segments = file.needs.len();
    }

    /// Ends the use of a file after a failure. Its earlier entries are kept.
    pub(super) fn abandon(&mut self, number: u64) {
        for file in self.used.iter_mut().filter(|file| file.number == number) {
            (file.is_current, file.file) = (false, None);
        }
    }

    /// Takes over a file of an earlier process, with the segments for which its replay has failed.
    pub(super) fn add_found(&mut self, number: u64, bytes: u64, needs: BTreeMap<SegmentId, Need>) {
        self.next_number = self.next_number.max(number.saturating_add(1));
        self.used.push(UsedFile::closed(number, bytes, needs));
        self.free_unneeded();
    }

    /// Returns whether a file should be created now: to be ready when a current one is full, or for one more flush.
    pub(super) fn wants_file(&self) -> bool {
        let current = self.current().count();
        let more = current == 0 || (self.lacks_file && current < OVERLAPPING_FLUSHES_MAX);
        let soon_full = self.current().filter(|file| file.end >= self.file_bytes / 2).count();
        self.file_bytes > 0
            && self.free.len() < soon_full + usize::from(more)
            && self.used.len() + self.free.len() + self.spoiled.len() < FILES_MAX
    }

    pub(super) fn take_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number - 1
    }

    pub(super) fn add_new(&mut self, number: u64, file: Arc<dyn DiskFile>) {
        self.free.push(FreeFile { number, file, is_new: true });
    }

    pub(super) fn has_spoiled(&self) -> bool {
        !self.spoiled.is_empty()
    }

    pub(super) fn take_spoiled(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.spoiled)
    }

    /// Returns the next segment whose flush is due, and frees the files that no segment needs. With `is_early`, any
    /// unflushed segment is due.
    pub(super) fn due(&mut self, is_early: bool) -> Option<&mut Need> {
        let (progress, file_bytes) = (self.progress, self.file_bytes.max(1));
        let is_urgent = is_early || self.current().next().is_none();
        let may_wait =
            |file: &UsedFile| match (file.written_at + FLUSHED_AFTER_FILES * file_bytes).saturating_sub(progress) {
                _ if is_urgent => 0,
                left if left > file_bytes => usize::MAX,
                left => (file.segments as u64 * left / file_bytes) as usize,
            };
        let due = self.used.iter_mut().find_map(|file| {
            let may_wait = may_wait(file);
            while file.needs.len() > may_wait {
                let (&id, need) = file.needs.iter().find(|(_, need)| !need.is_tried || need.is_met())?;
                if !need.is_met() {
                    return Some((file.number, id));
                }
                file.needs.remove(&id);
            }
            None
        });
        self.free_unneeded();
        let (number, id) = due?;
        self.used.iter_mut().find(|file| file.number == number)?.needs.get_mut(&id)
    }

    /// Returns the segments of a partition that still need entries, each once.
    pub(super) fn unflushed_segments_of(&self, tp: TopicPartition) -> Vec<Arc<JournaledSegment>> {
        let of_partition = self.used.iter().flat_map(|file| {
            file.needs.range(SegmentId::first_of(tp)..).take_while(|(id, _)| id.tp == tp).filter(|(_, it)| !it.is_met())
        });
        of_partition
            .map(|(id, need)| (id, Arc::clone(&need.segment)))
            .collect::<BTreeMap<_, _>>()
            .into_values()
            .collect()
    }

    /// Returns the numbers of the files that segments need after a failed flush, and how far each segment needs them.
    pub(super) fn needed_by_failed(&self) -> (Vec<u64>, BTreeMap<SegmentId, Need>) {
        let (mut numbers, mut failed) = (Vec::new(), BTreeMap::new());
        for file in &self.used {
            for (id, need) in file.needs.iter().filter(|(_, need)| need.segment.has_failed() && !need.is_met()) {
                numbers.push(file.number);
                let all: &mut Need = failed.entry(*id).or_insert_with(|| need.clone());
                all.end = all.end.max(need.end);
            }
        }
        numbers.dedup();
        (numbers, failed)
    }

    /// Forgets the segments that are flushed far enough, and frees the files that no segment needs.
    pub(super) fn drop_flushed(&mut self) {
        self.used.iter_mut().for_each(|file| file.needs.retain(|_, need| !need.is_met()));
        self.free_unneeded();
    }

    /// Ends the use of every file that has or had entries. Returns the numbers of those that segments may still need,
    /// and these segments.
    pub(super) fn retire(&mut self) -> (Vec<u64>, Vec<Arc<JournaledSegment>>) {
        self.spoiled.extend(self.free.extract_if(.., |file| !file.is_new).map(|file| file.number));
        let mut segments = BTreeMap::new();
        for file in &mut self.used {
            (file.is_current, file.file) = (false, None);
            let unmet = file.needs.iter().filter(|(_, need)| !need.is_met());
            segments.extend(unmet.map(|(id, need)| (*id, Arc::clone(&need.segment))));
        }
        (self.used.iter().map(|file| file.number).collect(), segments.into_values().collect())
    }

    /// Returns the files that may be written, with their numbers.
    pub(super) fn writable(&self) -> Vec<(u64, Arc<dyn DiskFile>)> {
        let used = self.used.iter().filter_map(|used| Some((used.number, used.file.clone()?)));
        used.chain(self.free.iter().map(|free| (free.number, Arc::clone(&free.file)))).collect()
    }

    /// Ends the use of the files that wait for entries.
    pub(super) fn spoil_free(&mut self) {
        self.spoiled.extend(self.free.drain(..).map(|file| file.number));
    }

    /// Returns the numbers of the files that have entries to keep, or may get some.
    pub(super) fn numbers_in_use(&self) -> Vec<u64> {
        self.used.iter().map(|file| file.number).chain(self.free.iter().map(|file| file.number)).collect()
    }

    /// Ends the use of the journal. Returns the numbers of the files that no segment needs.
    pub(super) fn close(&mut self) -> Vec<u64> {
        self.file_bytes = 0;
        for file in &mut self.used {
            (file.is_current, file.file) = (false, None);
            if is_injected(Bug::RemoveNeededJournal) {
                file.needs.clear();
            }
        }
        self.drop_flushed();
        self.spoiled.drain(..).chain(self.free.drain(..).map(|file| file.number)).collect()
    }

    fn current(&self) -> impl Iterator<Item = &UsedFile> {
        self.used.iter().filter(|file| file.is_current)
    }

    fn free_unneeded(&mut self) {
        for UsedFile { number, file, .. } in self.used.extract_if(.., |file| !file.is_current && file.needs.is_empty())
        {
            match file {
                Some(file) => self.free.push(FreeFile { number, file, is_new: false }),
                None => self.spoiled.push(number),
            }
        }
    }
}
