//! The records of a batch: built in one pass into the batch's buffer, and read without copying.
//!
//! ```text
//! | length | attributes | timestamp delta | offset delta | key length | key | value length | value | header count | headers... |
//! | varint | i8, unused | varint          | varint       | varint     |     | varint       |       | varint       |            |
//!          |<------------------------------------------------- length -------------------------------------------------->|
//! header: | key length, varint | key | value length, varint | value |            a length of -1 is null (not for a header's key)
//! ```

mod builder;
pub mod cleaning;
mod iter;
mod parser;
pub mod rules;
mod shortcut;

use bytes::Bytes;

pub use self::builder::RecordBatchBuilder;
pub(crate) use self::builder::seal;
pub use self::iter::{RecordIter, RecordLayout, RecordView, headers_at, records};
pub(crate) use self::parser::walk;
use crate::ids::{Offset, Timestamp};

/// One record as a consumer sees it. Key, value and headers share the batch's memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Offset of the record in its partition.
    pub offset: Offset,
    /// Timestamp set by the producer, or by the leader if the topic uses `LogAppendTime`.
    pub timestamp: Timestamp,
    /// Key of the record; `None` if it is null.
    pub key: Option<Bytes>,
    /// Value of the record. `None` stands for null, which is a tombstone in a compacted topic.
    pub value: Option<Bytes>,
    /// Headers of the record, in order. Keys may repeat.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
}

/// Reasons why a record is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// The batch ends within the record.
    #[error("the batch ends in the middle of the record")]
    CutShort,
    /// A varint is longer than its type allows.
    #[error("a varint is longer than its type allows")]
    Varint,
    /// A length within the record is negative or exceeds the record.
    #[error("a length is negative or reaches beyond the record")]
    Length,
    /// The record declares a negative number of headers, or more headers than its length can hold.
    #[error("its header count is too large for its length")]
    HeaderCount,
    /// The lengths of the record's parts do not add up to its length.
    #[error("its fields do not add up to its length")]
    Sum,
    /// The record's offset delta is out of order, or outside its batch. The deltas of a produced batch must be 0, 1, 2
    /// and so on.
    #[error("its offset delta does not follow that of the previous record")]
    OffsetDelta,
}
