//! Leader epochs of a log, and the place in the log at which each epoch begins.

use std::ops::Deref;

use flowstone_protocol::{LeaderEpoch, Offset, RaftIndex};

use crate::checkpoint::{CREATION_INDEX, CREATION_TERM, EpochStart};

/// Start position of each leader epoch of a log, oldest first. The list also covers the epoch of the entry just before
/// the log's oldest stored entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Epochs(Vec<EpochStart>);

impl Deref for Epochs {
    type Target = [EpochStart];

    fn deref(&self) -> &[EpochStart] {
        &self.0
    }
}

impl Epochs {
    pub(crate) fn new(starts: Vec<EpochStart>) -> Self {
        Self(starts)
    }

    /// Returns the element of `starts` for the leader epoch that contains the entry at `index`; `None` if that epoch is
    /// unknown. `starts` lists where each epoch begins, oldest first.
    pub(crate) fn at(starts: &[EpochStart], index: RaftIndex) -> Option<&EpochStart> {
        starts[..starts.partition_point(|start| start.index <= index)].last()
    }

    /// Returns the leader epoch that wrote the record at `offset`; `None` if it is unknown. `starts` lists where each
    /// epoch begins, oldest first. If several epochs begin at the same offset, returns the last of them, because the
    /// earlier ones wrote only control batches that occupy no offset.
    pub(crate) fn at_offset(starts: &[EpochStart], offset: Offset) -> Option<LeaderEpoch> {
        starts[..starts.partition_point(|start| start.offset <= offset)].last().map(|start| start.epoch)
    }

    /// Returns the epoch of the entry before `index`; `None` if it is unknown.
    pub(crate) fn before(&self, index: RaftIndex) -> Option<LeaderEpoch> {
        let before = RaftIndex::new(index.get().checked_sub(1)?);
        if before == CREATION_INDEX {
            return LeaderEpoch::from_term(CREATION_TERM);
        }
        Self::at(self, before).map(|start| start.epoch)
    }

    /// Returns the offset at which the leader epoch `epoch` ends. If the log has no such epoch, uses the closest
    /// earlier one. The newest epoch ends at `end`, the log end offset. Returns `None` if `epoch` is older or newer
    /// than all known epochs.
    pub(crate) fn end_of(&self, epoch: LeaderEpoch, end: Offset) -> Option<Offset> {
        let after = self.partition_point(|start| start.epoch <= epoch);
        match (after, self.get(after)) {
            (0, _) => None,
            (_, Some(next)) => Some(next.offset),
            (_, None) => self.last().is_some_and(|last| last.epoch == epoch).then_some(end),
        }
    }

    pub(crate) fn push(&mut self, start: EpochStart) {
        self.0.push(start);
    }

    /// Keeps only the first `count` epochs.
    pub(crate) fn truncate(&mut self, count: usize) {
        self.0.truncate(count);
    }

    /// Removes the epochs that begin at entry `from` or after it.
    pub(crate) fn truncate_from(&mut self, from: RaftIndex) {
        self.0.truncate(self.partition_point(|start| start.index < from));
    }

    /// Forgets the leader epochs that are no longer needed once the log entries before index `first` are deleted. Keeps
    /// the epoch of the last deleted entry. Also keeps the epochs of the offsets from `archived_from` on, which readers
    /// can still ask about.
    pub(crate) fn forget_before(&mut self, first: RaftIndex, archived_from: Option<Offset>) {
        let is_past = |start: &EpochStart| start.index < first && archived_from.is_none_or(|from| start.offset <= from);
        let kept_from = self.partition_point(is_past).saturating_sub(1);
        self.0.drain(..kept_from);
    }

    pub(crate) fn shrink_memory(&mut self) {
        self.0.shrink_to_fit();
    }
}
