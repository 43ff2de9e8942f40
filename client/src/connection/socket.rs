//! A broker's local Unix socket, whose users are administrators.
//!
//! A client of the socket has no credentials for the network, so all its connections lead to the socket. The broker
//! forwards administration. It does not forward records, offsets, or the calls of groups and transactions. Those work
//! only if the socket's broker is the leader or coordinator.

use std::io::ErrorKind;
use std::sync::{Arc, Mutex};

use flowstone_protocol::pb;
use flowstone_protocol::pb::admin_client::AdminClient;
use tonic::transport::Channel;

use super::connector::Transport;
use crate::address::ServerAddress;
use crate::error::{Error, ErrorCode, Result};
use crate::locked;

/// The socket of a client whose server is `unix:PATH`.
#[derive(Debug)]
pub(crate) struct LocalSocket {
    address: ServerAddress,
    /// `HOST:PORT` under which the metadata lists the socket's broker; `None` until it is needed. Locked only briefly.
    advertised: Mutex<Option<ServerAddress>>,
}

impl LocalSocket {
    /// Returns the socket that `address` names; `None` for `HOST:PORT`.
    pub(super) fn at(address: &ServerAddress) -> Option<Arc<Self>> {
        address.socket_path().map(|_| Arc::new(Self { address: address.clone(), advertised: Mutex::default() }))
    }

    pub(super) async fn open(&self) -> Result<impl Transport + use<>> {
        let address = &self.address;
        connect(address.socket_path().unwrap_or_default()).await.map_err(|error| {
            let (code, advice) = match error.kind() {
                ErrorKind::PermissionDenied => (ErrorCode::PermissionDenied, "only the broker's own user may open it"),
                ErrorKind::InvalidInput => (ErrorCode::InvalidRequest, "use a shorter or a relative path"),
                ErrorKind::Unsupported => (ErrorCode::InvalidRequest, "use HOST:PORT"),
                ErrorKind::NotFound => return Error::cannot_reach(address, error).into_refusal(),
                _ => return Error::cannot_reach(address, error),
            };
            Error::new(code, format!("cannot open the socket {address}: {error}; {advice}"))
                .caused_by(error)
                .into_final()
        })
    }

    /// Checks that the broker at `wanted` is the one behind this socket. `channel` leads to the socket.
    ///
    /// # Errors
    /// `UNSUPPORTED` if it is another broker.
    pub(super) async fn check_serves(&self, wanted: &ServerAddress, channel: &Channel) -> Result<()> {
        if *wanted == self.address || locked(&self.advertised).as_ref() == Some(wanted) {
            return Ok(());
        }
        let mut admin = AdminClient::new(channel.clone());
        let answer = admin.describe_cluster(pb::DescribeClusterRequest {}).await;
        let answer = answer.map_err(|status| Error::from_status(&self.address, status))?.into_inner();
        let own = answer.brokers.iter().find(|broker| broker.id == answer.broker_id);
        if own.is_some_and(|own| own.address == wanted.to_string()) {
            *locked(&self.advertised) = Some(wanted.clone());
            return Ok(());
        }
        let message = format!(
            "this needs the broker at {wanted}, but {} leads only to broker {}, which does not forward records, \
             offsets, groups or transactions; connect to {wanted} instead",
            self.address, answer.broker_id
        );
        Err(Error::new(ErrorCode::Unsupported, message).into_final())
    }
}

#[cfg(unix)]
async fn connect(path: &str) -> std::io::Result<tokio::net::UnixStream> {
    tokio::net::UnixStream::connect(path).await
}

#[cfg(not(unix))]
async fn connect(_: &str) -> std::io::Result<tokio::net::TcpStream> {
    Err(ErrorKind::Unsupported.into())
}
