//! [`Cursor`]: how far one partition of a mirror has repeated its source's erasures. Pure.
//!
//! Both sides number erasures by their own Raft indexes. The cursor pairs these numbers, and so turns the mirror's
//! progress into the source's. A new copier begins at 0: the mirror answers a known erasure with its earlier index.

use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_protocol::pb::{ErasedHash, ErasureProgress, RepeatErasuresResponse};

#[derive(Debug, Default)]
pub(super) struct Cursor {
    /// What the source is told.
    pub(super) progress: ErasureProgress,
    /// The mirror has begun all erasures up to this index in full.
    pub(super) begun_to: u64,
    /// Up to this index, it has at least begun them for the records that it had.
    pub(super) shortened_to: u64,
    /// The mirror's highest index for each of the source's whose copies are not all gone.
    indexes: BTreeMap<u64, u64>,
    /// The erasure that the mirror has begun last, with the mirror's index.
    newest: Option<(u64, ErasedHash)>,
}

impl Cursor {
    /// Begins again if either side was recovered. Returns whether the cursor has stayed.
    pub(super) fn enter(&mut self, history: u64, mirror_history: u64) -> bool {
        let stays = history == self.progress.history && mirror_history == self.progress.mirror_history;
        if !stays {
            let progress = ErasureProgress { history, mirror_history, ..Default::default() };
            *self = Self { progress, ..Self::default() };
        }
        stays
    }

    /// Takes the mirror's answer to a page. Returns the index of the first erasure that it has not begun in full.
    pub(super) fn repeated(&mut self, page: &[ErasedHash], answer: &RepeatErasuresResponse) -> Option<u64> {
        for (at, erasure) in page.iter().enumerate() {
            let own = answer.indexes.get(at).copied().unwrap_or(0);
            if own == 0 {
                return Some(erasure.index);
            }
            let highest = self.indexes.entry(erasure.index).or_default();
            *highest = own.max(*highest);

            if self.newest.as_ref().is_none_or(|(index, _)| own > *index) {
                // A slice would keep the whole page in memory.
                let hash = Bytes::copy_from_slice(&erasure.hash);
                self.newest = Some((own, ErasedHash { hash, ..erasure.clone() }));
            }
        }
        None
    }

    /// Returns the erasure that the mirror has begun last. A disk that has it also has all the others.
    pub(super) fn newest(&self) -> Option<&ErasedHash> {
        self.newest.as_ref().map(|(_, erasure)| erasure)
    }

    /// Takes the mirror's progress in its own indexes.
    pub(super) fn advance(&mut self, mirror: &ErasureProgress) {
        if !self.enter(self.progress.history, mirror.history) {
            return;
        }
        let gone_to = self.source_index(mirror.gone_to);
        self.progress.records_to = self.source_index(mirror.records_to);
        self.progress.gone_to = gone_to;
        self.indexes.retain(|index, _| *index > gone_to);
    }

    /// Returns the source's index up to which all erasures have an index of the mirror that is at most `own_to`.
    fn source_index(&self, own_to: u64) -> u64 {
        let first_left = self.indexes.range(..=self.begun_to).find(|(_, own)| **own > own_to);
        first_left.map_or(self.begun_to, |(index, _)| index.saturating_sub(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_hears_only_of_erasures_that_the_mirror_has_done_with_all_earlier_ones() {
        let mut cursor = Cursor { begun_to: 39, ..Cursor::default() };
        let page = [10, 20, 20, 30, 40].map(|index| ErasedHash { index, ..Default::default() });
        let answer = RepeatErasuresResponse { indexes: vec![3, 7, 5, 4, 0], ..Default::default() };
        assert_eq!(cursor.repeated(&page, &answer), Some(40));
        for (history, records_to, gone_to, expected) in
            [(0, 2, 0, (9, 9)), (0, 6, 2, (19, 9)), (0, 7, 3, (39, 19)), (0, 9, 9, (39, 39)), (1, 9, 9, (0, 0))]
        {
            cursor.advance(&ErasureProgress { history, records_to, gone_to, ..Default::default() });
            assert_eq!((cursor.progress.records_to, cursor.progress.gone_to), expected);
        }
    }
}
