//! The produce requests that wait for the connection to one broker.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_protocol::pb;
use futures::Stream;
use tokio::sync::mpsc;

use crate::error::{Error, ErrorCode};
use crate::locked;
use crate::producer::ack::Outcome;
use crate::producer::batcher::Batch;
use crate::wire::Outgoing;

/// Field number of `ProduceRequest.batch`. It is the last field of the message.
const BATCH_TAG: u32 = 5;

/// A produce request queued for a broker. The number of queued requests is bounded by the in-flight limit per partition
/// or, with `acks=none`, by the producer's buffer size.
#[derive(Debug)]
pub(super) struct Outbound {
    /// The produce request without its record data, which is kept separately in `batch` to avoid a copy.
    pub(super) request: pb::ProduceRequest,
    pub(super) batch: Bytes,
    pub(super) unanswered: Option<Unanswered>,
}

/// A batch that is sent with `acks=none`, and so gets no response. The batch counts as delivered once it is handed to
/// the connection. The batch fails if this struct is dropped before then.
pub(super) struct Unanswered {
    pub(super) batch: Option<Batch>,
    pub(super) report: ReportUnanswered,
}

/// Function that reports the outcome of a batch sent with `acks=none`.
pub(super) type ReportUnanswered = Arc<dyn Fn(Batch, Outcome) + Send + Sync>;

impl std::fmt::Debug for Unanswered {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Unanswered").field("batch", &self.batch).finish_non_exhaustive()
    }
}

impl Unanswered {
    fn fail(mut self, error: Error) {
        if let Some(batch) = &self.batch {
            self.end(Outcome::Failed(batch.delivery.with_partition(error)));
        }
    }

    fn end(&mut self, outcome: Outcome) {
        if let Some(batch) = self.batch.take() {
            (self.report)(batch, outcome);
        }
    }
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        if self.batch.is_some() {
            self.end(Outcome::Failed(Error::unreachable(
                "the connection broke before the record was sent; with acks=none it is not sent again",
            )));
        }
    }
}

/// The end of the queue at which the producer adds requests. Dropping it ends the stream after the queued requests.
#[derive(Debug)]
pub(super) struct Outbox {
    sender: mpsc::UnboundedSender<Outbound>,
    /// Weak, so that the queued requests are dropped with the stream.
    queued: Weak<Queued>,
}

/// The other end, which gRPC drains as fast as the connection allows.
pub(super) struct OutboundStream(Arc<Queued>);

/// The queued requests.
#[derive(Debug)]
pub(super) struct Queued(Mutex<Queue>);

#[derive(Debug)]
struct Queue {
    /// Requests that were taken from `receiver` to check their age. They are sent first.
    checked: VecDeque<Outbound>,
    receiver: mpsc::UnboundedReceiver<Outbound>,
}

impl Outbox {
    pub(super) fn new() -> (Self, OutboundStream) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let queued = Arc::new(Queued(Mutex::new(Queue { checked: VecDeque::new(), receiver })));
        (Self { sender, queued: Arc::downgrade(&queued) }, OutboundStream(queued))
    }

    pub(super) fn push(&self, request: Outbound) {
        // If the stream is gone, the link's task is about to handle that, and sends the request again.
        let _ = self.sender.send(request);
    }

    /// Returns `None` if the stream is gone.
    pub(super) fn queued(&self) -> Option<Arc<Queued>> {
        self.queued.upgrade()
    }
}

impl Queued {
    /// Removes and fails the batches with `acks=none` that are older than `timeout`.
    pub(super) fn expire(&self, now: Instant, timeout: Duration) {
        let is_late = |outbound: &Outbound| {
            let batch = outbound.unanswered.as_ref().and_then(|unanswered| unanswered.batch.as_ref());
            batch.is_some_and(|batch| batch.is_older_than(timeout, now))
        };
        let mut queue = locked(&self.0);
        let Queue { checked, receiver } = &mut *queue;
        let all = std::mem::take(checked).into_iter().chain(std::iter::from_fn(|| receiver.try_recv().ok()));
        let (late, in_time): (VecDeque<_>, _) = all.partition(is_late);
        *checked = in_time;
        drop(queue);
        let message =
            format!("the record was not sent within {timeout:?} (it is not stored): the broker does not read");
        for unanswered in late.into_iter().filter_map(|outbound| outbound.unanswered) {
            unanswered.fail(Error::new(ErrorCode::TimedOut, message.clone()));
        }
    }

    fn poll_next(&self, context: &mut Context<'_>) -> Poll<Option<Outbound>> {
        let mut queue = locked(&self.0);
        match queue.checked.pop_front() {
            Some(outbound) => Poll::Ready(Some(outbound)),
            None => queue.receiver.poll_recv(context),
        }
    }
}

impl Stream for OutboundStream {
    type Item = Outgoing;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Poll::Ready(ready!(self.0.poll_next(context)).map(|mut outbound| {
            if let Some(unanswered) = &mut outbound.unanswered {
                unanswered.end(Outcome::Stored { base_offset: -1, log_append_time: None });
            }
            Outgoing::with_payload(&outbound.request, BATCH_TAG, outbound.batch)
        }))
    }
}
