//! What a listener knows about a client before the client logs in.

use std::net::{IpAddr, SocketAddr};

/// The connection on which a request arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// IP address and port of the client; `None` if it is connected through the broker's Unix socket.
    pub address: Option<SocketAddr>,
    pub channel: Channel,
    /// User name in the client's verified certificate, without `User:`; `None` if the client showed no certificate.
    pub certificate_user: Option<String>,
    /// User names in the self-signed certificates that have issued the client's, if those could log in themselves. Such
    /// an issuer is a CA only if the cluster knows no user of its name.
    pub certificate_issuers: Vec<String>,
    /// True if other machines can reach the client's listener and `security.insecure` is not set. Permissions are then
    /// always enforced, even if the setting `security.access` turns enforcement off.
    pub is_exposed: bool,
}

/// How a client is connected to the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    /// TCP without encryption.
    Plain,
    Tls,
    /// The broker's Unix socket (setting `listen.local`). Its clients count as administrators, because they can read
    /// the broker's files anyway.
    Local,
}

impl Origin {
    /// Returns the origin of a client that has shown no certificate.
    pub fn new(address: Option<SocketAddr>, channel: Channel, is_exposed: bool) -> Self {
        Self { address, channel, certificate_user: None, certificate_issuers: Vec::new(), is_exposed }
    }

    /// Returns the client's IP address. For an IPv4 client of an IPv6 listener, returns the plain IPv4 address instead
    /// of the IPv4-mapped IPv6 address.
    pub fn ip(&self) -> Option<IpAddr> {
        self.address.map(|address| address.ip().to_canonical())
    }
}
