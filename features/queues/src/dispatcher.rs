//! [`Dispatcher`]: one queue in all partitions that a broker leads.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_deliveries::{Fate, Loaded, QueueId};
use flowstone_protocol::{Error, ErrorCode, Offset, TopicPartition};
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

/// Records of one partition that must come alone, and for which no worker is free.
struct Unplaced {
    tp: TopicPartition,
    company: Company,
    /// The waiting worker that will be free first.
    next_free: Option<WorkerId>,
}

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
        let slot = Slot { tp, load: self.loads };
        let queue = self.queue;
        let memory = self.budget.share();
        let (partitions, mut context) = self.split(now);
        partitions.insert(tp, Partition::new(queue, slot, loaded, start, memory, &mut context));
        slot
    }

    /// Leaves the dead letters that were due at the load unwritten until the next one. In a standby, the source writes
    /// them. Call it before the next poll.
    pub fn hold_letters(&mut self, slot: Slot, now: Now) {
        self.with(slot, now, |partition, _| partition.hold_letters());
    }

    /// Finishes the records below `end`, because the queue has the same jobs in another topic. Call it after the load,
    /// before the next poll.
    pub fn skip_duplicates(&mut self, slot: Slot, end: Offset, now: Now) {
        self.with(slot, now, |partition, context| partition.skip_duplicates(end, context));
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
        if kind == WorkerKind::Kafka && self.rules.has_other_leaders {
            self.new_sessions.push(worker);
        }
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
        let was_revoking = self.workers.change(worker, |worker| std::mem::replace(&mut worker.revokes, true));
        if was_revoking == Some(false) {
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
            self.reserved = None;
            self.reserved_until = None;
        } else {
            // The records with the strictest company go first, or other ones would keep every worker busy.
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
        let unplaced = self.lock_alone(now);
        let next_free = || unplaced.iter().filter_map(|records| records.next_free);
        self.reserved =
            self.reserved.filter(|id| self.stays_reserved(*id, &unplaced, now)).or_else(|| next_free().next());

        // A worker also becomes free when its jobs have run for long, and no event reports that.
        let awaited = next_free().chain(self.reserved).filter_map(|id| self.workers.get(id));
        let free_times = awaited.map(|worker| worker.free_at(Company::Alone));
        self.reserved_until = free_times.filter(|at| *at > now.monotonic).min();
    }

    /// Locks one record that must come alone for each worker that is free. Returns where such records remain.
    fn lock_alone(&mut self, now: Now) -> Vec<Unplaced> {
        let has_reserved = self.reserved.is_some();
        let (partitions, mut context) = self.split(now);
        let mut unplaced = Vec::new();
        for (&tp, partition) in partitions {
            for company in [Company::Isolated, Company::Alone] {
                while partition.ready(company) > 0 {
                    let next_free = context.workers.next_free(tp, company, now.monotonic);
                    // `has_ready` may begin a read, which is wasted if no worker could take the record.
                    let has_taker = next_free.is_some() || has_reserved;
                    if !has_taker || !partition.has_ready(company, &mut context) {
                        break;
                    }
                    let free = next_free.filter(|id| {
                        context.workers.get(*id).is_some_and(|worker| worker.free_at(company) <= now.monotonic)
                    });
                    let is_locked = free.is_some_and(|id| partition.lock_suspects(id, company, 1, &mut context));
                    if !is_locked {
                        unplaced.push(Unplaced { tp, company, next_free });
                        break;
                    }
                }
            }
        }
        unplaced
    }

    /// Returns whether the reserved worker is still likely to take one of the `unplaced` records.
    fn stays_reserved(&self, id: WorkerId, unplaced: &[Unplaced], now: Now) -> bool {
        let Some(worker) = self.workers.get(id) else { return false };
        let may_take = |records: &Unplaced| {
            // A busy worker stays reserved even without credit. A free one without credit may never ask again.
            let is_busy = worker.free_at(records.company) > now.monotonic;
            worker.reaches(records.tp) && (is_busy || worker.wants_records())
        };
        !worker.is_silent && worker.alone == 0 && unplaced.iter().any(may_take)
    }

    /// Spreads the records that may come only with few of their kind over the waiting workers.
    fn deal_few(&mut self, now: Now) {
        let reserved = self.reserved;
        let (partitions, mut context) = self.split(now);
        for (tp, partition) in partitions.iter_mut().filter(|(_, partition)| partition.ready(Company::Few) > 0) {
            let line: Vec<_> =
                context.workers.waiting_for(*tp).map(|(id, _)| id).filter(|id| Some(*id) != reserved).collect();
            // Each worker first gets an equal share. Then those with room take what the others could not.
            let equal_share = partition.ready(Company::Few).div_ceil(line.len().max(1));
            for share in [equal_share, usize::MAX] {
                for worker in &line {
                    partition.lock_suspects(*worker, Company::Few, share, &mut context);
                }
            }
        }
    }

    /// Gives records to the workers that want some. Partitions and workers take turns.
    fn deal(&mut self, now: Now) {
        let reserved = self.reserved;
        let served_before = self.served;
        let mut served = served_before;
        let (partitions, mut context) = self.split(now);
        // The turn begins after the partition that has delivered last, and wraps around.
        for is_later in [true, false] {
            for (tp, partition) in partitions.iter_mut().filter(|(tp, _)| (Some(**tp) > served_before) == is_later) {
                while serve_next_worker(partition, reserved, &mut context) {
                    served = Some(*tp);
                }
            }
        }
        self.served = served;
    }

    /// Ends the credit of each revoking worker whose deliveries have all been committed.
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

    /// Runs `change` on the partition of `slot`. Does nothing if the partition was unloaded or loaded again since.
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

/// Gives records of `partition` to the worker that has waited longest. Returns false if that gave it none.
fn serve_next_worker(partition: &mut Partition, reserved: Option<WorkerId>, context: &mut Context<'_>) -> bool {
    let waiting = context.workers.waiting_for(partition.slot().tp);
    let mut line = waiting.filter(|(id, worker)| Some(*id) != reserved && worker.takes_any()).map(|(id, _)| id);
    let Some(worker) = line.next() else { return false };
    // A worker with much credit must not take a whole burst while others wait.
    let at_hand = partition.at_hand();
    let others = line.take(at_hand.min(SHARERS_MAX)).count();
    let share = if others == 0 { usize::MAX } else { at_hand.div_ceil(1 + others) };
    partition.lock_for(worker, share, context)
}

fn not_served() -> Error {
    Error::new(ErrorCode::NotLeader, "this broker does not serve the partition; try again")
}
