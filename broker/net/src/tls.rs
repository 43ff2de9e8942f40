//! The broker's certificate and trusted CAs. Reloads them while the broker runs.
//!
//! Open connections keep the broker's certificate of their handshake. Clients' certificates are verified again.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use arc_swap::ArcSwap;
use flowstone_broker_config::{Config, ConfigError, TlsFiles, TlsMaterial, now, split_address};
use flowstone_security::certificate::{Certificate, PrincipalField, format_time};
use flowstone_security::rustls::pki_types::CertificateDer;
use flowstone_security::rustls::{ClientConfig, ServerConfig};
use flowstone_security::tls::{
    ALPN_H2, ALPN_HTTP1, ClientCertificates, Roots, TrustedClients, peer_config, server_config,
};
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::sync::watch;

/// Interval at which the broker checks whether its certificate, key and CA files have changed.
const RELOAD_EVERY: Duration = Duration::from_secs(10);
/// Number of days before the expiry of a CA or an intermediate certificate from which the broker warns of it.
const WARNING_DAYS: f64 = 14.0;
const DAY_MS: f64 = 86_400_000.0;

/// Kind of listener: gRPC, Kafka, the HTTP API, admin HTTP, or other brokers. Each kind has its own TLS settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    Grpc,
    Kafka,
    Http,
    Admin,
    Peer,
}

impl Service {
    /// Returns the name of this service's listener in the `[listen]` section of the configuration.
    pub fn listener(self) -> &'static str {
        match self {
            Self::Grpc => "client",
            Self::Kafka => "kafka",
            Self::Http => "http",
            Self::Admin => "admin",
            Self::Peer => "peer",
        }
    }
}

/// The certificates that a broker uses at the moment.
#[derive(Debug)]
pub struct Certificates {
    config: Config,
    principal: PrincipalField,
    loaded: ArcSwap<Loaded>,
    /// Notifies its subscribers after `loaded` was replaced.
    reloads: watch::Sender<()>,
    /// Error of the last reload of the TLS files; `None` if it succeeded. Locked during a reload, so that reloads do
    /// not overlap.
    failure: Mutex<Option<String>>,
    /// Days until the first certificate in the broker's chain expires.
    days_left: Gauge<f64, AtomicU64>,
}

/// TLS settings built from one version of the certificate, key and CA files.
#[derive(Debug)]
struct Loaded {
    files: TlsFiles,
    certificate: Certificate,
    /// Expiry of the certificate, of an intermediate or of their CA, whichever is first. In milliseconds since 1970.
    chain_ends_ms: i64,
    grpc: Arc<ServerConfig>,
    kafka: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
    admin: Arc<ServerConfig>,
    peer: Arc<ServerConfig>,
    /// TLS settings for connections to other brokers; `None` if `tls.ca` is not configured.
    to_peers: Option<Arc<ClientConfig>>,
    /// `None` if `tls.client_ca` is not configured.
    clients: Option<TrustedClients>,
}

impl Loaded {
    fn new(config: &Config, files: TlsFiles) -> Result<Self, ConfigError> {
        let TlsMaterial { identity, certificate, ca, client_ca } = files.validate(config, now().get())?;
        let first = Certificate::parse(identity.first_to_expire(ca.iter().chain(&client_ca)));
        let first = first.as_ref().unwrap_or(&certificate);
        let chain_ends_ms = first.not_after_ms;
        if chain_ends_ms < certificate.not_after_ms && days_until(chain_ends_ms) < WARNING_DAYS {
            tracing::warn!(
                issuer = first.subject,
                expires = format_time(chain_ends_ms),
                "an issuer of tls.certificate expires before it, and clients will then refuse this broker; renew that issuer"
            );
        }
        // No handshake requires a certificate. A request that lacks one gets an error that says so.
        let server = |callers: Option<&Roots>, alpn: &[&[u8]]| {
            server_config(&identity, callers.map_or(ClientCertificates::Ignored, ClientCertificates::Optional), alpn)
        };
        Ok(Self {
            grpc: server(client_ca.as_ref(), &[ALPN_H2]),
            kafka: server(client_ca.as_ref(), &[]),
            http: server(client_ca.as_ref(), &[ALPN_H2, ALPN_HTTP1]),
            admin: server(client_ca.as_ref(), &[ALPN_HTTP1]),
            peer: server(ca.as_ref(), &[ALPN_H2]),
            to_peers: ca.as_ref().map(|ca| peer_config(ca, &identity, &[ALPN_H2])),
            clients: client_ca.as_ref().map(TrustedClients::new),
            files,
            certificate,
            chain_ends_ms,
        })
    }
}

impl Certificates {
    /// Loads the certificate, key and CA files that the configuration section `[tls]` names. Returns `None` if
    /// `tls.certificate` is not set.
    ///
    /// # Errors
    /// A file cannot be used. The error names it and says why.
    pub fn load(config: &Config) -> Result<Option<Arc<Self>>, ConfigError> {
        if !config.tls.is_on() {
            return Ok(None);
        }
        let principal =
            config.tls.principal.parse().map_err(|why| ConfigError::Conflict(format!("tls.principal: {why}")))?;
        let certificates = Self {
            config: config.clone(),
            principal,
            loaded: ArcSwap::from_pointee(Loaded::new(config, TlsFiles::read(config)?)?),
            reloads: watch::Sender::new(()),
            failure: Mutex::default(),
            days_left: Gauge::default(),
        };
        certificates.update_days_left();
        if let Some(host) = client_hosts(config).find(|host| !certificates.covers(host)) {
            tracing::warn!(
                host,
                "tls.certificate is not valid for a host that is advertised to clients, so they will refuse this \
                 broker; create a certificate for that host, or correct the section [advertise]"
            );
        }
        Ok(Some(Arc::new(certificates)))
    }

    pub fn server_config(&self, service: Service) -> Arc<ServerConfig> {
        let loaded = self.loaded.load();
        Arc::clone(match service {
            Service::Grpc => &loaded.grpc,
            Service::Kafka => &loaded.kafka,
            Service::Http => &loaded.http,
            Service::Admin => &loaded.admin,
            Service::Peer => &loaded.peer,
        })
    }

    /// Returns the TLS settings for connecting to another broker; `None` if `tls.ca` is not configured.
    pub(crate) fn peer_client_config(&self) -> Option<Arc<ClientConfig>> {
        self.loaded.load().to_peers.clone()
    }

    /// Returns the user name in a client's certificate, or the reason why it has none.
    pub(crate) fn user_of(&self, certificate: &Certificate) -> Result<String, String> {
        certificate.principal(self.principal)
    }

    /// Verifies a client's `chain` by the present `tls.client_ca`. Returns the user names in those of its issuers that
    /// may be a user's own certificate.
    pub(crate) fn verify_client(&self, chain: &[CertificateDer<'_>], now_ms: i64) -> Result<Vec<String>, String> {
        let loaded = self.loaded.load();
        let issuers = loaded.clients.as_ref().ok_or("the broker has no tls.client_ca")?.verify(chain, now_ms)?;
        Ok(issuers.into_iter().filter_map(|der| self.user_of(&Certificate::parse(der).ok()?).ok()).collect())
    }

    pub(crate) fn reloads(&self) -> watch::Receiver<()> {
        self.reloads.subscribe()
    }

    /// Returns whether clients accept the broker's own certificate for `host`.
    pub fn covers(&self, host: &str) -> bool {
        self.loaded.load().certificate.is_accepted_for(host)
    }

    pub fn register(&self, registry: &mut Registry) {
        let help = "Days until the broker's certificate, an intermediate or their CA expires";
        registry.register("tls_certificate_expiry_days", help, self.days_left.clone());
    }

    /// Reloads the certificate, key and CA files if they have changed, every [`RELOAD_EVERY`] until the task is
    /// aborted.
    pub async fn reload_forever(self: Arc<Self>) {
        loop {
            tokio::time::sleep(RELOAD_EVERY).await;
            self.reload().await;
        }
    }

    /// Reloads the certificate, key and CA files if they have changed. If the new files are unusable, logs why and
    /// keeps the old certificates.
    pub async fn reload(self: &Arc<Self>) {
        let this = Arc::clone(self);
        // An error means that the runtime is shutting down.
        drop(tokio::task::spawn_blocking(move || this.reload_blocking()).await);
    }

    fn reload_blocking(&self) {
        let mut logged = self.failure.lock();
        let failure = self.replace_if_changed().err().map(|error| error.to_string());
        if let Some(error) = &failure
            && failure != *logged
        {
            tracing::warn!(error, "cannot reload the certificates: the broker keeps using the ones it has");
        }
        *logged = failure;
        self.update_days_left();
    }

    fn replace_if_changed(&self) -> Result<(), ConfigError> {
        let (files, old) = (TlsFiles::read(&self.config)?, self.loaded.load_full());
        // Unchanged files are checked again once the certificate has expired, so that this is logged.
        if files == old.files && now().get() <= old.certificate.not_after_ms {
            return Ok(());
        }
        let new = Loaded::new(&self.config, files)?;
        let is_lost = |host: &String| old.certificate.is_accepted_for(host) && !new.certificate.is_accepted_for(host);
        if let Some(host) = client_hosts(&self.config).find(is_lost) {
            return Err(ConfigError::Conflict(format!(
                "the new tls.certificate is not valid for `{host}`, which is advertised to clients; create one with \
                 `flowstone cert create-broker {host}`"
            )));
        }
        let (serial, expires) = (new.certificate.serial.clone(), format_time(new.certificate.not_after_ms));
        self.loaded.store(Arc::new(new));
        self.reloads.send_replace(());
        tracing::info!(serial, expires, "reloaded the certificates");
        Ok(())
    }

    fn update_days_left(&self) {
        self.days_left.set(days_until(self.loaded.load().chain_ends_ms));
    }
}

fn days_until(time_ms: i64) -> f64 {
    time_ms.saturating_sub(now().get()) as f64 / DAY_MS
}

/// Returns the hosts that the broker advertises to gRPC and Kafka clients.
fn client_hosts(config: &Config) -> impl Iterator<Item = String> {
    let grpc = if config.advertise.client.is_empty() { &config.listen.client } else { &config.advertise.client };
    let kafka = config.kafka.listen.iter().map(|listener| {
        &config.kafka.advertise.iter().find(|advertised| advertised.name == listener.name).unwrap_or(listener).address
    });
    std::iter::once(grpc).chain(kafka).filter_map(|address| Some(split_address(address).ok()?.0))
}
