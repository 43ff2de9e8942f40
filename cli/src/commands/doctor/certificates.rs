//! Finds out when the certificates of the brokers, of this client and of its CA expire.

use crate::connect::credentials::Credentials;
use crate::connect::tls;
use crate::values::moment;
use flowstone_security::certificate::Certificate;
use flowstone_security::small_file;
use std::path::Path;
use std::time::Duration;
use tokio::net::TcpStream;

/// The remaining validity of one certificate.
#[derive(Clone, Debug)]
pub(crate) struct Expiry {
    /// Description of the certificate, such as `the certificate of broker 1`.
    pub(crate) what: String,
    /// The broker that has the certificate; `None` for a file on this machine.
    pub(crate) broker: Option<i32>,
    /// Milliseconds until the certificate expires; negative if it has expired.
    pub(crate) left_ms: i64,
}

/// Returns when the CA certificate and the client certificate in `credentials` expire. Skips unreadable files, because
/// the attempt to connect to a broker already reports them.
pub(super) fn of_files(credentials: &Credentials) -> Vec<Expiry> {
    let of = |kind: &str, path: Option<&Path>, pick: fn(Vec<i64>) -> Option<i64>| {
        let certificates = Certificate::from_pem(&small_file::read(path?).ok()?).ok()?;
        let end = pick(certificates.iter().map(|certificate| certificate.not_after_ms).collect())?;
        Some(Expiry {
            what: format!("the {kind} in {}", path?.display()),
            broker: None,
            left_ms: end - moment::now_ms(),
        })
    };
    // During a rotation the file has an old and a new CA, and the new one counts. A chain needs all its certificates.
    let ca = of("CA", credentials.ca.as_deref(), |ends| ends.into_iter().max());
    ca.into_iter().chain(of("certificate", credentials.cert.as_deref(), |ends| ends.into_iter().min())).collect()
}

/// Returns the first expiry among the certificates that a broker presents in a TLS handshake. If no handshake succeeds,
/// uses `metric`, the number of days until the expiry according to the broker's metrics.
pub(super) async fn of_broker(
    (id, address): (i32, &str),
    metric: Option<f64>,
    credentials: &Credentials,
    timeout: Duration,
) -> Option<Expiry> {
    let presented = async {
        if !credentials.uses_tls() {
            return None;
        }
        let stream = tls::start(TcpStream::connect(address).await.ok()?, address, credentials).await.ok()?;
        let chain = stream.get_ref().1.peer_certificates()?.iter().filter_map(|der| Certificate::parse(der).ok());
        Some(chain.map(|certificate| certificate.not_after_ms).min()? - moment::now_ms())
    };
    let presented = tokio::time::timeout(timeout, presented).await.ok().flatten();
    let left_ms = presented.or(metric.map(|days| (days * 86_400_000.0) as i64))?;
    Some(Expiry { what: format!("the certificate of broker {id}"), broker: Some(id), left_ms })
}
