//! Types for a record to send, and for the location of an acknowledged record.

pub(crate) mod delay;

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use serde::Serialize;

use crate::error::{Error, ErrorCode, Result};

/// Bytes of a key, value or header, borrowed or owned. `Null` is Kafka's null, which differs from empty bytes.
///
/// Can be created with `into()` from `&str`, `String`, `&[u8]`, `&[u8; N]`, `Vec<u8>`, [`Bytes`], references to these,
/// and `Option` of them (`None` is null).
#[derive(Clone, Debug, Default)]
pub enum Payload<'a> {
    /// A null key, value or header value. This differs from an empty one.
    #[default]
    Null,
    /// Bytes borrowed from the caller, without a copy.
    Borrowed(&'a [u8]),
    /// Bytes owned by the record.
    Owned(Vec<u8>),
    /// A reference-counted buffer, which the record shares instead of copying it.
    Shared(Bytes),
}

impl Payload<'_> {
    /// Returns the payload's bytes, or `None` if the payload is null.
    #[inline]
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Null => None,
            Self::Borrowed(bytes) => Some(bytes),
            Self::Owned(bytes) => Some(bytes),
            Self::Shared(bytes) => Some(bytes),
        }
    }
}

impl<'a> From<&'a [u8]> for Payload<'a> {
    #[inline]
    fn from(bytes: &'a [u8]) -> Self {
        Self::Borrowed(bytes)
    }
}

impl<'a, const N: usize> From<&'a [u8; N]> for Payload<'a> {
    #[inline]
    fn from(bytes: &'a [u8; N]) -> Self {
        Self::Borrowed(bytes)
    }
}

impl<'a> From<&'a str> for Payload<'a> {
    #[inline]
    fn from(text: &'a str) -> Self {
        Self::Borrowed(text.as_bytes())
    }
}

impl<'a> From<&'a String> for Payload<'a> {
    #[inline]
    fn from(text: &'a String) -> Self {
        Self::Borrowed(text.as_bytes())
    }
}

impl<'a> From<&'a Vec<u8>> for Payload<'a> {
    #[inline]
    fn from(bytes: &'a Vec<u8>) -> Self {
        Self::Borrowed(bytes)
    }
}

impl<'a> From<&'a Bytes> for Payload<'a> {
    #[inline]
    fn from(bytes: &'a Bytes) -> Self {
        Self::Borrowed(bytes)
    }
}

impl From<String> for Payload<'_> {
    #[inline]
    fn from(text: String) -> Self {
        Self::Owned(text.into_bytes())
    }
}

impl From<Vec<u8>> for Payload<'_> {
    #[inline]
    fn from(bytes: Vec<u8>) -> Self {
        Self::Owned(bytes)
    }
}

impl From<Bytes> for Payload<'_> {
    #[inline]
    fn from(bytes: Bytes) -> Self {
        Self::Shared(bytes)
    }
}

impl<'a, T: Into<Payload<'a>>> From<Option<T>> for Payload<'a> {
    #[inline]
    fn from(bytes: Option<T>) -> Self {
        bytes.map_or(Self::Null, Into::into)
    }
}

/// A record to send. It has a topic, and optionally a partition, timestamp, key, value and headers.
///
/// ```
/// use flowstone_client::Record;
/// let record = Record::to("orders").key("order-17").value("2 apples").header("source", "web");
/// assert_eq!(record.key_bytes(), Some(&b"order-17"[..]));
/// ```
#[derive(Clone, Debug)]
#[must_use = "a record does nothing until it is sent"]
pub struct Record<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: Option<i32>,
    pub(crate) timestamp: Option<i64>,
    pub(crate) key: Payload<'a>,
    pub(crate) value: Payload<'a>,
    pub(crate) headers: Vec<(Payload<'a>, Payload<'a>)>,
    /// Whether [`Self::deliver_at`] or [`Self::delay`] has set a time that the producer must refuse.
    pub(crate) is_delayed_too_long: bool,
}

impl<'a> Record<'a> {
    /// Creates a record for this topic. Its key and value are null.
    #[inline]
    pub fn to(topic: &'a str) -> Self {
        Self {
            topic,
            partition: None,
            timestamp: None,
            key: Payload::Null,
            value: Payload::Null,
            headers: Vec::new(),
            is_delayed_too_long: false,
        }
    }

    /// Sets the key. By default records with the same key go to the same partition.
    #[inline]
    pub fn key(mut self, key: impl Into<Payload<'a>>) -> Self {
        self.key = key.into();
        self
    }

    /// Sets the record's value. An empty value is not the same as a null value.
    #[inline]
    pub fn value(mut self, value: impl Into<Payload<'a>>) -> Self {
        self.value = value.into();
        self
    }

    /// Encodes `value` as JSON and sets the result as the record's value.
    ///
    /// # Errors
    /// `INVALID_RECORD` if the value cannot be encoded as JSON.
    pub fn json<T: Serialize + ?Sized>(mut self, value: &T) -> Result<Self> {
        self.value = json_payload(value).map_err(|error| error.at_topic(self.topic))?;
        Ok(self)
    }

    /// Adds a header to the record. Headers keep their order, and a key may occur several times.
    pub fn header(mut self, key: impl Into<Payload<'a>>, value: impl Into<Payload<'a>>) -> Self {
        self.headers.push((key.into(), value.into()));
        self
    }

    /// Sets the partition to which the record is sent. If not set, the producer's partitioner chooses one.
    #[inline]
    pub fn partition(mut self, partition: i32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Sets the record's timestamp, with millisecond precision; the time of sending by default.
    pub fn timestamp(mut self, at: SystemTime) -> Self {
        self.timestamp = Some(unix_millis(at));
        self
    }

    /// Sets the record's timestamp, in milliseconds since 1970; the time of sending by default.
    pub fn timestamp_millis(mut self, millis: i64) -> Self {
        self.timestamp = Some(millis);
        self
    }

    /// Returns the name of the topic to which the record is sent.
    pub fn topic(&self) -> &str {
        self.topic
    }

    /// Returns the bytes of the record's key; `None` for null.
    #[inline]
    pub fn key_bytes(&self) -> Option<&[u8]> {
        self.key.as_bytes()
    }

    /// Returns the bytes of the record's value; `None` for null.
    #[inline]
    pub fn value_bytes(&self) -> Option<&[u8]> {
        self.value.as_bytes()
    }

    /// Returns an upper bound for the size of the record in a batch, in bytes.
    #[inline]
    pub(crate) fn bytes_max(&self) -> usize {
        // Length, attributes, timestamp delta, offset delta, lengths of key and value, and header count, each at its
        // maximum size.
        const FRAME: usize = 5 + 1 + 10 + 5 + 5 + 5 + 5;
        let of = |payload: &Payload<'_>| payload.as_bytes().map_or(0, <[u8]>::len);
        let headers: usize = self.headers.iter().map(|(key, value)| 10 + of(key) + of(value)).sum();
        FRAME + of(&self.key) + of(&self.value) + headers
    }
}

/// Where an acknowledged record is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordMetadata {
    /// Topic of the record.
    pub topic: Arc<str>,
    /// Partition in which the record is stored.
    pub partition: i32,
    /// Offset of the record; -1 if unknown. It is unknown with `acks=none`, because the broker sends no answer then,
    /// and for a retried duplicate so old that the broker no longer has its offset.
    pub offset: i64,
    /// Timestamp of the record, in milliseconds since 1970: the broker's time if the topic uses log append time,
    /// otherwise the producer's.
    pub timestamp: i64,
}

/// Encodes `value` as JSON.
pub(crate) fn json_payload<T: Serialize + ?Sized>(value: &T) -> Result<Payload<'static>> {
    serde_json::to_vec(value).map(Payload::Owned).map_err(|error| {
        Error::new(ErrorCode::InvalidRecord, format!("the value cannot be written as JSON: {error}")).caused_by(error)
    })
}

/// Returns the milliseconds since 1970 at this time; negative for times before 1970.
#[inline]
pub(crate) fn unix_millis(at: SystemTime) -> i64 {
    let millis = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
    match at.duration_since(UNIX_EPOCH) {
        Ok(since) => millis(since),
        Err(before) => -millis(before.duration()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_and_empty_differ() {
        let record = Record::to("t").key(None::<&str>).value("");
        assert_eq!((record.key_bytes(), record.value_bytes()), (None, Some(&b""[..])));
        assert_eq!(Record::to("t").value(Some(vec![1, 2])).value_bytes(), Some(&[1, 2][..]));
    }

    #[test]
    fn value_that_is_not_json_is_refused() {
        let bad = std::collections::BTreeMap::from([(vec![1], 2)]);
        let error = Record::to("t").json(&bad).unwrap_err();
        assert_eq!((error.code(), error.topic()), (ErrorCode::InvalidRecord, Some("t")));
        assert_eq!(Record::to("t").json(&[1, 2]).unwrap().value_bytes(), Some(&b"[1,2]"[..]));
    }

    #[test]
    fn times_before_1970_are_negative() {
        assert_eq!(unix_millis(UNIX_EPOCH + Duration::from_millis(1500)), 1500);
        assert_eq!(unix_millis(UNIX_EPOCH - Duration::from_millis(1500)), -1500);
    }
}
