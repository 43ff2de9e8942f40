//! [`RunningFlushes`]: the flushes of one log that have begun and do not count yet.
//!
//! They may end in any order, and count in the order in which they began:
//!
//! ```text
//! flushed | running | ended | running | not begun
//! ```

use flowstone_protocol::RaftIndex;

use crate::journal::ENTRY_BYTES_MAX;
use crate::testing::injected_bugs::{Bug, is_injected};

/// Maximum number of running flushes of one log.
const RUNNING_MAX: usize = 64;

/// Oldest first. There is more than one only if all are meant for the journal.
#[derive(Debug, Default)]
pub(super) struct RunningFlushes(Vec<Running>);

#[derive(Debug)]
struct Running {
    /// The log's last entry when the flush began. It differs between flushes that overlap.
    began_at: RaftIndex,
    /// The last entry that is durable once this flush and those before it have ended.
    covers: RaftIndex,
    /// Size of its entry in the journal; `None` if no flush may overlap it.
    journal_bytes: Option<u32>,
    has_ended: bool,
}

impl RunningFlushes {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether a flush of `bytes` through the journal may begin beside these. Together they must be small:
    /// otherwise a fast writer would have all its bytes written twice, in small pieces.
    pub(super) fn allow(&self, bytes: u64) -> bool {
        let running: Option<u64> = self.0.iter().map(|flush| flush.journal_bytes.map(u64::from)).sum();
        self.0.len() < RUNNING_MAX && running.is_some_and(|running| running + bytes <= ENTRY_BYTES_MAX)
    }

    /// Notes a flush of the entries up to `last`.
    pub(super) fn begin(&mut self, last: RaftIndex, journal_bytes: Option<u32>) {
        self.0.push(Running { began_at: last, covers: last, journal_bytes, has_ended: false });
    }

    /// Notes a truncation, which has flushed the entries up to `last` except for those of running flushes. These do not
    /// cover what is appended afterwards.
    pub(super) fn truncate(&mut self, last: RaftIndex) {
        self.0.iter_mut().for_each(|flush| (flush.covers, flush.journal_bytes) = (last, None));
    }

    /// Notes the end of the flush that began at the entry `began_at`. Returns the last entry that now counts as
    /// flushed, or `None` if an older flush is still running.
    ///
    /// # Panics
    /// Panics if no such flush is running.
    pub(super) fn end(&mut self, began_at: RaftIndex) -> Option<RaftIndex> {
        let flush = self.0.iter_mut().find(|flush| flush.began_at == began_at && !flush.has_ended);
        let flush = flush.expect("a flush has ended that never began");
        flush.has_ended = true;
        let early = is_injected(Bug::CountLaterFlushFirst).then_some(flush.covers);
        let ended = self.0.iter().take_while(|flush| flush.has_ended).count();
        self.0.drain(..ended).next_back().map(|flush| flush.covers).or(early)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(lasts: impl IntoIterator<Item = u64>) -> RunningFlushes {
        let mut flushes = RunningFlushes::default();
        lasts.into_iter().for_each(|last| flushes.begin(RaftIndex::new(last), Some(100)));
        flushes
    }

    fn end(flushes: &mut RunningFlushes, began_at: u64) -> Option<u64> {
        flushes.end(RaftIndex::new(began_at)).map(RaftIndex::get)
    }

    #[test]
    fn flush_counts_only_after_those_before_it() {
        let mut flushes = running([3, 5, 9]);
        assert_eq!([5, 3, 9].map(|last| end(&mut flushes, last)), [None, Some(5), Some(9)]);
        assert_eq!(flushes.len(), 0);
    }

    #[test]
    fn flushes_from_before_a_truncation_cover_nothing_behind_it() {
        let mut flushes = running([3, 5]);
        flushes.truncate(RaftIndex::new(4));
        assert!(!flushes.allow(1));
        assert_eq!([5, 3].map(|last| end(&mut flushes, last)), [None, Some(4)]);
    }

    #[test]
    fn only_few_and_small_flushes_of_the_journal_overlap() {
        assert!(running([3]).allow(ENTRY_BYTES_MAX - 100) && !running([3]).allow(ENTRY_BYTES_MAX - 99));
        assert!(running(1..64).allow(1) && !running(0..64).allow(1));
        let mut flushes = RunningFlushes::default();
        flushes.begin(RaftIndex::new(3), None);
        assert!(!flushes.allow(1));
    }
}
