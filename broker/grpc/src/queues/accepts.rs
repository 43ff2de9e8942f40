//! Takes a stream's accepts in transactions to their coordinators: before they go to the queue, and after a refusal.
//!
//! They count as unanswered settlements meanwhile, so the session limits their number.

use std::collections::HashMap;
use std::task::{Context, Poll};

use flowstone_broker_queues::accepts::Accepting;
use flowstone_broker_queues::work::{Notice, Request};
use flowstone_protocol::{Error, TopicPartition};
use flowstone_queues::{QueueId, Refusal, Settlement};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

type Settled = Result<Vec<Refusal>, Error>;

#[derive(Default)]
pub(super) struct Accepts {
    /// The transaction of each request that has no result yet.
    open: HashMap<u64, Accepting>,
    calls: FuturesUnordered<BoxFuture<'static, Step>>,
}

/// What follows a call to a coordinator.
pub(super) enum Step {
    ToQueue(Request),
    ToOutbox(Notice),
}

impl Accepts {
    pub(super) fn begin(
        &mut self,
        request: u64,
        accepting: Accepting,
        (queue, tp): (QueueId, TopicPartition),
        settlements: Vec<Settlement>,
    ) {
        self.open.insert(request, accepting.clone());
        self.calls.push(Box::pin(accepting.prepare(queue, tp).map(move |prepared| match prepared {
            Ok(()) => Step::ToQueue(Request::Settle { request, tp, settlements }),
            Err(error) => Step::ToOutbox(Notice::Settled { request, result: Err(error) }),
        })));
    }

    /// Returns the result of any settlement, if the client may have it now. That of a refused accept comes through the
    /// outbox once more, when its transaction is aborted.
    pub(super) fn pass(&mut self, request: u64, result: Settled) -> Option<Settled> {
        let is_refused = result.as_ref().map_or_else(|error| !error.is_retriable(), |refused| !refused.is_empty());
        let Some(accepting) = self.open.remove(&request).filter(|_| is_refused) else { return Some(result) };
        let answer =
            move |aborted: Result<(), Error>| Step::ToOutbox(Notice::Settled { request, result: aborted.and(result) });
        self.calls.push(Box::pin(accepting.abort().map(answer)));
        None
    }

    /// Returns the next step, or wakes the session when there is one.
    pub(super) fn next_step(&mut self, cx: &mut Context<'_>) -> Option<Step> {
        if !self.calls.is_empty()
            && let Poll::Ready(step) = self.calls.poll_next_unpin(cx)
        {
            return step;
        }
        None
    }
}
