//! A worker: a thread that follows, restores, runs and commits its tasks. A step that blocks holds up only this thread.
//!
//! It asks for records only when its tasks have nothing to do. So a slow step leaves the brokers' credit unused, and they
//! stop sending.

mod committing;
#[cfg(feature = "registry")]
mod holding;
mod reading;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use flowstone_client::{Client, Reader};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::board::Board;
use super::commit::Committer;
use super::orders::{Claims, Orders};
use super::shares::Shares;
use super::slot::{Following, Found, Phase, Slot};
use crate::engine::{CacheBudget, Changelog, Code, Extent, Slowest, Task};
use crate::error::{Error, ErrorKind, Result};
use crate::layout::{Layout, TaskId};
use crate::locked;
use crate::store::Stores;
use crate::timestamp::Timestamp;

pub(super) use committing::seal;

/// Time after which an idle worker looks at its timers, and posts its status.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// What the workers of a session share.
#[derive(Clone)]
pub(super) struct Equipment {
    pub(super) client: Client,
    pub(super) board: Arc<Board>,
    pub(super) code: Arc<Code>,
    pub(super) stores: Arc<dyn Stores>,
    pub(super) budget: Arc<CacheBudget>,
    pub(super) shares: Shares,
}

/// The answer to a call that runs beside the worker's loop.
enum Answer {
    Found(TaskId, u64, Result<Found>),
    /// The partitions, their extents, and the time of the question.
    Extents(Vec<(String, i32)>, Result<Vec<Extent>>, i64),
    Trimmed(Result<()>),
    /// A lookup of schemas has ended.
    #[cfg(feature = "registry")]
    Schemas,
}

struct Worker {
    equipment: Equipment,
    layout: Arc<Layout>,
    slots: BTreeMap<TaskId, Slot>,
    reader: Reader,
    #[cfg(feature = "registry")]
    held: Vec<holding::Held>,
    committer: Committer,
    calls: JoinSet<Answer>,
    /// Size of the changes at which the worker commits at once.
    changes_max: usize,
    last_serial: u64,
    committed_at: Instant,
    looked_at: Instant,
    /// When to ask for the extents of the partitions; `None` while a question is open.
    ask_at: Option<Instant>,
    trimmed_at: Instant,
}

/// Starts a worker's thread, and returns a receiver of its end. If the sender of `orders` is dropped, the worker ends at
/// once, without a commit.
pub(super) fn spawn(
    number: usize,
    equipment: Equipment,
    committer: Committer,
    orders: watch::Receiver<Orders>,
) -> Result<oneshot::Receiver<Result<()>>> {
    let (runtime, (tell, ended)) = (tokio::runtime::Handle::current(), oneshot::channel());
    let work = async move || {
        let mut watched = orders.clone();
        let mut worker = Worker::new(equipment, committer)?;
        let result = tokio::select! {
            biased;
            () = async { while watched.changed().await.is_ok() {} } => return Ok(()),
            result = worker.run(orders) => result,
        };
        // An open transaction is aborted before the tasks' partitions are released.
        worker.committer.close().await;
        result
    };
    let thread = std::thread::Builder::new().name(format!("streams-{number}"));
    let spawned = thread.spawn(move || drop(tell.send(runtime.block_on(work()))));
    spawned.map_err(|error| Error::new(ErrorKind::Setup, format!("cannot start a worker's thread: {error}")))?;
    Ok(ended)
}

impl Worker {
    fn new(equipment: Equipment, committer: Committer) -> Result<Self> {
        let now = Instant::now();
        Ok(Self {
            reader: equipment.client.consumer().prefetch_bytes(equipment.shares.buffer).reader()?,
            layout: equipment.board.layout.clone(),
            changes_max: equipment.shares.changes,
            equipment,
            slots: BTreeMap::new(),
            #[cfg(feature = "registry")]
            held: Vec::new(),
            committer,
            calls: JoinSet::new(),
            last_serial: 0,
            committed_at: now,
            looked_at: now,
            ask_at: Some(now),
            trimmed_at: now,
        })
    }

    async fn run(&mut self, mut orders: watch::Receiver<Orders>) -> Result<()> {
        loop {
            if self.commit_at().is_some_and(|at| at <= Instant::now()) {
                self.commit().await?;
            }
            let look_at = self.looked_at + LOOK_EVERY;
            let wake_at = self.commit_at().map_or(look_at, |at| at.min(look_at));
            let bytes_max = self.changes_max;
            tokio::select! {
                biased;
                Ok(()) = orders.changed() => {
                    let orders = orders.borrow_and_update().clone();
                    self.obey(&orders).await?;
                    if orders.is_last {
                        return Ok(());
                    }
                }
                Some(answer) = self.calls.join_next() => {
                    self.take_answer(answer.map_err(|error| Error::new(ErrorKind::Cluster, error.to_string()))?)?;
                }
                worked = std::future::poll_fn(|context| poll_work(&mut self.slots, bytes_max, context)) => worked?,
                fetched = self.reader.next() => self.take_fetched(fetched).await?,
                () = tokio::time::sleep_until(wake_at) => {}
            }
            #[cfg(feature = "registry")]
            self.release_held().await?;
            self.resume_reads();
            self.start_restored().await?;
            if Instant::now() >= look_at {
                self.looked_at = Instant::now();
                self.ask_for_extents();
                self.trim_shuffles();
                self.post();
            }
        }
    }

    async fn obey(&mut self, orders: &Orders) -> Result<()> {
        let is_over = |slot: &Slot| orders.tasks.get(&slot.id) != Some(&slot.claims);
        if self.slots.values().any(|slot| is_over(slot) && slot.task().is_some()) {
            self.commit().await?;
            self.give_back_unprocessed(&is_over).await;
        }
        let over: Vec<TaskId> = self.slots.values().filter(|slot| is_over(slot)).map(|slot| slot.id).collect();
        for id in over {
            let mut changelogs = self.remove(id).map(Slot::into_changelogs).unwrap_or_default();
            match orders.tasks.get(&id) {
                Some(claims) => self.follow(id, claims.clone(), changelogs).await?,
                None => changelogs.iter_mut().try_for_each(Changelog::flush)?,
            }
        }
        for (&id, claims) in &orders.tasks {
            if !self.slots.contains_key(&id) {
                let open = |store| Changelog::open(&self.layout, &self.equipment.stores, store, id.number);
                let changelogs = self.layout.stores(id.stage).map(open).collect::<Result<_>>()?;
                self.follow(id, claims.clone(), changelogs).await?;
            }
        }
        self.post();
        Ok(())
    }

    /// Takes a slot out, and stops reading for it.
    fn remove(&mut self, id: TaskId) -> Option<Slot> {
        let slot = self.slots.remove(&id)?;
        #[cfg(feature = "registry")]
        self.held.retain(|held| held.id != id);
        slot.reads(&self.layout).iter().for_each(|(topic, _)| self.reader.remove(topic, id.number));
        locked(&self.equipment.board.posts).remove(&id);
        Some(slot)
    }

    /// Puts a slot in, and starts reading for it.
    async fn insert(&mut self, slot: Slot) -> Result<()> {
        for (topic, position) in slot.reads(&self.layout) {
            loop {
                match self.reader.add(&topic, slot.id.number, position).await {
                    Err(error) if error.is_retriable() => tokio::time::sleep(LOOK_EVERY).await,
                    added => break added?,
                }
            }
        }
        locked(&self.equipment.board.posts).insert(slot.id, slot.post(&self.layout));
        self.slots.insert(slot.id, slot);
        self.ask_at = self.ask_at.map(|_| Instant::now());
        Ok(())
    }

    /// Begins to follow a task's changelogs. An owner also looks up where they end.
    async fn follow(&mut self, id: TaskId, claims: Claims, changelogs: Vec<Changelog>) -> Result<()> {
        self.last_serial += 1;
        let (serial, following) = (self.last_serial, Following::new(changelogs, self.last_serial));
        if claims.is_owner() && !claims.is_lost() {
            let lookup = following.look_up(&self.equipment.client, &self.layout, id, &claims);
            self.calls.spawn(async move { Answer::Found(id, serial, lookup.await) });
        }
        self.insert(Slot { id, claims, phase: Phase::Following(following) }).await
    }

    fn take_answer(&mut self, answer: Answer) -> Result<()> {
        match answer {
            Answer::Found(id, serial, found) => {
                if let Some(Slot { phase: Phase::Following(following), .. }) = self.slots.get_mut(&id)
                    && following.serial == serial
                {
                    following.found = Some(Box::new(found?));
                }
                Ok(())
            }
            Answer::Extents(partitions, extents, asked_at) => self.take_extents(&partitions, extents, asked_at),
            Answer::Trimmed(Err(error)) if error.kind() == ErrorKind::Denied => Err(error),
            Answer::Trimmed(_) => Ok(()),
            #[cfg(feature = "registry")]
            Answer::Schemas => Ok(()),
        }
    }

    async fn start_restored(&mut self) -> Result<()> {
        // After a loss, what was looked up may be the next owner's.
        let is_ready =
            |slot: &&Slot| matches!(&slot.phase, Phase::Following(it) if it.is_restored()) && !slot.claims.is_lost();
        while let Some(id) = self.slots.values().find(is_ready).map(|slot| slot.id)
            && let Some(Slot { claims, phase: Phase::Following(following), .. }) = self.remove(id)
        {
            let running = following.start(&self.layout, &self.equipment.code, id, &self.equipment.budget)?;
            tracing::info!("task {} of app `{}` runs", self.layout.task_name(id), self.layout.plan.name);
            self.insert(Slot { id, claims, phase: Phase::Running(Box::new(running)) }).await?;
        }
        Ok(())
    }

    fn post(&self) {
        let posts: Vec<_> = self.slots.values().map(|slot| (slot.id, slot.post(&self.layout))).collect();
        locked(&self.equipment.board.posts).extend(posts);
    }
}

/// Gives each running task a turn. It is ready if any had work.
fn poll_work(slots: &mut BTreeMap<TaskId, Slot>, bytes_max: usize, context: &mut Context<'_>) -> Poll<Result<()>> {
    let (now, mut has_worked) = (Timestamp::now().0, false);
    let changed: usize = slots.values().filter_map(Slot::task).map(|task| task.changed_bytes()).sum();
    let left = bytes_max.saturating_sub(changed).div_ceil(slots.len().max(1)).max(bytes_max / 64);
    let slowest = Slowest::of(slots.values().filter_map(Slot::task).filter_map(Task::pace), now);
    for running in slots.values_mut().filter_map(Slot::running) {
        let is_ahead = running.task.pace().is_some_and(|pace| slowest.holds_up(pace));
        let bytes_max = if is_ahead { 0 } else { running.task.changed_bytes() + left };
        has_worked |= running.task.run(now, bytes_max, context)?;
    }
    if has_worked { Poll::Ready(Ok(())) } else { Poll::Pending }
}
