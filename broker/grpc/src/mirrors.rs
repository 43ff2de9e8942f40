//! The service `flowstone.v1.Mirrors`. [`flowstone_broker_mirror`] has the functions behind its unary calls.

use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::buf::Chain;
use bytes::{Buf, Bytes};
use flowstone_api::ErrorStatus;
use flowstone_broker_mirror::{offsets, reports, status, topics};
use flowstone_broker_net::sockets::receiving::CallReservations;
use flowstone_broker_node::access::{Caller, Usage};
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::records::copied::{Answered, append_copied};
use flowstone_protocol::{Error, pb};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use super::stream_guard::StreamGuard;
use super::stream_requests::{FromWire, HEAD_BYTES_MAX, StreamRequests};
use crate::bodies::respond;
use crate::calls::{Call, Serve, caller, unary_calls, unreadable};

/// Maximum number of unanswered requests of one stream. The stream is not read while it has that many.
const UNANSWERED_MAX: usize = 4_096;
/// Maximum number of requests that a stream takes before other tasks may run.
const REQUESTS_PER_TURN: usize = 64;

pub(crate) const CALLS: &[Call] = unary_calls! {
    Api::Admin, mirrors:
    CreateMirrorTopicRequest => topics::create,
    ChangeMirrorSourceRequest => topics::change_source,
    CopyOffsetsRequest => offsets::copy,
    ReportMirrorRequest => reports::report,
    ListMirrorsRequest => status::list,
    EndMirrorRequest => topics::end,
    FreezeTopicsRequest => topics::freeze,
};

pub(crate) const STREAMS: &[Call] = &[Call {
    path: "/flowstone.v1.Mirrors/AppendCopied",
    serve: Serve::Streams(|parts, call, _| Box::pin(ready(respond(CopySession::new(Arc::clone(&parts.node), call))))),
}];

impl FromWire for pb::AppendCopiedRequest {
    fn from_wire(message: Chain<Bytes, Bytes>) -> Result<Self, Status> {
        let length = message.remaining();
        let mut request = Self::decode(message).map_err(|error| Status::internal(error.to_string()))?;
        // As in `Produce`: unknown fields must not stay in memory with the batches.
        if length > HEAD_BYTES_MAX && request.batches.len() < length / 2 {
            request.batches = Bytes::copy_from_slice(&request.batches);
        }
        Ok(request)
    }
}

/// State of one `AppendCopied` call. As in `Produce`, one task reads the requests and sends the results, so a copier
/// that does not read has to wait.
struct CopySession {
    node: Arc<Node>,
    caller: Caller,
    requests: StreamRequests<pb::AppendCopiedRequest>,
    held: CallReservations,
    guard: StreamGuard,
    /// The request that is being checked or waits for buffer space. There is only one, which keeps the order.
    preparing: Option<BoxFuture<'static, Answered>>,
    unanswered: FuturesUnordered<Answered>,
    /// Result with which the stream ends once all requests are answered. `None` while it takes requests.
    ending: Option<Result<(), Error>>,
}

impl CopySession {
    fn new(node: Arc<Node>, request: http::Request<Body>) -> Self {
        let caller = caller(request.extensions());
        Self {
            guard: StreamGuard::new(&node, &caller),
            held: request.extensions().get::<CallReservations>().cloned().unwrap_or_default(),
            requests: StreamRequests::new(request.into_body(), node.config.limits.request_bytes),
            node,
            caller,
            preparing: None,
            unanswered: FuturesUnordered::new(),
            ending: None,
        }
    }

    /// Passes requests to their shards, until none is ready or no further one can be taken.
    fn drive(&mut self, cx: &mut Context<'_>) {
        // Each request checks its permissions, so changed rules need no handling here.
        if self.ending.is_none() {
            self.ending = self.guard.poll_rules_changed(cx).err().map(Err);
        }
        for _ in 0..REQUESTS_PER_TURN {
            if let Some(preparing) = &mut self.preparing {
                let Poll::Ready(answered) = preparing.poll_unpin(cx) else { return };
                self.unanswered.push(answered);
                self.preparing = None;
                self.held.release();
            }
            if self.ending.is_some() || self.unanswered.len() >= UNANSWERED_MAX || self.guard.is_throttled(cx) {
                return;
            }
            match self.requests.poll_next(cx) {
                Poll::Pending => return,
                Poll::Ready(None) => self.ending = Some(Ok(())),
                Poll::Ready(Some(Err(status))) => {
                    let bytes_max = self.node.config.limits.request_bytes;
                    let error = unreadable(&status, "AppendCopiedRequest", "limits.request_bytes", bytes_max);
                    self.ending = Some(error.map_or(Ok(()), Err));
                }
                Poll::Ready(Some(Ok(request))) => self.take(request),
            }
        }
        cx.waker().wake_by_ref();
    }

    #[allow(clippy::async_yields_async, reason = "the results of many requests are awaited at once")]
    fn take(&mut self, request: pb::AppendCopiedRequest) {
        self.node.metrics.received(Api::Produce, request.batches.len());
        self.guard.charge(Usage::BytesIn, request.batches.len());
        self.guard.charge(Usage::Requests, 1);
        let (node, caller) = (Arc::clone(&self.node), self.caller.clone());
        self.preparing = Some(Box::pin(async move { append_copied(&node, &caller, request).await }));
    }
}

impl Stream for CopySession {
    type Item = Result<pb::AppendCopiedResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.drive(cx);
        let mut results = Vec::new();
        while let Poll::Ready(Some(result)) = self.unanswered.poll_next_unpin(cx) {
            results.push(result);
        }
        if !results.is_empty() {
            return Poll::Ready(Some(Ok(pb::AppendCopiedResponse { results })));
        }
        if self.ending.is_none() || self.preparing.is_some() || !self.unanswered.is_empty() {
            return Poll::Pending;
        }
        Poll::Ready(self.ending.replace(Ok(())).and_then(Result::err).map(|error| Err(error.to_status())))
    }
}
