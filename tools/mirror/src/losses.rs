//! What a partition's source and its mirror have lost, and which of the source's ranges the mirror must store.

use std::ops::Range;

use flowstone_protocol::lost::{LossCause, LostRange, LostRanges, SETTING_PREFIX};
use flowstone_protocol::{LeaderEpoch, Offset};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use crate::source::Setting;

/// A forced recovery raises the leader epoch by more than this, and elections never do.
const RECOVERY_EPOCHS: i32 = 1 << 19;

#[derive(Clone, Debug, Default)]
pub(crate) struct Losses {
    source: LostRanges,
    /// The highest leader epoch that was listed before `source` was read.
    source_epoch: LeaderEpoch,
    /// As the destination has last listed them.
    pub(crate) mirror: LostRanges,
    /// Counts the changes of `source`.
    version: u64,
    /// The newest version whose ranges an append has brought to the destination.
    told: u64,
    /// Number of keys that the last comparison has not found at the source, and that a loss may explain.
    pub(crate) kept_keys: usize,
}

/// Returns the ranges that a source's settings show for a partition; `None` if they are malformed.
pub(crate) fn in_settings(settings: &[Setting], partition: usize) -> Option<LostRanges> {
    let is_wanted =
        |setting: &&Setting| setting.name.strip_prefix(SETTING_PREFIX).is_some_and(|of| of.parse() == Ok(partition));
    LostRanges::from_setting(settings.iter().find(is_wanted).map_or("", |setting| &setting.value))
}

/// Returns whether a partition whose leader has this epoch was ever recovered by force.
pub(crate) fn was_recovered(epoch: LeaderEpoch) -> bool {
    epoch.get() > RECOVERY_EPOCHS
}

/// Returns whether the source once had exactly the records of this hole, so that a mirror may have copied them.
pub(crate) fn may_be_copied(range: LostRange) -> bool {
    range.end.is_some() && matches!(range.cause, LossCause::Restore | LossCause::Recovery)
}

impl Losses {
    pub(crate) fn source(&self) -> &LostRanges {
        &self.source
    }

    /// Takes the ranges that were read after `epoch` was listed. Returns whether they have changed.
    pub(crate) fn learn(&mut self, source: LostRanges, epoch: LeaderEpoch) -> bool {
        let has_changed = source != self.source;
        self.version += u64::from(has_changed);
        self.source = source;
        self.source_epoch = self.source_epoch.max(epoch);
        has_changed
    }

    /// Returns whether the leader of `epoch` may have holes of which the copier does not know.
    pub(crate) fn are_unknown_in(&self, epoch: LeaderEpoch) -> bool {
        epoch.get().saturating_sub(self.source_epoch.get()) > RECOVERY_EPOCHS
    }

    /// Returns the ranges that go with an append of `offsets`, and their version.
    ///
    /// A hole that the mirror has passed before the loss is left out, because the mirror has its records.
    pub(crate) fn for_append(&self, offsets: Range<Offset>) -> (LostRanges, u64) {
        let mut carried = Vec::new();
        for range in self.source.iter().filter(|_| !is_injected(Bug::MirrorIgnoresLosses)) {
            let copy = match range.cause {
                LossCause::Restore | LossCause::Recovery | LossCause::Promotion => {
                    LostRange { cause: LossCause::Source, ..range }
                }
                _ => range,
            };
            let earlier = copy.within(Offset::ZERO..offsets.start).filter(|_| !may_be_copied(range));
            carried.extend(earlier.filter(|earlier| !self.mirror.has(*earlier)));
            carried.extend(copy.within(offsets.clone()).filter(|_| !offsets.is_empty()));
            let accepted = self.mirror.iter().filter(|stored| range.acknowledges(*stored));
            carried.extend(accepted.map(|stored| LostRange { is_acknowledged: true, ..stored }));
        }
        (LostRanges::default().with(carried), self.version)
    }

    /// Notes that an append with this version has succeeded.
    pub(crate) fn were_told(&mut self, version: u64) {
        self.told = self.told.max(version);
    }

    /// Returns whether a mirror that ends at `end` has got all ranges that it needs.
    pub(crate) fn are_told(&self, end: Offset) -> bool {
        self.told == self.version || self.for_append(end..end).0.is_empty()
    }
}
