//! State shared by all connections of one Kafka listener.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_net::sockets::buffer_space::BufferSpace;
use flowstone_broker_node::names::repeated;
use flowstone_broker_node::node::Node;
use parking_lot::Mutex;

use super::closed::Closed;
use super::fetch_sessions::FetchSessions;
use super::frames::FrameError;
use super::metrics::KafkaMetrics;
use super::share::Shares;

/// Minimum time between two warnings about closed connections. The limit is needed because a refused client keeps
/// reconnecting.
const WARN_EVERY: Duration = Duration::from_secs(1);

/// State shared by all connections of one Kafka listener.
#[derive(Debug)]
pub struct Server {
    pub node: Arc<Node>,
    /// Name of the listener. Brokers advertise one address for each name.
    pub name: Arc<str>,
    pub space: BufferSpace,
    pub metrics: Arc<KafkaMetrics>,
    pub fetch_sessions: Arc<FetchSessions>,
    pub shares: Arc<Shares>,
    /// When the last warning about a closed connection was logged.
    pub warned: Mutex<Option<Instant>>,
}

impl Server {
    /// Logs why a connection has ended, because Kafka's protocol cannot give the reason to the client. If the client is
    /// at fault, also increments the metric of closed connections.
    pub(super) fn report_closed(&self, address: SocketAddr, client_id: &str, reason: &Closed) {
        let client = repeated(client_id);
        match reason {
            Closed::Socket(error) | Closed::Frame(FrameError::Socket(error)) => {
                return tracing::debug!(%address, %error, "a Kafka client's connection has ended");
            }
            // The client has done nothing wrong. Idle connections end in this way when their tokens expire.
            Closed::Revoked(_) => {
                return tracing::info!(%address, ?client, %reason, "closed a Kafka client's connection");
            }
            _ => self.metrics.closed.inc(),
        };
        let mut warned = self.warned.lock();
        if warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            *warned = Some(Instant::now());
            tracing::warn!(%address, ?client, %reason, "closed a Kafka client's connection");
        } else {
            tracing::debug!(%address, ?client, %reason, "closed a Kafka client's connection");
        }
    }
}
