//! What all client-facing listeners need to accept a connection: TLS certificates, access rules and an open file.

use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use flowstone_broker_config::{Config, ConfigError, ConnectionLimit};
use flowstone_protocol::Error;

use super::acceptor::Acceptor;
use super::origin::Origin;
use crate::tls::{Certificates, Service};

/// Counts a connection against a quota until it is dropped.
pub type QuotaGuard = Box<dyn Debug + Send + Sync>;

/// What a listener asks of the cluster's access rules, which lie above this crate.
pub trait AdmissionRules: Debug + Send + Sync {
    /// Counts a new connection against the quotas of its address.
    ///
    /// # Errors
    /// The address has too many connections, or opens them too quickly.
    fn count_connection(&self, address: IpAddr) -> Result<QuotaGuard, Error>;

    /// Returns whether permissions are enforced on this connection.
    fn enforces_permissions(&self, origin: &Origin) -> bool;

    /// Returns whether a client on this connection is served without a password or a token.
    fn serves_without_login(&self, origin: &Origin) -> bool;
}

/// Counts the open files of clients' connections on all listeners, so that logs and other brokers keep theirs.
#[derive(Debug)]
pub(super) struct SharedFiles {
    pub(super) limit: ConnectionLimit,
    /// Number of connections that each protocol gets even at the limit.
    guaranteed: usize,
    open: AtomicUsize,
}

impl SharedFiles {
    /// Returns whether a listener with `own` connections may open another one. Listeners that ask at the same time can
    /// each exceed the limit by one.
    pub(super) fn allows(&self, own: usize) -> bool {
        own < self.guaranteed || self.open.load(Ordering::Relaxed) < self.limit.value
    }

    pub(super) fn opened(&self) {
        self.open.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn closed(&self) {
        self.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Security settings and open files that the client, Kafka and admin listeners share.
#[derive(Clone, Debug)]
pub struct Admission {
    pub(super) rules: Arc<dyn AdmissionRules>,
    pub(super) files: Arc<SharedFiles>,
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
    pub fn new(config: &Config, rules: Arc<dyn AdmissionRules>) -> Result<Self, ConfigError> {
        let tls = Certificates::load(config)?;
        let tls = tls.map(|certificates| Acceptor::new(certificates, Service::Grpc, config.tls.clients));
        let limits = config.connection_limits();
        let files = SharedFiles { limit: limits.shared, guaranteed: limits.guaranteed, open: AtomicUsize::new(0) };
        Ok(Self { rules, files: Arc::new(files), tls, is_insecure: config.security.insecure })
    }

    /// Returns the broker's certificates; `None` without TLS.
    pub fn certificates(&self) -> Option<Arc<Certificates>> {
        self.tls.as_ref().map(|acceptor| Arc::clone(acceptor.certificates()))
    }

    /// Returns the TLS acceptor for the listener that serves `service`; `None` if the broker has no certificate.
    pub fn acceptor(&self, service: Service) -> Option<Acceptor> {
        self.tls.as_ref().map(|acceptor| acceptor.for_service(service))
    }

    /// Returns whether a listener must enforce permissions regardless of the setting `security.access`. This is the
    /// case if other machines can reach the listener (`is_off_loopback`) and `security.insecure` is not set.
    pub fn is_exposed(&self, is_off_loopback: bool) -> bool {
        is_off_loopback && !self.is_insecure
    }
}
