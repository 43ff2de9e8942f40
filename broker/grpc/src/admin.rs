//! The service `flowstone.v1.Admin`: manages topics, partitions, brokers and the cluster's configuration.
//! [`flowstone_broker_node::admin`] has the functions behind the calls.

use std::sync::Arc;

use flowstone_broker_history::Recorder;
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::admin::{brokers, config, describe, health, partitions, topics};
use flowstone_broker_node::node::Node;
use flowstone_protocol::pb::admin_server::Admin;
use flowstone_protocol::{Error, pb};

/// Implements the gRPC service `flowstone.v1.Admin`.
#[derive(Clone, Debug)]
pub(crate) struct AdminService {
    node: Arc<Node>,
    history: Arc<Recorder>,
}

impl AdminService {
    pub(crate) fn new(node: Arc<Node>, history: Arc<Recorder>) -> Self {
        Self { node, history }
    }
}

/// Implements a gRPC service by forwarding each call to a function in `flowstone_broker_node::admin`. The implementing type must have a
/// field named `node`, which is passed to these functions. A further field, named after the function, is passed last.
macro_rules! admin_calls {
    ($service:ident for $type:ident: $($name:ident($request:ident) -> $response:ident = $call:path $(, $field:ident)?;)*) => {
        #[tonic::async_trait]
        impl $service for $type {
            $(async fn $name(
                &self,
                request: tonic::Request<pb::$request>,
            ) -> Result<tonic::Response<pb::$response>, tonic::Status> {
                let caller = super::caller(request.extensions());
                let request = request.into_inner();
                let (api, bytes) = (flowstone_broker_node::metrics::Api::Admin, prost::Message::encoded_len(&request));
                super::counted(&self.node, api, bytes, $call(&self.node, &caller, request $(, &self.$field)?)).await
            })*
        }
    };
}
pub(super) use admin_calls;

async fn read_history(
    _node: &Node,
    caller: &Caller,
    request: pb::ReadHistoryRequest,
    history: &Recorder,
) -> Result<pb::ReadHistoryResponse, Error> {
    history.read(caller, request)
}

admin_calls! {
    Admin for AdminService:
    create_topic(CreateTopicRequest) -> CreateTopicResponse = topics::create;
    list_topics(ListTopicsRequest) -> ListTopicsResponse = topics::list;
    describe_topic(DescribeTopicRequest) -> DescribeTopicResponse = topics::describe_named;
    list_partitions(ListPartitionsRequest) -> ListPartitionsResponse = describe::list_partitions;
    alter_topic(AlterTopicRequest) -> AlterTopicResponse = topics::alter;
    delete_topic(DeleteTopicRequest) -> DeleteTopicResponse = topics::delete;
    trim_partition(TrimPartitionRequest) -> TrimPartitionResponse = topics::trim;
    describe_cluster(DescribeClusterRequest) -> DescribeClusterResponse = brokers::describe;
    describe_cluster_config(DescribeClusterConfigRequest) -> DescribeClusterConfigResponse = config::describe;
    alter_cluster_config(AlterClusterConfigRequest) -> AlterClusterConfigResponse = config::alter;
    cluster_health(ClusterHealthRequest) -> ClusterHealthResponse = health::health;
    read_history(ReadHistoryRequest) -> ReadHistoryResponse = read_history, history;
    drain_broker(DrainBrokerRequest) -> DrainBrokerResponse = brokers::drain;
    decommission_broker(DecommissionBrokerRequest) -> DecommissionBrokerResponse = brokers::decommission;
    replace_broker(ReplaceBrokerRequest) -> ReplaceBrokerResponse = brokers::replace;
    move_partition(MovePartitionRequest) -> MovePartitionResponse = partitions::move_partition;
    cancel_move(CancelMoveRequest) -> CancelMoveResponse = partitions::cancel_move;
    list_moves(ListMovesRequest) -> ListMovesResponse = partitions::list_moves;
    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse = partitions::transfer_leader;
    rebalance(RebalanceRequest) -> RebalanceResponse = partitions::rebalance;
    recover_partition(RecoverPartitionRequest) -> RecoverPartitionResponse = partitions::recover_partition;
}
