//! Loads and checks the certificate that a broker or client presents, and the CAs that it trusts.

use std::fmt;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{InconsistentKeys, RootCertStore};

use super::explain::explain_own;
use super::parsed::Parsed;
use super::verifier::{ClientVerifier, verify_server_chain};
use crate::pem;

/// Returns the rustls `CryptoProvider`. It is always passed explicitly, because rustls panics if it has to pick a
/// default in a program that links two providers.
///
/// A client offers AES-128 first, because AES-256 takes 14 rounds instead of 10. A server follows its client's order.
pub(super) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let mut provider = rustls::crypto::aws_lc_rs::default_provider();
        provider.cipher_suites.sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
        Arc::new(provider)
    });
    PROVIDER.clone()
}

/// Error in loading a certificate, key or CA file. The message does not name the file; callers put "cannot use PATH: "
/// in front of it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// The file with the certificate that this broker or client presents is unusable.
    #[error("{0}")]
    Certificate(String),
    /// The file with the private key is unusable, or does not match the certificate.
    #[error("{0}")]
    Key(String),
    /// The file with the CAs is unusable, or the system has no CAs.
    #[error("{0}")]
    Ca(String),
}

/// The certificate that a broker or client presents, with its intermediate certificates and its private key.
#[derive(Clone)]
pub struct Identity(Arc<CertifiedKey>);

impl Identity {
    /// Loads a certificate chain and its private key from the contents of two PEM files, which may be the same file.
    /// The leaf certificate must come first.
    ///
    /// Checks that the key matches the certificate. Does not check the validity period: see
    /// [`Identity::verify_as_server`].
    pub fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Identity, TlsError> {
        let chain = pem::certificates(certificate).map_err(TlsError::Certificate)?;
        let key = pem::private_key(key).map_err(TlsError::Key)?;
        let key = provider().key_provider.load_private_key(key).map_err(|_| {
            TlsError::Key(
                "the private key is damaged or of an unsupported type; use RSA with at least 2048 bits, P-256, P-384, \
                 P-521 or Ed25519"
                    .into(),
            )
        })?;
        let pair = CertifiedKey::new(chain, key);
        let matched = match Parsed::new(&pair.cert[0]).filter(Parsed::is_version_1) {
            Some(own) if pair.key.public_key().is_some_and(|key| key.as_ref() == own.public_key()) => Ok(()),
            Some(_) => Err(InconsistentKeys::KeyMismatch.into()),
            None => pair.keys_match(),
        };
        match matched {
            Ok(()) => Ok(Identity(Arc::new(pair))),
            Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => Err(TlsError::Key(
                "the private key does not match the certificate; use the key that was created with it, and put its \
                 certificate before those of CAs"
                    .into(),
            )),
            Err(error) => Err(TlsError::Certificate(explain_own(&error))),
        }
    }

    /// Returns this identity's certificate, followed by the intermediate certificates.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.0.cert
    }

    /// Checks that a client which trusts `roots` would accept this certificate from a server. Does not check the
    /// certificate's host names.
    pub fn verify_as_server(&self, roots: &Roots, now_ms: i64) -> Result<(), String> {
        verify_server_chain(roots, &self.chain()[0], &self.chain()[1..], unix_time(now_ms))
            .map_err(|error| explain_own(&error))
    }

    /// Checks that a server which trusts `roots` would accept this certificate from a client.
    pub fn verify_as_client(&self, roots: &Roots, now_ms: i64) -> Result<(), String> {
        let verified = ClientVerifier::new(roots, true).verify_client_cert(
            &self.chain()[0],
            &self.chain()[1..],
            unix_time(now_ms),
        );
        verified.map(drop).map_err(|error| explain_own(&error))
    }

    /// Returns the certificate that expires first among this identity's, its intermediates, and their CAs in `roots`. Of
    /// a CA that was renewed with the same key, only the latest certificate counts.
    pub fn first_to_expire<'a>(&'a self, roots: impl IntoIterator<Item = &'a Roots>) -> &'a [u8] {
        let algorithms = provider().signature_verification_algorithms.all;
        let configured = roots.into_iter().flat_map(|roots| roots.configured.iter());
        let cas: Vec<Parsed<'a>> = configured.filter_map(|der| Parsed::new(der)).collect();
        let mut chain: Vec<Parsed<'a>> = self.chain().iter().filter_map(|der| Parsed::new(der)).collect();
        let mut next = 0;
        while let Some(link) = chain.get(next) {
            let is_issuer = |issuer: &&Parsed<'a>| link.is_signed_by(issuer, algorithms);
            let is_missing = !chain.iter().any(|issuer| is_issuer(&issuer));
            let issuer = cas.iter().filter(is_issuer).max_by_key(|ca| ca.not_after()).filter(|_| is_missing).cloned();
            chain.extend(issuer);
            next += 1;
        }
        chain.iter().min_by_key(|link| link.not_after()).map_or(self.chain()[0].as_ref(), |link| link.der)
    }

    pub(super) fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(SingleCertAndKey::from(self.0.clone()))
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").finish_non_exhaustive()
    }
}

/// The CAs that are trusted. There is at least one.
#[derive(Debug, Clone)]
pub struct Roots {
    pub(super) store: Arc<RootCertStore>,
    /// The certificates in `store` that come from a CA file, and not from the operating system.
    pub(super) configured: Arc<[CertificateDer<'static>]>,
}

impl Roots {
    /// Loads all certificates in the contents of a PEM file.
    pub fn from_pem(file: &[u8]) -> Result<Roots, TlsError> {
        let mut store = RootCertStore::empty();
        let configured = pem::certificates(file).map_err(TlsError::Ca)?;
        for (index, certificate) in configured.iter().cloned().enumerate() {
            store.add(certificate).map_err(|_| {
                TlsError::Ca(format!("certificate number {} in the file is damaged; copy it again", index + 1))
            })?;
        }
        Ok(Roots { store: Arc::new(store), configured: configured.into() })
    }

    /// Reads the CAs of the operating system from its files, or from `SSL_CERT_FILE` and `SSL_CERT_DIR`.
    pub fn system() -> Result<Roots, TlsError> {
        let found = rustls_native_certs::load_native_certs();
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(found.certs);
        if store.is_empty() {
            let cause = found.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
            return Err(TlsError::Ca(format!(
                "this system has no trusted CAs{cause}; install the package `ca-certificates`, or name a CA file"
            )));
        }
        Ok(Roots { store: Arc::new(store), configured: Arc::default() })
    }

    /// Returns the union of these trusted CAs and those in `other`.
    pub fn with(&self, other: &Roots) -> Roots {
        let mut store = RootCertStore::clone(&self.store);
        store.roots.extend(other.store.roots.iter().filter(|root| !self.store.roots.contains(root)).cloned());
        Roots { store: Arc::new(store), configured: [&self.configured[..], &other.configured[..]].concat().into() }
    }
}

fn unix_time(ms: i64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(ms.try_into().unwrap_or(0)))
}
