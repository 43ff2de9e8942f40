//! The produce streams to brokers, and the partitions whose batches are sent on them.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_protocol::pb;
use futures::Stream;
use tokio::sync::{Notify, mpsc};

use crate::error::Error;
use crate::locked;
use crate::producer::ack::Outcome;
use crate::producer::batcher::{Batch, PartitionBatches};
use crate::wire::Outgoing;

/// Field number of `ProduceRequest.batch`. It is the last field of the message.
const BATCH_TAG: u32 = 5;

/// The batches of one partition, and the produce stream to its leader.
pub(crate) struct PartitionQueue {
    pub(super) topic: Arc<str>,
    pub(super) topic_id: Bytes,
    pub(super) partition: i32,
    pub(super) state: Mutex<QueueState>,
}

pub(super) struct QueueState {
    pub(super) batches: PartitionBatches,
    pub(super) link: Option<Arc<Link>>,
    pub(super) asking_for_id: bool,
}

impl std::fmt::Debug for PartitionQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.topic, self.partition)
    }
}

/// The produce stream to one broker.
#[derive(Debug)]
pub(crate) struct Link {
    pub(super) broker: i32,
    state: Mutex<LinkState>,
    /// Signals the connection task to open a produce stream, because batches are waiting for this broker.
    pub(super) needed: Notify,
}

#[derive(Debug, Default)]
struct LinkState {
    outbound: Option<mpsc::UnboundedSender<Outbound>>,
    /// Id of the last produce request that was sent to this broker.
    last_request: u64,
    /// Maps the id of each unanswered produce request to its partition's queue.
    pending: HashMap<u64, Arc<PartitionQueue>>,
    /// Id of the newest produce request at the time of the last periodic check for stalled requests. A pending request
    /// with this id or a lower one has been unanswered for a whole check interval.
    looked_at: u64,
    /// Time until which the producer assumes that a quota is delaying the broker's responses. `None` if the broker has
    /// not throttled this stream.
    throttled_until: Option<Instant>,
}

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

impl Link {
    pub(super) fn new(broker: i32) -> Self {
        Self { broker, state: Mutex::default(), needed: Notify::new() }
    }

    pub(super) fn is_up(&self) -> bool {
        locked(&self.state).outbound.is_some()
    }

    /// Queues a produce request of the partition `queue` for this broker. Returns false if the broker is not connected.
    ///
    /// The closure `message` builds the request from a request id. The id comes from `requests`, a counter for the
    /// whole producer. The closure runs under this link's lock, so no response is handled until the closure returns.
    pub(super) fn push(
        &self,
        requests: &AtomicU64,
        queue: &Arc<PartitionQueue>,
        message: impl FnOnce(u64) -> Outbound,
    ) -> bool {
        let mut state = locked(&self.state);
        let state = &mut *state;
        let Some(outbound) = &state.outbound else { return false };
        let request_id = requests.fetch_add(1, Ordering::Relaxed) + 1;
        state.last_request = request_id;
        let message = message(request_id);
        if message.unanswered.is_none() {
            state.pending.insert(request_id, queue.clone());
        }
        // If the receiver is gone, the link's task is about to handle the end of the stream and sends the message
        // again.
        let _ = outbound.send(message);
        true
    }

    pub(super) fn take(&self, request_id: u64) -> Option<Arc<PartitionQueue>> {
        locked(&self.state).pending.remove(&request_id)
    }

    /// Records that a quota has paused the produce stream for `throttled_ms`. A similar pause is likely to follow, so
    /// the stream counts as throttled for twice that time plus one second.
    pub(super) fn throttled(&self, throttled_ms: u32) {
        let expected = 2 * Duration::from_millis(throttled_ms.into()) + Duration::from_secs(1);
        locked(&self.state).throttled_until = Some(Instant::now() + expected);
    }

    /// Returns the partitions with a request that was already in flight at the previous call of this function and is
    /// still unanswered. Returns no partitions while a quota throttles the stream, because late answers are expected
    /// then.
    pub(super) fn stalled_partitions(&self) -> Vec<Arc<PartitionQueue>> {
        let mut state = locked(&self.state);
        let before = state.looked_at;
        state.looked_at = state.last_request;
        if state.throttled_until.is_some_and(|until| Instant::now() < until) {
            return Vec::new();
        }
        let mut queues: Vec<Arc<PartitionQueue>> = Vec::new();
        for (_, queue) in state.pending.iter().filter(|(request_id, _)| **request_id <= before) {
            if !queues.iter().any(|known| Arc::ptr_eq(known, queue)) {
                queues.push(queue.clone());
            }
        }
        queues
    }

    pub(super) fn take_oldest(&self) -> Option<(u64, Arc<PartitionQueue>)> {
        let mut state = locked(&self.state);
        let oldest = *state.pending.keys().min()?;
        state.pending.remove(&oldest).map(|queue| (oldest, queue))
    }

    /// Forgets the partition's in-flight requests to this broker, so that their responses are ignored.
    pub(super) fn abandon(&self, queue: &Arc<PartitionQueue>) {
        locked(&self.state).pending.retain(|_, pending| !Arc::ptr_eq(pending, queue));
    }

    pub(super) fn up(&self, outbound: mpsc::UnboundedSender<Outbound>) {
        locked(&self.state).outbound = Some(outbound);
    }

    /// Marks the produce stream as closed. Returns the partitions that had requests in flight on it.
    pub(super) fn down(&self) -> Vec<Arc<PartitionQueue>> {
        let mut state = locked(&self.state);
        state.outbound = None;
        state.throttled_until = None;
        let mut queues: Vec<Arc<PartitionQueue>> = Vec::new();
        for (_, queue) in state.pending.drain() {
            if !queues.iter().any(|known| Arc::ptr_eq(known, &queue)) {
                queues.push(queue);
            }
        }
        queues
    }
}

/// Queue of produce requests to one broker, which gRPC drains as fast as the connection allows.
pub(super) struct OutboundStream(pub(super) mpsc::UnboundedReceiver<Outbound>);

impl Stream for OutboundStream {
    type Item = Outgoing;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(context).map(|outbound| {
            outbound.map(|mut outbound| {
                if let Some(unanswered) = &mut outbound.unanswered {
                    unanswered.end(Outcome::Stored { base_offset: -1, log_append_time: None });
                }
                Outgoing::with_payload(&outbound.request, BATCH_TAG, outbound.batch)
            })
        })
    }
}
