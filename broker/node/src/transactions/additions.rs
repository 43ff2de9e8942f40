//! Queues requests to add partitions to transactions, so that requests for the same coordinating broker can be sent in
//! one call.

use std::collections::HashMap;

use flowstone_coordination::transactions::commands::{Added, Addition};
use flowstone_protocol::{BrokerId, Error, ErrorCode};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Maximum number of partitions that one call to a coordinator adds to transactions.
const CALL_ADDITIONS_MAX: usize = 1_000;
/// Maximum number of calls to one broker that are in progress. A call lasts for a flush or two, and a request that waits
/// for an earlier call loses that time.
const CALLS_MAX: usize = 32;
/// Maximum number of add-partition requests queued for one broker. Further ones fail with `OVERLOADED`.
const WAITING_MAX: usize = 20_000;

pub(super) type Waiting = (Addition, oneshot::Sender<Added>);

/// Requests to add partitions to transactions, in one queue per coordinating broker.
#[derive(Debug, Default)]
pub(crate) struct WaitingAdditions {
    /// Queue of add-partition requests for each coordinating broker. Never locked across an `await`.
    queues: Mutex<HashMap<BrokerId, Queue>>,
}

/// Add-partition requests that wait for the next call to one broker.
#[derive(Debug, Default)]
struct Queue {
    waiting: Vec<Waiting>,
    /// Number of tasks that take requests from this queue. Each makes one call at a time.
    senders: usize,
    /// Whether the requests in `waiting` have started a task already. They all go into the same call.
    has_sender: bool,
}

impl WaitingAdditions {
    /// Queues a request to add a partition to a transaction, for the next call to the coordinator on `broker`. Returns
    /// a receiver for the request's result, and a flag. The flag is true if the caller must start a task that makes
    /// calls until [`Self::next`] returns `None`.
    ///
    /// # Errors
    /// `OVERLOADED` if the queue is full.
    pub(super) fn push(&self, broker: BrokerId, addition: Addition) -> Result<(oneshot::Receiver<Added>, bool), Error> {
        let mut queues = self.queues.lock();
        let queue = queues.entry(broker).or_default();
        if queue.waiting.len() >= WAITING_MAX {
            let what = "too many transactions are beginning at the same time; try again in a moment";
            return Err(Error::new(ErrorCode::Overloaded, what));
        }
        let (sender, receiver) = oneshot::channel();
        queue.waiting.push((addition, sender));
        let begins = !queue.has_sender && queue.senders < CALLS_MAX;
        queue.has_sender |= begins;
        queue.senders += usize::from(begins);
        Ok((receiver, begins))
    }

    /// Dequeues the add-partition requests for the next call to `broker`. Returns `None` if the queue is empty. The
    /// caller's send loop must then end, because the next queued request starts a new one.
    pub(super) fn next(&self, broker: BrokerId) -> Option<Vec<Waiting>> {
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(&broker)?;
        queue.waiting.retain(|(_, sender)| !sender.is_closed());
        queue.has_sender = false;
        if queue.waiting.is_empty() {
            queue.senders -= 1;
            if queue.senders == 0 {
                queues.remove(&broker);
            }
            return None;
        }
        let count = queue.waiting.len().min(CALL_ADDITIONS_MAX);
        Some(queue.waiting.drain(..count).collect())
    }
}

#[cfg(test)]
mod tests {
    use flowstone_coordination::transactions::commands::AdditionKind;
    use flowstone_protocol::{ProducerEpoch, ProducerId};

    use super::*;

    #[test]
    fn additions_share_a_call_and_wait_only_beyond_the_limit_of_calls() {
        let (waiting, broker) = (WaitingAdditions::default(), BrokerId::new(1));
        let (producer, epoch) = (ProducerId::new(7), ProducerEpoch::new(0));
        let push = || {
            let addition = Addition {
                id: "t".into(),
                producer,
                epoch,
                partition: None,
                group: None,
                kind: AdditionKind::Implicit,
            };
            waiting.push(broker, addition).expect("not full")
        };
        let count = || waiting.next(broker).map(|call| call.len());
        for _ in 0..CALLS_MAX {
            let ((_first, begins), (_second, begins_too)) = (push(), push());
            assert_eq!((begins, begins_too, count()), (true, false, Some(2)));
        }
        let (_late, begins) = push();
        assert!(!begins, "all calls are in progress");
        drop(push());
        assert_eq!(count(), Some(1), "one of the callers was cancelled");
        (0..CALLS_MAX).for_each(|_| assert_eq!(count(), None));
        assert!(waiting.queues.lock().is_empty());
        assert!(push().1, "the calls have ended");
    }
}
