//! Builds the batches of the indexed topic, and remembers their records. The transcript has only their headers.

use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_keys::{APPEND_ID_HEADER, Version};
use flowstone_protocol::{BatchHeader, Error, Offset, Record, RecordBatchBuilder, Timestamp};

use crate::World;
use crate::clients::keyed::parse_written;
use crate::names::Kind;
use crate::transcript::{Committed, Fate};

/// Number of keys for which all writers compete.
pub(super) const BUSY_KEYS: u64 = 3;

/// Key and value of a record. The value is a unique number, or `None` for a tombstone.
pub(crate) type Written = (u64, Option<u64>);

/// The records of a batch, and the id of its conditional append if it has one.
type Contents = (Vec<Written>, Option<usize>);

/// Returns the key and value of a record of the indexed topic. No writer has the key of a malformed one.
pub(crate) fn written(record: &Record) -> Written {
    parse_written(record).unwrap_or((u64::MAX, None))
}

/// What was sent to the indexed topic.
#[derive(Debug, Default)]
pub(crate) struct KeyLog {
    /// The contents of each batch, by its timestamp and checksum.
    batches: BTreeMap<(Timestamp, u32), Contents>,
    /// The conditional appends. The place of each is its id.
    pub(super) appends: Vec<Conditional>,
    values: u64,
}

/// A conditional append.
#[derive(Debug)]
pub(super) struct Conditional {
    pub(super) key: u64,
    pub(super) version: Version,
    /// The offset of its last record, or the error that its writer has got in the end.
    pub(super) result: Option<Result<Offset, Error>>,
}

/// A record that a `read_committed` reader could have got.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stored {
    pub(crate) offset: Offset,
    pub(crate) written: Written,
    /// Set for the first record of a conditional append: the append's id, and the offset of its last record.
    pub(super) append: Option<(usize, Offset)>,
}

impl World {
    /// Returns a busy key, or one of those that go out of use, so that a deleted one stays deleted.
    pub(super) fn random_key(&mut self) -> u64 {
        let quiet = BUSY_KEYS + self.key_log.values / 12;
        if self.random.one_in(2) { self.random.below(BUSY_KEYS) } else { quiet + self.random.below(4) }
    }

    /// Returns any key that may have been written.
    pub(super) fn any_key(&mut self) -> u64 {
        if self.random.one_in(2) { self.random_key() } else { self.random.below(self.keys_end()) }
    }

    /// Returns a number above all keys so far.
    pub(super) fn keys_end(&self) -> u64 {
        BUSY_KEYS + self.key_log.values / 12 + 4
    }

    /// Returns a new record of `key`, which may be a tombstone.
    pub(super) fn new_record(&mut self, key: u64) -> Written {
        self.key_log.values += 1;
        (key, (!self.random.one_in(3)).then_some(self.key_log.values))
    }

    /// Builds a batch. `append` is the id of a conditional append.
    pub(super) fn new_keyed_batch(
        &mut self,
        mut builder: RecordBatchBuilder,
        records: Vec<Written>,
        append: Option<usize>,
    ) -> (Bytes, BatchHeader) {
        let (wall, id) = (self.brokers[0].clock.wall(), append.map(|id| id.to_string()));
        for (place, (key, value)) in records.iter().enumerate() {
            let id = id.as_ref().filter(|_| place + 1 == records.len());
            let headers = id.map(|id| (APPEND_ID_HEADER.as_bytes(), Some(id.as_bytes())));
            let (key, value) = (key.to_string(), value.map(|value| value.to_string()));
            let appended = builder.append(wall, Some(key.as_bytes()), value.as_deref().map(str::as_bytes), headers);
            appended.expect("a few records are far below any limit");
        }
        let batch = builder.build();
        let header = BatchHeader::parse(&batch).expect("just built");
        self.key_log.batches.insert((header.max_timestamp, header.crc), (records, append));
        (batch, header)
    }

    /// Returns the committed records of the indexed topic that are not aborted or undecided, in order.
    pub(crate) fn visible_records(&self) -> impl Iterator<Item = Stored> {
        self.records_in(&self.transcripts.of(Kind::Indexed.first()).batches)
    }

    /// Returns the same of some batches of that topic.
    pub(crate) fn records_in<'a>(&'a self, batches: &'a [Committed]) -> impl Iterator<Item = Stored> {
        batches.iter().filter(|batch| batch.fate == Fate::Visible).flat_map(|batch| {
            let header = &batch.header;
            let (records, append) = &self.key_log.batches[&(header.max_timestamp, header.crc)];
            records.iter().enumerate().map(move |(place, &written)| Stored {
                offset: header.base_offset.plus(place as i64),
                written,
                append: append.filter(|_| place == 0).map(|id| (id, header.last_offset())),
            })
        })
    }
}
