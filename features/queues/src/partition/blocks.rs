//! The blocks of a partition that are in memory, and the reads that bring further ones.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{Error, Offset};

use super::RETRY;
use crate::block::Block;
use crate::delivery::Place;
use crate::effects::Now;

/// Number of reads at a time. One may wait at the end of the log, so a second is needed for earlier records.
const READS_MAX: usize = 2;
/// Size of a block from which the next one is read before it is needed. A smaller block was at the end of the log, and
/// reading on there would only bring further small ones.
const READ_AHEAD_BYTES: usize = 64 << 10;
/// Time after which all blocks are freed. So no idle queue keeps memory, a deleted file or an erased record.
const KEEP: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Blocks {
    /// By first offset. Blocks may overlap.
    cached: BTreeMap<Offset, Arc<Block>>,
    /// First offsets of the reads that run, and of those that the next poll begins.
    reads: Vec<Offset>,
    /// Number of `reads` that are begun.
    begun: usize,
    /// The error of the last read, if it has failed.
    error: Option<Error>,
    /// No read begins before this time.
    retry_at: Option<Duration>,
    /// No block is read ahead before this time, because memory was short.
    ahead_at: Duration,
    clear_at: Option<Duration>,
}

/// The result of looking for an open record.
pub(super) enum Found {
    Record(Place),
    /// The log no longer has the record.
    Removed,
    /// Its block is being read.
    Later,
}

impl Blocks {
    /// Returns the block that covers `offset`, or asks for it.
    pub(super) fn covering(&mut self, offset: Offset) -> Option<Arc<Block>> {
        let block = self.cached(offset).cloned();
        let can_read = self.retry_at.is_none() && self.reads.len() < READS_MAX;
        if block.is_none() && can_read && !self.reads.contains(&offset) {
            self.reads.push(offset);
        }
        block
    }

    pub(super) fn find(&mut self, offset: Offset) -> Found {
        let Some(block) = self.covering(offset) else { return Found::Later };
        let index = block.index_from(offset);
        let exists = block.records.get(index).is_some_and(|entry| entry.offset == offset);
        if exists { Found::Record(Place { block, index }) } else { Found::Removed }
    }

    /// Asks for the block after the one that covers `next`, if the queue is behind.
    pub(super) fn read_ahead(&mut self, next: Offset, now: Now) {
        let is_worth_it = |block: &&Arc<Block>| block.bytes() >= READ_AHEAD_BYTES && now.monotonic >= self.ahead_at;
        if let Some(end) = self.cached(next).filter(is_worth_it).map(|block| block.offsets.end) {
            self.covering(end);
        }
    }

    /// Returns the first offsets of the reads that must begin.
    pub(super) fn new_reads(&mut self) -> impl Iterator<Item = Offset> {
        let begun = std::mem::replace(&mut self.begun, self.reads.len());
        self.reads[begun..].iter().copied()
    }

    /// Takes the result of a read; `None` if it is no longer needed.
    pub(super) fn arrived(&mut self, from: Offset, result: Result<Option<Block>, Error>, now: Now) {
        let Some(index) = self.reads[..self.begun].iter().position(|read| *read == from) else { return };
        self.reads.remove(index);
        self.begun -= 1;
        self.error = result.as_ref().err().cloned();
        self.retry_at = self.error.is_some().then(|| now.monotonic + RETRY);
        if let Ok(Some(block)) = result.map(|block| block.filter(|block| !block.offsets.is_empty())) {
            let Range { start, end } = block.offsets();
            self.cached.extract_if(start..end, |_, other| other.offsets.end <= end).for_each(drop);
            self.cached.insert(start, Arc::new(block));
            self.clear_at.get_or_insert(now.monotonic + KEEP);
        }
    }

    /// Frees the blocks that overlap `offsets`, and that `is_needed` does not want.
    pub(super) fn free(&mut self, offsets: Range<Offset>, is_needed: impl Fn(Range<Offset>) -> bool) {
        let first = self.cached.range(..=offsets.start).next_back().map_or(offsets.start, |(first, _)| *first);
        self.cached.extract_if(first..offsets.end, |_, block| !is_needed(block.offsets())).for_each(drop);
    }

    pub(super) fn trimmed(&mut self, log_start: Offset) {
        self.cached.retain(|_, block| block.offsets.end > log_start);
        (self.error, self.retry_at) = (None, None);
    }

    pub(super) fn shed(&mut self, now: Now) {
        self.cached.clear();
        self.ahead_at = now.monotonic + RETRY;
    }

    pub(super) fn pass_time(&mut self, now: Now) {
        self.retry_at.take_if(|at| *at <= now.monotonic);
        if self.clear_at.take_if(|at| *at <= now.monotonic).is_some() {
            self.cached.clear();
        }
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        self.retry_at.into_iter().chain(self.clear_at).min()
    }

    pub(super) fn error(&self) -> Option<&Error> {
        self.error.as_ref()
    }

    pub(super) fn cached(&self, offset: Offset) -> Option<&Arc<Block>> {
        let (_, block) = self.cached.range(..=offset).next_back()?;
        (offset < block.offsets.end).then_some(block)
    }
}
