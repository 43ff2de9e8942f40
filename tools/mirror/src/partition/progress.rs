//! How far a partition's mirror has come, compared with the ends that its source had.

use std::time::Duration;

use flowstone_protocol::{Offset, Timestamp};

use super::{End, PartitionCopy, Phase};
use crate::settings::Settings;

/// Number of rounds for which an end of the source counts for the lag.
const LAG_ROUNDS: u32 = 4;

/// Why a partition does not reach an end of its source, if it does not merely lag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hindrance {
    Transaction,
    Keys,
    FirstCopy,
    /// One of the clusters refuses the partition's requests.
    Failures,
}

impl PartitionCopy {
    /// Notes an end of the source. `at` is `end.at` on the destination's clock.
    pub(crate) fn saw_end(&mut self, at: Timestamp, end: End) {
        self.source_end = Some(end.offset);
        self.source_seen_at = end.at;
        self.pass_mark();
        // A partition that waits for another copier does not fetch, so only a check shows that the source is the same.
        if self.phase == Phase::Copying && self.has_rival() {
            self.distrust_source();
        }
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
            && !self.has_removals()
            && self.losses.are_told(self.next)
            && self.confirmed_at.min(self.heard_at) >= end.at
            && self.committed >= Some(end.offset)
            && self.verified.is_some_and(|(offset, epoch)| offset >= end.offset && epoch >= end.leader_epoch)
    }

    /// Returns what keeps the mirror from `end`, which it lacks.
    pub(crate) fn hindrance(&self, end: End) -> Option<Hindrance> {
        let is_level = self.phase == Phase::Copying && self.heard_at >= end.at && !self.is_behind();
        if self.needs_keys() {
            Some(Hindrance::Keys)
        } else if is_level && self.source_stable < end.offset {
            Some(Hindrance::Transaction)
        } else if self.backoff.failures() > 0 || self.stopped().is_some() || self.doubted_since.is_some() {
            Some(Hindrance::Failures)
        } else {
            (self.caught_up_at == Timestamp::default()).then_some(Hindrance::FirstCopy)
        }
    }

    /// Returns the log start that the mirror should have. Unless it `follows` that of the source, only the empty
    /// batches before its first record go.
    pub(crate) fn wanted_start(&self, follows: bool) -> Offset {
        let start = if follows { self.followed_start.max(self.empty_to) } else { self.empty_to };
        self.committed.filter(|_| self.phase == Phase::Copying).unwrap_or_default().min(start)
    }

    /// Returns the number of offsets before the mirror's first one that the source still has, if that is known.
    pub(crate) fn offsets_before_start(&self) -> Option<u64> {
        let first = self.mirror_start.filter(|_| self.verified.is_some())?.max(self.empty_to);
        Some(u64::try_from(first.get() - self.source_start.get()).unwrap_or(0))
    }

    pub(crate) fn committed(&self) -> Option<Offset> {
        self.committed
    }

    /// Returns the number of offsets that the source has and the mirror lacks, if that is known.
    pub(crate) fn lag(&self, now: Duration, settings: &Settings) -> Option<i64> {
        let is_recent = now <= self.source_seen_at.max(self.heard_at) + settings.round_interval * LAG_ROUNDS;
        // The ends of logs that may differ say nothing.
        let is_comparable = self.verified.is_some() && !self.stopped().is_some_and(|stop| stop.is_for_good());
        let end = self.source_end.filter(|_| is_recent && is_comparable)?;
        Some(end.get().saturating_sub(self.committed?.get()).max(0))
    }

    /// Returns whether the mirror has never had anything.
    pub(crate) fn is_new(&self) -> bool {
        self.next == Offset::ZERO && self.caught_up_at == Timestamp::default()
    }

    pub(crate) fn caught_up_at(&self) -> Timestamp {
        self.caught_up_at
    }

    /// Returns a time before which the source had compacted no tombstone that the mirror needs and lacks.
    pub(crate) fn has_tombstones_of(&self) -> Timestamp {
        self.caught_up_at.max(self.began_at).max(self.proof.as_ref().map(|proof| proof.at).unwrap_or_default())
    }

    pub(crate) fn skipped(&self) -> u64 {
        self.skipped
    }
}
