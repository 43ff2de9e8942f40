//! Answers calls from other brokers. This service starts before the broker has joined a cluster, and runs until the
//! broker stops.

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use flowstone_broker_net::peer::{PeerCalls, PeerIdentity};
use flowstone_broker_net::sockets::pipes::Pipes;
use flowstone_protocol::peer::{
    AddToTransactionRequest, AddToTransactionResponse, BrokerHeartbeatRequest, BrokerHeartbeatResponse, ForwardRequest,
    ForwardResponse, ForwardedClient, HelloRequest, HelloResponse, InstructRequest, InstructResponse, KnownBroker,
    RegisterRequest, RegisterResponse, ReportRequest, ReportResponse, WriteMarkersRequest, WriteMarkersResponse,
    instruct_request,
};
use flowstone_protocol::{BrokerId, Error, ErrorCode, ReplicaId, TopicId, TopicPartition};
use flowstone_replication::{Health, Role};
use futures::future::BoxFuture;
use tokio::io::DuplexStream;

use super::broker_calls::{
    self, BrokerCall, HandOnHeartbeat, MetadataEnd, MetadataPosition, Payload, RecoverMetadata, Runs, StopWaiting,
    Table, pass_on, unsupported,
};
use super::controller_client::ControllerClient;
use super::joined_cluster::JoinedCluster;
use super::{broker_sessions, doubt, forwarded_clients, recovery};
use crate::access::Caller;
use crate::node::Node;
use crate::partitions::calls::transfer;
use crate::partitions::open::{LocalReplica, OpenPartition};
use crate::transactions::add_partitions::answer_add;
use crate::transactions::markers::answer_markers;

/// Answers calls from other brokers.
#[derive(Debug)]
pub struct PeerService {
    joined: Arc<JoinedCluster>,
    node: OnceLock<Arc<Node>>,
    /// The calls that `node` answers.
    calls: Table<Node>,
    pipes: OnceLock<Pipes>,
}

impl PeerService {
    pub fn new(joined: &Arc<JoinedCluster>) -> Arc<Self> {
        Arc::new(Self {
            joined: Arc::clone(joined),
            node: OnceLock::new(),
            calls: broker_calls::table(),
            pipes: OnceLock::new(),
        })
    }

    /// Starts answering the calls that need a fully started broker. Until then, they return an error.
    pub fn serve_all(&self, node: &Arc<Node>) {
        self.node.get_or_init(|| Arc::clone(node));
    }

    /// Starts accepting the connections that other brokers relay, and passes them to `pipes`.
    pub fn serve_relays(&self, pipes: Pipes) {
        self.pipes.get_or_init(|| pipes);
    }

    fn node(&self) -> Result<&Arc<Node>, Error> {
        self.node.get().ok_or_else(|| self.joined.starting())
    }

    /// Handles a heartbeat that its sender could not deliver to the controller directly. If this broker is the
    /// controller, it processes the heartbeat. If not, it forwards the heartbeat to the controller, unless the
    /// heartbeat has already been relayed once.
    async fn hand_on_heartbeat(
        &self,
        from: PeerIdentity,
        message: ForwardRequest,
    ) -> Result<<HandOnHeartbeat as BrokerCall>::Response, Error> {
        let HandOnHeartbeat(heartbeat) = HandOnHeartbeat::from_message(message.clone())?;
        let of = PeerIdentity::from_caller(heartbeat.caller.as_ref())?;
        if of.cluster != from.cluster {
            return Err(Error::new(ErrorCode::PermissionDenied, "the heartbeat is from a broker of another cluster"));
        }
        let control = self.joined.control()?;
        if control.leads() {
            let answer = broker_sessions::heartbeat(&self.joined, of.broker, of.incarnation, heartbeat).await?;
            control.state.record_relay(of.broker, (from.broker != of.broker).then_some(from.broker), Instant::now());
            return Ok(answer);
        }
        let controller = control.controller().filter(|controller| *controller != of.broker);
        let Some(controller) = controller.filter(|_| (from.broker, from.incarnation) == (of.broker, of.incarnation))
        else {
            return Err(control.not_controller());
        };
        let message = ForwardRequest { caller: None, ..message };
        pass_on(&control.peers, controller, message, control.state.answer_max()).await
    }

    async fn recover_metadata(
        &self,
        message: ForwardRequest,
    ) -> Result<<RecoverMetadata as BrokerCall>::Response, Error> {
        let RecoverMetadata(request) = RecoverMetadata::from_message(message)?;
        recovery::recover(&self.joined.control()?, request).await
    }

    /// Transfers leadership of a partition to replica `to`, or to the best other replica if `to` is `None`. This broker
    /// must lead the partition.
    pub async fn hand_over(&self, tp: TopicPartition, to: Option<ReplicaId>) -> Result<(), Error> {
        let node = self.node()?;
        let partition = self.open(node, tp)?;
        if !partition.replica.status().is_ready() {
            let error = Error::new(ErrorCode::NotLeader, format!("broker {} does not lead the partition", node.id));
            return Err(node.explain(error, &partition));
        }
        transfer(&partition.replica, to).await.map_err(|error| node.explain(error, &partition))
    }

    fn open(&self, node: &Node, tp: TopicPartition) -> Result<Arc<OpenPartition>, Error> {
        match node.replicas.get(tp) {
            Some(LocalReplica::Open(partition)) => Ok(partition),
            _ => Err(Error::new(ErrorCode::NotLeader, format!("broker {} has no replica of the partition", node.id))
                .with_partition(tp.partition)),
        }
    }
}

impl Runs<MetadataEnd> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, _call: MetadataEnd) -> BoxFuture<'a, Result<MetadataPosition, Error>> {
        Box::pin(async move { self.control.committed().await })
    }
}

/// Returns the id of this broker's replica of the metadata. `None` if that replica cannot vote at the moment.
fn voter(control: &ControllerClient) -> Option<ReplicaId> {
    let (id, status) = (control.metadata_id(), control.metadata().status());
    let is_well = matches!(status.health, Health::Ok | Health::DiskFull);
    (is_well && status.is_voter && !matches!(status.role, Role::Opening | Role::Pulling)).then_some(id)
}

fn malformed() -> Error {
    Error::new(ErrorCode::InvalidRequest, "`topic_id` needs 16 bytes; this is a bug in the calling broker")
}

#[tonic::async_trait]
impl PeerCalls for PeerService {
    async fn hello(&self, from: PeerIdentity, request: HelloRequest) -> Result<HelloResponse, Error> {
        let bootstrap_record = self.joined.bootstrap_record()?;
        // Stores the sender's new address. The controller must reach a broker at its new address before that broker can
        // register again.
        let is_member =
            bootstrap_record.as_ref().map(|record| record.cluster) == from.cluster && from.cluster.is_some();
        let is_known =
            || self.joined.book.get(from.broker).is_some_and(|known| known.directory == Some(from.directory));
        let may_speak = || self.joined.network().is_none_or(|network| network.check_incarnation(&from).is_ok());
        if is_member && !request.peer_address.is_empty() && is_known() && may_speak() {
            self.joined.book.set_address(from.broker, &request.peer_address);
        }
        let control = self.joined.control().ok();
        let brokers = match &control {
            _ if request.is_probe => Vec::new(),
            Some(control) => control.table.with(|table| {
                let known = table.brokers().map(|broker| (broker.id, broker.peer_address.clone()));
                known.collect::<Vec<_>>()
            }),
            None => bootstrap_record
                .iter()
                .flat_map(|record| &record.voters)
                .map(|voter| (voter.broker, voter.peer_address.clone()))
                .collect(),
        };
        let brokers =
            brokers.into_iter().map(|(broker, peer_address)| KnownBroker { broker_id: broker.get(), peer_address });
        let mut answerer = self.joined.identity().to_caller(None);
        answerer.known_generation = self.joined.book.generations().of(from.broker).filter(|_| is_member);
        Ok(HelloResponse {
            answerer: Some(answerer),
            seeds: self.joined.seeds.clone(),
            peer_address: self.joined.me.peer_address.clone(),
            feature_level: self.joined.me.feature_level,
            cluster_feature_level: self.joined.told_level(),
            founding: bootstrap_record.map(|record| record.to_message()),
            controller_id: control.as_ref().and_then(|control| control.controller()).map_or(-1, BrokerId::get),
            brokers: brokers.collect(),
            clock: Some(control.as_ref().map(|control| control.clocks.report()).unwrap_or_default()),
            metadata_voter_id: control.as_ref().and_then(|control| voter(control)).map_or(0, ReplicaId::get),
        })
    }

    async fn register(&self, from: PeerIdentity, request: RegisterRequest) -> Result<RegisterResponse, Error> {
        broker_sessions::register(&self.joined, from, request).await
    }

    async fn broker_heartbeat(
        &self,
        from: PeerIdentity,
        request: BrokerHeartbeatRequest,
    ) -> Result<BrokerHeartbeatResponse, Error> {
        let answer = broker_sessions::heartbeat(&self.joined, from.broker, from.incarnation, request).await?;
        self.joined.control()?.state.record_relay(from.broker, None, Instant::now());
        Ok(answer)
    }

    async fn forward(&self, from: PeerIdentity, request: ForwardRequest) -> Result<ForwardResponse, Error> {
        let response = match request.method.as_str() {
            HandOnHeartbeat::NAME => self.hand_on_heartbeat(from, request).await?.to_bytes(),
            // Accepted even while this broker is starting, because the start cannot finish while the metadata has no
            // majority.
            RecoverMetadata::NAME => self.recover_metadata(request).await?.to_bytes(),
            StopWaiting::NAME => {
                let StopWaiting(request) = StopWaiting::from_message(request)?;
                doubt::give_up(&self.joined.book, self.joined.me.broker, request).to_bytes()
            }
            method => {
                let node = self.node()?;
                let own = self.calls.iter().find(|(name, _)| *name == method).map(|(_, answer)| *answer);
                // Only brokers make the calls of features.
                if own.is_none() && request.client.is_none() {
                    node.feature_calls.answer(node.id, from.broker, request).await?
                } else {
                    let caller = forwarded_clients::caller(node, from.broker, &request)?;
                    let answer = own.ok_or_else(|| unsupported(node.id, method))?;
                    answer(node, &caller, request).await?
                }
            }
        };
        Ok(ForwardResponse { error: None, response })
    }

    fn relay(&self, client: ForwardedClient) -> Result<DuplexStream, Error> {
        self.pipes.get().ok_or_else(|| self.joined.starting())?.open(client)
    }

    async fn report(&self, _from: PeerIdentity, request: ReportRequest) -> Result<ReportResponse, Error> {
        let topics = request.topic_ids.iter().map(|id| TopicId::from_slice(id).ok_or_else(malformed));
        let topics = topics.collect::<Result<Vec<_>, Error>>()?;
        let probe_age_max = request.probe_age_ms_max.map(|age| std::time::Duration::from_millis(age.into()));
        let only = request.partition.map(flowstone_protocol::PartitionId::new);
        Ok(super::report::of_this_broker(self.node()?, &topics, only, probe_age_max).await)
    }

    async fn instruct(&self, _from: PeerIdentity, request: InstructRequest) -> Result<InstructResponse, Error> {
        let tp = TopicPartition::from_fields(&request.topic_id, request.partition).ok_or_else(malformed)?;
        match request.what {
            Some(instruct_request::What::TransferLeaderTo(to)) => {
                let to = (to != 0).then(|| ReplicaId::new(to));
                self.hand_over(tp, to).await?;
            }
            Some(instruct_request::What::RecoverAs(_)) | None => {
                return Err(Error::new(
                    ErrorCode::Unsupported,
                    format!(
                        "broker {} does not support this instruction; run the same version on all brokers",
                        self.joined.me.broker
                    ),
                ));
            }
        }
        Ok(InstructResponse { error: None })
    }

    async fn add_to_transaction(
        &self,
        _from: PeerIdentity,
        request: AddToTransactionRequest,
    ) -> Result<AddToTransactionResponse, Error> {
        Ok(answer_add(self.node()?, request).await)
    }

    async fn write_markers(
        &self,
        _from: PeerIdentity,
        request: WriteMarkersRequest,
    ) -> Result<WriteMarkersResponse, Error> {
        Ok(answer_markers(self.node()?, request).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::bootstrap::tests::{bootstrap_record, me};
    use flowstone_broker_net::peer::PeerBook;

    #[tokio::test]
    async fn hello_fails_while_cluster_identity_is_being_written() {
        let joined = JoinedCluster::new(me(2), Vec::new(), PeerBook::new());
        let service = PeerService::new(&joined);
        let hello = async || service.hello(joined.identity(), HelloRequest::default()).await;
        assert_eq!(hello().await.expect("it has no cluster yet").founding, None);
        joined.begin_persisting();
        let error = hello().await.expect_err("the identity is not durable yet");
        assert!(error.message.contains("ask again"), "{error}");
        let bootstrap_record = bootstrap_record(7, &[1, 2]);
        joined.publish_bootstrap_record(bootstrap_record.clone());
        assert_eq!(hello().await.expect("written down").founding, Some(bootstrap_record.to_message()));
    }
}
