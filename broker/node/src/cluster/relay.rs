//! Connects the users of the HTTP port to the gRPC services of this broker and of the others.

use flowstone_broker_net::peer::PeerClient;
use flowstone_broker_net::sockets::pipes::Pipes;
use flowstone_protocol::peer::ForwardedClient;
use flowstone_protocol::{BrokerId, Error, ErrorCode};
use futures::future::BoxFuture;
use tokio::io::DuplexStream;

use crate::access::{Access, Caller};
use crate::node::Node;

/// Opens connections for clients that this broker has authenticated. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Relay {
    me: BrokerId,
    pipes: Pipes,
    peers: PeerClient,
}

impl Relay {
    /// Creates the relay of `node`, whose own gRPC services are behind `pipes`.
    pub fn new(node: &Node, pipes: Pipes) -> Self {
        Self { me: node.id, pipes, peers: node.control.peers.clone() }
    }

    /// Returns the id of this broker.
    pub fn broker_id(&self) -> i32 {
        self.me.get()
    }

    /// Opens a connection to the gRPC services of the broker with the id `broker`. Every call on it is made as
    /// `caller`, with its permissions and quotas, and with its address in the audit log.
    ///
    /// The connection outlives the caller's login, so that the requests of one user can share it. Each request must
    /// watch its own login with [`Caller::revoked`]. Calls do end when an ACL is removed or the user is disabled.
    ///
    /// # Errors
    /// That broker cannot be reached, is starting or stopping, or has too many connections.
    #[inline(never)]
    pub fn open(&self, broker: i32, caller: &Caller) -> BoxFuture<'static, Result<DuplexStream, Error>> {
        let (relay, to, client) = (self.clone(), BrokerId::new(broker), caller.to_forwarded());
        Box::pin(async move {
            let client =
                client.ok_or_else(|| Error::new(ErrorCode::Internal, "only clients are relayed; report this bug"))?;
            if to == relay.me { relay.pipes.open(client) } else { relay.peers.relay(to, client).await }
        })
    }
}

/// Returns the caller of a call on a connection that a [`Relay`] has opened for `client`.
///
/// # Errors
/// The client's user has been disabled, or the client is anonymous and the cluster now requires a login.
pub fn relayed_caller(access: &Access, client: &ForwardedClient) -> Result<Caller, Error> {
    let caller = access.forwarded(client.clone());
    caller.still_valid()?;
    Ok(caller)
}
