//! Adds partitions to transactions. Before writing a transactional batch, a broker asks the coordinator to add the
//! batch's partition. In transaction protocol version 1 the producer adds the partition itself, and the broker's
//! request only verifies that it has done so.
//!
//! Requests for the same coordinating broker that arrive together are sent in one call, and a limited number of calls
//! run side by side. So even a large burst needs few calls. A request that arrives while the producer's previous
//! transaction is being ended [waits for it](super::early_additions), unless that would delay other requests of its
//! call. It is then refused, and retried later.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_basics::backoff::Backoff;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::partition_machine::{PartitionCommand, PartitionReply};
use flowstone_coordination::transactions::commands::{
    Added, Addition, AdditionKind, TransactionCommand, TransactionReply,
};
use flowstone_protocol::peer::{AddToTransactionRequest, AddToTransactionResponse, TransactionAddition};
use flowstone_protocol::{
    BrokerId, Error, ErrorCode, ProducerEpoch, ProducerId, TopicPartition, TransactionNumber, pb,
};
use futures::future::{BoxFuture, join_all};

use super::early_additions::ENDING_SOON;
use crate::coordinator_routing::{confirmed, coordinator, coordinator_broker, submit};
use crate::node::Node;
use crate::partitions::open::OpenPartition;
use crate::routing::closed_to_transactions;

/// How long adding a partition to a transaction is retried. Long enough for about two coordinator elections.
const ADD_MAX: Duration = Duration::from_secs(10);
/// Maximum time that a batch waits for its partition to be added to a transaction. The time is short because the batch
/// holds buffer space. But it is long enough for the producer's previous transaction to end even on a busy disk, so
/// producers rarely have to resend.
const ADD_BATCH_MAX: Duration = Duration::from_secs(1);
/// Maximum duration of a call to a transaction coordinator.
const CALL_MAX: Duration = Duration::from_secs(5);
/// Initial pause between attempts to reach a coordinator. It doubles with each attempt, up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_millis(2);
const RETRY_MAX: Duration = Duration::from_millis(200);
/// Interval between attempts to add a partition to a transaction while the markers of the producer's previous
/// transaction are being written. The interval is short, because the producer is blocked and the markers take just a
/// few flushes. Once the attempts have lasted for [`ENDING_SOON`], longer pauses are used.
const ENDING_RETRY: Duration = Duration::from_millis(1);

/// Requests to add a partition to a transaction. Each comes with its index in the list that it was taken from, so that
/// the results can be returned in the same order.
type Numbered = Vec<(usize, Addition)>;

/// Adds a partition or a consumer group to a producer's transaction, which `addition` identifies. Starts the
/// transaction if it is not open. Returns when the coordinator has committed the addition. Adding the same partition
/// again changes nothing. Retriable errors are retried for [`ADD_MAX`].
///
/// # Errors
/// - `PRODUCER_FENCED`, `TRANSACTION_ABORTED` or `UNKNOWN_TRANSACTION` if the coordinator refuses the addition;
/// - `CONCURRENT_TRANSACTIONS` if the producer's previous transaction is still being ended;
/// - other retriable errors if no coordinator could be reached.
pub(crate) async fn add(node: &Arc<Node>, addition: Addition) -> Added {
    let began = Instant::now();
    let mut backoff = Backoff::default();
    let mut hint = None;
    // Two brokers may each name the other one as the coordinator. So if the previous attempt already followed a hint,
    // the next hint is followed only after a pause.
    let mut was_hinted = false;
    loop {
        let added =
            match hint.take().map_or_else(|| coordinator_broker(node, InternalTopic::Transactions, &addition.id), Ok) {
                Ok(broker) => ask(node, broker, addition.clone()).await,
                Err(error) => Err(error),
            };
        let error = match added {
            Err(error) if error.is_retriable() && began.elapsed() < node.control.prolonged(ADD_MAX) => error,
            // The client does not expect this broker to be the coordinator, so `NOT_COORDINATOR` would mislead it. It
            // can only try again.
            Err(error) if error.code == ErrorCode::NotCoordinator => {
                let what = "the transaction's coordinator is not known at the moment; try again";
                return Err(Error::new(ErrorCode::NoLeader, what));
            }
            added => return added,
        };
        hint = error.leader_hint.as_ref().map(|(broker, _)| *broker);
        if hint.is_none() || was_hinted {
            let is_ending = error.code == ErrorCode::ConcurrentTransactions;
            // If ending the transaction takes longer, one of its partitions is unreachable, and the normal pause
            // applies.
            let is_soon = is_ending && began.elapsed() < ENDING_SOON;
            let pause = backoff.failed(RETRY_MIN..=RETRY_MAX);
            tokio::time::sleep(if is_soon { ENDING_RETRY } else { pause }).await;
        }
        was_hinted = hint.is_some();
    }
}

/// Adds a batch's partition to the batch's transaction, while the batch waits to be written. Gives up after
/// [`ADD_BATCH_MAX`].
///
/// # Errors
/// The errors of [`add`], but all retriable errors are replaced by `CONCURRENT_TRANSACTIONS`. This error tells the
/// producer that the batch was not written. `TOPIC_READ_ONLY` for a mirror or a frozen topic.
pub(crate) async fn add_for_batch(node: &Arc<Node>, addition: Addition) -> Added {
    match addition.partition {
        Some(tp) if addition.kind == AdditionKind::VerifyOnly => node.check_no_mirror(tp).await?,
        Some(tp) => node.check_topic(tp, closed_to_transactions).await?,
        None => {}
    }
    check_owes_no_marker(node, &addition)?;
    let adding = add(node, addition);
    let unwritten = |message| Err(Error::new(ErrorCode::ConcurrentTransactions, message));
    match tokio::time::timeout(node.control.prolonged(ADD_BATCH_MAX), adding).await {
        Ok(Err(error)) if error.is_retriable() => unwritten(error.message),
        Ok(added) => added,
        // The coordinator may still add the partition. Adding it again then changes nothing.
        Err(_) => {
            unwritten("the previous transaction is still being ended, or its coordinator is slow; try again".to_owned())
        }
    }
}

/// Keeps a producer's records out of a partition that may lack the end of its previous transaction, because the topic is
/// deleted or has just come back. The partition's leader and the coordinator both check this, since either may have
/// outdated metadata.
fn check_owes_no_marker(node: &Node, addition: &Addition) -> Result<(), Error> {
    let Some(tp) = addition.partition else { return Ok(()) };
    let must_wait = node.table.with(|table| {
        table.deleted_topics().get(tp.topic).is_some() || table.owed_markers().holds_up(tp, addition.producer)
    });
    if must_wait { Err(earlier_marker_is_owed()) } else { Ok(()) }
}

pub(super) fn earlier_marker_is_owed() -> Error {
    let text = "the topic was deleted, and the producer's previous transaction has not ended there yet; try again";
    Error::new(ErrorCode::ConcurrentTransactions, text)
}

async fn ask(node: &Arc<Node>, broker: BrokerId, addition: Addition) -> Added {
    if broker == node.id {
        node.transactions.early.wait(std::slice::from_ref(&addition)).await;
    }
    let (receiver, begins) = node.transactions.additions.push(broker, addition)?;
    if begins {
        // On a separate task, because this caller may be cancelled while others wait for the same call.
        tokio::spawn(send(Arc::clone(node), broker));
    }
    receiver.await.unwrap_or_else(|_| Err(Error::shutting_down()))
}

/// Sends the add-partition requests queued for the transaction coordinators on `broker`, until the queue is empty.
async fn send(node: Arc<Node>, broker: BrokerId) {
    while let Some(waiting) = node.transactions.additions.next(broker) {
        let (additions, senders): (Vec<_>, Vec<_>) = waiting.into_iter().unzip();
        let results = match broker == node.id {
            true => add_here(&node, additions).await,
            false => add_there(&node, broker, additions).await,
        };
        for (sender, result) in senders.into_iter().zip(results) {
            // Fails if the caller was cancelled.
            drop(sender.send(result));
        }
    }
}

#[inline(never)]
fn add_there(node: &Node, broker: BrokerId, additions: Vec<Addition>) -> BoxFuture<'_, Vec<Added>> {
    Box::pin(async move {
        let count = additions.len();
        let request = AddToTransactionRequest { caller: None, additions: additions.iter().map(to_message).collect() };
        match node.control.peers.add_to_transaction(broker, request, CALL_MAX).await {
            Ok(AddToTransactionResponse { results, numbers }) if results.len() == count && numbers.len() == count => {
                let numbers = numbers.into_iter().map(TransactionNumber::new);
                results.iter().zip(numbers).map(|(detail, number)| result(detail).map(|()| number)).collect()
            }
            Ok(_) => {
                vec![Err(Error::new(ErrorCode::Internal, "unexpected reply from the transaction coordinator")); count]
            }
            Err(error) => vec![Err(error); count],
        }
    })
}

/// Converts an `ErrorDetail` from another broker to a `Result`; code 0 means success.
pub(super) fn result(detail: &pb::ErrorDetail) -> Result<(), Error> {
    match detail.code {
        0 => Ok(()),
        _ => Err(Error::from_detail(detail)),
    }
}

pub(super) fn detail(result: Result<(), Error>) -> pb::ErrorDetail {
    result.err().map(|error| error.to_detail()).unwrap_or_default()
}

fn to_message(addition: &Addition) -> TransactionAddition {
    TransactionAddition {
        transactional_id: addition.id.to_string(),
        producer_id: addition.producer.get(),
        producer_epoch: addition.epoch.get().into(),
        topic_id: addition.partition.map(|tp| Bytes::copy_from_slice(&tp.topic.to_bytes())).unwrap_or_default(),
        partition: addition.partition.map_or(-1, |tp| tp.partition.get()),
        group: addition.group.as_deref().unwrap_or_default().to_owned(),
        verify_only: addition.kind == AdditionKind::VerifyOnly,
    }
}

fn from_message(addition: &TransactionAddition) -> Result<Addition, Error> {
    let odd = || {
        Error::new(
            ErrorCode::InvalidRequest,
            "malformed request to add a partition to a transaction; this is a bug in the calling broker",
        )
    };
    let partition = match addition.partition {
        ..0 => None,
        partition => Some(TopicPartition::from_fields(&addition.topic_id, partition).ok_or_else(odd)?),
    };
    Ok(Addition {
        id: addition.transactional_id.as_str().into(),
        producer: ProducerId::new(addition.producer_id),
        epoch: i16::try_from(addition.producer_epoch).map(ProducerEpoch::new).map_err(|_| odd())?,
        partition,
        group: (!addition.group.is_empty()).then(|| addition.group.as_str().into()),
        // Producers send explicit additions to the coordinator themselves.
        kind: if addition.verify_only { AdditionKind::VerifyOnly } else { AdditionKind::Implicit },
    })
}

/// Handles another broker's request to add partitions to transactions that this broker coordinates.
pub(crate) async fn answer_add(node: &Arc<Node>, request: AddToTransactionRequest) -> AddToTransactionResponse {
    let read: Vec<Result<Addition, Error>> = request.additions.iter().map(from_message).collect();
    let additions: Vec<Addition> = read.iter().filter_map(|addition| addition.as_ref().ok().cloned()).collect();
    node.transactions.early.wait(&additions).await;
    let mut added = add_here(node, additions).await.into_iter();
    let answers = read.into_iter().map(|addition| match addition.and_then(|_| added.next().unwrap_or(Ok(None))) {
        Ok(number) => (detail(Ok(())), number.map_or(0, TransactionNumber::get)),
        Err(error) => (detail(Err(error)), 0),
    });
    let (results, numbers) = answers.unzip();
    AddToTransactionResponse { results, numbers }
}

/// Adds partitions to transactions whose coordinators are on this broker. Returns the results in the order of
/// `additions`.
pub(super) async fn add_here(node: &Arc<Node>, additions: Vec<Addition>) -> Vec<Added> {
    let mut results: Vec<Added> = vec![Ok(None); additions.len()];
    let mut partitions: Vec<(Arc<OpenPartition>, Numbered)> = Vec::new();
    for (at, addition) in additions.into_iter().enumerate() {
        let found = coordinator(node, InternalTopic::Transactions, &addition.id);
        match found.and_then(|partition| check_owes_no_marker(node, &addition).map(|()| partition)) {
            Ok(partition) => match partitions.iter_mut().find(|(known, _)| known.tp == partition.tp) {
                Some((_, of)) => of.push((at, addition)),
                None => partitions.push((partition, vec![(at, addition)])),
            },
            Err(error) => results[at] = Err(error),
        }
    }
    let asked = partitions.into_iter().map(|(partition, of)| add_at(node, partition, of));
    for (at, result) in join_all(asked).await.into_iter().flatten() {
        results[at] = result;
    }
    results
}

/// Asks one transaction coordinator to add partitions to transactions. `partition` is the coordinator's partition of
/// `__transaction_state`. `of` lists the requests, each with a number chosen by the caller. Returns each request's
/// number and result.
async fn add_at(node: &Arc<Node>, partition: Arc<OpenPartition>, of: Numbered) -> Vec<(usize, Added)> {
    let additions = of.iter().map(|(_, addition)| addition.clone()).collect();
    let command = PartitionCommand::Transactions(TransactionCommand::Add(additions));
    let results = match submit(node, InternalTopic::Transactions, &partition, command).await {
        Ok(PartitionReply::Transactions(TransactionReply::Added(results))) => results,
        Ok(_) => {
            vec![Err(Error::new(ErrorCode::Internal, "unexpected reply from the transaction coordinator")); of.len()]
        }
        Err(error) => vec![Err(error); of.len()],
    };
    for ((_, addition), result) in of.iter().zip(&results) {
        if result.as_ref().is_err_and(|error| error.code == ErrorCode::ConcurrentTransactions) {
            node.transactions.early.refused(addition);
        }
    }
    // A refused addition writes nothing, so no majority has confirmed the refusal. Another broker may have become the
    // leader without this broker knowing it. Errors that are not retriable are therefore returned only after a majority
    // has confirmed this broker's leadership.
    let is_final = |result: &Added| result.as_ref().is_err_and(|error| !error.is_retriable());
    let results = match results.iter().any(is_final) {
        true => match confirmed(node, InternalTopic::Transactions, &partition).await {
            Ok(_) => results,
            Err(error) => vec![Err(error); of.len()],
        },
        false => results,
    };
    of.into_iter().map(|(at, _)| at).zip(results).collect()
}
