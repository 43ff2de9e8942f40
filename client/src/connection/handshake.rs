//! Opens TLS connections to brokers, and decides whether a failed handshake is worth another attempt.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flowstone_security::{rustls, tls};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::address::ServerAddress;
use crate::error::{Error, ErrorCode, Result};
use crate::locked;
use crate::tls::{Tls, TlsFiles};

/// Size of the buffers between rustls and the socket. Without them, each TLS record (16 KiB) would cost a system call.
const BUFFER_BYTES: usize = 256 << 10;
/// Maximum wait, after the TLS handshake, to learn whether the broker accepts the client's certificate. In TLS 1.3 a
/// rejection arrives only after the client has finished its side of the handshake.
const VERDICT_WAIT_MAX: Duration = Duration::from_secs(1);

type Connection = TlsStream<BufReader<TcpStream>>;

/// Opens the TLS connections of one client.
#[derive(Debug)]
pub(crate) struct TlsConnections {
    files: Arc<TlsFiles>,
    connect_timeout: Duration,
    /// Bootstrap servers with which no TLS handshake has failed yet; `None` once any handshake has succeeded. Locked
    /// only briefly.
    ///
    /// If the handshake fails with every bootstrap server, the client's settings are probably wrong, and the error is
    /// not retried. After one successful handshake, a broker with a bad certificate merely counts as unreachable,
    /// because other brokers can still serve the client.
    untried: Mutex<Option<HashSet<ServerAddress>>>,
}

impl TlsConnections {
    /// Reads the files that `tls` names, and prepares to open TLS connections with them.
    ///
    /// # Errors
    /// As [`TlsFiles::read`].
    pub(super) fn new(tls: Tls, bootstrap: &[ServerAddress], connect_timeout: Duration) -> Result<Self> {
        let untried = Mutex::new(Some(bootstrap.iter().cloned().collect()));
        Ok(Self { files: Arc::new(TlsFiles::read(tls)?), connect_timeout, untried })
    }

    /// Connects to the broker at `address` and verifies its certificate, within the connect timeout.
    pub(super) async fn open(&self, address: &ServerAddress) -> Result<Connection> {
        let name = tls::server_name(address.host()).map_err(|why| Error::new(ErrorCode::InvalidRequest, why))?;
        let files = self.files.clone();
        let connector = TlsConnector::from(crate::run_blocking(move || files.config(&[tls::ALPN_H2])).await?);
        // The lookup does not count: with a name server down it takes 5 s, the whole default timeout.
        let found = tokio::net::lookup_host(address.to_string()).await;
        let found: Vec<_> = found.map_err(|error| Error::cannot_reach(address, error).into_refusal())?.collect();
        let opening = async {
            let socket = self.open_socket(address, found).await?;
            let socket = BufReader::with_capacity(BUFFER_BYTES, socket);
            let handshake = connector.connect_with(name, socket, |tls| tls.set_buffer_limit(Some(BUFFER_BYTES)));
            let mut connection = handshake.await.map_err(|error| self.failed(address, error))?;
            // In TLS 1.3 a broker refuses the client's certificate after the client has finished its handshake. Its
            // first message is then an alert, which HTTP/2 would report only as a broken connection.
            if self.files.has_certificate() {
                let Ok(first) = tokio::time::timeout(VERDICT_WAIT_MAX, connection.fill_buf()).await else {
                    return Ok(connection);
                };
                first.map_err(|error| self.failed(address, error))?;
            }
            *locked(&self.untried) = None;
            Ok(connection)
        };
        tokio::time::timeout(self.connect_timeout, opening).await.unwrap_or_else(|_| {
            let timeout = self.connect_timeout;
            let message =
                format!("cannot reach the broker at {address}: no TLS connection in {timeout:?}; is it running?");
            Err(Error::unreachable(message))
        })
    }

    /// Opens a TCP connection to `address`, trying the host's IP addresses in order until one accepts. Each IP address
    /// gets an equal share of the connect timeout.
    async fn open_socket(&self, address: &ServerAddress, found: Vec<SocketAddr>) -> Result<TcpStream> {
        let share = self.connect_timeout / u32::try_from(found.len()).unwrap_or(u32::MAX).max(1);
        let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
        for target in found {
            match tokio::time::timeout(share, TcpStream::connect(target)).await {
                Ok(Ok(socket)) => match socket.set_nodelay(true) {
                    Ok(()) => return Ok(socket),
                    Err(error) => last = error,
                },
                Ok(Err(error)) => last = error,
                Err(_) => last = io::ErrorKind::TimedOut.into(),
            }
        }
        Err(Error::cannot_reach(address, last))
    }

    /// Returns the error for a failed handshake with the broker at `address`.
    fn failed(&self, address: &ServerAddress, error: io::Error) -> Error {
        let Some(why) = tls::explain(&error) else {
            let message = format!(
                "the broker at {address} closed the connection during the TLS handshake ({error}); does it use TLS, \
                 and does it accept more connections?"
            );
            return Error::unreachable(message).caused_by(error);
        };
        let (code, message) = match error.get_ref().and_then(|error| error.downcast_ref()) {
            Some(rustls::Error::InvalidMessage(_)) => (
                ErrorCode::Unsupported,
                format!(
                    "the broker at {address} does not use TLS; connect without TLS, or give the broker a certificate"
                ),
            ),
            _ => (ErrorCode::Unauthenticated, format!("TLS with the broker at {address} failed: {why}")),
        };
        let is_hopeless = locked(&self.untried).as_mut().is_some_and(|untried| {
            untried.remove(address);
            untried.is_empty()
        });
        match is_hopeless {
            true => Error::new(code, message).caused_by(error).into_final(),
            false => Error::unreachable(message).caused_by(error).into_refusal(),
        }
    }
}
