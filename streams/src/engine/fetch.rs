//! Records as a task gets them: bytes from a broker, or from a test.

use std::rc::Rc;

use flowstone_client::{Cursor, Fetched, RecordBatch, RecordRef};

#[cfg(feature = "registry")]
use crate::registry::Wire;

/// Memory that a record takes besides its key and value.
const RECORD_BYTES: usize = 64;

/// A record that is not decoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Raw<'a> {
    pub(crate) offset: i64,
    pub(crate) timestamp: i64,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
}

pub(crate) type Header = (Vec<u8>, Option<Vec<u8>>);

/// The header with which brokers mark the tombstone of an erasure.
pub(crate) const ERASED: &[u8] = b"flowstone-erased";
/// The header of a value in a shuffle that comes from such a tombstone. Only brokers may write [`ERASED`].
pub(super) const ERASURE: &[u8] = b"flowstone.erasure";

/// A record that owns its bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OwnedRecord {
    pub(crate) offset: i64,
    pub(crate) timestamp: i64,
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) headers: Vec<Header>,
}

pub(crate) trait Records {
    fn count(&self) -> usize;

    fn raw(&self, index: usize) -> Option<Raw<'_>>;

    fn owned(&self, index: usize) -> Option<OwnedRecord>;

    fn headers(&self, index: usize) -> Vec<Header>;

    /// Returns the value of a record's last header with this name.
    fn header(&self, index: usize, name: &[u8]) -> Option<Option<&[u8]>>;

    fn is_erasure(&self, index: usize) -> bool {
        self.raw(index).is_some_and(|raw| raw.value.is_none())
            && self.headers(index).iter().any(|(name, _)| name == ERASED)
    }

    /// Returns about how much memory the records take.
    fn memory_bytes(&self) -> usize {
        (0..).map_while(|index| self.raw(index)).map(|raw| raw.bytes() + RECORD_BYTES).sum()
    }
}

/// Committed records of one partition, in order. There may be none: markers and aborted records only move `next`.
#[derive(Clone)]
pub(crate) struct Fetch {
    pub(crate) records: Rc<dyn Records>,
    pub(crate) next: Cursor,
    /// Offset up to which the partition can be read now.
    pub(crate) stable_end: i64,
    /// Offset below which the partition may have lost tombstones.
    pub(crate) tombstones_removed_to: i64,
}

impl Fetch {
    pub(crate) fn iter(&self) -> impl Iterator<Item = Raw<'_>> {
        (0..).map_while(|index| self.records.raw(index))
    }

    /// Returns the fetch as if the partition ended at this offset.
    pub(crate) fn up_to(self, end: i64) -> Self {
        if self.next.offset <= end {
            return Self { stable_end: end, ..self };
        }
        let records = (0..).map_while(|index| self.records.owned(index).filter(|record| record.offset < end));
        let (records, next) = (Rc::new(records.collect::<Vec<_>>()), Cursor { offset: end, leader_epoch: -1 });
        Self { records, next, stable_end: end, ..self }
    }
}

impl From<Fetched> for Fetch {
    fn from(fetched: Fetched) -> Self {
        let Fetched { batch, next, last_stable_offset, tombstones_removed_to, .. } = fetched;
        Self { records: Rc::new(batch), next, stable_end: last_stable_offset, tombstones_removed_to }
    }
}

impl<'a> From<RecordRef<'a>> for Raw<'a> {
    #[inline]
    fn from(record: RecordRef<'a>) -> Self {
        let (key, value) = (record.key_bytes(), record.value_bytes());
        Self { offset: record.offset(), timestamp: record.timestamp(), key, value }
    }
}

impl From<RecordRef<'_>> for OwnedRecord {
    fn from(record: RecordRef<'_>) -> Self {
        Self {
            offset: record.offset(),
            timestamp: record.timestamp(),
            key: record.key_bytes().map(<[u8]>::to_vec),
            value: record.value_bytes().map(<[u8]>::to_vec),
            headers: headers_of(record),
        }
    }
}

#[inline]
fn headers_of(record: RecordRef<'_>) -> Vec<Header> {
    record.headers().map(|(key, value)| (key.to_vec(), value.map(<[u8]>::to_vec))).collect()
}

impl Raw<'_> {
    /// Returns the size of key and value.
    #[inline]
    pub(super) fn bytes(self) -> usize {
        self.key.map_or(0, <[u8]>::len) + self.value.map_or(0, <[u8]>::len)
    }

    /// Returns the plain form of a record that has these headers. The error is a whole reason to refuse the record.
    #[cfg(feature = "registry")]
    pub(crate) fn plain(self, wire: &Wire, mut headers: Vec<Header>) -> Result<OwnedRecord, String> {
        let (key, value) = wire.read((self.key, self.value), &mut headers)?;
        Ok(OwnedRecord { offset: self.offset, timestamp: self.timestamp, key, value, headers })
    }
}

impl OwnedRecord {
    pub(crate) fn raw(&self) -> Raw<'_> {
        Raw { offset: self.offset, timestamp: self.timestamp, key: self.key.as_deref(), value: self.value.as_deref() }
    }
}

impl Records for RecordBatch {
    fn count(&self) -> usize {
        self.len()
    }

    fn raw(&self, index: usize) -> Option<Raw<'_>> {
        self.get(index).map(Raw::from)
    }

    fn owned(&self, index: usize) -> Option<OwnedRecord> {
        self.get(index).map(OwnedRecord::from)
    }

    fn headers(&self, index: usize) -> Vec<Header> {
        self.get(index).map(headers_of).unwrap_or_default()
    }

    fn header(&self, index: usize, name: &[u8]) -> Option<Option<&[u8]>> {
        Some(self.get(index)?.headers().filter(|(theirs, _)| *theirs == name).last()?.1)
    }

    fn memory_bytes(&self) -> usize {
        RecordBatch::memory_bytes(self)
    }
}

impl Records for Vec<OwnedRecord> {
    fn count(&self) -> usize {
        self.len()
    }

    fn raw(&self, index: usize) -> Option<Raw<'_>> {
        self.get(index).map(OwnedRecord::raw)
    }

    fn owned(&self, index: usize) -> Option<OwnedRecord> {
        self.get(index).cloned()
    }

    fn headers(&self, index: usize) -> Vec<Header> {
        self.get(index).map(|record| record.headers.clone()).unwrap_or_default()
    }

    fn header(&self, index: usize, name: &[u8]) -> Option<Option<&[u8]>> {
        last_header(&self.get(index)?.headers, name)
    }
}

pub(crate) fn last_header<'a>(headers: &'a [Header], name: &[u8]) -> Option<Option<&'a [u8]>> {
    Some(headers.iter().rfind(|(theirs, _)| theirs == name)?.1.as_deref())
}
