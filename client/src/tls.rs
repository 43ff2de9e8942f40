//! The TLS settings of a client, and the files that they name.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use flowstone_security::rustls::ClientConfig;
use flowstone_security::small_file;
use flowstone_security::tls::{self, Identity, Roots, TlsError};

use crate::error::{Error, ErrorCode, Result};
use crate::locked;

/// A client's TLS settings: the CAs that it trusts, and optionally a client certificate; see
/// [`ClientBuilder::tls`](crate::ClientBuilder::tls).
///
/// The CA, certificate and key files are in PEM format. They are read again for each new connection, so they can be
/// replaced while the program runs. If they are unusable then, for example half written, the previous content is used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    /// File with the trusted CAs; `None` to trust the CAs of the operating system.
    ca: Option<PathBuf>,
    own: Option<OwnFiles>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct OwnFiles {
    certificate: PathBuf,
    key: PathBuf,
}

impl Tls {
    /// Trusts brokers whose certificate is signed by one of the CAs in this file.
    pub fn ca(path: impl Into<PathBuf>) -> Self {
        Self { ca: Some(path.into()), own: None }
    }

    /// Trusts brokers whose certificate is signed by a CA that the operating system trusts. These CAs are read once.
    pub fn system_roots() -> Self {
        Self { ca: None, own: None }
    }

    /// Sets the certificate that the client presents to brokers, and its private key. Brokers that are configured with
    /// `tls.client_ca` take the client's user name from this certificate.
    #[must_use]
    pub fn with_certificate(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.own = Some(OwnFiles { certificate: certificate.into(), key: key.into() });
        self
    }
}

/// Turns the current content of a client's TLS files into a configuration for rustls.
#[derive(Debug)]
pub struct TlsFiles {
    tls: Tls,
    /// The trusted CAs and the client's certificate, from the last successful read of their files. The lock is not held
    /// while the files are read.
    last: Mutex<(Roots, Option<Identity>)>,
    /// Whether a certificate without DNS names may name its host in its common name.
    pub reads_common_name: bool,
}

impl TlsFiles {
    /// Reads the CA, certificate and key files that `tls` names, for the first time. Blocks the calling thread.
    ///
    /// # Errors
    /// `INVALID_REQUEST` with the path of the file that is missing or unusable.
    pub fn read(tls: Tls) -> Result<Self> {
        let roots = match &tls.ca {
            Some(path) => read_roots(path)?,
            None => Roots::system().map_err(|error| Error::new(ErrorCode::InvalidRequest, error.to_string()))?,
        };
        let identity = tls.own.as_ref().map(read_identity).transpose()?;
        Ok(Self { tls, last: Mutex::new((roots, identity)), reads_common_name: false })
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.tls.own.is_some()
    }

    /// Returns the rustls configuration for a new connection. Rereads the CA, certificate and key files first, which
    /// blocks the calling thread. `alpn` lists the application protocols to offer.
    pub fn config(&self, alpn: &[&[u8]]) -> Arc<ClientConfig> {
        let usable = |error: &Error| tracing::warn!("{error}; using its previous content");
        // A pipe can be read only once.
        let ca = self.tls.ca.as_deref().filter(|path| path.is_file());
        let own = self.tls.own.as_ref().filter(|own| own.certificate.is_file() && own.key.is_file());
        let roots = ca.and_then(|path| read_roots(path).inspect_err(usable).ok());
        let identity = own.and_then(|own| read_identity(own).inspect_err(usable).ok());
        let last = &mut *locked(&self.last);
        if let Some(roots) = roots {
            last.0 = roots;
        }
        if identity.is_some() {
            last.1 = identity;
        }
        let config = if self.reads_common_name { tls::common_name_config } else { tls::client_config };
        config(&last.0, last.1.as_ref(), alpn)
    }
}

fn read_roots(path: &Path) -> Result<Roots> {
    Roots::from_pem(&read("CA", path)?).map_err(|error| unusable("CA", path, error))
}

fn read_identity(OwnFiles { certificate, key }: &OwnFiles) -> Result<Identity> {
    Identity::from_pem(&read("certificate", certificate)?, &read("key", key)?).map_err(|error| match error {
        TlsError::Key(_) => unusable("key", key, error),
        _ => unusable("certificate", certificate, error),
    })
}

fn read(role: &str, path: &Path) -> Result<Vec<u8>> {
    small_file::read(path).map_err(|error| unusable(role, path, error))
}

fn unusable(role: &str, path: &Path, error: impl std::error::Error + Send + Sync + 'static) -> Error {
    let message = format!("cannot use the {role} file `{}`: {error}", path.display());
    Error::new(ErrorCode::InvalidRequest, message).caused_by(error)
}
