//! Invariant: an erased record is in no read, and in no file of a place that is done. No other record is missing.
//!
//! The judge does not ask the list of erasures which records are erased. They are all that a key had when an
//! acknowledged request began.

use std::collections::BTreeSet;

use bytes::Bytes;
use flowstone_protocol::{BatchHeader, Offset, RaftIndex, RecordBatchBuilder};
use flowstone_storage::data_dir::SET_ASIDE_NAME;
use flowstone_storage::{ArchivedObject, ReadBytes};

use super::ledger::{NO_VALUE, Promise};
use crate::World;
use crate::names::Kind;

const KEYS: u64 = 24;
/// A value is this and a unique number of four bytes, so that it can be found in any file.
const VALUE: &[u8] = b"<value>";

/// How far a replica says that it has erased.
struct Progress {
    disk_to: RaftIndex,
    archived_to: RaftIndex,
    objects: Vec<ArchivedObject>,
    has_expired: bool,
}

fn values_in(bytes: &[u8]) -> impl Iterator<Item = u32> {
    let starts = (0..bytes.len()).filter(move |at| bytes[*at] == VALUE[0]);
    starts.filter_map(move |at| bytes[at..].strip_prefix(VALUE)?.first_chunk().copied().map(u32::from_be_bytes))
}

impl World {
    pub(super) fn erasable_key(&mut self) -> Bytes {
        format!("key {}", self.random.below(KEYS)).into()
    }

    pub(super) fn new_erasable(&mut self, mut builder: RecordBatchBuilder) -> (Bytes, BatchHeader) {
        self.brokers[0].clock.set(self.now);
        let (wall, mut records) = (self.brokers[0].clock.wall(), Vec::new());
        for _ in 0..=self.random.below(4) {
            self.erasure_ledger.values += 1;
            // The repeated half keeps a torn or damaged value from looking like another one.
            let (key, value) = (self.erasable_key(), self.erasure_ledger.values * 0x1_0001);
            let bytes = [VALUE, &value.to_be_bytes()[..]].concat();
            builder.append(wall, Some(&key[..]), Some(&bytes[..]), []).expect("a few records are far below any limit");
            records.push((key, value));
        }
        let batch = builder.build();
        let header = BatchHeader::parse(&batch).expect("just built");
        self.erasure_ledger.batches.insert((header.max_timestamp, header.crc), records);
        (batch, header)
    }

    /// Returns the offset, key and value of all records that the log has ever committed, also the aborted ones.
    fn erasable_records(&self) -> impl Iterator<Item = (Offset, &Bytes, u32)> {
        self.transcripts.of(Kind::Records.first()).batches.iter().flat_map(move |batch| {
            let records = self.erasure_ledger.batches.get(&(batch.header.max_timestamp, batch.header.crc));
            let offsets = (batch.header.base_offset.get()..).map(Offset::new);
            offsets.zip(records.into_iter().flatten()).map(|(offset, (key, value))| (offset, key, *value))
        })
    }

    /// Fails the run if `bytes` have a record that the steps up to `done` have erased.
    fn expect_erased(&mut self, bytes: &[u8], done: RaftIndex, place: &str) {
        let (values, promises) = (BTreeSet::from_iter(values_in(bytes)), &self.erasure_ledger.promises);
        let found = self.erasable_records().find_map(|(offset, key, value)| {
            let erases = |it: &Promise| it.index <= done && offset < it.end && it.key == *key;
            (values.contains(&value) && promises.iter().any(erases)).then(|| format!("{key:?} at offset {offset}"))
        });
        if let Some(record) = found {
            self.fail(&format!("erasure: an erased record is in {place}: {record}, after the step {done}"));
        }
    }

    /// Judges a read of a replica that has applied the erasures up to `applied`.
    pub(super) fn judge_erased_read(&mut self, from: Offset, read: &ReadBytes, applied: RaftIndex) {
        let bytes = read.chunks.concat();
        self.counts.erasure_reads += u64::from(applied > RaftIndex::default());
        self.expect_erased(&bytes, applied, "a read");
        let (values, log) = (BTreeSet::from_iter(values_in(&bytes)), self.transcripts.of(Kind::Records.first()));
        let is_compacted = self.plan.erasures.is_some_and(|plan| plan.is_compacted);
        let offsets = from.max(log.start_at(self.now))..read.next;
        let missing = self.erasable_records().find_map(|(offset, key, value)| {
            let is_excused = || {
                value == NO_VALUE
                    || self.erasure_ledger.allowed.get(key).is_some_and(|end| offset < *end)
                    || (is_compacted && (log.has_gap || self.has_later_record(key, offset)))
            };
            (offsets.contains(&offset) && !values.contains(&value) && !is_excused()).then_some(offset)
        });
        if let Some(offset) = missing {
            self.fail(&format!("erasure: a record that nobody has erased is missing at offset {offset}"));
        }
    }

    fn has_later_record(&self, key: &Bytes, offset: Offset) -> bool {
        self.erasable_records().any(|(later, same, _)| later > offset && same == key)
    }

    /// Searches the disks and the objects as far as they claim to be done. Returns what is not done yet.
    pub(super) fn inspect_erasures(&mut self) -> Option<String> {
        let needed = self.erasure_ledger.promises.iter().map(|it| it.index).max().unwrap_or_default();
        let mut unfinished = None;
        for broker in self.wanted_brokers_of(0) {
            let Some(Progress { disk_to, archived_to, objects, has_expired }) = self.erasure_progress(broker) else {
                unfinished = Some(format!("the broker with the index {broker} has no replica"));
                continue;
            };
            if disk_to < needed || (!objects.is_empty() && archived_to < needed) {
                unfinished = Some(format!("broker index {broker}: disk {disk_to}, archive {archived_to}, of {needed}"));
            }
            let state = (broker, self.brokers[broker].life, disk_to, self.erasure_ledger.promises.len());
            if disk_to > RaftIndex::default() && self.erasure_ledger.searched.insert(state) {
                self.counts.erasure_tombstones_expired += u64::from(has_expired);
                self.search_disk(broker, disk_to);
            }
            for object in objects.iter().filter(|_| archived_to > RaftIndex::default()) {
                self.counts.erasure_objects_searched += 1;
                let bytes = self.archive.object(object).unwrap_or_default();
                self.expect_erased(&bytes, archived_to, "an object");
            }
        }
        unfinished
    }

    fn erasure_progress(&self, broker: usize) -> Option<Progress> {
        let (tp, broker) = (Kind::Records.first(), &self.brokers[broker]);
        // As for a status, this makes the replica remove the files that a pass has replaced.
        drop(broker.handle(tp)?.erased());
        let running = broker.running.as_ref()?;
        let log = running.shards.replicas().find(|replica| replica.config().tp == tp)?.log();
        Some(Progress {
            disk_to: log.erased_to(),
            archived_to: log.erasures().archived_to(),
            objects: log.catalog().objects().to_vec(),
            has_expired: log.erasures().tombstones_removed_to() > Offset::ZERO,
        })
    }

    fn search_disk(&mut self, broker: usize, done: RaftIndex) {
        self.counts.erasure_disks_searched += 1;
        // The status names a folder that is set aside.
        for path in self.brokers[broker].files().iter().filter(|path| !path.iter().any(|it| it == SET_ASIDE_NAME)) {
            let bytes = self.brokers[broker].disk.bytes(path).unwrap_or_default();
            self.expect_erased(&bytes, done, &format!("the file {} of broker index {broker}", path.display()));
        }
    }
}
