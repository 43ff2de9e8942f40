//! The service `flowstone.v1.Admin`: manages topics, partitions, brokers and the cluster's configuration.
//! [`flowstone_broker_node::admin`] has the functions behind the calls.

use flowstone_broker_history::Recorder;
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::admin::{
    brokers, config, deleted, describe, health, lost_ranges, move_list, mutations, partitions, topics, undelete,
    upgrade,
};
use flowstone_broker_node::cluster::doubt;
use flowstone_broker_node::metrics::Api;
use flowstone_protocol::{Error, pb};

use crate::calls::{Call, unary_calls};

pub(crate) const CALLS: &[Call] = unary_calls! {
    Api::Admin, node:
    CreateTopicRequest => mutations::create,
    ListTopicsRequest => topics::list,
    DescribeTopicRequest => topics::describe_named,
    ListPartitionsRequest => describe::list_partitions,
    AlterTopicRequest => mutations::alter,
    DeleteTopicRequest => mutations::delete,
    ListDeletedTopicsRequest => deleted::list,
    UndeleteTopicRequest => undelete::undelete,
    PurgeTopicRequest => deleted::purge,
    TrimPartitionRequest => topics::trim,
    AcknowledgeLossRequest => lost_ranges::acknowledge,
    DescribeClusterRequest => brokers::describe,
    DescribeClusterConfigRequest => config::describe,
    AlterClusterConfigRequest => config::alter,
    ClusterHealthRequest => health::health,
    DescribeUpgradeRequest => upgrade::describe,
    HoldUpgradeRequest => upgrade::hold,
    FinishUpgradeRequest => upgrade::finish,
    DrainBrokerRequest => brokers::drain,
    DecommissionBrokerRequest => brokers::decommission,
    ReplaceBrokerRequest => brokers::replace,
    MovePartitionRequest => partitions::move_partition,
    CancelMoveRequest => partitions::cancel_move,
    ListMovesRequest => move_list::list_moves,
    TransferLeaderRequest => partitions::transfer_leader,
    RebalanceRequest => partitions::rebalance,
    RecoverPartitionRequest => partitions::recover_partition,
    StopWaitingRequest => doubt::stop_waiting_at,
};

pub(crate) const HISTORY_CALLS: &[Call] = unary_calls! {
    Api::Admin, history:
    ReadHistoryRequest => read_history,
};

async fn read_history(
    history: &Recorder,
    caller: &Caller,
    request: pb::ReadHistoryRequest,
) -> Result<pb::ReadHistoryResponse, Error> {
    history.read(caller, request)
}
