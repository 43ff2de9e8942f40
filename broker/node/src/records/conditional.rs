//! The steps that a conditional append shares with a plain write. The key index evaluates the condition between them,
//! and passes the batch to the replica.

use std::time::Instant;

use bytes::Bytes;
use flowstone_parcels::Reason;
use flowstone_protocol::{BatchHeader, Error};
use futures::future::BoxFuture;

use super::batch_rules::{Rules, check_aside, check_schemas};
use crate::access::Caller;
use crate::node::Node;
use crate::partitions::open::OpenPartition;

/// Checks the free disk space, the batch, its schemas and the partition of its key. Returns the batch with the topic's
/// compression and timestamps. The caller must have checked the client's permissions.
pub fn check_append<'a>(
    node: &'a Node,
    caller: &'a Caller,
    partition: &'a OpenPartition,
    batch: Bytes,
) -> BoxFuture<'a, Result<(Bytes, BatchHeader), Error>> {
    Box::pin(async move {
        node.disk_space.check()?;
        node.limits.overrides.spaces().check_takes_records(&partition.topic)?;
        // The replica would refuse the batch too, but only if its condition holds. A frozen topic is left to the
        // replica: it may have stored this batch before, and a resent append must learn that.
        node.check_no_mirror(partition.tp).await?;
        let rules = Rules::new(node, partition, Instant::now());
        let valid = match rules.check_inline(&batch) {
            Some(valid) => valid?,
            None => check_aside(node, move || rules.check(batch)).await?.map_err(|refused| refused.error)?,
        };
        if let Some(validation) = valid.unchecked {
            let checked = check_schemas(node, caller, partition, *validation, valid.batch.clone(), Instant::now());
            checked.await.map_err(|refused| refused.error)?;
        }
        // The longer an append is under way, the more likely its condition fails.
        if valid.uses_parcels {
            node.count_direct(partition.tp.topic, Reason::Exempt.name(), valid.batch.len());
        }
        Ok((valid.batch, valid.header))
    })
}

/// Adds a stored batch to the counters of its topic.
pub fn count_append(node: &Node, partition: &OpenPartition, header: &BatchHeader) {
    node.counters(partition).count_written(header.total_bytes(), header.data_records());
}
