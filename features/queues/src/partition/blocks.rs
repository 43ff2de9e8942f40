//! The blocks of a partition that are in memory, and the reads that bring further ones.
//!
//! Reads run in three lanes, so that a record which cannot be read holds up no other:
//!
//! ```text
//!   . o . . o . | . o . o o . | x x x x        o open    x not read yet
//!    Archived   ^    Local    ^   Front
//!          local_start       next
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_protocol::{Error, Offset};

use super::RETRY;
use crate::block::Block;
use crate::delivery::Place;
use crate::effects::Now;

/// Size of a block from which the next one is read before it is needed. A smaller block was at the end of the log, and
/// reading on there would only bring further small ones.
const READ_AHEAD_BYTES: usize = 64 << 10;
/// Time after which all blocks are freed. So no idle queue keeps memory or a deleted file.
const KEEP: Duration = Duration::from_secs(30);
/// Time for which later records wait for the read of an open one.
const PATIENCE: Duration = Duration::from_millis(500);
/// Time for which local records wait for unread ones in the archive.
const FRONT_PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Blocks {
    /// By first offset. Blocks may overlap.
    cached: BTreeMap<Offset, Arc<Block>>,
    reads: Vec<Read>,
    /// By [`Lane`].
    lanes: [LaneState; 3],
    /// Lower offsets are only in the archive.
    pub(super) local_start: Offset,
    /// No block is read ahead before this time, because memory was short.
    ahead_at: Duration,
    clear_at: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lane {
    Front,
    Archived,
    Local,
}

#[derive(Debug, Default)]
struct LaneState {
    /// Where the next read should begin. Each poll sets it anew.
    wish: Option<Offset>,
    failure: Option<FailedRead>,
    /// No read begins before this time.
    retry_at: Option<Duration>,
}

#[derive(Debug)]
struct FailedRead {
    from: Offset,
    error: Error,
    /// When it is forgotten, because its record may no longer be wanted.
    until: Option<Duration>,
}

#[derive(Debug)]
struct Read {
    from: Offset,
    lane: Lane,
    began_at: Duration,
    is_slow: bool,
    /// Whether it may bring records that were erased since it began.
    is_outdated: bool,
}

/// The result of looking for any of several records below `next`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// The block of this offset is in memory.
    Cached(Offset),
    /// A block is being read, and later records should wait for it.
    Soon,
    /// There is no record, or none can be read now.
    Nothing,
}

impl Blocks {
    /// Returns the block that covers the unread `offset`, or asks for it.
    pub(super) fn covering(&mut self, offset: Offset) -> Option<Arc<Block>> {
        let block = self.cached(offset).cloned();
        if block.is_none() {
            self.lanes[Lane::Front as usize].wish = Some(offset);
        }
        block
    }

    /// Returns the lowest of `offsets`, or asks for its block. While reads fail or hang, returns any that is in memory.
    pub(super) fn choose(&mut self, offsets: &BTreeSet<Offset>, random: &mut Random) -> Choice {
        let lanes =
            [(Lane::Archived, offsets.range(..self.local_start)), (Lane::Local, offsets.range(self.local_start..))];
        for (lane, mut in_lane) in lanes {
            let Some(&first) = in_lane.next() else { continue };
            if self.cached(first).is_some() {
                return Choice::Cached(first);
            }
            if !self.is_troubled(lane) {
                self.lanes[lane as usize].wish.get_or_insert(first);
                return Choice::Soon;
            }
            let last = in_lane.next_back().map_or(first, |last| *last);
            if let Some(offset) = self.any_cached(offsets, first..=last) {
                return Choice::Cached(offset);
            }
            self.lanes[lane as usize].wish_at_random(offsets, first..=last, random);
        }
        Choice::Nothing
    }

    /// Returns one of `offsets` that is in memory, in a block that begins `within` these bounds.
    fn any_cached(&self, offsets: &BTreeSet<Offset>, within: RangeInclusive<Offset>) -> Option<Offset> {
        let candidates = self.cached.range(within).filter_map(|(block_start, _)| offsets.range(block_start..).next());
        candidates.copied().find(|offset| self.cached(*offset).is_some())
    }

    /// Returns a record whose block is cached; `None` if the log no longer has it.
    pub(super) fn place(&self, offset: Offset) -> Option<Place> {
        let block = self.cached(offset)?;
        let index = block.index_from(offset);
        (block.records.get(index)?.offset == offset).then(|| Place { block: Arc::clone(block), index })
    }

    /// Asks for the block after the one that covers `next`, if the queue is behind.
    pub(super) fn read_ahead(&mut self, next: Offset, now: Now) {
        let is_worth_it = |block: &&Arc<Block>| block.bytes() >= READ_AHEAD_BYTES && now.monotonic >= self.ahead_at;
        if let Some(end) = self.cached(next).filter(is_worth_it).map(|block| block.offsets.end) {
            self.covering(end);
        }
    }

    /// Returns whether the unread records at `next` are in the archive, and their read fails or hangs.
    pub(super) fn is_front_stuck(&self, next: Offset) -> bool {
        next < self.local_start && self.is_troubled(Lane::Front)
    }

    /// Notes that the queue has opened all offsets of the archive without reading them.
    pub(super) fn pass_archive(&mut self) {
        self.lanes[Lane::Archived as usize] = std::mem::take(&mut self.lanes[Lane::Front as usize]);
        self.reads.iter_mut().filter(|read| read.from < self.local_start).for_each(|read| read.lane = Lane::Archived);
    }

    /// Returns the first offsets of the reads that must begin.
    pub(super) fn new_reads(&mut self, now: Now) -> impl Iterator<Item = Offset> {
        let begun = self.reads.len();
        // One read at the front may wait at the end of the log, while a freed block before it is needed again.
        for (lane, reads_max) in [(Lane::Front, 2), (Lane::Archived, 1), (Lane::Local, 1)] {
            let state = &mut self.lanes[lane as usize];
            if let Some(from) = state.wish.take()
                && state.retry_at.is_none()
                && self.reads.iter().all(|read| read.from != from)
                && self.reads.iter().filter(|read| read.lane == lane).count() < reads_max
            {
                self.reads.push(Read { from, lane, began_at: now.monotonic, is_slow: false, is_outdated: false });
            }
        }
        self.reads[begun..].iter().map(|read| read.from)
    }

    /// Takes the result of a read; `None` if it is no longer needed.
    pub(super) fn arrived(&mut self, from: Offset, result: Result<Option<Block>, Error>, now: Now) {
        let Some(index) = self.reads.iter().position(|read| read.from == from) else { return };
        let Read { lane, is_outdated, .. } = self.reads.remove(index);
        let state = &mut self.lanes[lane as usize];
        match result {
            Err(error) => {
                // The queue cannot go on without the front, so that failure stays until a read there succeeds.
                let until = (lane != Lane::Front).then(|| now.monotonic + KEEP);
                state.failure = Some(FailedRead { from, error, until });
                state.retry_at = Some(now.monotonic + RETRY);
            }
            Ok(Some(block)) if !is_outdated && !block.offsets.is_empty() => {
                if lane == Lane::Front {
                    state.failure = None;
                }
                self.forget_errors(block.offsets());
                let Range { start, end } = block.offsets();
                // The new block replaces those that it covers entirely.
                self.cached.extract_if(start..end, |_, other| other.offsets.end <= end).for_each(drop);
                self.cached.insert(start, Arc::new(block));
                self.clear_at.get_or_insert(now.monotonic + KEEP);
            }
            Ok(_) => {}
        }
    }

    /// Frees the blocks that overlap `offsets`, and that `is_needed` does not want.
    pub(super) fn free(&mut self, offsets: Range<Offset>, is_needed: impl Fn(Range<Offset>) -> bool) {
        let first = self.cached.range(..=offsets.start).next_back().map_or(offsets.start, |(first, _)| *first);
        self.cached.extract_if(first..offsets.end, |_, block| !is_needed(block.offsets())).for_each(drop);
    }

    pub(super) fn trimmed(&mut self, log_start: Offset) {
        self.cached.retain(|_, block| block.offsets.end > log_start);
        self.lanes = Default::default();
    }

    /// Notes that the offsets below `local_start` are only in the archive.
    pub(super) fn offloaded(&mut self, local_start: Offset) {
        self.local_start = local_start;
        for read in self.reads.iter_mut().filter(|read| read.lane != Lane::Front) {
            read.lane = if read.from < local_start { Lane::Archived } else { Lane::Local };
        }
    }

    pub(super) fn shed(&mut self, now: Now) {
        self.cached.clear();
        self.ahead_at = now.monotonic + RETRY;
    }

    /// Frees all blocks, and makes sure that the reads which run bring none.
    pub(super) fn invalidate(&mut self) {
        self.cached.clear();
        self.reads.iter_mut().for_each(|read| read.is_outdated = true);
    }

    /// Forgets the failed reads that began within `offsets`.
    pub(super) fn forget_errors(&mut self, offsets: Range<Offset>) {
        for lane in &mut self.lanes {
            lane.failure.take_if(|failure| offsets.contains(&failure.from));
        }
    }

    pub(super) fn pass_time(&mut self, now: Now) {
        let is_over = |at: Duration| at <= now.monotonic;
        for lane in &mut self.lanes {
            lane.retry_at.take_if(|at| is_over(*at));
            lane.failure.take_if(|failure| failure.until.is_some_and(is_over));
        }
        for read in &mut self.reads {
            read.is_slow |= read.slow_at(self.local_start).is_some_and(is_over);
        }
        if self.clear_at.take_if(|at| is_over(*at)).is_some() {
            self.cached.clear();
        }
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        let retries = self.lanes.iter().filter_map(|lane| lane.retry_at);
        let ends_of_failures = self.lanes.iter().filter_map(|lane| lane.failure.as_ref()?.until);
        let slow_reads = self.reads.iter().filter_map(|read| read.slow_at(self.local_start));
        retries.chain(ends_of_failures).chain(slow_reads).chain(self.clear_at).min()
    }

    pub(super) fn error(&self) -> Option<&Error> {
        self.lanes.iter().find_map(|lane| lane.failure.as_ref()).map(|failure| &failure.error)
    }

    pub(super) fn cached(&self, offset: Offset) -> Option<&Arc<Block>> {
        let (_, block) = self.cached.range(..=offset).next_back()?;
        (offset < block.offsets.end).then_some(block)
    }

    fn is_troubled(&self, lane: Lane) -> bool {
        self.lanes[lane as usize].failure.is_some() || self.reads.iter().any(|read| read.lane == lane && read.is_slow)
    }
}

impl LaneState {
    /// Asks for the first of `offsets` that is `within` these bounds, or for a random one. A fixed order would try the same
    /// damaged record for ever.
    fn wish_at_random(&mut self, offsets: &BTreeSet<Offset>, within: RangeInclusive<Offset>, random: &mut Random) {
        // Several callers may have a wish in one poll, and each gets a chance.
        if self.wish.is_none() || random.one_in(2) {
            let (first, last) = within.into_inner();
            let from = first.plus(random.within(0, last.get().abs_diff(first.get())) as i64);
            self.wish = if random.one_in(2) { Some(first) } else { offsets.range(from..).next().copied() };
        }
    }
}

impl Read {
    /// Returns when the read begins to count as slow. One that may wait at the end of the log never does.
    fn slow_at(&self, local_start: Offset) -> Option<Duration> {
        match self.lane {
            _ if self.is_slow => None,
            Lane::Front => (self.from < local_start).then(|| self.began_at + FRONT_PATIENCE),
            Lane::Archived | Lane::Local => Some(self.began_at + PATIENCE),
        }
    }
}
