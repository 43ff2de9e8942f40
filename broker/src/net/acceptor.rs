//! Tells TLS connections from plain ones by their first byte, and runs the server's side of the TLS handshake.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use flowstone_security::certificate::Certificate;
use flowstone_security::tls::explain;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::stream::{ByteStream, ReadAhead};
use crate::config::TlsMode;
use crate::tls::{Certificates, Service};

/// First byte of every TLS connection. No HTTP request begins with it, and no Kafka request below 369 MB.
const TLS_HANDSHAKE: u8 = 0x16;
/// Maximum number of handshakes that are computed, or queued at a worker thread, at the same time. The others wait, so
/// that a flood of handshakes does not delay the open connections for long.
const HANDSHAKES_MAX: usize = 64;
/// Minimum interval between two warnings about failed handshakes. A refused client tries again and again.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// Opens the connections of one listener that has a certificate.
#[derive(Clone, Debug)]
pub(crate) struct Acceptor {
    shared: Arc<Handshakes>,
    service: Service,
}

/// State that the acceptors of several listeners share.
#[derive(Debug)]
struct Handshakes {
    certificates: Arc<Certificates>,
    mode: TlsMode,
    /// One permit for each of the [`HANDSHAKES_MAX`] handshakes.
    turns: Semaphore,
    /// When the last warning was logged.
    warned: Mutex<Option<Instant>>,
}

/// What the first byte and the handshake have shown about the other side of a connection.
#[derive(Debug, Default)]
pub(crate) struct Remote {
    pub(crate) is_tls: bool,
    /// The other side's certificate, if it has shown one. The handshake has verified it.
    pub(crate) certificate: Option<Certificate>,
    /// User name in the certificate of a client.
    pub(crate) user: Option<String>,
}

impl Acceptor {
    pub(crate) fn new(certificates: Arc<Certificates>, service: Service, mode: TlsMode) -> Self {
        let turns = Semaphore::new(HANDSHAKES_MAX);
        Self { shared: Arc::new(Handshakes { certificates, mode, turns, warned: Mutex::default() }), service }
    }

    /// Returns an acceptor for another listener. Both share the limit on handshakes.
    pub(super) fn for_service(&self, service: Service) -> Self {
        Self { shared: Arc::clone(&self.shared), service }
    }

    pub(crate) fn certificates(&self) -> &Arc<Certificates> {
        &self.shared.certificates
    }

    /// Returns whether requests on plain connections must be refused.
    pub(crate) fn requires_tls(&self) -> bool {
        self.shared.mode == TlsMode::Required
    }

    /// Waits for the first byte, and completes the handshake if the byte begins one. The caller must limit the time. A
    /// plain connection is opened even if TLS is required, so that the client can be told why it is refused.
    pub(crate) async fn open(self, socket: TcpStream) -> io::Result<(ByteStream, Remote)> {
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
        Ok((ByteStream::tls(stream), Remote { is_tls: true, certificate, user }))
    }

    /// Runs the TLS handshake step by step. It counts against the limit on concurrent handshakes only while it computes
    /// a step, never while it waits for the client. So clients that stall do not keep others waiting.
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
