//! Loads and checks the certificate that a broker or client presents.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::InconsistentKeys;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::error::TlsError;
use super::explain::explain_own;
use super::parsed::Parsed;
use super::trust::{Roots, provider};
use super::verifier::{ClientVerifier, verify_server_chain};
use crate::pem;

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

pub(super) fn unix_time(ms: i64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(ms.try_into().unwrap_or(0)))
}
