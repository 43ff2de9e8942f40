//! The service `flowstone.v1.Admin` of a broker that has not joined its cluster yet. It answers only
//! `RecoverPartition`. If the metadata log has lost a majority of its replicas, the broker cannot join until that call
//! has recovered the log.

use std::sync::Arc;

use flowstone_broker_node::access::{Access, Caller};
use flowstone_broker_node::cluster::joined_cluster::JoinedCluster;
use flowstone_broker_node::cluster::recovery;
use flowstone_broker_node::readiness::Readiness;
use flowstone_coordination::metadata::table::METADATA_TOPIC;
use flowstone_protocol::pb::admin_server::Admin;
use flowstone_protocol::{Error, ErrorCode, pb};
use tonic::{Request, Response, Status};

use super::caller;

/// HTTP path of `RecoverPartition`, the only admin call that a broker answers before it has joined its cluster.
pub(crate) const RECOVER_PATH: &str = "/flowstone.v1.Admin/RecoverPartition";

/// Implements `flowstone.v1.Admin` until the broker has joined its cluster.
#[derive(Clone, Debug)]
pub(crate) struct EarlyAdmin {
    joined: Arc<JoinedCluster>,
    readiness: Readiness,
    access: Arc<Access>,
}

impl EarlyAdmin {
    pub(crate) fn new(joined: Arc<JoinedCluster>, readiness: Readiness, access: Arc<Access>) -> Self {
        Self { joined, readiness, access }
    }

    async fn recover(
        &self,
        caller: &Caller,
        request: pb::RecoverPartitionRequest,
    ) -> Result<pb::RecoverPartitionResponse, Error> {
        if request.topic != METADATA_TOPIC {
            return Err(starting(&self.readiness));
        }
        let control = self.joined.control()?;
        // Without a majority, the rules in this broker's own replica are the newest that it can get.
        self.access.refresh(&control.table);
        recovery::handle_request(&control, caller, request).await
    }
}

/// Returns the error for calls that arrive before this broker has joined its cluster.
pub(crate) fn starting(readiness: &Readiness) -> Error {
    Error::new(
        ErrorCode::LeaderNotReady,
        format!(
            "this broker is starting ({}); try again in a moment, or try another broker",
            readiness.held().join("; ")
        ),
    )
}

macro_rules! not_yet {
    ($($name:ident($request:ident) -> $response:ident;)*) => {
        #[tonic::async_trait]
        impl Admin for EarlyAdmin {
            async fn recover_partition(
                &self,
                request: Request<pb::RecoverPartitionRequest>,
            ) -> Result<Response<pb::RecoverPartitionResponse>, Status> {
                self.recover(&caller(request.extensions()), request.into_inner()).await.map(Response::new).map_err(|error| error.to_status())
            }

            $(async fn $name(&self, _request: Request<pb::$request>) -> Result<Response<pb::$response>, Status> {
                Err(starting(&self.readiness).to_status())
            })*
        }
    };
}

not_yet! {
    create_topic(CreateTopicRequest) -> CreateTopicResponse;
    list_topics(ListTopicsRequest) -> ListTopicsResponse;
    describe_topic(DescribeTopicRequest) -> DescribeTopicResponse;
    alter_topic(AlterTopicRequest) -> AlterTopicResponse;
    delete_topic(DeleteTopicRequest) -> DeleteTopicResponse;
    trim_partition(TrimPartitionRequest) -> TrimPartitionResponse;
    describe_cluster(DescribeClusterRequest) -> DescribeClusterResponse;
    describe_cluster_config(DescribeClusterConfigRequest) -> DescribeClusterConfigResponse;
    alter_cluster_config(AlterClusterConfigRequest) -> AlterClusterConfigResponse;
    cluster_health(ClusterHealthRequest) -> ClusterHealthResponse;
    drain_broker(DrainBrokerRequest) -> DrainBrokerResponse;
    decommission_broker(DecommissionBrokerRequest) -> DecommissionBrokerResponse;
    replace_broker(ReplaceBrokerRequest) -> ReplaceBrokerResponse;
    move_partition(MovePartitionRequest) -> MovePartitionResponse;
    cancel_move(CancelMoveRequest) -> CancelMoveResponse;
    list_moves(ListMovesRequest) -> ListMovesResponse;
    transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse;
    list_partitions(ListPartitionsRequest) -> ListPartitionsResponse;
    read_history(ReadHistoryRequest) -> ReadHistoryResponse;
    rebalance(RebalanceRequest) -> RebalanceResponse;
}
