//! Reads the selected records into memory, in the order in which they are sent.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::invalid;
use super::ticket::Span;
use crate::cluster::Cluster;
use crate::consumer::{ConsumerRecord, RecordRef};
use crate::error::Result;
use crate::scan::{Scan, detached};

const RECORDS_MAX: usize = 100_000;
const MIB_MAX: usize = 64;
/// What a header counts against the limit apart from its bytes, since an empty one takes memory too.
const HEADER_BYTES: usize = 64;

/// Says whether a record is to be sent.
pub(super) type Selects<'a> = dyn FnMut(RecordRef<'_>) -> bool + Send + 'a;

/// Returns the selected records. Those of one partition keep their order, and partitions are merged by time.
pub(super) async fn read(
    cluster: &Arc<Cluster>,
    topic: &str,
    spans: &[Span],
    selects: &mut Selects<'_>,
) -> Result<Vec<ConsumerRecord>> {
    let is_too_much = |records: usize, bytes: usize| records > RECORDS_MAX || bytes > MIB_MAX << 20;
    let (mut scan, mut found, mut bytes) = (Scan::new(cluster)?, Vec::new(), 0);
    for span in spans {
        // The newest timestamp so far. Sorting by it keeps a late record in its place.
        let mut time = i64::MIN;
        let mut keep = |record: RecordRef<'_>| {
            // A copy of an erasure's tombstone would lose its mark, and keep the erased key for good.
            if !record.is_erasure() && selects(record) {
                let record = detached(record);
                bytes += size(&record) + HEADER_BYTES * record.headers.len();
                time = time.max(record.timestamp);
                found.push((time, record));
            }
            if is_too_much(found.len(), bytes) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        scan.read(topic, span.partition, span.start..span.end, &mut keep).await?;
        if is_too_much(found.len(), bytes) {
            return Err(invalid(format!(
                "more than {RECORDS_MAX} records or {MIB_MAX} MiB are selected; send them in parts, by range or partition"
            )));
        }
    }
    found.sort_by_key(|(time, _)| *time);
    Ok(found.into_iter().map(|(_, record)| record).collect())
}

/// Returns the spans from the first to the last of these records in each partition.
pub(super) fn narrowest_spans(records: &[ConsumerRecord]) -> Vec<Span> {
    let mut spans = BTreeMap::new();
    for &ConsumerRecord { partition, offset, .. } in records {
        spans.entry(partition).or_insert(Span { partition, start: offset, end: offset }).end = offset + 1;
    }
    spans.into_values().collect()
}

/// Returns the size of a record's key, value and headers.
pub(super) fn size(record: &ConsumerRecord) -> usize {
    let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let headers: usize = record.headers.iter().map(|(key, value)| key.len() + length(value.as_deref())).sum();
    length(record.key_bytes()) + length(record.value_bytes()) + headers
}
