//! Decides whether a loss may explain why two logs differ in a key. An acknowledgement changes nothing here.

use std::collections::BTreeSet;

use flowstone_protocol::Offset;
use flowstone_protocol::lost::{LostRange, LostRanges};

use crate::losses::{Losses, may_be_copied};

#[derive(Clone, Debug)]
pub(super) struct LostKeys {
    source: LostRanges,
    mirror: LostRanges,
    mirror_end: Offset,
    /// The first offsets of the source's holes in which the mirror has a record.
    // STORED(0.3.0): Its mirrors have passed holes without storing their ranges.
    filled: BTreeSet<Offset>,
}

impl LostKeys {
    pub(super) fn new(losses: &Losses, mirror_end: Offset) -> Self {
        Self { source: losses.source().clone(), mirror: losses.mirror.clone(), mirror_end, filled: BTreeSet::new() }
    }

    pub(super) fn note_mirror_record(&mut self, offset: Offset) {
        self.filled.extend(self.source.iter().filter(|hole| hole.offsets().contains(&offset)).map(|hole| hole.first));
    }

    /// Returns whether the source may lack a key without having deleted it. The mirror's last record of it is at `last`.
    ///
    /// That record may be lost. Or compaction has removed it for a later one, which is lost. Only a mirror that has the
    /// lost records can rule that out.
    pub(super) fn may_be_lost(&self, last: Offset) -> bool {
        self.source.contains(last)
            || self.source.iter().any(|range| last < range.offsets().end && !self.is_copied(range))
    }

    /// Returns whether the mirror has lost the record that the source has at `offset`.
    pub(super) fn mirror_has_lost(&self, offset: Offset) -> bool {
        self.mirror.contains(offset)
    }

    /// Returns whether the source may have lost the tombstone of its record at `offset`, after the mirror had got it.
    pub(super) fn may_be_back(&self, offset: Offset) -> bool {
        self.source.iter().any(|hole| hole.end > Some(offset) && hole.first < self.mirror_end)
    }

    fn is_copied(&self, hole: LostRange) -> bool {
        may_be_copied(hole)
            && hole.offsets().end <= self.mirror_end
            && self.filled.contains(&hole.first)
            && self.mirror.iter().all(|own| own.within(hole.offsets()).is_none())
    }
}
