//! Loads the CAs that a broker or client trusts, and chooses the cryptography that checks signatures.

use std::sync::{Arc, LazyLock};

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;

use super::error::TlsError;
use crate::pem;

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
