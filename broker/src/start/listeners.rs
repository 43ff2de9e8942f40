//! Opens the sockets of a broker, and determines the addresses that it advertises.

use std::net::SocketAddr;
use std::sync::Arc;

use flowstone_archive::Store;
use flowstone_broker_config::{Config, KafkaAddress, KafkaConfig, LocalSocket, split_address};
use flowstone_broker_http::api::Site;
use flowstone_broker_net::sockets::listener::{LocalListener, bind_tcp};
use flowstone_protocol::peer::Listener;
use flowstone_storage::data_dir::LOCAL_SOCKET_NAME;
use tokio::net::TcpListener;

use super::error::StartError;

/// Listening sockets of a broker. They are bound before the broker starts, so the ports are known by then even if the
/// configuration says port 0.
#[derive(Debug)]
pub struct Listeners {
    pub(super) client: TcpListener,
    pub(super) peer: TcpListener,
    pub(super) admin: TcpListener,
    /// Listeners for Kafka's protocol, with their names.
    pub(super) kafka: Vec<(Arc<str>, TcpListener)>,
    pub(super) http: Vec<TcpListener>,
    pub(super) site: Option<Site>,
    pub(super) store: Option<Arc<dyn Store>>,
    pub(super) parcel_store: Option<Arc<dyn Store>>,
    /// Address on which the broker listens for clients.
    pub client_addr: SocketAddr,
    /// Address on which the broker listens for other brokers.
    pub peer_addr: SocketAddr,
    /// Address on which the broker listens for health probes and metrics requests.
    pub admin_addr: SocketAddr,
    /// Addresses on which the broker listens for Kafka clients, in the order of the configuration.
    pub kafka_addrs: Vec<SocketAddr>,
    /// Addresses on which the broker serves the HTTP API and the console, in the order of the configuration.
    pub http_addrs: Vec<SocketAddr>,
}

impl Listeners {
    /// Binds the addresses in the section `[listen]` of the configuration. Incoming connections wait until a broker is
    /// started on these listeners.
    ///
    /// # Errors
    /// An address cannot be bound. The error names the address, the reason and what to do.
    pub async fn bind(config: &Config) -> Result<Self, StartError> {
        let client = bind("client", &config.listen.client).await?;
        let peer = bind("peer", &config.listen.peer).await?;
        let admin = bind("admin", &config.listen.admin).await?;
        let local = |listener: &TcpListener| {
            listener.local_addr().map_err(|error| StartError::System(format!("a listener has no address: {error}")))
        };
        let (client_addr, peer_addr, admin_addr) = (local(&client)?, local(&peer)?, local(&admin)?);
        let (mut kafka, mut kafka_addrs) = (Vec::new(), Vec::new());
        for KafkaAddress { name, address } in &config.kafka.listen {
            let listener = bind("kafka", address).await?;
            kafka_addrs.push(local(&listener)?);
            kafka.push((Arc::from(name.as_str()), listener));
        }
        let (mut http, mut http_addrs) = (Vec::new(), Vec::new());
        for address in &config.http.listen {
            let listener = bind("http", address).await?;
            http_addrs.push(local(&listener)?);
            http.push(listener);
        }
        Ok(Self {
            client,
            peer,
            admin,
            kafka,
            http,
            site: None,
            store: None,
            parcel_store: None,
            client_addr,
            peer_addr,
            admin_addr,
            kafka_addrs,
            http_addrs,
        })
    }

    /// Makes `site` answer the requests on `listen.http`. Without a site, that port serves only logins.
    #[must_use]
    pub fn with_site(self, site: Site) -> Self {
        Self { site: Some(site), ..self }
    }

    /// Makes `store` the broker's archive. A bucket needs this; the broker opens a directory by itself.
    #[must_use]
    pub fn with_store(self, store: Arc<dyn Store>) -> Self {
        Self { store: Some(store), ..self }
    }

    /// Makes the broker use `store` for what `parcels.url` names. A bucket needs this; the broker opens a directory by
    /// itself.
    #[must_use]
    pub fn with_parcel_store(self, store: Arc<dyn Store>) -> Self {
        Self { parcel_store: Some(store), ..self }
    }
}

async fn bind(listener: &'static str, address: &str) -> Result<TcpListener, StartError> {
    bind_tcp(address).await.map_err(|source| {
        let remedy = match source.kind() {
            std::io::ErrorKind::AddrInUse => {
                format!("another process has this port: stop it, or set listen.{listener} to another one")
            }
            std::io::ErrorKind::PermissionDenied => {
                format!("ports below 1024 need privileges: set listen.{listener} to a higher one")
            }
            _ => format!("set listen.{listener} to an address of this machine"),
        };
        StartError::Bind { listener, address: address.to_owned(), source, remedy }
    })
}

/// Creates the Unix socket of `listen.local`. Call this only while the data directory is locked, so that a second
/// broker on the same directory cannot disturb the first. Returns `None` if the broker runs without the socket.
pub(super) fn bind_local(config: &Config) -> Result<Option<LocalListener>, StartError> {
    match &config.local_socket {
        LocalSocket::Off => Ok(None),
        LocalSocket::At(path) => LocalListener::bind(path).map(Some).map_err(|source| {
            let remedy = match source.kind() {
                std::io::ErrorKind::AddrInUse => {
                    "another process or file has this path: set listen.local to another one"
                }
                _ => "set listen.local to a path in a directory that the broker may write",
            };
            StartError::Bind {
                listener: "local",
                address: path.display().to_string(),
                source,
                remedy: remedy.to_owned(),
            }
        }),
        LocalSocket::InDataDir => {
            let path = config.node.data_dir.join(LOCAL_SOCKET_NAME);
            // Any file with this name is left over from a killed broker, or from a copy of its directory.
            drop(std::fs::remove_file(&path));
            // The path may be too long for a socket, or the file system may not support sockets.
            let bound = LocalListener::bind(&path).inspect_err(|error| {
                let text =
                    "this broker has no socket for administrators; to get one, set `listen.local` to a short path";
                // With TLS, the socket is probably needed to create the first user.
                if config.tls.is_on() {
                    tracing::info!(path = %path.display(), %error, "{text}");
                } else {
                    tracing::debug!(path = %path.display(), %error, "{text}");
                }
            });
            Ok(bound.ok())
        }
    }
}

/// Returns the address that a listener advertises. This is the configured address `advertise` if it is not empty.
/// Otherwise it is the host of the configured address `listen`, with the port that was actually bound.
pub(super) fn advertised(advertise: &str, listen: &str, bound: SocketAddr) -> String {
    if !advertise.is_empty() {
        return advertise.to_owned();
    }
    match split_address(listen) {
        // Keeps the host name in `listen` rather than the address that it resolves to.
        Ok((host, _)) if host.parse::<std::net::IpAddr>().is_err() => format!("{host}:{}", bound.port()),
        _ => bound.to_string(),
    }
}

/// Returns the URL by which people reach the HTTP port, whose socket addresses are `bound`. A port that listens on all
/// addresses is taken to have the host of the client listener.
pub(super) fn http_url(config: &Config, bound: &[SocketAddr]) -> Option<String> {
    let (listen, bound) = (config.http.listen.first()?, *bound.first()?);
    if let Some(url) = config.http.advertise.first() {
        return Some(url.to_string());
    }
    let address = match bound.ip().is_unspecified() {
        true => format!("{}:{}", config.advertise.client.rsplit_once(':')?.0, bound.port()),
        false => advertised("", listen, bound),
    };
    Some(format!("{}://{address}", if config.tls.is_on() { "https" } else { "http" }))
}

/// Returns the advertised address of each Kafka listener. `bound` has their socket addresses, in the order of the
/// configuration.
pub(super) fn kafka_advertised(config: &KafkaConfig, bound: &[SocketAddr]) -> Vec<Listener> {
    let address = |KafkaAddress { name, address }: &KafkaAddress, bound: SocketAddr| {
        let told = config.advertise.iter().find(|told| told.name == *name);
        let address = advertised(told.map_or("", |told| &told.address), address, bound);
        Listener { name: name.clone(), address }
    };
    config.listen.iter().zip(bound).map(|(listener, bound)| address(listener, *bound)).collect()
}

/// Logs a warning if other machines can connect to listeners that `security.insecure` leaves unprotected.
pub(super) fn warn_of_open_listeners(config: &Config, listeners: &Listeners) {
    let Listeners { client_addr, peer_addr, admin_addr, kafka_addrs, http_addrs, .. } = listeners;
    let listening = [("client", client_addr), ("peer", peer_addr), ("admin", admin_addr)];
    let (open, addresses): (Vec<&str>, Vec<String>) = listening
        .into_iter()
        .chain(kafka_addrs.iter().map(|address| ("kafka", address)))
        .chain(http_addrs.iter().map(|address| ("http", address)))
        .filter(|(_, address)| !address.ip().is_loopback())
        .map(|(listener, address)| (listener, address.to_string()))
        .unzip();
    if open.is_empty() || (config.tls.is_on() && !config.security.insecure) {
        return;
    }
    let text = if config.tls.is_on() {
        "`security.insecure` is set: these listeners are safe only if `tls.clients` and `tls.peers` are `required` and \
         `security.access` is `enforce`; remove it once they are"
    } else {
        "these listeners have no TLS and no login by default: anyone who reaches them may read, write and delete \
         everything; set up `[tls]` and remove `security.insecure`, or restrict them to a network that you trust"
    };
    tracing::warn!(listener = open.join(", "), address = addresses.join(", "), "{text}");
}
