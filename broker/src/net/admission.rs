//! Security settings that all client-facing listeners need to accept a connection: TLS certificates and access rules.

use std::sync::Arc;

use super::acceptor::Acceptor;
use crate::access::Access;
use crate::config::{Config, ConfigError};
use crate::tls::{Certificates, Service};

/// Security settings that the client, Kafka and admin listeners share.
#[derive(Clone, Debug)]
pub(crate) struct Admission {
    pub(crate) access: Arc<Access>,
    /// Acceptor for TLS connections; `None` if the broker has no certificate.
    tls: Option<Acceptor>,
    /// Whether the broker may skip TLS and permission checks even on listeners that other machines can reach (the
    /// setting `security.insecure`).
    is_insecure: bool,
}

impl Admission {
    /// Loads the certificates that `config` names.
    ///
    /// # Errors
    /// Fails if a file that is named in the configuration section `[tls]` cannot be used.
    pub(crate) fn new(config: &Config, access: &Arc<Access>) -> Result<Self, ConfigError> {
        let tls = Certificates::load(config)?;
        let tls = tls.map(|certificates| Acceptor::new(certificates, Service::Grpc, config.tls.clients));
        Ok(Self { access: Arc::clone(access), tls, is_insecure: config.security.insecure })
    }

    /// Returns the broker's certificates; `None` without TLS.
    pub(crate) fn certificates(&self) -> Option<Arc<Certificates>> {
        self.tls.as_ref().map(|acceptor| Arc::clone(acceptor.certificates()))
    }

    /// Returns the TLS acceptor for the listener that serves `service`; `None` if the broker has no certificate.
    pub(crate) fn acceptor(&self, service: Service) -> Option<Acceptor> {
        self.tls.as_ref().map(|acceptor| acceptor.for_service(service))
    }

    /// Returns whether a listener must enforce permissions regardless of the setting `security.access`. This is the
    /// case if other machines can reach the listener (`is_off_loopback`) and `security.insecure` is not set.
    pub(crate) fn is_exposed(&self, is_off_loopback: bool) -> bool {
        is_off_loopback && !self.is_insecure
    }
}
