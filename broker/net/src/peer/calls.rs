//! Interfaces through which the broker-to-broker network passes incoming calls and network events to the local broker.

use flowstone_protocol::peer as pb;
use flowstone_protocol::{BrokerId, Error, ErrorCode};
use flowstone_replication::{GroupMessage, Machine, PullAnswer, PullRequest, Reply, Shards};
use tokio::io::DuplexStream;

use super::identity::PeerIdentity;

/// Handlers for calls from other brokers. The network verifies the caller's identity first; each method's comment says
/// what has been verified. Errors reach the calling [`super::PeerClient`] unchanged, including their code and leader
/// hint.
#[tonic::async_trait]
pub trait PeerCalls: Send + Sync + 'static {
    /// Returns this broker's identity and the cluster that it belongs to. The calling broker may belong to a different
    /// cluster, or to none.
    async fn hello(&self, from: PeerIdentity, request: pb::HelloRequest) -> Result<pb::HelloResponse, Error>;

    /// Registers the calling broker. The caller belongs to the same cluster, but may have a new data directory.
    async fn register(&self, from: PeerIdentity, request: pb::RegisterRequest) -> Result<pb::RegisterResponse, Error>;

    /// Handles the heartbeat of a broker that belongs to the same cluster.
    async fn broker_heartbeat(
        &self,
        from: PeerIdentity,
        request: pb::BrokerHeartbeatRequest,
    ) -> Result<pb::BrokerHeartbeatResponse, Error>;

    /// Runs a call that another broker forwards to this one. Only registered brokers can call this.
    async fn forward(&self, from: PeerIdentity, request: pb::ForwardRequest) -> Result<pb::ForwardResponse, Error>;

    /// Opens a connection to this broker's gRPC services for `client`, whom the calling broker has authenticated. Only
    /// registered brokers can call this.
    fn relay(&self, _client: pb::ForwardedClient) -> Result<DuplexStream, Error> {
        Err(Error::new(ErrorCode::Unsupported, "this broker serves no clients; ask another one"))
    }

    /// Returns the state of the replicas on this broker. Only registered brokers can call this.
    async fn report(&self, from: PeerIdentity, request: pb::ReportRequest) -> Result<pb::ReportResponse, Error>;

    /// Transfers the leadership of a partition from this broker to another replica. Only registered brokers can call
    /// this.
    async fn instruct(&self, from: PeerIdentity, request: pb::InstructRequest) -> Result<pb::InstructResponse, Error>;

    /// Adds partitions to transactions that this broker coordinates. It is called before the first write to these
    /// partitions. Only registered brokers can call this.
    async fn add_to_transaction(
        &self,
        _from: PeerIdentity,
        _request: pb::AddToTransactionRequest,
    ) -> Result<pb::AddToTransactionResponse, Error> {
        Err(Error::new(
            ErrorCode::Unsupported,
            "this broker coordinates no transactions; look up the coordinator again",
        ))
    }

    /// Writes transaction commit or abort markers to partitions that this broker leads. Only registered brokers can
    /// call this.
    async fn write_markers(
        &self,
        _from: PeerIdentity,
        _request: pb::WriteMarkersRequest,
    ) -> Result<pb::WriteMarkersResponse, Error> {
        Err(Error::new(ErrorCode::Unsupported, "this broker leads no partitions; look up the leaders again"))
    }
}

/// Handles events of the peer network. The network's own tasks call these methods, so they must not block.
pub trait PeerEvents: Send + Sync + 'static {
    /// Handles Raft messages that have arrived from another broker.
    fn deliver(&self, from: BrokerId, messages: Vec<GroupMessage>);
    /// Called when Raft messages to `broker` were dropped, because the send queue was full or the stream broke.
    fn unreachable(&self, broker: BrokerId);
    /// Called when `broker` has closed or reset its connection, most likely because its process has ended.
    fn peer_gone(&self, broker: BrokerId);
    /// Serves another broker's request for a checkpoint or a range of a log, as in a snapshot transfer.
    fn serve_pull(&self, request: PullRequest, reply: Reply<Result<PullAnswer, Error>>);
}

/// Passes events from the inter-broker network, such as incoming Raft messages, to the shards (the threads that run the
/// replicas). The reference is weak, so that the network does not keep the shards alive.
impl<M: Machine> PeerEvents for std::sync::Weak<Shards<M>> {
    fn deliver(&self, from: BrokerId, messages: Vec<GroupMessage>) {
        if let Some(shards) = self.upgrade() {
            shards.deliver(from, messages);
        }
    }

    fn unreachable(&self, broker: BrokerId) {
        if let Some(shards) = self.upgrade() {
            shards.unreachable(broker);
        }
    }

    fn peer_gone(&self, broker: BrokerId) {
        if let Some(shards) = self.upgrade() {
            shards.peer_gone(broker);
        }
    }

    fn serve_pull(&self, request: PullRequest, reply: Reply<Result<PullAnswer, Error>>) {
        if let Some(shards) = self.upgrade() {
            shards.serve_pull(request, reply);
        }
    }
}
