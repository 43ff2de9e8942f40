//! Lets a partition's writers and readers pass the offsets that a recovery or a restore has given up.

use std::ops::Range;

use flowstone_protocol::lost::{LossCause, LostRange, LostRanges};
use flowstone_protocol::{Offset, Writers};

use super::Producers;

/// Maximum number of offsets that a log skips at once. Each 2^31 of them take a segment, and a group may commit any
/// number.
pub const SKIPPED_OFFSETS_MAX: i64 = 1 << 36;

impl Producers {
    /// Notes what the partition has lost. A recovery or a restore stores its ranges before it creates its replicas.
    pub fn begin_with_losses(&mut self, lost: LostRanges) {
        self.lost = lost;
    }

    /// Returns the offset of the next record of a log that ends at `end`: behind all holes, and behind its former source's
    /// end. A mirror skips nothing, because its copier brings the same records again.
    pub fn continues_at(&self, end: Offset) -> Offset {
        let state = self.writers();
        if state.writers == Writers::Copier {
            return end;
        }
        self.holes()
            .map(|hole| hole.end)
            .fold(end.max(state.continues_at), Offset::max)
            .min(end.plus(SKIPPED_OFFSETS_MAX))
    }

    /// Returns where the holes begin that reach up to `offset`, or else `offset`. A reader in between goes on at
    /// `offset`. If it were out of range, it might reset to the log's end, and skip new records.
    pub fn before_holes(&self, mut offset: Offset) -> Offset {
        while let Some(hole) = self.holes().find(|hole| hole.start < offset && offset <= hole.end) {
            offset = hole.start;
        }
        offset
    }

    fn holes(&self) -> impl Iterator<Item = Range<Offset>> {
        let is_own = |range: &LostRange| matches!(range.cause, LossCause::Recovery | LossCause::Restore);
        self.lost.iter().filter(move |range| range.end.is_some() && is_own(range)).map(LostRange::offsets)
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::WritersState;

    use super::*;

    fn having_lost(ranges: &str) -> Producers {
        let mut producers = Producers::default();
        producers.begin_with_losses(LostRanges::from_setting(ranges).expect("valid"));
        let checkpoint = producers.checkpoint();
        producers.restore(&checkpoint).expect("valid");
        producers
    }

    #[test]
    fn log_continues_behind_its_holes_unless_it_is_a_mirror() {
        for (lost, end, expected) in [
            ("2/5/recovery/1/false;5//recovery/1/false", 2, 5),
            ("2/5/restore/1/true", 3, 5),
            ("2/5/recovery/1/false", 7, 7),
            ("2/5/skip/1/false;9//recovery/1/false", 2, 2),
            ("0/4000000000000/recovery/1/false", 0, SKIPPED_OFFSETS_MAX),
        ] {
            let mut producers = having_lost(lost);
            assert_eq!(producers.continues_at(end.into()).get(), expected, "{lost}");
            producers.begin_as_mirror();
            assert_eq!(producers.continues_at(end.into()).get(), end, "{lost}");
        }
    }

    #[test]
    fn next_leader_finishes_the_gap_of_a_promotion() {
        let mut producers = Producers::default();
        producers.set_writers(WritersState { continues_at: Offset::new(9), ..WritersState::default() });
        assert_eq!([4, 12].map(|end| producers.continues_at(Offset::new(end)).get()), [9, 12]);
    }

    #[test]
    fn reader_passes_only_the_holes_that_reach_the_log_start() {
        let producers = having_lost("1/2/restore/1/true;3/5/recovery/2/false;5/8/recovery/3/false;8/9/skip/4/false");
        let found = [8, 6, 3, 9].map(|log_start| producers.before_holes(Offset::new(log_start)).get());
        assert_eq!(found, [3, 3, 3, 9]);
    }
}
