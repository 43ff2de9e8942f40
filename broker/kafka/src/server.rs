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

/// Minimum time between two messages of one level about closed connections. The limit is needed because a refused client
/// keeps reconnecting, and because the tokens of many clients can expire together.
const LOG_EVERY: Duration = Duration::from_secs(1);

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
    /// When the last message about an ended login was logged.
    pub informed: Mutex<Option<Instant>>,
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
            Closed::Revoked(_) if is_due(&self.informed) => {
                return tracing::info!(%address, ?client, %reason, "closed a Kafka client's connection");
            }
            Closed::Revoked(_) => {
                return tracing::debug!(%address, ?client, %reason, "closed a Kafka client's connection");
            }
            _ => self.metrics.closed.inc(),
        };
        if is_due(&self.warned) {
            tracing::warn!(%address, ?client, %reason, "closed a Kafka client's connection");
        } else {
            tracing::debug!(%address, ?client, %reason, "closed a Kafka client's connection");
        }
    }
}

/// Returns whether a message may be logged after the one at `last`. If so, sets `last` to now.
fn is_due(last: &Mutex<Option<Instant>>) -> bool {
    let mut last = last.lock();
    let is_due = last.is_none_or(|at| at.elapsed() >= LOG_EVERY);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}
