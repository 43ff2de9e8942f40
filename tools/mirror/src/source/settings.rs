//! Where the source is, and how to connect to it.

use std::sync::Arc;

use flowstone_client::internal::{ServerAddress, TlsFiles};
use flowstone_client::{Client, ClientBuilder, Tls};
use flowstone_security::{oauth, plain};

use super::login::Login;

/// The table `from` of a copier's file.
#[derive(Clone, Debug)]
pub struct SourceSettings {
    /// At least one `HOST:PORT`.
    pub(crate) bootstrap: Vec<Arc<str>>,
    pub(crate) tls: Option<Arc<TlsFiles>>,
    pub(crate) login: Option<Arc<Login>>,
    /// Addresses of a Flowstone source's client ports, or its local socket.
    pub(crate) server: Option<String>,
    /// The same as `tls`, for the client ports.
    pub(crate) client_tls: Option<Tls>,
    /// The source's rack in which the copier runs.
    pub(crate) rack: Option<Arc<str>>,
}

impl SourceSettings {
    /// Returns the settings for a source without TLS and login. `addresses` are `HOST:PORT`, separated by commas.
    ///
    /// # Errors
    /// A message for the user if an address is invalid.
    pub fn plain(addresses: &str) -> Result<Self, String> {
        if let Some((_, bare)) = addresses.split_once("://").filter(|(_, bare)| ServerAddress::parse(bare).is_ok()) {
            return Err(format!(
                "write the address without a scheme, as \"{bare}\"; `ca` or `tls = true` turns on TLS"
            ));
        }
        // The client's messages give gRPC's port as their example.
        let list = ServerAddress::parse_list(addresses).map_err(|error| {
            let why = error.message().split("; write").next().unwrap_or_default();
            format!("{why}; write HOST:PORT, such as 127.0.0.1:9092")
        })?;
        if list.iter().any(|address| address.socket_path().is_some()) {
            return Err(
                "a local socket does not serve Kafka's protocol; write HOST:PORT, such as 127.0.0.1:9092".into()
            );
        }
        let bootstrap = list.iter().map(|address| address.to_string().into()).collect();
        Ok(Self { bootstrap, tls: None, login: None, server: None, client_tls: None, rack: None })
    }

    /// Returns the addresses, separated by commas.
    pub fn addresses(&self) -> String {
        self.bootstrap.join(",")
    }

    /// Returns the settings of a client of the source's client ports at `server`. A local socket needs no login.
    pub(super) async fn client(&self, server: &str) -> super::Result<ClientBuilder> {
        let mut builder = Client::builder(server);
        if server.starts_with("unix:") {
            return Ok(builder);
        }
        if let Some(tls) = &self.client_tls {
            builder = builder.tls(tls.clone());
        }
        if let Some(login) = &self.login {
            builder = builder.login(login.for_client().await?);
        }
        Ok(builder)
    }

    /// Checks that a login at `address` would not send a password or a token unencrypted over a network.
    pub(crate) fn check_private(&self, address: &str) -> Result<(), String> {
        let is_exposed =
            self.tls.is_none() && !ServerAddress::parse(address).is_ok_and(|address| address.is_loopback());
        match self.login.as_ref().filter(|_| is_exposed).map(|login| login.mechanism()) {
            Some(plain::MECHANISM) => Err(format!(
                "PLAIN would send the password to {address} unencrypted; set `ca` or `tls = true`, or use SCRAM"
            )),
            Some(oauth::MECHANISM) => {
                Err(format!("OAUTHBEARER would send the token to {address} unencrypted; set `ca` or `tls = true`"))
            }
            _ => Ok(()),
        }
    }
}
