//! A faster way to read nearly all records: valid ones in memory, whose varints have at most three bytes.
//!
//! It reports no errors. Every other record is left to [`parts`](super::parser::parts), which does.

use super::parts::{ERASED_HEADER, Parts, Span};
use crate::varint::unzigzag;

/// Reads the record at the position `at`. Returns its parts and the position of the next record.
#[inline(always)]
pub(super) fn read(records: &[u8], mut at: usize) -> Option<(Parts, usize)> {
    let end = length(varint(records, &mut at)?)? + at;
    // Attributes byte: no bit has a meaning.
    at += 1;
    let timestamp_delta = unzigzag(varint(records, &mut at)?.into());
    let offset_delta = unzigzag(varint(records, &mut at)?.into()) as i32;
    let key = nullable(records, &mut at)?;
    let value = nullable(records, &mut at)?;
    let header_count = length(varint(records, &mut at)?)?;
    let (headers_at, mut may_be_marked) = (at, false);
    for _ in 0..header_count {
        // A header's key must not be null.
        let name = nullable(records, &mut at)??;
        may_be_marked |= records.get(name.at..at) == Some(ERASED_HEADER.as_bytes());
        nullable(records, &mut at)?;
        if at > end {
            return None;
        }
    }
    // The position only grows, so this also shows that all parts lie within the record.
    let is_whole = at == end && end <= records.len();
    is_whole
        .then_some((Parts { timestamp_delta, offset_delta, key, value, header_count, headers_at, may_be_marked }, end))
}

/// Reads a varint of at most three bytes, and leaves it in its zigzag form.
#[inline(always)]
fn varint(records: &[u8], at: &mut usize) -> Option<u32> {
    let first = u32::from(*records.get(*at)?);
    if first < 0x80 {
        *at += 1;
        return Some(first);
    }
    let second = u32::from(*records.get(*at + 1)?);
    if second < 0x80 {
        *at += 2;
        return Some((first & 0x7f) | second << 7);
    }
    let third = u32::from(*records.get(*at + 2)?);
    *at += 3;
    (third < 0x80).then_some((first & 0x7f) | (second & 0x7f) << 7 | third << 14)
}

/// Converts a length from its zigzag form. Returns `None` if it is negative.
#[inline(always)]
fn length(zigzag: u32) -> Option<usize> {
    (zigzag & 1 == 0).then_some(zigzag as usize >> 1)
}

/// Reads the length of a key or value, and skips its bytes. The inner `None` stands for null.
#[inline(always)]
fn nullable(records: &[u8], at: &mut usize) -> Option<Option<Span>> {
    /// The length -1 in zigzag form.
    const NULL: u32 = 1;
    let zigzag = varint(records, at)?;
    if zigzag == NULL {
        return Some(None);
    }
    let span = Span { at: *at, bytes: length(zigzag)? };
    *at += span.bytes;
    Some(Some(span))
}

#[cfg(test)]
mod tests {
    use super::super::RecordBatchBuilder;
    use super::super::parser::{Slice, parts};
    use super::*;
    use crate::batch::header::HEADER_BYTES;
    use crate::{Compression, Timestamp};

    /// Returns whether the shortcut reads the record at the start of `bytes`. Panics if its result differs.
    fn is_read(bytes: &[u8]) -> bool {
        let Some(found) = read(bytes, 0) else { return false };
        let mut source = Slice { bytes, at: 0 };
        assert_eq!(parts(&mut source).ok().map(|parts| (parts, source.at)), Some(found), "{bytes:?}");
        true
    }

    fn record(key: Option<&[u8]>, value: Option<&[u8]>, headers: &[(&[u8], Option<&[u8]>)]) -> Vec<u8> {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.append(Timestamp::new(1), key, value, headers.iter().copied()).unwrap();
        builder.build()[HEADER_BYTES..].to_vec()
    }

    #[test]
    fn records_below_a_mebibyte_take_the_shortcut() {
        for bytes in [0, 63, 64, 8191, 8192, 1_000_000, 1 << 20] {
            let value = vec![0x80; bytes];
            assert_eq!(is_read(&record(None, Some(&value), &[(b"h", None)])), bytes < 1 << 20, "{bytes}");
        }
    }

    #[test]
    fn changed_or_cut_record_is_read_the_same_way_or_not_at_all() {
        let headers: [(&[u8], _); 2] = [(b"", Some(&[1, 0][..])), (&[1], None)];
        for whole in [record(None, None, &[]), record(Some(&[0]), Some(&[0; 70]), &[]), record(None, None, &headers)] {
            assert!(is_read(&whole));
            for at in 0..whole.len() {
                assert!(!is_read(&whole[..at]));
                for byte in 0..=u8::MAX {
                    let mut changed = whole.clone();
                    changed[at] = byte;
                    is_read(&changed);
                    // As if more records followed.
                    changed.extend([0; 200]);
                    is_read(&changed);
                }
            }
        }
    }
}
