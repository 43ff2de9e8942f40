//! Finishes the jobs whose records are erased or removed.
//!
//! The log's reads leave erased records out. So after an erasure, the partition forgets all that it has read, and reads
//! its open records again.

use flowstone_deliveries::Phase;
use flowstone_protocol::Offset;
use flowstone_storage::Erasures;

use super::blocks::Choice;
use super::{Context, Partition};
use crate::block::Value;
use crate::delivery::{Job, Place};

impl Partition {
    pub(crate) fn erased(&mut self, erasures: Erasures, context: &mut Context<'_>) {
        if erasures.last_index() == self.erasures.last_index() {
            return;
        }
        self.blocks.invalidate();
        self.rounds.copy_deliveries();
        let is_erased = |job: &Job| job.record().key.is_some_and(|key| erasures.hides(&key, job.offset()));
        for offset in self.rounds.withdraw(is_erased, context.workers) {
            self.finish_erased(offset, context);
        }
        self.withhold_reasons(context);
        let open = self.open.iter().map(|(offset, _)| offset);
        self.unchecked = open.take_while(|offset| erasures.reaches(*offset)).collect();
        self.erasures = erasures;
    }

    /// Looks for erased records among the open ones, so that none stays for its delay, or blocks its key. A held record
    /// is found when its lock ends, and a dying one before its letter is written, if it gets one.
    pub(super) fn sweep(&mut self, context: &mut Context<'_>) {
        while !self.is_standby
            && let Choice::Cached(offset) = self.blocks.choose(&self.unchecked, context.random)
        {
            self.unchecked.remove(&offset);
            let phase = self.open.get(offset).map(|open| &open.record.phase);
            let is_kept = self.is_dying(offset) && context.rules.keeps_failed();
            if (is_kept || matches!(phase, Some(Phase::Available | Phase::Waiting { .. })))
                && self.find_or_finish(offset, context).is_some()
            {
                self.restore_reason(offset, context);
            }
        }
    }

    /// Returns an open record from its cached block. Finishes it instead if there is nothing to deliver.
    pub(super) fn find_or_finish(&mut self, offset: Offset, context: &mut Context<'_>) -> Option<Place> {
        match self.blocks.place(offset) {
            Some(place) if context.rules.delivers_erasures || !self.is_erasure(&place) => return Some(place),
            Some(_) => self.finish(offset, context),
            None if self.finish_if_no_loss(offset, context) => {}
            None => self.finish_removed(offset, context),
        }
        None
    }

    /// Finishes an open record that its cached block lacks, if it was erased or has never existed. Returns whether it did.
    pub(super) fn finish_if_no_loss(&mut self, offset: Offset, context: &mut Context<'_>) -> bool {
        let lost = self.blocks.cached(offset).and_then(|block| block.lost_in(offset..offset.next()));
        if lost.is_some_and(|(_, count)| count > 0) {
            return false;
        }
        // An offset that was opened without a read need not have had a record.
        if self.open.get(offset).is_some_and(|open| open.record.is_unread) {
            self.finish(offset, context);
        } else if self.erasures.reaches(offset) {
            self.finish_erased(offset, context);
        } else {
            return false;
        }
        true
    }

    /// Returns whether a record is the tombstone of an erasure.
    // STORED(0.3.0): It wrote tombstones without a mark.
    pub(super) fn is_erasure(&self, place: &Place) -> bool {
        let offset = place.entry().offset;
        match place.entry().value {
            Value::Null if self.erasures.reaches(offset) => {
                place.record().key.is_some_and(|key| self.erasures.is_tombstone(&key, offset))
            }
            value => value == Value::Erasure,
        }
    }

    pub(super) fn finish_erased(&mut self, offset: Offset, context: &mut Context<'_>) {
        self.finish(offset, context);
        self.rounds.counts().erased += 1;
    }
}
