//! [`Dispatcher`]: one queue in all partitions that a broker leads.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_deliveries::{Fate, Loaded, QueueId};
use flowstone_protocol::{Error, ErrorCode, Offset, TopicPartition};
use flowstone_random::Random;
use flowstone_storage::Erasures;

use crate::attempts::Company;
use crate::block::Block;
use crate::budget::OpenBudget;
use crate::effects::{Effect, Now, Slot, Start};
use crate::handling::Handling;
use crate::partition::{Context, Partition};
use crate::rules::Rules;
use crate::settlement::Settlement;
use crate::status::PartitionStatus;
use crate::workers::{Departure, Reach, Worker, WorkerId, WorkerKind, Workers};

/// Maximum number of waiting workers for which a delivery leaves records.
const SHARERS_MAX: usize = 64;
/// Longest random wait of a new Kafka session for records that must come alone. Its client joins the records of all
/// leaders. Without the wait, a restarted client would get a bad record and another leader's good one together each time.
const STAGGER_MS_MAX: u64 = 1_000;

/// Decides which worker of one queue gets which record, in all partitions that a broker leads.
///
/// Methods only change the state. After any number of them, [`Self::poll`] returns what to do. So all that happens
/// between two polls shares one entry in each partition. Calls that name a worker which has left are ignored.
#[derive(Debug)]
pub struct Dispatcher {
    queue: QueueId,
    rules: Rules,
    partitions: BTreeMap<TopicPartition, Partition>,
    workers: Workers,
    random: Random,
    effects: Vec<Effect>,
    /// Number of calls of [`Self::load`].
    loads: u64,
    /// The partition that has delivered last. The one after it has the next turn.
    served: Option<TopicPartition>,
    /// A worker that gets no further records, so that it becomes free for one that must come alone.
    reserved: Option<WorkerId>,
    /// When that worker is free at the latest.
    reserved_until: Option<Duration>,
    /// Workers whose revocation is not confirmed yet.
    revoking: Vec<WorkerId>,
    /// The Kafka sessions that have joined since the last poll.
    new_sessions: Vec<WorkerId>,
    budget: OpenBudget,
    sheds: bool,
}

impl Dispatcher {
    /// Creates a dispatcher without partitions. `seed` must be random, because the ids of locks follow from it.
    pub fn new(queue: QueueId, rules: Rules, seed: u64) -> Self {
        Self {
            queue,
            rules,
            partitions: BTreeMap::new(),
            workers: Workers::default(),
            random: Random::from_seed(seed),
            effects: Vec::new(),
            loads: 0,
            served: None,
            reserved: None,
            reserved_until: None,
            revoking: Vec::new(),
            new_sessions: Vec::new(),
            budget: OpenBudget::new(usize::MAX),
            sheds: false,
        }
    }

    /// Limits the open records of the partitions that are loaded from now on.
    #[must_use]
    pub fn with_budget(self, budget: OpenBudget) -> Self {
        Self { budget, ..self }
    }

    /// Changes the rules for what happens from now on. `is_ordered` must not change while a partition is loaded.
    pub fn set_rules(&mut self, rules: Rules) {
        self.rules = rules;
    }

    /// Begins to serve a partition that this broker leads, or serves it from a new start. Each stored lock gets its
    /// full time again.
    pub fn load(&mut self, tp: TopicPartition, loaded: Loaded, start: Start, now: Now) -> Slot {
        self.unload(tp, &Error::new(ErrorCode::LeaderNotReady, "the queue's state was loaded again; try again"));
        self.loads += 1;
        let (slot, queue, memory) = (Slot { tp, load: self.loads }, self.queue, self.budget.share());
        let (partitions, mut context) = self.split(now);
        partitions.insert(tp, Partition::new(queue, slot, loaded, start, memory, &mut context));
        slot
    }

    /// Leaves the dead letters that were due at the load unwritten until the next one. In a standby, the source writes
    /// them. Call it before the next poll.
    pub fn hold_letters(&mut self, slot: Slot, now: Now) {
        self.with(slot, now, |partition, _| partition.hold_letters());
    }

    /// Stops serving a partition. Unconfirmed settlements get `error`, and credit for unsent records is returned.
    pub fn unload(&mut self, tp: TopicPartition, error: &Error) {
        if let Some(partition) = self.partitions.remove(&tp) {
            partition.end(error, &mut self.workers, &mut self.effects);
        }
    }

    /// Returns the present load of a partition.
    pub fn slot(&self, tp: TopicPartition) -> Option<Slot> {
        self.partitions.get(&tp).map(Partition::slot)
    }

    /// Adds a worker without credit. It gets no record while it has `bytes_max` bytes that are not [sent](Self::sent).
    pub fn join(&mut self, worker: WorkerId, kind: WorkerKind, reach: Reach, bytes_max: usize) {
        self.workers.add(worker, Worker::new(kind, reach, bytes_max));
        self.new_sessions.extend((kind == WorkerKind::Kafka && self.rules.has_other_leaders).then_some(worker));
    }

    /// Removes a worker. The locks of a stream stay. Those of a Kafka session end, unless the queue is ordered and the
    /// worker may still run.
    pub fn leave(&mut self, worker: WorkerId, departure: Departure, now: Now) {
        let Some(left) = self.workers.remove(worker) else { return };
        let may_overlap = departure == Departure::Lost && self.rules.is_ordered;
        if left.kind == WorkerKind::Kafka && left.locks > 0 && !may_overlap {
            let (partitions, mut context) = self.split(now);
            partitions.values_mut().for_each(|partition| partition.unlock_all_of(worker, departure, &mut context));
        }
    }

    /// Changes the partitions from which a worker gets records.
    pub fn set_reach(&mut self, worker: WorkerId, reach: Reach) {
        self.workers.change(worker, |worker| worker.reach = reach);
    }

    /// Changes the `bytes_max` of [`Self::join`].
    pub fn set_bytes_max(&mut self, worker: WorkerId, bytes_max: usize) {
        self.workers.change(worker, |worker| worker.bytes_max = bytes_max);
    }

    /// Lets a worker have `records` further records.
    pub fn credit(&mut self, worker: WorkerId, records: u32) {
        self.workers.change(worker, |worker| {
            worker.is_silent = false;
            if worker.kind != WorkerKind::Settler {
                worker.credit = worker.credit.saturating_add(records);
            }
        });
    }

    /// Ends a worker's credit, including what it gives before [`Effect::Revoked`] confirms this.
    pub fn revoke(&mut self, worker: WorkerId) {
        if self.workers.change(worker, |worker| std::mem::replace(&mut worker.revokes, true)) == Some(false) {
            self.revoking.push(worker);
        }
    }

    /// Notes that a delivery of this [size](crate::Delivery::bytes) has left the broker.
    pub fn sent(&mut self, worker: WorkerId, bytes: usize) {
        self.workers.change(worker, |worker| worker.unsent_bytes = worker.unsent_bytes.saturating_sub(bytes));
    }

    /// Settles jobs of one partition. [`Effect::Settled`] answers with `request`. The caller must limit the number of a
    /// worker's unanswered requests.
    pub fn settle(&mut self, worker: WorkerId, request: u64, tp: TopicPartition, settlements: &[Settlement], now: Now) {
        let Some(kind) = self.workers.get(worker).map(|worker| worker.kind) else { return };
        let (partitions, mut context) = self.split(now);
        match partitions.get_mut(&tp) {
            Some(partition) => partition.settle(worker, kind, request, settlements, &mut context),
            None => self.effects.push(Effect::Settled { worker, request, result: Err(not_served()) }),
        }
    }

    /// Changes single jobs for an operator. [`Effect::Handled`] answers with `request`.
    pub fn handle(&mut self, request: u64, tp: TopicPartition, handling: Handling, now: Now) {
        let (partitions, mut context) = self.split(now);
        match partitions.get_mut(&tp) {
            Some(partition) => partition.handle(request, handling, &mut context),
            None => self.effects.push(Effect::Handled { request, result: Err(not_served()) }),
        }
    }

    /// Reports that a partition has committed a transaction's marker. This only saves the wait for the next check.
    pub fn marked(&mut self, tp: TopicPartition) {
        self.partitions.get_mut(&tp).into_iter().for_each(Partition::marked);
    }

    /// Reports the result of [`Effect::Check`].
    pub fn checked(&mut self, slot: Slot, fates: Vec<Fate>, now: Now) {
        self.with(slot, now, |partition, context| partition.checked(fates, context));
    }

    /// Reports the partition's erasures. Reads that begin afterwards must leave their records out. No effect that is made
    /// from then on has such a record.
    pub fn erased(&mut self, slot: Slot, erasures: Erasures, now: Now) {
        self.with(slot, now, |partition, context| partition.erased(erasures, context));
    }

    /// Reports that the offsets below `local_start` are only in the archive.
    pub fn offloaded(&mut self, slot: Slot, local_start: Offset, now: Now) {
        self.with(slot, now, |partition, _| partition.offloaded(local_start));
    }

    /// Reports the result of [`Effect::Read`]. A block must begin at `from`, and cover at least one offset. After an
    /// error, the read is repeated a second later.
    pub fn read(&mut self, slot: Slot, from: Offset, result: Result<Block, Error>, now: Now) {
        self.with(slot, now, |partition, context| partition.read(from, result, context));
    }

    /// Reports that the entry of [`Effect::Write`] is committed.
    pub fn written(&mut self, slot: Slot, now: Now) {
        self.with(slot, now, Partition::written);
    }

    /// Reports the result of [`Effect::DeadLetters`]. After an error, all are written again a second later.
    pub fn letters_written(&mut self, slot: Slot, result: Result<(), Error>, now: Now) {
        self.with(slot, now, |partition, context| partition.letters_written(result, context));
    }

    /// Reports that the log begins at `log_start`. Unfinished records below it are counted as removed. The offsets from
    /// `records_end` to `log_start` had no records. If a read has found this out, report its error too.
    pub fn trimmed(&mut self, slot: Slot, log_start: Offset, records_end: Offset, now: Now) {
        self.with(slot, now, |partition, context| partition.trimmed(log_start, records_end, context));
    }

    /// Frees all blocks at the end of the next poll, because memory is short. Those that are needed are read again.
    pub fn shed(&mut self) {
        self.sheds = true;
    }

    /// Returns all that is to do now.
    pub fn poll(&mut self, now: Now) -> Vec<Effect> {
        let (partitions, mut context) = self.split(now);
        partitions.values_mut().for_each(|partition| partition.pass_time(&mut context));
        for session in self.new_sessions.drain(..) {
            let alone_from = now.monotonic + self.random.millis(0, STAGGER_MS_MAX);
            self.workers.change(session, |worker| worker.alone_from = alone_from);
        }
        if self.rules.is_paused {
            (self.reserved, self.reserved_until) = (None, None);
        } else {
            self.deal_alone(now);
            self.deal_few(now);
            self.deal(now);
        }
        let sheds = std::mem::take(&mut self.sheds);
        let (partitions, mut context) = self.split(now);
        partitions.values_mut().for_each(|partition| partition.act(sheds, &mut context));
        self.confirm_revocations();
        std::mem::take(&mut self.effects)
    }

    /// Returns the monotonic time of the next poll, if nothing happens before.
    pub fn wake_at(&self) -> Option<Duration> {
        self.partitions.values().filter_map(Partition::wake_at).chain(self.reserved_until).min()
    }

    /// Returns the state of a loaded partition, with up to `jobs_max` of its oldest open records.
    pub fn status(&self, tp: TopicPartition, jobs_max: usize, now: Now) -> Option<PartitionStatus> {
        Some(self.partitions.get(&tp)?.status(jobs_max, &self.rules, now))
    }

    /// Returns the number of records that are locked for a worker.
    pub fn locks_of(&self, worker: WorkerId) -> u32 {
        self.workers.get(worker).map_or(0, |worker| worker.locks)
    }

    /// Gives the records that must come alone to workers with no locks, or only old ones.
    /// If some remain, reserves a worker for them.
    fn deal_alone(&mut self, now: Now) {
        let reserved = self.reserved.take();
        let (partitions, mut context) = self.split(now);
        let mut candidates = Vec::new();
        for partition in partitions.values_mut() {
            let tp = partition.slot().tp;
            for company in [Company::Isolated, Company::Alone] {
                while partition.ready(company) > 0 {
                    let waiting = context.workers.waiting_for(tp);
                    let first =
                        waiting.min_by_key(|(_, it)| (it.is_silent, it.free_at(company).max(now.monotonic), it.locks));
                    let first = first.map(|(id, worker)| (id, worker.free_at(company) <= now.monotonic));
                    if (first.is_none() && reserved.is_none()) || !partition.has_ready(company, &mut context) {
                        break;
                    }
                    if !first
                        .is_some_and(|(id, is_free)| is_free && partition.lock_suspects(id, company, 1, &mut context))
                    {
                        candidates.push((tp, company, first.map(|(id, _)| id)));
                        break;
                    }
                }
            }
        }
        // A busy worker stays reserved even without credit. A free one without credit may never ask again.
        let is_useful = |it: &Worker| {
            let is_busy = |company| it.free_at(company) > now.monotonic;
            it.alone == 0
                && candidates
                    .iter()
                    .any(|(tp, company, _)| it.reaches(*tp) && (is_busy(*company) || it.wants_records()))
        };
        let stays = |id: &WorkerId| self.workers.get(*id).is_some_and(|it| !it.is_silent && is_useful(it));
        self.reserved = reserved.filter(stays).or_else(|| candidates.iter().find_map(|(_, _, worker)| *worker));
        let waited_for = candidates.iter().filter_map(|(_, _, worker)| *worker).chain(self.reserved);
        let times = waited_for.filter_map(|id| self.workers.get(id)).map(|worker| worker.free_at(Company::Alone));
        self.reserved_until = times.filter(|at| *at > now.monotonic).min();
    }

    /// Spreads the records that may come only with few of their kind over the waiting workers.
    fn deal_few(&mut self, now: Now) {
        let reserved = self.reserved;
        let (partitions, mut context) = self.split(now);
        for (tp, partition) in partitions.iter_mut().filter(|(_, partition)| partition.ready(Company::Few) > 0) {
            let line: Vec<_> =
                context.workers.waiting_for(*tp).map(|(id, _)| id).filter(|id| Some(*id) != reserved).collect();
            for share in [partition.ready(Company::Few).div_ceil(line.len().max(1)), usize::MAX] {
                for worker in &line {
                    partition.lock_suspects(*worker, Company::Few, share, &mut context);
                }
            }
        }
    }

    /// Gives records to the workers that want some. Partitions and workers take turns.
    fn deal(&mut self, now: Now) {
        let (reserved, began_after) = (self.reserved, self.served);
        let mut served = began_after;
        let (partitions, mut context) = self.split(now);
        for is_later in [true, false] {
            for (tp, partition) in partitions.iter_mut().filter(|(tp, _)| (Some(**tp) > began_after) == is_later) {
                loop {
                    let waiting = context.workers.waiting_for(*tp);
                    let mut line = waiting.filter(|(id, it)| Some(*id) != reserved && it.takes_any()).map(|(id, _)| id);
                    let Some(worker) = line.next() else { break };
                    // A worker with much credit must not take a whole burst while others wait.
                    let at_hand = partition.at_hand();
                    let others = line.take(at_hand.min(SHARERS_MAX)).count();
                    let share = if others == 0 { usize::MAX } else { at_hand.div_ceil(1 + others) };
                    if !partition.lock_for(worker, share, &mut context) {
                        break;
                    }
                    served = Some(*tp);
                }
            }
        }
        self.served = served;
    }

    fn confirm_revocations(&mut self) {
        let Self { revoking, workers, effects, .. } = self;
        revoking.retain(|&id| {
            let waits = workers.change(id, |worker| {
                if worker.pending == 0 {
                    worker.revokes = false;
                    effects.push(Effect::Revoked { worker: id, unused: std::mem::take(&mut worker.credit) });
                }
                worker.revokes
            });
            waits == Some(true)
        });
    }

    fn with(&mut self, slot: Slot, now: Now, change: impl FnOnce(&mut Partition, &mut Context<'_>)) {
        let (partitions, mut context) = self.split(now);
        if let Some(partition) = partitions.get_mut(&slot.tp).filter(|partition| partition.slot() == slot) {
            change(partition, &mut context);
        }
    }

    fn split(&mut self, now: Now) -> (&mut BTreeMap<TopicPartition, Partition>, Context<'_>) {
        let Self { partitions, rules, workers, random, effects, .. } = self;
        (partitions, Context { rules, workers, random, effects, now })
    }
}

fn not_served() -> Error {
    Error::new(ErrorCode::NotLeader, "this broker does not serve the partition; try again")
}
