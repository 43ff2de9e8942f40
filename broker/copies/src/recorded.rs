//! The calls that erase keys. Each tells the archive before it answers, so that a restore right after it has the erasure.
//! Each also marks the deleted topics that it does not reach.

use std::time::Duration;

use flowstone_broker_keys::erasure;
use flowstone_broker_node::access::{Caller, Operation};
use flowstone_broker_node::partitions::open::LocalReplica;
use flowstone_broker_node::routing::find;
use flowstone_protocol::{Error, TopicPartition, pb};

use crate::{Answer, Copies};

/// Time for which an erasure waits for the archive.
const RECORD_WITHIN: Duration = Duration::from_secs(1);

pub fn erase_key<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::EraseKeyRequest,
) -> Answer<'a, pb::EraseKeyResponse> {
    let tp = TopicPartition::from_fields(&request.topic_id, request.partition).filter(|_| !request.validate_only);
    Box::pin(copies.recorded(caller, tp, erasure::erase(&copies.keys, caller, request)))
}

pub fn erase_keys<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::EraseKeysRequest,
) -> Answer<'a, pb::EraseKeysResponse> {
    let tp = TopicPartition::from_fields(&request.topic_id, request.partition).filter(|_| !request.validate_only);
    Box::pin(copies.recorded(caller, tp, erasure::erase_all(&copies.keys, caller, request)))
}

impl Copies {
    /// `tp` is `None` if the call changes nothing.
    async fn recorded<T>(
        &self,
        caller: &Caller,
        tp: Option<TopicPartition>,
        erasure: Answer<'_, T>,
    ) -> Result<T, Error> {
        if let Some(tp) = tp {
            let partition = find(&self.node, caller, Operation::Delete, tp)?;
            self.mark_kin_of(&partition.topic).await?;
        }
        let response = erasure.await?;
        if let Some(LocalReplica::Open(partition)) = tp.and_then(|tp| self.node.replicas.get(tp)) {
            // After a failure the archive's task tries again, and the status of the archive stays pending.
            drop(tokio::time::timeout(RECORD_WITHIN, self.archive.record_erasures(&partition)).await);
        }
        Ok(response)
    }
}
