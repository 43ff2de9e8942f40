//! A borrowed view of a consumed record, so that output formatting does not depend on the client library's record type.

use flowstone_client::{ConsumerRecord, RecordRef};
use flowstone_registry::Part;

/// A borrowed record with its topic, partition and offset.
#[derive(Clone, Debug)]
pub struct RecordView<'a> {
    /// Name of the topic.
    pub topic: &'a str,
    /// Number of the partition.
    pub partition: i32,
    /// Offset in the partition.
    pub offset: i64,
    /// Timestamp of the record, in milliseconds since 1970.
    pub timestamp: i64,
    /// `None` is a null key, which differs from an empty one.
    pub key: Option<&'a [u8]>,
    /// `None` is a null value: a tombstone.
    pub value: Option<&'a [u8]>,
    /// The record's headers in their original order. A key may occur more than once.
    pub headers: Vec<(&'a [u8], Option<&'a [u8]>)>,
}

impl<'a> RecordView<'a> {
    /// Returns the key or the value.
    #[inline]
    pub fn part(&self, part: Part) -> Option<&'a [u8]> {
        if part == Part::Key { self.key } else { self.value }
    }
}

impl<'a> From<RecordRef<'a>> for RecordView<'a> {
    #[inline]
    fn from(record: RecordRef<'a>) -> Self {
        RecordView {
            topic: record.topic(),
            partition: record.partition(),
            offset: record.offset(),
            timestamp: record.timestamp(),
            key: record.key_bytes(),
            value: record.value_bytes(),
            headers: record.headers().collect(),
        }
    }
}

impl<'a> From<&'a ConsumerRecord> for RecordView<'a> {
    fn from(record: &'a ConsumerRecord) -> Self {
        RecordView {
            topic: &record.topic,
            partition: record.partition,
            offset: record.offset,
            timestamp: record.timestamp,
            key: record.key_bytes(),
            value: record.value_bytes(),
            headers: record.headers.iter().map(|(key, value)| (&key[..], value.as_deref())).collect(),
        }
    }
}
