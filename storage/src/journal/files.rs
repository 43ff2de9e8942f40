//! [`Files`]: the files of the journal, and which segments must be flushed before each is used again. It does not touch
//! the disk.
//!
//! ```text
//!  free -> current -> closed -> closed -> closed -> free
//!                                           ^ its segments are flushed while the current file fills
//! ```
//! The later a segment is flushed, the more entries that flush covers. The pace follows the writes: when a third of the
//! current file is written, a third of those segments is flushed.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_protocol::TopicPartition;

use super::ENTRY_BYTES_MAX;
use super::entry::SegmentId;
use super::segment::JournaledSegment;
use crate::disk::DiskFile;
use crate::testing::injected_bugs::{Bug, is_injected};

/// Maximum number of files. Five are enough while the flushes of segments keep up.
pub(super) const FILES_MAX: usize = 8;
/// The segments of a file are flushed while the file that begins this many files later fills.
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
    /// Number of times that a file became the current one.
    turns: u64,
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
    /// Value of `Files::turns` while this is the current file.
    turn: u64,
    is_current: bool,
    end: u64,
    /// The segments that may still need entries of this file.
    needs: BTreeMap<SegmentId, Need>,
    /// Number of segments that had entries when the file was last written.
    segments: usize,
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

/// The unwritten part of the current file.
#[derive(Debug)]
pub(super) struct Room {
    pub(super) number: u64,
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) position: u64,
    pub(super) bytes: u64,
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
        self.current().is_some() || !self.free.is_empty()
    }

    /// Returns the place for an entry of `bytes`, and begins another file if the current one is too full for it.
    pub(super) fn room_for(&mut self, bytes: u64) -> Option<Room> {
        if self.current().is_none_or(|current| current.end + bytes > self.file_bytes) {
            self.used.iter_mut().for_each(|file| file.is_current = false);
            let FreeFile { number, file, is_new } = self.free.pop_if(|_| bytes <= self.file_bytes)?;
            self.turns += 1;
            self.reuses += u64::from(!is_new);
            let (file, turn, needs) = (Some(file), self.turns, BTreeMap::new());
            self.used.push(UsedFile { number, file, turn, is_current: true, end: 0, needs, segments: 0 });
        }
        let UsedFile { number, file, end, .. } = self.current()?;
        Some(Room { number: *number, file: Arc::clone(file.as_ref()?), position: *end, bytes: self.file_bytes - end })
    }

    /// Notes that `bytes` more of the current file are durable. `ends` says where each entry ends in its segment.
    pub(super) fn written<'a>(&mut self, bytes: u64, ends: impl Iterator<Item = (&'a Arc<JournaledSegment>, u64)>) {
        let current = self.used.last_mut().filter(|file| file.is_current).expect("only the writer ends a file");
        current.end += bytes;
        for (segment, end) in ends {
            current.needs.insert(segment.id(), Need { segment: Arc::clone(segment), end, is_tried: false });
        }
        current.segments = current.needs.len();
    }

    /// Ends the current file after a failure. Its earlier entries are kept.
    pub(super) fn abandon_current(&mut self) {
        if let Some(current) = self.used.last_mut() {
            (current.is_current, current.file) = (false, None);
        }
    }

    /// Takes over a file of an earlier process, with the segments for which its replay has failed.
    pub(super) fn add_found(&mut self, number: u64, bytes: u64, needs: BTreeMap<SegmentId, Need>) {
        self.next_number = self.next_number.max(number.saturating_add(1));
        self.used.push(UsedFile { number, file: None, turn: 0, is_current: false, end: bytes, segments: 0, needs });
        self.free_unneeded();
    }

    /// Returns whether a file should be created now, to be ready when the current one is full.
    pub(super) fn wants_file(&self) -> bool {
        self.file_bytes > 0
            && self.free.is_empty()
            && self.used.len() + self.spoiled.len() < FILES_MAX
            && self.current().is_none_or(|current| current.end >= self.file_bytes / 2)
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
        let (turns, file_bytes) = (self.turns, self.file_bytes.max(1));
        let written = self.current().map(|current| current.end);
        let may_wait = |file: &UsedFile| match (written, (turns - file.turn).cmp(&FLUSHED_AFTER_FILES)) {
            _ if is_early => 0,
            (Some(_), std::cmp::Ordering::Less) => usize::MAX,
            (Some(written), std::cmp::Ordering::Equal) => {
                (file.segments as u64 * file_bytes.saturating_sub(written) / file_bytes) as usize
            }
            _ => 0,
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

    fn current(&self) -> Option<&UsedFile> {
        self.used.last().filter(|file| file.is_current)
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
