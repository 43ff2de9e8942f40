//! All tasks of an app, and topics in memory for them.

use std::any::Any;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use flowstone_client::placement::KeyPartitioner;
use flowstone_client::{Cursor, Partitioner};
use tokio::runtime::Runtime;

use crate::engine::catching;
use crate::engine::{
    CacheBudget, Changelog, Code, Commit, Destination, Extent, Fetch, GroupPosition, InputStart, Ledger, Outgoing,
    OwnedRecord, Start, Task, Urgency,
};
use crate::error::{Error, ErrorKind, Result};
use crate::layout::{Existing, Layout, TaskId};
use crate::plan::{Plan, tasks_topic};
use crate::query::Queried;
#[cfg(feature = "registry")]
use crate::registry::Role;
use crate::store::{MemoryStores, Store, Stores};
use crate::timestamp::millis;

/// Most rounds of commits for one call of a test. An app that writes to its own source may never come to rest.
const ROUNDS_MAX: usize = 100_000;
const CACHE_BYTES: usize = 16 << 20;
const CHANGES_BYTES_MAX: usize = 16 << 20;

pub(super) struct World {
    pub(super) layout: Arc<Layout>,
    code: Arc<Code>,
    partitions: i32,
    pub(super) now: i64,
    /// The records of each topic, in the order in which they were written, each with its partition. An offset is an index
    /// in this list, so the offsets of one partition have gaps.
    topics: BTreeMap<String, Vec<(i32, OwnedRecord)>>,
    /// Each task, with the offset up to which each of its inputs has been fed.
    tasks: BTreeMap<TaskId, (Task, Vec<i64>)>,
    /// The results for the program, by commit.
    pub(super) results: Vec<Box<dyn Any + Send>>,
    /// Drives the timers and sockets of async calls; `None` if the app makes none.
    runtime: Option<Runtime>,
}

struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Drop for World {
    fn drop(&mut self) {
        // Waiting for the runtime is not allowed in an async test.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl World {
    pub(super) fn new(plan: Plan, code: Code, partitions: i32) -> Result<Self> {
        let sources = plan.inputs.iter().map(|input| {
            (input.topic.clone(), Existing { id: String::new(), partitions, partitioner: KeyPartitioner::Murmur2 })
        });
        let (topics, has_calls) = (sources.collect(), plan.has_calls);
        let layout = Arc::new(Layout::new(Arc::new(plan), topics, 0)?);
        let runtime =
            has_calls.then(|| tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build());
        let runtime = runtime.transpose().map_err(|error| Error::new(ErrorKind::Setup, error.to_string()))?;
        let mut world = Self {
            layout,
            code: Arc::new(code),
            partitions,
            now: 0,
            topics: BTreeMap::new(),
            tasks: BTreeMap::new(),
            results: Vec::new(),
            runtime,
        };
        world.restart()?;
        Ok(world)
    }

    pub(super) fn plan(&self) -> &Plan {
        &self.layout.plan
    }

    pub(super) fn reads(&self, topic: &str, partition: i32) -> bool {
        (0..self.partitions).contains(&partition) && self.plan().topics_read().any(|read| read == topic)
    }

    pub(super) fn partition_for(&self, key: Option<&[u8]>) -> i32 {
        key.map_or(0, |key| Partitioner::partition_for_key(key, self.partitions))
    }

    pub(super) fn records(&self, topic: &str) -> &[(i32, OwnedRecord)] {
        self.topics.get(topic).map_or(&[], Vec::as_slice)
    }

    pub(super) fn append(&mut self, topic: &str, partition: i32, mut record: OwnedRecord) -> Result<()> {
        record.offset = self.records(topic).len() as i64;
        for index in (0..self.plan().copies.len()).filter(|index| self.plan().copies[*index].topic == topic) {
            let apply = &self.plan().copies[index].apply;
            let applied = catching(self.plan().settings.is_guarded, || {
                #[cfg(feature = "registry")]
                if let Some(wire) = self.plan().catalog.find(&Role::Copy(index)) {
                    return apply(record.raw().plain(wire, record.headers.clone())?.raw());
                }
                apply(record.raw())
            });
            if let (Err(reason), None) = (applied, &self.plan().settings.dead_letters) {
                return Err(Error::new(
                    ErrorKind::BadRecord,
                    format!("`everywhere` cannot take a record of `{topic}`: {reason}"),
                ));
            }
        }
        self.topics.entry(topic.to_owned()).or_default().push((partition, record));
        Ok(())
    }

    fn fetch(&self, topic: &str, partition: i32, from: i64) -> Fetch {
        let (all, end) = (self.records(topic), self.records(topic).len() as i64);
        let records = all[from as usize..].iter().filter(|(of, _)| *of == partition).map(|(_, record)| record.clone());
        let next = Cursor { offset: end, leader_epoch: -1 };
        Fetch { records: Rc::new(records.collect::<Vec<_>>()), next, stable_end: end, tombstones_removed_to: 0 }
    }

    fn extent(&self, topic: &str) -> Extent {
        let end = self.records(topic).len() as i64;
        Extent { start: 0, stable_end: end, end }
    }

    /// Starts all tasks from the topics alone.
    pub(super) fn restart(&mut self) -> Result<()> {
        let (stores, budget): (Arc<dyn Stores>, _) = (Arc::new(MemoryStores::default()), CacheBudget::new(CACHE_BYTES));
        for id in self.layout.clone().tasks() {
            let restore = |store| {
                let mut changelog = Changelog::open(&self.layout, &stores, store, id.number)?;
                changelog.follow(&self.fetch(&changelog.topic, id.number, 0)).map(|_| changelog)
            };
            let changelogs = self.layout.stores(id.stage).map(restore).collect::<Result<_>>()?;
            let ledger = Ledger::of(self.fetch(&tasks_topic(&self.plan().name), id.number, 0).iter())?;
            let input = |topic| {
                let cursor = ledger.inputs.get(topic).map(|record| Cursor { offset: record.offset, leader_epoch: -1 });
                InputStart { group: GroupPosition { cursor, is_current: true }, extent: self.extent(topic) }
            };
            let start = Start { inputs: self.layout.input_topics(id.stage).map(input).collect(), ledger };
            let task = Task::start(&self.layout, &self.code, id, changelogs, &start, &budget, self.now)?;
            let fed = task.inputs().iter().map(|input| input.position().offset).collect();
            self.tasks.insert(id, (task, fed));
        }
        Ok(())
    }

    /// Gives each task its new records, and lets it work until it needs a commit or a call's result. Returns whether any
    /// has worked.
    pub(super) fn run(&mut self) -> Result<bool> {
        let (mut tasks, mut has_worked) = (std::mem::take(&mut self.tasks), false);
        let _entered = self.runtime.as_ref().map(Runtime::enter);
        let worked = tasks.iter_mut().try_for_each(|(id, (task, fed))| {
            for (index, topic) in self.layout.input_topics(id.stage).enumerate() {
                task.feed(index, self.fetch(topic, id.number, fed[index]), self.now);
                task.know_extent(index, self.extent(topic), self.now);
                fed[index] = self.extent(topic).end;
            }
            while task.run(self.now, CHANGES_BYTES_MAX, &mut Context::from_waker(Waker::noop()))? {
                has_worked = true;
            }
            Ok(())
        });
        self.tasks = tasks;
        worked.map(|()| has_worked)
    }

    /// Says that the sources have all their records.
    pub(super) fn end_sources(&mut self) {
        self.tasks.values_mut().for_each(|(task, _)| task.end_sources());
    }

    /// Runs and commits until nothing is left to do.
    pub(super) fn settle(&mut self) -> Result<()> {
        for _ in 0..ROUNDS_MAX {
            let mut is_busy = self.run()?;
            for id in self.layout.clone().tasks() {
                is_busy |= self.commit(id)?;
            }
            if !is_busy {
                return Ok(());
            }
        }
        Err(Error::new(ErrorKind::Definition, format!("the app is still busy after {ROUNDS_MAX} rounds of commits")))
    }

    /// Returns whether the task had anything to commit.
    fn commit(&mut self, id: TaskId) -> Result<bool> {
        let Some((task, _)) = self.tasks.get_mut(&id) else { return Ok(false) };
        task.hurry_time();
        if task.urgency(self.now) == Urgency::Nothing {
            return Ok(false);
        }
        let mut commit = seal(task, self.now, self.layout.plan.settings.call_timeout, self.runtime.as_ref())?;
        self.results.extend(commit.outbox.results.take());
        let topics: Vec<String> = task.changelogs().iter().map(|changelog| changelog.topic.clone()).collect();
        let last_offsets = self.write(id.number, &commit, &topics)?;
        self.tasks.get_mut(&id).map_or(Ok(()), |(task, _)| task.committed(commit, &last_offsets))?;
        Ok(true)
    }

    /// Appends the records of a commit, and returns the offset of the last one in each of `changelogs`.
    fn write(&mut self, number: i32, commit: &Commit, changelogs: &[String]) -> Result<Vec<Option<i64>>> {
        let (plan, now) = (self.layout.plan.clone(), self.now);
        let record = |timestamp, key: Option<&[u8]>, value: Option<&[u8]>| OwnedRecord {
            timestamp,
            key: key.map(<[u8]>::to_vec),
            value: value.map(<[u8]>::to_vec),
            ..OwnedRecord::default()
        };
        for Outgoing { to, key, value, headers } in commit.outbox.iter() {
            let (topic, partition, record) = match to {
                Destination::Output { topic, has_key, time } => {
                    let key = has_key.then_some(key);
                    (&plan.outputs[topic], self.partition_for(key), record(time, key, value))
                }
                Destination::Shuffle { topic, partition } => {
                    (&plan.inputs[topic].topic, partition, record(now, Some(key), value))
                }
            };
            self.append(topic, partition, OwnedRecord { headers: headers.to_vec(), ..record })?;
        }
        for letter in &commit.outbox.dead_letters {
            self.append(plan.settings.dead_letters.as_deref().unwrap_or_default(), 0, letter.clone())?;
        }
        for (key, value) in &commit.ledger {
            self.append(&tasks_topic(&plan.name), number, record(now, Some(key), Some(value)))?;
        }
        let write = |(topic, changes): (&String, &crate::store::Entries)| {
            changes.iter().try_for_each(|(key, value)| self.append(topic, number, record(now, Some(key), value)))?;
            Ok(self.records(topic).last().map(|(_, record)| record.offset))
        };
        changelogs.iter().zip(&commit.changes).map(write).collect()
    }

    /// Returns a task's copy of a store.
    pub(super) fn local(&self, store: &Queried, task: TaskId) -> Arc<dyn Store> {
        let changelog = self.tasks[&task].0.changelogs().iter().find(|changelog| changelog.operator == store.operator);
        changelog.expect("a changelog for each store of the task").local().clone()
    }

    /// Goes on with another version of the app, which nothing compares with this one.
    #[cfg(test)]
    pub(super) fn upgrade(&mut self, (plan, code): (Plan, Code)) -> Result<()> {
        let next = Self::new(plan, code, self.partitions)?;
        (self.layout, self.code) = (next.layout.clone(), next.code.clone());
        self.tasks.clear();
        self.restart()
    }

    pub(super) fn late_records(&self) -> u64 {
        self.tasks.values().map(|(task, _)| task.late()).sum()
    }
}

/// Waits for a task's async calls, and returns its commit. The test's clock stands still meanwhile, so their timeout is
/// measured in real time.
fn seal(task: &mut Task, now: i64, timeout: Duration, runtime: Option<&Runtime>) -> Result<Commit> {
    let (_entered, began) = (runtime.map(Runtime::enter), Instant::now());
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    loop {
        let waited = if began.elapsed() > timeout { millis(timeout) + 1 } else { 0 };
        match task.poll_seal(now + waited, &mut Context::from_waker(&waker)) {
            Poll::Ready(sealed) => return sealed,
            Poll::Pending => std::thread::park_timeout(Duration::from_millis(100)),
        }
    }
}
