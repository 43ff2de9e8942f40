//! Deletes the values that a key has outside its own partition, after an append has deleted the key there.

use std::time::Instant;

use super::calls::Target;
use super::reads::{HistoryPage, page};
use crate::error::{Error, ErrorCode, Result};
use crate::producer::ProducerBuilder;
use crate::record::Record;
use crate::strays::Strays;

/// Sends a tombstone to each other partition that has a value of `key`.
pub(super) async fn delete(target: &Target, key: &bytes::Bytes) -> Result<()> {
    send_tombstones(target, key).await.map_err(|error| {
        let message = format!(
            "the key is deleted in its own partition, but may still have values in others ({error}); delete those with \
             a tombstone from `flowstone produce`"
        );
        Error::new(ErrorCode::TimedOut, message).caused_by(error)
    })
}

async fn send_tombstones(target: &Target, key: &bytes::Bytes) -> Result<()> {
    let (cluster, topic) = (&target.cluster, target.cluster.topic(&target.topic).await?);
    if target.is_own_partition_only || topic.partition_count() < 2 {
        return Ok(());
    }
    // The indexes know whether there are any, which spares nearly all deletions the search.
    if page(target, key, HistoryPage::new().newest_first(true).limit(1)).await?.doubt().is_none() {
        return Ok(());
    }
    let partitions = Strays::default().partitions_of(cluster, &topic, key, Instant::now()).await?;
    let producer = ProducerBuilder::new(cluster.clone()).delivery_timeout(target.timeout).build().await?;
    for partition in partitions {
        producer.send(Record::to(&target.topic).key(key).partition(partition)).await?;
    }
    producer.close(target.timeout).await
}
