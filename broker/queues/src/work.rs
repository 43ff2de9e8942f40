//! Connects a worker of any protocol to its queue.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_coordination::metadata::queues::Queue;
use flowstone_protocol::Error;
use flowstone_queues::{Departure, WorkerId};
use tokio::sync::oneshot;

use crate::Queues;
use crate::inbox::{Backlog, Event, Inbox, Joining};
pub use crate::messages::{Erased, Join, Notice, Request, Sink};

/// Adds a worker to a queue. It has no credit at first. The caller needs `read` on the queue.
///
/// # Errors
/// `UNKNOWN_QUEUE`, and `GROUP_FULL` if the queue has `group.members` workers at this broker.
pub async fn join(queues: &Arc<Queues>, caller: &Caller, join: Join, sink: Sink) -> Result<WorkerLink, Error> {
    caller.check(Operation::Read, Resource::Group(&join.queue))?;
    let queue = queues.find(&join.queue).await?;
    let inbox = queues.inbox(&queue);
    let worker = queues.next_worker();
    let host = caller.address().map(|address| address.ip().to_canonical().to_string()).unwrap_or_default();
    let sink = counting(queues, caller, &queue, sink);
    let (reply, joined) = oneshot::channel();
    inbox.send(Event::Join(Box::new(Joining { worker, join, host, sink, reply })));
    // Made before the wait, so that the worker also leaves if this future is dropped.
    let link = WorkerLink { queue, worker, inbox, backlog: Arc::default(), departure: Departure::Lost };
    joined.await.unwrap_or_else(|_| Err(queues.why_ended(&link.queue)))?;
    Ok(link)
}

/// Returns a sink that counts the deliveries for `caller`, and passes all notices on. While it exists, the worker uses
/// those of the queue's topics that it may read, even if no job arrives.
fn counting(queues: &Queues, caller: &Caller, queue: &Queue, mut sink: Sink) -> Sink {
    let (node, caller, name) = (Arc::clone(&queues.node), caller.clone(), queue.name.clone());
    let topics = node.table.with(|table| Vec::from_iter(queue.topics_in(table).cloned()));
    let readable = topics.iter().filter(|topic| caller.may(Operation::Read, Resource::Topic(&topic.name)));
    let mut tallies: HashMap<_, _> = readable.map(|topic| (topic.id, node.tally_work(&caller, topic, &name))).collect();
    Box::new(move |notice| {
        if let Notice::Deliver(delivery) = &notice {
            let id = delivery.tp.topic;
            // The queue has got the topic, or the worker its permission, after the worker has joined.
            if let Entry::Vacant(entry) = tallies.entry(id)
                && let Some(topic) = node.table.with(|table| table.topic(id).cloned())
            {
                entry.insert(node.tally_work(&caller, &topic, &name));
            }
            if let Some(tally) = tallies.get(&id) {
                tally.add(delivery.bytes());
            }
        }
        sink(notice);
    })
}

/// A worker's membership in a queue. Dropping it makes the worker leave as [`Departure::Lost`].
pub struct WorkerLink {
    queue: Arc<Queue>,
    worker: WorkerId,
    inbox: Inbox,
    backlog: Arc<Backlog>,
    departure: Departure,
}

impl WorkerLink {
    /// Returns the queue as it was when the worker joined.
    pub fn queue(&self) -> &Arc<Queue> {
        &self.queue
    }

    /// Passes requests to the queue, which applies them in one step. A protocol that does not wait for an answer before
    /// it sends again must wait for [`Self::poll_ready`].
    pub fn send(&self, requests: Vec<Request>) {
        self.inbox.send(Event::Requests { worker: self.worker, requests, _place: self.backlog.enter() });
    }

    /// Waits until the queue has taken all but the last few requests.
    pub fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.backlog.poll_short(cx)
    }

    /// Removes the worker, after the requests that it has sent.
    pub fn leave(mut self, departure: Departure) {
        self.departure = departure;
    }
}

impl Drop for WorkerLink {
    fn drop(&mut self) {
        self.inbox.send(Event::Leave { worker: self.worker, departure: self.departure });
    }
}

impl fmt::Debug for WorkerLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkerLink").field("worker", &self.worker).finish_non_exhaustive()
    }
}
