//! What a topic demands of each single record: a key, and a plausible timestamp.

use bytes::Bytes;

use super::records;
use crate::batch::error::BatchError;
use crate::batch::limits::ValidationLimits;
use crate::ids::Timestamp;

/// The part of [`ValidationLimits`] that applies to each record.
pub(super) struct RecordRules {
    earliest: Timestamp,
    latest: Timestamp,
    require_keys: bool,
}

impl RecordRules {
    pub(super) fn new(limits: &ValidationLimits) -> Self {
        let (earliest, latest) = if limits.any_timestamp {
            (Timestamp::new(i64::MIN), Timestamp::new(i64::MAX))
        } else {
            let earliest = if limits.missing_timestamps { Timestamp::NONE } else { Timestamp::new(0) };
            (earliest, limits.now.after(limits.max_timestamp_ahead))
        };
        Self { earliest, latest, require_keys: limits.require_keys }
    }

    /// Checks the record with the index `record` in its batch.
    #[inline(always)]
    pub(super) fn check(&self, record: i32, timestamp: Timestamp, has_key: bool) -> Result<(), BatchError> {
        if self.require_keys && !has_key {
            return Err(BatchError::MissingKey { record });
        }
        if timestamp < self.earliest || timestamp > self.latest {
            return Err(BatchError::Timestamp { record, timestamp, latest: self.latest });
        }
        Ok(())
    }
}

/// Returns a [`BatchError::MissingKey`] or a [`BatchError::Timestamp`] for each such record of a batch, at most
/// `count_max`. Validation stops at the first one. The list ends where the batch cannot be read.
pub fn bad_records(batch: Bytes, limits: &ValidationLimits, count_max: usize) -> Vec<BatchError> {
    let (rules, mut bad) = (RecordRules::new(limits), Vec::new());
    let Ok(mut records) = records(batch, limits.max_decompressed_bytes) else { return bad };
    for index in 0.. {
        let Some(Ok(record)) = records.next_view().filter(|_| bad.len() < count_max) else { break };
        bad.extend(rules.check(index, record.timestamp, record.key.is_some()).err());
    }
    bad
}
