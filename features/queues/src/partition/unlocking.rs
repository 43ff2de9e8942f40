//! Ends locks: by a worker's settlement, by expiry, or because a Kafka session has ended.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use flowstone_deliveries::{OPEN_MAX, Phase};
use flowstone_protocol::Offset;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::open::Open;
use super::{Context, Partition};
use crate::attempts::{Company, Failure, next_attempt};
use crate::effects::Effect;
use crate::rules::DELAY_MAX;
use crate::settlement::{Outcome, Refusal, Settlement, short_reason};
use crate::workers::{Departure, Holder, WorkerId, WorkerKind};

/// Shortest time between two searches for expired locks.
const EXPIRY_STEP: Duration = Duration::from_millis(20);
/// Number of offsets that one request may name. Each open record can be renewed and settled.
const REQUEST_OFFSETS_MAX: u64 = 2 * OPEN_MAX as u64;
/// A lock from an earlier leader may have had company.
const UNKNOWN_CROWD_MIN: u32 = 2;

/// Collects the offsets that one request of a worker names in vain.
struct Refusals {
    list: Vec<Refusal>,
    /// Number of further offsets that the request may name.
    allowance: u64,
}

/// Why an offset cannot be settled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Refused {
    /// The record is finished, or is on its way to the dead letters.
    Finished,
    /// The settlement does not have the record's lock.
    NotHeld,
}

impl Refusals {
    fn new() -> Self {
        Self { list: Vec::new(), allowance: REQUEST_OFFSETS_MAX }
    }

    /// Refuses `count` offsets of the settlement with this `index`. They join the last refusal if they continue it.
    fn add(&mut self, index: usize, first: Offset, count: u64, why: Refused) {
        if count == 0 {
            return;
        }
        let is_finished = why == Refused::Finished;
        if let Some(last) = self.list.last_mut()
            && last.settlement == index
            && last.is_finished == is_finished
            && last.first.plus(last.count as i64) == first
        {
            last.count += count;
        } else {
            self.list.push(Refusal { settlement: index, first, count, is_finished });
        }
    }
}

impl Partition {
    pub(crate) fn settle(
        &mut self,
        worker: WorkerId,
        kind: WorkerKind,
        request: u64,
        settlements: &[Settlement],
        context: &mut Context<'_>,
    ) {
        let refused = match kind {
            WorkerKind::Kafka => self.settle_all_or_none(worker, settlements, context),
            WorkerKind::Stream | WorkerKind::Settler => self.settle_held(worker, kind, settlements, context),
        };
        // A renewal stores nothing. A refusal may rest on changes that are not committed yet.
        if refused.is_empty() && settlements.iter().all(|settlement| settlement.outcome == Outcome::Renew) {
            context.effects.push(Effect::Settled { worker, request, result: Ok(refused) });
        } else {
            self.rounds.answer(worker, request, refused);
        }
    }

    /// Settles as Kafka does: one offset without its lock refuses the whole request.
    fn settle_all_or_none(
        &mut self,
        worker: WorkerId,
        settlements: &[Settlement],
        context: &mut Context<'_>,
    ) -> Vec<Refusal> {
        // Kafka ignores the offsets below the lowest unfinished one.
        let unfinished: Vec<_> = settlements.iter().map(|settlement| settlement.without_below(self.lowest())).collect();
        let mut refusals = Refusals::new();
        for (index, settlement) in unfinished.iter().enumerate() {
            self.held(worker, index, settlement, &mut refusals);
        }
        if !refusals.list.is_empty() {
            return refusals.list;
        }
        self.settle_held(worker, WorkerKind::Kafka, &unfinished, context)
    }

    /// Settles the offsets that have their lock, and returns the others.
    fn settle_held(
        &mut self,
        worker: WorkerId,
        kind: WorkerKind,
        settlements: &[Settlement],
        context: &mut Context<'_>,
    ) -> Vec<Refusal> {
        let mut refusals = Refusals::new();
        for (index, settlement) in settlements.iter().enumerate() {
            for offsets in self.held(worker, index, settlement, &mut refusals) {
                self.apply(worker, kind, offsets, &settlement.outcome, context);
            }
        }
        refusals.list
    }

    /// Returns the offsets of a settlement that have its lock, and adds the others to `refusals`.
    fn held(
        &self,
        worker: WorkerId,
        index: usize,
        settlement: &Settlement,
        refusals: &mut Refusals,
    ) -> Vec<Range<Offset>> {
        let &Settlement { first, count, .. } = settlement;
        // The count is checked before it is added, because a client may send any number.
        if first < Offset::ZERO || count > refusals.allowance || first.plus(count as i64) > self.next {
            refusals.add(index, first, count, Refused::NotHeld);
            return Vec::new();
        }
        refusals.allowance -= count;
        let end = first.plus(count as i64);
        let mut held = Vec::<Range<Offset>>::new();
        // The offsets between the open records are finished.
        let mut gap_start = first;
        for (offset, open) in self.open.range(first..end) {
            refusals.add(index, gap_start, offset.get().abs_diff(gap_start.get()), Refused::Finished);
            gap_start = offset.next();
            if !has_lock(worker, settlement, open) {
                let is_dying = matches!(open.record.phase, Phase::Dying { .. });
                refusals.add(index, offset, 1, if is_dying { Refused::Finished } else { Refused::NotHeld });
                continue;
            }
            match held.last_mut() {
                Some(last) if last.end == offset => last.end = offset.next(),
                _ => held.push(offset..offset.next()),
            }
        }
        refusals.add(index, gap_start, end.get().abs_diff(gap_start.get()), Refused::Finished);
        held
    }

    fn apply(
        &mut self,
        worker: WorkerId,
        kind: WorkerKind,
        offsets: Range<Offset>,
        outcome: &Outcome,
        context: &mut Context<'_>,
    ) {
        let each = (offsets.start.get()..offsets.end.get()).map(Offset::new);
        match outcome {
            Outcome::Renew => return self.renew((kind == WorkerKind::Stream).then_some(worker), offsets, context),
            Outcome::Accept => each.for_each(|offset| self.finish_accepted(offset, context)),
            Outcome::AcceptIn(transaction) => each.for_each(|offset| self.accept_in(offset, *transaction, context)),
            Outcome::Interrupt => each.for_each(|offset| self.fail(offset, None, Failure::Interrupted, context)),
            Outcome::Release(delay) => {
                let failure = if kind == WorkerKind::Kafka { Failure::ReleasedByKafka } else { Failure::Released };
                each.for_each(|offset| self.fail(offset, *delay, failure, context));
            }
            Outcome::Reject(reason) => {
                let reason = short_reason(reason);
                each.for_each(|offset| self.give_up(offset, Some(Arc::clone(&reason)), context));
            }
            Outcome::GiveBack => each.for_each(|offset| self.give_back(offset, context)),
        }
        self.locks_changed_at = context.now.monotonic;
    }

    /// Gives locks their full time. They pass to `stream`, which replaces the one that the worker had before.
    fn renew(&mut self, stream: Option<WorkerId>, offsets: Range<Offset>, context: &mut Context<'_>) {
        let deadline = self.lock_deadline(context);
        for open in self.open.locks_mut(offsets).filter(|open| open.record.phase.transaction().is_none()) {
            open.deadline = Some(deadline);
            if let Some(stream) = stream.filter(|stream| open.worker() != Some(*stream)) {
                let company = Company::of(&open.record, context.rules);
                let crowd = open.worker().and_then(|id| context.workers.crowd(id)).unwrap_or(UNKNOWN_CROWD_MIN);
                context.workers.unlocked(open.holder.replace(Holder { worker: stream, company }));
                context.workers.change(stream, |worker| {
                    worker.lock(1, company);
                    worker.crowd = worker.crowd.max(crowd);
                });
            }
        }
    }

    /// Returns the deadline of a lock that begins now, and plans the search for it.
    pub(super) fn lock_deadline(&mut self, context: &Context<'_>) -> Duration {
        let deadline = context.now.monotonic + context.rules.lock;
        self.expiry_check_at = Some(self.expiry_check_at.map_or(deadline, |at| at.min(deadline)));
        deadline
    }

    pub(super) fn expire(&mut self, context: &mut Context<'_>) {
        let now = context.now.monotonic;
        if self.expiry_check_at.is_none_or(|at| at > now) {
            return;
        }
        for offset in self.delivered(|open| open.deadline <= Some(now)) {
            let is_abandoned = self.open.get(offset).is_some_and(|open| open.is_abandoned);
            if is_abandoned && !context.rules.is_at_most_once() {
                self.give_back(offset, context);
            } else {
                self.rounds.counts().expired += 1;
                if let Some(worker) = self.open.get(offset).and_then(Open::worker) {
                    context.workers.change(worker, |worker| worker.is_silent = true);
                }
                self.fail(offset, None, Failure::Interrupted, context);
            }
        }
        let locks = self.open.iter().filter(|(_, open)| matches!(open.record.phase, Phase::Locked { .. }));
        self.expiry_check_at = locks.filter_map(|(_, open)| open.deadline).min().map(|at| at.max(now + EXPIRY_STEP));
    }

    /// Ends the locks of a Kafka session. Its client may have started the jobs, so their deliveries count. It may also
    /// have closed because of one of them.
    pub(crate) fn unlock_all_of(&mut self, worker: WorkerId, departure: Departure, context: &mut Context<'_>) {
        // The records of a session that has closed come again at once. Those of a lost one wait for the back-off.
        let delay = match departure {
            Departure::Closed => Some(Duration::ZERO),
            Departure::Lost => None,
        };
        for offset in self.delivered(|open| open.worker() == Some(worker)) {
            self.fail(offset, delay, Failure::Interrupted, context);
        }
    }

    /// Returns the locked records that were sent and match `filter`.
    fn delivered(&self, filter: impl Fn(&Open) -> bool) -> Vec<Offset> {
        let is_sent = |open: &Open| matches!(open.record.phase, Phase::Locked { .. }) && open.deadline.is_some();
        self.open.iter().filter(|(_, open)| is_sent(open) && filter(open)).map(|(offset, _)| offset).collect()
    }

    /// Ends a lock whose job has failed. The record comes again after `delay` or the back-off, or is given up.
    pub(super) fn fail(
        &mut self,
        offset: Offset,
        delay: Option<Duration>,
        failure: Failure,
        context: &mut Context<'_>,
    ) {
        let Some(open) = self.open.get(offset) else { return };
        if context.rules.is_at_most_once() {
            return self.give_up(offset, None, context);
        }
        let crowd = open.worker().and_then(|id| context.workers.crowd(id));
        // An earlier leader may have committed the lock, and never sent the record.
        let repeat = (crowd.is_none() && failure == Failure::Interrupted).then_some(open.record.caution);
        let crowd = crowd.unwrap_or(self.inherited_locks.max(UNKNOWN_CROWD_MIN));
        let Some(caution) = next_attempt(&open.record, failure, crowd, context.rules).or(repeat) else {
            return self.give_up(offset, None, context);
        };
        // A last attempt that is repeated does not count.
        let deliveries = open.record.deliveries - u32::from(open.record.deliveries >= context.rules.deliveries_max);
        let delay = delay.unwrap_or(context.rules.backoff_after(deliveries)).min(DELAY_MAX);
        let now = context.now;
        self.unlock(offset, context, |open| {
            open.record.deliveries = deliveries;
            open.record.caution = caution;
            open.record.has_expired |= failure == Failure::Interrupted;
            if !delay.is_zero() {
                open.wait(delay, now);
            }
        });
    }

    /// Ends a lock whose job has not failed.
    pub(super) fn give_back(&mut self, offset: Offset, context: &mut Context<'_>) {
        self.unlock(offset, context, |open| open.record.deliveries = open.record.deliveries.saturating_sub(1));
    }

    fn finish_accepted(&mut self, offset: Offset, context: &mut Context<'_>) {
        self.finish(offset, context);
        self.rounds.counts().accepted += 1;
    }

    pub(super) fn give_up(&mut self, offset: Offset, rejection: Option<Arc<str>>, context: &mut Context<'_>) {
        if !context.rules.has_dead_letters && context.rules.drops_failed {
            return self.finish_dropped(offset, context);
        }
        self.end_lock(offset, context, |open| open.record.phase = Phase::Dying { rejection });
        // It may have been erased while its worker had it.
        if self.erasures.reaches(offset) {
            self.withhold_reason(offset, context);
            self.unchecked.extend(context.rules.keeps_failed().then_some(offset));
        }
        self.rounds.dying(offset);
    }

    /// Ends the lock of a record that is to be delivered again.
    fn unlock(&mut self, offset: Offset, context: &mut Context<'_>, change: impl FnOnce(&mut Open)) {
        if offset < self.log_start {
            self.finish_removed(offset, context);
        } else {
            self.end_lock(offset, context, change);
            // It may have been erased while its worker had it.
            if self.erasures.reaches(offset) {
                self.unchecked.insert(offset);
            }
        }
    }

    fn end_lock(&mut self, offset: Offset, context: &mut Context<'_>, change: impl FnOnce(&mut Open)) {
        let mut holder = None;
        self.change(offset, context, |open| {
            holder = open.holder.take();
            open.record.phase = Phase::Available;
            open.deadline = None;
            open.is_abandoned = false;
            change(open);
        });
        context.workers.unlocked(holder);
    }
}

/// Returns whether a `settlement` of `worker` may decide about this record.
fn has_lock(worker: WorkerId, settlement: &Settlement, open: &Open) -> bool {
    match open.record.phase {
        // A lock without a deadline has not been delivered yet.
        Phase::Locked { id, .. } if open.deadline.is_some() => {
            // Kafka's protocol has no ids of locks, so the session itself must be the holder.
            let is_holder = settlement.lock.map_or(open.worker() == Some(worker), |lock| lock == id);
            is_holder || (matches!(settlement.outcome, Outcome::AcceptIn(_)) && is_injected(Bug::AcceptWithoutLock))
        }
        // Only the marker decides now. A repeat of the accept, or a renewal, is harmless.
        Phase::Accepting { id, .. } if settlement.lock == Some(id) => match settlement.outcome {
            Outcome::AcceptIn(transaction) => open.record.phase.transaction() == Some(transaction),
            _ => settlement.outcome == Outcome::Renew,
        },
        _ => false,
    }
}
