//! One partition of a [`Dispatcher`](crate::Dispatcher).
//!
//! | module | job |
//! |---|---|
//! | `open` | the open records, and which can be delivered |
//! | `blocks` | the records in memory, and the reads that bring them |
//! | `locking` | gives records to workers |
//! | `unlocking` | settlements, expiry, and what follows a failure |
//! | `accepts` | accepts that wait for their transactions |
//! | `handles` | what operators do with single jobs |
//! | `erased` | jobs whose records are erased or removed |
//! | `letters` | dead letters |
//! | `reasons` | keeps the reasons for rejecting erased jobs off the disk |
//! | `rounds` | turns changes into entries, and holds deliveries and answers until their commit |

mod accepts;
mod blocks;
mod erased;
mod handles;
mod letters;
mod locking;
mod open;
mod reasons;
mod rounds;
mod unlocking;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_deliveries::{
    DeliveryState, Generation, Loaded, OPEN_MAX, OpenRecord, Phase, QueueId, Returned, Transaction,
};
use flowstone_protocol::{Error, Offset, Term};
use flowstone_storage::Erasures;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use self::accepts::{Accepted, Accepts};
use self::blocks::Blocks;
use self::handles::Request;
use self::letters::Letters;
use self::open::{Open, OpenRecords};
use self::rounds::Rounds;
pub(crate) use self::rounds::ranges_of_entry;
use crate::block::Block;
use crate::budget::BudgetShare;
use crate::effects::{Effect, Now, Slot, Start};
use crate::rules::Rules;
use crate::status::{OpenCounts, OpenJob, PartitionStatus, Stall};
use crate::workers::Workers;

/// Wait before a failed read or a failed write of dead letters is repeated.
const RETRY: Duration = Duration::from_secs(1);
/// Time without the end of any lock, after which a partition at its limit of locks counts as stalled.
const LOCKS_STALL: Duration = Duration::from_secs(5);

/// The parts of the dispatcher that all its partitions share.
pub(crate) struct Context<'a> {
    pub(crate) rules: &'a Rules,
    pub(crate) workers: &'a mut Workers,
    pub(crate) random: &'a mut Random,
    pub(crate) effects: &'a mut Vec<Effect>,
    pub(crate) now: Now,
}

/// The state of a queue in one partition, including changes that are not committed yet.
#[derive(Debug)]
pub(crate) struct Partition {
    queue: QueueId,
    slot: Slot,
    term: Term,
    generation: Generation,
    /// First offset that is not read. It passes offsets without records without an entry.
    next: Offset,
    log_start: Offset,
    open: OpenRecords,
    blocks: Blocks,
    rounds: Rounds,
    letters: Letters,
    accepts: Accepts,
    requests: Vec<Request>,
    returned: Returned,
    erasures: Erasures,
    /// The open records that have not been read since the last erasure.
    unchecked: BTreeSet<Offset>,
    /// The reasons of dying records that may be erased. They are not stored until the record has been read again.
    withheld_reasons: BTreeMap<Offset, Arc<str>>,
    /// Whether the state follows a mirror's source, and so must not change without a worker.
    is_standby: bool,
    memory: BudgetShare,
    /// When to look again whether the budget allows further open records.
    memory_retry_at: Option<Duration>,
    /// Number of held records at the load. Their workers are unknown.
    inherited_locks: u32,
    /// No lock expires before this time.
    expiry_check_at: Option<Duration>,
    /// When a lock began or ended last.
    locks_changed_at: Duration,
}

impl Partition {
    pub(crate) fn new(
        queue: QueueId,
        slot: Slot,
        loaded: Loaded,
        start: Start,
        memory: BudgetShare,
        context: &mut Context<'_>,
    ) -> Self {
        // The numbers of entries and the records that were sent back outlast a seek. All else belongs to a generation.
        let number = loaded.state.as_ref().map_or(0, |state| state.number);
        let returned =
            loaded.state.as_ref().filter(|_| !is_injected(Bug::ForgetReturned)).map(|state| state.returned.clone());
        let stored = loaded.state.filter(|state| state.generation >= start.generation);
        let restarts = stored.as_ref().is_none_or(|state| state.has_gap);
        let fresh = || DeliveryState { generation: start.generation, next: start.offset, ..DeliveryState::default() };
        let DeliveryState { generation, next, open, .. } = stored.unwrap_or_else(fresh);
        let now = context.now;
        let mut partition = Self {
            queue,
            slot,
            term: loaded.term,
            generation,
            next,
            log_start: Offset::ZERO,
            open: OpenRecords::default(),
            blocks: Blocks::default(),
            rounds: Rounds::new(number, next, restarts),
            letters: Letters::default(),
            accepts: Accepts::default(),
            requests: Vec::new(),
            returned: returned.unwrap_or_default(),
            erasures: Erasures::default(),
            unchecked: BTreeSet::new(),
            withheld_reasons: BTreeMap::new(),
            is_standby: false,
            memory,
            memory_retry_at: None,
            inherited_locks: open.values().filter(|record| record.phase.is_held()).count() as u32,
            expiry_check_at: None,
            locks_changed_at: now.monotonic,
        };
        let mut accepted = Accepted::new();
        for (offset, record) in open {
            partition.inherit(offset, record, &mut accepted, context);
        }
        partition.expiry_check_at = (partition.open.locked() > 0).then(|| now.monotonic + context.rules.lock);
        partition.accepts.add(accepted, now);
        partition.open.pack();
        partition.memory.set(partition.open.len());
        partition
    }

    /// Takes over a stored record, and starts its lock or its wait on this leader's clock. Adds it to `accepted` if it waits
    /// for a transaction.
    fn inherit(&mut self, offset: Offset, mut record: OpenRecord, accepted: &mut Accepted, context: &mut Context<'_>) {
        if is_injected(Bug::ForgetOpenKeys) {
            record.key = None;
        }
        let remaining = match record.phase {
            Phase::Available => None,
            // Deadlines are not stored, so a lock gets its full time.
            Phase::Locked { .. } => Some(context.rules.lock),
            Phase::Accepting { id, .. } if is_injected(Bug::ForgetPendingAccepts) => {
                record.phase = Phase::Locked { id, is_kafka: false };
                Some(context.rules.lock)
            }
            Phase::Accepting { producer, epoch, .. } => {
                accepted.entry(Transaction { producer, epoch }).or_default().push(offset);
                None
            }
            Phase::Waiting { until, length_ms } => {
                // This leader's clock may be behind the one that began the wait, so the length limits the rest.
                let remaining_ms = until.get().saturating_sub(context.now.wall.get()).max(0).unsigned_abs();
                Some(Duration::from_millis(remaining_ms.min(length_ms)))
            }
            Phase::Dying { .. } => {
                self.letters.add(offset);
                None
            }
        };
        // A Kafka client never settles at a new leader. In an ordered queue, it may still work until the expiry.
        let is_abandoned = matches!(record.phase, Phase::Locked { is_kafka: true, .. });
        let deadline = remaining.map(|remaining| context.now.monotonic + remaining);
        self.open.insert(offset, Open { record, deadline, holder: None, is_abandoned }, context.rules);
        if is_abandoned && !context.rules.is_ordered && !context.rules.is_at_most_once() {
            self.give_back(offset, context);
        }
    }

    pub(crate) fn slot(&self) -> Slot {
        self.slot
    }

    /// Fails the unconfirmed settlements, and ends the workers' part in the partition.
    pub(crate) fn end(self, error: &Error, workers: &mut Workers, effects: &mut Vec<Effect>) {
        self.open.iter().for_each(|(_, open)| workers.unlocked(open.holder));
        self.rounds.fail(error, workers, effects);
        effects.extend(
            self.requests.iter().map(|request| Effect::Handled { request: request.id, result: Err(error.clone()) }),
        );
    }

    pub(crate) fn offloaded(&mut self, local_start: Offset) {
        self.blocks.offloaded(local_start);
    }

    pub(crate) fn read(&mut self, from: Offset, result: Result<Block, Error>, context: &mut Context<'_>) {
        // The log start may have passed the read. It then needs no repeat.
        let result = match result {
            Err(_) if from < self.log_start => Ok(None),
            result => result.map(Some),
        };
        self.blocks.arrived(from, result, context.now);
    }

    pub(crate) fn trimmed(&mut self, log_start: Offset, records_end: Offset, context: &mut Context<'_>) {
        if log_start <= self.log_start {
            return;
        }
        self.log_start = log_start;
        // A worker may still settle a held record, and a dying one still gets its dead letter.
        let is_idle = |open: &Open| matches!(open.record.phase, Phase::Available | Phase::Waiting { .. });
        let gone = self.open.range(Offset::ZERO..log_start).filter(|(_, open)| is_idle(open));
        for offset in gone.map(|(offset, _)| offset).collect::<Vec<_>>() {
            self.finish_removed(offset, context);
        }
        if self.next < records_end {
            let counts = self.rounds.counts();
            counts.removed += (records_end.get() - self.next.get()).unsigned_abs();
            counts.removed_at = Some(self.next);
            // Otherwise the next leader would count them again.
            self.rounds.store_next();
        }
        self.next = self.next.max(log_start);
        self.unchecked = self.unchecked.split_off(&log_start);
        self.blocks.trimmed(log_start);
    }

    /// Finishes the records below `end`, because the queue has the same jobs in another topic. Those that an operator has
    /// sent back stay.
    pub(crate) fn skip_duplicates(&mut self, end: Offset, context: &mut Context<'_>) {
        let is_duplicate =
            |offset, open: &Open| open.record.phase.transaction().is_none() && !self.returned.contains(offset);
        let below = self.open.range(Offset::ZERO..end).filter(|(offset, open)| is_duplicate(*offset, open));
        for offset in below.map(|(offset, _)| offset).collect::<Vec<_>>() {
            self.finish(offset, context);
        }
        if self.next < end {
            self.next = end;
            self.rounds.store_next();
        }
    }

    /// Ends the locks and waits whose time is over, and does all else that can make records available.
    pub(crate) fn pass_time(&mut self, context: &mut Context<'_>) {
        self.expire(context);
        self.open.end_waits(context.now.monotonic, context.rules);
        self.blocks.pass_time(context.now);
        self.memory_retry_at.take_if(|at| *at <= context.now.monotonic);
        self.advance_requests(context);
    }

    /// Begins the reads and writes that the changes since the last poll need.
    pub(crate) fn act(&mut self, sheds: bool, context: &mut Context<'_>) {
        self.write_letters(context);
        self.sweep(context);
        self.check_accepts(context);
        self.memory.set(self.open.len());
        self.write_round(context);
        if sheds {
            self.blocks.shed(context.now);
        }
        context.effects.extend(self.blocks.new_reads(context.now).map(|from| Effect::Read { slot: self.slot, from }));
    }

    pub(crate) fn wake_at(&self) -> Option<Duration> {
        let times = [
            self.expiry_check_at,
            self.open.first_wait_end(),
            self.blocks.wake_at(),
            self.letters.retry_at(),
            self.accepts.wake_at(),
            self.memory_retry_at,
        ];
        times.into_iter().flatten().chain(self.requests.iter().map(|request| request.deadline)).min()
    }

    pub(crate) fn status(&self, jobs_max: usize, rules: &Rules, now: Now) -> PartitionStatus {
        let mut counts = OpenCounts::default();
        let mut jobs = Vec::new();
        for (offset, open) in self.open.iter() {
            let state = self.open.state(offset, open);
            counts.add(state);
            if jobs.len() < jobs_max {
                jobs.push(OpenJob {
                    offset,
                    state,
                    deliveries: open.record.deliveries,
                    remaining: open.deadline.map(|deadline| deadline.saturating_sub(now.monotonic)),
                    worker: open.worker(),
                    has_expired: open.record.has_expired,
                });
            }
        }
        PartitionStatus { lowest: self.lowest(), next: self.next, counts, stall: self.stall(counts, rules, now), jobs }
    }

    /// Returns what keeps the partition from going on, if anything does.
    fn stall(&self, counts: OpenCounts, rules: &Rules, now: Now) -> Option<Stall> {
        // A limit on open records stalls nothing while a worker could still take one.
        let has_nothing_to_deliver = counts.available == 0;
        let are_locks_stuck = now.monotonic >= self.locks_changed_at + LOCKS_STALL;
        let is_full_of_failed = rules.keeps_failed() && self.letters.due_count() * 2 >= OPEN_MAX;
        if let Some(error) = self.blocks.error() {
            Some(Stall::Read(error.clone()))
        } else if let Some(error) = self.letters.error() {
            Some(Stall::DeadLetters(error.clone()))
        } else if self.open.is_full() && has_nothing_to_deliver && !is_full_of_failed {
            Some(Stall::OpenLimit(counts))
        } else if self.memory_retry_at.is_some() && has_nothing_to_deliver {
            Some(Stall::Memory)
        } else if self.open.locked() >= rules.locks_max && are_locks_stuck {
            Some(Stall::LockLimit(self.open.locked()))
        } else if rules.keeps_failed() && self.letters.due_count() > 0 {
            Some(Stall::Failed(self.letters.due_count()))
        } else {
            None
        }
    }

    fn lowest(&self) -> Offset {
        self.open.iter().next().map_or(self.next, |(offset, _)| offset)
    }

    /// Changes an open record, and notes the change for the next entry.
    fn change(&mut self, offset: Offset, context: &mut Context<'_>, change: impl FnOnce(&mut Open)) {
        self.open.change(offset, context.rules, change);
        self.rounds.changed(offset);
    }

    fn finish(&mut self, offset: Offset, context: &mut Context<'_>) {
        self.forget(offset, context);
        self.rounds.changed(offset);
    }

    /// Removes an open record from the memory only.
    fn forget(&mut self, offset: Offset, context: &mut Context<'_>) {
        context.workers.unlocked(self.open.remove(offset, context.rules).holder);
        self.letters.remove(offset);
        self.unchecked.remove(&offset);
        self.withheld_reasons.remove(&offset);
    }

    /// Finishes a record that the log no longer has.
    fn finish_removed(&mut self, offset: Offset, context: &mut Context<'_>) {
        self.finish(offset, context);
        let counts = self.rounds.counts();
        counts.removed += 1;
        counts.removed_at.get_or_insert(offset);
    }
}
