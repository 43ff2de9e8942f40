//! The produce requests that wait for the connection to one broker.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use flowstone_protocol::pb;
use futures::Stream;
use tokio::sync::mpsc;

use crate::connection::wire::Outgoing;
use crate::error::Error;
use crate::locked;
use crate::producer::ack::Outcome;
use crate::producer::batcher::Batch;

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
    pub(super) fn fail(mut self, error: Error) {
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

/// Adds requests to the queue of one produce stream. Dropping it ends the stream after the queued requests.
#[derive(Debug)]
pub(super) struct Outbox {
    sender: mpsc::UnboundedSender<Outbound>,
    /// Weak, so that the queued requests are dropped with the stream.
    unsent: Weak<Mutex<Unsent>>,
}

/// Gives the queued requests to gRPC, as fast as the connection takes them.
pub(super) struct OutboundStream(Arc<Mutex<Unsent>>);

/// The queued requests. They are shared, so that the producer can remove some while the connection takes none.
#[derive(Debug)]
pub(super) struct Unsent {
    /// Requests that were taken from `receiver` in search of late ones. They are sent first.
    checked: VecDeque<Outbound>,
    receiver: mpsc::UnboundedReceiver<Outbound>,
}

impl Outbox {
    pub(super) fn new() -> (Self, OutboundStream) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let unsent = Arc::new(Mutex::new(Unsent { checked: VecDeque::new(), receiver }));
        (Self { sender, unsent: Arc::downgrade(&unsent) }, OutboundStream(unsent))
    }

    pub(super) fn push(&self, request: Outbound) {
        // If the stream is gone, a batch with `acks=none` fails here. The link's task sends any other one again.
        let _ = self.sender.send(request);
    }

    /// Returns `None` if the stream is gone.
    pub(super) fn unsent(&self) -> Option<Arc<Mutex<Unsent>>> {
        self.unsent.upgrade()
    }
}

impl Unsent {
    /// Removes and returns the batches with `acks=none` for which `is_late` is true.
    pub(super) fn take_late(&mut self, is_late: impl Fn(&Batch) -> bool) -> Vec<Unanswered> {
        self.checked.extend(std::iter::from_fn(|| self.receiver.try_recv().ok()));
        let mut late = Vec::new();
        self.checked.retain_mut(|outbound| {
            let taken = outbound.unanswered.take_if(|unanswered| unanswered.batch.as_ref().is_some_and(&is_late));
            let stays = taken.is_none();
            late.extend(taken);
            stays
        });
        late
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Outbound>> {
        match self.checked.pop_front() {
            Some(outbound) => Poll::Ready(Some(outbound)),
            None => self.receiver.poll_recv(context),
        }
    }
}

impl Stream for OutboundStream {
    type Item = Outgoing;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = ready!(locked(&self.0).poll_next(context));
        Poll::Ready(next.map(|mut outbound| {
            if let Some(unanswered) = &mut outbound.unanswered {
                unanswered.end(Outcome::Stored { base_offset: -1, log_append_time: None });
            }
            Outgoing::with_payload(&outbound.request, BATCH_TAG, outbound.batch)
        }))
    }
}
