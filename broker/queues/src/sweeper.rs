//! Removes the stored state of queues that no longer read a topic.
//!
//! A queue may be deleted while a partition has no leader. So a leader lists the states of each partition once in its
//! term, and again only when one of its queues goes. A cluster that has never had a queue lists nothing.

use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use flowstone_basics::backoff::Backoff;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_coordination::metadata::queues::QueueTable;
use flowstone_coordination::partition_machine::QueueCommand;
use flowstone_protocol::{Error, Term, TopicPartition};
use flowstone_queues::{Generation, QueueId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::stored;

/// Time in which changes collect between two rounds.
const PAUSE: Duration = Duration::from_secs(1);
/// Time after which a round leaves a partition that does not answer.
const PARTITION_MAX: Duration = Duration::from_secs(5);
/// Waits before a round is repeated for the partitions that it could not finish.
const RETRIES: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(600);

#[derive(Debug, Default)]
pub(crate) struct Sweeper {
    /// Partitions that a queue has left since the last round. The lock is never held across an `await`.
    left: Mutex<HashSet<TopicPartition>>,
    changed: Notify,
}

/// A partition that had only the states of its queues.
struct Swept {
    term: Term,
    queues: Vec<QueueId>,
}

impl Sweeper {
    /// Notes that a queue no longer reads a partition, and will write no further entry there.
    pub(crate) fn left(&self, tp: TopicPartition) {
        self.left.lock().insert(tp);
        self.changed.notify_one();
    }

    pub(crate) async fn run(&self, node: &Node) {
        let mut metadata = node.table.changes();
        let mut replicas = node.replicas.changes();
        let mut swept = HashMap::new();
        let mut backoff = Backoff::default();
        loop {
            let table = queue_table(node);
            let has_had_queues = table.generation() > Generation::default();
            let mut retry = None;
            if has_had_queues {
                let is_done = self.round(node, &table, &mut swept).await;
                if is_done {
                    backoff.succeeded();
                } else {
                    retry = Some(backoff.failed(RETRIES));
                }
                sleep(PAUSE).await;
            }
            let queues_changed =
                async { while Arc::ptr_eq(&table, &queue_table(node)) && metadata.changed().await.is_ok() {} };
            tokio::select! {
                () = queues_changed => {}
                () = self.changed.notified() => {}
                Ok(()) = replicas.changed(), if has_had_queues => {}
                () = sleep(retry.unwrap_or_default()), if retry.is_some() => {}
            }
        }
    }

    /// Sweeps the led partitions that need it, one after another. Returns whether all are done.
    async fn round(&self, node: &Node, table: &QueueTable, swept: &mut HashMap<TopicPartition, Swept>) -> bool {
        let mut before = std::mem::take(swept);
        let left = std::mem::take(&mut *self.left.lock());
        let mut is_done = true;
        for partition in node.replicas.open() {
            let tp = partition.tp;
            let status = partition.replica.status();
            if partition.internal || !status.is_ready() {
                continue;
            }
            let is_current = |it: &Swept| {
                it.term == status.term
                    && !left.contains(&tp)
                    && it.queues.iter().all(|id| reads(table, *id, &partition))
            };
            if let Some(current) = before.remove(&tp).filter(is_current) {
                swept.insert(tp, current);
            } else if let Ok(Ok(Some(queues))) = timeout(PARTITION_MAX, sweep(node, &partition)).await {
                swept.insert(tp, Swept { term: status.term, queues });
            } else {
                is_done = false;
            }
        }
        is_done
    }
}

/// Removes a partition's needless states. Returns the queues that stay; `None` if a needless state stays too, because it
/// is newer than this broker's metadata.
async fn sweep(node: &Node, partition: &OpenPartition) -> Result<Option<Vec<QueueId>>, Error> {
    stored::replica(node, partition.tp)?;
    // A list lacks the entries that were not committed, and is answered after their commit. The second one has them.
    stored::list(partition).await?;
    let states = stored::list(partition).await?;
    let table = queue_table(node);
    let known = table.generation();
    let mut queues = Vec::new();
    let mut is_done = true;
    for (queue, generation) in states {
        if reads(&table, queue, partition) {
            queues.push(queue);
        } else if generation > known {
            is_done = false;
        } else {
            // It is skipped if the queue's task still has an entry in flight. That task then reports that it has left.
            stored::command(partition, QueueCommand::Remove { queue, known }).await?;
            let topic = &*partition.topic;
            let partition = partition.tp.partition.get();
            tracing::debug!(topic, partition, queue = queue.0, "removed the state of a queue that no longer reads");
        }
    }
    Ok(is_done.then_some(queues))
}

/// Returns whether `queue` reads the partition, or would if it came back from its deletion.
fn reads(table: &QueueTable, queue: QueueId, partition: &OpenPartition) -> bool {
    match table.deleted_with_id(queue) {
        Some(deleted) => deleted.queue.has_read(&partition.topic, partition.tp.topic),
        None => table.with_id(queue).is_some_and(|queue| queue.reads(&partition.topic)),
    }
}

fn queue_table(node: &Node) -> Arc<QueueTable> {
    node.table.with(|table| Arc::clone(table.queue_table()))
}
