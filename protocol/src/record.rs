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
pub mod delay;
pub(crate) mod error;
mod iter;
mod parser;
mod parts;
pub mod rules;
mod selection;
mod shortcut;

use bytes::Bytes;

pub use self::builder::RecordBatchBuilder;
pub(crate) use self::builder::seal;
pub use self::error::RecordError;
pub use self::iter::{RecordIter, RecordLayout, RecordView, headers_at, records, records_through};
pub(crate) use self::parser::walk;
pub use self::parts::ERASED_HEADER;
pub use self::selection::batch_of;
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
