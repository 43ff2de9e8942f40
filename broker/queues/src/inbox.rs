//! The channel to a queue's task.
//!
//! Its length is limited by its senders. A worker waits for answers, or for its [`Backlog`]. Any other call waits
//! for its answer. The supervisor pauses between its events, and the task takes all events at each step.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use flowstone_protocol::{Error, TopicPartition};
use flowstone_queues::{Departure, Handling, Verdict, WorkerId};
use futures::task::AtomicWaker;
use tokio::sync::{mpsc, oneshot};

use crate::messages::{Join, LocalState, Request, Sink};

/// Number of a worker's events in the channel at which the worker waits.
const BACKLOG_MAX: usize = 4;

pub(crate) enum Event {
    /// The metadata, or the leader of a partition, may have changed.
    Refresh,
    /// A copier has changed the stored state of this partition.
    Copied(TopicPartition),
    /// Asks for the number of workers.
    CountWorkers(oneshot::Sender<usize>),
    Join(Box<Joining>),
    Requests {
        worker: WorkerId,
        requests: Vec<Request>,
        _place: Place,
    },
    Leave {
        worker: WorkerId,
        departure: Departure,
    },
    /// An operator changes jobs.
    Handle {
        tp: TopicPartition,
        handling: Handling,
        reply: Verdicts,
    },
    /// Asks for the state, and whether a partition is still in its first load.
    Describe {
        jobs_max: usize,
        reply: oneshot::Sender<(LocalState, bool)>,
    },
}

pub(crate) struct Joining {
    pub(crate) worker: WorkerId,
    pub(crate) join: Join,
    pub(crate) host: String,
    pub(crate) sink: Sink,
    pub(crate) reply: oneshot::Sender<Result<(), Error>>,
}

pub(crate) type Verdicts = oneshot::Sender<Result<Vec<Verdict>, Error>>;
pub(crate) type Events = mpsc::UnboundedReceiver<Event>;

/// The sending end of the channel.
#[derive(Clone)]
pub(crate) struct Inbox(mpsc::UnboundedSender<Event>);

impl Inbox {
    pub(crate) fn new() -> (Self, Events) {
        let (sender, events) = mpsc::unbounded_channel();
        (Self(sender), events)
    }

    /// Sends an event. It is dropped, with its reply, if the task has ended.
    pub(crate) fn send(&self, event: Event) {
        drop(self.0.send(event));
    }
}

/// Counts the events of one worker that the task has not taken.
#[derive(Default)]
pub(crate) struct Backlog {
    events: AtomicUsize,
    worker: AtomicWaker,
}

/// One event's part of a [`Backlog`].
pub(crate) struct Place(Arc<Backlog>);

impl Backlog {
    pub(crate) fn enter(self: &Arc<Self>) -> Place {
        self.events.fetch_add(1, Ordering::AcqRel);
        Place(Arc::clone(self))
    }

    pub(crate) fn poll_short(&self, cx: &mut Context<'_>) -> Poll<()> {
        let is_short = || self.events.load(Ordering::Acquire) < BACKLOG_MAX;
        if is_short() {
            return Poll::Ready(());
        }
        self.worker.register(cx.waker());
        if is_short() { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.0.events.fetch_sub(1, Ordering::AcqRel);
        self.0.worker.wake();
    }
}
