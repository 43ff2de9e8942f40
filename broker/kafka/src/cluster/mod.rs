//! APIs that tell clients which brokers the cluster has, and who leads the partitions.

mod allowed_operations;
mod auto_creation;
mod describe_cluster;
mod endpoints;
mod metadata;
mod quorum;
mod topic_partitions;
mod view;

pub(super) use allowed_operations::allowed_operations;
pub(super) use endpoints::{Endpoint, current_leader, endpoint};

handlers! {
    DescribeCluster => describe_cluster::describe_cluster,
    DescribeQuorum(no_throttle_time) => quorum::describe_quorum,
    DescribeTopicPartitions => topic_partitions::describe_topic_partitions,
    Metadata => metadata::metadata,
}
