//! Accepts connections from clients. Limits the number of connections, the time for the handshake, and the idle time.
//!
//! The HTTP/2 server has no such limits. So this module wraps each accepted socket, and reading from the wrapper fails
//! once the handshake timeout or the idle timeout has expired. The wrapper also runs TLS, so the handshake timeout
//! covers the TLS handshake too. This module does not depend on the protocol that a client speaks.

use std::any::Any;
use std::fmt::Debug;
use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use flowstone_broker_config::{Config, ConnectionLimit, LimitsConfig, ListenerLimits};
use flowstone_protocol::peer::ForwardedClient;
use flowstone_protocol::{Error, ErrorCode};
use flowstone_security::certificate::Certificate;
use futures::future::BoxFuture;
use futures::{FutureExt, Stream};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, DuplexStream, ReadBuf};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::acceptor::{Acceptor, Remote};
use super::admission::{Admission, Protocol, QuotaGuard, SharedFiles};
use super::listener::Listener;
use super::origin::{Channel, Origin};
use super::rare::Rare;
use super::refusals::{Reason, Refusals};
use super::slots::{Admitted, Limit, Slot, Slots};
use super::stream::ByteStream;
use crate::tls::Service;

/// Pause after a connection could not be accepted because file descriptors or memory ran out. The connection stays in
/// the system's queue, so an immediate retry would only waste processor time.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Maximum number of users against whose connection quotas a single connection is counted. A connection has several
/// users only if it comes from a proxy.
const USERS_PER_CONNECTION_MAX: usize = 64;

/// Placeholder address (`0.0.0.0:0`) for clients on the Unix socket, which have no IP address.
const NO_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// Metrics of one listener's connections.
#[derive(Clone, Debug, Default)]
pub struct ConnectionMetrics {
    /// Number of open connections.
    pub open: Gauge,
    /// Number of connections rejected because of a limit. Includes open connections that were closed to make room for
    /// newer ones.
    pub refused: Counter,
    /// Number of connections closed by the handshake timeout or the idle timeout.
    pub timed_out: Counter,
    /// Number of connections that the system could not accept.
    pub accept_errors: Counter,
    /// Why connections were refused lately.
    pub refusals: Arc<Refusals>,
}

/// Counts the open connections of one listener, and decides whether it takes a new one.
#[derive(Debug)]
pub struct Connections {
    limits: LimitsConfig,
    /// Locked only for a copy.
    allowed: Mutex<ListenerLimits>,
    metrics: ConnectionMetrics,
    /// Runs the TLS handshakes of new connections; `None` if the listener has no TLS.
    tls: Option<Acceptor>,
    /// Security settings for clients. `None` on the Unix socket and on the peer listener, where the access
    /// rules for users do not apply.
    admission: Option<Admission>,
    /// The open files of clients, and the protocol as which this listener counts there. Set together with `admission`.
    files: Option<(Arc<SharedFiles>, Protocol)>,
    /// The listener's open connections. Locked only briefly; no `await` while the lock is held.
    slots: Mutex<Slots>,
}

impl Connections {
    /// Creates the counter of client connections for the gRPC listener.
    pub fn for_clients(config: &Config, metrics: &ConnectionMetrics, admission: &Admission) -> Arc<Self> {
        Self::new(&config.limits, config.connection_limits().grpc, metrics).admitting(admission, Protocol::Grpc)
    }

    /// Creates the connection counter for the Kafka listeners, which have limits of their own.
    pub fn for_kafka(config: &Config, metrics: &ConnectionMetrics, admission: &Admission) -> Arc<Self> {
        Self::new(&config.limits, config.connection_limits().kafka, metrics).admitting(admission, Protocol::Kafka)
    }

    /// Creates the connection counter for the listeners of the HTTP API.
    pub fn for_http(config: &Config, metrics: &ConnectionMetrics, admission: &Admission) -> Arc<Self> {
        Self::new(&config.limits, config.connection_limits().http, metrics).admitting(admission, Protocol::Http)
    }

    /// Creates the connection counter for the Unix socket. It counts separately, so that an administrator gets in even
    /// if the client listener is full.
    pub fn for_local(config: &Config, metrics: &ConnectionMetrics) -> Arc<Self> {
        Arc::new(Self::new(&config.limits, config.connection_limits().grpc, metrics))
    }

    /// Creates the counter of the connections that brokers open for their HTTP users. It has no limit per address,
    /// because the HTTP port has applied one.
    pub(super) fn for_relayed(config: &Config, metrics: &ConnectionMetrics) -> Arc<Self> {
        Arc::new(Self::new(&config.limits, config.connection_limits().http, metrics))
    }

    /// Creates the connection counter for the peer listener.
    pub(crate) fn for_peers(
        limits: &LimitsConfig,
        allowed: ListenerLimits,
        metrics: &ConnectionMetrics,
        tls: Option<Acceptor>,
    ) -> Arc<Self> {
        Arc::new(Self { tls, ..Self::new(limits, allowed, metrics) })
    }

    fn new(limits: &LimitsConfig, allowed: ListenerLimits, metrics: &ConnectionMetrics) -> Self {
        let slots = Mutex::new(Slots::new(allowed.total.value, allowed.per_address.value, allowed.logins));
        Self {
            limits: limits.clone(),
            allowed: Mutex::new(allowed),
            metrics: metrics.clone(),
            tls: None,
            admission: None,
            files: None,
            slots,
        }
    }

    fn admitting(self, admission: &Admission, protocol: Protocol) -> Arc<Self> {
        let tls = admission.acceptor(match protocol {
            Protocol::Grpc => Service::Grpc,
            Protocol::Kafka => Service::Kafka,
            Protocol::Http => Service::Http,
        });
        let files = Some((Arc::clone(&admission.files), protocol));
        Arc::new(Self { tls, admission: Some(admission.clone()), files, ..self })
    }

    pub fn allowed(&self) -> ListenerLimits {
        *self.allowed.lock()
    }

    /// Changes the limits. Connections above a lower limit stay open.
    pub fn allow(&self, allowed: ListenerLimits) {
        *self.allowed.lock() = allowed;
        self.slots.lock().allow(allowed.total.value, allowed.per_address.value, allowed.logins);
    }

    /// Returns how many connections the open files allow now; `None` if this listener has no share in them.
    pub fn allowed_by_files(&self) -> Option<usize> {
        self.files.as_ref().map(|(files, protocol)| files.allowed(*protocol))
    }

    /// Returns the number of open connections of each address.
    pub fn by_address(&self) -> Vec<(IpAddr, usize)> {
        self.slots.lock().by_address()
    }

    fn requires_tls(&self) -> bool {
        self.tls.as_ref().is_some_and(Acceptor::requires_tls)
    }

    fn limit(&self, limit: Limit) -> ConnectionLimit {
        match (limit, &self.files) {
            (Limit::PerAddress, _) => self.allowed().per_address,
            (Limit::Shared, Some((files, _))) => files.limit,
            (Limit::Total | Limit::Shared, _) => self.allowed().total,
        }
    }

    /// Admits and counts a new connection. Returns `None` if a connection limit is reached, or if the client's IP
    /// address has used up its quota.
    fn admit(self: &Arc<Self>, origin: &Origin) -> Option<ConnectionPermit> {
        let address = origin.address.unwrap_or(NO_ADDRESS).ip();
        let refuse = |reason: Reason, address: Option<IpAddr>| {
            self.metrics.refused.inc();
            self.metrics.refusals.report(&reason, address);
        };
        let rules = self.admission.as_ref().map(|admission| &admission.rules);
        let quota = rules.map(|rules| rules.count_connection(address)).transpose();
        let quota = quota.map_err(|error| refuse(Reason::Quota(error.message), origin.ip())).ok()?;
        let needs_login = rules.map_or_else(|| self.requires_tls(), |rules| rules.enforces_permissions(origin));
        let may_grow = self.files.as_ref().is_none_or(|(files, protocol)| files.allows(*protocol));
        let admitted = self.slots.lock().admit(address, needs_login, may_grow);
        let reason = |limit: Limit| match limit {
            Limit::Shared => Reason::Shared(self.limit(limit)),
            Limit::Total | Limit::PerAddress => Reason::Limit(self.limit(limit)),
        };
        let Admitted { slot, evicted, displaced } =
            admitted.map_err(|limit| refuse(reason(limit), origin.ip())).ok()?;
        if let Some((from, limit)) = displaced {
            refuse(Reason::Displaced { limit: self.limit(limit), logins_max: self.allowed().logins }, Some(from));
        }
        self.metrics.open.inc();
        if let Some((files, protocol)) = &self.files {
            files.opened(*protocol);
        }
        Some(ConnectionPermit { connections: Arc::clone(self), slot, evicted: Some(Rare::new(evicted)), _quota: quota })
    }
}

/// Counts one connection against the listener's limits until it is dropped.
#[derive(Debug)]
struct ConnectionPermit {
    connections: Arc<Connections>,
    slot: Slot,
    /// Signal to close this connection, so that the listener can accept a newer connection. `None` once the signal has
    /// arrived.
    evicted: Option<Rare<oneshot::Receiver<()>>>,
    /// Counts the connection against the quotas of its address.
    _quota: Option<QuotaGuard>,
}

impl ConnectionPermit {
    /// Returns an error if this connection has been evicted to make room for a newer connection. Otherwise registers
    /// the current task to be woken on eviction.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.evicted.as_mut().is_some_and(|evicted| Pin::new(evicted).poll(cx).is_pending()) {
            return Ok(());
        }
        self.evicted = None;
        Err(io::Error::new(io::ErrorKind::ConnectionAborted, "too many connections have not logged in"))
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.connections.slots.lock().release(self.slot);
        self.connections.metrics.open.dec();
        if let Some((files, protocol)) = &self.connections.files {
            files.closed(*protocol);
        }
    }
}

/// The first bytes that a listener expects from a new connection, such as the HTTP/2 preface; this is not the TLS
/// handshake. Holds the number of these bytes, and the error text for when they do not arrive within
/// `limits.handshake_timeout`.
#[derive(Clone, Copy, Debug)]
pub struct Handshake {
    pub bytes: usize,
    /// Whether a client that needs no login has `limits.idle_timeout` instead, for its TLS handshake too. Such a client
    /// could keep the connection for that long with any request.
    pub may_be_late: bool,
    /// Error text for a connection whose handshake did not arrive in time.
    pub missing: &'static str,
}

/// Stream of the sockets that one listener accepts, each wrapped in a [`GuardedSocket`].
pub struct Incoming {
    listener: Listener,
    /// Whether this listener always enforces permissions, regardless of the setting `security.access`.
    is_exposed: bool,
    connections: Arc<Connections>,
    handshake: Handshake,
    /// Signal that closes all connections of this listener when it becomes true.
    cut: watch::Receiver<bool>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl std::fmt::Debug for Incoming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Incoming").field("listener", &self.listener).finish_non_exhaustive()
    }
}

impl Incoming {
    pub fn new(
        listener: impl Into<Listener>,
        connections: Arc<Connections>,
        handshake: Handshake,
        cut: watch::Receiver<bool>,
    ) -> Self {
        let listener = listener.into();
        let admission = connections.admission.as_ref();
        let is_exposed = admission.is_some_and(|admission| admission.is_exposed(listener.is_off_loopback()));
        Self { listener, is_exposed, connections, handshake, cut, pause: None }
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
                Ok((stream, address)) => {
                    let channel = if address.is_some() { Channel::Plain } else { Channel::Local };
                    let origin = Origin::new(address, channel, self.is_exposed);
                    if let Some(permit) = self.connections.admit(&origin) {
                        let guarded =
                            GuardedSocket::new(stream, origin, None, permit, self.handshake, self.cut.clone());
                        return Poll::Ready(Some(Ok(guarded)));
                    }
                }
                // The client closed the connection before the broker accepted it.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    self.connections.metrics.accept_errors.inc();
                    self.connections.metrics.refusals.report(&Reason::NotAccepted(error.to_string()), None);
                    self.pause = Some(Box::pin(sleep(ACCEPT_PAUSE)));
                }
            }
        }
    }
}

/// Handle through which a request reads information about its connection, such as the client's address. Also counts the
/// requests in progress, so that a connection in use does not count as idle.
#[derive(Clone, Debug)]
pub struct ConnectionCalls {
    state: Arc<CallsState>,
}

#[derive(Debug)]
struct CallsState {
    connections: Arc<Connections>,
    slot: Slot,
    /// Information about the connection's origin, as known when it was accepted, before any TLS handshake.
    accepted: Origin,
    /// The client for whom a broker has opened this connection; `None` if the client has connected by itself.
    relayed: Option<ForwardedClient>,
    /// TLS details of the connection: whether the client uses TLS, and the client's certificate. On a TLS listener,
    /// this field is set after the TLS handshake, before the first request byte is read.
    remote: OnceLock<Remote>,
    is_authenticated: AtomicBool,
    /// Users that have sent requests on this connection, each with a guard that counts the connection against that
    /// user's quotas.
    quotas: Mutex<Vec<(String, QuotaGuard)>>,
    /// See [`ConnectionCalls::attached`].
    attached: OnceLock<Box<dyn Any + Send + Sync>>,
    since: Instant,
    open: AtomicUsize,
    /// When the last call on the connection ended, in milliseconds after the connection was accepted.
    last_end_ms: AtomicU64,
}

impl ConnectionCalls {
    /// Returns the address of the client; `0.0.0.0:0` on the Unix socket.
    pub fn peer(&self) -> SocketAddr {
        self.state.accepted.address.unwrap_or(NO_ADDRESS)
    }

    /// Returns how the client is connected, such as its address and whether it uses TLS. A TLS connection is reported
    /// as plaintext until its TLS handshake is complete.
    pub fn origin(&self) -> Origin {
        let accepted = self.state.accepted.clone();
        match self.tls() {
            Some(remote) => Origin {
                channel: Channel::Tls,
                certificate_user: remote.user.clone(),
                certificate_issuers: remote.issuers.clone(),
                ..accepted
            },
            None => accepted,
        }
    }

    /// Returns the client for whom a broker has opened this connection. Every call on it is made as that client.
    pub fn relayed(&self) -> Option<&ForwardedClient> {
        self.state.relayed.as_ref()
    }

    fn tls(&self) -> Option<&Remote> {
        self.state.remote.get().filter(|remote| remote.is_tls)
    }

    pub fn is_tls(&self) -> bool {
        self.tls().is_some()
    }

    /// Returns the verified TLS certificate of the connection's remote end, if it has presented one.
    pub fn certificate(&self) -> Option<&Certificate> {
        self.tls()?.certificate.as_ref()
    }

    /// Returns an error if the listener requires TLS but this connection is unencrypted. Every request on the
    /// connection is then refused with that error. Returns `None` otherwise.
    pub fn refusal(&self) -> Option<Error> {
        let is_refused = self.state.connections.requires_tls() && !self.is_tls();
        is_refused.then(|| Error::new(ErrorCode::Unsupported, "this listener requires TLS; add --ca"))
    }

    /// Marks the connection as authenticated. From then on, it is never evicted to make space for a new connection.
    pub fn mark_authenticated(&self) {
        if !self.is_authenticated() && self.state.connections.slots.lock().authenticate(self.state.slot) {
            self.state.is_authenticated.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether the client has to log in before it is served: it has shown no certificate with a user, and the
    /// listener does not serve anonymous clients.
    fn needs_login(&self) -> bool {
        let Some(Admission { rules, .. }) = &self.state.connections.admission else { return false };
        let origin = self.origin();
        origin.certificate_user.is_none() && !rules.serves_without_login(&origin)
    }

    pub fn is_authenticated(&self) -> bool {
        self.state.is_authenticated.load(Ordering::Relaxed)
    }

    /// Counts this connection against the quotas of `user` until the connection closes. Calls the quota check `admit`
    /// only if the connection is not counted for this user yet.
    ///
    /// # Errors
    /// Returns the error of `admit` if that check refuses the connection.
    pub fn hold_quota<Q: Debug + Send + Sync + 'static>(
        &self,
        user: &str,
        admit: impl FnOnce() -> Result<Q, Error>,
    ) -> Result<(), Error> {
        let mut quotas = self.state.quotas.lock();
        if quotas.iter().all(|(known, _)| known != user) {
            let quota = admit()?;
            if quotas.len() == USERS_PER_CONNECTION_MAX {
                quotas.remove(0);
            }
            quotas.push((user.to_owned(), Box::new(quota)));
        }
        Ok(())
    }

    /// Returns a value that lives until the connection closes. The first call makes it, and `make` gets the
    /// connection's age. Returns `None` if that call has made a value of another type.
    pub fn attached<T: Any + Send + Sync>(&self, make: impl FnOnce(Duration) -> T) -> Option<&T> {
        self.state.attached.get_or_init(|| Box::new(make(self.state.since.elapsed()))).downcast_ref()
    }

    /// Counts a request as in progress until the returned guard is dropped. Meanwhile, the connection is not idle.
    pub fn begin(&self) -> CallGuard {
        self.state.open.fetch_add(1, Ordering::Relaxed);
        CallGuard { state: Arc::clone(&self.state) }
    }
}

/// Guard that counts a request as in progress, so that its connection is not closed as idle.
#[derive(Debug)]
pub struct CallGuard {
    state: Arc<CallsState>,
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        let ended = u64::try_from(self.state.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.state.last_end_ms.store(ended, Ordering::Relaxed);
        self.state.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// State of an accepted connection: still being set up, open for reads and writes, or failed.
enum Phase {
    /// The connection waits for its first byte, or for the end of its TLS handshake.
    Opening(BoxFuture<'static, io::Result<(ByteStream, Remote)>>),
    Open(ByteStream),
    /// The TLS handshake has failed, or the client's certificate is no longer valid.
    Failed,
}

/// Socket of a client, with timeouts. Reading from it fails if the client does not complete its handshake in time, or
/// stays idle for too long.
///
/// The same task must both read and write the socket. The reason is that either operation drives the TLS handshake, and
/// a waiting handshake wakes only one task. Written bytes may stay in a buffer until the socket is flushed.
pub struct GuardedSocket {
    phase: Phase,
    place: ConnectionPermit,
    calls: ConnectionCalls,
    handshake: Handshake,
    /// Number of bytes received on this connection. Counting stops once the listener has the first bytes that it
    /// expects, such as the HTTP/2 preface.
    handshake_bytes: usize,
    /// The byte that [`Self::peek`] has taken from the stream. The next read returns it.
    peeked: Option<u8>,
    /// Timer that closes the connection: first the handshake timeout, and after the handshake the idle timeout.
    deadline: Rare<Pin<Box<Sleep>>>,
    cut: Rare<BoxFuture<'static, ()>>,
    /// Gives the reason once the client's certificate is no longer valid. `None` without a certificate.
    refused: Option<Rare<BoxFuture<'static, String>>>,
}

impl GuardedSocket {
    /// Wraps a pipe that a broker has opened for `client`. Returns `None` if `connections` has reached its limit.
    pub(super) fn relayed(
        pipe: DuplexStream,
        client: ForwardedClient,
        connections: &Arc<Connections>,
        handshake: Handshake,
        cut: watch::Receiver<bool>,
    ) -> Option<Self> {
        let (address, is_exposed) = (client.address.parse().ok(), client.is_exposed);
        let origin = Origin::new(address, Channel::Plain, is_exposed);
        let permit = connections.admit(&origin)?;
        Some(Self::new(ByteStream::Pipe(pipe), origin, Some(client), permit, handshake, cut))
    }

    fn new(
        stream: ByteStream,
        accepted: Origin,
        relayed: Option<ForwardedClient>,
        place: ConnectionPermit,
        handshake: Handshake,
        mut cut: watch::Receiver<bool>,
    ) -> Self {
        let phase = match (stream, &place.connections.tls) {
            (ByteStream::Plain(socket), Some(acceptor)) => Phase::Opening(Box::pin(acceptor.clone().open(socket))),
            (stream, _) => Phase::Open(stream),
        };
        let state = CallsState {
            connections: Arc::clone(&place.connections),
            slot: place.slot,
            accepted,
            relayed,
            remote: OnceLock::new(),
            is_authenticated: AtomicBool::new(false),
            quotas: Mutex::default(),
            attached: OnceLock::new(),
            since: Instant::now(),
            open: AtomicUsize::new(0),
            last_end_ms: AtomicU64::new(0),
        };
        let deadline = Rare::new(Box::pin(sleep(place.connections.limits.handshake_timeout)));
        let cut: BoxFuture<'static, ()> = Box::pin(async move {
            // An error means that the broker has shut down completely.
            drop(cut.wait_for(|cut| *cut).await);
        });
        Self {
            phase,
            place,
            calls: ConnectionCalls { state: Arc::new(state) },
            handshake,
            handshake_bytes: 0,
            peeked: None,
            deadline,
            cut: Rare::new(cut),
            refused: None,
        }
    }

    /// Returns the connection's byte stream once any TLS handshake is complete. Fails if this connection must be closed
    /// so that the listener can accept a newer one, or because its certificate is no longer valid.
    fn poll_open(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut ByteStream>>> {
        if !self.calls.is_authenticated() {
            self.place.check(cx)?;
        }
        if let Phase::Opening(opening) = &mut self.phase {
            let Poll::Ready(opened) = opening.as_mut().poll(cx) else {
                self.check(cx)?;
                return Poll::Pending;
            };
            self.phase = Phase::Failed;
            let (stream, mut remote) = opened?;
            self.refused = remote.chain.take().map(|chain| Rare::new(chain.refused().boxed()));
            self.phase = Phase::Open(stream);
            // A certificate does not mark the connection as authenticated yet, because its user may be disabled.
            self.calls.state.remote.get_or_init(|| remote);
        }
        if let Some(Poll::Ready(why)) = self.refused.as_mut().map(|refused| Pin::new(refused).poll(cx)) {
            tracing::info!(peer = %self.calls.peer(), why, "closed a connection whose certificate is no longer valid");
            (self.phase, self.refused) = (Phase::Failed, None);
        }
        Poll::Ready(match &mut self.phase {
            Phase::Open(stream) => Ok(Pin::new(stream)),
            _ => Err(io::Error::new(
                io::ErrorKind::NotConnected,
                "the TLS handshake has failed, or its certificate is no longer valid",
            )),
        })
    }

    /// Returns an error if this connection's handshake timeout or idle timeout has expired, or if the broker has
    /// stopped. Otherwise makes sure that the task wakes up when the timeout expires.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if Pin::new(&mut self.cut).poll(cx).is_ready() {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the broker has stopped"));
        }
        while Pin::new(&mut self.deadline).poll(cx).is_ready() {
            let limits = &self.place.connections.limits;
            let calls = &self.calls.state;
            let is_late = self.handshake_bytes < self.handshake.bytes
                && (!self.handshake.may_be_late || self.calls.needs_login());
            let what = if is_late && matches!(self.phase, Phase::Opening(_)) {
                "no TLS handshake within limits.handshake_timeout"
            } else if is_late {
                self.handshake.missing
            } else {
                let last_end = calls.since + Duration::from_millis(calls.last_end_ms.load(Ordering::Relaxed));
                let until = if calls.open.load(Ordering::Relaxed) > 0 {
                    Instant::now() + limits.idle_timeout
                } else {
                    last_end + limits.idle_timeout
                };
                if until > Instant::now() {
                    self.deadline.change().set(sleep_until(until));
                    continue;
                }
                "no call within limits.idle_timeout"
            };
            self.place.connections.metrics.timed_out.inc();
            tracing::debug!(peer = %self.calls.peer(), what, "a connection was closed");
            return Err(io::Error::new(io::ErrorKind::TimedOut, what));
        }
        Ok(())
    }
}

impl AsyncRead for GuardedSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let guarded = &mut *self;
        if let Some(byte) = guarded.peeked.take_if(|_| buf.remaining() > 0) {
            buf.put_slice(&[byte]);
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        match ready!(guarded.poll_open(cx))?.poll_read(cx, buf) {
            Poll::Ready(Ok(())) => {
                if guarded.handshake_bytes < guarded.handshake.bytes {
                    guarded.handshake_bytes += buf.filled().len() - before;
                    if guarded.handshake_bytes >= guarded.handshake.bytes {
                        let idle = guarded.place.connections.limits.idle_timeout;
                        guarded.deadline.change().set(sleep(idle));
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
        ready!(self.poll_open(cx))?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(cx))?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !matches!(self.phase, Phase::Open(_)) {
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_open(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !matches!(self.phase, Phase::Open(_)) {
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_open(cx))?.poll_shutdown(cx)
    }
}

impl GuardedSocket {
    /// Returns a handle that gives information about this connection and counts its requests in progress.
    pub fn calls(&self) -> ConnectionCalls {
        self.calls.clone()
    }

    /// Waits for the next byte, after any TLS handshake, and leaves it to be read.
    pub(crate) async fn peek(&mut self) -> io::Result<u8> {
        let byte = self.read_u8().await?;
        self.peeked = Some(byte);
        Ok(byte)
    }
}
