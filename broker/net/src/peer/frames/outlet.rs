//! [`Outlet`]: the socket of an open link, as far as the link's task shares it with the shards.

use std::task::{Context, Poll, Waker};

use flowstone_replication::GroupMessage;

use super::super::counters::Counters;
use super::super::wire::bytes_of;
use super::writer::Writer;
use crate::sockets::stream::ByteStream;

/// Size up to which a shard writes its messages itself. Encrypting and copying that much is cheaper than waking a
/// thread for it. Larger messages would keep the shard from its partitions.
const AT_ONCE_BYTES_MAX: usize = 16 << 10;

#[derive(Debug)]
pub(crate) struct Outlet {
    pub(super) socket: ByteStream,
    pub(super) writer: Writer,
    /// Wakes the link's task.
    pub(super) task: Waker,
    /// Whether messages were sent since the last tick, which makes a sign of life unnecessary.
    pub(super) has_sent: bool,
}

impl Outlet {
    /// Returns whether [`Self::send_at_once`] takes these messages now.
    pub(crate) fn takes_at_once(&self, messages: &[GroupMessage]) -> bool {
        self.writer.is_idle() && messages.iter().map(bytes_of).sum::<usize>() <= AT_ONCE_BYTES_MAX
    }

    /// Writes a frame on the caller's thread, without blocking. The link's task writes what the socket does not take.
    pub(crate) fn send_at_once(&mut self, counters: &Counters, messages: &[GroupMessage]) {
        self.put(counters, messages);
        let written = self.writer.poll_flush(&mut self.socket, &mut Context::from_waker(&self.task));
        if let Poll::Ready(Err(_)) = written {
            // The task tries again, and fails too.
            self.task.wake_by_ref();
        }
    }

    pub(super) fn put(&mut self, counters: &Counters, messages: &[GroupMessage]) {
        counters.sent(messages.len(), self.writer.put_raft(messages));
        self.has_sent = true;
    }
}
