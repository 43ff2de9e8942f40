//! Merges partitions by time, forwards or backwards, in bounded memory. It decides which offsets to read next;
//! `windows.rs` reads them.
//!
//! A log can only be read forwards. So a partition is read in windows, which move in the direction of the merge:
//!
//! ```text
//! backwards:  | unread                    [ window )| found | taken
//! forwards:     taken | found |[ window )                    unread |
//! ```
//!
//! Each partition has a time: that of its next found record, or else the time that reading has reached. The partition
//! with the first time is next. If it has no found record, the merge waits for its window. Within a partition, records
//! keep the order of their offsets, whatever their timestamps are.

mod queue;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use self::queue::Queue;
use super::range::Span;
use super::scan::{Scanned, Tally};

/// Maximum number of windows that are read at once.
const OPEN_MAX: usize = 8;
/// The same for the first windows of the partitions. They are small, and the first record waits for all of them.
const FIRST_OPEN_MAX: usize = 64;
/// Size of the records in a window at which it stops growing. Then little is fetched in vain behind its end.
const WINDOW_BYTES: u64 = 32 << 20;
/// Memory for found records at which narrow windows aim: all together, and each at least. The records are then still in
/// the processor's cache when they are taken.
const NARROW_TOTAL_BYTES: usize = 1 << 20;
const NARROW_BYTES_MIN: usize = 32 << 10;
/// Largest factor by which a window is wider than the one before.
const GROWTH: u64 = 8;

pub(super) struct Merge {
    is_backwards: bool,
    lanes: Vec<Lane>,
    queue: Queue,
    /// The rank and the index of each lane in `queue` that has neither found records nor a window.
    idle: BTreeSet<(Option<i64>, usize)>,
    /// The indexes of the lanes that have a window.
    open: BTreeSet<usize>,
    /// Number of records that the reader wants, and of those that it has taken.
    limit: u64,
    taken: u64,
    /// Memory of the found records of all lanes. It exceeds `held_bytes_max` by one record for each open window at most.
    held_bytes: usize,
    held_bytes_max: usize,
    /// Whether windows are narrow. That pays only while the next window finds the rest of a batch without a fetch.
    pub(super) is_narrow: bool,
}

/// The state of one partition.
struct Lane {
    partition: i32,
    unread: Range<i64>,
    /// Wanted records, in the order in which they are taken.
    found: VecDeque<Scanned>,
    /// Timestamp at the near end of `unread`; `None` before the first record.
    time: Option<i64>,
    /// Whether the next record has exceeded the lane's share of the memory. It is read again when it is its turn.
    is_next_too_large: bool,
    /// Largest number of offsets in the next window.
    width: u64,
    /// Number of offsets in all closed windows, and in those since the last one with a wanted record.
    read: u64,
    read_in_vain: u64,
    window: Option<Window>,
}

/// Offsets that are being read.
#[derive(Default)]
struct Window {
    offsets: Range<i64>,
    /// Whether one record is kept, however large it is.
    keeps_one: bool,
    /// Wanted records in the order of the log.
    found: VecDeque<Scanned>,
    found_bytes: usize,
    tally: Tally,
    /// Timestamp of the scanned record that is farthest in the direction of the merge.
    time: Option<i64>,
    /// The nearest wanted record for which there was no memory, without its text. The window ends before it.
    left_out: Option<Scanned>,
}

impl Merge {
    /// `spans` are in ascending order of partitions. `width` is the number of offsets in each first window.
    pub(super) fn new(spans: Vec<Span>, is_backwards: bool, width: u64, held_bytes_max: usize) -> Self {
        let lane = |Span { partition, offsets: unread }| Lane {
            partition,
            unread,
            found: VecDeque::new(),
            time: None,
            is_next_too_large: false,
            width,
            read: 0,
            read_in_vain: 0,
            window: None,
        };
        let lanes: Vec<_> = spans.into_iter().map(lane).collect();
        let idle: BTreeSet<_> =
            lanes.iter().enumerate().filter_map(|(index, lane)| Some((lane.rank(is_backwards)?, index))).collect();
        let (mut queue, open) = (Queue::new(lanes.len()), BTreeSet::new());
        idle.iter().for_each(|&(rank, index)| queue.set(index, Some(rank)));
        Self {
            is_backwards,
            lanes,
            queue,
            idle,
            open,
            limit: u64::MAX,
            taken: 0,
            held_bytes: 0,
            held_bytes_max,
            is_narrow: false,
        }
    }

    /// Keeps the windows as narrow as `limit` records allow. More can still be taken.
    pub(super) fn limited_to(self, limit: u64) -> Self {
        Self { limit, ..self }
    }

    /// Returns the offsets whose records are not taken yet.
    pub(super) fn rest(&self) -> Vec<Span> {
        let rest = |((partition, offset), lane): ((i32, i64), &Lane)| {
            let offsets = if self.is_backwards { lane.unread.start..offset } else { offset..lane.unread.end };
            Span { partition, offsets }
        };
        self.positions().zip(&self.lanes).map(rest).collect()
    }

    /// Drops the records that are not taken yet, so that they are read again. Returns their offsets.
    pub(super) fn begin_again(&mut self) -> Vec<Span> {
        let spans = self.rest();
        // Narrow windows close soon, so the read gets on even if erasures keep coming.
        let first_width = 1;
        let fresh = Self::new(spans.clone(), self.is_backwards, first_width, self.held_bytes_max);
        *self = Self { limit: self.limit, taken: self.taken, ..fresh };
        spans
    }

    /// Returns the next record; `None` if a window must be read first, or at the end.
    pub(super) fn peek(&self) -> Option<&Scanned> {
        self.lanes[self.queue.first()?].found.front()
    }

    /// Removes the record that [`Self::peek`] returns.
    pub(super) fn pop(&mut self) {
        let Some(index) = self.queue.first() else { return };
        let taken = self.change(index, |lane| lane.found.pop_front());
        self.held_bytes -= taken.as_ref().map_or(0, Scanned::memory_bytes);
        self.taken += 1;
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let windows = self.open.iter().flat_map(|index| &self.lanes[*index].window);
        self.held_bytes + windows.map(|window| window.found_bytes).sum::<usize>()
    }

    /// Returns the offsets of a partition that no closed window has covered.
    pub(super) fn unread(&self, partition: i32) -> Range<i64> {
        self.lanes[self.index(partition)].unread.clone()
    }

    pub(super) fn is_finished(&self) -> bool {
        self.queue.first().is_none()
    }

    /// Returns the timestamp up to which all partitions are read.
    pub(super) fn time(&self) -> Option<i64> {
        self.lanes[self.queue.first()?]
            .rank(self.is_backwards)?
            .map(|rank| if self.is_backwards { !rank } else { rank })
    }

    /// Returns each partition with the offset that divides the taken records from the others.
    pub(super) fn positions(&self) -> impl Iterator<Item = (i32, i64)> {
        self.lanes.iter().map(|lane| match (lane.found.front(), self.is_backwards) {
            (Some(next), false) => (lane.partition, next.offset),
            (Some(next), true) => (lane.partition, next.offset + 1),
            (None, false) => (lane.partition, lane.unread.start),
            (None, true) => (lane.partition, lane.unread.end),
        })
    }

    /// Opens the window that is needed soonest, and returns its partition and its offsets.
    pub(super) fn open_window(&mut self) -> Option<(i32, Range<i64>)> {
        let (has_room, first) = (self.held_bytes <= self.held_bytes_max, self.queue.first()?);
        let can_open = |index: usize| index == first || has_room && !self.lanes[index].is_next_too_large;
        let &(rank, index) = self.idle.iter().find(|(_, index)| can_open(*index))?;
        if self.open.len() >= if rank.is_none() { FIRST_OPEN_MAX } else { OPEN_MAX } {
            return None;
        }
        let lane = &self.lanes[index];
        // The lane is expected to give as large a part of the records that are still wanted as of those taken.
        let expected = lane.read.saturating_mul(self.limit.saturating_sub(self.taken)).checked_div(self.taken);
        let needed = expected.map_or(u64::MAX, with_margin).max(lane.read_in_vain.saturating_mul(GROWTH));
        let Range { start, end } = lane.unread;
        let width = lane.width.min(needed).min(end.abs_diff(start)) as i64;
        let offsets = if self.is_backwards { end - width..end } else { start..start + width };
        let (partition, keeps_one) = (lane.partition, index == first && lane.is_next_too_large);
        self.change(index, |lane| {
            // It is empty, and has the capacity that the last window needed.
            let found = std::mem::take(&mut lane.found);
            lane.window = Some(Window { offsets: offsets.clone(), keeps_one, found, ..Window::default() });
        });
        self.open.insert(index);
        Some((partition, offsets))
    }

    /// Adds the next records of a partition's window. `records` are offsets with a function that scans the record
    /// there. `next_offset` is where further records would begin. If that ends the window, returns its tally.
    pub(super) fn add<Scan: FnOnce() -> Scanned>(
        &mut self,
        partition: i32,
        records: impl Iterator<Item = (i64, Scan)>,
        next_offset: i64,
    ) -> Option<Tally> {
        let (index, is_backwards) = (self.index(partition), self.is_backwards);
        let share = self.held_bytes_max / self.lanes.len();
        let window = self.lanes[index].window.as_mut()?;
        let is_full = |window: &Window| !is_backwards && window.left_out.is_some();
        for (offset, scan) in records {
            if offset >= window.offsets.end || is_full(window) {
                break;
            }
            window.add(scan(), is_backwards, share);
        }
        if next_offset < window.offsets.end && !is_full(window) {
            return None;
        }
        self.open.remove(&index);
        self.held_bytes += window.found_bytes;
        let narrow = (NARROW_TOTAL_BYTES / self.lanes.len()).max(NARROW_BYTES_MIN);
        let aim = if self.is_narrow { share.min(narrow) } else { share };
        self.change(index, |lane| lane.close_window(is_backwards, aim))
    }

    /// Gives up the window of a backward merge if it begins below `log_start`, where records were deleted. Returns
    /// whether it has.
    pub(super) fn forget_below(&mut self, partition: i32, log_start: i64) -> bool {
        let index = self.index(partition);
        let window = self.lanes[index].window.as_ref();
        if !self.is_backwards || window.is_none_or(|window| window.offsets.start >= log_start) {
            return false;
        }
        self.open.remove(&index);
        self.change(index, |lane| (lane.window, lane.unread.start) = (None, log_start.min(lane.unread.end)));
        true
    }

    fn index(&self, partition: i32) -> usize {
        self.lanes.partition_point(|lane| lane.partition < partition)
    }

    /// Changes a lane, and moves it to its new place in the queue.
    fn change<T>(&mut self, index: usize, change: impl FnOnce(&mut Lane) -> T) -> T {
        let lane = &mut self.lanes[index];
        let idle_rank = |lane: &Lane| {
            if lane.found.is_empty() && lane.window.is_none() { lane.rank(self.is_backwards) } else { None }
        };
        if let Some(rank) = idle_rank(lane) {
            self.idle.remove(&(rank, index));
        }
        let result = change(lane);
        if let Some(rank) = idle_rank(lane) {
            self.idle.insert((rank, index));
        }
        self.queue.set(index, lane.rank(self.is_backwards));
        result
    }
}

/// Returns a little more than a partition's expected number of offsets, so that a further window is rare.
pub(super) fn with_margin(offsets: u64) -> u64 {
    offsets.saturating_add(offsets / 8).saturating_add(8)
}

impl Lane {
    /// Returns a number that is lowest for the lane that is next, and `None` if nothing is left. An unknown time comes
    /// before all others.
    fn rank(&self, is_backwards: bool) -> Option<Option<i64>> {
        let time = match self.found.front() {
            Some(next) => Some(next.timestamp),
            None if self.unread.is_empty() => return None,
            None => self.time,
        };
        Some(time.map(|time| if is_backwards { !time } else { time }))
    }

    fn close_window(&mut self, is_backwards: bool, found_bytes_aim: usize) -> Option<Tally> {
        let Window { mut offsets, found, found_bytes, mut tally, time, left_out, .. } = self.window.take()?;
        match &left_out {
            Some(record) if is_backwards => (offsets.start, tally) = (record.offset + 1, tally - record.tally),
            Some(record) => (offsets.end, tally) = (record.offset, record.tally),
            None => {}
        }
        self.time = left_out.as_ref().map(|record| record.timestamp).or(time).or(self.time);
        self.is_next_too_large = left_out.is_some() && found.is_empty();
        self.found = found;
        if is_backwards {
            self.found.make_contiguous().reverse();
            self.unread.end = offsets.start;
        } else {
            self.unread.start = offsets.end;
        }
        // The next window is as wide as the memory and `WINDOW_BYTES` allow, if its records are like these.
        let width = offsets.end.abs_diff(offsets.start);
        self.read += width;
        self.read_in_vain = if self.found.is_empty() { self.read_in_vain + width } else { 0 };
        let scaled = |room: u64, used: u64| width.saturating_mul(room).checked_div(used).unwrap_or(u64::MAX);
        let fitting = scaled(WINDOW_BYTES, tally.bytes).min(scaled(found_bytes_aim as u64 * 7 / 8, found_bytes as u64));
        self.width = if self.is_next_too_large { 1 } else { fitting.min(width.saturating_mul(GROWTH)).max(1) };
        Some(tally)
    }
}

impl Window {
    fn add(&mut self, mut record: Scanned, is_backwards: bool, bytes_max: usize) {
        let before = self.tally;
        self.tally += record.tally;
        if self.time.is_none() || !is_backwards {
            self.time = Some(record.timestamp);
        }
        if record.text.is_empty() {
            return;
        }
        // From here on, it is the tally of the offsets below the cut, should this record be left out.
        record.tally = if is_backwards { self.tally } else { before };
        self.found_bytes += record.memory_bytes();
        self.found.push_back(record);
        while self.found_bytes > bytes_max && self.found.len() > usize::from(self.keeps_one) {
            let Some(farthest) = (if is_backwards { self.found.pop_front() } else { self.found.pop_back() }) else {
                break;
            };
            self.found_bytes -= farthest.memory_bytes();
            self.left_out = Some(Scanned { text: Vec::new(), ..farthest });
        }
    }
}
