//! `Produce`: receives batches and sends acknowledgements on one stream.
//!
//! ```text
//!   client --messages--> session --batch--> Writer --> shard: append, flush, commit
//!      ^                                                   |
//!      +----- answers, several in one response ------------+
//! ```
//!
//! The session is the state of one `Produce` call. Its `Writer` passes each batch to a shard, which is the thread that
//! runs the partition's replica. One response carries all answers that are ready.
//!
//! The same task reads the requests and sends the answers. So if a client does not read its answers, the session stops
//! reading the client's requests. A shard keeps unanswered batches in a limited buffer, and the session also stops
//! reading while its last batch waits for space there. In both cases the client's HTTP/2 window fills up, and the
//! client has to wait.
//!
//! If a client disconnects, no acknowledged batch is lost. Batches that a shard has already received are still written;
//! only their answers are dropped.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use flowstone_api::ErrorStatus;
use flowstone_broker_net::sockets::busy_poll::BusyPoll;
use flowstone_broker_net::sockets::receiving::CallReservations;
use flowstone_broker_node::access::{Caller, Usage};
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::records::batch_rules::Refused;
use flowstone_broker_node::records::write::{Write, Writer};
use flowstone_broker_node::routing::parse_tp;
use flowstone_coordination::transactions::state::TransactionVersion;
use flowstone_protocol::{Error, Timestamp, TopicId, pb};
use flowstone_replication::{Acks, Produced};
use futures::Stream;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;

use super::produce_requests::ProduceRequests;
use super::stream_guard::StreamGuard;
use crate::bodies::respond;
use crate::call_timeout::call_timeout;
use crate::calls::{caller, unreadable};

/// Maximum number of messages that a session handles before other tasks may run.
const MESSAGES_PER_TURN: usize = 64;

/// Answers one `Produce` call with a response whose body is the stream of acknowledgements.
pub(crate) fn serve(node: Arc<Node>, request: http::Request<Body>) -> http::Response<Body> {
    let held = request.extensions().get::<CallReservations>().cloned().unwrap_or_default();
    let caller = caller(request.extensions());
    let timeout = call_timeout(request.headers());
    let tells_pauses = request.headers().contains_key("tell-pauses");
    let requests = ProduceRequests::new(request.into_body(), node.config.limits.request_bytes);
    let mut session = ProduceSession::new(node, caller, requests, held);
    session.tells_pauses = tells_pauses;
    if let Some(timeout) = timeout {
        session.writer.set_timeout(timeout);
    }
    respond(session)
}

/// State of one `Produce` call: reads batches from the client, and returns a stream of answers.
struct ProduceSession {
    node: Arc<Node>,
    requests: ProduceRequests,
    /// Memory reserved for buffering the produce requests that were received on this stream.
    held: CallReservations,
    /// Whether the most recently received produce request still occupies space in the receive buffer. That space is
    /// released once the thread that runs the partition (its shard) has reserved its own space for the request's batch.
    holds_last: bool,
    /// The request that waits for a quota. No further one is read meanwhile.
    waiting: Option<pb::ProduceRequest>,
    /// Whether the client wants to learn at once that a request waits. It cannot tell that from a broker that hangs.
    tells_pauses: bool,
    /// Whether such a notice is to be sent.
    owes_notice: bool,
    writer: Writer<Sender>,
    answers: Arc<Answers>,
    guard: StreamGuard,
    busy_poll: BusyPoll,
    /// Result with which the stream ends once all requests are answered. `None` while the session still reads new
    /// requests.
    ending: Option<Result<(), Error>>,
}

/// Identifies a produce request, and the stream on which its response must be sent.
struct Sender {
    request_id: u64,
    acks: Acks,
    /// What the client is told if its batch is stored; usually empty.
    warning: String,
    answers: Arc<Answers>,
}

/// Queue of responses to send on one `Produce` stream. Both the stream's own task and the shard threads add to it.
#[derive(Debug, Default)]
struct Answers {
    /// Responses that wait to be sent. The lock is held only to add one response or to take all responses.
    state: Mutex<AnswersState>,
    session: AtomicWaker,
}

#[derive(Debug, Default)]
struct AnswersState {
    ready: Vec<pb::ProduceResult>,
    /// Number of produce requests that have not been answered yet. The number is bounded, because the session reads no
    /// more requests while the threads that write the batches (shards) have no buffer space.
    in_flight: usize,
}

impl std::fmt::Debug for ProduceSession {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ProduceSession").field("ending", &self.ending).finish_non_exhaustive()
    }
}

impl ProduceSession {
    fn new(node: Arc<Node>, caller: Caller, requests: ProduceRequests, held: CallReservations) -> Self {
        Self {
            guard: StreamGuard::new(&node, &caller),
            busy_poll: BusyPoll::new(node.poller.clone()),
            writer: Writer::new(Arc::clone(&node), caller, answer)
                .for_own_client()
                .warning_by(|sender, warning| sender.warning = warning),
            node,
            requests,
            held,
            holds_last: false,
            waiting: None,
            tells_pauses: false,
            owes_notice: false,
            answers: Arc::default(),
            ending: None,
        }
    }

    /// Reads produce requests from the stream and submits their batches for writing. Returns once the stream has no
    /// request ready, or once no further batch can be submitted for now.
    fn drive(&mut self, cx: &mut Context<'_>) {
        // The writer checks the permissions of each batch, so changed rules need no handling here.
        if self.ending.is_none()
            && let Err(error) = self.guard.poll_rules_changed(cx)
        {
            self.ending = Some(Err(error));
        }
        let mut turns = 0;
        loop {
            self.writer.drive(cx);
            if self.writer.is_preparing() {
                return;
            }
            if std::mem::take(&mut self.holds_last) {
                self.held.release();
            }
            if self.ending.is_some() || self.writer.is_full() {
                return;
            }
            let Poll::Ready(admitted) = self.guard.poll_line(cx) else { return };
            if let Some(request) = self.waiting.take() {
                match admitted {
                    Ok(()) => self.take(request),
                    Err(error) => self.ending = Some(Err(error)),
                }
                continue;
            }
            if self.guard.is_throttled(cx) {
                return;
            }
            if turns == MESSAGES_PER_TURN {
                cx.waker().wake_by_ref();
                return;
            }
            turns += 1;
            match self.requests.poll_next(cx) {
                Poll::Pending => return,
                Poll::Ready(None) => self.ending = Some(Ok(())),
                Poll::Ready(Some(Err(status))) => {
                    let bytes_max = self.node.config.limits.request_bytes;
                    self.ending = Some(
                        unreadable(&status, "ProduceRequest", "limits.request_bytes", bytes_max).map_or(Ok(()), Err),
                    );
                }
                Poll::Ready(Some(Ok(request))) => self.receive(request),
            }
        }
    }

    /// Charges a request and submits its batch, unless it must wait for a quota first.
    fn receive(&mut self, request: pb::ProduceRequest) {
        let topic = TopicId::from_slice(&request.topic_id);
        let load = self.guard.load(&self.node, Usage::BytesIn, topic, request.batch.len());
        if self.guard.lines_up(&load, request.acks() != pb::Acks::None, &self.held) {
            self.waiting = Some(request);
            self.owes_notice = self.tells_pauses;
        } else {
            self.guard.charge_load(&load);
            self.take(request);
        }
    }

    fn take(&mut self, request: pb::ProduceRequest) {
        self.node.metrics.received(Api::Produce, request.batch.len());
        self.guard.charge(Usage::Requests, 1);
        let acks = match request.acks() {
            pb::Acks::None => Acks::None,
            pb::Acks::Leader => Acks::Leader,
            pb::Acks::Quorum | pb::Acks::Unspecified => Acks::Quorum,
        };
        self.holds_last = true;
        let mut state = self.answers.state.lock();
        let is_alone = state.in_flight == 0 && state.ready.is_empty();
        state.in_flight += 1;
        drop(state);
        self.busy_poll.received(request.batch.len(), is_alone);
        let sender =
            Sender { request_id: request.request_id, acks, warning: String::new(), answers: Arc::clone(&self.answers) };
        match parse_tp(&request.topic_id, request.partition) {
            Ok(tp) => self.writer.write(Write {
                sender,
                tp,
                acks,
                transactional_id: request.transactional_id,
                accepted_queues: request.accepted_queues,
                version: TransactionVersion::V2,
                batch: request.batch,
            }),
            Err(error) => self.writer.refuse(sender, error),
        }
    }
}

impl Stream for ProduceSession {
    type Item = Result<pb::ProduceResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let session = &mut *self;
        // Registers before reading any state, so that an answer that arrives in between wakes the task again.
        session.answers.session.register(cx.waker());
        session.drive(cx);
        let mut state = session.answers.state.lock();
        if std::mem::take(&mut session.owes_notice) || !state.ready.is_empty() {
            let results = std::mem::take(&mut state.ready);
            drop(state);
            session.busy_poll.answered();
            return Poll::Ready(Some(Ok(pb::ProduceResponse {
                results,
                throttled_ms: session.guard.take_throttled_ms(),
                throttled_by: session.guard.throttled_by(),
            })));
        }
        let idle = state.in_flight == 0;
        drop(state);
        match &session.ending {
            Some(Ok(())) if idle => Poll::Ready(None),
            Some(Err(error)) if idle => {
                let status = error.to_status();
                session.ending = Some(Ok(()));
                Poll::Ready(Some(Err(status)))
            }
            _ => Poll::Pending,
        }
    }
}

/// Queues the result of a produce request, to be sent to the client on its `Produce` stream.
fn answer(sender: Sender, produced: Result<Produced, Refused>) {
    let produced = produced.map_err(|refused| refused.error);
    let Sender { request_id, acks, warning, answers } = sender;
    // With `acks=none` the client expects no answer, not even an error.
    let result = (acks != Acks::None).then(|| result(request_id, produced, warning));
    let mut state = answers.state.lock();
    state.in_flight -= 1;
    state.ready.extend(result);
    drop(state);
    answers.session.wake();
}

fn result(request_id: u64, produced: Result<Produced, Error>, warning: String) -> pb::ProduceResult {
    match produced {
        Ok(produced) => pb::ProduceResult {
            request_id,
            base_offset: produced.base_offset.get(),
            log_append_time: produced.log_append_time.unwrap_or(Timestamp::NONE).get(),
            original_timestamp: produced.is_duplicate.then_some(produced.timestamp.get()),
            error: None,
            warning,
        },
        Err(error) => pb::ProduceResult {
            request_id,
            base_offset: -1,
            log_append_time: -1,
            original_timestamp: None,
            error: Some(error.to_detail()),
            warning: String::new(),
        },
    }
}
