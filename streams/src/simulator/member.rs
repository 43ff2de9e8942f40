//! A model of a process with one worker. It calls tasks and changelogs in the order of `runtime::worker`, but can be
//! stopped between any two calls to the cluster.

mod committing;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Waker};

use super::Fault;
use super::cluster::{Cluster, Lease, LogId, MemberId};
use super::disk::Disk;
use crate::engine::{
    CacheBudget, Changelog, Code, Extent, GroupPosition, InputStart, Ledger, OwnedRecord, Start, Task, Urgency, tag,
};
use crate::error::ErrorKind;
use crate::layout::{Layout, TaskId};
use crate::plan::tasks_topic;
use crate::store::Stores;

use committing::Committing;
use flowstone_basics::random::Random;

/// What surrounds the members.
pub(super) struct Around {
    pub(super) layout: Arc<Layout>,
    pub(super) code: Arc<Code>,
    pub(super) cluster: Cluster,
    pub(super) random: Random,
    pub(super) now: i64,
    /// Whether faults have ended, and members do all that they can at once.
    pub(super) is_calm: bool,
    pub(super) is_traced: bool,
}

impl Around {
    pub(super) fn trace(&self, what: std::fmt::Arguments<'_>) {
        if self.is_traced {
            eprintln!("{} {what}", self.now);
        }
    }

    /// Prints a record that goes into a log. Eight bytes are shown as a number.
    pub(super) fn trace_record(&self, log: LogId, OwnedRecord { timestamp, key, value, headers, .. }: &OwnedRecord) {
        let shown = |bytes: &Option<Vec<u8>>| match bytes.as_deref().map(<[u8; 8]>::try_from) {
            Some(Ok(number)) => u64::from_be_bytes(number).to_string(),
            _ => format!("{bytes:x?}"),
        };
        if self.is_traced {
            let headers: Vec<_> = headers.iter().map(|(name, it)| (String::from_utf8_lossy(name), shown(it))).collect();
            let (log, key, value) = (self.cluster.name_of(log), shown(key), shown(value));
            self.trace(format_args!("  {log} gets {key} = {value} at {timestamp} {headers:?}"));
        }
    }

    /// Returns whether a fault happens that has one chance in `count`.
    fn fails(&mut self, count: u64) -> bool {
        !self.is_calm && self.random.one_in(count)
    }

    fn fetch_size(&mut self) -> i64 {
        if self.is_calm { 1000 } else { self.random.one_of(&[1, 3, 10, 1000, 1000]) }
    }
}

pub(super) struct Member {
    id: MemberId,
    pub(super) disk: Arc<Disk>,
    budget: Arc<CacheBudget>,
    bytes_max: usize,
    /// Milliseconds by which the member's clock is ahead.
    skew: i64,
    slots: BTreeMap<TaskId, Slot>,
    /// By number. A lease may be lost without the member knowing it.
    leases: BTreeMap<i32, Lease>,
    /// The group's positions, as far as the member knows them.
    positions: BTreeMap<LogId, GroupPosition>,
    /// Extents on their way to the member, with the time of the question.
    answer: Option<(BTreeMap<LogId, Extent>, i64)>,
    committing: Option<Committing>,
}

struct Slot {
    /// `None` for a standby.
    lease: Option<Lease>,
    inputs: Vec<LogId>,
    changelogs: Vec<LogId>,
    phase: Phase,
}

enum Phase {
    Following(Vec<Changelog>, Lookup),
    /// The task, and the offset from which each input is fetched.
    Running(Box<Task>, Vec<i64>),
}

/// What an owner has looked up so far. Each part comes at a moment of its own.
#[derive(Default)]
struct Lookup {
    /// The ends of the changelogs, and the inputs.
    extents: Option<(Vec<i64>, Vec<InputStart>)>,
    ledger_end: Option<i64>,
    ledger: Option<Ledger>,
}

impl Phase {
    fn into_changelogs(self) -> Vec<Changelog> {
        match self {
            Self::Following(changelogs, _) => changelogs,
            Self::Running(task, _) => task.into_changelogs(),
        }
    }
}

impl Slot {
    fn task(&mut self) -> Option<&mut Task> {
        match &mut self.phase {
            Phase::Running(task, _) => Some(task),
            Phase::Following(..) => None,
        }
    }

    fn is_held(&self, cluster: &Cluster) -> bool {
        self.lease.is_some_and(|lease| cluster.is_held(lease))
    }

    /// Checks that the local stores of a running owner are equal to their changelogs.
    fn check_stores(&self, cluster: &Cluster, when: &str) -> Result<(), Fault> {
        let (Phase::Running(task, _), true) = (&self.phase, self.is_held(cluster)) else { return Ok(()) };
        for (changelog, log) in task.changelogs().iter().zip(&self.changelogs) {
            let (mut truth, mut is_equal) = (cluster.logs[*log].truth.iter().flatten(), true);
            changelog.local().scan(&[], &[tag::POSITION], &mut |key, value| {
                is_equal = truth.next().is_some_and(|wanted| wanted.0 == key && wanted.1 == value);
                is_equal
            })?;
            if !is_equal || truth.next().is_some() {
                return Err(format!("{when}, a local store differs from `{}`", changelog.topic).into());
            }
        }
        Ok(())
    }
}

impl Member {
    pub(super) fn new(id: MemberId, disk: Arc<Disk>, skew_max: u64, random: &mut Random) -> Self {
        let (budget, bytes_max) = (random.one_of(&[0, 2000, 1 << 20]), random.one_of(&[300, 2000, 1 << 20, 1 << 20]));
        let (slots, leases, positions) = Default::default();
        let (budget, skew) = (CacheBudget::new(budget), random.within(0, 2 * skew_max) as i64 - skew_max as i64);
        Self { id, disk, budget, bytes_max, skew, slots, leases, positions, answer: None, committing: None }
    }

    /// Returns the time of the member's own clock.
    fn now(&self, around: &Around) -> i64 {
        around.now + self.skew
    }

    pub(super) fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.slots.values().filter_map(|slot| match &slot.phase {
            Phase::Running(task, _) => Some(&**task),
            Phase::Following(..) => None,
        })
    }

    /// Takes one turn of the worker's loop, and returns whether anything has happened. With `asks`, the worker may ask
    /// for the extents of its inputs.
    pub(super) fn act(&mut self, around: &mut Around, asks: bool) -> Result<bool, Fault> {
        if self.committing.is_some() {
            return self.go_on_committing(around).map(|()| true);
        }
        let mut has_acted = false;
        if around.is_calm || around.random.one_in(2) {
            has_acted |= self.obey(around)?;
        }
        if self.committing.is_none() {
            if asks && (around.is_calm || around.random.one_in(3)) {
                self.learn_extents(around);
            }
            for id in self.slots.keys().copied().collect::<Vec<_>>() {
                if !around.fails(8) {
                    has_acted |= self.restore(around, id)? | self.run(around, id)?;
                }
            }
            let urgency = self.tasks().map(|task| task.urgency(self.now(around))).max().unwrap_or(Urgency::Nothing);
            has_acted |= urgency != Urgency::Nothing;
            if urgency == Urgency::Soon && !around.fails(2) || urgency == Urgency::Sometime && around.is_calm {
                self.begin_commit();
            }
        }
        self.go_on_committing(around)?;
        Ok(has_acted)
    }

    /// Takes and gives up tasks as the group says. Returns whether anything has changed.
    fn obey(&mut self, around: &mut Around) -> Result<bool, Fault> {
        let (layout, now, mut has_changed) = (around.layout.clone(), self.now(around), false);
        for number in 0..layout.numbers() {
            let (cluster, ids) = (&mut around.cluster, || layout.tasks().filter(|id| id.number == number));
            let assignment = &cluster.assignments[number as usize];
            let (is_target, is_standby) = (assignment.target == self.id, assignment.standby == Some(self.id));
            if let Some(&lease) = self.leases.get(&number).filter(|it| !is_target || !cluster.is_held(**it)) {
                let has_changes = self.tasks().any(|task| task.urgency(now) != Urgency::Nothing);
                if cluster.is_held(lease) && has_changes {
                    self.begin_commit();
                    return Ok(true);
                }
                cluster.release(lease);
                self.leases.remove(&number);
            }
            if let Some(lease) = cluster.grant(self.id, number) {
                self.leases.insert(number, lease);
                for log in ids().flat_map(|id| layout.input_topics(id.stage)).map(|it| cluster.log_of(it, number)) {
                    self.positions.insert(log, GroupPosition { cursor: cluster.position(log), is_current: true });
                }
            }
            let lease = self.leases.get(&number).copied();
            let wanted = (lease.is_some() || is_standby).then_some(lease);
            for id in ids() {
                if self.slots.get(&id).map(|slot| slot.lease) != wanted {
                    around.trace(format_args!("member {}: {id:?} is ordered as {wanted:?}", self.id));
                    self.order(around, id, wanted)?;
                    has_changed = true;
                }
            }
        }
        Ok(has_changed)
    }

    /// Follows a task, with or without a lease, or drops it.
    fn order(&mut self, around: &Around, id: TaskId, wanted: Option<Option<Lease>>) -> Result<(), Fault> {
        let (layout, stores): (_, Arc<dyn Stores>) = (&around.layout, self.disk.clone());
        let open = |store| Changelog::open(layout, &stores, store, id.number);
        let mut changelogs = match self.slots.remove(&id) {
            Some(slot) => slot.phase.into_changelogs(),
            None => layout.stores(id.stage).map(open).collect::<Result<_, _>>()?,
        };
        let Some(lease) = wanted else { return Ok(changelogs.iter_mut().try_for_each(Changelog::flush)?) };
        let log_of = |topic: &str| around.cluster.log_of(topic, id.number);
        let slot = Slot {
            lease,
            inputs: layout.input_topics(id.stage).map(log_of).collect(),
            changelogs: changelogs.iter().map(|changelog| log_of(&changelog.topic)).collect(),
            phase: Phase::Following(changelogs, Lookup::default()),
        };
        self.slots.insert(id, slot);
        Ok(())
    }

    /// Drops what a task has not committed, and restores it.
    fn restart(&mut self, around: &Around, id: TaskId) -> Result<(), Fault> {
        self.order(around, id, Some(self.slots[&id].lease))
    }

    /// Passes the last answer to the tasks, and asks again.
    fn learn_extents(&mut self, around: &Around) {
        let inputs = self.slots.values().flat_map(|slot| &slot.inputs);
        let extents = inputs.map(|log| (*log, around.cluster.logs[*log].extent())).collect();
        let now = self.now(around);
        let Some((extents, asked_at)) = self.answer.replace((extents, now)) else { return };
        for Slot { inputs, phase, .. } in self.slots.values_mut() {
            let Phase::Running(task, _) = phase else { continue };
            for (index, extent) in inputs.iter().enumerate().filter_map(|(at, log)| Some((at, extents.get(log)?))) {
                task.know_extent(index, *extent, asked_at);
            }
        }
    }

    /// Follows a task's changelogs, and starts it if it can. Returns whether anything has happened.
    fn restore(&mut self, around: &mut Around, id: TaskId) -> Result<bool, Fault> {
        let Some(Slot { lease, inputs, changelogs: logs, phase: Phase::Following(changelogs, lookup) }) =
            self.slots.get_mut(&id)
        else {
            return Ok(false);
        };
        let mut has_read = false;
        for (changelog, log) in changelogs.iter_mut().zip(&*logs) {
            let size = around.fetch_size();
            if let Some(fetch) = around.cluster.logs[*log].fetch(changelog.position().offset, size) {
                let followed = changelog.follow(&fetch)?;
                let (topic, offset) = (&changelog.topic, changelog.position().offset);
                around.trace(format_args!("member {}: {id:?} follows {topic} to {offset}: {followed:?}", self.id));
                has_read = true;
            }
            if around.fails(4) {
                changelog.flush()?;
            }
        }
        if lease.is_none() {
            return Ok(has_read);
        }
        if lookup.extents.is_none() && !around.fails(5) {
            let extent = |log: &LogId| around.cluster.logs[*log].extent();
            let inputs = inputs.iter().map(|log| InputStart { group: self.positions[log], extent: extent(log) });
            lookup.extents = Some((logs.iter().map(|log| extent(log).end).collect(), inputs.collect()));
        }
        if lookup.ledger.is_none() && !around.fails(5) {
            let log = &around.cluster.logs[around.cluster.log_of(&tasks_topic(&around.layout.plan.name), id.number)];
            let end = *lookup.ledger_end.get_or_insert(log.extent().end);
            if log.extent().stable_end >= end {
                lookup.ledger = Some(Ledger::of(log.records(0, end).map(OwnedRecord::raw))?);
            }
        }
        let has_all = |ends: &[i64]| changelogs.iter().zip(ends).all(|(it, end)| it.position().offset >= *end);
        if lookup.ledger.is_some()
            && let Some((_, inputs)) = lookup.extents.take_if(|(ends, _)| has_all(ends))
            && let Some(ledger) = lookup.ledger.take()
        {
            let changelogs = std::mem::take(changelogs);
            self.start(around, id, changelogs, &Start { ledger, inputs })?;
        }
        Ok(true)
    }

    fn start(&mut self, around: &Around, id: TaskId, changelogs: Vec<Changelog>, start: &Start) -> Result<(), Fault> {
        let now = self.now(around);
        let slot = self.slots.get_mut(&id).expect("a task that is restored");
        match Task::start(&around.layout, &around.code, id, changelogs, start, &self.budget, now) {
            Ok(task) => {
                let positions: Vec<_> = task.inputs().iter().map(|input| input.position().offset).collect();
                around.trace(format_args!("member {}: {id:?} starts at {positions:?}", self.id));
                slot.phase = Phase::Running(Box::new(task), positions);
                slot.check_stores(&around.cluster, "after a restore")
            }
            // What was looked up after the loss of the lease may be the next owner's.
            Err(error) if error.kind() == ErrorKind::Positions && !slot.is_held(&around.cluster) => {
                self.slots.remove(&id);
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Fetches for a running task, and gives it a turn. Returns whether anything has happened.
    fn run(&mut self, around: &mut Around, id: TaskId) -> Result<bool, Fault> {
        let now = self.now(around);
        let Some(slot) = self.slots.get_mut(&id) else { return Ok(false) };
        let (is_held, mut has_acted) = (slot.is_held(&around.cluster), false);
        let Phase::Running(task, fetched) = &mut slot.phase else { return Ok(false) };
        for (index, (log, from)) in slot.inputs.iter().zip(fetched).enumerate() {
            let (size, is_slow) = (around.fetch_size(), around.fails(4));
            let log = &mut around.cluster.logs[*log];
            if *from < log.start {
                return match is_held {
                    true => Err(format!("offset {from} of an input of {id:?} was trimmed before it was read").into()),
                    false => self.restart(around, id).map(|()| true),
                };
            }
            if !is_slow && let Some(fetch) = log.fetch(*from, size) {
                (*from, has_acted) = (fetch.next.offset, true);
                task.feed(index, fetch, now);
            }
            let layout = &around.layout;
            if layout.plan.inputs[layout.stages[id.stage].inputs[index]].is_shuffle() {
                log.start = log.start.max(task.inputs()[index].committed().offset);
            }
        }
        loop {
            let bytes_max = if around.is_calm { usize::MAX } else { self.bytes_max };
            let has_worked = task.run(now, bytes_max, &mut Context::from_waker(Waker::noop()))?;
            has_acted |= has_worked;
            if !has_worked || around.fails(3) {
                return Ok(has_acted);
            }
        }
    }
}
