//! Runs an app that only reads: up to the ends that its topics have at the start, or on from there.
//!
//! ```text
//!   brokers ──► tasks of sources ──► queues ──► tasks behind shuffles ──► Reading::next
//! ```
//!
//! Each worker is a thread with a reader and some tasks. A commit writes to no topic: its shuffled records go into the
//! queues of other tasks, its changes into temporary stores, and its results to the program. Nothing is recovered, so
//! the first error ends the run.

mod queues;
mod worker;

use std::any::Any;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::num::NonZeroUsize;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use flowstone_client::Client;
use flowstone_client::placement::KeyPartitioner;
use tokio::sync::mpsc;

use super::lookups::extents;
use super::shares::Shares;
use crate::counters::Counts;
use crate::engine::{CacheBudget, Code, Extent};
use crate::error::{Error, ErrorKind, Result, panic_message};
use crate::layout::{Existing, Layout};
use crate::manifest::{Manifest, placement};
use crate::plan::Plan;
use crate::store::{Stores, TemporaryStores};

use queues::Queues;
use worker::Worker;

/// The results of one commit, or the error that has ended a worker.
type Delivered = Result<Box<dyn Any + Send>>;

/// What the workers of a run share.
struct Shared {
    client: Client,
    layout: Arc<Layout>,
    code: Arc<Code>,
    stores: Arc<dyn Stores>,
    budget: Arc<CacheBudget>,
    shares: Shares,
    queues: Queues,
    /// Those of the start, by input and partition. A shuffle has none.
    extents: Vec<Vec<Extent>>,
}

/// The results of an app that only reads; made by [`App::read_once`](crate::App::read_once) or
/// [`App::follow`](crate::App::follow). The app works in the background, and waits while its results are not taken.
/// Dropping this stops it, and removes its temporary folder.
pub struct Reading<K, V> {
    started: Started,
    failure: Option<Error>,
    results: PhantomData<fn() -> (K, V)>,
}

/// The workers of a run, whatever the type of its results.
pub(crate) struct Started {
    plan: Arc<Plan>,
    results: mpsc::Receiver<Delivered>,
    /// It closes when the last worker has dropped the stores.
    alive: mpsc::Receiver<()>,
}

impl<K: 'static, V: 'static> Reading<K, V> {
    pub(crate) fn new(started: Started) -> Self {
        Self { started, failure: None, results: PhantomData }
    }

    /// Waits for the next results, and returns `None` after the last. Dropping the future loses none.
    ///
    /// The results of one key keep their order. With `read_once`, each has a value. With `follow`, `None` withdraws the
    /// key's earlier result, or deletes its row.
    ///
    /// # Errors
    /// The error that has stopped the app, such as a bad record. The results before it are not all.
    pub async fn next(&mut self) -> Result<Option<Vec<(K, Option<V>)>>> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }
        let results = self.started.results.recv().await.transpose().inspect_err(|error| {
            self.started.results.close();
            self.failure = Some(error.clone());
        })?;
        Ok(results.map(|results| *results.downcast().expect("the app's kind of results")))
    }

    /// Returns how many records were late or bad so far.
    pub fn counts(&self) -> Counts {
        self.started.plan.counters.counts()
    }

    /// Stops the app, and waits until its temporary folder is removed.
    pub async fn stop(self) {
        let Started { results, mut alive, .. } = self.started;
        drop(results);
        alive.recv().await;
    }
}

pub(crate) async fn read(client: &Client, plan: Plan, code: Code) -> Result<Started> {
    let plan = Arc::new(plan);
    let (mut topics, mut ends) = (BTreeMap::new(), vec![Vec::new(); plan.inputs.len()]);
    for (input, ends) in plan.inputs.iter().zip(&mut ends) {
        if input.is_shuffle() {
            continue;
        }
        let topic = &input.topic;
        let (id, partitions) = (client.topic_id(topic).await?, client.partition_count(topic).await?);
        let partitioner = client.admin().key_partitioner(topic).await?;
        topics.insert(topic.clone(), Existing { id, partitions, partitioner });
        let partitions: Vec<_> = (0..partitions).map(|number| (topic.clone(), number)).collect();
        *ends = extents(client, &partitions, true).await?;
    }
    #[cfg(feature = "registry")]
    plan.catalog.check(client).await?;
    let workers = worker_count(&plan, ends.iter().map(Vec::len).max().unwrap_or(1));
    let layout = Arc::new(layout(&plan, topics, workers)?);

    let (settings, mut shares) = (&plan.settings, Shares::new(plan.settings.memory_bytes, workers));
    // No producer has copies of the changes. The more fit, the more values are added up before a shuffle.
    shares.changes *= 3;
    let parent = settings.state_dir.clone().unwrap_or_else(std::env::temp_dir);
    let stores = Arc::new(TemporaryStores::new(parent, shares.writes, settings.spill_bytes_max));
    let (queues, inboxes) = Queues::new(plan.inputs.len(), workers, shares.buffer * workers);
    let (client, code, budget) = (client.clone(), Arc::new(code), CacheBudget::new(shares.values));
    let shared = Arc::new(Shared { client, layout, code, stores, budget, shares, queues, extents: ends });

    let ((deliver, results), (is_alive, alive)) = (mpsc::channel(1), mpsc::channel(1));
    for (number, inbox) in inboxes.into_iter().enumerate() {
        let (worker, deliver) = (Worker::new(shared.clone(), number, inbox, deliver.clone())?, deliver.clone());
        spawn(number, worker, deliver, is_alive.clone())?;
    }
    Ok(Started { plan, results, alive })
}

/// A few partitions get a worker each. With one for each core, some would be left with more of them than others.
fn worker_count(plan: &Plan, partitions: usize) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    plan.settings.workers.unwrap_or(if partitions < 2 * cores { partitions } else { cores })
}

/// Gives each worker one task of each stage that has only shuffles.
fn layout(plan: &Arc<Plan>, mut topics: BTreeMap<String, Existing>, workers: usize) -> Result<Layout> {
    let queue = Existing { id: String::new(), partitions: workers as i32, partitioner: KeyPartitioner::default() };
    for stage in Layout::new(plan.clone(), topics.clone(), 0)?.stages {
        if stage.inputs.iter().all(|input| plan.inputs[*input].is_shuffle()) {
            topics.insert(plan.inputs[stage.inputs[0]].topic.clone(), queue.clone());
        }
    }
    let mut layout = Layout::new(plan.clone(), topics, 0)?;
    placement::place(&Manifest::default(), &mut layout, &placement::Fitting::new())?;
    Ok(layout)
}

fn spawn(number: usize, worker: Worker, deliver: mpsc::Sender<Delivered>, is_alive: mpsc::Sender<()>) -> Result<()> {
    let runtime = tokio::runtime::Handle::current();
    let work = move || {
        let run = async {
            tokio::select! {
                biased;
                () = deliver.closed() => Ok(()),
                ended = worker.run() => ended,
            }
        };
        // A worker that ended silently would make a part of the results look like all.
        let ended = catch_unwind(AssertUnwindSafe(|| runtime.block_on(run))).unwrap_or_else(|panic| {
            Err(Error::new(ErrorKind::Step, format!("a worker has panicked: {}", panic_message(&*panic))))
        });
        if let Err(error) = ended {
            let _ = deliver.blocking_send(Err(error));
        }
        drop(is_alive);
    };
    let spawned = std::thread::Builder::new().name(format!("streams-{number}")).spawn(work);
    spawned.map(drop).map_err(|error| Error::new(ErrorKind::Setup, format!("cannot start a worker's thread: {error}")))
}
