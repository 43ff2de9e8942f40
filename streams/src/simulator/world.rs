//! One run: input and faults in random order, then calm until time has passed all windows, then the verdict.

use std::collections::BTreeSet;
use std::sync::Arc;

use flowstone_client::Partitioner;
use flowstone_client::placement::KeyPartitioner;
use flowstone_random::Random;

use super::Fault;
use super::cluster::Cluster;
use super::judge::judge;
use super::member::{Around, Member};
use super::program::{Calls, DISORDER_MAX, GRID, Program, SERIAL_BITS, Step};
use crate::engine::{OwnedRecord, Task, tag};
use crate::layout::{Existing, Layout};
use crate::locked;

const BEGINNING: i64 = 1_000_000;
/// Time in which the results of any chain of steps are out.
const ALL_WINDOWS: i64 = 600_000;
/// Most rounds that an app may need to come to rest, once the faults have ended. Three joins on one key give
/// thousands of results, of which an async step may take only one in each round.
const CALM_ROUNDS_MAX: usize = 20_000;

struct World<'a> {
    program: &'a Program,
    around: Around,
    members: Vec<Member>,
    /// For each member: the turn until which it sleeps.
    wakes_at: Vec<usize>,
    calls: Calls,
    /// The open transaction of the input's producer.
    producing: Option<usize>,
    /// The times of the records, if a pattern needs them to differ.
    times: BTreeSet<i64>,
    last_serial: u64,
}

/// Runs a seed. Returns the next random number after the run, which depends on all that has happened.
pub(super) fn run(seed: u64) -> Result<u64, Fault> {
    let mut random = Random::from_seed(seed);
    let program = Program::choose(&mut random);
    let run = || {
        let mut world = World::new(&program, random)?;
        world.storm()?;
        world.calm()?;
        world.verdict().map(|()| world.around.random.bits())
    };
    run().map_err(|fault| format!("{fault}\n{program:?}").into())
}

impl<'a> World<'a> {
    fn new(program: &'a Program, mut random: Random) -> Result<Self, Fault> {
        let calls = Calls::default();
        let existing =
            Existing { id: String::new(), partitions: program.partitions, partitioner: KeyPartitioner::Murmur2 };
        let sources = program.sources().iter().map(|topic| (topic.to_string(), existing.clone()));
        let layout = Arc::new(Layout::new(Arc::new(program.app(&calls).into_plan()?), sources.collect(), 0)?);
        let mut cluster = Cluster::new(&layout);
        let sources = program.sources().iter().map(|topic| (*topic, program.partitions));
        for (topic, partitions) in sources.chain(layout.plan.topics_written().map(|topic| (topic, 1))) {
            cluster.create(topic, partitions);
        }
        let members = (0..random.one_of(&[1, 2, 2, 3])).map(|id| Member::new(id, Arc::default(), &mut random));
        let members: Vec<_> = members.collect();
        cluster.assignments.iter_mut().for_each(|assignment| assignment.target = random.index(members.len()));
        let is_traced = std::env::var_os("STREAMS_TRACE").is_some();
        let around = Around { layout, cluster, random, now: BEGINNING, is_calm: false, is_traced };
        let (wakes_at, times) = (vec![0; members.len()], BTreeSet::new());
        Ok(Self { program, around, members, wakes_at, calls, producing: None, times, last_serial: 0 })
    }

    fn storm(&mut self) -> Result<(), Fault> {
        let random = &mut self.around.random;
        let (turns, fault_every) = (random.one_of(&[40, 80, 120]), random.one_of(&[3, 6, 12]));
        let (disorder, markers_late) = (random.one_of(&[0, 500, DISORDER_MAX - GRID]), random.one_of(&[4, 16, 64]));
        let turn_time_max = random.one_of(&[50, 200, 200]);
        for turn in 0..turns {
            let random = &mut self.around.random;
            self.around.now +=
                if random.one_in(60) { 2 * DISORDER_MAX } else { random.within(0, turn_time_max) as i64 };
            if random.one_in(3) {
                self.produce(disorder);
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

    /// Writes a few records to the sources. Their transaction may stay open, and may be aborted.
    fn produce(&mut self, disorder: i64) {
        let (program, Around { cluster, random, now, .. }) = (self.program, &mut self.around);
        let transaction = *self.producing.get_or_insert_with(|| cluster.begin());
        let needs_own_times = program.steps.iter().any(|step| matches!(step, Step::Detect { .. }));
        for _ in 0..random.within(1, 3) {
            let mut time = (*now - random.within(0, disorder as u64) as i64) / GRID * GRID;
            while needs_own_times && !self.times.insert(time) {
                time += 1;
            }
            self.last_serial += 1;
            let key = (random.index(program.keys as usize) as u32).to_be_bytes();
            let value = (((time as u64) << SERIAL_BITS) | self.last_serial).to_be_bytes();
            let is_tombstone = matches!(program.steps[..], [Step::Tables]) && random.one_in(3);
            let record = OwnedRecord {
                timestamp: if program.has_event_time { *now } else { time },
                key: Some(key.to_vec()),
                value: (!is_tombstone).then(|| value.to_vec()),
                ..OwnedRecord::default()
            };
            let partition = Partitioner::partition_for_key(&key, program.partitions);
            cluster.send(transaction, cluster.log_of(random.one_of(program.sources()), partition), record);
        }
        if !random.one_in(4) {
            cluster.end(transaction, !random.one_in(10));
            self.producing = None;
        }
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
                cluster.assignments[number].standby = Some(id).filter(|_| !random.one_in(4));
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
                self.members[id] = Member::new(id, disk, random);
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

    fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.members.iter().flat_map(Member::tasks)
    }

    /// Lets the app process its input. Then lets all partitions be quiet for long, and the app come to rest again.
    fn calm(&mut self) -> Result<(), Fault> {
        self.around.is_calm = true;
        self.around.trace(format_args!("the faults end"));
        for transaction in self.around.cluster.open.clone() {
            self.around.cluster.end(transaction, Some(transaction) == self.producing);
        }
        self.come_to_rest()?;
        self.around.now += ALL_WINDOWS;
        // The first question gets its answer with the second. A task ignores an answer while it waits for async calls.
        for _ in 0..2 {
            self.round(true)?;
            self.come_to_rest()?;
        }
        Ok(())
    }

    fn come_to_rest(&mut self) -> Result<(), Fault> {
        for round in 0..CALM_ROUNDS_MAX {
            if !self.round(false)? && self.tasks().count() == self.around.layout.tasks().count() {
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

    fn verdict(&self) -> Result<(), Fault> {
        judge(self.program, &self.around.cluster, self.tasks().map(Task::late).sum())?;
        let is_timed = |operator: usize| !self.around.layout.plan.operators[operator].clocks.is_empty();
        for changelog in self.tasks().flat_map(Task::changelogs).filter(|it| is_timed(it.operator)) {
            let mut left = None;
            changelog.local().scan(&[tag::COMMITS + 1], &[tag::PROGRESS], &mut |key, _| {
                left = Some(key.to_vec());
                false
            })?;
            if let Some(key) = left {
                return Err(format!("after all windows, `{}` still has the key {key:?}", changelog.topic).into());
            }
        }
        Ok(())
    }
}
