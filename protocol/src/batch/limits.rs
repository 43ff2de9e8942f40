//! [`ValidationLimits`]: what a topic accepts in a batch.

use std::time::Duration;

use crate::ids::Timestamp;

/// Limits for a produced batch.
#[derive(Clone, Copy, Debug)]
pub struct ValidationLimits {
    /// Maximum size of the batch as it is sent, in bytes, including the header (`max.message.bytes`).
    pub max_bytes: usize,
    /// Maximum size of the batch's records after decompression, in bytes.
    pub max_decompressed_bytes: usize,
    /// Maximum number of records in the batch.
    pub max_records: i32,
    /// The current time.
    pub now: Timestamp,
    /// Maximum time by which a record's timestamp may be later than the current time.
    pub max_timestamp_ahead: Duration,
    /// Maximum time by which a record's timestamp may be earlier than the current time.
    pub max_timestamp_behind: Duration,
    /// Whether to accept any record timestamp. Set if the leader overwrites the timestamps anyway
    /// (`message.timestamp.type=LogAppendTime`).
    pub any_timestamp: bool,
    /// Whether records may have no timestamp (-1).
    pub missing_timestamps: bool,
    /// Whether every record must have a key (compacted topics).
    pub require_keys: bool,
    /// Whether the batch may be a part of a [request](crate::requests).
    pub requests: bool,
}

impl ValidationLimits {
    /// Default for how far a record's timestamp may be ahead of the current time.
    pub const TIMESTAMP_AHEAD: Duration = Duration::from_secs(60 * 60);

    /// Returns the default limits for a topic whose `max.message.bytes` is `max_bytes`. A batch may decompress to 64
    /// MiB or `max_bytes`, whichever is larger. The record count is unlimited and keys are optional. Each record needs
    /// a timestamp no more than an hour after `now`.
    pub fn new(max_bytes: usize, now: Timestamp) -> Self {
        Self {
            max_bytes,
            max_decompressed_bytes: max_bytes.max(64 << 20),
            max_records: i32::MAX,
            now,
            max_timestamp_ahead: Self::TIMESTAMP_AHEAD,
            max_timestamp_behind: Duration::MAX,
            any_timestamp: false,
            missing_timestamps: false,
            require_keys: false,
            requests: false,
        }
    }
}
