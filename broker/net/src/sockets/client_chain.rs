//! Notices when a client's certificate is no longer valid: it has expired, or its CA is no longer trusted.

use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_config::now;
use flowstone_security::certificate::Certificate;
use flowstone_security::rustls::pki_types::CertificateDer;
use tokio::sync::watch;

use crate::tls::Certificates;

/// Longest time between two verifications. A timer does not notice that the clock is set.
const VERIFY_EVERY: Duration = Duration::from_secs(3600);
/// A certificate is still valid in the second that it names as its end.
const LAST_SECOND_MS: i64 = 1000;

/// The verified certificate of a client, followed by its intermediates.
#[derive(Debug)]
pub(super) struct ClientChain {
    chain: Vec<CertificateDer<'static>>,
    certificates: Arc<Certificates>,
    reloads: watch::Receiver<()>,
    verified_ms: i64,
    /// See [`Origin::certificate_issuers`](super::origin::Origin::certificate_issuers).
    pub(super) issuers: Vec<String>,
}

impl ClientChain {
    /// # Errors
    /// Why the broker does not accept `chain`.
    pub(super) fn verify(chain: &[CertificateDer<'static>], certificates: &Arc<Certificates>) -> Result<Self, String> {
        // Subscribing comes first, so that no reload falls between the two.
        let (reloads, verified_ms) = (certificates.reloads(), now().get());
        let issuers = certificates.verify_client(chain, verified_ms)?;
        Ok(Self { chain: chain.to_vec(), certificates: Arc::clone(certificates), reloads, verified_ms, issuers })
    }

    /// Waits until the broker no longer accepts the chain, and returns why.
    pub(super) async fn refused(mut self) -> String {
        loop {
            let left = self.until_next_expiry().min(VERIFY_EVERY);
            // `certificates` keeps the sender alive, so `changed` cannot fail.
            drop(tokio::time::timeout(left, self.reloads.changed()).await);
            self.verified_ms = now().get();
            if let Err(why) = self.certificates.verify_client(&self.chain, self.verified_ms) {
                return why;
            }
        }
    }

    /// A certificate that had expired at the last verification is one that the chain does not need.
    fn until_next_expiry(&self) -> Duration {
        let ends =
            self.chain.iter().filter_map(|der| Some(Certificate::parse(der).ok()?.not_after_ms + LAST_SECOND_MS));
        let next_ms = ends.filter(|end_ms| *end_ms > self.verified_ms).min();
        next_ms.map_or(Duration::MAX, |end_ms| Duration::from_millis(u64::try_from(end_ms - now().get()).unwrap_or(0)))
    }
}
