//! `DescribeLogDirs`: describes this broker's only data directory, and the replicas in it.

use flowstone_coordination::metadata::table::METADATA_PARTITION;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse, DescribeLogDirsResult,
    DescribeLogDirsTopic,
};

use super::items::by_topic;
use super::lookup;
use crate::admin::replica_sizes::replica_sizes;
use crate::kafka::call::Call;
use crate::node::Node;

pub(super) async fn describe_log_dirs(call: &Call, request: DescribeLogDirsRequest) -> DescribeLogDirsResponse {
    let node = &call.node;
    let wanted = request.topics.map(|topics| {
        lookup::partitions(call, topics.iter().map(|asked| (&*asked.topic, asked.partitions.as_slice())))
    });
    let sizes = match replica_sizes(node, &call.caller, wanted).await {
        Ok(sizes) => sizes,
        Err(error) => return DescribeLogDirsResponse { error_code: call.code(&error), ..Default::default() },
    };
    let rows = sizes.into_iter().filter(|replica| replica.tp != METADATA_PARTITION).map(|replica| {
        let row = DescribeLogDirsPartition {
            partition_index: replica.tp.partition.get(),
            partition_size: replica.bytes.cast_signed(),
            offset_lag: replica.lag,
            is_future_key: false,
        };
        ((&*replica.topic).into(), row)
    });
    let (total_bytes, usable_bytes) = match node.disk_space.total_bytes() {
        // The disk space was not measured yet.
        0 => (-1, -1),
        total => (total.cast_signed(), node.disk_space.free_bytes().cast_signed()),
    };
    let directory = DescribeLogDirsResult {
        error_code: ErrorCode::NONE,
        log_dir: log_dir(node).into(),
        topics: by_topic(rows).map(|(name, partitions)| DescribeLogDirsTopic { name, partitions }).collect(),
        total_bytes,
        usable_bytes,
        is_cordoned: node.table.with(|table| table.broker(node.id).is_some_and(|broker| broker.draining)),
    };
    DescribeLogDirsResponse { results: vec![directory], ..Default::default() }
}

/// Returns the absolute path of the data directory.
pub(super) fn log_dir(node: &Node) -> String {
    let path = &node.config.node.data_dir;
    std::path::absolute(path).as_ref().unwrap_or(path).display().to_string()
}
