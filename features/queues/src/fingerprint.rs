//! [`Fingerprint`]: tells whether a record is the job that a dead letter is about.
//!
//! Topic, partition and offset do not tell that. A topic that is created again, restored or recovered uses its offsets
//! again, and so does a standby after a forced promotion.

use flowstone_protocol::murmur2::murmur2;
use flowstone_protocol::record::ERASED_HEADER;
use flowstone_protocol::{Record, Timestamp};

use crate::block::DELIVER_AT_HEADER;

/// The beginning of the headers that a queue adds to a dead letter.
const LETTER_HEADERS: &[u8] = b"__dlq.errors.";

/// What a dead letter knows of its job's record. A record is that job only if it fits all that is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint {
    /// The checksum of the letter's copy of the key, value and headers.
    pub content: Option<u32>,
    /// The [`record_checksum`] in the letter's header.
    pub record: Option<u32>,
    /// The highest timestamp that the record can have.
    pub written_by: Option<Timestamp>,
}

impl Fingerprint {
    /// Returns the fingerprint in a dead letter. `checksum` is from its header, if it [needed one](needs_checksum).
    pub fn of_letter(letter: &Record, checksum: Option<u32>) -> Self {
        Self {
            content: has_content(letter).then(|| murmur2(&content(letter))),
            record: checksum,
            written_by: checksum.is_none().then_some(letter.timestamp),
        }
    }

    /// Returns whether `record` is the letter's job.
    pub fn fits(&self, record: &Record) -> bool {
        self.content.is_none_or(|checksum| murmur2(&content(record)) == checksum)
            && self.record.is_none_or(|checksum| record_checksum(record) == checksum)
            && self.written_by.is_none_or(|latest| record.timestamp <= latest)
    }

    /// Returns whether two letters are known to be about different records.
    pub fn contradicts(&self, other: &Self) -> bool {
        let differ = |own: Option<u32>, others: Option<u32>| own.zip(others).is_some_and(|(own, others)| own != others);
        differ(self.content, other.content) || differ(self.record, other.record)
    }
}

/// Returns whether a letter of the time `now` would not identify `record` without its checksum. That is so if the
/// letter copies nothing of it, or seems older than it. All other letters keep to the headers that Kafka writes.
pub fn needs_checksum(record: &Record, is_copied: bool, now: Timestamp) -> bool {
    !is_copied || !has_content(record) || record.timestamp > now
}

/// Returns the checksum of a record's key, value, headers and timestamp. Dead letters store it, so it must not change.
/// It has only 32 bits, because a letter without a key outlives the erasure of that key.
pub fn record_checksum(record: &Record) -> u32 {
    let mut bytes = content(record);
    bytes.extend(record.timestamp.get().to_be_bytes());
    murmur2(&bytes)
}

fn has_content(record: &Record) -> bool {
    record.key.is_some() || record.value.is_some() || record.headers.iter().any(|(name, _)| is_shared(name))
}

/// Returns whether a job and the copy in its letter both have a header of this name, if one has it.
fn is_shared(name: &[u8]) -> bool {
    !name.starts_with(LETTER_HEADERS) && name != DELIVER_AT_HEADER.as_bytes() && name != ERASED_HEADER.as_bytes()
}

/// Joins all that a job and its copy have in common. Each part begins with its length, which is -1 for null.
fn content(record: &Record) -> Vec<u8> {
    let mut parts = vec![record.key.as_deref(), record.value.as_deref()];
    for (name, value) in record.headers.iter().filter(|(name, _)| is_shared(name)) {
        parts.extend([Some(&name[..]), value.as_deref()]);
    }

    let mut bytes = Vec::new();
    for part in parts {
        let length = part.map_or(-1, |part| part.len() as i64);
        bytes.extend(length.to_be_bytes());
        bytes.extend_from_slice(part.unwrap_or_default());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use flowstone_protocol::Offset;

    use super::*;

    fn record(time: i64, key: Option<&'static str>, value: Option<&'static str>, headers: &[&'static str]) -> Record {
        Record {
            offset: Offset::ZERO,
            timestamp: Timestamp::new(time),
            key: key.map(Bytes::from),
            value: value.map(Bytes::from),
            headers: headers.iter().map(|name| (Bytes::from(*name), None)).collect(),
        }
    }

    #[test]
    fn copy_fits_only_an_earlier_record_with_its_key_value_and_headers() {
        let letter = record(20, Some("ann"), Some("pay"), &["trace", "__dlq.errors.group"]);
        let fingerprint = Fingerprint::of_letter(&letter, None);
        assert!(fingerprint.fits(&record(20, Some("ann"), Some("pay"), &[DELIVER_AT_HEADER, "trace"])));

        for other in [
            record(10, Some("bob"), Some("pay"), &["trace"]),
            record(10, None, Some("pay"), &["trace"]),
            record(10, Some("an"), Some("npay"), &["trace"]),
            record(10, Some("ann"), None, &["trace"]),
            record(10, Some("ann"), Some("pay"), &[]),
            record(21, Some("ann"), Some("pay"), &["trace"]),
        ] {
            assert!(!fingerprint.fits(&other), "{other:?}");
        }
    }

    #[test]
    fn letter_without_a_copy_goes_by_its_checksum_or_else_by_its_time() {
        let job = record(30, Some("ann"), Some("pay"), &[]);
        let letter = record(20, None, None, &["__dlq.errors.group"]);

        let checked = Fingerprint::of_letter(&letter, Some(record_checksum(&job)));
        assert!(checked.fits(&job));
        assert!(!checked.fits(&record(30, Some("bob"), Some("pay"), &[])));
        assert!(!checked.fits(&record(10, Some("ann"), Some("pay"), &[])));

        let of_earlier_release = Fingerprint::of_letter(&letter, None);
        assert!(of_earlier_release.fits(&record(10, Some("ann"), Some("pay"), &[])));
        assert!(!of_earlier_release.fits(&job));
    }

    #[test]
    fn checksum_is_needed_unless_the_letter_copies_an_earlier_record() {
        let now = Timestamp::new(20);
        assert!(!needs_checksum(&record(20, None, Some("pay"), &[]), true, now));
        assert!(needs_checksum(&record(20, None, Some("pay"), &[]), false, now));
        assert!(needs_checksum(&record(21, None, Some("pay"), &[]), true, now));
        assert!(needs_checksum(&record(20, None, None, &[DELIVER_AT_HEADER]), true, now));
    }
}
