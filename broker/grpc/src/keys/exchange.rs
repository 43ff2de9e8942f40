//! The call `Exchange`: receives reads and appends by key, and sends their results, on one stream.
//!
//! The session is the stream of responses, and polls all calls itself. So a call needs no task, and one response carries
//! all results that are ready, such as those of the appends that shared a flush. A client that does not read its
//! responses is not read either.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use flowstone_api::ErrorStatus;
use flowstone_broker_keys::{Keys, calls};
use flowstone_broker_net::sockets::buffer_space::Reserved;
use flowstone_broker_net::sockets::busy_poll::BusyPoll;
use flowstone_broker_net::sockets::receiving::CallReservations;
use flowstone_broker_node::access::{Caller, Usage};
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::node::Node;
use flowstone_protocol::{Error, TopicId, pb};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use super::requests::Received;
use crate::calls::{caller, unreadable};
use crate::stream_guard::StreamGuard;
use crate::stream_requests::StreamRequests;

/// Memory of a stream's running calls at which it stops reading requests.
const RUNNING_BYTES_MAX: usize = 16 << 20;
/// Size from which a response takes no further result.
const RESPONSE_BYTES_AIM: usize = 256 << 10;
/// Maximum number of requests that a session reads before it looks for results.
const REQUESTS_PER_TURN: usize = 64;

/// State of one `Exchange` call.
pub(super) struct Session {
    node: Arc<Node>,
    keys: Arc<Keys>,
    caller: Caller,
    requests: StreamRequests<Received>,
    /// Buffer space of the requests that have arrived, and have not begun.
    held: CallReservations,
    /// The request that waits for a quota. No further one is read meanwhile.
    waiting: Option<Received>,
    running: FuturesUnordered<Running>,
    running_bytes: usize,
    guard: StreamGuard,
    busy_poll: BusyPoll,
    /// Result with which the stream ends once all calls are answered. `None` while it reads requests.
    ending: Option<Result<(), Error>>,
}

/// A call that has begun. It yields its result, its `bytes` and its `topic`.
struct Running {
    result: BoxFuture<'static, pb::KeyResult>,
    /// The call's share of [`RUNNING_BYTES_MAX`].
    bytes: usize,
    topic: Option<TopicId>,
    /// Buffer space of the request. It is kept, because an append may wait for the index before a shard takes it.
    _reserved: Reserved,
}

impl Future for Running {
    type Output = (pb::KeyResult, usize, Option<TopicId>);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.result.poll_unpin(cx).map(|result| (result, self.bytes, self.topic))
    }
}

impl Session {
    pub(super) fn new(node: Arc<Node>, keys: Arc<Keys>, request: http::Request<Body>) -> Self {
        let caller = caller(request.extensions());
        Self {
            held: request.extensions().get::<CallReservations>().cloned().unwrap_or_default(),
            requests: StreamRequests::new(request.into_body(), node.config.limits.request_bytes),
            waiting: None,
            running: FuturesUnordered::new(),
            running_bytes: 0,
            guard: StreamGuard::new(&node, &caller),
            busy_poll: BusyPoll::new(node.poller.clone()),
            ending: None,
            node,
            keys,
            caller,
        }
    }

    /// Begins the requests that have arrived, as far as memory and quotas allow.
    fn read(&mut self, cx: &mut Context<'_>) {
        // Each request's permissions are checked, so changed rules need no handling here.
        if self.ending.is_none()
            && let Err(error) = self.guard.poll_rules_changed(cx)
        {
            self.ending = Some(Err(error));
        }
        for _ in 0..REQUESTS_PER_TURN {
            if self.ending.is_some() || self.running_bytes >= RUNNING_BYTES_MAX {
                return;
            }
            let Poll::Ready(admitted) = self.guard.poll_line(cx) else { return };
            if let Some(received) = self.waiting.take() {
                match admitted {
                    Ok(()) if is_append(&received) => self.begin(received, true),
                    Ok(()) if self.guard.is_throttled(cx) => {
                        self.waiting = Some(received);
                        return;
                    }
                    Ok(()) => self.receive(received, cx),
                    Err(error) => self.ending = Some(Err(error)),
                }
                continue;
            }
            if self.guard.is_throttled(cx) {
                return;
            }
            match self.requests.poll_next(cx) {
                Poll::Pending => return,
                Poll::Ready(None) => self.ending = Some(Ok(())),
                Poll::Ready(Some(Err(status))) => {
                    let bytes_max = self.node.config.limits.request_bytes;
                    let error = Error::from_status(&status)
                        .or_else(|| unreadable(&status, "KeyRequest", "limits.request_bytes", bytes_max));
                    self.ending = Some(error.map_or(Ok(()), Err));
                }
                Poll::Ready(Some(Ok(received))) => self.receive(received, cx),
            }
        }
        cx.waker().wake_by_ref();
    }

    /// Begins a request, unless it must wait for a quota first.
    fn receive(&mut self, received: Received, cx: &mut Context<'_>) {
        let usage = if is_append(&received) { Usage::BytesIn } else { Usage::BytesOut };
        let load = self.guard.load(&self.node, usage, TopicId::from_slice(&received.request.topic_id), received.bytes);
        let waits = match usage {
            Usage::BytesIn => self.guard.lines_up(&load, true, &self.held),
            _ => self.guard.must_wait_to_read(&load, cx),
        };
        if waits {
            self.waiting = Some(received);
        } else {
            self.begin(received, false);
        }
    }

    /// `is_charged` says whether the request has waited in line, which charges its bytes.
    fn begin(&mut self, Received { request, bytes }: Received, is_charged: bool) {
        let topic = TopicId::from_slice(&request.topic_id);
        self.node.metrics.received(Api::Keys, bytes);
        self.busy_poll.received(bytes, self.running.is_empty());
        let call = calls::begin(&self.keys, &self.caller, request);
        self.guard.charge(Usage::Requests, 1);
        if call.written_bytes > 0 && !is_charged {
            let load = self.guard.load(&self.node, Usage::BytesIn, topic, call.written_bytes);
            self.guard.charge_load(&load);
        }
        // The call's key keeps the whole request in memory.
        let bytes = bytes + call.memory_bytes;
        self.running_bytes += bytes;
        self.running.push(Running { result: call.result, bytes, topic, _reserved: self.held.take() });
    }

    /// Returns the results that are ready; `None` if there is none.
    fn respond(&mut self, cx: &mut Context<'_>) -> Option<pb::KeyResponse> {
        let (mut results, mut response_bytes) = (Vec::new(), 0);
        while response_bytes < RESPONSE_BYTES_AIM
            && let Poll::Ready(Some((result, bytes, topic))) = self.running.poll_next_unpin(cx)
        {
            self.running_bytes -= bytes;
            let result_bytes = result.encoded_len();
            if !result.records.is_empty() {
                let load = self.guard.load(&self.node, Usage::BytesOut, topic, result_bytes);
                self.guard.charge_read(&load);
            }
            response_bytes += result_bytes;
            results.push(result);
        }
        if results.is_empty() {
            return None;
        }
        self.node.metrics.sent_bytes(Api::Keys, response_bytes);
        self.busy_poll.answered();
        Some(pb::KeyResponse { results, throttled_ms: self.guard.take_throttled_ms() })
    }
}

fn is_append(received: &Received) -> bool {
    matches!(received.request.call, Some(pb::key_request::Call::Append(_)))
}

impl Stream for Session {
    type Item = Result<pb::KeyResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.read(cx);
        if let Some(response) = self.respond(cx) {
            return Poll::Ready(Some(Ok(response)));
        }
        if !self.running.is_empty() {
            return Poll::Pending;
        }
        match self.ending.as_mut().map(|ending| std::mem::replace(ending, Ok(()))) {
            None => Poll::Pending,
            Some(Ok(())) => Poll::Ready(None),
            Some(Err(error)) => Poll::Ready(Some(Err(error.to_status()))),
        }
    }
}
