//! Follows the accepts that wait for their transactions.
//!
//! The replicas apply a marker to the stored state by themselves. So the dispatcher writes nothing about such a record
//! until it has asked what has become of it: an entry after the marker could otherwise open a finished record again.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_deliveries::{Fate, Phase, Transaction};
use flowstone_protocol::Offset;

use super::{Context, Partition};
use crate::attempts::Failure;
use crate::effects::{Effect, Now};

/// Time between two checks, if no marker is reported.
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// Time after which a transaction is reported as overdue, and between two such reports.
const OVERDUE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Accepts {
    /// The records whose accepts are committed entries, and since when this leader knows that.
    pending: BTreeMap<Offset, Duration>,
    /// Those of the check that runs.
    checking: Vec<Offset>,
    check_at: Duration,
    reported_at: Duration,
}

impl Accepts {
    pub(super) fn add(&mut self, offset: Offset, now: Now) {
        if self.pending.is_empty() {
            self.check_at = now.monotonic + CHECK_EVERY;
        }
        self.pending.insert(offset, now.monotonic);
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        (!self.pending.is_empty() && self.checking.is_empty()).then_some(self.check_at)
    }
}

impl Partition {
    /// Hands a locked record to a transaction. A repeat changes nothing.
    pub(super) fn accept_in(&mut self, offset: Offset, transaction: Transaction, context: &mut Context<'_>) {
        if let Some(&Phase::Locked { id, .. }) = self.open.get(offset).map(|open| &open.record.phase) {
            let phase = Phase::Accepting { id, producer: transaction.producer, epoch: transaction.epoch };
            self.change(offset, context, |open| (open.record.phase, open.deadline) = (phase, None));
            self.rounds.accepting(offset);
        }
    }

    pub(crate) fn marked(&mut self) {
        self.accepts.check_at = Duration::ZERO;
    }

    /// Begins a check, if one is due.
    pub(super) fn check_accepts(&mut self, context: &mut Context<'_>) {
        let (accepts, now) = (&mut self.accepts, context.now.monotonic);
        if accepts.wake_at().is_some_and(|at| at <= now) {
            (accepts.checking, accepts.check_at) = (accepts.pending.keys().copied().collect(), now + CHECK_EVERY);
            context.effects.push(Effect::Check { slot: self.slot, term: self.term, offsets: accepts.checking.clone() });
        }
    }

    pub(crate) fn checked(&mut self, fates: Vec<Fate>, context: &mut Context<'_>) {
        for (offset, fate) in std::mem::take(&mut self.accepts.checking).into_iter().zip(fates) {
            match fate {
                Fate::Pending => continue,
                Fate::Committed => self.finish_accepted(offset, context),
                Fate::Aborted => self.fail(offset, None, Failure::Interrupted, context),
            }
            self.accepts.pending.remove(&offset);
        }
        self.report_overdue(context);
    }

    fn report_overdue(&mut self, context: &mut Context<'_>) {
        let (slot, now) = (self.slot, context.now.monotonic);
        if now < self.accepts.reported_at + OVERDUE {
            return;
        }
        self.accepts.reported_at = now;
        let overdue = self.accepts.pending.iter().filter(|(_, since)| now >= **since + OVERDUE);
        let overdue: BTreeMap<_, _> = overdue
            .filter_map(|(offset, since)| Some((self.open.get(*offset)?.record.phase.transaction()?, now - *since)))
            .collect();
        let report = |(transaction, pending)| Effect::Overdue { slot, transaction, pending };
        context.effects.extend(overdue.into_iter().map(report));
    }
}
