//! Asks the cluster for the offsets of partitions, and reads small compacted ones whole.

use std::collections::BTreeMap;

use flowstone_client::{Client, OffsetSpec, StopAt};

use crate::engine::{Extent, OwnedRecord};
use crate::error::Result;

/// Returns the extents of partitions, in their order. With `is_exact`, each leader first confirms that it still leads.
pub(crate) async fn extents(client: &Client, partitions: &[(String, i32)], is_exact: bool) -> Result<Vec<Extent>> {
    let queries: Vec<_> = partitions.iter().map(|(topic, partition)| (&**topic, *partition, OffsetSpec::End)).collect();
    let found = match is_exact {
        true => client.admin().list_offsets_linearizable(&queries).await?,
        false => client.admin().list_offsets(&queries).await?,
    };
    let extent = |info: flowstone_client::OffsetInfo| Extent {
        start: info.log_start,
        stable_end: info.last_stable_offset,
        end: info.high_watermark,
    };
    Ok(found.into_iter().map(extent).collect())
}

/// Returns the newest committed record of each key that was written to a partition before this call. It waits for the
/// transactions that are open there now.
pub(crate) async fn newest_records(client: &Client, topic: &str, partition: i32) -> Result<Vec<OwnedRecord>> {
    let end = extents(client, &[(topic.to_owned(), partition)], true).await?.first().map_or(0, |extent| extent.end);
    let consumer = client.consumer().partition(topic, partition).stop_at(StopAt::Offset(end)).prefetch_bytes(1 << 20);
    let (mut consumer, mut newest) = (consumer.leader_checks(true).build().await?, BTreeMap::new());
    while let Some(batch) = consumer.next_batch().await {
        let batch = batch?;
        let of_batch: BTreeMap<_, _> = batch.iter().map(|record| (record.key_bytes(), record)).collect();
        newest.extend(of_batch.into_iter().map(|(key, record)| (key.map(<[u8]>::to_vec), OwnedRecord::from(record))));
    }
    Ok(newest.into_values().collect())
}
