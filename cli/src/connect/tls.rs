//! Opens TLS connections that do not go through the client library: to a broker's admin listener, and to read a
//! broker's certificate.

use crate::connect::credentials::Credentials;
use flowstone_security::small_file;
use flowstone_security::tls::{self, Identity, Roots};
use std::io;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Performs the client's TLS handshake on `stream`. `broker` is the server's `HOST:PORT`; the server's certificate must
/// be valid for that host.
///
/// # Errors
/// Fails if a file of `credentials` cannot be used, or the handshake fails.
pub(crate) async fn start(
    stream: TcpStream,
    broker: &str,
    credentials: &Credentials,
) -> io::Result<TlsStream<TcpStream>> {
    let roots = match &credentials.ca {
        Some(ca) => Roots::from_pem(&small_file::read(ca)?),
        None => Roots::system(),
    };
    let identity = match (&credentials.cert, &credentials.key) {
        (Some(cert), Some(key)) => Some(Identity::from_pem(&small_file::read(cert)?, &small_file::read(key)?)),
        _ => None,
    };
    let (roots, identity) = (roots.map_err(io::Error::other)?, identity.transpose().map_err(io::Error::other)?);
    let host = broker.rsplit_once(':').map_or(broker, |(host, _)| host);
    let name = tls::server_name(host).map_err(io::Error::other)?;
    let started = TlsConnector::from(tls::client_config(&roots, identity.as_ref(), &[])).connect(name, stream).await;
    started.map_err(|error| tls::explain(&error).map_or(error, io::Error::other))
}
