//! [`Event`]: a record to append to a key.

use bytes::Bytes;
use flowstone_protocol::pb;
use serde::Serialize;

use crate::error::Result;
use crate::record::{Payload, json_payload};

/// A record to append to a key. It has a value, and optionally headers and a timestamp.
#[derive(Clone, Debug)]
#[must_use = "an event does nothing until it is appended"]
pub struct Event<'a> {
    value: Payload<'a>,
    headers: Vec<(Payload<'a>, Payload<'a>)>,
    timestamp: Option<i64>,
}

impl<'a> Event<'a> {
    /// Creates an event with this value. A null value is a tombstone, which deletes the key.
    pub fn new(value: impl Into<Payload<'a>>) -> Self {
        Self { value: value.into(), headers: Vec::new(), timestamp: None }
    }

    /// Creates an event whose value is `value` as JSON.
    ///
    /// # Errors
    /// `INVALID_RECORD` if the value cannot be encoded as JSON.
    pub fn json<T: Serialize + ?Sized>(value: &T) -> Result<Self> {
        json_payload(value).map(Self::new)
    }

    /// Adds a header. Headers keep their order, and a name may occur several times.
    pub fn header(mut self, name: impl Into<Payload<'a>>, value: impl Into<Payload<'a>>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Sets the timestamp, in milliseconds since 1970; the broker's time by default.
    pub fn timestamp_millis(mut self, millis: i64) -> Self {
        self.timestamp = Some(millis);
        self
    }

    fn into_pb(self) -> pb::KeyEvent {
        let header = |(name, value)| pb::KeyHeader { name: shared(name).unwrap_or_default(), value: shared(value) };
        let headers = self.headers.into_iter().map(header).collect();
        pb::KeyEvent { value: shared(self.value), headers, timestamp: self.timestamp }
    }
}

pub(super) fn to_pb<'a>(events: impl IntoIterator<Item = Event<'a>>) -> Vec<pb::KeyEvent> {
    events.into_iter().map(Event::into_pb).collect()
}

fn shared(payload: Payload<'_>) -> Option<Bytes> {
    match payload {
        Payload::Null => None,
        Payload::Borrowed(bytes) => Some(Bytes::copy_from_slice(bytes)),
        Payload::Owned(bytes) => Some(bytes.into()),
        Payload::Shared(bytes) => Some(bytes),
    }
}
