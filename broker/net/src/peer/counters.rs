//! Counters of the peer network, for metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::sockets::connections::ConnectionMetrics;

/// Snapshot of the metrics of broker-to-broker traffic: counters since this broker started, and gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerStats {
    /// Number of Raft messages sent, including heartbeats.
    pub messages_sent: u64,
    /// Size of all sent messages in bytes, without the overhead of HTTP/2.
    pub bytes_sent: u64,
    /// Number of Raft messages received, including heartbeats.
    pub messages_received: u64,
    /// Size of all received messages in bytes.
    pub bytes_received: u64,
    /// Number of messages that were dropped because their queue was full or their stream broke.
    pub messages_dropped: u64,
    /// Number of Raft streams that this broker has successfully opened to other brokers.
    pub streams_opened: u64,
    /// Number of streams and calls from other brokers that this broker has refused.
    pub refused: u64,
    /// Number of bytes that this broker has received in snapshot transfers.
    pub pulled_bytes: u64,
    /// Number of bytes that this broker has sent in snapshot transfers.
    pub served_bytes: u64,
    /// Number of other brokers to which the link for votes and a link for appends are open.
    pub brokers_connected: u64,
    /// Number of open connections from other brokers.
    pub connections: u64,
    /// Number of messages that are queued for sending to other brokers.
    pub messages_waiting: u64,
    /// Size of the messages that wait to be sent, in bytes.
    pub bytes_waiting: u64,
}

/// Counters of the peer network since its start.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(super) messages_sent: AtomicU64,
    pub(super) bytes_sent: AtomicU64,
    pub(super) messages_received: AtomicU64,
    pub(super) bytes_received: AtomicU64,
    pub(super) messages_dropped: AtomicU64,
    pub(super) streams_opened: AtomicU64,
    pub(super) refused: AtomicU64,
    pub(super) pulled_bytes: AtomicU64,
    pub(super) served_bytes: AtomicU64,
    pub(crate) connections: ConnectionMetrics,
}

impl Counters {
    pub(crate) fn sent(&self, messages: usize, bytes: usize) {
        self.messages_sent.fetch_add(messages as u64, Ordering::Relaxed);
        self.bytes_sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn received(&self, messages: usize, bytes: usize) {
        self.messages_received.fetch_add(messages as u64, Ordering::Relaxed);
        self.bytes_received.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn dropped(&self, messages: usize) {
        self.messages_dropped.fetch_add(messages as u64, Ordering::Relaxed);
    }

    pub(crate) fn connected(&self) {
        self.streams_opened.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn pulled(&self, bytes: usize) {
        self.pulled_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn served(&self, bytes: usize) {
        self.served_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}
