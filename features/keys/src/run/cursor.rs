//! [`Cursor`]: reads all entries of a run in order, and checks them.

use std::sync::Arc;

use super::{Failed, Fault, Run, damaged};
use crate::entry::Entry;

/// Number of blocks in one read.
const READ_BLOCKS: u64 = 16;

/// A position in a run, or in a list of entries.
#[derive(Debug)]
pub(crate) struct Cursor {
    run: Option<Arc<Run>>,
    next_block: u64,
    /// Number of entries in the blocks before `next_block`.
    counted: u64,
    entries: Vec<Entry>,
    at: usize,
}

impl Cursor {
    pub(crate) fn of_run(run: Arc<Run>) -> Self {
        Self { run: Some(run), ..Self::of_sorted(Vec::new()) }
    }

    pub(crate) fn of_sorted(entries: Vec<Entry>) -> Self {
        Self { run: None, next_block: 0, counted: 0, entries, at: 0 }
    }

    /// Returns the entry at this position; `None` at the end. Blocks on disk I/O.
    #[inline]
    pub(crate) fn peek(&mut self) -> Result<Option<Entry>, Failed> {
        while self.at == self.entries.len() {
            let Some(run) = self.run.take() else { return Ok(None) };
            match self.fill(&run) {
                Ok(()) => self.run = (self.next_block < run.blocks).then_some(run),
                Err(fault) => return Err(Failed { run, fault }),
            }
        }
        Ok(Some(self.entries[self.at]))
    }

    /// Moves past the entry that [`Self::peek`] has returned.
    pub(crate) fn advance(&mut self) {
        self.at += 1;
    }

    fn fill(&mut self, run: &Run) -> Result<(), Fault> {
        // The last entry stays, to be compared with the next.
        self.entries.drain(..self.at.saturating_sub(1));
        self.at = self.entries.len();
        let block_bytes = run.layout.block_bytes();
        let mut buffer = vec![0; READ_BLOCKS.min(run.blocks - self.next_block) as usize * block_bytes];
        run.read(self.next_block, true, &mut buffer)?;
        for bytes in buffer.chunks(block_bytes) {
            let block = run.layout.decode(self.next_block, bytes)?;
            self.next_block += 1;
            if block.level == 0 {
                self.entries.extend(block.entries.iter().copied().map(Entry));
                self.counted += block.entries.len() as u64;
            }
        }
        let offsets = run.span.from..run.span.to;
        let is_valid = self.entries.is_sorted_by(|before, after| before < after)
            && self.entries.iter().all(|entry| offsets.contains(&entry.offset()))
            && (self.next_block < run.blocks || self.counted == run.entries);
        if is_valid { Ok(()) } else { Err(damaged("its entries are out of order, out of range or miscounted")) }
    }
}
