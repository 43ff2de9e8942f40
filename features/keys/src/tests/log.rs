//! [`Log`]: a replica's log in memory, with real batches. It also remembers every record that was ever committed.

use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_protocol::batch::stamped_prefix;
use flowstone_protocol::control::{encode_control, encode_marker};
use flowstone_protocol::record::cleaning::{Cleaned, Horizon, clean, empty_batch};
use flowstone_protocol::{
    BatchHeader, Compression, ControlFormat, ControlType, Error, ErrorCode, LeaderEpoch, Marker, Offset, ProducerEpoch,
    ProducerId, RaftIndex, RecordBatchBuilder, Sequence, Term, Timestamp,
};
use flowstone_replication::{Health, ReadAnswer, ReadBytes, ReadRequest, ReplicaStatus, Role};
use flowstone_storage::{ErasureChange, Erasures, KeyHash};

use crate::APPEND_ID_HEADER;

const PRODUCER: ProducerId = ProducerId::new(7);
const TIME: Timestamp = Timestamp::new(1);

/// A record that is committed, or in the open transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Written {
    pub(super) offset: Offset,
    pub(super) key: String,
    pub(super) value: Option<Bytes>,
    pub(super) id: String,
    is_transactional: bool,
}

#[derive(Debug)]
pub(super) struct Log {
    pub(super) batches: Vec<(BatchHeader, Bytes)>,
    pub(super) written: Vec<Written>,
    pub(super) start: Offset,
    pub(super) end: Offset,
    pub(super) term: u64,
    pub(super) role: Role,
    /// First offset of the open transaction.
    pub(super) open: Option<Offset>,
    /// First offset and marker of each aborted transaction.
    aborted: Vec<(Offset, Offset)>,
    pub(super) clean_to: Offset,
    pub(super) dropped_to: Offset,
    pub(super) skipped_to: Offset,
    pub(super) compression: Compression,
    pub(super) erasures: Erasures,
}

impl Log {
    pub(super) fn new() -> Self {
        Self {
            batches: Vec::new(),
            written: Vec::new(),
            start: Offset::ZERO,
            end: Offset::ZERO,
            term: 1,
            role: Role::Leader,
            open: None,
            aborted: Vec::new(),
            clean_to: Offset::ZERO,
            dropped_to: Offset::ZERO,
            skipped_to: Offset::ZERO,
            compression: Compression::None,
            erasures: Erasures::default(),
        }
    }

    pub(super) fn stable(&self) -> Offset {
        self.open.unwrap_or(self.end)
    }

    /// Commits one batch, and returns its last offset. Each record has a key, and whether it has a value.
    pub(super) fn write(&mut self, records: &[(&str, bool)], id: &str, is_transactional: bool) -> Offset {
        let mut builder = RecordBatchBuilder::new(self.compression);
        if is_transactional {
            builder = builder.producer(PRODUCER, ProducerEpoch::new(0), Sequence::new(0)).transactional();
            self.open.get_or_insert(self.end);
        }
        for (number, (key, has_value)) in records.iter().enumerate() {
            let offset = self.end.plus(number as i64);
            let value = has_value.then(|| Bytes::from(format!("{key} at {offset} in {}", self.term)));
            let id = if number + 1 == records.len() { id } else { "" };
            let header = (!id.is_empty()).then_some((APPEND_ID_HEADER.as_bytes(), Some(id.as_bytes())));
            builder.append(TIME, Some(key.as_bytes()), value.as_deref(), header).unwrap();
            self.written.push(Written { offset, key: (*key).into(), value, id: id.into(), is_transactional });
        }
        self.push(&builder.build());
        self.end.plus(-1)
    }

    pub(super) fn put(&mut self, key: &str) -> Offset {
        self.write(&[(key, true)], "", false)
    }

    /// Commits offsets without records, as a mirror does.
    pub(super) fn leave_out(&mut self, offsets: i64) {
        self.push(&empty_batch(self.end, self.end.plus(offsets), LeaderEpoch::NONE));
    }

    /// Commits entries of a queue that take offsets.
    pub(super) fn write_deliveries(&mut self, entries: u64) {
        let (term, index) = (Term::new(self.term), RaftIndex::new(1));
        for _ in 0..entries {
            self.push(&encode_control(
                ControlType::Deliveries,
                term,
                index,
                self.end,
                b"locks",
                ControlFormat::WithOffset,
            ));
        }
    }

    pub(super) fn end_transaction(&mut self, commit: bool) {
        let Some(first) = self.open.take() else { return };
        if !commit {
            self.aborted.push((first, self.end));
            self.written.retain(|record| !record.is_transactional || record.offset < first);
        }
        let (producer_epoch, coordinator_epoch) = (ProducerEpoch::new(0), LeaderEpoch::new(0));
        let marker = Marker { producer_id: PRODUCER, producer_epoch, number: None, commit, coordinator_epoch };
        self.push(&encode_marker(&marker, TIME));
    }

    /// Makes a pass that knows the keys below `noted_to`, and removes the tombstones that an earlier pass has seen if
    /// `drops` is set. A pass that ends before `noted_to` does not raise `clean_to`.
    pub(super) fn compact(&mut self, noted_to: Offset, ends_at: Offset, drops: bool) {
        let noted = self.written.iter().filter(|record| record.offset < noted_to);
        let newest: BTreeMap<&[u8], Offset> = noted.map(|record| (record.key.as_bytes(), record.offset)).collect();
        for (header, batch) in self.batches.iter_mut().take_while(|(header, _)| header.base_offset < ends_at) {
            if header.data_records() == 0 {
                continue;
            }
            let is_aborted = header.attributes.is_transactional()
                && self.aborted.iter().any(|(first, marker)| (*first..*marker).contains(&header.base_offset));
            let cleaned = clean(batch, usize::MAX, Horizon::Untouched, |record| {
                if is_aborted || newest.get(record.key.unwrap()).is_some_and(|newest| *newest > record.offset) {
                    return false;
                }
                let goes = drops && record.value.is_none() && record.offset < self.clean_to;
                self.dropped_to = self.dropped_to.max(if goes { record.offset.next() } else { Offset::ZERO });
                !goes
            });
            match cleaned.unwrap() {
                Cleaned::Same => {}
                Cleaned::Changed(changed) => *batch = changed,
                Cleaned::Nothing => *batch = empty_batch(header.base_offset, header.next_offset(), header.leader_epoch),
            }
            *header = BatchHeader::parse(batch).unwrap();
        }
        if ends_at >= noted_to {
            self.clean_to = self.clean_to.max(noted_to);
        }
    }

    /// Commits a tombstone and an erasure of `key`, and returns the erasure's end. The batches keep the records.
    pub(super) fn erase(&mut self, key: &str) -> Offset {
        let end = self.write(&[(key, false)], "", false).next();
        let change = ErasureChange::Begin { key: KeyHash::of(key.as_bytes()), end, tombstone_until: None };
        assert!(self.erasures.apply(change, RaftIndex::new(end.get() as u64), self.start));
        end
    }

    /// Removes the erased records from the batches below `offset`.
    pub(super) fn remove_erased(&mut self, offset: Offset) {
        for (header, batch) in self.batches.iter_mut().take_while(|(header, _)| header.base_offset < offset) {
            match self.erasures.clean(header, batch).unwrap() {
                Cleaned::Same => {}
                Cleaned::Changed(changed) => *batch = changed,
                Cleaned::Nothing => *batch = empty_batch(header.base_offset, header.next_offset(), header.leader_epoch),
            }
            *header = BatchHeader::parse(batch).unwrap();
        }
    }

    pub(super) fn compact_all(&mut self) {
        self.compact(self.stable(), self.stable(), true);
    }

    /// Loses the batches from `offset` on, as a forced recovery does, and begins a new term.
    pub(super) fn lose_from(&mut self, offset: Offset) {
        self.batches.retain(|(header, _)| header.base_offset < offset);
        self.end = self.batches.last().map_or(Offset::ZERO, |(header, _)| header.next_offset());
        self.written.retain(|record| record.offset < self.end);
        self.term += 1;
    }

    /// Returns the end of the last transaction that has ended.
    pub(super) fn transactions_end(&self) -> Offset {
        let marker = self.batches.iter().rfind(|(header, _)| header.attributes.is_control());
        marker.map_or(Offset::ZERO, |(header, _)| header.next_offset())
    }

    /// Returns the newest record of `key` below `end`, if it has a value and is not below `start`.
    pub(super) fn newest(&self, key: &str, start: Offset, end: Offset) -> Option<&Written> {
        let newest = self.written.iter().rfind(|record| record.key == key && record.offset < end);
        newest.filter(|record| record.value.is_some() && record.offset >= start)
    }

    pub(super) fn status(&self) -> ReplicaStatus {
        ReplicaStatus {
            role: self.role,
            term: Term::new(self.term),
            log_start: self.start,
            high_watermark: self.end,
            last_stable_offset: self.stable(),
            end_offset: self.end,
            size_bytes: 0,
            records: 0,
            health: Health::Ok,
            leader: None,
            leader_broker: None,
            is_voter: true,
            archive: None,
        }
    }

    pub(super) fn read(&self, request: ReadRequest) -> Result<ReadAnswer, Error> {
        let from = request.from;
        if from < self.start || from > self.end {
            return Err(Error::new(ErrorCode::OffsetOutOfRange, "out of range"));
        }
        let below = if request.committed { self.stable() } else { self.end };
        let (mut chunks, mut first, mut next, mut bytes) = (Vec::new(), from, from, 0);
        for (header, batch) in &self.batches[self.batches.partition_point(|(header, _)| header.next_offset() <= from)..]
        {
            bytes += batch.len();
            if header.base_offset.max(from) >= below || (bytes > request.max_bytes && !chunks.is_empty()) {
                break;
            }
            (first, next) = (first.min(header.base_offset), header.next_offset());
            chunks.push(batch.clone());
        }
        let aborted = self.aborted.iter().filter(|(first, marker)| *first < next && *marker >= from.max(self.clean_to));
        Ok(ReadAnswer {
            bytes: ReadBytes::archived(chunks, first, next),
            log_start: self.start,
            high_watermark: self.end,
            last_stable_offset: self.stable(),
            aborted: aborted.map(|(first, _)| (PRODUCER, *first)).collect(),
            tombstones_removed_to: self.dropped_to,
            clean_to: self.clean_to,
            archived: None,
        })
    }

    fn push(&mut self, batch: &[u8]) {
        let batch: Bytes =
            [&stamped_prefix(batch, self.end, LeaderEpoch::new(self.term as i32)), &batch[16..]].concat().into();
        let header = BatchHeader::parse(&batch).unwrap();
        self.end = header.next_offset();
        self.batches.push((header, batch));
    }
}
