//! Background task of the transaction coordinators on this broker. It aborts transactions that exceed their timeout.
//! When a transaction was committed or aborted, the task writes a commit or abort marker to each of the transaction's
//! partitions, and retries until all have one.
//!
//! The task has no state that must survive a crash. A new coordinator looks up in its replicated state which
//! transactions still lack markers, and writes their markers again. A partition that already has the marker reports
//! success.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_net::beat;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::partition_machine::PartitionCommand;
use flowstone_coordination::transactions::commands::TransactionCommand;
use flowstone_coordination::transactions::endings::{Ending, Endings, Turn};
use flowstone_coordination::transactions::upkeep::{begin_decided, due_of};
use flowstone_protocol::{BrokerId, ErrorCode, Offset, TopicPartition};
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::future::{join_all, select_all};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::led::led_tables;
use super::markers::{gone, write};
use super::owed;
use crate::coordinator_routing::submit;
use crate::node::Node;
use crate::partitions::open::OpenPartition;
use crate::producer_ids::fresh_producer;

/// Interval between checks for transactions that exceed their timeout. Such a transaction is aborted at most this long
/// after its timeout. While none is open, the checks follow the common [`beat`] instead.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Interval between removals of unused transactional ids. If `transaction.id_expiration` is shorter, that setting is
/// used as the interval.
const FORGET_EVERY: Duration = Duration::from_secs(60);
/// Maximum number of transactions whose markers are written at the same time. Others wait.
const ENDING_MAX: usize = 1_000;

/// Result of a background task of the transaction coordinator.
#[derive(Debug)]
enum Done {
    Ended(Ending),
    /// An attempt to finish a committed or aborted transaction was incomplete, and is retried later. Either some
    /// transaction markers are not written yet, or the coordinator has not yet recorded that all markers are written.
    /// `Turn` holds the transaction and the partitions that still need a marker.
    Left(Turn),
    Looked(TopicPartition),
}

/// The changes through which this broker can come to coordinate an open transaction.
struct Changes {
    leaderships: watch::Receiver<u64>,
    tables: Vec<watch::Receiver<Offset>>,
}

/// Waits for one of `changes`; for ever if there are none.
async fn changed(changes: Option<&mut Changes>) {
    let Some(Changes { leaderships, tables }) = changes else { return std::future::pending().await };
    let tables = tables.iter_mut().map(|table| table.changed().boxed());
    // An error means that the replica is closed, which is a change too.
    drop(select_all(tables.chain([leaderships.changed().boxed()])).await);
}

/// Runs the background work of this broker's transaction coordinators, until aborted.
#[inline(never)]
pub fn run(node: Arc<Node>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut endings = Endings::new(ENDING_MAX);
        // Partitions with a task that submits commands. A partition that cannot commit at the moment does not delay the
        // others.
        let mut looking: HashSet<TopicPartition> = HashSet::new();
        let mut tasks: JoinSet<Done> = JoinSet::new();
        let forget_every = node.config.transaction.id_expiration.min(FORGET_EVERY);
        let mut forgot = Instant::now();
        let mut look_at = Instant::now() + LOOK_EVERY;
        // Set if more transactions must be ended than [`ENDING_MAX`] allows at the same time.
        let mut is_short = false;
        // Set while no transaction is open.
        let mut quiet: Option<Changes> = None;
        loop {
            let wake_at = endings.next_due().map_or(look_at, |due| due.min(look_at));
            let looks = tokio::select! {
                () = node.transactions.decided.notified() => true,
                () = tokio::time::sleep_until(wake_at.into()) => false,
                () = changed(quiet.as_mut()) => {
                    quiet = None;
                    look_at = look_at.min(Instant::now() + LOOK_EVERY);
                    false
                }
                Some(done) = tasks.join_next() => {
                    let mut looks = is_short;
                    match done {
                        Ok(Done::Ended(ended)) => {
                            node.transactions.pending.lock().remove(&ended.2);
                            endings.ended(&ended);
                        }
                        Ok(Done::Left(turn)) => endings.again(turn, Instant::now()),
                        Ok(Done::Looked(tp)) => {
                            looking.remove(&tp);
                            looks = true;
                        }
                        // The error does not tell which task failed, so all unfinished transactions are ended again. That
                        // is harmless, because markers can be written again.
                        Err(error) => {
                            tracing::error!(%error, "writing a transaction's markers was interrupted; retrying");
                            endings.clear();
                            looking.clear();
                        }
                    }
                    // `decided` has already notified this task of new decisions.
                    looks
                }
            };
            let is_time = Instant::now() >= look_at;
            let mut turns = Vec::new();
            while let Some(turn) = endings.begin_due(Instant::now()) {
                turns.push(turn);
            }
            if !looks && !is_time && turns.is_empty() {
                continue;
            }
            // Before the leaderships are read, so that no change is missed.
            let leaderships = is_time.then(|| node.replicas.changes());
            let led = led_tables(&node);
            if let Some(leaderships) = leaderships {
                quiet = Some(Changes { leaderships, tables: led.iter().map(|(_, view)| view.changes()).collect() });
            }
            if looks || is_time {
                let forget_by = node.clock.earliest().filter(|_| is_time && forgot.elapsed() >= forget_every);
                if forget_by.is_some() {
                    forgot = Instant::now();
                }
                if is_time {
                    node.transactions.retain_open_times(&led);
                }
                is_short = false;
                for (partition, view) in &led {
                    let epoch = partition.replica.status().leader_epoch();
                    let commands = match is_time {
                        true => node.transactions.open_times((partition.tp, epoch), |times| {
                            let now = (node.control.clocks.majority_time(), Instant::now());
                            let due = view.with(|table| due_of(table, times, now, forget_by, fresh_producer));
                            quiet.take_if(|_| !times.is_empty());
                            due
                        }),
                        false => Vec::new(),
                    };
                    if !commands.is_empty() && looking.insert(partition.tp) {
                        let (node, partition) = (Arc::clone(&node), Arc::clone(partition));
                        tasks.spawn(async move {
                            // Submits all commands at once so that they share one flush.
                            join_all(commands.into_iter().map(|command| act(&node, &partition, command))).await;
                            Done::Looked(partition.tp)
                        });
                    }
                    let pause = (&node.transactions.pause, Instant::now());
                    let (begun, were_too_few) =
                        view.with(|table| begin_decided(&mut endings, (partition.tp, epoch), table, pause));
                    is_short |= were_too_few;
                    turns.extend(begun);
                }
                if is_time {
                    look_at =
                        if quiet.is_some() { beat::after(beat::BEAT).into_std() } else { Instant::now() + LOOK_EVERY };
                }
            }
            for turn in turns {
                let (tp, _, id, _) = &turn.ending;
                let Some((partition, _)) = led.iter().find(|(partition, _)| partition.tp == *tp) else {
                    // Another broker coordinates the transaction now, and continues to write its markers.
                    node.transactions.pending.lock().remove(id);
                    endings.ended(&turn.ending);
                    continue;
                };
                let (node, partition) = (Arc::clone(&node), Arc::clone(partition));
                tasks.spawn(async move { end(&node, &partition, turn).await });
            }
        }
    })
}

/// Submits a command at once. The returned future tells whether it was committed.
fn act<'a>(
    node: &'a Node,
    partition: &'a OpenPartition,
    command: TransactionCommand,
) -> impl Future<Output = bool> + 'a {
    let command = PartitionCommand::Transactions(command);
    submit(node, InternalTopic::Transactions, partition, command).map(move |submitted| match submitted {
        Ok(_) => true,
        Err(error) => {
            tracing::debug!(tp = %partition.tp, %error, "transaction coordinator command refused; retrying");
            false
        }
    })
}

/// Tries once to write each missing marker of a committed or aborted transaction. `turn` holds the transaction and the
/// partitions that still need a marker. `partition` is the coordinator's partition of `__transaction_state`. When no
/// marker is missing any more, reports that to the coordinator.
async fn end(node: &Arc<Node>, partition: &OpenPartition, mut turn: Turn) -> Done {
    let ending = turn.ending.clone();
    let (_, epoch, id, decision) = &ending;
    let is_coordinator = || {
        let status = partition.replica.status();
        status.is_ready() && status.leader_epoch() == *epoch
    };
    if !is_coordinator() {
        return Done::Ended(turn.ending);
    }
    let early = node.transactions.early.collect(id);
    if !turn.left.is_empty() {
        node.transactions.pending.lock().insert(Arc::clone(id), turn.left.clone());
        let mut by_broker: HashMap<BrokerId, Vec<TopicPartition>> = HashMap::new();
        let mut unknown = Vec::new();
        for tp in &turn.left {
            let (is_known, must_wait) = node
                .table
                .with(|table| (table.partition(*tp).is_some(), table.owed_markers().holds_up(*tp, decision.producer)));
            if !is_known {
                unknown.push(*tp);
            } else if !must_wait && let Some(leader) = node.leader(*tp).by {
                by_broker.entry(leader).or_default().push(*tp);
            }
        }
        for tp in owed::store(node, gone(node, unknown).await, *decision, *epoch).await {
            turn.left.remove(&tp);
        }
        let calls = by_broker.into_iter().map(|(broker, tps)| write(node, broker, tps, *decision, *epoch));
        for (tp, written) in join_all(calls).await.into_iter().flatten() {
            let is_over = turn.take(tp, &written);
            let Err(error) = written else { continue };
            match is_over {
                true => {
                    if error.code == ErrorCode::InvalidTransactionState {
                        tracing::error!(
                            transactional_id = %id, %tp, %error,
                            "a partition has ended a transaction contrary to the coordinator's decision: the \
                             transaction is not atomic"
                        );
                    }
                }
                // Another broker coordinates the transaction now, and continues to write its markers.
                false if error.code == ErrorCode::NotCoordinator && !is_coordinator() => {}
                false if error.is_retriable() => {
                    tracing::debug!(transactional_id = %id, %tp, %error, "cannot write a transaction marker; retrying");
                }
                false => {
                    tracing::warn!(transactional_id = %id, %tp, %error, "a transaction marker was refused; retrying");
                }
            }
        }
    }
    if turn.left.is_empty() {
        let written = |next| TransactionCommand::Written { id: Arc::clone(id), decision: *decision, next };
        if early.finish(|next| act(node, partition, written(next))).await {
            match decision.commit {
                true => node.metrics.transactions_committed.inc(),
                false => node.metrics.transactions_aborted.inc(),
            };
            return Done::Ended(turn.ending);
        }
    } else {
        node.transactions.pending.lock().insert(Arc::clone(id), turn.left.clone());
    }
    Done::Left(turn)
}
