//! Connections in memory to this broker's gRPC services, for clients that a broker has already authenticated.

use std::io;
use std::sync::Arc;

use flowstone_broker_config::Config;
use flowstone_protocol::peer::ForwardedClient;
use flowstone_protocol::{Error, ErrorCode};
use futures::stream::{self, BoxStream, StreamExt};
use tokio::io::DuplexStream;
use tokio::sync::{mpsc, watch};

use super::connections::{ConnectionMetrics, Connections, GuardedSocket};
use super::guarded_calls::HTTP2;

/// Maximum number of unread bytes in each direction of a pipe. Its writer then waits.
const PIPE_BYTES: usize = 64 << 10;

/// Returns the two ends of a new pipe.
pub(crate) fn pipe() -> (DuplexStream, DuplexStream) {
    tokio::io::duplex(PIPE_BYTES)
}

/// Takes the place of a listener's port: opens connections to the server that accepts from it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Pipes {
    connections: Arc<Connections>,
    /// Connections that the server has not accepted yet. They already count against their limit.
    opened: mpsc::UnboundedSender<GuardedSocket>,
    drain: watch::Receiver<bool>,
    cut: watch::Receiver<bool>,
}

impl Pipes {
    /// Returns the opener, and the connections for the server. Once `drain` is true, no more are opened. Once `cut` is
    /// true, the open ones close.
    pub fn new(
        config: &Config,
        metrics: &ConnectionMetrics,
        drain: watch::Receiver<bool>,
        cut: watch::Receiver<bool>,
    ) -> (Self, BoxStream<'static, io::Result<GuardedSocket>>) {
        let (opened, mut accepted) = mpsc::unbounded_channel();
        let incoming = stream::poll_fn(move |cx| accepted.poll_recv(cx)).map(Ok).boxed();
        (Self { connections: Connections::for_relayed(config, metrics), opened, drain, cut }, incoming)
    }

    pub fn connections(&self) -> &Arc<Connections> {
        &self.connections
    }

    /// Opens a connection on which every call is made as `client`.
    ///
    /// # Errors
    /// The broker is shutting down, or has too many such connections.
    pub fn open(&self, client: ForwardedClient) -> Result<DuplexStream, Error> {
        if *self.drain.borrow() {
            return Err(Error::shutting_down());
        }
        let (theirs, ours) = pipe();
        let Some(socket) = GuardedSocket::relayed(ours, client, &self.connections, HTTP2, self.cut.clone()) else {
            let message = "the broker serves too many HTTP users at once; try again, or raise limits.http_connections";
            return Err(Error::new(ErrorCode::Overloaded, message));
        };
        self.opened.send(socket).map_err(|_| Error::shutting_down())?;
        Ok(theirs)
    }
}
