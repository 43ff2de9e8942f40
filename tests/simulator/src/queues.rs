//! Runs the real dispatcher of a queue on the leaders of the main topic, and judges what its workers get.
//!
//! | module | job |
//! |---|---|
//! | `plan` | the settings of a run |
//! | `server`, `inbox` | a broker's shell around the dispatcher, and its inputs |
//! | `producers` | writes jobs, and seeks |
//! | `workers` | works on jobs, and fails in every way |
//! | `transacting`, `outputs` | accepts jobs inside transactions, and counts their outputs |
//! | `operator` | pauses, changes single jobs, and sends dead letters back |
//! | `connections` | carries messages between workers and servers |
//! | `judge` | judges deliveries and answers by what workers can see |
//! | `ledger` | follows the committed entries, and asks why each record is finished |
//!
//! The second topic takes the dead letters and the outputs.

mod connections;
pub(crate) mod inbox;
mod judge;
mod ledger;
mod operator;
mod outputs;
pub(crate) mod plan;
mod producers;
mod server;
mod transacting;
mod workers;

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_protocol::Offset;
use flowstone_queues::{Generation, Rules, WorkerId};

use self::connections::Connection;
use self::judge::Judge;
use self::ledger::Ledger;
pub(crate) use self::ledger::{QUEUE, state_in, value_of};
use self::outputs::Outputs;
use self::plan::QueuePlan;
use self::workers::Worker;
use crate::World;
use crate::invariants::Held;
use crate::network::Weather;
use crate::plan::{Fault, Plan};

/// Time in which the workers must finish all records once the faults have ended.
const DRAINED_WITHIN: Duration = Duration::from_secs(60);

/// All that a run knows about its queue, apart from the servers.
#[derive(Default)]
pub(crate) struct Queueing {
    /// The start offset of each partition for each seek. The first seek has generation 2.
    seeks: Vec<Vec<Offset>>,
    workers: Vec<Worker>,
    connections: BTreeMap<WorkerId, Connection>,
    judge: Judge,
    ledger: Ledger,
    pub(crate) outputs: Outputs,
    is_paused: bool,
}

impl Queueing {
    fn generation(&self) -> Generation {
        Generation(self.seeks.len() as u64 + 1)
    }

    /// Returns where a generation begins in a partition.
    fn start(&self, generation: Generation, partition: usize) -> Offset {
        generation.0.checked_sub(2).map_or(Offset::ZERO, |seek| self.seeks[seek as usize][partition])
    }
}

impl Plan {
    /// Derives random settings from a seed, for a short run with a queue.
    pub fn with_queue(seed: u64) -> Self {
        let (mut plan, mut random) = (Self::with_features(seed, false, false), Random::for_purpose(seed, 45));
        let is_calm = random.one_in(10);
        let may_lose_entries = !is_calm && plan.archive.is_none() && random.one_in(8);
        let rules = Rules {
            lock: Duration::from_millis([400, 700][random.index(2)]),
            deliveries_max: if is_calm { 4 } else { random.within(1, 5) as u32 },
            locks_max: [6, 100][random.index(2)],
            backoff: Duration::from_millis([0, 0, 40][random.index(3)]),
            is_ordered: random.one_in(2),
            has_dead_letters: !random.one_in(3),
            // A run ends when every job is finished.
            drops_failed: true,
            is_paused: false,
            delivers_erasures: false,
            has_other_leaders: false,
        };
        let may_transact = !random.one_in(8) && !is_calm && !may_lose_entries;
        let mut queue = QueuePlan {
            rules: Rules { has_other_leaders: random.one_in(4), ..rules },
            workers: 2 + random.index(2),
            kafka_permille: [0, 300, 700][random.index(3)],
            has_transactions: !may_lose_entries && random.one_in(2),
            accepts_in_transactions: false,
            has_operator: !is_calm && !may_lose_entries && random.one_in(3),
            has_seeks: !may_lose_entries && random.one_in(3),
            has_poison: is_calm || random.one_in(4),
            is_calm,
            may_lose_entries,
            is_compacted: !may_lose_entries && plan.archive.is_none() && random.one_in(6),
            has_control_offsets: random.one_in(3),
        };
        if may_transact && random.one_in(3) {
            // After a seek, a job can be accepted although it has a dead letter. Sending that back repeats its output.
            (queue.accepts_in_transactions, queue.kafka_permille) = (true, 0);
            queue.has_seeks &= !queue.has_operator;
        }
        plan.groups = 1 + usize::from(queue.rules.has_other_leaders);
        plan.plain_groups = (queue.rules.has_dead_letters || queue.accepts_in_transactions).into();
        plan.faulty_for = Duration::from_secs(2 + random.below(2));
        let has_delays = random.one_in(2);
        plan.faults.retain(|fault| *fault != Fault::LoseMajority && !(has_delays && *fault == Fault::ClockJump));
        // Only a transfer is quick enough for a lock to outlive its leader.
        plan.faults.extend(vec![Fault::Transfer; 1 + plan.faults.len() / 3]);
        if may_lose_entries {
            plan.faults = vec![Fault::LoseRecords, Fault::LoseRecords, Fault::KillMany, Fault::Transfer, Fault::Trim];
            (plan.relaxed, plan.fault_gap) = (random.one_in(2), Duration::from_millis(400));
        }
        if is_calm {
            (plan.faults, plan.weather) = (Vec::new(), Weather::CALM);
        }
        plan.queue = Some(queue);
        plan
    }
}

impl World {
    fn queue_plan(&self) -> &QueuePlan {
        self.plan.queue.as_ref().expect("the run has a queue")
    }

    pub(crate) fn start_queue_clients(&mut self) {
        if self.plan.queue.is_some() {
            self.start_job_producers();
            self.start_workers();
            if self.queue_plan().has_operator {
                self.start_queue_operator();
            }
        }
    }

    /// Cuts a replica of a partition off, and a little later destroys all others.
    pub(crate) fn lose_entries(&mut self, group: usize) {
        let Some(survivor) = self.groups[group].wanted.last().map(|place| place.broker) else { return };
        self.sever(&[survivor], true);
        let after = self.random.millis(100, 800);
        self.later(after, move |world| {
            world.lose_majority(group);
            world.sever(&[survivor], false);
        });
    }

    /// Waits until the workers have finished every record. The producers must have ended.
    pub(crate) fn finish_queue(&mut self) {
        let until = self.now + DRAINED_WITHIN;
        while let Some(unfinished) = self.unfinished_jobs().filter(|_| self.broken().is_none()) {
            if self.now >= until {
                return self.fail(&format!("queue: stuck: {unfinished}"));
            }
            self.run_for(Duration::from_millis(50));
        }
        while self.has_undecided_outputs() && self.now < until && self.broken().is_none() {
            self.run_for(Duration::from_millis(50));
        }
        if self.broken().is_none() {
            self.require(self.judge_outputs());
        }
    }

    /// Ends the run if a guarantee of the queue does not hold.
    fn require(&mut self, held: Held) {
        if let Err(what) = held {
            self.fail(&format!("queue: {what}"));
        }
    }
}
