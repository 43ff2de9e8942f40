//! How far a feed has come in one partition, and which offsets it fetches next.

use std::ops::Range;

use super::kept::Piece;

/// The way in which a read moves through its partitions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Course {
    pub(super) is_backwards: bool,
    /// Whether the next page may need records that were handed out, because a merge has not taken them.
    pub(super) keeps_passed: bool,
    /// For a read that may end long before the offsets that it asks for: how many of them the first fetch covers. Each
    /// further fetch doubles what has been covered.
    pub(super) first_fetch: Option<u64>,
}

/// What a reader has had of a partition. It is handed on from page to page.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Past {
    offsets: u64,
    /// Memory for one offset, in the last fetched piece.
    offset_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Lane {
    /// The offsets that the read may still ask for, apart from those that are written meanwhile.
    pub(super) rest: Range<i64>,
    /// The offsets that the read has last asked for.
    pub(super) asked: Range<i64>,
    /// The part of `asked` that is not handed out yet.
    pub(super) wanted: Range<i64>,
    /// The offsets that a broker has yet to send.
    pub(super) fetching: Range<i64>,
    /// Whether `fetching` has offsets that were not asked for yet.
    pub(super) is_ahead: bool,
    /// Number of offsets that this read was handed.
    pub(super) passed: u64,
    pub(super) past: Past,
}

impl Lane {
    /// Returns whether the piece has the next offset to hand out.
    pub(super) fn needs(&self, piece: &Piece) -> bool {
        !self.wanted.is_empty() && piece.offsets().contains(&self.wanted.start)
    }

    /// Notes that the offsets below `next` are handed out.
    pub(super) fn pass(&mut self, next: i64) {
        let next = next.min(self.wanted.end);
        let count = next.abs_diff(self.wanted.start);
        (self.wanted.start, self.passed, self.past.offsets) = (next, self.passed + count, self.past.offsets + count);
    }

    pub(super) fn note_fetched(&mut self, piece: &Piece) {
        let Range { start, end } = piece.offsets();
        self.fetching.start = end;
        self.past.offset_bytes = (piece.memory_bytes() as u64).div_ceil(end.abs_diff(start).max(1));
    }

    /// Returns the offsets to fetch, among which is the next one to hand out. Sets `is_ahead`.
    ///
    /// The fetch goes up to `ahead_bytes` further, which saves later ones. It never goes further than the reader has
    /// come, so that at most half is fetched in vain.
    pub(super) fn plan_fetch(&mut self, course: Course, ahead_bytes: usize) -> Range<i64> {
        let Range { start, mut end } = self.wanted;
        if let Some(first) = course.first_fetch.filter(|_| start < self.rest.end) {
            end = start.saturating_add_unsigned(first.saturating_add(self.passed)).min(end).min(self.rest.end);
        }
        let ahead = self.past.offsets.min(ahead_bytes as u64 / self.past.offset_bytes.max(1));
        let offsets = match course.is_backwards {
            true => end.saturating_sub_unsigned(ahead).max(self.rest.start).min(start)..end,
            false => start..start.saturating_add_unsigned(ahead).min(self.rest.end).max(end),
        };
        self.is_ahead = offsets != (start..end);
        offsets
    }
}
