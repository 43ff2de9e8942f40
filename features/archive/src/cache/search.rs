//! Finds offloaded records by time, or by counting back. The catalog selects an object, and its index a block.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::record::records;
use flowstone_protocol::{BatchError, BatchHeader, Error, Offset, Timestamp};
use flowstone_storage::{ArchivedObject, Catalog, DECOMPRESSED_BYTES_MAX, FoundRecord, Settled};

use super::Cache;
use crate::env::blocking;
use crate::object::Index;
use crate::read::malformed;

/// Number of blocks before the local start in which a count looks for aborted records. Earlier ones count as records.
const ABORTED_BLOCKS_MAX: usize = 16;

/// The part of a partition that only the archive has.
#[derive(Clone, Debug)]
pub struct Offloaded {
    /// The partition's catalog.
    pub catalog: Catalog,
    /// From the log start to the local start.
    pub offsets: Range<Offset>,
}

impl Offloaded {
    fn objects(&self) -> &[ArchivedObject] {
        let objects = self.catalog.objects_from(self.offsets.start);
        &objects[..objects.partition_point(|object| object.name.first < self.offsets.end)]
    }
}

impl Cache {
    /// Finds the first offloaded record whose timestamp is at least `timestamp`.
    pub async fn find_timestamp(&self, part: &Offloaded, timestamp: Timestamp) -> Result<Option<FoundRecord>, Error> {
        for object in part.objects().iter().filter(|object| object.max_timestamp >= timestamp) {
            let (index, from) = (self.index(object).await?, part.offsets.start);
            // The first block has the record, unless that is below the log start.
            let first = index.blocks.partition_point(|block| block.max_timestamp < timestamp).max(index.block_of(from));
            for number in first..index.blocks.len() {
                let found = self.search(object, &index, number, move |block| first_reaching(block, from, timestamp));
                if let Some(found) = found.await? {
                    return Ok(Some(found).filter(|found| found.offset < part.offsets.end));
                }
            }
        }
        Ok(None)
    }

    /// Finds the first offloaded record with the highest timestamp, if that is at least `at_least`. The result may be
    /// a local record of the last object.
    pub async fn find_max_timestamp(
        &self,
        part: &Offloaded,
        at_least: Timestamp,
    ) -> Result<Option<FoundRecord>, Error> {
        let (mut best, from) = (None::<FoundRecord>, part.offsets.start);
        let rank = |timestamp, offset| (timestamp, Reverse(offset));
        // Only in the first object can the highest timestamp be that of a deleted record.
        let (first, others) = part.objects().split_at(part.objects().len().min(1));
        let highest = others.iter().max_by_key(|object| rank(object.max_timestamp, object.name.first));
        for object in highest.into_iter().chain(first) {
            if object.max_timestamp < best.map_or(at_least, |best| best.timestamp) {
                continue;
            }
            let index = self.index(object).await?;
            let top = index.blocks.partition_point(|block| block.max_timestamp < object.max_timestamp);
            for number in top.max(index.block_of(from))..index.blocks.len() {
                let found = self.search(object, &index, number, move |block| latest(block, from)).await?;
                let candidates = best.into_iter().chain(found.filter(|found| found.timestamp >= at_least));
                best = candidates.max_by_key(|record| rank(record.timestamp, record.offset));
                if found.is_some_and(|found| found.timestamp == object.max_timestamp) {
                    break;
                }
            }
        }
        Ok(best)
    }

    /// Returns the offset of the `n`th record before the local start, or the log start if there are fewer. `n` is at
    /// least 1. Control records do not count, and with `settled` aborted ones do not either.
    pub async fn find_from_end(&self, part: &Offloaded, mut n: u64, settled: Option<Settled>) -> Result<Offset, Error> {
        let Range { start, end } = part.offsets;
        let mut blocks_to_read = if settled.is_some() { ABORTED_BLOCKS_MAX } else { 0 };
        let settled = Arc::new(settled);
        for object in part.objects().iter().rev() {
            if object.end <= end && object.records < n && (blocks_to_read == 0 || object.records == 0) {
                n -= object.records;
                continue;
            }
            let index = self.index(object).await?;
            for number in (index.block_of(start)..=index.block_of(end.plus(-1))).rev() {
                let before = number.checked_sub(1).map_or(0, |before| index.blocks[before].records);
                let records = index.blocks[number].records - before;
                if index.offsets(number).end <= end && records < n && blocks_to_read == 0 {
                    n -= records;
                    continue;
                }
                blocks_to_read = blocks_to_read.saturating_sub(1);
                let settled = Arc::clone(&settled);
                let count = move |block| count_back(block, end, n, Option::as_ref(&settled));
                match self.search(object, &index, number, count).await? {
                    Counted::Found(offset) => return Ok(offset.max(start)),
                    Counted::Missing(records) => n = records,
                }
            }
        }
        Ok(start)
    }

    async fn index(&self, object: &ArchivedObject) -> Result<Arc<Index>, Error> {
        loop {
            match self.with_table(|table, now| table.index(object, now)) {
                Ok(index) => return Ok(index),
                Err(miss) => self.after(miss, object)?.await,
            }
        }
    }

    /// Loads a block, and runs `search` on it, on a thread that may compute.
    async fn search<T: Send + 'static>(
        &self,
        object: &ArchivedObject,
        index: &Index,
        number: usize,
        search: impl FnOnce(Bytes) -> Result<T, BatchError> + Send + 'static,
    ) -> Result<T, Error> {
        let first = index.blocks[number].first;
        let (block, permit) = loop {
            // The permit comes first, because the cache does not count a block that it has evicted.
            let permit = Arc::clone(&self.searches).acquire_owned().await;
            let found = self.with_table(|table, now| {
                let block = table.blocks(object, first, 0, now)?.swap_remove(0);
                table.note_read(object, index.offsets(number), now);
                Ok(block)
            });
            match found {
                Ok(block) => break (block, permit),
                Err(miss) => {
                    drop(permit);
                    self.after(miss, object)?.await;
                }
            }
        };
        let (found, _permit) = blocking(&*self.env, move || (search(block), permit)).await;
        found.map_err(|_| malformed(first).to_error(object))
    }
}

enum Counted {
    Found(Offset),
    /// The block has too few records, by this number.
    Missing(u64),
}

/// Returns the batches of a block that have records for consumers at or after `from`.
fn data_batches(block: Bytes, from: Offset) -> Result<Vec<(BatchHeader, Bytes)>, BatchError> {
    let is_skipped = |header: &BatchHeader| header.data_records() == 0 || header.next_offset() <= from;
    split_batches(block).filter(|batch| !batch.as_ref().is_ok_and(|(header, _)| is_skipped(header))).collect()
}

/// Returns the records of a batch that are in `offsets`.
fn records_in(header: &BatchHeader, batch: Bytes, offsets: Range<Offset>) -> Result<Vec<FoundRecord>, BatchError> {
    let (mut records, mut found) = (records(batch, DECOMPRESSED_BYTES_MAX)?, Vec::new());
    while let Some(record) = records.next_view() {
        let record = record?;
        if offsets.contains(&record.offset) {
            found.push(FoundRecord { offset: record.offset, timestamp: record.timestamp, epoch: header.leader_epoch });
        }
    }
    Ok(found)
}

fn first_reaching(block: Bytes, from: Offset, timestamp: Timestamp) -> Result<Option<FoundRecord>, BatchError> {
    for (header, batch) in data_batches(block, from)?.into_iter().filter(|(it, _)| it.max_timestamp >= timestamp) {
        let records = records_in(&header, batch, from..header.next_offset())?;
        if let Some(found) = records.into_iter().find(|record| record.timestamp >= timestamp) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Returns the first record with the highest timestamp.
fn latest(block: Bytes, from: Offset) -> Result<Option<FoundRecord>, BatchError> {
    let mut highest = Timestamp::NONE;
    for (header, batch) in data_batches(block.clone(), from)? {
        highest = if header.base_offset < from {
            // The timestamp in the header may be that of a deleted record.
            let records = records_in(&header, batch, from..header.next_offset())?;
            records.iter().map(|record| record.timestamp).fold(highest, Ord::max)
        } else {
            highest.max(header.max_timestamp)
        };
    }
    first_reaching(block, from, highest)
}

/// Looks for the `n`th record before `end` that is not aborted.
fn count_back(block: Bytes, end: Offset, mut n: u64, settled: Option<&Settled>) -> Result<Counted, BatchError> {
    for (header, batch) in data_batches(block, Offset::ZERO)?.into_iter().rev() {
        let is_aborted = header.attributes.is_transactional()
            && settled.is_some_and(|settled| settled.is_aborted(header.producer_id, header.base_offset));
        if is_aborted || header.base_offset >= end {
            continue;
        }
        if header.next_offset() <= end && header.data_records() < n {
            n -= header.data_records();
            continue;
        }
        let records = records_in(&header, batch, header.base_offset..end)?;
        match (records.len() as u64).checked_sub(n) {
            Some(before) => return Ok(Counted::Found(records[before as usize].offset)),
            None => n -= records.len() as u64,
        }
    }
    Ok(Counted::Missing(n))
}
