//! The mark by which readers tell an erasure's tombstone from other tombstones.
//!
//! It is a header, because that is all that Kafka's clients show of a record. Brokers remove it from what producers send.
//! They do not refuse it: stream apps and copiers pass on the headers of their input.

use bytes::Bytes;

use crate::batch::{BatchError, BatchHeader};
use crate::record::{Record, RecordLayout, batch_of, headers_at, records};
use crate::rewrite::with_compression;
use crate::varint::push_varint;

pub use crate::record::ERASED_HEADER;

/// Name and value of the header that a broker gives to an erasure's tombstone.
pub const MARK: (&[u8], Option<&[u8]>) = (ERASED_HEADER.as_bytes(), Some(b"true"));

/// Returns whether a record with this value and these headers is the tombstone of an erasure.
pub fn is_erasure(value: Option<&[u8]>, header_names: impl IntoIterator<Item = impl AsRef<[u8]>>) -> bool {
    value.is_none() && header_names.into_iter().any(|name| name.as_ref() == MARK.0)
}

impl Record {
    /// Returns whether this is the tombstone of an erasure.
    pub fn is_erasure(&self) -> bool {
        is_erasure(self.value.as_deref(), self.headers.iter().map(|(name, _)| name))
    }
}

impl RecordLayout {
    /// Returns whether this is the tombstone of an erasure. `record_bytes` are those of the record's batch.
    pub fn is_erasure(&self, record_bytes: &[u8]) -> bool {
        let headers = headers_at(record_bytes, self.headers_at, self.header_count);
        self.value.is_none() && is_erasure(None, headers.map(|(name, _)| name))
    }
}

/// Returns a produced batch without the header [`ERASED_HEADER`] in any record; `None` if no record has it.
pub fn without_marks(batch: &Bytes, max_decompressed: usize) -> Result<Option<Bytes>, BatchError> {
    let mut iter = records(batch.clone(), max_decompressed)?;
    let (header, bytes) = (*iter.header(), iter.record_bytes().clone());
    let (mut kept, mut start, mut is_changed) = (Vec::with_capacity(bytes.len()), 0, false);
    while let Some(record) = iter.next_layout().transpose()? {
        if headers_at(&bytes, record.headers_at, record.header_count).any(|(name, _)| name == MARK.0) {
            push_unmarked(&header, &record, &bytes, &mut kept);
            is_changed = true;
        } else {
            kept.extend_from_slice(&bytes[start..iter.position()]);
        }
        start = iter.position();
    }
    if !is_changed {
        return Ok(None);
    }
    let plain = batch_of(&header, &[&kept], header.record_count as usize, header.last_offset());
    with_compression(&plain, header.attributes.compression()?, None, max_decompressed).map(Some)
}

fn push_unmarked(batch: &BatchHeader, record: &RecordLayout, bytes: &[u8], into: &mut Vec<u8>) {
    let headers = || headers_at(bytes, record.headers_at, record.header_count).filter(|(name, _)| *name != MARK.0);
    let push_field = |body: &mut Vec<u8>, field: Option<&[u8]>| {
        push_varint(body, field.map_or(-1, |field| field.len() as i64));
        body.extend_from_slice(field.unwrap_or_default());
    };
    // The first byte has the unused attributes.
    let mut body = vec![0];
    push_varint(&mut body, record.timestamp.get().wrapping_sub(batch.base_timestamp.get()));
    push_varint(&mut body, record.offset.get() - batch.base_offset.get());
    for field in [record.key, record.value] {
        push_field(&mut body, field.map(|(at, length)| &bytes[at..at + length]));
    }
    push_varint(&mut body, headers().count() as i64);
    for (name, value) in headers() {
        push_field(&mut body, Some(name));
        push_field(&mut body, value);
    }
    push_field(into, Some(&body));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{ValidationLimits, validate_noting_marks};
    use crate::{Compression, RecordBatchBuilder, Timestamp};

    #[test]
    fn mark_is_noticed_and_removed_wherever_it_lies() {
        let limits = ValidationLimits::new(4 << 20, Timestamp::new(9));
        let all = |batch: &Bytes| Vec::from_iter(records(batch.clone(), 4 << 20).unwrap().map(Result::unwrap));
        // The header crosses the end of the decompressor's window, and at last follows too long a key for the shortcut.
        let around_window = (32_700..32_770).map(|bytes| (Compression::Zstd, bytes));
        let cases = Compression::ALL.into_iter().map(|codec| (codec, 500)).chain(around_window);
        for (codec, key_bytes) in cases.chain([(Compression::None, 1 << 20)]) {
            let batch = |marks: usize| {
                let mut batch = RecordBatchBuilder::new(codec);
                let headers = || std::iter::repeat_n(MARK, marks).chain([(&b"sixteen-letters!"[..], None)]);
                batch.append(Timestamp::new(5), None, Some(b"first"), []).unwrap();
                batch.append(Timestamp::new(3), Some(&vec![7; key_bytes]), None, headers()).unwrap();
                batch.append(Timestamp::new(7), None, Some(b"last"), []).unwrap();
                batch.build()
            };
            assert_eq!(without_marks(&batch(0), 4 << 20), Ok(None));
            for marked in [batch(1), batch(2)] {
                assert!(all(&marked)[1].is_erasure() && validate_noting_marks(&marked, &limits).unwrap().1);
                let plain = without_marks(&marked, 4 << 20).unwrap().unwrap();
                assert!(!validate_noting_marks(&plain, &limits).unwrap().1, "{codec:?}, {key_bytes}");
                assert_eq!(all(&plain), all(&batch(0)));
            }
        }
    }
}
