//! Dead letters. A record is committed as dying, then copied, then finished. A crash in between repeats the copy.
//!
//! Without a dead-letter topic, the record stays dying.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_deliveries::{OpenRecord, Phase};
use flowstone_protocol::{Error, Offset};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::blocks::Choice;
use super::{Context, Partition, RETRY};
use crate::delivery::Place;
use crate::effects::{Effect, Letter};

/// Number of letters and size of their records at which a write is full.
const LETTERS_MAX: usize = 500;
const BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Letters {
    /// The records that are committed as dying, and are not being written.
    due: BTreeSet<Offset>,
    /// Those of the write that runs.
    writing: Vec<Offset>,
    /// The error of the last write, if it has failed.
    error: Option<Error>,
    retry_at: Option<Duration>,
}

impl Letters {
    pub(super) fn add(&mut self, offset: Offset) {
        self.due.insert(offset);
    }

    /// Forgets a record that is finished.
    pub(super) fn remove(&mut self, offset: Offset) {
        if self.due.remove(&offset) && self.due.is_empty() {
            self.error = None;
        }
    }

    pub(super) fn is_writing(&self, offset: Offset) -> bool {
        self.writing.contains(&offset)
    }

    pub(super) fn error(&self) -> Option<&Error> {
        self.error.as_ref()
    }

    pub(super) fn due_count(&self) -> usize {
        self.due.len()
    }

    pub(super) fn retry_at(&self) -> Option<Duration> {
        self.retry_at
    }
}

impl Partition {
    pub(crate) fn hold_letters(&mut self) {
        self.letters.due.clear();
        self.is_standby = true;
    }

    pub(super) fn is_dying(&self, offset: Offset) -> bool {
        self.open.get(offset).is_some_and(|open| matches!(open.record.phase, Phase::Dying { .. }))
    }

    /// Begins the next write of dead letters.
    pub(super) fn write_letters(&mut self, context: &mut Context<'_>) {
        self.letters.retry_at.take_if(|at| *at <= context.now.monotonic);
        if self.letters.due.is_empty() || !self.letters.writing.is_empty() || self.letters.retry_at.is_some() {
            return;
        }
        if context.rules.keeps_failed() {
            self.letters.error = None;
            while let Some(&offset) = self.letters.due.first().filter(|offset| **offset < self.log_start) {
                self.finish_removed(offset, context);
            }
            return;
        }
        if !context.rules.has_dead_letters {
            // The queue was told to drop these records after they were given up.
            for offset in std::mem::take(&mut self.letters).due {
                self.finish_dropped(offset, context);
            }
            return;
        }
        let mut letters = self.take_due_letters(context);
        if !letters.is_empty() {
            letters.sort_by_key(|letter| letter.offset);
            self.letters.writing = letters.iter().map(|letter| letter.offset).collect();
            context.effects.push(Effect::DeadLetters { slot: self.slot, letters });
        }
    }

    /// Returns the letters for one write, as far as their records are in memory. An erased record gets no letter.
    fn take_due_letters(&mut self, context: &mut Context<'_>) -> Vec<Letter> {
        let mut letters = Vec::new();
        let mut bytes = 0;
        while letters.len() < LETTERS_MAX && bytes < BYTES_MAX {
            // No read can bring a record below the log start.
            if let Some(&offset) = self.letters.due.first()
                && offset < self.log_start
            {
                letters.push(self.take_letter(offset, None));
                continue;
            }
            let Choice::Cached(offset) = self.blocks.choose(&self.letters.due, context.random) else { break };
            match self.blocks.place(offset) {
                Some(place) if self.is_erasure(&place) => self.finish_erased(offset, context),
                Some(place) => {
                    bytes += place.entry().bytes as usize;
                    self.restore_reason(offset, context);
                    letters.push(self.take_letter(offset, Some(&place)));
                }
                None => {
                    if !self.finish_if_no_loss(offset, context) {
                        letters.push(self.take_letter(offset, None));
                    }
                }
            }
        }
        letters
    }

    /// Makes the letter of a due record, which is then no longer due. `place` is `None` if the log has lost the record.
    fn take_letter(&mut self, offset: Offset, place: Option<&Place>) -> Letter {
        self.letters.due.remove(&offset);
        let stored = self.open.get(offset).map(|open| (open.record.deliveries, &open.record.phase));
        let Some((deliveries, Phase::Dying { rejection })) = stored else {
            unreachable!("offset {offset} stays dying until its letter is written, but is {stored:?}");
        };
        Letter { offset, deliveries, rejection: rejection.clone(), record: place.map(Place::record) }
    }

    pub(crate) fn letters_written(&mut self, result: Result<(), Error>, context: &mut Context<'_>) {
        let mut written = std::mem::take(&mut self.letters.writing);
        // An operator may have dropped some meanwhile.
        written.retain(|offset| self.is_dying(*offset));
        self.letters.error = result.err().filter(|_| !written.is_empty() && !is_injected(Bug::DropDeadLetters));
        if self.letters.error.is_some() {
            self.letters.retry_at = Some(context.now.monotonic + RETRY);
            self.letters.due.extend(written);
            return;
        }
        for offset in written {
            self.returned.set(offset..offset.next(), false);
            self.finish(offset, context);
            self.rounds.counts().dead_letters += 1;
        }
    }

    /// Gives a dying record all its attempts again. Its letter must not be being written.
    pub(super) fn revive(&mut self, offset: Offset, context: &mut Context<'_>) {
        self.letters.remove(offset);
        self.withheld_reasons.remove(&offset);
        self.change(offset, context, |open| open.record = OpenRecord { key: open.record.key, ..OpenRecord::default() });
    }

    /// Finishes a record that a queue without a dead-letter topic has given up.
    pub(super) fn finish_dropped(&mut self, offset: Offset, context: &mut Context<'_>) {
        self.finish(offset, context);
        let counts = self.rounds.counts();
        counts.dropped += 1;
        counts.dropped_at.get_or_insert(offset);
    }
}
