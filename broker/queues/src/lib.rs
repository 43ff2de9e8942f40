//! The queues' part in a broker. Each queue has a task around a dispatcher of `flowstone_queues`, for the partitions
//! that this broker leads. [`Queues`] owns the state that all modules share.
//!
//! | module | job |
//! |---|---|
//! | [`work`], `messages`, `inbox` | how a worker of any protocol talks to its queue |
//! | [`accepts`] | the coordinator's part in accepting jobs inside a transaction |
//! | [`admin`] | creating, changing, describing and deleting queues |
//! | `supervisor` | starts the tasks, and tells them when the metadata or a leader has changed |
//! | `task` | one queue: its partitions and workers, and the dispatcher's effects |
//! | `stored` | loads and writes a queue's state in a partition |
//! | `reads`, `memory` | reads records within `limits.queue_cache_bytes` |
//! | `letters` | writes dead letters |
//! | `sweeper` | removes the stored state of queues that no longer read a topic |
//! | `broker_calls` | the calls between brokers |
//! | `metrics`, `limits` | counters and gauges; the use of shared limits |

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only the broker's other crates use this one")]

pub mod accepts;
pub mod admin;
mod broker_calls;
mod inbox;
mod letters;
mod limits;
mod memory;
mod messages;
mod metrics;
mod reads;
mod stored;
mod supervisor;
mod sweeper;
mod task;
pub mod work;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flowstone_broker_node::node::Node;
use flowstone_coordination::metadata::commands::unknown_queue;
use flowstone_coordination::metadata::queues::Queue;
use flowstone_protocol::{Error, ErrorCode, TopicPartition};
use flowstone_queues::{Handling, OpenBudget, QueueId, Verdict, WorkerId};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

pub use self::broker_calls::CALL_NAMES;
use self::inbox::{Event, Events, Inbox};
use self::memory::Memory;
pub use self::messages::{LocalPartition, LocalState, LocalWorker};
use self::metrics::Metrics;
pub use self::metrics::QueueMeasure;
use self::sweeper::Sweeper;

/// Longest wait of [`Queues::local_state`] for partitions that are being loaded, and the pause between its looks.
const LOADING_MAX: Duration = Duration::from_secs(1);
const LOADING_PAUSE: Duration = Duration::from_millis(5);

/// One broker's queues.
pub struct Queues {
    node: Arc<Node>,
    metrics: Metrics,
    admin: admin::Admin,
    memory: Memory,
    /// `limits.queue_open_bytes`, which the dispatchers share.
    open_budget: OpenBudget,
    /// The way to each queue's task. A task removes its own entry. The lock is never held across an `await`.
    inboxes: Mutex<HashMap<QueueId, Inbox>>,
    /// Passes each new inbox to the supervisor, which spawns its task.
    new_inboxes: mpsc::UnboundedSender<(Arc<Queue>, Events)>,
    /// Number of workers that have ever joined.
    workers: AtomicU64,
    sweeper: Sweeper,
}

impl fmt::Debug for Queues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queues").finish_non_exhaustive()
    }
}

impl Queues {
    /// Connects the queues to `node`. Returns them with their task, which the caller spawns.
    pub fn start(node: &Arc<Node>) -> (Arc<Self>, BoxFuture<'static, ()>) {
        let (new_inboxes, new) = mpsc::unbounded_channel();
        let queues = Arc::new(Self {
            node: Arc::clone(node),
            metrics: Metrics::default(),
            admin: admin::Admin::default(),
            memory: Memory::new(node.config.queues.cache_bytes),
            open_budget: OpenBudget::new(node.config.queues.open_bytes),
            inboxes: Mutex::default(),
            new_inboxes,
            workers: AtomicU64::new(0),
            sweeper: Sweeper::default(),
        });
        node.feature_calls.add(&queues, broker_calls::table());
        node.limits.add(Arc::new(limits::LimitedQueues(Arc::downgrade(&queues))));
        let own = Arc::clone(&queues);
        let administration = admin::start(&queues);
        let task = async move {
            tokio::join!(
                supervisor::spawn_tasks(&own, new),
                supervisor::follow(&own),
                own.sweeper.run(&own.node),
                administration
            );
        };
        (queues, Box::pin(task))
    }

    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Returns the queue with this name, which may have been created a moment ago. Checks no permission.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`.
    pub async fn find(&self, name: &str) -> Result<Arc<Queue>, Error> {
        let find = || self.node.table.with(|table| table.queue(name).cloned()).ok_or_else(|| unknown_queue(name));
        if let Ok(queue) = find() {
            return Ok(queue);
        }
        self.node.control.caught_up_soon().await;
        find()
    }

    /// Returns the state of a queue by this broker's present metadata, with up to `jobs_max` open records of each
    /// partition. Waits up to a second for partitions that are being loaded.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE` if this broker's metadata lacks the queue, `SHUTTING_DOWN`.
    pub async fn local_state(&self, id: QueueId, jobs_max: usize) -> Result<LocalState, Error> {
        let Some(queue) = self.with_id(id) else {
            let message = format!("broker {} does not know the queue; it is new, or was deleted", self.node.id);
            return Err(Error::new(ErrorCode::UnknownQueue, message));
        };
        let inbox = self.inbox(&queue);
        let began = Instant::now();
        loop {
            let (reply, described) = oneshot::channel();
            inbox.send(Event::Describe { jobs_max, reply });
            let (state, is_loading) = described.await.map_err(|_| self.why_ended(&queue))?;
            if !is_loading || began.elapsed() >= LOADING_MAX {
                return Ok(state);
            }
            tokio::time::sleep(LOADING_PAUSE).await;
        }
    }

    /// Returns whether a queue has workers at this broker.
    async fn has_workers(&self, queue: &Arc<Queue>) -> Result<bool, Error> {
        let (reply, count) = oneshot::channel();
        self.inbox(queue).send(Event::CountWorkers(reply));
        Ok(count.await.map_err(|_| self.why_ended(queue))? > 0)
    }

    /// Changes jobs in a partition that this broker leads. Returns a verdict for each, once the change is committed.
    async fn handle(&self, queue: &Arc<Queue>, tp: TopicPartition, handling: Handling) -> Result<Vec<Verdict>, Error> {
        let (reply, verdicts) = oneshot::channel();
        self.inbox(queue).send(Event::Handle { tp, handling, reply });
        verdicts.await.map_err(|_| self.why_ended(queue))?
    }

    fn with_id(&self, id: QueueId) -> Option<Arc<Queue>> {
        self.node.table.with(|table| table.queue_table().with_id(id).cloned())
    }

    /// Returns the way to a queue's task, and starts the task if there is none.
    fn inbox(&self, queue: &Arc<Queue>) -> Inbox {
        let start = || {
            let (inbox, events) = Inbox::new();
            // If the broker is stopping, the inbox drops its events.
            drop(self.new_inboxes.send((Arc::clone(queue), events)));
            inbox
        };
        self.inboxes.lock().entry(queue.id).or_insert_with(start).clone()
    }

    /// Returns why the task of a queue has ended.
    fn why_ended(&self, queue: &Queue) -> Error {
        self.with_id(queue.id).map_or_else(|| unknown_queue(&queue.name), |_| Error::shutting_down())
    }

    fn next_worker(&self) -> WorkerId {
        WorkerId(self.workers.fetch_add(1, Ordering::Relaxed))
    }
}
