//! Handle of a link to another broker. Raft messages are queued here, and the link's task sends them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flowstone_protocol::BrokerId;
use flowstone_replication::GroupMessage;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::counters::Counters;
use super::frames::outlet::Outlet;
use super::queue::Queue;
use super::reach::Reachability;
use super::stream_kind::StreamKind;

/// Way of Raft messages to another broker, either for votes (and heartbeats and other small messages) or for appends. It
/// exists even while no connection is open.
#[derive(Debug)]
pub(crate) struct Link {
    pub(super) to: BrokerId,
    pub(super) kind: StreamKind,
    /// 0 for votes. The links for appends count from 1.
    pub(super) number: u8,
    pub(super) queue: Queue,
    /// The socket, while the link is open. No thread waits for the socket while it holds this lock.
    /// The task holds it from taking messages off the queue until they are in the outlet, so none overtakes another.
    pub(super) outlet: Mutex<Option<Outlet>>,
    pub(super) connected: AtomicBool,
    /// Notified when the other broker is known to be running again, to cut the reconnect backoff short.
    pub(super) retry: Notify,
    /// Notified when the other broker has left the cluster.
    pub(super) over: Notify,
    /// Decides when to log that the other broker is unreachable. All links to that broker share
    /// this state. Locked only briefly.
    pub(super) reach: Arc<Mutex<Reachability>>,
}

impl Link {
    pub(crate) fn new(to: BrokerId, number: u8, reach: &Arc<Mutex<Reachability>>, queue: Queue) -> Arc<Self> {
        Arc::new(Self {
            to,
            kind: if number == 0 { StreamKind::Votes } else { StreamKind::Appends },
            number,
            queue,
            outlet: Mutex::new(None),
            connected: AtomicBool::new(false),
            retry: Notify::new(),
            over: Notify::new(),
            reach: Arc::clone(reach),
        })
    }

    /// Writes small messages at once if the link has nothing else to do. Otherwise queues them. Never waits for the
    /// socket or the task.
    pub(crate) fn send(&self, counters: &Counters, messages: Vec<GroupMessage>) {
        if let Some(mut outlet) = self.outlet.try_lock()
            && let Some(outlet) = outlet.as_mut()
            && outlet.takes_at_once(&messages)
            && self.queue.is_empty()
        {
            return outlet.send_at_once(counters, &messages);
        }
        counters.dropped(self.queue.push(messages));
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Relaxed)
    }

    /// Returns the number of messages that wait to be sent, and their size in bytes.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        self.queue.waiting()
    }

    /// Makes the stream reconnect now instead of waiting for its backoff to end. If the stream is not backing off, its
    /// next backoff is skipped.
    pub(crate) fn retry_now(&self) {
        self.retry.notify_one();
    }

    /// Ends this stream for good. Messages that are queued afterwards are never sent.
    pub(crate) fn end(&self) {
        self.over.notify_one();
    }
}
