//! Payload of [`ControlType::LogStart`](flowstone_protocol::ControlType::LogStart), with which a leader deletes old
//! records.
//!
//! ```text
//! | log start, i64 | records end, i64 |     big-endian
//!
//!   offsets   0   1   2   3   4   5   6      C: a control batch
//!             C   x   x   x   C   C   x      x: a record
//!
//!   log start 6, records end 4: a reader whose next offset is 4, 5 or 6 has missed no record
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use flowstone_protocol::control::log_start_of;
use flowstone_protocol::{BatchError, Offset};

/// Content of a log entry that advances the log start. It holds the new log start offset, and the offset after the last
/// deleted record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogStart {
    /// New log start offset: the first offset that can still be read.
    pub offset: Offset,
    /// Offset after the last record that precedes the new log start. `None` if the entry does not say it. Encoding
    /// then stores the log start, which promises nothing to readers below it.
    pub records_end: Option<Offset>,
}

impl LogStart {
    /// Encodes the payload of a log-start control batch.
    pub fn encode(&self) -> Bytes {
        let mut payload = BytesMut::with_capacity(16);
        payload.put_i64(self.offset.get());
        payload.put_i64(self.records_end.unwrap_or(self.offset).get());
        payload.freeze()
    }

    /// Decodes the payload of a log-start control batch.
    ///
    /// # Errors
    /// Fails if the payload has a wrong length.
    pub fn decode(payload: &[u8]) -> Result<Self, BatchError> {
        let (offset, end) = payload.split_at(payload.len().min(8));
        // STORED(0.1.0): Its entries end after the offset.
        let records_end = if end.is_empty() { None } else { Some(log_start_of(end)?) };
        Ok(Self { offset: log_start_of(offset)?, records_end })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payload_is_read_with_and_without_records_end() {
        let start =
            |records_end: Option<i64>| LogStart { offset: Offset::new(6), records_end: records_end.map(Offset::new) };
        assert_eq!(LogStart::decode(&start(Some(4)).encode()), Ok(start(Some(4))));
        assert_eq!(LogStart::decode(&start(None).encode()), Ok(start(Some(6))));
        assert_eq!(LogStart::decode(&[0, 0, 0, 0, 0, 0, 0, 6]), Ok(start(None)));
        for length in [0, 7, 9, 15, 17] {
            assert!(LogStart::decode(&[0; 24][..length]).is_err(), "{length} bytes");
        }
    }
}
