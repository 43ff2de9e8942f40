//! Verifies a client's chain outside a handshake, and finds out whether another client has issued it.
//!
//! A file of clients' CAs may also list the certificates of single users. rustls takes each certificate in that file
//! for a CA, whatever it says of itself.

use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::server::danger::ClientCertVerifier;

use super::explain::explain_own;
use super::material::unix_time;
use super::parsed::Parsed;
use super::trust::Roots;
use super::verifier::ClientVerifier;

/// The certificates in a file of clients' CAs.
#[derive(Debug)]
pub struct TrustedClients {
    configured: Arc<[CertificateDer<'static>]>,
    verifier: ClientVerifier,
    logins: Vec<Login>,
}

/// A certificate in the file with which its holder could log in.
#[derive(Debug)]
struct Login {
    certificate: CertificateDer<'static>,
    /// Whether it has `CA:FALSE`. Without that, it looks the same as a CA from `openssl req -x509`.
    is_no_ca: bool,
    /// Trusts this certificate alone.
    verifier: ClientVerifier,
}

impl TrustedClients {
    /// Takes the certificates of `roots` that come from a file.
    pub fn new(roots: &Roots) -> Self {
        let logins = roots.configured.iter().filter_map(Login::of).collect();
        Self { configured: Arc::clone(&roots.configured), verifier: ClientVerifier::new(roots, true), logins }
    }

    /// Verifies the `chain` of a client, which begins with its own certificate. Returns those of its trusted issuers
    /// that may be a user's own certificate, and not a CA's.
    ///
    /// # Errors
    /// Why the chain is not valid at `now_ms`.
    pub fn verify(&self, chain: &[CertificateDer<'_>], now_ms: i64) -> Result<Vec<&[u8]>, String> {
        let (leaf, intermediates) = chain.split_first().ok_or("the client has shown no certificate")?;
        let verify = |verifier: &ClientVerifier| verifier.verify_client_cert(leaf, intermediates, unix_time(now_ms));
        verify(&self.verifier).map_err(|error| explain_own(&error))?;
        if self.configured.iter().any(|listed| listed.as_ref() == leaf.as_ref()) {
            return Ok(Vec::new());
        }
        let issuers = Vec::from_iter(self.logins.iter().filter(|login| verify(&login.verifier).is_ok()));
        if issuers.iter().any(|issuer| issuer.is_no_ca) {
            return Err("the certificate's issuer is trusted, but is no CA; have a CA issue the certificate".to_owned());
        }
        Ok(issuers.into_iter().map(|issuer| issuer.certificate.as_ref()).collect())
    }
}

impl Login {
    fn of(certificate: &CertificateDer<'static>) -> Option<Self> {
        let parsed = Parsed::new(certificate)?;
        let is_no_ca = matches!(parsed.fields.basic_constraints(), Ok(Some(constraints)) if !constraints.value.ca);
        let only_issues = matches!(parsed.fields.key_usage(), Ok(Some(usage)) if !usage.value.digital_signature());
        if !is_no_ca && (only_issues || !parsed.is_self_issued()) {
            return None;
        }
        let mut store = RootCertStore::empty();
        store.add(certificate.clone()).expect("the store of the whole file has taken it");
        let alone = Roots { store: Arc::new(store), configured: Arc::new([certificate.clone()]) };
        Some(Self { certificate: certificate.clone(), is_no_ca, verifier: ClientVerifier::new(&alone, true) })
    }
}
