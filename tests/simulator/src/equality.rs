//! Checks that the replicas of each partition are equal at the end of a run, and gives a replica other records.
//!
//! The check shares no code with the comparison that brokers run.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::batch::{crc_of, split_batches};
use flowstone_protocol::record::records;
use flowstone_protocol::{BatchHeader, Offset, Record};
use flowstone_replication::{Machine, Replica};
use flowstone_storage::data_dir::SET_ASIDE_NAME;
use flowstone_storage::segment_name::SegmentName;
use flowstone_storage::{DECOMPRESSED_BYTES_MAX, Settled};

use crate::World;

/// Time for which the check waits, again and again, for a repair or for a replica that is behind.
const PAUSE: Duration = Duration::from_secs(3);
const PAUSES_MAX: usize = 20;
/// Positions in a batch of its checksum, and of the lowest byte of its first timestamp.
const CRC_AT: Range<usize> = 17..21;
const TIMESTAMP_AT: usize = 34;

impl World {
    /// Fails the run unless the replicas of each partition are equal, or become so by themselves.
    pub(crate) fn check_equality(&mut self) {
        for group in 0..self.groups.len() {
            let mut pauses = 0;
            while self.broken().is_none()
                && let Err(what) = self.compare_replicas(group)
            {
                if pauses == PAUSES_MAX {
                    self.fail(&format!("the replicas of group {group} are not equal: {what}"));
                }
                pauses += 1;
                self.run_for(PAUSE);
            }
            self.counts.equal_partitions += 1;
        }
    }

    /// Compares the bytes that no replica has cleaned. If any are cleaned, also compares what a reader ends up with.
    fn compare_replicas(&self, group: usize) -> Result<(), String> {
        let it = &self.groups[group];
        let running = it.wanted.iter().filter_map(|place| {
            let mut replicas = self.brokers[place.broker].running.as_ref()?.shards.replicas();
            replicas.find(|replica| (replica.config().tp, replica.config().replica) == (it.tp, place.replica))
        });
        let replicas: Vec<_> = running.collect();
        let Some(end) = replicas.iter().map(|it| it.status().last_stable_offset).min() else { return Ok(()) };
        let (mut files_from, mut entries_from, mut readable_from) = (Offset::ZERO, Offset::ZERO, Offset::ZERO);
        for log in replicas.iter().map(|replica| replica.log()) {
            files_from = files_from.max(log.local_start().0);
            entries_from = entries_from.max(log.first_offset());
            readable_from = readable_from.max(log.first_local_offset());
        }
        if replicas.len() < 2 || readable_from >= end {
            return Ok(());
        }
        let mut first = None;
        for replica in replicas {
            let batches = batches_of(replica, files_from..end, readable_from)?;
            let kept = (entries_from > readable_from).then(|| kept_records(replica, &batches, readable_from..end));
            let entries: Vec<_> =
                batches.into_iter().filter(|(header, _)| header.base_offset >= entries_from).collect();
            let id = replica.config().replica;
            match &first {
                None => first = Some((id, entries, kept)),
                Some((other, expected, _)) if *expected != entries => {
                    return Err(format!("{id} and {other} have different bytes from offset {entries_from} on"));
                }
                Some((other, _, expected)) if *expected != kept => {
                    return Err(format!("readers of {id} and {other} end up with different records"));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Changes the timestamps in the first batch with records of a broker's replica, and gives it a right checksum.
    /// Returns the new batch.
    ///
    /// # Panics
    /// The broker is down, or its replica has no records.
    pub fn forge_a_batch(&mut self, broker: usize, group: usize) -> Vec<u8> {
        let it = &self.brokers[broker];
        let dir = it.running.as_ref().expect("the broker runs").data_dir.replica_dir(self.groups[group].tp);
        let is_segment =
            |path: &Path| SegmentName::of_log_file(&path.file_name().unwrap_or_default().to_string_lossy());
        let segments = it.files().into_iter().filter(|path| path.starts_with(&dir) && is_segment(path).is_some());
        let path = segments.min().expect("a segment");
        let bytes = Bytes::from(it.disk.bytes(&path).expect("a file"));
        let mut position = 0;
        let has_records = |(header, batch): &(BatchHeader, Bytes)| {
            position += if header.data_records() == 0 { batch.len() } else { 0 };
            header.data_records() > 0
        };
        let (_, batch) = split_batches(bytes).map_while(Result::ok).find(has_records).expect("records");
        let mut forged = batch.to_vec();
        forged[TIMESTAMP_AT] ^= 1;
        let crc = crc_of(&forged);
        forged[CRC_AT].copy_from_slice(&crc.to_be_bytes());
        for (at, (old, new)) in batch.iter().zip(&forged).enumerate() {
            for bit in (0..8).filter(|bit| (old ^ new) & (1 << bit) != 0) {
                it.disk.flip_bit(&path, (position + at) as u64, bit);
            }
        }
        (self.has_forged, self.brokers[broker].rots) = (true, true);
        for who in self.places_on(broker) {
            self.damage(who);
        }
        forged
    }

    /// Returns whether a broker has a segment with these bytes: in the folder of those that are set aside, or outside.
    pub fn has_batch(&self, broker: usize, batch: &[u8], is_set_aside: bool) -> bool {
        let it = &self.brokers[broker];
        let is_wanted = |path: &Path| {
            path.extension().is_some_and(|it| it == "log") && path.iter().any(|it| it == SET_ASIDE_NAME) == is_set_aside
        };
        let mut files = it.files().into_iter().filter(|path| is_wanted(path)).filter_map(|path| it.disk.bytes(&path));
        files.any(|bytes| bytes.windows(batch.len()).any(|window| window == batch))
    }

    /// Returns the number of a partition's replicas that have found no majority for their records.
    pub fn disputed_replicas(&self, group: usize) -> usize {
        let handles = self.brokers.iter().filter_map(|broker| broker.handle(self.groups[group].tp));
        handles.filter(|handle| handle.compared().disputed.is_some()).count()
    }
}

/// Reads the batches at `offsets`, and returns those that reach beyond `readable_from`.
fn batches_of<M: Machine>(
    replica: &Replica<M>,
    mut offsets: Range<Offset>,
    readable_from: Offset,
) -> Result<Vec<(BatchHeader, Bytes)>, String> {
    let mut batches = Vec::new();
    while !offsets.is_empty() {
        let read = replica.log().offset_range(offsets.start, offsets.end, 1 << 20).and_then(|ticket| ticket.run());
        let range = read.map_err(|error| format!("{} cannot be read: {error}", replica.config().replica))?;
        let all = split_batches(range.bytes).map(|split| split.expect("verified"));
        batches.extend(all.filter(|(header, _)| header.next_offset() > readable_from));
        offsets.start = range.next;
    }
    Ok(batches)
}

/// Returns the committed records at `offsets`, by their offset. Of a log that may be compacted, returns only the last
/// one of each key, unless that is a tombstone.
fn kept_records<M: Machine>(
    replica: &Replica<M>,
    batches: &[(BatchHeader, Bytes)],
    offsets: Range<Offset>,
) -> BTreeMap<Offset, Record> {
    let is_compacted = replica.log().config().compaction.is_some();
    let settled =
        Settled::new(offsets.end, replica.machine().aborted_transactions(offsets.start, offsets.end, usize::MAX));
    let is_committed = |header: &BatchHeader| {
        !(header.attributes.is_transactional() && settled.is_aborted(header.producer_id, header.base_offset))
    };
    let (mut kept, mut newest) = (BTreeMap::new(), BTreeMap::new());
    for (_, batch) in batches.iter().filter(|(header, _)| header.data_records() > 0 && is_committed(header)) {
        let all = records(batch.clone(), DECOMPRESSED_BYTES_MAX).expect("a batch").map(|it| it.expect("a record"));
        for record in all.filter(|record| offsets.contains(&record.offset)) {
            if let Some(key) = record.key.clone().filter(|_| is_compacted) {
                if let Some(older) = newest.insert(key, record.offset) {
                    kept.remove(&older);
                }
                if record.value.is_none() {
                    continue;
                }
            }
            kept.insert(record.offset, record);
        }
    }
    kept
}
