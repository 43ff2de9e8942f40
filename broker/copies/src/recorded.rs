//! The calls that erase keys, with what each does for the topic's copies:
//!
//! 1. It marks the deleted topics that it does not reach.
//! 2. It erases.
//! 3. It tells the archive, so that a restore right after the answer has the erasure.
//! 4. It leaves an order for the mirrors.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flowstone_archive::erasures::history;
use flowstone_broker_keys::erasure;
use flowstone_broker_node::access::{Caller, Operation};
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_broker_node::routing::{find, parse_tp};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{Error, RaftIndex, Timestamp, TopicId, TopicPartition, pb};
use flowstone_storage::KeyHash;

use crate::kinship::{MirrorCopy, mirrors};
use crate::orders::new_order;
use crate::{Answer, Copies, id_bytes};

/// Time for which an erasure waits for the archive.
const RECORD_WITHIN: Duration = Duration::from_secs(1);

pub fn erase_key<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::EraseKeyRequest,
) -> Answer<'a, pb::EraseKeyResponse> {
    if request.validate_only {
        return erasure::erase(&copies.keys, caller, request);
    }
    Box::pin(async move {
        let start = copies.prepare(caller, parse_tp(&request.topic_id, request.partition)?).await?;
        let hashes = BTreeSet::from([KeyHash::of(&request.key)]);

        let response = erasure::erase(&copies.keys, caller, request).await?;
        copies.tell_copies(&start, &hashes).await?;
        Ok(response)
    })
}

pub fn erase_keys<'a>(
    copies: &'a Copies,
    caller: &'a Caller,
    request: pb::EraseKeysRequest,
) -> Answer<'a, pb::EraseKeysResponse> {
    if request.validate_only {
        return erasure::erase_all(&copies.keys, caller, request);
    }
    Box::pin(async move {
        let start = copies.prepare(caller, parse_tp(&request.topic_id, request.partition)?).await?;
        let asked: Vec<KeyHash> = request.keys.iter().map(|wanted| KeyHash::of(&wanted.key)).collect();

        let response = erasure::erase_all(&copies.keys, caller, request).await?;
        let accepted = asked.into_iter().zip(&response.keys).filter(|(_, answer)| answer.error.is_none());
        let hashes: BTreeSet<KeyHash> = accepted.map(|(hash, _)| hash).collect();
        copies.tell_copies(&start, &hashes).await?;
        Ok(response)
    })
}

/// A partition just before an erasure.
struct Start {
    partition: Arc<OpenPartition>,
    at: Timestamp,
    /// Index of the latest step of any earlier erasure.
    last_index: RaftIndex,
}

impl Start {
    /// Returns how far the partition has erased `hashes` by now.
    fn bound(&self, hashes: &BTreeSet<KeyHash>) -> pb::ErasureBound {
        let replica = &self.partition.replica;
        let erasures = replica.erasures();
        let mut bound = pb::ErasureBound {
            partition: self.partition.tp.partition.get(),
            history: history(replica.status().term),
            ..Default::default()
        };

        for erasure in hashes.iter().filter_map(|hash| erasures.of(*hash)) {
            bound.index = bound.index.max(erasure.index.get());
            if erasure.end.get() > bound.end {
                let has_new_tombstone = erasure.index > self.last_index && erasure.tombstone_until.is_some();
                bound.end = erasure.end.get();
                bound.tombstone_from_ms = has_new_tombstone.then_some(self.at.get());
            }
        }
        bound
    }
}

impl Copies {
    async fn prepare(&self, caller: &Caller, tp: TopicPartition) -> Result<Start, Error> {
        let partition = find(&self.node, caller, Operation::Delete, tp)?;
        self.mark_kin_of(&partition.topic).await?;

        // The order will need a controller. Without one, each repeated call would only add tombstones.
        if self.node.table.with(|table| !ordered_mirrors(table, tp.topic).is_empty()) {
            self.node.control.caught_up().await?;
        }

        let last_index = partition.replica.erasures().last_index();
        Ok(Start { partition, at: self.node.clock.stamp(), last_index })
    }

    async fn tell_copies(&self, start: &Start, hashes: &BTreeSet<KeyHash>) -> Result<(), Error> {
        // After a failure the archive's task tries again, and the status of the archive stays pending.
        drop(tokio::time::timeout(RECORD_WITHIN, self.archive.record_erasures(&start.partition)).await);

        let topic = start.partition.tp.topic;
        let order = self.node.table.with(|table| {
            let mirrors = ordered_mirrors(table, topic);
            (!mirrors.is_empty() && !hashes.is_empty()).then(|| new_order(&mirrors, hashes))
        });
        let Some(order) = order else { return Ok(()) };
        self.place(pb::ErasureOrder { topic_id: id_bytes(topic), bounds: vec![start.bound(hashes)], ..order }).await
    }
}

/// Returns the mirrors for which an erasure in `topic` leaves an order.
fn ordered_mirrors(table: &MetadataTable, topic: TopicId) -> Vec<MirrorCopy<'_>> {
    table.topic(topic).map_or_else(Vec::new, |topic| mirrors(table, topic))
}
