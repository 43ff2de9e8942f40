//! How a client reaches its brokers and proves who it is: a relay, the local socket, or TLS and the login.

use std::sync::Arc;
use std::time::Duration;

use super::handshake::TlsConnections;
use super::relay::Relay;
use super::socket::LocalSocket;
use crate::address::{Addressing, ServerAddress};
use crate::error::{Error, ErrorCode, Result};
use crate::login::{Credentials, Login};
use crate::tls::Tls;

/// The security settings of one client, with the state that all its connections share.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    /// The relay of the broker in which the client runs, if it does. It then opens all connections.
    pub(super) relay: Option<Arc<Relay>>,
    /// The broker's local Unix socket, if the client uses one. All connections then go to it, without TLS or a login.
    pub(super) socket: Option<Arc<LocalSocket>>,
    pub(super) tls: Option<Arc<TlsConnections>>,
    pub(super) credentials: Option<Arc<Credentials>>,
}

impl Access {
    /// Checks a client's TLS and login settings, and reads the files that they name. Blocks the calling thread.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if a file is unusable, or if the client would log in without TLS at an address that is not a
    /// loopback address.
    pub(crate) fn new(
        bootstrap: &[ServerAddress],
        tls: Option<Tls>,
        login: Option<Login>,
        connect_timeout: Duration,
    ) -> Result<Self> {
        let access = Self {
            relay: None,
            socket: bootstrap.iter().find_map(LocalSocket::at),
            tls: tls.map(|tls| TlsConnections::new(tls, bootstrap, connect_timeout)).transpose()?.map(Arc::new),
            credentials: login.map(Credentials::new).transpose()?.map(Arc::new),
        };
        if !access.is_local() {
            bootstrap.iter().try_for_each(|address| access.check_private(address))?;
        }
        Ok(access)
    }

    /// Returns the access of a client whose connections are all opened by `relay`.
    pub(crate) fn relayed(relay: Arc<Relay>) -> Self {
        Self { relay: Some(relay), socket: None, tls: None, credentials: None }
    }

    pub(crate) fn addressing(&self) -> Addressing {
        if self.relay.is_some() { Addressing::ById } else { Addressing::Advertised }
    }

    /// Returns whether the client uses a local socket.
    pub(crate) fn is_local(&self) -> bool {
        self.socket.is_some()
    }

    /// Returns whether the client uses plain TCP without a login.
    pub(crate) fn is_plain(&self) -> bool {
        self.relay.is_none() && self.socket.is_none() && self.tls.is_none() && self.credentials.is_none()
    }

    /// Checks that logging in at `address` would not send the client's credentials unencrypted over the network.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the client has a login but no TLS, and `address` is not on loopback.
    pub(super) fn check_private(&self, address: &ServerAddress) -> Result<()> {
        if self.credentials.is_none() || self.tls.is_some() || address.is_loopback() {
            return Ok(());
        }
        let message = format!(
            "a login at {address} needs TLS, because that is not a loopback address; turn on TLS with the file of the \
             cluster's CA"
        );
        Err(Error::new(ErrorCode::InvalidRequest, message).into_final())
    }
}
