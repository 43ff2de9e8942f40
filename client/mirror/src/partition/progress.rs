//! How far a partition's mirror has come, compared with the ends that its source had.

use flowstone_protocol::{Offset, Timestamp};

use super::{End, PartitionCopy, Phase};

impl PartitionCopy {
    /// Notes an end of the source. `at` is `end.at` on the destination's clock.
    pub(crate) fn saw_end(&mut self, at: Timestamp, end: End) {
        (self.source_end, self.source_seen_at) = (Some(end.offset), end.at);
        self.pass_mark();
        if self.mark.is_none_or(|(_, mark)| end.offset < mark.offset || end.leader_epoch < mark.leader_epoch) {
            self.mark = Some((at, end));
        }
    }

    /// Raises [`Self::caught_up_at`] if the mirror has reached an end that the source had.
    pub(crate) fn pass_mark(&mut self) {
        if let Some((at, _)) = self.mark.filter(|(_, end)| self.has(*end)) {
            self.mark = None;
            self.was_caught_up(at);
        }
    }

    pub(crate) fn was_caught_up(&mut self, at: Timestamp) {
        self.caught_up_at = self.caught_up_at.max(at);
    }

    /// Returns whether the mirror has committed the source's records up to `end`.
    pub(crate) fn has(&self, end: End) -> bool {
        self.stopped().is_none()
            && self.confirmed_at >= end.at
            && self.committed >= Some(end.offset)
            && self.verified.is_some_and(|(offset, epoch)| offset >= end.offset && epoch >= end.leader_epoch)
    }

    /// Returns the log start that the mirror should have. Unless it `follows` that of the source, only the empty
    /// batches before its first record go.
    pub(crate) fn wanted_start(&self, follows: bool) -> Offset {
        let start = if follows { self.source_start } else { self.empty_to };
        self.committed.filter(|_| self.phase == Phase::Copying).unwrap_or_default().min(start)
    }

    pub(crate) fn committed(&self) -> Option<Offset> {
        self.committed
    }

    /// Returns the number of offsets that the source has and the mirror lacks, if that is known.
    pub(crate) fn lag(&self) -> Option<i64> {
        Some(self.source_end?.get().saturating_sub(self.committed?.get()).max(0))
    }

    pub(crate) fn caught_up_at(&self) -> Timestamp {
        self.caught_up_at
    }

    /// Returns a time before which the source had compacted no tombstone that the mirror needs and lacks.
    pub(crate) fn has_tombstones_of(&self) -> Timestamp {
        self.caught_up_at.max(self.began_at)
    }

    pub(crate) fn skipped(&self) -> u64 {
        self.skipped
    }
}
