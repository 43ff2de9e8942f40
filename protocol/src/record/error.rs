//! [`RecordError`]: the ways in which one record can be malformed.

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
