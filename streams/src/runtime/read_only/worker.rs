//! A worker of an app that only reads. Its reader fetches ahead in the background, while its thread runs the tasks.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use flowstone_client::{Fetched, Reader};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::queues::{Inbox, Shuffled};
use super::{Delivered, Shared};
use crate::engine::{Changelog, Extent, Fetch, GroupPosition, InputStart, Ledger, Start, Task, Urgency};
use crate::error::{Error, ErrorKind, Result};
use crate::layout::TaskId;
use crate::plan::{InputId, Run};
use crate::runtime::lookups::extents;
use crate::runtime::worker::seal;
use crate::timestamp::Timestamp;

/// A partition is paused if records arrive while more than this waits in its queue.
const QUEUE_BYTES_MAX: usize = 512 << 10;
/// Time between two looks at the cluster. Up to an end, it is also that between two commits of few changes.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Number of looks in a row at which a partition cannot be read, after which a run with an end gives up.
const BLOCKED_LOOKS_MAX: u32 = 30;

/// The parts of a worker that can go to its thread.
pub(super) struct Worker {
    shared: Arc<Shared>,
    reader: Reader,
    inbox: Inbox,
    deliver: mpsc::Sender<Delivered>,
    /// The tasks that have not started.
    waiting: VecDeque<TaskId>,
    is_once: bool,
    blocked_looks: u32,
}

type Tasks = BTreeMap<TaskId, Open>;

/// A task that has started.
struct Open {
    task: Task,
    /// For each input: the offset up to which it has been fed, and whether the reader has paused it.
    inputs: Vec<(i64, bool)>,
    /// Whether only its last commit is left.
    has_ended: bool,
}

impl Worker {
    pub(super) fn new(
        shared: Arc<Shared>,
        number: usize,
        inbox: Inbox,
        deliver: mpsc::Sender<Delivered>,
    ) -> Result<Self> {
        let layout = &shared.layout;
        let mut waiting: Vec<_> = layout.tasks().filter(|id| shared.queues.worker_of(id.number) == number).collect();
        // The tables of lookups come before the streams, whose records would have to be stored until those are read.
        let inputs = |id: &TaskId| layout.stages[id.stage].inputs.iter().map(|input| &layout.plan.inputs[*input]);
        waiting.sort_by_key(|id| (!shared.has_shuffle(*id), !inputs(id).any(|input| input.is_awaited)));
        let reader = shared.client.consumer().prefetch_bytes(shared.shares.buffer).reader()?;
        let is_once = layout.plan.run == Run::Once;
        Ok(Self { shared, reader, inbox, deliver, waiting: waiting.into(), is_once, blocked_looks: 0 })
    }

    pub(super) async fn run(mut self) -> Result<()> {
        let (shared, mut tasks) = (self.shared.clone(), Tasks::new());
        let commit_every = if self.is_once { LOOK_EVERY } else { shared.layout.plan.settings.commit_every };
        let (mut commit_at, mut look_at) = (Instant::now() + commit_every, Instant::now());
        loop {
            self.start_tasks(&mut tasks).await?;
            if tasks.is_empty() || self.deliver.is_closed() {
                return Ok(());
            }
            let full = shared.queues.full();
            tokio::select! {
                biased;
                Some(shuffled) = self.inbox.recv() => take_shuffled(&shared, &mut tasks, shuffled),
                worked = std::future::poll_fn(|context| poll_work(&shared, &mut tasks, full, context)) => worked?,
                fetched = self.reader.next() => self.take_fetched(&mut tasks, fetched?).await?,
                () = shared.queues.changed(full), if full.is_some() => {}
                () = tokio::time::sleep_until(commit_at.min(look_at)) => {}
            }
            let now = Instant::now();
            self.commit_due(&mut tasks, now >= commit_at).await?;
            if now >= commit_at {
                commit_at = Instant::now() + commit_every;
            }
            if now >= look_at {
                match self.is_once {
                    true => self.check_progress()?,
                    false => self.ask_for_ends(&mut tasks).await?,
                }
                look_at = Instant::now() + LOOK_EVERY;
            }
            self.resume_reads(&mut tasks);
        }
    }

    /// Up to an end, the tasks that read only sources run one after the other. Each then has all the memory for its sums.
    async fn start_tasks(&mut self, tasks: &mut Tasks) -> Result<()> {
        let shared = self.shared.clone();
        while let Some(id) =
            self.waiting.pop_front_if(|_| !self.is_once || tasks.keys().all(|id| shared.has_shuffle(*id)))
        {
            let (layout, mut inputs) = (&shared.layout, Vec::new());
            for &input in &layout.stages[id.stage].inputs {
                let mut extent = shared.extents[input].get(id.number as usize).copied().unwrap_or_default();
                if self.is_once && extent.start < extent.stable_end {
                    // While the task has waited, old records may have been deleted, or the whole topic.
                    let topic = &layout.plan.inputs[input].topic;
                    if shared.client.topic_id(topic).await? != layout.topic_id(topic) {
                        let message = format!("topic `{topic}` was deleted and created again while it was read");
                        return Err(Error::new(ErrorKind::Positions, message));
                    }
                    let partition = [(topic.clone(), id.number)];
                    let start = extents(&shared.client, &partition, false).await?.first().map_or(0, |it| it.start);
                    extent.start = start.clamp(extent.start, extent.stable_end);
                }
                inputs.push(InputStart { group: GroupPosition { cursor: None, is_current: true }, extent });
            }
            let open = |store| Changelog::open(layout, &shared.stores, store, id.number);
            let changelogs = layout.stores(id.stage).map(open).collect::<Result<_>>()?;
            let start = Start { ledger: Ledger::default(), inputs };
            let mut task =
                Task::start(layout, &shared.code, id, changelogs, &start, &shared.budget, Timestamp::now().0)?;
            if self.is_once {
                task.end_sources();
            }
            for (index, topic) in shared.sources(id) {
                let (position, lag) = (task.inputs()[index].position(), task.inputs()[index].lag());
                if !self.is_once || lag > 0 {
                    self.reader.add(topic, id.number, position).await?;
                }
            }
            tasks.insert(id, Open { task, inputs: vec![(0, false); start.inputs.len()], has_ended: false });
        }
        Ok(())
    }

    async fn take_fetched(&mut self, tasks: &mut Tasks, fetched: Fetched) -> Result<()> {
        let (plan, number) = (&self.shared.layout.plan, fetched.batch.partition());
        let input = plan.inputs.iter().position(|input| input.topic == fetched.batch.topic());
        let input = input.expect("the reader has only the app's topics");
        #[cfg(feature = "registry")]
        {
            let ids = plan.catalog.missing(&fetched.batch, crate::engine::CORRECTION);
            if !ids.is_empty() {
                plan.catalog.load(&self.shared.client, &ids).await.map_err(|error| plan.catalog.failure(&error))?;
            }
        }
        let (topic, mut fetch) = (&plan.inputs[input].topic, Fetch::from(fetched));
        let Some((open, index)) = reader_of(&self.shared, tasks, input, number) else { return Ok(()) };
        if open.task.inputs()[index].queued_bytes() > QUEUE_BYTES_MAX {
            open.inputs[index].1 = true;
            self.reader.pause(topic, number);
        }
        if self.is_once {
            fetch = fetch.up_to(self.shared.extents[input][number as usize].stable_end);
            if fetch.next.offset == fetch.stable_end {
                self.reader.remove(topic, number);
            }
        }
        self.blocked_looks = 0;
        open.task.feed(index, fetch, Timestamp::now().0);
        Ok(())
    }

    fn resume_reads(&mut self, tasks: &mut Tasks) {
        for (id, Open { task, inputs, .. }) in tasks {
            for (index, topic) in self.shared.sources(*id) {
                if task.inputs()[index].queued_bytes() <= QUEUE_BYTES_MAX && std::mem::take(&mut inputs[index].1) {
                    self.reader.resume(topic, id.number);
                }
            }
        }
    }

    /// Commits the tasks that must, and drops those that have ended. With `is_time`, all commit what they have.
    async fn commit_due(&self, tasks: &mut Tasks, is_time: bool) -> Result<()> {
        let now = Timestamp::now().0;
        for Open { task, has_ended, .. } in tasks.values_mut() {
            task.hurry_time();
            if *has_ended || self.is_once && task.has_new_time() || is_time && task.urgency(now) == Urgency::Soon {
                commit(&self.shared, &self.deliver, task).await?;
            }
        }
        tasks.retain(|_, open| !open.has_ended);
        while tasks.values().map(|open| open.task.changed_bytes()).sum::<usize>() >= self.shared.shares.changes
            && let Some(largest) = tasks.values_mut().max_by_key(|open| open.task.changed_bytes())
        {
            commit(&self.shared, &self.deliver, &mut largest.task).await?;
        }
        Ok(())
    }

    /// Fails if the reader has long been unable to read. It would try for ever.
    fn check_progress(&mut self) -> Result<()> {
        let obstacle = self.reader.obstacle();
        self.blocked_looks = if obstacle.is_some() { self.blocked_looks + 1 } else { 0 };
        obstacle.filter(|_| self.blocked_looks > BLOCKED_LOOKS_MAX).map_or(Ok(()), |error| Err(error.into()))
    }

    /// Tells the tasks where their sources end. That shows them quiet partitions, and tables that are caught up.
    async fn ask_for_ends(&self, tasks: &mut Tasks) -> Result<()> {
        let Shared { client, layout, .. } = &*self.shared;
        let of_task = |id: &TaskId| {
            let id = *id;
            self.shared.sources(id).map(move |(index, topic)| ((id, index), (topic.to_owned(), id.number)))
        };
        let (places, partitions): (Vec<_>, Vec<_>) = tasks.keys().flat_map(of_task).unzip();
        let asked_at = Timestamp::now().0;
        let ask = async {
            for (topic, _) in partitions.iter().filter(|(_, number)| *number == 0) {
                if client.partition_count(topic).await? != layout.topics[topic].partitions {
                    let message = format!("topic `{topic}` has got more partitions; start again to read them too");
                    return Err(Error::new(ErrorKind::Setup, message));
                }
            }
            if partitions.is_empty() { Ok(Vec::new()) } else { extents(client, &partitions, true).await }
        };
        let found: Vec<Extent> =
            ask.await.or_else(|error| if error.is_retriable() { Ok(Vec::new()) } else { Err(error) })?;
        for ((id, index), extent) in places.into_iter().zip(found) {
            tasks.entry(id).and_modify(|open| open.task.know_extent(index, extent, asked_at));
        }
        Ok(())
    }
}

impl Shared {
    fn has_shuffle(&self, id: TaskId) -> bool {
        self.layout.stages[id.stage].inputs.iter().any(|input| self.layout.plan.inputs[*input].is_shuffle())
    }

    /// Returns the sources of a task, each with its index among the inputs.
    fn sources(&self, id: TaskId) -> impl Iterator<Item = (usize, &str)> {
        let inputs = self.layout.stages[id.stage].inputs.iter().map(|input| &self.layout.plan.inputs[*input]);
        inputs.enumerate().filter(|(_, input)| !input.is_shuffle()).map(|(index, input)| (index, &*input.topic))
    }
}

/// Returns the task that reads a partition of an input, and the input's index there. Returns `None` if it has ended.
fn reader_of<'a>(shared: &Shared, tasks: &'a mut Tasks, input: InputId, number: i32) -> Option<(&'a mut Open, usize)> {
    let mut stages = shared.layout.stages.iter().enumerate();
    let (stage, index) = stages.find_map(|(stage, it)| Some((stage, it.inputs.iter().position(|id| *id == input)?)))?;
    Some((tasks.get_mut(&TaskId { stage, number })?, index))
}

fn take_shuffled(shared: &Shared, tasks: &mut Tasks, shuffled: Shuffled) {
    let reader = reader_of(shared, tasks, shuffled.input, shuffled.partition);
    let (open, index) = reader.expect("a task ends only after the writers of its shuffles");
    let fetch = shuffled.into_fetch(open.inputs[index].0);
    open.inputs[index].0 = fetch.next.offset;
    open.task.feed(index, fetch, Timestamp::now().0);
}

/// Gives each task a turn, or only those that read the shuffle `full`. It is ready if any has something to show.
fn poll_work(shared: &Shared, tasks: &mut Tasks, full: Option<InputId>, context: &mut Context<'_>) -> Poll<Result<()>> {
    let (now, is_once, mut is_ready) = (Timestamp::now().0, shared.layout.plan.run == Run::Once, false);
    let may_work = |id: &TaskId| full.is_none_or(|full| shared.layout.stages[id.stage].inputs.contains(&full));
    for (_, Open { task, has_ended, .. }) in tasks.iter_mut().filter(|(id, _)| may_work(id)) {
        if is_once {
            task.drain(full);
        }
        is_ready |= task.run(now, shared.shares.changes, context)?;
        *has_ended = task.has_ended();
        is_ready |= *has_ended || is_once && task.has_new_time();
    }
    if is_ready { Poll::Ready(Ok(())) } else { Poll::Pending }
}

/// Waits while the program has not taken the results before.
async fn commit(shared: &Shared, deliver: &mpsc::Sender<Delivered>, task: &mut Task) -> Result<()> {
    let (counters, late_before) = (&shared.layout.plan.counters, task.late());
    let mut commit = seal(task).await?;
    counters.late.inc_by(task.late() - late_before);
    counters.dead_letters.inc_by(commit.outbox.dead_letters.len() as u64);
    shared.queues.send(&commit.outbox);
    let (results, last_offsets) = (commit.outbox.results.take(), vec![None; commit.changes.len()]);
    task.committed(commit, &last_offsets)?;
    if let Some(results) = results {
        // If the program is gone, the worker ends at its next turn.
        let _ = deliver.send(Ok(results)).await;
    }
    Ok(())
}
