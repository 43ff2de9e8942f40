//! Calls of producers and operators to the transaction coordinators on this broker. These functions check the request
//! and the caller's permission, and submit commands to the coordinator. They do not depend on a wire format.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::coordinator::Published;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::partition_machine::{MachineView, PartitionCommand, PartitionReply};
use flowstone_coordination::transactions::commands::{TransactionCommand, TransactionReply, check_id};
use flowstone_coordination::transactions::open_times::OpenTimes;
use flowstone_coordination::transactions::state::{Stage, Transaction, TransactionTable, TransactionVersion};
use flowstone_protocol::{Error, ErrorCode, ProducerEpoch, ProducerId, Timestamp, TopicPartition, pb};
use futures::future::join_all;
use regex::Regex;
use tokio::time::Instant;

use super::led::led_tables;
use crate::access::{Caller, Operation, Resource};
use crate::coordinator_routing::{begins, confirmed, coordinator, elected_here, known, submit};
use crate::node::Node;
use crate::partitions::open::OpenPartition;
use crate::producer_ids::fresh_producer;

/// Maximum time that [`init`] waits for the end of a transaction that an earlier producer with the same transactional
/// id left open. After that, the client has to try again.
const INIT_MAX: Duration = Duration::from_secs(10);
/// Maximum time that [`end_in_turn`] waits for the markers of the producer's previous transaction. They usually take
/// two flushes. After that, the client has to try again.
const END_WAIT_MAX: Duration = Duration::from_millis(100);
/// Maximum number of transactions in a listing, so that clients can take the response. A longer listing fails.
const LISTED_MAX: usize = 250_000;

/// Identifies a producer's open transaction: its transactional id, producer id and producer epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    pub id: Arc<str>,
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    /// Version of the transaction protocol (KIP-890) that the producer's request uses.
    pub version: TransactionVersion,
}

/// Registers a new producer for a transactional id, and ends the open transaction of the previous producer. `timeout`
/// is the transaction timeout that the new producer requests. Returns the producer id and epoch with which the new
/// producer writes.
///
/// # Errors
/// `CONCURRENT_TRANSACTIONS` if the previous transaction could not be ended in time; `NOT_COORDINATOR` if this broker
/// does not coordinate the id.
pub async fn init(
    node: &Node,
    caller: &Caller,
    id: &str,
    timeout: Duration,
) -> Result<(ProducerId, ProducerEpoch), Error> {
    after_ending(node, id, INIT_MAX, || init_at_once(node, caller, id, timeout, None)).await
}

/// Calls `attempt` repeatedly while it fails with `CONCURRENT_TRANSACTIONS`, which means that the previous transaction
/// of the transactional id `id` is still being ended. Gives up after the duration `wait`.
pub(super) async fn after_ending<T, F: Future<Output = Result<T, Error>>>(
    node: &Node,
    id: &str,
    wait: Duration,
    attempt: impl Fn() -> F,
) -> Result<T, Error> {
    let until = Instant::now() + wait;
    loop {
        let partition = coordinator(node, InternalTopic::Transactions, id)?;
        let MachineView::Transactions(view) = &partition.view else { return Err(odd_answer()) };
        let mut changes = view.changes();
        match attempt().await {
            Err(error) if error.code == ErrorCode::ConcurrentTransactions && Instant::now() < until => {
                drop(tokio::time::timeout_at(until, changes.changed()).await);
            }
            result => return result,
        }
    }
}

/// Registers a producer for a transactional id, without waiting for the previous transaction to end. Returns the new
/// producer id and epoch. An existing producer can bump its epoch by passing its current producer id and epoch as
/// `known`. A retry of such a request does not fence the producer.
///
/// # Errors
/// - `CONCURRENT_TRANSACTIONS` while the previous transaction is being ended;
/// - `PRODUCER_FENCED` if the producer in `known` has lost the transactional id to another producer;
/// - `NOT_COORDINATOR` if this broker does not coordinate the id.
pub async fn init_at_once(
    node: &Node,
    caller: &Caller,
    id: &str,
    timeout: Duration,
    known: Option<(ProducerId, ProducerEpoch)>,
) -> Result<(ProducerId, ProducerEpoch), Error> {
    check_id(id)?;
    caller.check(Operation::Write, Resource::TransactionalId(id))?;
    let (id, fresh) = (id.to_owned(), fresh_producer());
    let command = match known {
        None => TransactionCommand::Init { id: id.clone(), timeout, fresh },
        Some(known) => TransactionCommand::Renew { id: id.clone(), known, timeout, fresh },
    };
    match decided(node, &id, command).await? {
        TransactionReply::Producer { producer, epoch } => Ok((producer, epoch)),
        TransactionReply::Busy => Err(Error::new(
            ErrorCode::ConcurrentTransactions,
            format!("the transaction that `{id}` left open is being ended; try again in a moment"),
        )),
        _ => Err(odd_answer()),
    }
}

/// Commits or aborts a transaction of a Kafka client. Returns the producer id and epoch for its next transaction.
///
/// # Errors
/// - `UNKNOWN_TRANSACTION` if no producer uses the transactional id;
/// - `PRODUCER_FENCED` if another producer has taken over the transactional id, or an operator has aborted the
///   transaction;
/// - `TRANSACTION_ABORTED` if the transaction cannot be committed because it exceeded its timeout;
/// - `INVALID_TRANSACTION_STATE` if the transaction has already ended with the opposite outcome, or if it never began.
///   In transaction protocol version 2, aborting a transaction that never began succeeds;
/// - `CONCURRENT_TRANSACTIONS` if the producer's previous transaction is still being ended;
/// - `NOT_COORDINATOR` if this broker does not coordinate the id.
pub async fn end(
    node: &Node,
    caller: &Caller,
    transaction: OpenTransaction,
    commit: bool,
) -> Result<(ProducerId, ProducerEpoch), Error> {
    check_id(&transaction.id)?;
    caller.check(Operation::Write, Resource::TransactionalId(&transaction.id))?;
    let OpenTransaction { id, producer, epoch, version } = transaction;
    let fresh = fresh_producer();
    let command = TransactionCommand::EndBegun { id: id.to_string(), producer, epoch, commit, version, fresh };
    match decided(node, &id, command).await? {
        TransactionReply::Producer { producer, epoch } => Ok((producer, epoch)),
        _ => Err(odd_answer()),
    }
}

/// Does what [`end`] does, but also commits an empty transaction, and first waits briefly if the producer's previous
/// transaction is still being ended. With `begins_next`, a commit also begins the next transaction.
pub async fn end_in_turn(
    node: &Node,
    caller: &Caller,
    transaction: &OpenTransaction,
    commit: bool,
    begins_next: bool,
) -> Result<(ProducerId, ProducerEpoch), Error> {
    check_id(&transaction.id)?;
    caller.check(Operation::Write, Resource::TransactionalId(&transaction.id))?;
    after_ending(node, &transaction.id, END_WAIT_MAX, || end_at_once(node, transaction, commit, begins_next)).await
}

async fn end_at_once(
    node: &Node,
    transaction: &OpenTransaction,
    commit: bool,
    begins_next: bool,
) -> Result<(ProducerId, ProducerEpoch), Error> {
    let &OpenTransaction { ref id, producer, epoch, version } = transaction;
    let fresh = fresh_producer();
    let command = TransactionCommand::End { id: id.to_string(), producer, epoch, commit, begins_next, version, fresh };
    match decided(node, id, command).await? {
        TransactionReply::Producer { producer, epoch } => Ok((producer, epoch)),
        _ => Err(odd_answer()),
    }
}

/// Aborts the open transaction of a transactional id, as requested by an operator.
///
/// # Errors
/// - `UNKNOWN_TRANSACTION` if no producer uses the id;
/// - `INVALID_TRANSACTION_STATE` if the transaction was committed, or none is open;
/// - `NOT_COORDINATOR` if this broker does not coordinate the id.
pub async fn abort(node: &Node, caller: &Caller, id: &str) -> Result<(), Error> {
    check_id(id)?;
    // The owner of the id could also abort the transaction by starting a producer with that id.
    let own = Resource::TransactionalId(id);
    let is_by_owner = caller.is_confined(Operation::Alter) && caller.as_owner_of(own).is_some();
    let (operation, resource) =
        if is_by_owner { (Operation::Write, own) } else { (Operation::Alter, Resource::Cluster) };
    caller.check_change(operation, resource, &("AbortTransaction", id))?;
    match decided(node, id, TransactionCommand::Abort { id: id.to_owned(), fresh: fresh_producer() }).await? {
        TransactionReply::Done => Ok(()),
        _ => Err(odd_answer()),
    }
}

/// Conditions for the transactions that [`list`] returns.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// Transaction states to include in the listing; `None` includes all states.
    pub stages: Option<Vec<Stage>>,
    pub open_longer_than: Option<Duration>,
    /// Producer ids of the transactions to return; empty for all.
    pub producers: BTreeSet<ProducerId>,
    /// Regular expression that a transactional id must match for its transaction to be listed.
    pub pattern: Option<Regex>,
}

/// Summary of one transaction, for the response to a request that lists transactions.
#[derive(Clone, Debug)]
pub struct Listed {
    pub id: Arc<str>,
    /// Producer id with which the transaction's records are written. When the transaction is being ended, the producer
    /// may already have another id for its next transaction, because the epoch of this id could not be bumped any
    /// further.
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    pub stage: Stage,
    pub started_at: Timestamp,
    pub timeout: Duration,
    pub partitions: usize,
}

/// Like [`list`], for a client that cannot be told which partitions the list covers.
///
/// # Errors
/// Also `LEADER_NOT_READY` if this broker leads a partition whose transactions it cannot list yet.
pub async fn list_all_led(node: &Node, caller: &Caller, filter: &Filter) -> Result<Vec<Listed>, Error> {
    let (transactions, coverage) = list(node, caller, filter).await?;
    match elected_here(node, InternalTopic::Transactions).find(|tp| !coverage.listed.contains(&tp.partition.get())) {
        Some(tp) => Err(begins(InternalTopic::Transactions, tp)),
        None => Ok(transactions),
    }
}

/// Returns the transactions that this broker coordinates and the caller may see, sorted by transactional id, and the
/// partitions of `__transaction_state` that they are from.
///
/// # Errors
/// `INVALID_REQUEST` if there are too many.
pub async fn list(node: &Node, caller: &Caller, filter: &Filter) -> Result<(Vec<Listed>, pb::GroupCoverage), Error> {
    let led = led_tables(node);
    // Skips partitions that other brokers lead by now. Those brokers return their transactions.
    let asked = led.iter().map(|(partition, _)| confirmed(node, InternalTopic::Transactions, partition));
    let confirmed = join_all(asked).await;
    let partitions = known(node, InternalTopic::Transactions).map_or(0, |(_, partitions)| partitions as i32);
    let (mut transactions, mut coverage) = (Vec::new(), pb::GroupCoverage { partitions, listed: Vec::new() });
    for ((partition, view), confirmed) in led.iter().zip(confirmed) {
        if confirmed.is_err() {
            continue;
        }
        coverage.listed.push(partition.tp.partition.get());
        measured(node, partition, view, |table, clocks| {
            let wanted = table.iter().filter(|(id, it)| {
                let is_old = filter.open_longer_than.is_none_or(|least| {
                    clocks.open_for(id).is_some_and(|open_for| open_for.as_millis() > least.as_millis())
                });
                is_old
                    && (filter.producers.is_empty() || filter.producers.contains(&it.producer))
                    && filter.stages.as_ref().is_none_or(|stages| stages.contains(&it.stage))
                    && caller.may(Operation::Describe, Resource::TransactionalId(id))
            });
            transactions.extend(wanted.map(|(id, it)| listed(id, it, clocks)));
        });
    }
    // A pattern may be slow, so it is matched without the lock of a table.
    transactions.retain(|it| filter.pattern.as_ref().is_none_or(|pattern| pattern.is_match(&it.id)));
    if transactions.len() > LISTED_MAX {
        let message = format!(
            "broker {} has {} such transactional ids, and lists at most {LISTED_MAX}; ask only for open transactions, or \
             remove unused ids with `flowstone txn forget`",
            node.id,
            transactions.len()
        );
        return Err(Error::new(ErrorCode::InvalidRequest, message));
    }
    transactions.sort_by(|a, b| a.id.cmp(&b.id));
    Ok((transactions, coverage))
}

/// Returns the number of open transactions that this broker coordinates, and for how long the oldest has been open.
pub(crate) fn open_now(node: &Node) -> (usize, Duration) {
    let (mut count, mut longest) = (0, Duration::ZERO);
    for (partition, view) in led_tables(node) {
        measured(node, &partition, &view, |table, clocks| {
            for (id, _) in table.iter().filter(|(_, it)| it.stage == Stage::Ongoing) {
                count += 1;
                longest = longest.max(clocks.open_for(id).unwrap_or_default());
            }
        });
    }
    (count, longest)
}

/// A transaction as shown to clients, with its partitions and consumer groups.
#[derive(Clone, Debug)]
pub struct Described {
    pub listed: Listed,
    pub partitions: BTreeSet<TopicPartition>,
    pub groups: BTreeSet<Arc<str>>,
    /// Partitions to which the transaction's commit or abort marker has yet to be written.
    pub pending_markers: BTreeSet<TopicPartition>,
}

/// Returns the current or last transaction of a transactional id.
///
/// # Errors
/// `UNKNOWN_TRANSACTION` if no producer uses the id; `NOT_COORDINATOR` if this broker does not coordinate it.
pub async fn describe(node: &Node, caller: &Caller, id: &str) -> Result<Described, Error> {
    check_id(id)?;
    caller.check(Operation::Describe, Resource::TransactionalId(id))?;
    let partition = coordinator(node, InternalTopic::Transactions, id)?;
    confirmed(node, InternalTopic::Transactions, &partition).await?;
    let MachineView::Transactions(view) = &partition.view else { return Err(odd_answer()) };
    let found = measured(node, &partition, view, |table, clocks| {
        table.get(id).map(|it| (Arc::clone(it), listed(id, it, clocks)))
    });
    let Some((it, listed)) = found else {
        return Err(Error::new(
            ErrorCode::UnknownTransaction,
            format!("no producer uses the transactional id `{id}`; `flowstone txn list` shows all ids"),
        ));
    };
    let pending_markers = match it.stage.is_preparing() {
        true => node.transactions.pending(id).unwrap_or_else(|| it.partitions.clone()),
        false => BTreeSet::new(),
    };
    Ok(Described { listed, partitions: it.partitions.clone(), groups: it.groups.clone(), pending_markers })
}

/// Submits a command to the transaction coordinator for the transactional id `id`, and waits for the reply. This broker
/// must be that coordinator.
pub(super) async fn decided(node: &Node, id: &str, command: TransactionCommand) -> Result<TransactionReply, Error> {
    let partition = coordinator(node, InternalTopic::Transactions, id)?;
    let command = PartitionCommand::Transactions(command);
    match submit(node, InternalTopic::Transactions, &partition, command).await? {
        PartitionReply::Transactions(reply) => {
            node.transactions.wake();
            Ok(reply)
        }
        _ => Err(odd_answer()),
    }
}

pub(super) fn odd_answer() -> Error {
    Error::new(ErrorCode::Internal, "unexpected reply from the transaction coordinator; report this bug")
}

/// The start times of open transactions, together with the current time on the wall clock and on the monotonic clock.
/// Used to compute how long a transaction has been open, regardless of changes to the wall clock.
struct Clocks<'a> {
    times: &'a OpenTimes,
    wall: Timestamp,
    now: std::time::Instant,
}

impl Clocks<'_> {
    /// Returns how long the transaction of this transactional id has been open; `None` if no transaction is open.
    fn open_for(&self, id: &str) -> Option<Duration> {
        self.times.open_for(id, self.now)
    }
}

/// Runs the closure `read` on the transactions of one `__transaction_state` partition. The closure also gets a `Clocks`
/// value, from which it can compute how long each transaction has been open.
fn measured<R>(
    node: &Node,
    partition: &OpenPartition,
    view: &Published<TransactionTable>,
    read: impl FnOnce(&TransactionTable, &Clocks<'_>) -> R,
) -> R {
    let epoch = partition.replica.status().leader_epoch();
    node.transactions.open_times((partition.tp, epoch), |times| {
        view.with(|table| {
            let (wall, now) = (node.control.clocks.majority_time(), std::time::Instant::now());
            times.look(table, wall, now);
            read(table, &Clocks { times, wall, now })
        })
    })
}

fn listed(id: &str, it: &Transaction, clocks: &Clocks<'_>) -> Listed {
    // While markers are being written, these are the id and epoch of the transaction that is being ended. Its producer
    // already has the next epoch.
    let (producer, epoch) = match (it.decision(), it.last_ended) {
        (Some(decision), Some((ended, _))) => (decision.producer, ended),
        _ => (it.producer, it.epoch),
    };
    Listed {
        id: id.into(),
        producer,
        epoch,
        stage: it.stage,
        started_at: clocks.times.started_at(id, it, clocks.wall, clocks.now),
        timeout: it.timeout,
        partitions: it.partitions.len(),
    }
}
