//! Results of producing: the outcome of a batch, which all its records share, and `Ack`, the future with which the
//! application awaits one record's acknowledgement.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, Waker};

use crate::error::{Error, Result};
use crate::record::RecordMetadata;

/// Result of sending a batch.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The batch is stored. `base_offset` is -1 if unknown: with `acks=none`, or for a duplicate so old that the broker
    /// no longer has its offset. `log_append_time` is the broker's timestamp, if the topic uses log append time.
    Stored { base_offset: i64, log_append_time: Option<i64> },
    /// The batch failed. None of its records is known to be stored.
    Failed(Error),
    /// The batch was split and is sent again as two batches: one with the records before index `at`, and one with the
    /// remaining records.
    Split { at: i32, halves: [Arc<Delivery>; 2] },
}

/// Callback that immediately sends a partition's ready batches, on the calling thread.
#[derive(Clone)]
pub(crate) struct SendNow(Arc<dyn Fn() + Send + Sync>);

impl SendNow {
    pub(crate) fn new(send: impl Fn() + Send + Sync + 'static) -> Self {
        Self(Arc::new(send))
    }
}

impl std::fmt::Debug for SendNow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SendNow")
    }
}

/// Holds the result of sending one batch. The result is set only once. The acknowledgement futures of all records in
/// the batch wait for it.
#[derive(Debug)]
pub(crate) struct Delivery {
    topic: Arc<str>,
    partition: i32,
    outcome: OnceLock<Outcome>,
    /// The broker's warning about the batch. It is set before the outcome.
    pub(super) warning: OnceLock<String>,
    /// Wakers of the futures that await the batch's outcome, one slot per future. The outcome is set under this lock,
    /// so no wakeup is lost. Never locked across an await.
    waiting: Mutex<Vec<Waker>>,
    /// Whether the batch's outcome is being awaited. If so, the batch is sent without lingering.
    wanted: AtomicBool,
    /// Callback that sends the batch without lingering. It is called when the batch's outcome is first awaited.
    send_now: SendNow,
}

impl Delivery {
    pub(crate) fn new(topic: Arc<str>, partition: i32, send_now: SendNow) -> Arc<Self> {
        let (outcome, waiting, wanted) = (OnceLock::new(), Mutex::default(), AtomicBool::new(false));
        Arc::new(Self { topic, partition, outcome, warning: OnceLock::new(), waiting, wanted, send_now })
    }

    /// Creates a new pending send result (`Delivery`) for one half of a batch that is being split. `self` is the
    /// pending result of the whole batch.
    pub(crate) fn part(&self) -> Arc<Self> {
        let part = Self::new(self.topic.clone(), self.partition, self.send_now.clone());
        part.want();
        part
    }

    /// Adds the batch's topic and partition to `error`.
    pub(crate) fn with_partition(&self, error: Error) -> Error {
        error.at(&self.topic, self.partition)
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.wanted.load(Ordering::Acquire)
    }

    /// Records that the application awaits the batch's outcome, so that the batch is sent without lingering. Returns
    /// true only on the first call.
    pub(crate) fn want(&self) -> bool {
        !self.wanted.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn is_resolved(&self) -> bool {
        self.outcome.get().is_some()
    }

    /// Sets the outcome and wakes all waiting futures. Does nothing if an outcome is already set.
    pub(crate) fn resolve(&self, outcome: Outcome) {
        let waiting = {
            let mut waiting = crate::locked(&self.waiting);
            if self.outcome.set(outcome).is_err() {
                return;
            }
            std::mem::take(&mut *waiting)
        };
        for waker in waiting {
            waker.wake();
        }
    }

    /// Polls for the batch's outcome. If there is none yet, adds the task's waker to the batch's list of wakers.
    ///
    /// Stores the waker's list index in `place`. The next poll with the same `place` replaces that waker instead of
    /// adding another.
    fn poll_outcome(&self, place: &mut Option<usize>, context: &mut Context<'_>) -> Poll<&Outcome> {
        if let Some(outcome) = self.outcome.get() {
            return Poll::Ready(outcome);
        }
        {
            let mut waiting = crate::locked(&self.waiting);
            if let Some(outcome) = self.outcome.get() {
                return Poll::Ready(outcome);
            }
            match place.and_then(|place| waiting.get_mut(place)) {
                Some(waker) => waker.clone_from(context.waker()),
                None => {
                    *place = Some(waiting.len());
                    waiting.push(context.waker().clone());
                }
            }
        }
        if self.want() {
            (self.send_now.0)();
        }
        // Sending may have failed at once and set the outcome.
        self.outcome.get().map_or(Poll::Pending, Poll::Ready)
    }

    /// Waits until this batch has an outcome. If it was split, waits for the resulting batches too.
    pub(crate) async fn settled(self: Arc<Self>) {
        let mut open = vec![self];
        while let Some(delivery) = open.pop() {
            let mut place = None;
            let halves = std::future::poll_fn(|context| {
                delivery.poll_outcome(&mut place, context).map(|outcome| match outcome {
                    Outcome::Split { halves, .. } => Some(halves.clone()),
                    _ => None,
                })
            })
            .await;
            open.extend(halves.into_iter().flatten());
        }
    }
}

/// The acknowledgement of one record: a future that returns the record's partition and offset. Awaiting the future
/// sends the record's batch at once.
///
/// Dropping the future does not cancel the record. If the record then fails, the producer's flush or the transaction's
/// commit reports the error.
///
/// # Errors
/// The broker's reason for refusing the record, or `TIMED_OUT` if the delivery timeout expired. After a timeout, the
/// record may or may not be stored.
#[derive(Debug)]
pub struct Ack {
    delivery: Arc<Delivery>,
    index: i32,
    timestamp: i64,
    place: Option<usize>,
    /// For a tombstone: the acknowledgement of its copy in another partition, which has that of the next copy.
    copy: Option<Box<Ack>>,
}

impl Ack {
    #[inline]
    pub(crate) fn new(delivery: Arc<Delivery>, index: i32, timestamp: i64) -> Self {
        Self { delivery, index, timestamp, place: None, copy: None }
    }

    /// Makes this acknowledgement wait for `copies`, and fail with any of them.
    pub(crate) fn with_copies(self, copies: Vec<Self>) -> Self {
        let copy = copies.into_iter().fold(None, |copy, ack| Some(Box::new(Self { copy, ..ack })));
        Self { copy, ..self }
    }

    /// Returns the broker's warning about the record's batch, after `(&mut ack).await` has succeeded. A broker warns if
    /// a record is delayed beyond the retention of a queue's topic. The producer also logs its first warning.
    #[inline]
    pub fn warning(&self) -> Option<&str> {
        self.delivery.warning.get().map(String::as_str)
    }

    /// Returns whether the result is known, so that awaiting it returns at once.
    #[inline]
    pub fn is_done(&self) -> bool {
        match self.delivery.outcome.get() {
            _ if self.copy.as_ref().is_some_and(|copy| !copy.is_done()) => false,
            Some(Outcome::Split { at, halves }) => {
                let (delivery, index) = half(halves, *at, self.index);
                Self::new(delivery, index, self.timestamp).is_done()
            }
            Some(_) => true,
            None => false,
        }
    }
}

fn half(halves: &[Arc<Delivery>; 2], at: i32, index: i32) -> (Arc<Delivery>, i32) {
    if index < at { (halves[0].clone(), index) } else { (halves[1].clone(), index - at) }
}

impl Future for Ack {
    type Output = Result<RecordMetadata>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(copy) = &mut self.copy {
            std::task::ready!(Pin::new(&mut **copy).poll(context))?;
            self.copy = None;
        }
        loop {
            let this = &mut *self;
            let Poll::Ready(outcome) = this.delivery.poll_outcome(&mut this.place, context) else {
                return Poll::Pending;
            };
            let (delivery, index) = match outcome {
                Outcome::Stored { base_offset, log_append_time } => {
                    return Poll::Ready(Ok(RecordMetadata {
                        topic: this.delivery.topic.clone(),
                        partition: this.delivery.partition,
                        offset: if *base_offset < 0 { -1 } else { base_offset + i64::from(this.index) },
                        timestamp: log_append_time.unwrap_or(this.timestamp),
                    }));
                }
                Outcome::Failed(error) => return Poll::Ready(Err(error.clone())),
                Outcome::Split { at, halves } => half(halves, *at, this.index),
            };
            *this = Self::new(delivery, index, this.timestamp);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::task::Wake;

    use super::*;
    use crate::error::ErrorCode;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn delivery() -> Arc<Delivery> {
        Delivery::new("t".into(), 3, SendNow::new(|| ()))
    }

    fn poll(ack: &mut Ack, count: &Arc<Count>) -> Poll<Result<RecordMetadata>> {
        Pin::new(ack).poll(&mut Context::from_waker(&Waker::from(count.clone())))
    }

    #[test]
    fn outcome_wakes_each_waiting_record_once() {
        let (delivery, count) = (delivery(), Arc::new(Count::default()));
        let mut acks: Vec<Ack> = (0..3).map(|index| Ack::new(delivery.clone(), index, 100)).collect();
        for ack in &mut acks {
            // Polling a future twice registers only one waker.
            assert!(poll(ack, &count).is_pending() && poll(ack, &count).is_pending() && !ack.is_done());
        }
        assert!(delivery.is_wanted());
        delivery.resolve(Outcome::Stored { base_offset: 40, log_append_time: None });
        delivery.resolve(Outcome::Failed(Error::new(ErrorCode::Internal, "too late")));
        assert_eq!(count.0.load(Ordering::Relaxed), 3);
        for (ack, offset) in acks.iter_mut().zip(40..) {
            let Poll::Ready(Ok(at)) = poll(ack, &count) else { panic!("not done") };
            assert_eq!((at.offset, at.partition, at.timestamp), (offset, 3, 100));
        }
    }

    #[test]
    fn records_of_split_batch_get_outcome_of_their_half() {
        let (whole, count) = (delivery(), Arc::new(Count::default()));
        let halves = [whole.part(), whole.part()];
        let mut acks: Vec<Ack> = (0..4).map(|index| Ack::new(whole.clone(), index, 0)).collect();
        assert!(poll(&mut acks[0], &count).is_pending());
        whole.resolve(Outcome::Split { at: 1, halves: halves.clone() });
        assert!(poll(&mut acks[0], &count).is_pending() && !acks[3].is_done());
        halves[0].resolve(Outcome::Failed(Error::new(ErrorCode::BatchTooLarge, "too large")));
        halves[1].resolve(Outcome::Stored { base_offset: 7, log_append_time: Some(5) });
        assert!(matches!(poll(&mut acks[0], &count), Poll::Ready(Err(_))));
        for (ack, offset) in acks[1..].iter_mut().zip(7..) {
            let Poll::Ready(Ok(at)) = poll(ack, &count) else { panic!("not done") };
            assert_eq!((at.offset, at.timestamp), (offset, 5));
        }
    }

    #[test]
    fn unknown_base_offset_gives_unknown_record_offset() {
        let (delivery, count) = (delivery(), Arc::new(Count::default()));
        let mut ack = Ack::new(delivery.clone(), 5, 0);
        delivery.resolve(Outcome::Stored { base_offset: -1, log_append_time: None });
        let Poll::Ready(Ok(at)) = poll(&mut ack, &count) else { panic!("not done") };
        assert_eq!(at.offset, -1);
    }
}
