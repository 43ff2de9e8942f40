//! The task behind a [`Link`]: keeps the produce stream to one broker open, and handles that broker's answers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_basics::backoff::Backoff;
use flowstone_protocol::pb;

use super::ProducerCore;
use crate::connection::wire;
use crate::error::{Error, ErrorCode};
use crate::locked;
use crate::producer::link::{Link, PartitionQueue};
use crate::producer::outbox::Outbox;
use crate::quota_kind::QuotaKind;
use crate::retry::{CONNECT_DELAYS, jittered};

/// How long a producer that was dropped without `close` waits for a broker to finish reading its produce stream.
const LEAVE_MAX: Duration = Duration::from_secs(5);

/// Keeps a stream to one broker open while there is something to send to that broker.
pub(super) async fn run_link(core: Arc<ProducerCore>, link: Arc<Link>) {
    let mut backoff = Backoff::default();
    loop {
        tokio::select! {
            () = link.needed.notified() => {}
            () = core.stopped() => return,
        }
        while core.has_work_for(&link) {
            let mut answered = false;
            let error = {
                let mut stream = std::pin::pin!(serve_link(&core, &link, &mut answered));
                tokio::select! {
                    error = &mut stream => error,
                    () = core.stopped() => {
                        link.down();
                        if core.settings.acks == pb::Acks::None {
                            // This client ends its side of the stream after its last batch. The broker receives
                            // everything and then ends its side. With `acks=none` this is the only confirmation. With
                            // other acks all batches are answered already, so there is no need to wait for a broker
                            // that may hang.
                            let until = *locked(&core.leave_by);
                            let until = until.unwrap_or_else(|| tokio::time::Instant::now() + LEAVE_MAX);
                            let _ = tokio::time::timeout_at(until, stream).await;
                        }
                        return;
                    }
                }
            };
            if answered {
                backoff.succeeded();
            }
            tracing::debug!(broker = link.broker, %error, "produce stream ended");
            if error.code() == ErrorCode::MessageTooLarge {
                core.refuse_oldest(&link, &error);
            }
            let under_way = link.down();
            for queue in core.all_queues() {
                let mut state = locked(&queue.state);
                if under_way.iter().any(|known| Arc::ptr_eq(known, &queue)) {
                    state.batches.connection_lost(Some(error.clone()));
                } else if state.link.as_ref().is_some_and(|known| Arc::ptr_eq(known, &link)) {
                    state.batches.set_trouble(error.clone());
                } else {
                    continue;
                }
                if !state.batches.is_idle() {
                    core.cluster.mark_stale(&queue.topic);
                }
                if error.is_final() && state.link.as_ref().is_some_and(|known| Arc::ptr_eq(known, &link)) {
                    let ended = state.batches.refuse(&error);
                    core.note_failures(&ended);
                    drop(state);
                    core.finish(ended);
                }
            }
            tokio::select! {
                () = tokio::time::sleep(jittered(backoff.failed(CONNECT_DELAYS))) => {}
                () = core.stopped() => return,
            }
        }
    }
}

/// Opens a produce stream to the broker that `link` connects to, and handles the broker's responses. Returns the error
/// that ends the stream. Sets the flag `answered` once a response has arrived.
async fn serve_link(core: &Arc<ProducerCore>, link: &Arc<Link>, answered: &mut bool) -> Error {
    let address = core.cluster.snapshot().address(link.broker).cloned();
    let Some(address) = address else {
        return Error::unreachable(format!("the address of broker {} is not known", link.broker));
    };
    let settings = core.cluster.settings();
    let channel = match settings.connect(&address).await {
        Ok(channel) => channel,
        Err(error) => return error,
    };
    let (outbox, outbound) = Outbox::new();
    let mut outbox = Some(outbox);
    let mut start_sending = || {
        if let Some(outbox) = outbox.take() {
            link.up(outbox);
            core.dispatch_link(link);
        }
    };
    // Batches can follow the call's headers at once, unless the broker may refuse the client's credentials. With
    // `acks=none` the batches of a refused call would be lost without an error.
    if settings.access.is_plain() {
        start_sending();
    }
    let timeout = core.batching.delivery_timeout.saturating_sub(core.batching.linger);
    let call = wire::open_produce(channel, timeout, outbound, settings.message_bytes_max).await;
    let mut answers = match call {
        Ok(answers) => answers,
        Err(status) => return Error::from_status(&address, status),
    };
    start_sending();
    loop {
        match answers.message::<pb::ProduceResponse>().await {
            Some(Ok(response)) => {
                *answered = true;
                link.set_throttled_by(&response.throttled_by);
                if response.throttled_ms > 0 {
                    link.throttled(response.throttled_ms);
                    core.cluster.waits().throttled(&address, QuotaKind::BytesIn, response.throttled_ms);
                }
                core.answered(link, response);
            }
            Some(Err(status)) => return Error::from_status(&address, status),
            None => return Error::unreachable(format!("the broker at {address} ended the stream")),
        }
    }
}

impl ProducerCore {
    fn answered(&self, link: &Arc<Link>, response: pb::ProduceResponse) {
        let now = Instant::now();
        let mut touched: Vec<Arc<PartitionQueue>> = Vec::new();
        for result in response.results {
            let Some(queue) = link.take(result.request_id) else { continue };
            if !result.warning.is_empty() {
                locked(&queue.state).batches.warned(result.request_id, &result.warning);
                self.first_warning.call_once(|| tracing::warn!(topic = %queue.topic, "{}", result.warning));
            }
            let answer = match &result.error {
                None => Ok((result.base_offset, (result.log_append_time >= 0).then_some(result.log_append_time))),
                Some(detail) => Err(self.judged(&queue, Error::from_detail(detail))),
            };
            if let Err(error) = &answer {
                self.cluster.refused(&queue.topic, queue.partition, error);
            }
            self.end_batches(&queue, |batches| batches.answered(result.request_id, answer, now, rand::random::<f64>()));
            if !touched.iter().any(|known| Arc::ptr_eq(known, &queue)) {
                touched.push(queue);
            }
        }
        for queue in touched {
            self.dispatch(&queue);
        }
    }

    /// Makes an unknown-topic or unknown-partition error retriable if this client's metadata still has the topic,
    /// because the broker's metadata may be behind. Returns other errors unchanged.
    fn judged(&self, queue: &PartitionQueue, error: Error) -> Error {
        let unknown = matches!(error.code(), ErrorCode::UnknownTopic | ErrorCode::UnknownPartition);
        let there = || {
            let snapshot = self.cluster.snapshot();
            snapshot.topic(&queue.topic).is_some_and(|topic| topic.id == queue.topic_id)
        };
        if unknown && there() {
            return Error::new(ErrorCode::NotLeader, "the broker does not know the partition yet").caused_by(error);
        }
        error
    }

    /// Fails the oldest unanswered request after the broker closed the produce stream with `MESSAGE_TOO_LARGE`. The
    /// oldest request is the oversized one, because the broker answers all requests before the oversized one and only
    /// then closes the stream. Resending the request unchanged would close the next stream too.
    fn refuse_oldest(&self, link: &Arc<Link>, error: &Error) {
        let Some((request_id, queue)) = link.take_oldest() else { return };
        let now = Instant::now();
        self.end_batches(&queue, |batches| {
            batches.answered(request_id, Err(error.clone()), now, rand::random::<f64>())
        });
    }

    fn has_work_for(&self, link: &Arc<Link>) -> bool {
        self.all_queues().iter().any(|queue| {
            let state = locked(&queue.state);
            state.link.as_ref().is_some_and(|known| Arc::ptr_eq(known, link)) && !state.batches.is_idle()
        })
    }

    fn dispatch_link(&self, link: &Arc<Link>) {
        for queue in self.all_queues() {
            let ours = locked(&queue.state).link.as_ref().is_some_and(|known| Arc::ptr_eq(known, link));
            if ours {
                self.dispatch(&queue);
            }
        }
    }
}
