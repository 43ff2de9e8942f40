//! Reads and validates the files that the section `[tls]` names, at start and at every reload.

use std::fmt;
use std::path::Path;

use flowstone_security::certificate::Certificate;
use flowstone_security::small_file;
use flowstone_security::tls::{Identity, Roots, TlsError};

use super::origin::ConfigError;
use super::settings::Config;
use super::syntax::split_address;

/// Unparsed contents of the certificate, key and CA files named in the `[tls]` section of the configuration.
#[derive(PartialEq, Eq)]
pub struct TlsFiles {
    certificate: Vec<u8>,
    key: Vec<u8>,
    ca: Option<Vec<u8>>,
    client_ca: Option<Vec<u8>>,
}

/// Omits the contents of the TLS files from debug output, because they include the private key.
impl fmt::Debug for TlsFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsFiles").finish_non_exhaustive()
    }
}

/// Certificates and private key named in the `[tls]` section of the configuration, parsed and checked against each
/// other.
#[derive(Debug)]
pub struct TlsMaterial {
    /// The certificate chain and private key that the broker presents.
    pub identity: Identity,
    /// The broker's own certificate.
    pub certificate: Certificate,
    /// Certificate authorities that are trusted to sign brokers' certificates.
    pub ca: Option<Roots>,
    /// Certificate authorities that are trusted to sign clients' certificates.
    pub client_ca: Option<Roots>,
}

impl TlsFiles {
    /// Reads the certificate, key and CA files named in the `[tls]` section of `config`. `tls.certificate` must be set.
    pub fn read(config: &Config) -> Result<Self, ConfigError> {
        let read = |key: &str, path: &Path| {
            small_file::read(path)
                .map_err(|error| unusable(key, path, format!("{error}; check the path and its permissions")))
        };
        let optional = |key: &str, path: &Path| (!path.as_os_str().is_empty()).then(|| read(key, path)).transpose();
        let tls = &config.tls;
        Ok(Self {
            certificate: read("certificate", &tls.certificate)?,
            key: read("key", &tls.key)?,
            ca: optional("ca", &tls.ca)?,
            client_ca: optional("client_ca", &tls.client_ca)?,
        })
    }

    /// Parses the files, and checks that clients and other brokers would accept the certificate at the time `now_ms`.
    pub fn validate(&self, config: &Config, now_ms: i64) -> Result<TlsMaterial, ConfigError> {
        let tls = &config.tls;
        let bad_certificate = |why: String| unusable("certificate", &tls.certificate, why);
        let identity = Identity::from_pem(&self.certificate, &self.key).map_err(|error| match error {
            TlsError::Key(why) => unusable("key", &tls.key, why),
            other => bad_certificate(other.to_string()),
        })?;
        let certificate = Certificate::parse(&identity.chain()[0]).map_err(bad_certificate)?;
        certificate.check_validity(now_ms).map_err(bad_certificate)?;
        if !certificate.has_server_usage {
            let why = "it is a client's certificate; create one for a broker with `flowstone cert create-broker HOST`";
            return Err(bad_certificate(why.to_owned()));
        }
        let roots = |key: &str, path: &Path, file: Option<&[u8]>| {
            file.map(Roots::from_pem).transpose().map_err(|error| unusable(key, path, error))
        };
        let ca = roots("ca", &tls.ca, self.ca.as_deref())?;
        let client_ca = roots("client_ca", &tls.client_ca, self.client_ca.as_deref())?;
        if let Some(ca) = &ca {
            let untrusted =
                |why: String| bad_certificate(format!("{why} (checked with tls.ca = `{}`)", tls.ca.display()));
            identity.verify_as_server(ca, now_ms).map_err(untrusted)?;
            if config.has_other_seeds(config.peer_address()) {
                identity.verify_as_client(ca, now_ms).map_err(untrusted)?;
                check_peer_host(&certificate, config.peer_address()).map_err(bad_certificate)?;
            }
        }
        Ok(TlsMaterial { identity, certificate, ca, client_ca })
    }
}

/// Checks that `certificate` is valid for the host in `peer_address`, the address at which other brokers reach this
/// one.
fn check_peer_host(certificate: &Certificate, peer_address: &str) -> Result<(), String> {
    let (host, _) = split_address(peer_address)?;
    if certificate.is_valid_for(&host) {
        return Ok(());
    }
    Err(format!(
        "it is valid for [{}], but other brokers reach this one at `{host}`, and look for that in `subjectAltName`; create one \
         with `flowstone cert create-broker {host}`, or correct advertise.peer",
        certificate.hosts().join(", ")
    ))
}

fn unusable(key: &str, path: &Path, why: impl fmt::Display) -> ConfigError {
    ConfigError::Conflict(format!("cannot use tls.{key} = `{}`: {why}", path.display()))
}
