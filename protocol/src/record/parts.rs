//! [`Parts`]: the result of parsing one record.

/// Name of the header that marks the tombstone of an erasure. No producer can set it.
pub const ERASED_HEADER: &str = "flowstone-erased";

/// Positions of one record's parts within the batch's decompressed records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Parts {
    pub(super) timestamp_delta: i64,
    pub(super) offset_delta: i32,
    pub(super) key: Option<Span>,
    pub(super) value: Option<Span>,
    pub(super) header_count: usize,
    pub(super) headers_at: usize,
    /// Whether a header may be [`ERASED_HEADER`].
    pub(super) may_be_marked: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) at: usize,
    pub(super) bytes: usize,
}
