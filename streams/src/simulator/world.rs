//! A cluster with an app's members: it runs them under faults, or lets them come to rest.

use std::sync::Arc;

use flowstone_basics::random::Random;
use flowstone_client::placement::KeyPartitioner;

use super::Fault;
use super::app::{self, Calls};
use super::cluster::Cluster;
use super::log::TransactionId;
use super::member::{Around, Member};
use super::producers::Producers;
use super::program::{DISORDER_MAX, Program};
use crate::engine::Task;
use crate::layout::{Existing, Layout};
use crate::locked;

const BEGINNING: i64 = 1_000_000;
/// Most rounds that an app may need to come to rest, once the faults have ended. Three joins on one key give
/// thousands of results, of which an async step may take only one in each round.
const CALM_ROUNDS_MAX: usize = 20_000;

pub(super) struct World<'a> {
    program: &'a Program,
    pub(super) around: Around,
    members: Vec<Member>,
    /// For each member: the turn until which it sleeps.
    wakes_at: Vec<usize>,
    /// Most milliseconds by which the clock of a new member is wrong.
    skew_max: u64,
    calls: Calls,
}

impl<'a> World<'a> {
    pub(super) fn new(program: &'a Program, mut random: Random) -> Result<Self, Fault> {
        let members = random.one_of(&[1, 2, 2, 3]);
        Self::with(program, random, members)
    }

    fn with(program: &'a Program, mut random: Random, members: usize) -> Result<Self, Fault> {
        let calls = Calls::default();
        let (plan, code) = app::build(program, &calls).into_plan()?;
        let existing =
            Existing { id: String::new(), partitions: program.partitions, partitioner: KeyPartitioner::Murmur2 };
        let topics = program.sources().into_iter().map(|topic| (topic.to_owned(), existing.clone()));
        let layout = Arc::new(Layout::new(Arc::new(plan), topics.collect(), 0)?);
        let mut cluster = Cluster::new(&layout);
        let sources = program.sources().into_iter().map(|topic| (topic, program.partitions));
        for (topic, partitions) in sources.chain(layout.plan.topics_written().map(|topic| (topic, 1))) {
            cluster.create(topic, partitions);
        }
        let skew_max = random.one_of(&[0, 500, 5000]);
        let members: Vec<_> = (0..members).map(|id| Member::new(id, Arc::default(), skew_max, &mut random)).collect();
        cluster.assignments.iter_mut().for_each(|assignment| assignment.target = random.index(members.len()));
        let is_traced = std::env::var_os("STREAMS_TRACE").is_some();
        let around =
            Around { layout, code: Arc::new(code), cluster, random, now: BEGINNING, is_calm: false, is_traced };
        Ok(Self { program, around, wakes_at: Vec::new(), members, skew_max, calls })
    }

    /// Returns a world in which the same app has not begun, and its sources have the committed records of this one.
    pub(super) fn replay(&mut self) -> Result<Self, Fault> {
        let random = Random::from_seed(self.around.random.bits());
        let mut replay = Self::with(self.program, random, 1)?;
        let (cluster, partitions) = (&mut replay.around.cluster, 0..self.program.partitions);
        let transaction = cluster.begin();
        for source in self.program.sources() {
            for partition in partitions.clone() {
                for record in self.around.cluster.committed(source, partition) {
                    cluster.send(transaction, cluster.log_of(source, partition), record.clone());
                }
            }
        }
        cluster.end(transaction, true);
        replay.around.now = self.around.now;
        replay.around.trace(format_args!("the replay begins"));
        Ok(replay)
    }

    /// Mixes input, faults and the members' work, for one of these numbers of turns.
    pub(super) fn storm(&mut self, producers: &mut Producers<'_>, turns: &[usize]) -> Result<(), Fault> {
        (self.around.is_calm, self.wakes_at) = (false, vec![0; self.members.len()]);
        let random = &mut self.around.random;
        // Corrections need partitions that are found quiet, and results that are committed in the meantime.
        let fault_every = random.one_of(&[4, 12, 40]);
        let leap_every = random.one_of(&[20, 60]);
        let (markers_late, turn_time_max) = (random.one_of(&[4, 16, 64]), random.one_of(&[50, 200, 200]));
        for turn in 0..random.one_of(turns) {
            let random = &mut self.around.random;
            self.around.now +=
                if random.one_in(leap_every) { 2 * DISORDER_MAX } else { random.within(0, turn_time_max) as i64 };
            if random.one_in(3) {
                producers.produce(&mut self.around);
            }
            if self.around.random.one_in(fault_every) {
                self.fault(turn);
            }
            let Around { cluster, random, .. } = &mut self.around;
            while !random.one_in(markers_late) && cluster.deliver_marker(random) {}
            if random.one_in(3) {
                cluster.compact(random);
            }
            while !self.around.random.one_in(8) && self.finish_call() {}
            for (member, _) in self.members.iter_mut().zip(&self.wakes_at).filter(|(_, at)| **at <= turn) {
                member.act(&mut self.around, true)?;
            }
        }
        Ok(())
    }

    fn fault(&mut self, turn: usize) {
        let Around { cluster, random, .. } = &mut self.around;
        let [id, other] = [(); 2].map(|()| random.index(self.members.len()));
        let number = random.index(cluster.assignments.len());
        let what = match random.index(12) {
            0 | 1 => {
                cluster.assignments[number].target = id;
                "is to get tasks"
            }
            2 | 3 => {
                cluster.assignments[number].standby = (!random.one_in(4)).then_some(id);
                "may become a standby"
            }
            4 => {
                self.wakes_at[id] = turn + random.index(10);
                "sleeps"
            }
            5 | 6 => {
                self.wakes_at[id] = turn + random.index(30);
                cluster.expel(id, other);
                "sleeps past its session"
            }
            7..=9 => {
                let disk = if random.one_in(4) { Arc::default() } else { self.members[id].disk.clone() };
                if !random.one_in(3) {
                    disk.lose_power(random);
                }
                self.members[id] = Member::new(id, disk, self.skew_max, random);
                self.wakes_at[id] = turn + random.one_of(&[0, 0, 5, 20]);
                cluster.expel(id, other);
                "dies"
            }
            _ => {
                if let Some(transaction) = random.take(&mut cluster.open) {
                    cluster.end(transaction, false);
                }
                "may find that its transaction has timed out"
            }
        };
        self.around.trace(format_args!("member {id} {what}"));
    }

    /// Completes any async call. Returns false if none is under way.
    fn finish_call(&mut self) -> bool {
        let Some((answer, result)) = self.around.random.take(&mut locked(&self.calls)) else { return false };
        // The call's task may be gone.
        let _ = answer.send(result);
        true
    }

    pub(super) fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.members.iter().flat_map(Member::tasks)
    }

    /// Ends the faults and all transactions, and lets the app process its input. Only `to_commit` is committed.
    pub(super) fn calm(&mut self, to_commit: Option<TransactionId>) -> Result<(), Fault> {
        self.around.is_calm = true;
        self.around.trace(format_args!("the faults end"));
        for transaction in self.around.cluster.open.clone() {
            self.around.cluster.end(transaction, Some(transaction) == to_commit);
        }
        self.come_to_rest()
    }

    /// Lets all partitions be quiet for a time, and the app come to rest again.
    pub(super) fn be_quiet(&mut self, time: i64) -> Result<(), Fault> {
        self.around.now += time;
        // The first question gets its answer with the second. A task ignores an answer while it waits for async calls.
        for _ in 0..2 {
            self.round(true)?;
            self.come_to_rest()?;
        }
        Ok(())
    }

    /// Waits for two rounds without work, because a table learns in the second what its lookup has needed in the first.
    fn come_to_rest(&mut self) -> Result<(), Fault> {
        let mut was_idle = false;
        for round in 0..CALM_ROUNDS_MAX {
            let is_idle = !self.round(false)? && self.tasks().count() == self.around.layout.tasks().count();
            if std::mem::replace(&mut was_idle, is_idle) && is_idle {
                self.around.trace(format_args!("the app is at rest after {round} rounds"));
                return Ok(());
            }
        }
        Err(format!("the app is still busy {CALM_ROUNDS_MAX} rounds after the last fault").into())
    }

    /// Gives everything a turn, and returns whether anything has happened.
    fn round(&mut self, asks: bool) -> Result<bool, Fault> {
        let mut is_busy = false;
        self.around.now += 1000;
        while self.around.cluster.deliver_marker(&mut self.around.random) || self.finish_call() {
            is_busy = true;
        }
        for member in &mut self.members {
            is_busy |= member.act(&mut self.around, asks)?;
        }
        Ok(is_busy)
    }
}
