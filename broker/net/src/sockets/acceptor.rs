//! Tells TLS connections from plain ones by their first byte, and runs the server's side of the TLS handshake.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use flowstone_broker_config::TlsMode;
use flowstone_security::certificate::Certificate;
use flowstone_security::tls::explain;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::client_chain::ClientChain;
use super::stream::{ByteStream, ReadAhead};
use crate::tls::{Certificates, Service};

/// First byte of every TLS connection. It separates TLS from plaintext. No HTTP request begins with this byte. A
/// Kafka request begins with its length, so it would have to be at least 369 MB long to begin with this byte.
const TLS_HANDSHAKE: u8 = 0x16;
/// Maximum number of TLS handshakes that run on a worker thread, or are queued for one, at the same time. Further
/// handshakes wait, so that a flood of new connections does not delay established ones for long.
const HANDSHAKES_MAX: usize = 64;
/// Minimum interval between two logged warnings about failed TLS handshakes. Without it, a refused client that keeps
/// retrying would flood the log.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// Runs the server's side of the TLS handshake for the incoming connections of one listener.
#[derive(Clone, Debug)]
pub struct Acceptor {
    shared: Arc<Handshakes>,
    service: Service,
}

/// State for TLS handshakes that several listeners share: the certificates, and the limits on concurrent handshakes and
/// on logged warnings.
#[derive(Debug)]
struct Handshakes {
    certificates: Arc<Certificates>,
    mode: TlsMode,
    /// Semaphore that limits the number of concurrent TLS handshakes to [`HANDSHAKES_MAX`].
    turns: Semaphore,
    /// Time of the last logged warning about a failed TLS handshake or an unusable client certificate.
    warned: Mutex<Option<Instant>>,
}

/// Facts about the remote end of an accepted connection: whether it uses TLS, and the certificate that it presented.
#[derive(Debug, Default)]
pub struct Remote {
    pub is_tls: bool,
    /// Certificate that the connecting client or broker presented, if any. The TLS handshake has verified it.
    pub certificate: Option<Certificate>,
    /// User name from the TLS certificate that the connecting client presented, if any.
    pub user: Option<String>,
    /// See [`Origin::certificate_issuers`](super::origin::Origin::certificate_issuers).
    pub issuers: Vec<String>,
    /// The chain of a client's certificate, until the connection's socket takes it to watch it.
    pub(super) chain: Option<ClientChain>,
}

impl Acceptor {
    pub fn new(certificates: Arc<Certificates>, service: Service, mode: TlsMode) -> Self {
        let turns = Semaphore::new(HANDSHAKES_MAX);
        Self { shared: Arc::new(Handshakes { certificates, mode, turns, warned: Mutex::default() }), service }
    }

    /// Returns a TLS acceptor for the listener of `service`. It shares the limit on concurrent handshakes with `self`.
    pub(super) fn for_service(&self, service: Service) -> Self {
        Self { shared: Arc::clone(&self.shared), service }
    }

    pub fn certificates(&self) -> &Arc<Certificates> {
        &self.shared.certificates
    }

    /// Returns whether requests on plain connections must be refused.
    pub fn requires_tls(&self) -> bool {
        self.shared.mode == TlsMode::Required
    }

    /// Waits for the first byte on `socket`, and runs the TLS handshake if that byte begins one. The caller must apply
    /// a timeout. A plaintext connection is returned even if TLS is required, so that the client can be told why it is
    /// refused.
    pub async fn open(self, socket: TcpStream) -> io::Result<(ByteStream, Remote)> {
        let mut first = [0];
        if socket.peek(&mut first).await? == 0 || first != [TLS_HANDSHAKE] {
            return Ok((ByteStream::Plain(socket), Remote::default()));
        }
        let address = socket.peer_addr()?;
        let stream = self.handshake(socket).await.inspect_err(|error| {
            let listener = self.service.listener();
            // An error that TLS cannot explain means that the other side has only gone away.
            match explain(error).filter(|_| self.may_warn()) {
                Some(why) => tracing::warn!(%address, listener, why, "a TLS handshake failed"),
                None => tracing::debug!(%address, listener, %error, "a TLS handshake failed"),
            }
        })?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let certificate = shown.map(|der| Certificate::parse(der)).transpose().map_err(io::Error::other)?;
        let of_client = certificate.as_ref().filter(|_| self.service != Service::Peer);
        let user =
            of_client.map(|certificate| self.certificates().user_of(certificate)).transpose().unwrap_or_else(|why| {
                if self.may_warn() {
                    tracing::warn!(%address, why, "a client's certificate is ignored, so the client is anonymous");
                }
                None
            });
        let chain = of_client.and(stream.get_ref().1.peer_certificates());
        let chain = chain.map(|chain| ClientChain::verify(chain, self.certificates())).transpose().map_err(|why| {
            if self.may_warn() {
                tracing::warn!(%address, why, "a client's certificate is refused");
            }
            io::Error::other(why)
        })?;
        let issuers = chain.as_ref().map(|chain| chain.issuers.clone()).unwrap_or_default();
        Ok((ByteStream::tls(stream), Remote { is_tls: true, certificate, user, issuers, chain }))
    }

    /// Runs the TLS handshake step by step. The handshake counts against the limit on concurrent handshakes only while
    /// the broker computes a step, never while the broker waits for the client. So clients that stall do not keep
    /// others waiting.
    async fn handshake(&self, socket: TcpStream) -> io::Result<TlsStream<ReadAhead>> {
        let config = self.certificates().server_config(self.service);
        let mut accept = TlsAcceptor::from(config).accept(ReadAhead::new(socket));
        loop {
            let turn = self.shared.turns.acquire().await.map_err(io::Error::other)?;
            // Lets the tasks of open connections run first.
            tokio::task::yield_now().await;
            if let Poll::Ready(accepted) = futures::poll!(&mut accept) {
                return accepted;
            }
            drop(turn);
            poll_fn(|cx| accept.get_ref().map_or(Poll::Ready(Ok(())), |socket| socket.poll_unblocked(cx))).await?;
        }
    }

    fn may_warn(&self) -> bool {
        let mut warned = self.shared.warned.lock();
        let is_due = warned.is_none_or(|at| at.elapsed() >= WARN_EVERY);
        if is_due {
            *warned = Some(Instant::now());
        }
        is_due
    }
}
