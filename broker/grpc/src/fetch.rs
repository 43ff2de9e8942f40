//! The call `Fetch`: sends batches to the client as they are committed. The client limits how many bytes the broker may
//! send by granting flow control credit.
//!
//! ```text
//!   shard --read--> arrivals --CRC--> ready --credit--> client
//!     ^                                 |
//!     +---- next read, one at a time per partition ----+
//! ```
//!
//! A shard is a thread that runs replicas and reads their logs. It puts each finished read into the queue `arrivals`.
//! The session (the state of one `Fetch` call) verifies the checksums, and moves the result to the queue `ready`. From
//! there, results are sent as the client's credit allows.
//!
//! At any time, each partition of the session is in one of two states. Either its shard has a read request, which is
//! running or waits ("parked") until new records are committed. Or the partition waits in the session's queue for
//! buffer space. Only a partition that has reached the client's `end_offset` is in neither.
//!
//! A read that waits for the archive counts as parked, so that a slow archive does not hold up the other partitions.
//!
//! The session starts a read only while it uses less than [`READY_BYTES_MAX`] of buffer space. Parked reads reserve no
//! space, so they may all return at the same time and exceed that limit. Results beyond [`ARRIVED_BYTES_MAX`] are
//! dropped and read again later. A client that stops reading therefore uses at most `ARRIVED_BYTES_MAX` of memory, plus
//! one batch and a few bytes for each partition.
//!
//! The session is not a task of its own. It is the stream of responses, and is polled only while HTTP/2 can send more.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use flowstone_api::ErrorStatus;
use flowstone_broker_net::sockets::receiving::CallReservations;
use flowstone_broker_node::access::{Caller, Load, Operation, Usage};
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::records::read::{PartitionReader, ReadFrom, Turns, Unsent};
use flowstone_broker_node::routing::{find, parse_tp};
use flowstone_protocol::{Error, ErrorCode, LeaderEpoch, Offset, TopicPartition, pb};
use flowstone_replication::ReadAnswer;
use futures::Stream;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use prost::Message;
use tonic::{Status, Streaming};

use super::stream_guard::StreamGuard;
use crate::calls::unreadable;

/// Buffer space of one fetch stream, for unsent responses and running reads. It is enough to have the next response
/// ready when the previous one has been sent.
const READY_BYTES_MAX: usize = 1 << 20;
/// Hard limit on the size of a fetch stream's unsent responses. Read results that exceed it are dropped and read again
/// later.
const ARRIVED_BYTES_MAX: usize = 4 << 20;
/// Maximum number of client requests that a fetch stream handles in a row before it sends responses again.
const REQUESTS_PER_TURN: usize = 64;
/// Threshold for purging outdated entries, such as those of removed partitions, from a fetch stream's queue. The queue
/// is purged when its length exceeds twice the number of partitions plus this value.
const STALE_MAX: usize = 64;

/// State of one `Fetch` call: receives the client's partitions and credit, and returns a stream of batches.
pub(crate) struct FetchSession {
    node: Arc<Node>,
    caller: Caller,
    requests: Streaming<pb::FetchRequest>,
    /// Buffer space reserved for the client's incoming request messages. Each message's space is released after the
    /// message was handled.
    held: CallReservations,
    guard: StreamGuard,
    /// Read position in each partition of this stream, keyed by the fetch id (a number that the client chose for the
    /// partition). This map and the map `failed` together have at most `limits.fetch_partitions` entries.
    positions: HashMap<u32, Position>,
    /// Maps each partition to its fetch id: the number by which the client refers to the partition on this stream. A
    /// partition has at most one fetch id per stream.
    readers: HashMap<TopicPartition, u32>,
    /// Partitions that could not be read and whose error has not been sent yet. The key is the fetch id, a number that
    /// the client chose for the partition.
    failed: HashMap<u32, Generation>,
    /// Partitions that wait for their next log read, in order of arrival. Each entry holds a fetch id, the number that
    /// the client chose for the partition. An entry becomes stale when the client removes the partition or requests the
    /// partition again.
    waiting: VecDeque<(u32, Generation)>,
    arrivals: Arc<Arrivals>,
    turns: Turns,
    /// Responses that wait for flow control credit, oldest first. Their checksums are already verified. A response may
    /// be outdated: the client may since have removed its partition from the stream, or requested that partition again.
    ready: VecDeque<Ready>,
    ready_bytes: usize,
    /// Error responses that can be sent immediately, because no earlier response for the partition is queued. May
    /// include outdated errors for partitions that the client has since removed from the stream or requested again.
    errors: VecDeque<Ready>,
    /// Buffer space reserved for this stream's pending log reads: the most bytes that they can return in total. Reads
    /// that wait for new records are not counted.
    reading_bytes: usize,
    /// Flow control credit: how many more bytes the client allows the broker to send. It may become negative, because a
    /// response may be larger than the remaining credit.
    credit: i64,
    /// Counter that gives a unique number to each read, and to each read position that the client sets. The numbers are
    /// used to recognise outdated read results.
    count: u64,
    /// Result with which the stream will end: `Ok` if the client has closed its sending half, or the error that ends
    /// the stream. `None` while the session still reads requests.
    ending: Option<Result<(), Error>>,
    ended: bool,
}

/// Number that distinguishes successive uses of one fetch id (the client's handle for a partition), so that results for
/// an earlier use are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Generation(u64);

/// Content of one `flowstone.v1.FetchResponse`. The batches are references to the parts of the log that were read.
#[derive(Debug)]
pub(crate) struct Fetched {
    pub(crate) fetch_id: u32,
    pub(crate) session: u32,
    /// Bytes of the record batches. Each chunk has whole batches.
    pub(crate) chunks: Vec<Bytes>,
    /// Total size of `chunks`.
    pub(crate) bytes: usize,
    pub(crate) high_watermark: i64,
    pub(crate) last_stable_offset: i64,
    pub(crate) log_start: i64,
    pub(crate) aborted: Vec<pb::AbortedTransaction>,
    pub(crate) error: Option<pb::ErrorDetail>,
    pub(crate) throttled_ms: u32,
    pub(crate) tombstones_removed_to: i64,
}

/// A fetch response that is queued for sending to the client.
struct Ready {
    generation: Generation,
    fetched: Fetched,
    /// `None` for an error.
    unsent: Option<Unsent>,
}

/// Read position and state of one partition that the client reads on this fetch stream.
struct Position {
    generation: Generation,
    session: u32,
    reader: PartitionReader,
    read: Option<ReadUnderWay>,
    /// Number of queued responses for this partition.
    in_line: usize,
}

#[derive(Clone, Copy)]
struct ReadUnderWay {
    number: u64,
    /// Bytes of the stream's buffer space reserved for this read; 0 if the read is parked.
    bytes: usize,
    since: Instant,
}

/// Queue that passes finished reads from the shard threads to the fetch session.
#[derive(Debug, Default)]
struct Arrivals {
    /// Finished reads that the fetch session has not handled yet.
    queue: Mutex<Vec<Arrival>>,
    session: AtomicWaker,
}

#[derive(Debug)]
struct Arrival {
    fetch_id: u32,
    number: u64,
    read: Result<ReadAnswer, Error>,
}

impl std::fmt::Debug for FetchSession {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FetchSession").field("positions", &self.positions.len()).finish_non_exhaustive()
    }
}

impl FetchSession {
    pub(crate) fn new(
        node: Arc<Node>,
        caller: Caller,
        requests: Streaming<pb::FetchRequest>,
        held: CallReservations,
    ) -> Self {
        let guard = StreamGuard::new(&node, &caller);
        Self {
            node,
            caller,
            requests,
            held,
            guard,
            positions: HashMap::new(),
            readers: HashMap::new(),
            failed: HashMap::new(),
            waiting: VecDeque::new(),
            arrivals: Arc::default(),
            turns: Turns::default(),
            ready: VecDeque::new(),
            ready_bytes: 0,
            errors: VecDeque::new(),
            reading_bytes: 0,
            credit: 0,
            count: 0,
            ending: None,
            ended: false,
        }
    }

    fn take_requests(&mut self, cx: &mut Context<'_>) {
        for _ in 0..REQUESTS_PER_TURN {
            if self.ending.is_some() {
                return;
            }
            match Pin::new(&mut self.requests).poll_next(cx) {
                Poll::Pending => return,
                Poll::Ready(Some(Ok(request))) => {
                    if let Err(error) = self.take(request) {
                        self.ending = Some(Err(error));
                    }
                    self.held.release();
                }
                Poll::Ready(Some(Err(status))) => {
                    let bytes_max = self.node.config.limits.admin_request_bytes;
                    let error = unreadable(&status, "FetchRequest", "limits.admin_request_bytes", bytes_max);
                    self.ending = Some(error.map_or(Ok(()), Err));
                }
                // The client has only closed its sending half. The session still uses the remaining credit.
                Poll::Ready(None) => self.ending = Some(Ok(())),
            }
        }
        cx.waker().wake_by_ref();
    }

    fn take(&mut self, request: pb::FetchRequest) -> Result<(), Error> {
        self.node.metrics.received(Api::Fetch, request.encoded_len());
        let partitions_max = self.node.config.limits.fetch_partitions;
        let too_many = || {
            Error::new(
                ErrorCode::InvalidRequest,
                format!(
                    "more than {partitions_max} partitions on one fetch stream (limits.fetch_partitions); open a second \
                     stream for the rest"
                ),
            )
        };
        if request.set.len().max(request.remove.len()) > partitions_max {
            return Err(too_many());
        }
        for fetch_id in request.remove {
            self.forget(fetch_id);
        }
        for wanted in request.set {
            self.forget(wanted.fetch_id);
            if self.positions.len() + self.failed.len() >= partitions_max {
                return Err(too_many());
            }
            let generation = self.next_generation();
            match self.position(&wanted, generation) {
                Ok(position) => {
                    self.readers.insert(position.reader.tp(), wanted.fetch_id);
                    self.positions.insert(wanted.fetch_id, position);
                    self.wait(wanted.fetch_id, generation);
                }
                Err(error) => self.fail(wanted.fetch_id, wanted.session, generation, 0, error),
            }
        }
        // The client may grant any credit. The session's memory is limited independently of it.
        let more = i64::try_from(request.credit_bytes).unwrap_or(i64::MAX);
        self.credit = self.credit.saturating_add(more);
        Ok(())
    }

    fn next_generation(&mut self) -> Generation {
        self.count += 1;
        Generation(self.count)
    }

    fn position(&self, wanted: &pb::FetchPartition, generation: Generation) -> Result<Position, Error> {
        let tp = parse_tp(&wanted.topic_id, wanted.partition)?;
        let partition = find(&self.node, &self.caller, Operation::Read, tp)?;
        if let Some(reader) = self.readers.get(&tp) {
            let error = Error::new(
                ErrorCode::InvalidRequest,
                format!(
                    "fetch_id {reader} already reads this partition on the same stream; use that fetch_id, or open a \
                     second stream"
                ),
            );
            return Err(self.node.explain(error, &partition));
        }
        let committed = match pb::IsolationLevel::try_from(wanted.isolation) {
            Ok(pb::IsolationLevel::Unspecified | pb::IsolationLevel::ReadUncommitted) => false,
            Ok(pb::IsolationLevel::ReadCommitted) => true,
            Err(_) => {
                let error = Error::new(
                    ErrorCode::InvalidRequest,
                    format!(
                        "isolation level {} is not known: read_uncommitted is 1, read_committed 2; upgrade the broker \
                         to use a newer level",
                        wanted.isolation
                    ),
                );
                return Err(self.node.explain(error, &partition));
            }
        };
        let from = ReadFrom {
            offset: Offset::new(wanted.offset),
            last_epoch: (wanted.last_epoch >= 0).then(|| LeaderEpoch::new(wanted.last_epoch)),
            any_replica: wanted.from_any_replica,
            known_high_watermark: (wanted.from_any_replica && wanted.known_high_watermark > 0)
                .then(|| Offset::new(wanted.known_high_watermark)),
            committed,
        };
        let tally = self.node.tally_reads(&self.caller, &partition);
        let end = (wanted.end_offset > 0).then(|| Offset::new(wanted.end_offset));
        let reader = PartitionReader::new(partition, from).counting(tally).ending_at(end);
        Ok(Position { generation, session: wanted.session, reader, read: None, in_line: 0 })
    }

    /// Stops reading the partition with this fetch id, and returns its read position. Results of reads in progress will
    /// be ignored.
    fn forget(&mut self, fetch_id: u32) -> Option<Position> {
        self.failed.remove(&fetch_id);
        let old = self.positions.remove(&fetch_id)?;
        self.reading_bytes -= old.read.map_or(0, |read| read.bytes);
        self.readers.remove(&old.reader.tp());
        Some(old)
    }

    /// Stops reading the partitions that the caller may no longer read, and drops their unsent batches.
    fn check_permissions(&mut self) {
        let denied = self.positions.iter().filter_map(|(fetch_id, position)| {
            let found = find(&self.node, &self.caller, Operation::Read, position.reader.tp());
            let error = found
                .err()
                .filter(|error| matches!(error.code, ErrorCode::PermissionDenied | ErrorCode::InternalTopic))?;
            Some((*fetch_id, position.session, error))
        });
        for (fetch_id, session, error) in denied.collect::<Vec<_>>() {
            // The new generation makes the queued responses stale.
            let generation = self.next_generation();
            self.fail(fetch_id, session, generation, 0, error);
        }
    }

    /// Queues a partition for its next read.
    fn wait(&mut self, fetch_id: u32, generation: Generation) {
        if self.waiting.len() > 2 * self.positions.len() + STALE_MAX {
            let positions = &self.positions;
            let stays = |id: &u32, generation: &Generation| {
                positions.get(id).is_some_and(|position| position.generation == *generation && position.read.is_none())
            };
            self.waiting.retain(|(id, generation)| stays(id, generation));
        }
        self.waiting.push_back((fetch_id, generation));
    }

    /// Stops reading a partition and queues `error` for the client. `session` is a number that the client chose when it
    /// requested the partition; the response repeats it. `in_line` is the number of responses that are already queued
    /// for this partition; they must be sent before the error.
    fn fail(&mut self, fetch_id: u32, session: u32, generation: Generation, in_line: usize, error: Error) {
        self.node.metrics.refused(Api::Fetch, &error);
        self.forget(fetch_id);
        self.failed.insert(fetch_id, generation);
        let fetched = Fetched {
            fetch_id,
            session,
            chunks: Vec::new(),
            bytes: 0,
            high_watermark: -1,
            last_stable_offset: -1,
            log_start: -1,
            aborted: Vec::new(),
            error: Some(error.to_detail()),
            throttled_ms: 0,
            tombstones_removed_to: 0,
        };
        let error = Ready { generation, fetched, unsent: None };
        if in_line > 0 {
            self.ready.push_back(error);
            return;
        }
        if self.errors.len() > 2 * self.failed.len() + STALE_MAX {
            let failed = &self.failed;
            self.errors.retain(|error| failed.get(&error.fetched.fetch_id) == Some(&error.generation));
        }
        self.errors.push_back(error);
    }

    fn take_arrivals(&mut self) {
        let arrived = std::mem::take(&mut *self.arrivals.queue.lock());
        for Arrival { fetch_id, number, read } in arrived {
            let Some(position) = self.positions.get_mut(&fetch_id) else { continue };
            let Some(under_way) = position.read.filter(|read| read.number == number) else { continue };
            position.read = None;
            self.reading_bytes -= under_way.bytes;
            let (session, generation, in_line) = (position.session, position.generation, position.in_line);
            if read.is_ok() && self.ready_bytes > ARRIVED_BYTES_MAX {
                // Many parked reads have returned at once. This read is repeated when there is space.
                self.wait(fetch_id, generation);
                continue;
            }
            let answer = match position.reader.finish(&self.node, read) {
                Ok(Some(answer)) => answer,
                Ok(None) => {
                    self.wait(fetch_id, generation);
                    continue;
                }
                Err(error) => {
                    self.fail(fetch_id, session, generation, in_line, error);
                    continue;
                }
            };
            let bytes = answer.bytes.len();
            if bytes > 0 {
                position.in_line += 1;
                // The time that a parked read waits for new records does not count as latency.
                let since = (under_way.bytes > 0).then_some(under_way.since);
                self.node.metrics.sent(Api::Fetch, since, bytes);
                self.ready_bytes += bytes;
                let fetched = Fetched {
                    fetch_id,
                    session,
                    chunks: answer.bytes.chunks,
                    bytes,
                    high_watermark: answer.high_watermark.get(),
                    last_stable_offset: answer.last_stable_offset.get(),
                    log_start: answer.log_start.get(),
                    aborted: answer
                        .aborted
                        .into_iter()
                        .map(|(producer, first)| pb::AbortedTransaction {
                            producer_id: producer.get(),
                            first_offset: first.get(),
                        })
                        .collect(),
                    error: None,
                    throttled_ms: 0,
                    tombstones_removed_to: answer.tombstones_removed_to.get(),
                };
                self.ready.push_back(Ready { generation, fetched, unsent: Some(position.reader.unsent()) });
            }
            self.wait(fetch_id, generation);
        }
    }

    /// Starts log reads for the partitions in the queue `waiting`, oldest first, while the client has granted flow
    /// control credit and there is buffer space for the results.
    fn start_reads(&mut self) {
        let response_bytes = self.node.config.limits.fetch_response_bytes;
        while self.credit > 0 && self.ready_bytes + self.reading_bytes < READY_BYTES_MAX {
            let Some((fetch_id, generation)) = self.waiting.pop_front() else { return };
            let Some(position) = self.positions.get_mut(&fetch_id) else { continue };
            if position.read.is_some() || position.generation != generation || position.reader.is_at_end() {
                continue;
            }
            self.count += 1;
            let number = self.count;
            let since = Instant::now();
            let arrivals = Arc::downgrade(&self.arrivals);
            // A read at the end of the log reserves no buffer space, so that it does not delay others.
            let bytes = position.reader.start(&self.node, &self.turns, response_bytes, move |read| {
                if let Some(arrivals) = arrivals.upgrade() {
                    arrivals.queue.lock().push(Arrival { fetch_id, number, read });
                    arrivals.session.wake();
                }
            });
            position.read = Some(ReadUnderWay { number, bytes, since });
            self.reading_bytes += bytes;
        }
    }

    /// Removes and returns the next response that may be sent. A response needs flow-control credit from the client. An
    /// error needs no credit, and waits only for earlier responses of the same partition.
    fn next_response(&mut self) -> Option<Fetched> {
        while let Some(Ready { generation, fetched, .. }) = self.errors.pop_front() {
            if self.failed.get(&fetched.fetch_id) == Some(&generation) {
                self.failed.remove(&fetched.fetch_id);
                return Some(fetched);
            }
        }
        while let Some(Ready { generation, fetched, .. }) = self.ready.front() {
            let position = self.positions.get_mut(&fetched.fetch_id).filter(|at| at.generation == *generation);
            let failed = self.failed.get(&fetched.fetch_id) == Some(generation);
            let stale = position.is_none() && !failed;
            if !stale && fetched.error.is_none() && self.credit <= 0 {
                return None;
            }
            if let Some(position) = position {
                position.in_line -= 1;
            }
            let Ready { mut fetched, unsent, .. } = self.ready.pop_front()?;
            self.ready_bytes -= fetched.bytes;
            if stale {
                continue;
            }
            if let Some(Err(error)) = unsent.map(|unsent| unsent.hide_erased(&mut fetched.chunks)) {
                self.forget(fetched.fetch_id);
                (fetched.chunks, fetched.error) = (Vec::new(), Some(error.to_detail()));
            }
            fetched.bytes = fetched.chunks.iter().map(Bytes::len).sum();
            if fetched.error.is_some() {
                self.failed.remove(&fetched.fetch_id);
            }
            self.credit -= fetched.bytes as i64;
            return Some(fetched);
        }
        None
    }

    fn load(&self, response: &Fetched) -> Load {
        let topic = self.positions.get(&response.fetch_id).map(|position| position.reader.tp().topic);
        self.guard.load(&self.node, Usage::BytesOut, topic, response.bytes)
    }

    /// Returns whether the next records must wait for a debt, such as that of the client's previous stream.
    fn must_wait_for_debt(&mut self, cx: &mut Context<'_>) -> bool {
        let next = self.ready.front().filter(|_| self.credit > 0 && self.errors.is_empty());
        let load = next.map(|next| self.load(&next.fetched));
        load.is_some_and(|load| self.guard.must_wait_to_read(&load, cx))
    }

    /// Returns whether the session can send nothing more. Call this only after the client has closed its sending half,
    /// when no further flow control credit can arrive.
    fn is_done(&self) -> bool {
        self.credit <= 0 || (self.ready.is_empty() && self.positions.values().all(|at| at.reader.is_at_end()))
    }
}

impl Stream for FetchSession {
    type Item = Result<Fetched, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let session = &mut *self;
        if session.ended {
            return Poll::Ready(None);
        }
        // Registers before reading any state, so that a result that arrives in between wakes the task again.
        session.arrivals.session.register(cx.waker());
        if !matches!(session.ending, Some(Err(_))) {
            match session.guard.poll_rules_changed(cx) {
                Ok(true) => session.check_permissions(),
                Ok(false) => {}
                Err(error) => session.ending = Some(Err(error)),
            }
        }
        session.take_requests(cx);
        session.take_arrivals();
        // Starts the next reads before the response is returned, so that they run while it is sent.
        session.start_reads();
        if let Some(Err(error)) = &session.ending {
            session.ended = true;
            return Poll::Ready(Some(Err(error.to_status())));
        }
        if session.guard.is_throttled(cx) || session.must_wait_for_debt(cx) {
            return Poll::Pending;
        }
        if let Some(mut response) = session.next_response() {
            let load = session.load(&response);
            session.guard.charge_read(&load);
            response.throttled_ms = session.guard.take_throttled_ms();
            // The response has freed space.
            session.start_reads();
            return Poll::Ready(Some(Ok(response)));
        }
        // Stale responses may have been dropped, which frees space.
        session.start_reads();
        if session.ending.is_some() && session.is_done() {
            session.ended = true;
            return Poll::Ready(None);
        }
        Poll::Pending
    }
}
