//! Connections to the admin listener. Limits their number and duration.
//!
//! An orchestrator kills a healthy broker if its probes are refused. So this listener never refuses a connection. At
//! the limit, it closes an old connection for each new one. Each connection is open for a single request.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use flowstone_broker_net::sockets::acceptor::{Acceptor, Remote};
use flowstone_broker_net::sockets::listener::canonical;
use flowstone_broker_net::sockets::stream::ByteStream;
use flowstone_broker_node::access::{Channel, Origin, TOKEN_HEADER_BYTES};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::codegen::Service;

/// Maximum number of open connections to the admin HTTP listener. This is far more than health probes and metrics
/// scrapers need, and costs little memory.
const CONNECTIONS_MAX: usize = 128;
/// Maximum time that a connection stays open. Even a request for `/metrics` needs much less.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);
/// Maximum size of an HTTP request's head (request line and headers). Health probes and metrics scrapers send a few
/// hundred bytes, and perhaps a token.
const HEAD_BYTES_MAX: usize = (16 << 10) + TOKEN_HEADER_BYTES as usize;
/// Pause after a connection could not be accepted because file descriptors or memory ran out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Minimum interval between warnings that old connections are evicted because the listener is at its limit.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// Request handler and settings with which the admin HTTP listener serves each connection.
#[derive(Clone, Debug)]
pub(super) struct Endpoint {
    /// Router that handles all HTTP requests. Each request carries its connection's [`Origin`] as an extension.
    pub(super) router: Router,
    /// Runs the TLS handshake of new connections; `None` if the broker has no certificate.
    pub(super) tls: Option<Acceptor>,
    /// Whether this listener always enforces permissions, regardless of the setting `security.access`.
    pub(super) is_exposed: bool,
    /// Timeout that applies separately to the TLS handshake and to receiving the HTTP request line and headers.
    pub(super) head_timeout: Duration,
}

/// Answers requests until `stop` becomes true. Then finishes the requests in progress and returns.
pub(super) async fn serve(
    listener: TcpListener,
    endpoint: Endpoint,
    mut stop: watch::Receiver<bool>,
) -> io::Result<()> {
    let open_connections = Arc::new(OpenConnections::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            // An error means that the broker has shut down completely.
            _ = stop.wait_for(|stops| *stops) => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((socket, address)) => {
                let permit = open_connections.take(address.ip());
                connections.spawn(answer(socket, canonical(address), permit, endpoint.clone(), stop.clone()));
            }
            // The client closed the connection before the broker accepted it.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                tracing::error!(%error, "cannot accept admin connections; with too many open files, raise the limit (ulimit -n)");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
    Ok(())
}

/// Serves one HTTP request on a connection. Closes the connection early if the listener evicts it to admit a new one,
/// or after [`CONNECTION_AGE_MAX`].
async fn answer(
    socket: TcpStream,
    address: SocketAddr,
    mut permit: ConnectionPermit,
    Endpoint { router, tls, is_exposed, head_timeout }: Endpoint,
    mut stop: watch::Receiver<bool>,
) {
    let has_request = AtomicBool::new(false);
    let connection = timeout(CONNECTION_AGE_MAX, async {
        let (stream, remote) = match tls {
            Some(tls) => timeout(head_timeout, tls.open(socket)).await??,
            None => (ByteStream::Plain(socket), Remote::default()),
        };
        let channel = if remote.is_tls { Channel::Tls } else { Channel::Plain };
        let origin = Origin {
            address: Some(address),
            channel,
            certificate_user: remote.user,
            certificate_issuers: remote.issuers,
            is_exposed,
        };
        let service = service_fn(|mut request: http::Request<hyper::body::Incoming>| {
            has_request.store(true, Ordering::Relaxed);
            request.extensions_mut().insert(origin.clone());
            let mut router = router.clone();
            async move { router.call(request).await }
        });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(head_timeout);
        builder.max_buf_size(HEAD_BYTES_MAX).keep_alive(false);
        builder.serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
    });
    // An error means that the broker has shut down completely.
    let stopped = async move { drop(stop.wait_for(|stops| *stops).await) };
    tokio::pin!(connection);
    tokio::select! {
        // The broker need not react if a connection ends with an error.
        _ = &mut connection => {}
        _ = &mut permit.evicted => {}
        () = stopped => {
            if has_request.load(Ordering::Relaxed) {
                let _ = connection.await;
            }
        }
    }
}

/// All open connections of the admin HTTP listener.
#[derive(Debug)]
struct OpenConnections {
    most: usize,
    /// Open connections. Locked only briefly; no `await` while it is held.
    state: Mutex<ConnectionList>,
}

#[derive(Debug, Default)]
struct ConnectionList {
    /// Open connections, oldest first.
    open: Vec<OpenConnection>,
    /// Number of connections accepted so far, used to give each connection a unique number.
    count: u64,
    /// When the last warning about an evicted connection was logged.
    logged: Option<Instant>,
}

#[derive(Debug)]
struct OpenConnection {
    number: u64,
    address: IpAddr,
    /// Dropped to evict this connection, which then closes.
    _evict: oneshot::Sender<()>,
}

/// Guard that counts one connection against the listener's connection limit, until the guard is dropped.
#[derive(Debug)]
struct ConnectionPermit {
    open_connections: Arc<OpenConnections>,
    number: u64,
    /// Completes when this connection is evicted for a new one.
    evicted: oneshot::Receiver<()>,
}

impl OpenConnections {
    fn new(most: usize) -> Self {
        Self { most, state: Mutex::default() }
    }

    /// Registers a new connection from `address`. If the connection limit is reached, first closes the oldest
    /// connection of the IP address that has the most open connections.
    fn take(self: &Arc<Self>, address: IpAddr) -> ConnectionPermit {
        let mut state = self.state.lock();
        let state = &mut *state;
        while state.open.len() >= self.most.max(1) {
            let oldest = eviction_candidate(&state.open);
            let gone = state.open.remove(oldest);
            if state.logged.is_none_or(|logged| logged.elapsed() >= LOG_EVERY) {
                state.logged = Some(Instant::now());
                tracing::warn!(
                    address = %gone.address,
                    most = self.most,
                    "too many admin connections: closing old ones to accept new ones"
                );
            }
        }
        let (sender, evicted) = oneshot::channel();
        state.count += 1;
        let number = state.count;
        state.open.push(OpenConnection { number, address, _evict: sender });
        ConnectionPermit { open_connections: Arc::clone(self), number, evicted }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.open_connections.state.lock().open.retain(|open| open.number != self.number);
    }
}

/// Returns the index of the oldest connection of the address that has the most open connections.
fn eviction_candidate(open: &[OpenConnection]) -> usize {
    let mut by_address: HashMap<IpAddr, usize> = HashMap::new();
    for open in open {
        *by_address.entry(open.address).or_default() += 1;
    }
    let most = by_address.values().max().copied().unwrap_or_default();
    open.iter().position(|open| by_address[&open.address] == most).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    #[test]
    fn new_connection_evicts_oldest_of_address_with_most_connections() {
        let open_connections = Arc::new(OpenConnections::new(4));
        let mut scraper = open_connections.take(address(1));
        let mut greedy: Vec<ConnectionPermit> = (0..3).map(|_| open_connections.take(address(2))).collect();
        let is_taken = |open_connections: &mut [ConnectionPermit]| {
            open_connections
                .iter_mut()
                .map(|permit| {
                    permit.evicted.try_recv().is_err_and(|error| error == oneshot::error::TryRecvError::Closed)
                })
                .collect::<Vec<_>>()
        };
        let mut probe = open_connections.take(address(3));
        assert_eq!(is_taken(&mut greedy), [true, false, false]);
        greedy.push(open_connections.take(address(2)));
        assert_eq!(is_taken(&mut greedy), [true, true, false, false]);
        assert_eq!(
            (is_taken(std::slice::from_mut(&mut scraper)), is_taken(std::slice::from_mut(&mut probe))),
            (vec![false], vec![false])
        );
    }

    #[test]
    fn closed_connection_frees_its_permit() {
        let open_connections = Arc::new(OpenConnections::new(2));
        let mut first = open_connections.take(address(1));
        drop(open_connections.take(address(1)));
        let _second = open_connections.take(address(1));
        assert_eq!(first.evicted.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        assert_eq!(open_connections.state.lock().open.len(), 2);
    }
}
