//! Stores placed records once, however often this is repeated.
//!
//! Every attempt writes as the ticket's idempotent producer, and cuts the same batches with the same sequence numbers.
//! So a partition recognizes a batch that an earlier or a concurrent attempt has stored. A `Producer` cannot do this:
//! it cuts batches by time, and takes a new id after some errors.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::{Compression, HEADER_BYTES, RecordBatchBuilder, Sequence, Timestamp};
use tokio::time::Instant;

use super::place::Placed;
use super::ticket::{Fields, HOURS_MAX};
use super::{invalid, now_ms};
use crate::batch_writer::BatchWriter;
use crate::cluster::Cluster;
use crate::cluster::metadata::TopicInfo;
use crate::consumer::ConsumerRecord;
use crate::error::{ErrorCode, Result};
use crate::offsets::{OffsetSpec, list_offsets};
use crate::producer::Identity;

/// Returns the end of each partition that gets records. This also shows that all of them have a majority.
pub(super) async fn ends(
    cluster: &Arc<Cluster>,
    target: &TopicInfo,
    placed: &Placed<'_>,
) -> Result<BTreeMap<i32, i64>> {
    let queries: Vec<_> = placed.by_partition.keys().map(|it| (&*target.name, *it, OffsetSpec::End)).collect();
    Ok(list_offsets(cluster, &queries, true).await?.iter().map(|log| (log.partition, log.high_watermark)).collect())
}

/// Stores the records, one batch at a time. Returns how many of them were stored before the partitions had `ends`.
pub(super) async fn store(
    cluster: &Arc<Cluster>,
    target: &TopicInfo,
    ticket: &Fields,
    placed: &Placed<'_>,
    ends: &BTreeMap<i32, i64>,
) -> Result<u64> {
    let identity = Identity::from_pb(ticket.producer_id, ticket.producer_epoch)?;
    let all: usize = placed.by_partition.values().map(Vec::len).sum();
    let writer = BatchWriter::new(cluster);
    let (mut stored, mut stored_before) = (0, 0);
    for (&partition, records) in &placed.by_partition {
        let mut sequence = 0;
        while sequence < records.len() {
            let rest = &records[sequence..];
            let batch = &rest[..batch_length(rest, ticket.batch_bytes as usize)];
            let (bytes, deadline) = (encode(batch, identity, sequence)?, Instant::now() + cluster.request_timeout());
            let written = match writer.write(target, partition, bytes, deadline).await {
                // The partition has forgotten the offset of this duplicate.
                Err(error) if error.code() == ErrorCode::DuplicateSequence => Ok(None),
                written => written.map(|stored| Some(stored.base_offset)),
            };
            let offset = written.map_err(|error| {
                let how = match error.code() {
                    ErrorCode::ProducerExpired | ErrorCode::UnknownProducer | ErrorCode::OutOfOrderSequence => {
                        "the ticket is of no more use, so look in the target for the rest".to_owned()
                    }
                    _ => format!("send the same ticket again within {HOURS_MAX} hours, and none is stored twice"),
                };
                error.at(&target.name, partition).adding(&format!(
                    "at least {stored} of {all} records are stored: those for the partitions below {partition}, and \
                     the first {sequence} for that one; {how}"
                ))
            })?;
            if offset.is_none_or(|offset| offset < ends[&partition]) {
                stored_before += batch.len() as u64;
            }
            (stored, sequence) = (stored + batch.len(), sequence + batch.len());
        }
    }
    Ok(stored_before)
}

/// Returns how many of the first `records` fit into a batch; at least one. Tickets rely on this staying as it is.
fn batch_length(records: &[&ConsumerRecord], bytes_max: usize) -> usize {
    let mut bytes = HEADER_BYTES;
    let fitting = records.iter().take_while(|record| {
        bytes += RecordBatchBuilder::record_bytes_max(record.key_bytes(), record.value_bytes(), headers(record));
        bytes <= bytes_max
    });
    fitting.count().max(1)
}

fn encode(records: &[&ConsumerRecord], identity: Identity, sequence: usize) -> Result<Bytes> {
    let sequence = Sequence::new(sequence as i32);
    let mut builder =
        RecordBatchBuilder::new(Compression::None).producer(identity.producer_id, identity.epoch, sequence);
    let now = Timestamp::new(now_ms());
    for record in records {
        let appended = builder.append(now, record.key_bytes(), record.value_bytes(), headers(record));
        appended.map_err(|error| invalid(format!("a record cannot be encoded: {error}")))?;
    }
    Ok(builder.build())
}

/// Returns the size of a batch that has only this record.
pub(super) fn size_alone(record: &ConsumerRecord) -> usize {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    let appended = builder.append(Timestamp::new(0), record.key_bytes(), record.value_bytes(), headers(record));
    appended.map_or(usize::MAX, |()| builder.estimated_bytes())
}

fn headers(record: &ConsumerRecord) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> + Clone {
    record.headers.iter().map(|(key, value)| (&key[..], value.as_deref()))
}
