//! Where the source is, and how to connect to it.

use std::sync::Arc;

use flowstone_client::internal::{ServerAddress, TlsFiles};

use super::login::Login;

/// The table `from` of a copier's file.
#[derive(Clone, Debug)]
pub struct SourceSettings {
    /// At least one `HOST:PORT`.
    pub(crate) bootstrap: Vec<Arc<str>>,
    pub(crate) tls: Option<Arc<TlsFiles>>,
    pub(crate) login: Option<Arc<Login>>,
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
        Ok(Self { bootstrap, tls: None, login: None })
    }

    /// Returns the addresses, separated by commas.
    pub fn addresses(&self) -> String {
        self.bootstrap.join(",")
    }

    /// Checks that a login at `address` would not send the password unencrypted over a network.
    pub(crate) fn check_private(&self, address: &str) -> Result<(), String> {
        let is_exposed = self.tls.is_none() && self.login.as_ref().is_some_and(|login| login.sends_password());
        if is_exposed && !ServerAddress::parse(address).is_ok_and(|address| address.is_loopback()) {
            return Err(format!(
                "PLAIN would send the password to {address} unencrypted; set `ca` or `tls = true`, or use SCRAM"
            ));
        }
        Ok(())
    }
}
