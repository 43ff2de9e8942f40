//! Accepts connections from clients. Limits the number of connections, the time for the handshake, and the idle time.
//!
//! The HTTP/2 server has no such limits. So the accepted socket is wrapped here, and reading from it fails after a
//! deadline. This module does not depend on the protocol that a client speaks.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::Stream;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use crate::config::{KafkaConfig, LimitsConfig};
use crate::metrics::Metrics;

/// Pause after a connection could not be accepted because file descriptors or memory ran out. The connection stays in
/// the system's queue, so an immediate retry would only waste processor time.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Minimum interval between two log messages about refused connections.
const LOG_EVERY_MS: u64 = 1_000;

/// Metrics of one listener's connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionMetrics {
    /// Number of open connections.
    pub(crate) open: Gauge,
    /// Number of connections that were refused because of a limit.
    pub(crate) refused: Counter,
    /// Number of connections closed by the handshake timeout or the idle timeout.
    pub(crate) timed_out: Counter,
    /// Number of connections that the system could not accept.
    pub(crate) accept_errors: Counter,
}

impl From<Arc<Metrics>> for ConnectionMetrics {
    fn from(metrics: Arc<Metrics>) -> Self {
        Self {
            open: metrics.connections.clone(),
            refused: metrics.connections_refused.clone(),
            timed_out: metrics.connections_timed_out.clone(),
            accept_errors: metrics.accept_errors.clone(),
        }
    }
}

/// Counts the open connections of one listener, in total and by client address.
#[derive(Debug)]
pub(crate) struct Connections {
    limits: LimitsConfig,
    /// Configuration keys of the total and the per-address connection limit, for log messages.
    keys: [&'static str; 2],
    metrics: ConnectionMetrics,
    /// Number of open connections from each address. Locked only briefly; no `await` while it is held.
    by_address: Mutex<HashMap<IpAddr, usize>>,
    open: AtomicUsize,
    /// When a refused connection was last logged, in milliseconds after `since`. It limits the number of log messages.
    refusal_logged_ms: AtomicU64,
    since: Instant,
}

impl Connections {
    pub(crate) fn new(limits: LimitsConfig, metrics: impl Into<ConnectionMetrics>) -> Arc<Self> {
        Self::with_keys(limits, ["limits.connections", "limits.connections_per_address"], metrics.into())
    }

    /// Creates the connection counter for a Kafka listener. The connection limits in `kafka` override those in
    /// `limits`.
    pub(crate) fn for_kafka(limits: LimitsConfig, kafka: &KafkaConfig, metrics: Arc<Metrics>) -> Arc<Self> {
        let limits = LimitsConfig {
            connections: kafka.connections,
            connections_per_address: kafka.connections_per_address,
            ..limits
        };
        let keys = ["limits.kafka_connections", "limits.kafka_connections_per_address"];
        Self::with_keys(limits, keys, metrics.into())
    }

    fn with_keys(limits: LimitsConfig, keys: [&'static str; 2], metrics: ConnectionMetrics) -> Arc<Self> {
        Arc::new(Self {
            limits,
            keys,
            metrics,
            by_address: Mutex::new(HashMap::new()),
            open: AtomicUsize::new(0),
            refusal_logged_ms: AtomicU64::new(0),
            since: Instant::now(),
        })
    }

    /// Admits and counts a new connection from `address`. If a connection limit is reached, fails with that limit's
    /// configuration key.
    fn admit(self: &Arc<Self>, address: IpAddr) -> Result<ConnectionPermit, &'static str> {
        let mut by_address = self.by_address.lock();
        if self.open.load(Ordering::Relaxed) >= self.limits.connections {
            return Err(self.keys[0]);
        }
        let from_there = by_address.entry(address).or_default();
        if *from_there >= self.limits.connections_per_address {
            return Err(self.keys[1]);
        }
        *from_there += 1;
        self.open.fetch_add(1, Ordering::Relaxed);
        self.metrics.open.inc();
        Ok(ConnectionPermit { connections: Arc::clone(self), address })
    }
}

impl Connections {
    fn refused(&self, address: SocketAddr, limit: &str) {
        self.metrics.refused.inc();
        let now = u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX).max(1);
        let last = self.refusal_logged_ms.load(Ordering::Relaxed);
        if last == 0 || now - last >= LOG_EVERY_MS {
            self.refusal_logged_ms.store(now, Ordering::Relaxed);
            tracing::warn!(%address, limit, "refusing connections: a connection limit is reached");
        }
    }
}

/// Counts one connection against the listener's limits until it is dropped.
#[derive(Debug)]
struct ConnectionPermit {
    connections: Arc<Connections>,
    address: IpAddr,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut by_address = self.connections.by_address.lock();
        if let Some(from_there) = by_address.get_mut(&self.address) {
            *from_there -= 1;
            if *from_there == 0 {
                by_address.remove(&self.address);
            }
        }
        self.connections.open.fetch_sub(1, Ordering::Relaxed);
        self.connections.metrics.open.dec();
    }
}

/// First bytes that a client must send within `limits.handshake_timeout`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Handshake {
    pub(crate) bytes: usize,
    /// Error text for a connection whose handshake did not arrive in time.
    pub(crate) missing: &'static str,
}

/// Stream of the sockets that one listener accepts, each wrapped in a [`GuardedSocket`].
pub(crate) struct Incoming {
    listener: TcpListener,
    connections: Arc<Connections>,
    handshake: Handshake,
    /// Closes every connection when its value becomes true.
    cut: watch::Receiver<bool>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl std::fmt::Debug for Incoming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Incoming").field("listener", &self.listener).finish_non_exhaustive()
    }
}

impl Incoming {
    pub(crate) fn new(
        listener: TcpListener,
        connections: Arc<Connections>,
        handshake: Handshake,
        cut: watch::Receiver<bool>,
    ) -> Self {
        Self { listener, connections, handshake, cut, pause: None }
    }
}

impl Stream for Incoming {
    type Item = io::Result<GuardedSocket>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(cx));
                self.pause = None;
            }
            match ready!(self.listener.poll_accept(cx)) {
                Ok((socket, address)) => match self.connections.admit(address.ip()) {
                    Ok(place) => {
                        // Without this, small responses would wait for the client's delayed acknowledgement. An error
                        // means that the socket is already closed. The first read then returns the error.
                        drop(socket.set_nodelay(true));
                        let guarded = GuardedSocket::new(socket, place, self.handshake, self.cut.clone());
                        return Poll::Ready(Some(Ok(guarded)));
                    }
                    Err(limit) => {
                        self.connections.refused(address, limit);
                    }
                },
                // The client closed the connection before the broker accepted it.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    self.connections.metrics.accept_errors.inc();
                    tracing::error!(
                        %error,
                        "cannot accept connections; with too many open files, raise the limit (ulimit -n) or lower \
                         limits.connections"
                    );
                    self.pause = Some(Box::pin(sleep(ACCEPT_PAUSE)));
                }
            }
        }
    }
}

/// Counts the open calls on a connection, so that a connection in use does not count as idle.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionCalls {
    state: Arc<CallsState>,
}

#[derive(Debug)]
struct CallsState {
    peer: SocketAddr,
    since: Instant,
    open: AtomicUsize,
    /// When the last call on the connection ended, in milliseconds after the connection was accepted.
    last_end_ms: AtomicU64,
}

impl ConnectionCalls {
    /// Returns the address of the client.
    pub(crate) fn peer(&self) -> SocketAddr {
        self.state.peer
    }

    /// Counts a call as open until the returned guard is dropped.
    pub(crate) fn begin(&self) -> CallGuard {
        self.state.open.fetch_add(1, Ordering::Relaxed);
        CallGuard { state: Arc::clone(&self.state) }
    }
}

/// Marks a call as open until this is dropped.
#[derive(Debug)]
pub(crate) struct CallGuard {
    state: Arc<CallsState>,
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        let ended = u64::try_from(self.state.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.state.last_end_ms.store(ended, Ordering::Relaxed);
        self.state.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Socket of a client. Reading from it fails if the client misses a deadline.
pub(crate) struct GuardedSocket {
    socket: TcpStream,
    place: ConnectionPermit,
    calls: ConnectionCalls,
    handshake: Handshake,
    /// Number of received bytes. Counted only until the handshake is complete.
    handshake_bytes: usize,
    /// Deadline of the handshake. After the handshake, the deadline of an idle connection.
    deadline: Pin<Box<Sleep>>,
    cut: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl GuardedSocket {
    fn new(socket: TcpStream, place: ConnectionPermit, handshake: Handshake, mut cut: watch::Receiver<bool>) -> Self {
        let peer = socket.peer_addr().unwrap_or_else(|_| SocketAddr::new(place.address, 0));
        let state =
            CallsState { peer, since: Instant::now(), open: AtomicUsize::new(0), last_end_ms: AtomicU64::new(0) };
        let deadline = Box::pin(sleep(place.connections.limits.handshake_timeout));
        let cut = Box::pin(async move {
            // An error means that the broker has shut down completely.
            drop(cut.wait_for(|cut| *cut).await);
        });
        Self {
            socket,
            place,
            calls: ConnectionCalls { state: Arc::new(state) },
            handshake,
            handshake_bytes: 0,
            deadline,
            cut,
        }
    }

    /// Returns an error if this connection has missed its deadline. Otherwise makes sure that the task wakes up at the
    /// deadline.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.cut.as_mut().poll(cx).is_ready() {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the broker has stopped"));
        }
        while self.deadline.as_mut().poll(cx).is_ready() {
            let limits = &self.place.connections.limits;
            let calls = &self.calls.state;
            let what = if self.handshake_bytes < self.handshake.bytes {
                self.handshake.missing
            } else {
                let last_end = calls.since + Duration::from_millis(calls.last_end_ms.load(Ordering::Relaxed));
                let until = if calls.open.load(Ordering::Relaxed) > 0 {
                    Instant::now() + limits.idle_timeout
                } else {
                    last_end + limits.idle_timeout
                };
                if until > Instant::now() {
                    self.deadline.set(sleep_until(until));
                    continue;
                }
                "no call within limits.idle_timeout"
            };
            self.place.connections.metrics.timed_out.inc();
            tracing::debug!(peer = %calls.peer, what, "a connection is closed");
            return Err(io::Error::new(io::ErrorKind::TimedOut, what));
        }
        Ok(())
    }
}

impl AsyncRead for GuardedSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let guarded = &mut *self;
        let before = buf.filled().len();
        match Pin::new(&mut guarded.socket).poll_read(cx, buf) {
            Poll::Ready(Ok(())) => {
                if guarded.handshake_bytes < guarded.handshake.bytes {
                    guarded.handshake_bytes += buf.filled().len() - before;
                    if guarded.handshake_bytes >= guarded.handshake.bytes {
                        let idle = guarded.place.connections.limits.idle_timeout;
                        guarded.deadline.set(sleep(idle));
                    }
                }
                Poll::Ready(Ok(()))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            // Deadlines are checked only when there is nothing to read, because a client that sends data is not late.
            Poll::Pending => guarded.check(cx).map_or_else(|error| Poll::Ready(Err(error)), |()| Poll::Pending),
        }
    }
}

impl AsyncWrite for GuardedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

impl GuardedSocket {
    /// Returns the counter of open calls on this connection.
    pub(crate) fn calls(&self) -> ConnectionCalls {
        self.calls.clone()
    }
}
