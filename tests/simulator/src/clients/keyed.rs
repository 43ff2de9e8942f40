//! Writers and readers of a compacted topic. The readers scan the whole topic again and again while it is compacted.
//! Each scan is compared with the written records. A scan must contain the last record of each key, and tombstones must
//! stay readable for long enough.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::record::records;
use flowstone_protocol::{
    BatchHeader, Compression, Offset, ProducerEpoch, ProducerId, Record, RecordBatchBuilder, Sequence,
};
use flowstone_replication::{Acks, ReadAnswer, ReadRequest};

use crate::World;
use crate::broker::outbox::Answer;
use crate::clients::transactors::Aborted;
use crate::clients::{Client, Operation, READ_BYTES};
use crate::messages::Request;
use crate::names::Kind;

/// The key that aborted transactions write. No other writer uses it.
pub(crate) const ABORTED_KEY: u64 = 999_999;
/// Number of keys that the two writers of the compacted topic share and keep overwriting. Each writer also has keys of
/// its own, which are written only a few times.
const KEYS: u64 = 5;
const WRITERS: i64 = 2;

/// Key and value of a record. The value is a unique number, or `None` for a tombstone.
type Written = (u64, Option<u64>);

/// Returns the key and value of a record; `None` if no writer writes such a record.
pub(crate) fn parse_written(record: &Record) -> Option<Written> {
    let number = |bytes: &Bytes| std::str::from_utf8(bytes).ok().and_then(|text| text.parse::<u64>().ok());
    Some((record.key.as_ref().and_then(number)?, record.value.as_ref().and_then(number)))
}

/// All acknowledged records of the compacted topic, and all records that were read from it.
#[derive(Debug, Default)]
pub(crate) struct KeyedLog {
    pub(crate) written: BTreeMap<i64, Written>,
    /// Records that a reader has received, by offset.
    read: BTreeMap<i64, Written>,
    /// For each record key, the number of records that were sent but not acknowledged yet.
    under_way: BTreeMap<u64, usize>,
    numbers: u64,
}

impl KeyedLog {
    /// Returns the last acknowledged record of each key, with its offset.
    fn last(&self) -> BTreeMap<u64, (i64, Option<u64>)> {
        self.written.iter().map(|(&offset, &(key, number))| (key, (offset, number))).collect()
    }
}

#[derive(Debug)]
pub(crate) struct KeyedWriter {
    id: i64,
    sequence: i32,
    believes: usize,
    batch: Option<(Bytes, BatchHeader, Vec<Written>)>,
    is_asked: bool,
}

/// Scans the compacted topic from its log start to its end, again and again.
#[derive(Debug)]
pub(crate) struct KeyedReader {
    position: Offset,
    began: Duration,
    found: BTreeMap<u64, (i64, Option<u64>)>,
    /// Where the current scan of the topic got its first data: the broker that served the first read, and the count of
    /// snapshot transfers and log repairs at that time (see `copied_to`).
    ///
    /// If the broker or the count changes during the scan, the scan may mix data from several replicas. It may then
    /// miss a tombstone, because replicas are compacted independently.
    first: Option<(usize, u64)>,
    is_mixed: bool,
    /// Offset below which tombstones were removed in every answer of the scan.
    removed_to: Offset,
    /// Broker from which the scan must read. Set only for the final scans at the end of a simulator run; `None` in all
    /// other scans.
    pinned: Option<usize>,
    believes: usize,
    is_asked: bool,
    is_done: bool,
}

impl KeyedWriter {
    pub(crate) fn is_done(&self) -> bool {
        self.batch.is_none()
    }
}

impl KeyedReader {
    pub(crate) fn is_done(&self) -> bool {
        self.pinned.is_none() || self.is_done
    }
}

impl World {
    pub(crate) fn make_keyed(&mut self) {
        if !self.plan.keyed {
            return;
        }
        for id in 0..WRITERS {
            let believes = self.random.index(self.plan.brokers);
            self.add_client(Client::KeyedWriter(KeyedWriter {
                id: 100 + id,
                sequence: 0,
                believes,
                batch: None,
                is_asked: false,
            }));
        }
        self.add_keyed_reader(None);
    }

    fn add_keyed_reader(&mut self, pinned: Option<usize>) {
        let believes = pinned.unwrap_or_else(|| self.random.index(self.plan.brokers));
        self.add_client(Client::KeyedReader(KeyedReader {
            position: Offset::ZERO,
            began: self.now,
            found: BTreeMap::new(),
            first: None,
            is_mixed: false,
            removed_to: Offset::ZERO,
            pinned,
            believes,
            is_asked: false,
            is_done: false,
        }));
    }

    /// Scans every replica of the compacted topic once more, at the end of a run.
    pub(crate) fn read_keyed(&mut self) {
        let Some(group) = self.group_with(Kind::Keyed) else { return };
        let brokers: Vec<usize> = self.groups[group].wanted.iter().map(|place| place.broker).collect();
        for broker in brokers {
            self.add_keyed_reader(Some(broker));
        }
    }

    pub(crate) fn on_keyed_writer(&mut self, client: usize, it: &mut KeyedWriter) -> Option<Duration> {
        let group = self.group_with(Kind::Keyed)?;
        if it.is_asked {
            return None;
        }
        if it.batch.is_none() {
            if self.stops_sending {
                return None;
            }
            let written = self.new_keyed(it.id as u64);
            let sequence = Sequence::new(it.sequence);
            let mut builder = RecordBatchBuilder::new(Compression::None).producer(
                ProducerId::new(it.id),
                ProducerEpoch::new(0),
                sequence,
            );
            let wall = self.brokers[0].clock.wall();
            for (key, number) in &written {
                let value = number.map(|number| format!("{number}"));
                let appended =
                    builder.append(wall, Some(format!("{key}").as_bytes()), value.as_deref().map(str::as_bytes), []);
                appended.expect("a few records are far below any limit");
            }
            it.sequence += written.len() as i32;
            let batch = builder.build();
            let header = BatchHeader::parse(&batch).expect("just built");
            it.batch = Some((batch, header, written));
        }
        let (batch, header, _) = it.batch.as_ref()?;
        let request = Request::Produce { batch: batch.clone(), header: *header, acks: Acks::Quorum };
        it.is_asked = true;
        self.ask(client, group, it.believes, request, 0, None);
        None
    }

    /// Creates the records of one batch. Most of them use the same few keys, and some are deletions.
    fn new_keyed(&mut self, writer: u64) -> Vec<Written> {
        let count = 1 + self.random.below(4);
        let log = &mut self.keyed;
        let mut written = Vec::new();
        for _ in 0..count {
            log.numbers += 1;
            // Both writers use the same keys. The order in the log determines which record of a key is the last one.
            let key = match self.random.below(12) {
                0 => 1_000 * (writer + 1) + log.numbers / 16,
                // These keys go out of use, so that a deleted one stays deleted.
                1..8 if self.plan.archive.is_some() => 10_000 + log.numbers / 4 + self.random.below(16),
                _ => self.random.below(KEYS),
            };
            let number = (!self.random.one_in(5)).then_some(log.numbers);
            *log.under_way.entry(key).or_default() += 1;
            written.push((key, number));
        }
        written
    }

    pub(crate) fn on_keyed_written(
        &mut self,
        it: &mut KeyedWriter,
        operation: &Operation,
        answer: Answer,
    ) -> Option<Duration> {
        it.is_asked = false;
        let Answer::Produced(Ok(produced)) = answer else {
            it.believes = self.other_broker(operation.group, operation.broker);
            return Some(self.random.millis(5, 150));
        };
        let (_, _, written) = it.batch.take()?;
        for (number, is) in written.into_iter().enumerate() {
            let offset = produced.base_offset.get() + number as i64;
            if let Some(left) = self.keyed.under_way.get_mut(&is.0) {
                *left -= 1;
            }
            self.keyed.written.insert(offset, is);
            self.compare_keyed(offset);
        }
        Some(self.random.millis(5, if self.plan.archive.is_some() { 250 } else { 100 }))
    }

    /// Fails the run if the record that was read at an offset differs from the one that was written there.
    fn compare_keyed(&mut self, offset: i64) {
        if let (Some(written), Some(read)) = (self.keyed.written.get(&offset), self.keyed.read.get(&offset))
            && written != read
        {
            let what = format!("keyed: {written:?} was written at offset {offset}, and {read:?} is read there");
            self.fail(&what);
        }
    }

    pub(crate) fn on_keyed_reader(&mut self, client: usize, it: &mut KeyedReader) -> Option<Duration> {
        let group = self.group_with(Kind::Keyed)?;
        if it.is_asked || it.is_done || (self.stops_sending && it.pinned.is_none()) {
            return None;
        }
        let broker = it.pinned.unwrap_or(it.believes);
        // Small reads make the scan slow, so that the topic is compacted meanwhile.
        let bytes = if it.pinned.is_some() { READ_BYTES } else { 500 };
        let request = ReadRequest {
            any_replica: true,
            committed: self.plan.archive.is_some(),
            ..ReadRequest::new(it.position, bytes)
        };
        it.is_asked = true;
        self.ask(client, group, broker, Request::Read(request), 0, None);
        None
    }

    pub(crate) fn on_keyed_read(
        &mut self,
        it: &mut KeyedReader,
        operation: &Operation,
        answer: Answer,
    ) -> Option<Duration> {
        it.is_asked = false;
        let Answer::Read(Ok(mut answer)) = answer else {
            it.believes = self.other_broker(operation.group, operation.broker);
            return Some(self.random.millis(20, 200));
        };
        if !self.is_undamaged(operation.group, operation.broker, &mut answer) {
            it.believes = self.other_broker(operation.group, operation.broker);
            return Some(self.random.millis(20, 200));
        }
        let of = (operation.broker, self.copied_to(operation.broker));
        // A scan may go from objects to segments that are compacted less, and back once those are offloaded.
        if it.first.is_none() || answer.tombstones_removed_to < it.removed_to {
            it.removed_to = answer.tombstones_removed_to;
        }
        // The archive is like another replica: it may be compacted further than what this one served a moment ago. The
        // answer tells the reader so.
        let replica = self.brokers[operation.broker].handle(self.groups[operation.group].tp);
        let is_archived = replica.is_none_or(|replica| it.position < replica.status().local_start());
        it.is_mixed |=
            self.plan.archive.is_some() && is_archived && answer.tombstones_removed_to > it.removed_to.max(it.position);
        it.is_mixed |= *it.first.get_or_insert(of) != of;
        self.take_keyed(it, &answer);
        let end = if self.plan.archive.is_some() { answer.last_stable_offset } else { answer.high_watermark };
        if it.position < end {
            return Some(self.random.micros(500, 90_000));
        }
        self.judge_keyed(it);
        self.counts.keyed_scans += 1;
        if it.pinned.is_some() && !it.is_mixed {
            it.is_done = true;
            return None;
        }
        (it.position, it.found) = (Offset::ZERO, BTreeMap::new());
        (it.first, it.is_mixed) = (None, false);
        let pause = self.random.millis(50, if self.plan.archive.is_some() { 1_500 } else { 500 });
        it.began = self.now + pause;
        it.believes = self.random.index(self.brokers.len());
        Some(pause)
    }

    /// Returns a counter that increases whenever this broker gets log data through a snapshot transfer or a repair.
    /// Transfers and repairs on other brokers may increase it too.
    fn copied_to(&self, broker: usize) -> u64 {
        let running = self.brokers[broker].running.iter();
        let repaired: u64 =
            running.flat_map(|it| it.shards.shards().metrics()).map(|shard| shard.repaired_ranges).sum();
        self.counts.snapshots + self.counts.repairs + repaired
    }

    fn take_keyed(&mut self, it: &mut KeyedReader, answer: &ReadAnswer) {
        let mut aborted = Aborted::of(answer);
        for chunk in &answer.bytes.chunks {
            for (header, bytes) in split_batches(chunk.clone()).flatten() {
                let from = it.position;
                if header.base_offset > from {
                    let to = header.base_offset;
                    self.fail(&format!("keyed: a reader at offset {from} is given a batch from {to} on"));
                }
                it.position = it.position.max(header.next_offset());
                if aborted.has(&header, &bytes) || header.attributes.is_control() {
                    continue;
                }
                let Ok(all) = records(bytes, 1 << 20) else {
                    self.fail("keyed: a batch that was read is none");
                    return;
                };
                for record in all.flatten().filter(|record| record.offset >= from) {
                    let offset = record.offset.get();
                    let Some((key, number)) = parse_written(&record).filter(|(key, _)| *key != ABORTED_KEY) else {
                        self.fail(&format!("keyed: the record read at offset {offset} was never committed"));
                        return;
                    };
                    let known = *self.keyed.read.entry(offset).or_insert((key, number));
                    if known != (key, number) {
                        let what = format!("keyed: offset {offset} was read as {known:?}, and as {:?}", (key, number));
                        self.fail(&what);
                    }
                    self.compare_keyed(offset);
                    it.found.insert(key, (offset, number));
                }
            }
        }
    }

    /// Checks a complete scan of the compacted topic. The scan must contain the last acknowledged record of each key,
    /// unless a newer record with that key was sent and is not acknowledged yet.
    fn judge_keyed(&mut self, it: &KeyedReader) {
        // Tombstones may have been removed during the scan if a clock has jumped, or if the scan took too long. The
        // limit is less than their retention, because clocks may run fast.
        let in_time =
            self.now.saturating_sub(it.began) < self.plan.tombstones_kept() * 3 / 4 && self.counts.clock_jumps == 0;
        let mut wrong = None;
        for (key, (offset, number)) in self.keyed.last() {
            let is_under_way = self.keyed.under_way.get(&key).is_some_and(|count| *count > 0);
            if is_under_way || offset >= it.position.get() {
                continue;
            }
            let found = it.found.get(&key);
            let is_well = match (number, found) {
                (_, Some(&(at, _))) if at >= offset => true,
                // The key was deleted, and compaction has removed all of its records.
                (None, None) => true,
                // The scan contains an older record of the key, but not its deletion.
                (None, Some(_)) => it.is_mixed || !in_time && it.pinned.is_none(),
                (Some(_), _) => false,
            };
            if !is_well {
                wrong = Some(format!(
                    "keyed: the last record of key {key} is {number:?} at offset {offset}, but a full scan up to {} found {found:?}",
                    it.position
                ));
            }
        }
        if let Some(wrong) = wrong {
            self.fail(&wrong);
        }
    }
}
