//! Connects a client to a broker's local Unix socket. Any client of that socket counts as an administrator.
//!
//! Such a client has no credentials for the network, so it sends all calls through the socket. The socket's broker
//! forwards admin requests to other brokers, but not requests for records, offsets, groups or transactions. Those
//! requests work only if the socket's broker is itself the leader or coordinator.

use std::io::ErrorKind;
use std::sync::{Arc, Mutex};

use flowstone_protocol::pb;
use tonic::transport::Channel;

use super::connector::Transport;
use crate::address::ServerAddress;
use crate::connection::any_call::AnyCall;
use crate::error::{Error, ErrorCode, Result};
use crate::locked;

/// Maximum size of the description of a cluster.
const DESCRIPTION_BYTES_MAX: usize = 4 << 20;

/// A broker's local Unix socket, which the client uses if its server address has the form `unix:PATH`.
#[derive(Debug)]
pub(crate) struct LocalSocket {
    address: ServerAddress,
    /// Advertised `HOST:PORT` of the broker behind this Unix socket; `None` until it is first looked up. Locked only
    /// briefly.
    advertised: Mutex<Option<ServerAddress>>,
}

impl LocalSocket {
    /// Returns the Unix socket at `address`, or `None` if `address` has the form `HOST:PORT`.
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

    /// Checks that this Unix socket belongs to the broker with the address `wanted`. `channel` is a gRPC channel over
    /// the socket.
    ///
    /// # Errors
    /// `UNSUPPORTED` if it is another broker.
    pub(super) async fn check_serves(&self, wanted: &ServerAddress, channel: &Channel) -> Result<()> {
        if *wanted == self.address || locked(&self.advertised).as_ref() == Some(wanted) {
            return Ok(());
        }
        let answer = AnyCall::of(&pb::DescribeClusterRequest {}).send(channel.clone(), DESCRIPTION_BYTES_MAX).await;
        let answer = answer.map_err(|status| Error::from_status(&self.address, status))?;
        let answer = answer.answering::<pb::DescribeClusterRequest>();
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
