//! What all client-facing listeners need to accept a connection: TLS certificates, access rules and an open file.

use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use flowstone_broker_config::{Config, ConfigError, ConnectionLimit, ConnectionLimits};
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

/// A protocol of clients, as an index into [`ConnectionLimits::kept`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Protocol {
    Grpc,
    Kafka,
    Http,
}

/// Counts the open files of clients' connections on all listeners, so that logs, other brokers and the clients of other
/// protocols keep theirs.
#[derive(Debug)]
pub(super) struct SharedFiles {
    pub(super) limit: ConnectionLimit,
    /// For each protocol, the number of connections that the others cannot take.
    kept: [usize; 3],
    /// Number of further connections, for all protocols together.
    spare: usize,
    open: [AtomicUsize; 3],
}

impl SharedFiles {
    fn new(limits: &ConnectionLimits) -> Self {
        Self { limit: limits.shared, kept: limits.kept, spare: limits.spare(), open: Default::default() }
    }

    /// Returns whether `protocol` may open another connection. Listeners that ask at the same time can each exceed the
    /// limit by one.
    pub(super) fn allows(&self, protocol: Protocol) -> bool {
        self.open[protocol as usize].load(Ordering::Relaxed) < self.allowed(protocol)
    }

    /// Returns how many connections `protocol` can have beside the present ones of the other protocols.
    pub(super) fn allowed(&self, protocol: Protocol) -> usize {
        let open = |at: usize| self.open[at].load(Ordering::Relaxed);
        let others = self.kept.iter().enumerate().filter(|(at, _)| *at != protocol as usize);
        let spare_used: usize = others.map(|(at, kept)| open(at).saturating_sub(*kept)).sum();
        self.kept[protocol as usize] + self.spare.saturating_sub(spare_used)
    }

    pub(super) fn opened(&self, protocol: Protocol) {
        self.open[protocol as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn closed(&self, protocol: Protocol) {
        self.open[protocol as usize].fetch_sub(1, Ordering::Relaxed);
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
        let files = SharedFiles::new(&config.connection_limits());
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

#[cfg(test)]
mod tests {
    use flowstone_broker_config::Machine;

    use super::*;

    #[test]
    fn first_protocol_takes_the_spare_files_but_not_the_minimums_of_others() {
        let mut config = Config::dev("data", 0);
        config.set_key("listen.kafka", "127.0.0.1:0").expect("valid");
        config.set_key("listen.http", "127.0.0.1:0").expect("valid");
        config.fit_to(Machine::new(Some(8 << 30), 20_000));
        let files = SharedFiles::new(&config.connection_limits());
        let fill = |protocol: Protocol| {
            let mut count = 0;
            while count < 20_000 && files.allows(protocol) {
                files.opened(protocol);
                count += 1;
            }
            count
        };
        assert_eq!([Protocol::Http, Protocol::Kafka, Protocol::Grpc].map(fill), [5159, 8192, 1024]);
        files.closed(Protocol::Grpc);
        assert!(!files.allows(Protocol::Kafka), "that file is kept for gRPC");
        files.closed(Protocol::Http);
        assert!(files.allows(Protocol::Kafka), "that file was a spare one");
    }
}
