//! [`Opened`]: the decompressed records of one batch, and how one key's records are taken out of them.

use std::ops::Range;

use bytes::Bytes;
use flowstone_protocol::murmur2::murmur2;
use flowstone_protocol::record::{RecordIter, headers_at};
use flowstone_protocol::{BatchError, BatchHeader, Offset, Record};

use crate::entry::Entry;

/// Number of records that are parsed if one of them may have the wanted key.
const GROUP_RECORDS: usize = 32;

/// What a call wants of the batch that `entry` names: the records of `key` within `offsets`.
#[derive(Debug)]
pub(crate) struct Pick {
    pub(crate) key: Bytes,
    pub(crate) entry: Entry,
    pub(crate) offsets: Range<Offset>,
}

/// One key's records in the batch that an entry names.
#[derive(Debug)]
pub(crate) struct Picked {
    /// Copies of the records in the wanted range, oldest first.
    pub(crate) records: Vec<Record>,
    /// Whether the entry's own record is missing.
    pub(crate) is_gone: bool,
    /// Whether compaction has removed any record of the batch.
    pub(crate) is_thinned: bool,
    pub(crate) batch_bytes: usize,
}

impl Picked {
    /// Returns the result for a batch that lacks the key, or for a read without a batch.
    pub(crate) fn nothing(header: Option<&BatchHeader>) -> Self {
        let is_thinned = header.is_some_and(|header| i64::from(header.record_count) < header.offsets());
        Self { records: Vec::new(), is_gone: true, is_thinned, batch_bytes: 0 }
    }
}

/// The first records of a checked batch, or all.
#[derive(Debug)]
pub(crate) struct Opened {
    /// Header of the whole batch, as the log has it.
    pub(crate) header: BatchHeader,
    /// Offset after the last one that is opened.
    pub(crate) end: Offset,
    record_bytes: usize,
    groups: Box<[Group]>,
}

/// Records that follow each other.
#[derive(Debug)]
struct Group {
    /// Begins at the group's first record.
    records: RecordIter,
    last: Offset,
    bytes: usize,
    /// The [`fingerprint`] of each record's key. `None` if the group has all records, whose keys are not known.
    keys: Option<[u16; GROUP_RECORDS]>,
}

impl Opened {
    /// Opens `records` for one use, without parsing them.
    pub(crate) fn once(header: BatchHeader, records: RecordIter) -> Self {
        let (end, bytes) = (records.header().next_offset(), records.record_bytes().len());
        let groups = Box::new([Group { records, last: end.plus(-1), bytes, keys: None }]);
        Self { header, end, record_bytes: bytes, groups }
    }

    /// Parses `records`, so that each use needs to parse only a few.
    pub(crate) fn for_reuse(header: BatchHeader, mut records: RecordIter) -> Result<Self, BatchError> {
        let (end, record_bytes) = (records.header().next_offset(), records.record_bytes().len());
        let mut groups = Vec::new();
        loop {
            let (first, mut last, mut keys) = (records.clone(), None, [0; GROUP_RECORDS]);
            for key in &mut keys {
                let Some(record) = records.next_view().transpose()? else { break };
                (*key, last) = (record.key.map_or(0, fingerprint), Some(record.offset));
            }
            let Some(last) = last else { return Ok(Self { header, end, record_bytes, groups: groups.into() }) };
            let bytes = records.position() - first.position();
            groups.push(Group { records: first, last, bytes, keys: Some(keys) });
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.record_bytes + size_of_val(&*self.groups)
    }

    /// Returns the most bytes that [`Self::pick`] parses.
    pub(crate) fn bytes_for(&self, pick: &Pick) -> usize {
        self.groups_for(pick).map(|group| group.bytes).sum()
    }

    /// Copies the wanted records. Never fails after [`Self::for_reuse`].
    pub(crate) fn pick(&self, pick: &Pick) -> Result<Picked, BatchError> {
        let batch_bytes = self.record_bytes.max(self.header.total_bytes());
        let mut picked = Picked { batch_bytes, ..Picked::nothing(Some(&self.header)) };
        self.groups_for(pick).try_for_each(|group| group.pick(pick, &mut picked))?;
        Ok(picked)
    }

    /// Returns the groups that may have a wanted record, or the entry's own.
    fn groups_for(&self, Pick { key, entry, offsets }: &Pick) -> impl Iterator<Item = &Group> {
        let group_of = |offset: Offset| self.groups.partition_point(|group| group.last < offset);
        let (first, last) = (group_of(offsets.start.min(entry.offset())), group_of(entry.offset()));
        let wanted = fingerprint(key);
        let groups = self.groups[first..].iter().take(last + 1 - first);
        groups.filter(move |group| group.keys.as_ref().is_none_or(|keys| keys.contains(&wanted)))
    }
}

impl Group {
    fn pick(&self, Pick { key, entry, offsets }: &Pick, picked: &mut Picked) -> Result<(), BatchError> {
        let (mut records, bytes) = (self.records.clone(), self.records.record_bytes());
        let part = |(at, length): (usize, usize)| &bytes[at..at + length];
        let last = self.last.min(entry.offset());
        while let Some(record) = records.next_layout().transpose()?.filter(|record| record.offset <= last) {
            if record.key.map(part) != Some(&key[..]) {
                continue;
            }
            picked.is_gone &= record.offset != entry.offset() || record.value.is_none() != entry.is_tombstone();
            if offsets.contains(&record.offset) {
                // A slice would keep the whole batch in memory.
                let copy = Bytes::copy_from_slice;
                let headers = headers_at(bytes, record.headers_at, record.header_count);
                picked.records.push(Record {
                    offset: record.offset,
                    timestamp: record.timestamp,
                    key: Some(key.clone()),
                    value: record.value.map(part).map(copy),
                    headers: headers.map(|(name, value)| (copy(name), value.map(copy))).collect(),
                });
            }
        }
        Ok(())
    }
}

/// Returns 16 bits of a key's hash. The lower ones can be the same for all keys of a partition.
fn fingerprint(key: &[u8]) -> u16 {
    (murmur2(key) >> 16) as u16
}
