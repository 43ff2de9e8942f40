//! [`Pump`]: a producer that keeps the parcels of broker 1 large enough to pay.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::pb;
use flowstone_test_worlds::secured::with_token;
use flowstone_test_worlds::single::{next_offset, records};
use futures::FutureExt;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use crate::parcels::world::{Topic, World, batch, soon, until};

/// Size of each value. Two of them make a parcel pay, and one does not.
pub(crate) const VALUE_BYTES: usize = 150_000;
/// Time between two batches. It is about a third of the tests' `parcels.gather`.
const PAUSE: Duration = Duration::from_millis(65);
/// The text of which the values consist, after their number.
pub(crate) const FILLING: &str = "no secret ";

/// Writes numbered values to partition 0 at broker 1, on one stream. It waits for no answer, and never retries.
pub(crate) struct Pump {
    pub(crate) topic: Topic,
    counts: Arc<Counts>,
    stop: oneshot::Sender<()>,
    /// They send and receive, and return the first error.
    tasks: JoinSet<Result<(), String>>,
}

#[derive(Default)]
struct Counts {
    sent: AtomicUsize,
    stored: AtomicUsize,
    /// Set at the first refusal, after which the pump ends.
    is_refused: AtomicBool,
    throttled_ms: AtomicUsize,
}

impl Pump {
    /// For [`Self::finish`], `topic` must be empty. `token` is that of a login.
    pub(crate) fn start(world: &World, topic: Topic, token: Option<&str>) -> Self {
        let (counts, (stop, stopped)) = (Arc::new(Counts::default()), oneshot::channel());
        let ((requests, receiver), mut tasks) = (mpsc::channel(1), JoinSet::new());
        tasks.spawn(send(topic.id.clone(), requests, stopped, Arc::clone(&counts)).map(Ok));
        let request = match token {
            Some(token) => with_token(token, ReceiverStream::new(receiver)),
            None => tonic::Request::new(ReceiverStream::new(receiver)),
        };
        let (mut log, counted) = (world.client(1).log, Arc::clone(&counts));
        tasks.spawn(async move {
            let mut responses = log.produce(request).await.map_err(|status| status.to_string())?.into_inner();
            while let Some(response) = responses.message().await.map_err(|status| status.to_string())? {
                counted.throttled_ms.fetch_add(response.throttled_ms as usize, Ordering::Relaxed);
                for result in response.results {
                    if let Some(error) = result.error {
                        counted.is_refused.store(true, Ordering::Relaxed);
                        return Err(error.message);
                    }
                    counted.stored.fetch_add(1, Ordering::Relaxed);
                }
            }
            Ok(())
        });
        Self { topic, counts, stop, tasks }
    }

    pub(crate) fn stored(&self) -> usize {
        self.counts.stored.load(Ordering::Relaxed)
    }

    pub(crate) fn was_refused(&self) -> bool {
        self.counts.is_refused.load(Ordering::Relaxed)
    }

    pub(crate) fn was_throttled(&self) -> bool {
        self.counts.throttled_ms.load(Ordering::Relaxed) > 0
    }

    /// Waits until several batches are acknowledged that have not been sent yet.
    pub(crate) async fn goes_on(&self) {
        let goal = self.counts.sent.load(Ordering::Relaxed) + 4;
        until("acknowledgements", async || match self.stored() {
            stored if stored >= goal => Ok(()),
            stored => Err(format!("{stored} of {goal}")),
        })
        .await;
    }

    /// Stops, expects that every batch is acknowledged, and returns their number.
    pub(crate) async fn stop(self) -> usize {
        drop(self.stop);
        let ended = soon("the last answers", self.tasks.join_all()).await;
        let sent = self.counts.sent.load(Ordering::Relaxed);
        assert_eq!((ended, self.counts.stored.load(Ordering::Relaxed)), (vec![Ok(()), Ok(())], sent));
        sent
    }

    /// Stops, and expects each value once and in order on these brokers. Returns the number of values.
    pub(crate) async fn finish(self, world: &World, brokers: &[i32]) -> usize {
        let topic = self.topic.clone();
        let sent = self.stop().await;
        let (end, _) = world.ends(&topic, 0).await;
        for &broker in brokers {
            assert_eq!(numbers(world, broker, &topic, end).await, Vec::from_iter(0..sent), "at broker {broker}");
        }
        sent
    }
}

async fn send(
    topic_id: Bytes,
    requests: mpsc::Sender<pb::ProduceRequest>,
    mut stopped: oneshot::Receiver<()>,
    counts: Arc<Counts>,
) {
    let (filling, mut ticks) = (FILLING.repeat(VALUE_BYTES / FILLING.len() - 1), tokio::time::interval(PAUSE));
    while stopped.try_recv() == Err(oneshot::error::TryRecvError::Empty) {
        ticks.tick().await;
        let number = counts.sent.fetch_add(1, Ordering::Relaxed);
        let (request_id, batch) = (number as u64, batch(&[&format!("{number:010}{filling}")]));
        let request = pb::ProduceRequest { request_id, topic_id: topic_id.clone(), batch, ..Default::default() };
        if requests.send(request).await.is_err() {
            return;
        }
    }
}

/// Returns the numbers of the values below the offset `end` in a broker's replica.
pub(crate) async fn numbers(world: &World, broker: i32, topic: &Topic, end: i64) -> Vec<usize> {
    /// The credit of one fetch suffices for so many values.
    const STEP: i64 = 100;
    let (mut numbers, mut offset) = (Vec::new(), 0);
    while offset < end {
        let set = pb::FetchPartition {
            topic_id: topic.id.clone(),
            offset,
            last_epoch: -1,
            from_any_replica: true,
            known_high_watermark: end,
            ..Default::default()
        };
        let (more, next) = until("a part of a replica", async || {
            let (mut more, mut next) = (Vec::new(), offset);
            let take = |response: &pb::FetchResponse| {
                for (_, value) in records(&response.batches, next) {
                    assert!(value.len() == VALUE_BYTES && value.ends_with(FILLING), "a value is damaged");
                    more.push(value[..10].parse::<usize>().expect("a number"));
                }
                next = if response.batches.is_empty() { next } else { next_offset(&response.batches) };
                next
            };
            let fetched = world.client(broker).fetch(set.clone(), end.min(offset + STEP), take).await;
            fetched.map(|()| (more, next)).map_err(|error| error.to_string())
        })
        .await;
        numbers.extend(more);
        offset = next;
    }
    numbers
}
