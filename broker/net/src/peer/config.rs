//! Limits and timeouts of the network between brokers.

use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_config::{Config, LimitsConfig, ListenerLimits};

use super::tls::PeerTls;
use crate::tls::Certificates;

/// Settings of a [`super::PeerNetwork`]. Brokers use the values from [`PeerConfig::new`]; only tests change them.
#[derive(Clone, Debug)]
pub struct PeerConfig {
    /// Limits of the listener for other brokers. They are derived from the limits of the client listener.
    pub limits: LimitsConfig,
    /// Limits of the queue for votes, heartbeats and their answers. There is one such queue for each other broker.
    pub votes_queue: QueueLimits,
    /// Limits of the queues for appends and their answers. Those to one broker share the limit on bytes.
    pub appends_queue: QueueLimits,
    /// Number of links for appends that this broker can keep busy at the same time.
    pub parallelism: usize,
    /// Maximum size of one frame or gRPC message of a link. It must be enough for the largest record batch.
    pub message_bytes_max: usize,
    /// Time limit for the TCP handshake with one IP address. Resolving the name does not count.
    pub connect_timeout: Duration,
    /// Timeout of the handshake on a new Raft stream, in which both brokers identify themselves.
    pub hello_timeout: Duration,
    /// Interval between HTTP/2 pings on a connection, and between signs of life on a link with frames.
    pub keepalive_interval: Duration,
    /// How long an answer or a sign of life may be overdue before the connection is closed. Without this, TCP would back
    /// off for minutes during a network outage, and resume long after the network has recovered.
    pub keepalive_timeout: Duration,
    /// Pause after the first failed attempt to connect. It doubles with each further failure.
    pub backoff_min: Duration,
    /// Maximum pause between two attempts to connect.
    pub backoff_max: Duration,
    /// Timeout for fetching one log range of a snapshot transfer. The time that the request is queued on this broker
    /// before it is sent does not count.
    pub pull_timeout: Duration,
    /// Maximum number of concurrent snapshot transfer requests that this broker sends.
    pub pulls_asked_max: usize,
    /// Maximum number of snapshot transfer requests that this broker queues while `pulls_asked_max` others are in
    /// progress.
    pub pulls_waiting_max: usize,
    /// TLS settings for connections between brokers; `None` if this broker has no certificate.
    pub tls: Option<Arc<PeerTls>>,
}

/// Limits of a message queue. An empty queue accepts a single message of any size.
#[derive(Clone, Copy, Debug)]
pub struct QueueLimits {
    /// Maximum number of messages in the queue.
    pub messages_max: usize,
    /// Maximum number of bytes in the queue.
    pub bytes_max: usize,
}

/// Maximum size of a response from another broker. It must be enough for the metadata checkpoint of a huge cluster, a
/// log range with one very large batch, or the status of very many replicas.
pub(crate) const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Maximum number of connections from other brokers. If `limits.connections` is set higher, that applies instead.
/// Each other broker opens up to five connections, two of them for Raft, and those for relays and further appends.
const CONNECTIONS_MAX: usize = 4096;
/// Maximum number of links for appends to one other broker. A broker refuses a link with a higher number.
pub(super) const APPEND_LINKS_MAX: u8 = 8;
/// Maximum number of concurrent gRPC calls on one connection between brokers.
pub(super) const STREAMS_PER_CONNECTION: u32 = 64;
/// Maximum number of connections for relays to one other broker. The next is opened when all others are full.
pub(super) const RELAY_CONNECTIONS_MAX: usize = 32;
/// Maximum size of a record batch sent between brokers. Only metadata batches get this large; batches from clients are
/// smaller.
const BATCH_BYTES_MAX: usize = 64 << 20;
/// Maximum number of bytes that a message between brokers may contain in addition to its record batches.
const MESSAGE_OVERHEAD_BYTES: usize = 1 << 20;
const _: () = assert!(RESPONSE_BYTES_MAX > BATCH_BYTES_MAX + MESSAGE_OVERHEAD_BYTES);

/// Maximum size of the fields that a broker adds to a client's call when it forwards the call.
const CALL_OVERHEAD_BYTES: usize = 4 << 10;

impl PeerConfig {
    /// Creates the peer network's settings. Size and connection limits are derived from `limits`, the broker's
    /// configured limits; all other values are fixed.
    pub fn new(limits: &LimitsConfig) -> Self {
        let mut limits = limits.clone();
        let message_bytes_max = limits.request_bytes.max(BATCH_BYTES_MAX) + MESSAGE_OVERHEAD_BYTES;
        limits.streams_per_connection = STREAMS_PER_CONNECTION;
        limits.admin_request_bytes += CALL_OVERHEAD_BYTES;
        limits.receiving_bytes = limits.receiving_bytes.max(2 * message_bytes_max);
        Self {
            limits,
            votes_queue: QueueLimits { messages_max: 1 << 16, bytes_max: 16 << 20 },
            appends_queue: QueueLimits { messages_max: 1 << 16, bytes_max: 64 << 20 },
            parallelism: 1,
            message_bytes_max,
            connect_timeout: Duration::from_secs(2),
            hello_timeout: Duration::from_secs(3),
            keepalive_interval: Duration::from_secs(1),
            keepalive_timeout: Duration::from_secs(3),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_millis(500),
            pull_timeout: Duration::from_secs(30),
            pulls_asked_max: 8,
            pulls_waiting_max: 4096,
            tls: None,
        }
    }

    /// Returns the limits on the connections of other brokers.
    pub(crate) fn connection_limits(&self) -> ListenerLimits {
        ListenerLimits::of_peers(&self.limits, CONNECTIONS_MAX, RELAY_CONNECTIONS_MAX + usize::from(APPEND_LINKS_MAX))
    }

    /// Returns how many links for appends to each of `peers` other brokers this broker can make use of. In a large
    /// cluster one link to each keeps all threads busy, and further ones would only cost connections.
    pub(super) fn append_links(&self, peers: usize) -> u8 {
        let links = (2 * self.parallelism).div_ceil(peers.max(2));
        links.clamp(1, APPEND_LINKS_MAX.into()) as u8
    }

    /// Turns mutual TLS on if the broker has `certificates`.
    pub fn with_tls(self, config: &Config, certificates: Option<Arc<Certificates>>) -> Self {
        Self { tls: certificates.map(|certificates| Arc::new(PeerTls::new(config, certificates))), ..self }
    }
}
