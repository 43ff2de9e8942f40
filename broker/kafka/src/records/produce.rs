//! `Produce`: writes the batches of a connection, in the order in which they arrive.
//!
//! A request may have batches for many partitions. The connection's [`Writer`] passes the batches to their partitions
//! one after another. The response is sent when every batch has a result. Meanwhile the next request's batches are
//! appended, so a client with several open requests does not wait for each commit.

mod alarm;
mod bad_records;
mod detaching;
mod refusals;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use flowstone_broker_net::sockets::buffer_space::Reserved;
use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::records::batch_rules::Refused;
use flowstone_broker_node::records::resent::other_records;
use flowstone_broker_node::records::write::{Write, Writer};
use flowstone_coordination::transactions::commands::check_id;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceResponse,
};
use flowstone_protocol::{
    BatchError, BatchHeader, BrokerId, Compression, Error, ErrorCode as Problem, PartitionId, Timestamp, TopicPartition,
};
use flowstone_replication::{Acks, Produced};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::alarm::Alarm;
use self::bad_records::BadRecords;
use self::detaching::{detach, may_be_gathered};
use self::refusals::Refusals;
use crate::call::Call;
use crate::cluster::{Endpoint, endpoint};
use crate::topic_names::TopicName;
use crate::transactions::version::transaction_version;

/// Lower bound on the timeout of a `Produce` request, that is, on how long the broker waits for a majority to have the
/// batches. A shorter timeout from a client is raised to this value.
const TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// Timeout of a `Produce` request with `acks=1` that names none. Kafka needs none for such a request.
const TIMEOUT_UNNAMED: Duration = Duration::from_secs(30);
/// First version of Kafka's `Produce` API in which batches may be compressed with zstd.
const ZSTD_SINCE: i16 = 7;
/// Errors with which Kafka does not report the partition's log start.
const WITHOUT_LOG_START: [ErrorCode; 8] = [
    ErrorCode::CONCURRENT_TRANSACTIONS,
    ErrorCode::INVALID_PRODUCER_ID_MAPPING,
    ErrorCode::INVALID_TXN_STATE,
    ErrorCode::TRANSACTION_ABORTABLE,
    ErrorCode::CORRUPT_MESSAGE,
    ErrorCode::MESSAGE_TOO_LARGE,
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::KAFKA_STORAGE_ERROR,
];

/// State for handling the `Produce` requests of one Kafka connection: a `Writer`, which passes batches to their
/// partitions, and the queue of batches that wait for it.
pub(crate) struct Producing {
    writer: Writer<Sender>,
    /// Batches queued for the connection's `Writer`, which passes them to their partitions. Each is paired with the
    /// buffer space reserved for its request; a small request has none.
    waiting: VecDeque<(Write<Sender>, Option<Arc<Reserved>>)>,
    /// Memory reservation of a `Produce` request, held while one of its batches is being validated or waits for buffer
    /// space in a shard. `None` if no batch is at that stage.
    preparing: Option<Arc<Reserved>>,
    /// Retriable errors that the broker recently returned on this connection, by partition. If a later batch of that
    /// partition fails with a sequence error, the client gets the retriable error instead. Requests use this list in
    /// the order in which they arrived.
    refusals: Refusals,
    alarm: Alarm,
    /// Whether the latest request may wait for a parcel, or behind a request that does.
    may_wait: bool,
}

/// Identifies a produced batch by its `Produce` request and its index among that request's batches.
pub(crate) struct Sender {
    batches: Arc<Batches>,
    at: usize,
    batch: Bytes,
}

/// Collects the results of the batches of one `Produce` request.
struct Batches {
    /// Locked only to add a result, or to look at them.
    state: Mutex<BatchResults>,
}

#[derive(Default)]
struct BatchResults {
    /// Results in the order of the batches; `None` for batches without an answer.
    results: Vec<Option<Result<Produced, Error>>>,
    bad_records: BadRecords,
    /// The batches that were taken for duplicates, with their positions in `results`.
    resent: Vec<(usize, Bytes)>,
    /// Number of the request's batches that have no result yet.
    open: usize,
    /// The connection's task, which is woken once every batch has a result.
    waker: Option<Waker>,
}

impl Batches {
    fn answer(&self, at: usize, batch: Bytes, result: Result<Produced, Refused>) {
        let mut state = self.state.lock();
        if result.as_ref().is_ok_and(|produced| produced.is_duplicate) {
            state.resent.push((at, batch));
        }
        let result = result.map_err(|refused| state.bad_records.note(at, refused));
        // The results are gone if the request was answered at its timeout.
        if state.results.get_mut(at).is_some_and(|slot| slot.replace(result).is_none()) {
            state.open -= 1;
        }
        if state.open == 0
            && let Some(waker) = state.waker.take()
        {
            drop(state);
            waker.wake();
        }
    }

    /// Takes the results if every batch has one. Otherwise, the task of `cx` is woken then.
    fn take_if_complete(&self, cx: &Context<'_>) -> Option<BatchResults> {
        let mut state = self.state.lock();
        if state.open == 0 {
            return Some(std::mem::take(&mut *state));
        }
        state.waker.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
        None
    }
}

/// A `Produce` request whose batches are being written. [`Producing::poll_written`] gives its result.
pub(crate) struct Begun {
    call: Arc<Call>,
    batches: Arc<Batches>,
    topics: Vec<Topic>,
    /// The code for every batch, if the whole request is refused.
    common_code: Option<ErrorCode>,
    timeout: Duration,
    /// Set once all earlier requests are answered, because the timeout counts from then.
    deadline: Option<Instant>,
    /// The comparison of batches that were taken for duplicates with the stored ones.
    comparing: Option<BoxFuture<'static, BatchResults>>,
}

/// Result of a `Produce` request.
pub(crate) struct Written {
    pub(crate) response: ProduceResponse,
    /// Error of the first batch in the request that failed, if any.
    pub(crate) error: Option<Error>,
}

impl Producing {
    pub(crate) fn new(writer: Writer<Sender>) -> Self {
        Self {
            writer,
            waiting: VecDeque::new(),
            preparing: None,
            refusals: Refusals::default(),
            alarm: Alarm::default(),
            may_wait: false,
        }
    }

    /// Replaces the connection's batch writer after the client has logged in again. Drops any batches that are still
    /// queued. A login begins only after every request was answered, so such batches belong to requests that have
    /// already timed out.
    pub(crate) fn replace_writer(&mut self, writer: Writer<Sender>) {
        (self.writer, self.preparing) = (writer, None);
        self.waiting.clear();
    }

    /// Stores the result of writing one batch in the state of its `Produce` request. The connection's [`Writer`] calls
    /// this for each batch.
    pub(crate) fn answer(sender: Sender, result: Result<Produced, Refused>) {
        sender.batches.answer(sender.at, sender.batch, result);
    }

    /// Passes queued batches to the connection's `Writer`, as many as it accepts. Wakes the task of `cx` when more
    /// progress is possible.
    pub(crate) fn drive(&mut self, cx: &mut Context<'_>) {
        loop {
            self.writer.drive(cx);
            if self.writer.is_preparing() {
                return;
            }
            self.preparing = None;
            if self.writer.is_full() {
                return;
            }
            let Some((write, reserved)) = self.waiting.pop_front() else { return };
            self.preparing = reserved;
            self.writer.write(write);
        }
    }

    /// Passes a batch to the `Writer`, or queues it if it has to wait.
    fn write(&mut self, write: Write<Sender>, reserved: Option<Arc<Reserved>>) {
        if self.is_backed_up() || self.writer.is_preparing() || self.writer.is_full() {
            return self.waiting.push_back((write, reserved));
        }
        self.preparing = reserved;
        self.writer.write(write);
    }

    /// Returns whether any produced batches are still queued for the connection's `Writer`. The connection starts no
    /// further request until that queue is empty.
    pub(crate) fn is_backed_up(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns whether any batch is waiting for its parcel.
    pub(crate) fn waits_for_parcel(&self) -> bool {
        self.writer.waits_for_parcel()
    }

    /// Returns whether every queued record batch has been passed to the shard (thread) that runs the batch's partition,
    /// or waits for its parcel. The `Writer` deals with those when it is dropped.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && !self.writer.is_preparing() && !self.writer.is_adding()
    }

    /// Starts to write the batches of a `Produce` request. The caller must then call [`Self::drive`].
    pub(crate) fn begin(&mut self, call: Arc<Call>, mut request: ProduceRequest, reserved: Reserved) -> Begun {
        // A batch that is still being checked has not begun its wait yet.
        let follows_one = self.writer.waits_for_parcel() || (self.may_wait && self.writer.is_preparing());
        self.may_wait = follows_one || may_be_gathered(&call.node, &request);
        if self.may_wait {
            detach(&mut request);
        }
        let timeout = match u64::try_from(request.timeout_ms).unwrap_or_default() {
            0 if request.acks == 1 => TIMEOUT_UNNAMED,
            millis => Duration::from_millis(millis).max(TIMEOUT_MIN),
        };
        self.writer.set_timeout(timeout);
        self.writer.set_client_id(&call.client_id);
        let count = request.topic_data.iter().map(|topic| topic.partition_data.len()).sum();
        let state = BatchResults { results: vec![None; count], open: count, ..BatchResults::default() };
        let reserved = (!reserved.is_empty()).then(|| Arc::new(reserved));
        let batches = Arc::new(Batches { state: Mutex::new(state) });
        let acks = acks(request.acks);
        let transactional_id = match request.transactional_id.as_deref() {
            None | Some("") => Ok(String::new()),
            // Checked here already, because each batch gets a copy.
            Some(id) => check_id(id)
                .and_then(|()| call.check_early(Operation::Write, Resource::TransactionalId(id)))
                .map(|()| id.to_owned()),
        };
        let common_code = match (&acks, &transactional_id) {
            (Err(_), _) => Some(ErrorCode::INVALID_REQUIRED_ACKS),
            (_, Err(error)) if error.code == Problem::PermissionDenied => {
                Some(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
            }
            _ => None,
        };
        let version = transaction_version(&call);
        let mut topics = Vec::with_capacity(request.topic_data.len());
        let mut at = 0;
        for topic in request.topic_data {
            let name = TopicName { name: topic.name, id: topic.topic_id };
            let id = call.permitted_topic(Operation::Write, &name);
            let mut partitions = Vec::with_capacity(topic.partition_data.len());
            for partition in topic.partition_data {
                let place = PartitionId::new(partition.index);
                let sender =
                    Sender { batches: Arc::clone(&batches), at, batch: partition.records.clone().unwrap_or_default() };
                at += 1;
                call.node.metrics.received(Api::Produce, partition.records.as_ref().map_or(0, Bytes::len));
                let checked = acks.clone().and_then(|acks| {
                    Ok((acks, transactional_id.clone()?, id.clone()?, batch(&call, partition.records)?))
                });
                match checked {
                    Ok((acks, transactional_id, topic, batch)) => {
                        let tp = TopicPartition { topic, partition: place };
                        partitions.push((partition.index, Some(tp)));
                        let write =
                            Write { sender, tp, acks, transactional_id, accepted_queues: Vec::new(), version, batch };
                        self.write(write, reserved.clone());
                    }
                    Err(error) => {
                        partitions.push((partition.index, None));
                        self.writer.refuse(sender, error);
                    }
                }
            }
            topics.push((name, partitions));
        }
        Begun { call, batches, topics, common_code, timeout, deadline: None, comparing: None }
    }

    /// Returns the result of the connection's oldest request once every batch has one, or after the request's timeout.
    pub(crate) fn poll_written(&mut self, begun: &mut Begun, cx: &mut Context<'_>) -> Poll<Written> {
        let BatchResults { results, bad_records, .. } = loop {
            if let Some(comparing) = &mut begun.comparing {
                break ready!(comparing.poll_unpin(cx));
            }
            let results = ready!(self.poll_results(begun, cx));
            if results.resent.is_empty() {
                break results;
            }
            let partitions = begun.topics.iter().flat_map(|(_, partitions)| partitions).map(|(_, tp)| *tp).collect();
            begun.comparing = Some(refuse_false_duplicates(Arc::clone(&begun.call), partitions, results).boxed());
        };
        let topics = std::mem::take(&mut begun.topics);
        let mut written = written(&begun.call, topics, results, begun.common_code, &mut self.refusals);
        if written.error.is_some() {
            bad_records.add_to(&mut written.response);
        }
        Poll::Ready(written)
    }

    fn poll_results(&mut self, begun: &mut Begun, cx: &mut Context<'_>) -> Poll<BatchResults> {
        if let Some(results) = begun.batches.take_if_complete(cx) {
            return Poll::Ready(results);
        }
        let deadline = *begun.deadline.get_or_insert_with(|| Instant::now() + begun.timeout);
        if !self.alarm.has_passed(deadline, cx) {
            return Poll::Pending;
        }
        // Batches without an answer get an error. They may be written nevertheless.
        Poll::Ready(std::mem::take(&mut *begun.batches.state.lock()))
    }
}

fn acks(acks: i16) -> Result<Acks, Error> {
    match acks {
        0 => Ok(Acks::None),
        1 => Ok(Acks::Leader),
        -1 => Ok(Acks::Quorum),
        _ => Err(Error::new(Problem::InvalidRequest, format!("acks is {acks}; set it to 0, 1 or all"))),
    }
}

/// Extracts one partition's batch from a `Produce` request. Fails unless there is exactly one batch of format 2, with a
/// codec that the request's version allows. Kafka's codes for these cases tell a client not to send the bytes again.
fn batch(call: &Call, records: Option<Bytes>) -> Result<Bytes, Error> {
    let invalid = |what: &str| Error::new(Problem::InvalidRecord, what);
    let batch = records.unwrap_or_default();
    let header = match BatchHeader::parse(&batch) {
        Ok(header) if header.total_bytes() <= batch.len() => header,
        Ok(_) | Err(BatchError::NeedMore { .. }) => {
            return Err(invalid("the request has no whole record batch of format 2 for this partition; send one"));
        }
        Err(error @ BatchError::Magic { found: 0 | 1 }) => return Err(invalid(&error.to_string())),
        Err(error @ BatchError::Magic { .. }) => return Err(Error::new(Problem::CorruptBatch, error.to_string())),
        // The validation of the batch reports the error.
        Err(_) => return Ok(batch),
    };
    if call.version < ZSTD_SINCE && header.attributes.compression() == Ok(Compression::Zstd) {
        let what = format!("zstd needs version {ZSTD_SINCE} of `Produce`; use a newer client or another compression");
        return Err(Error::new(Problem::UnsupportedCompression, what));
    }
    if header.total_bytes() < batch.len() {
        return Err(invalid("the request must contain exactly one record batch per partition"));
    }
    Ok(batch)
}

/// Name of a topic in a `Produce` request, and its partitions. Each partition is given as its number and its
/// `TopicPartition`, which is `None` if the partition was refused.
type Topic = (TopicName, Vec<(i32, Option<TopicPartition>)>);

/// Replaces the success of each resent batch by an error if the stored batch has other records. `partitions` has the
/// partition of each result.
async fn refuse_false_duplicates(
    call: Arc<Call>,
    partitions: Vec<Option<TopicPartition>>,
    mut batches: BatchResults,
) -> BatchResults {
    for (at, batch) in std::mem::take(&mut batches.resent) {
        if let (Some(tp), Some(Ok(produced))) = (partitions[at], &batches.results[at])
            && let Some(error) = other_records(&call.node, &call.caller, tp, produced.base_offset, batch).await
        {
            batches.results[at] = Some(Err(error));
        }
    }
    batches
}

/// Builds a `Produce` response from the results of the request's batches. If the whole request was refused,
/// `common_code` is the error code to report for every batch. `refusals` holds the connection's recent retriable
/// errors, which replace the sequence errors that they caused.
fn written(
    call: &Call,
    topics: Vec<Topic>,
    results: Vec<Option<Result<Produced, Error>>>,
    common_code: Option<ErrorCode>,
    refusals: &mut Refusals,
) -> Written {
    let mut results = results.into_iter();
    let mut first = None;
    let mut responses = Vec::with_capacity(topics.len());
    for (name, partitions) in topics {
        let mut answers = Vec::with_capacity(partitions.len());
        for (index, tp) in partitions {
            let result = results.next().flatten().unwrap_or_else(|| Err(not_in_time()));
            let result = refusals.answer((&name.name, name.id, index), result);
            let log_start = |tp| call.node.replicas.with_open(tp, |partition| partition.replica.log_start().get());
            let log_start_offset = tp.and_then(log_start).unwrap_or(-1);
            answers.push(match result {
                Ok(produced) => PartitionProduceResponse {
                    index,
                    base_offset: produced.base_offset.get(),
                    log_append_time_ms: produced.log_append_time.unwrap_or(Timestamp::NONE).get(),
                    log_start_offset,
                    ..PartitionProduceResponse::default()
                },
                Err(error) => {
                    let error_code = common_code.unwrap_or_else(|| call.code(&error));
                    let refused = PartitionProduceResponse {
                        index,
                        error_code,
                        base_offset: -1,
                        log_start_offset: if WITHOUT_LOG_START.contains(&error_code) { -1 } else { log_start_offset },
                        error_message: Some(error.message.as_str().into()),
                        current_leader: leader(call, tp, error_code),
                        ..PartitionProduceResponse::default()
                    };
                    first.get_or_insert(error);
                    refused
                }
            });
        }
        responses.push(TopicProduceResponse { name: name.name, topic_id: name.id, partition_responses: answers });
    }
    let node_endpoints = if first.is_some() { leader_endpoints(call, &responses) } else { Vec::new() };
    Written { response: ProduceResponse { responses, node_endpoints, throttle_time_ms: 0 }, error: first }
}

/// Returns the addresses of the brokers that a `Produce` response names as current partition leaders (KIP-951).
fn leader_endpoints(call: &Call, responses: &[TopicProduceResponse]) -> Vec<NodeEndpoint> {
    let partitions = responses.iter().flat_map(|topic| &topic.partition_responses);
    let leaders: BTreeSet<_> = partitions.map(|it| it.current_leader.leader_id).filter(|id| *id >= 0).collect();
    let endpoints = leaders.into_iter().filter_map(|leader| endpoint(call, BrokerId::new(leader)));
    endpoints.map(|Endpoint { broker, host, port, rack }| NodeEndpoint { node_id: broker, host, port, rack }).collect()
}

fn not_in_time() -> Error {
    let message = "no majority has confirmed the batch within the request's timeout; it may still be written";
    Error::new(Problem::TimedOut, message)
}

/// Returns the leader of partition `tp` for a `Produce` response, if the batch's error `code` means that the client has
/// to send the batch to another broker.
fn leader(call: &Call, tp: Option<TopicPartition>, code: ErrorCode) -> LeaderIdAndEpoch {
    match tp {
        Some(tp) if code == ErrorCode::NOT_LEADER_OR_FOLLOWER => {
            let led = call.node.leader(tp);
            let other = led.by.filter(|leader| *leader != call.node.id && endpoint(call, *leader).is_some());
            other
                .map(|leader| LeaderIdAndEpoch { leader_id: leader.get(), leader_epoch: led.epoch.get() })
                .unwrap_or_default()
        }
        _ => LeaderIdAndEpoch::default(),
    }
}
