//! Adds tombstones for deleted keys to a fetch, at the offsets that the source's compaction has freed.
//!
//! All offsets of a mirror belong to its source. But each missed deletion has left one offset without a record.

use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_protocol::batch::{split_batches, stamped_prefix};
use flowstone_protocol::record::cleaning::{Cleaned, Horizon, clean, empty_batch};
use flowstone_protocol::{BatchError, Compression, LeaderEpoch, Offset, Record, RecordBatchBuilder, Timestamp};

use crate::batches::{DECOMPRESSED_BYTES_MAX, Decoded};
use crate::source::Fetched;

/// Size of the keys at which a batch of tombstones is full.
const KEYS_BYTES_MAX: usize = 64 << 10;
/// Maximum number of offsets in a batch that is rebuilt with tombstones. A wider batch is copied as it is.
const REWRITTEN_OFFSETS_MAX: i64 = 1 << 20;

/// Returns the fetch from the offset `from`, whose records are `decoded`, with a tombstone of the time `now` at each
/// free offset. Removes the keys from `deleted` that get one, or that the source has written again.
pub(crate) fn with_tombstones(
    fetched: &Fetched,
    (from, decoded): (Offset, &Decoded),
    deleted: &mut BTreeMap<Bytes, Offset>,
    now: Timestamp,
) -> Result<Fetched, BatchError> {
    for key in decoded.records.iter().filter_map(|record| record.key.as_ref()) {
        deleted.remove(key);
    }
    let mut filler = Filler { deleted, now, batches: Vec::new(), end: from };
    let batches = split_batches(fetched.records.clone()).flatten().filter(|(header, _)| header.takes_offsets());
    for (header, batch) in batches.take_while(|(header, _)| header.next_offset() <= decoded.next) {
        let base = header.base_offset;
        let next = header.next_offset();
        let epoch = header.leader_epoch;
        let first = decoded.records.partition_point(|record| record.offset < base);
        let records = &decoded.records[first..decoded.records.partition_point(|record| record.offset < next)];
        let has_space = (records.len() as i64) < header.offsets() && header.offsets() <= REWRITTEN_OFFSETS_MAX;
        filler.fill(if header.is_gap() { next } else { base }, epoch)?;
        if header.is_gap() && filler.end > base {
            if filler.end < next {
                filler.batches.extend_from_slice(&empty_batch(filler.end, next, epoch));
            }
        } else if has_space && !records.is_empty() && !filler.deleted.is_empty() {
            filler.rewrite(base.max(from), next, records, epoch)?;
        } else {
            filler.batches.extend_from_slice(&batch);
        }
        filler.end = filler.end.max(next);
    }
    Ok(Fetched { records: filler.batches.into(), ..fetched.clone() })
}

struct Filler<'a> {
    deleted: &'a mut BTreeMap<Bytes, Offset>,
    now: Timestamp,
    batches: Vec<u8>,
    /// The offset after `batches`.
    end: Offset,
}

impl Filler<'_> {
    /// Adds batches of tombstones, up to the offset `to` at most.
    fn fill(&mut self, to: Offset, epoch: LeaderEpoch) -> Result<(), BatchError> {
        while self.end < to && !self.deleted.is_empty() {
            let mut builder = RecordBatchBuilder::new(Compression::None);
            let base = self.end;
            while self.end < to
                && builder.estimated_bytes() < KEYS_BYTES_MAX
                && let Some((key, _)) = self.deleted.pop_first()
            {
                builder.append(self.now, Some(&key), None, [])?;
                self.end = self.end.next();
            }
            self.batches.extend(stamped(&builder.build(), base, epoch));
        }
        Ok(())
    }

    /// Adds one batch that has `records` and tombstones between them. A mirror must not end inside a source's batch.
    fn rewrite(
        &mut self,
        base: Offset,
        next: Offset,
        records: &[Record],
        epoch: LeaderEpoch,
    ) -> Result<(), BatchError> {
        let mut builder = RecordBatchBuilder::new(Compression::Lz4);
        let mut records = records.iter().peekable();
        let mut is_kept = Vec::new();
        for offset in (base.get()..next.get()).map(Offset::new) {
            if let Some(record) = records.next_if(|record| record.offset == offset) {
                let headers = record.headers.iter().map(|(key, value)| (&key[..], value.as_deref()));
                builder.append(record.timestamp, record.key.as_deref(), record.value.as_deref(), headers)?;
                is_kept.push(true);
            } else {
                let key = self.deleted.pop_first().map(|(key, _)| key);
                builder.append(self.now, key.as_deref(), None, [])?;
                is_kept.push(key.is_some());
            }
        }
        let batch = Bytes::from(stamped(&builder.build(), base, epoch));
        let mut is_kept = is_kept.into_iter();
        let cleaned = clean(&batch, DECOMPRESSED_BYTES_MAX, Horizon::Untouched, |_| is_kept.next() == Some(true))?;
        self.batches.extend_from_slice(if let Cleaned::Changed(thinned) = &cleaned { thinned } else { &batch });
        Ok(())
    }
}

fn stamped(batch: &[u8], base: Offset, epoch: LeaderEpoch) -> Vec<u8> {
    let prefix = stamped_prefix(batch, base, epoch);
    [&prefix[..], &batch[prefix.len()..]].concat()
}
