//! The produce streams to brokers, and the partitions whose batches are sent on them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::Notify;

use crate::error::{Error, ErrorCode};
use crate::locked;
use crate::producer::batcher::{Batch, PartitionBatches};
use crate::producer::outbox::{Outbound, Outbox};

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
    outbound: Option<Outbox>,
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
    /// The limit that holds the stream up, as the broker's last response has named it.
    throttled_by: Option<Error>,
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
        outbound.push(message);
        true
    }

    /// Fails the batches with `acks=none` that still wait for the connection, and for which `is_late` is true.
    pub(super) fn fail_unsent(&self, is_late: impl Fn(&Batch) -> bool, error: &Error) {
        let Some(unsent) = locked(&self.state).outbound.as_ref().and_then(Outbox::unsent) else { return };
        let late = locked(&unsent).take_late(is_late);
        for batch in late {
            batch.fail(error.clone());
        }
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

    /// Stores the `throttled_by` of a response.
    pub(super) fn set_throttled_by(&self, limit: &str) {
        locked(&self.state).throttled_by =
            (!limit.is_empty()).then(|| Error::new(ErrorCode::Overloaded, limit.to_owned()));
    }

    pub(super) fn throttled_by(&self) -> Option<Error> {
        locked(&self.state).throttled_by.clone()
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

    pub(super) fn up(&self, outbound: Outbox) {
        locked(&self.state).outbound = Some(outbound);
    }

    /// Marks the produce stream as closed. Returns the partitions that had requests in flight on it.
    pub(super) fn down(&self) -> Vec<Arc<PartitionQueue>> {
        let mut state = locked(&self.state);
        state.outbound = None;
        state.throttled_until = None;
        state.throttled_by = None;
        let mut queues: Vec<Arc<PartitionQueue>> = Vec::new();
        for (_, queue) in state.pending.drain() {
            if !queues.iter().any(|known| Arc::ptr_eq(known, &queue)) {
                queues.push(queue);
            }
        }
        queues
    }
}
