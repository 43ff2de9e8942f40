//! Dead letters. A record is committed as dying, then copied, then finished. A crash in between repeats the copy.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_deliveries::Phase;
use flowstone_protocol::{Error, Offset};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::blocks::Found;
use super::{Context, Partition, RETRY};
use crate::effects::{Effect, Letter};

/// Number of letters and size of their records at which a write is full.
const LETTERS_MAX: usize = 500;
const BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Letters {
    /// The records that are committed as dying.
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

    pub(super) fn error(&self) -> Option<&Error> {
        self.error.as_ref()
    }

    pub(super) fn retry_at(&self) -> Option<Duration> {
        self.retry_at
    }
}

impl Partition {
    pub(crate) fn hold_letters(&mut self) {
        self.letters.due.clear();
    }

    /// Begins the next write of dead letters.
    pub(super) fn write_letters(&mut self, context: &mut Context<'_>) {
        self.letters.retry_at.take_if(|at| *at <= context.now.monotonic);
        if self.letters.due.is_empty() || !self.letters.writing.is_empty() || self.letters.retry_at.is_some() {
            return;
        }
        if !context.rules.has_dead_letters {
            // The queue's dead-letter topic was unset.
            for offset in std::mem::take(&mut self.letters).due {
                self.finish_dropped(offset, context);
            }
            return;
        }
        let (mut letters, mut bytes) = (Vec::new(), 0);
        for &offset in self.letters.due.iter().take(LETTERS_MAX) {
            let record = match if offset < self.log_start { Found::Removed } else { self.blocks.find(offset) } {
                Found::Record(place) => {
                    bytes += place.entry().bytes as usize;
                    Some(place.record())
                }
                Found::Removed => None,
                Found::Later => break,
            };
            let stored = self.open.get(offset).map(|open| (open.record.deliveries, &open.record.phase));
            let Some((deliveries, Phase::Dying { rejection })) = stored else {
                unreachable!("offset {offset} stays dying until its letter is written, but is {stored:?}");
            };
            letters.push(Letter { offset, deliveries, rejection: rejection.clone(), record });
            if bytes >= BYTES_MAX {
                break;
            }
        }
        if !letters.is_empty() {
            self.letters.writing = letters.iter().map(|letter| letter.offset).collect();
            context.effects.push(Effect::DeadLetters { slot: self.slot, letters });
        }
    }

    pub(crate) fn letters_written(&mut self, result: Result<(), Error>, context: &mut Context<'_>) {
        let written = std::mem::take(&mut self.letters.writing);
        self.letters.error = result.err().filter(|_| !is_injected(Bug::DropDeadLetters));
        if self.letters.error.is_some() {
            self.letters.retry_at = Some(context.now.monotonic + RETRY);
            return;
        }
        for offset in written {
            self.letters.due.remove(&offset);
            self.finish(offset, context);
            self.rounds.counts().dead_letters += 1;
        }
    }

    /// Finishes a record that a queue without a dead-letter topic has given up.
    pub(super) fn finish_dropped(&mut self, offset: Offset, context: &mut Context<'_>) {
        self.finish(offset, context);
        let counts = self.rounds.counts();
        counts.dropped += 1;
        counts.dropped_at.get_or_insert(offset);
    }
}
