//! What a topic demands of each single record: a key, and a plausible timestamp.

use bytes::Bytes;

use super::records;
use crate::batch::error::BatchError;
use crate::batch::limits::ValidationLimits;
use crate::ids::Timestamp;

/// The part of [`ValidationLimits`] that applies to each record.
pub(super) struct RecordRules {
    /// Lowest value that is a timestamp, or stands for none.
    lowest: Timestamp,
    /// Earliest time that a record with a timestamp may have.
    earliest: Timestamp,
    latest: Timestamp,
    require_keys: bool,
}

impl RecordRules {
    pub(super) fn new(limits: &ValidationLimits) -> Self {
        let require_keys = limits.require_keys;
        if limits.any_timestamp {
            let lowest = Timestamp::new(i64::MIN);
            return Self { lowest, earliest: lowest, latest: Timestamp::new(i64::MAX), require_keys };
        }
        Self {
            lowest: if limits.missing_timestamps { Timestamp::NONE } else { Timestamp::new(0) },
            earliest: limits.now.before(limits.max_timestamp_behind),
            latest: limits.now.after(limits.max_timestamp_ahead),
            require_keys,
        }
    }

    /// Checks the record with the index `record` in its batch.
    #[inline(always)]
    pub(super) fn check(&self, record: i32, timestamp: Timestamp, has_key: bool) -> Result<(), BatchError> {
        if self.require_keys && !has_key {
            return Err(BatchError::MissingKey { record });
        }
        if timestamp < self.lowest || timestamp > self.latest {
            return Err(BatchError::Timestamp { record, timestamp, latest: self.latest });
        }
        // As in Kafka, a record without a timestamp has no age.
        if timestamp < self.earliest && timestamp != Timestamp::NONE {
            return Err(BatchError::TooOld { record, timestamp, earliest: self.earliest, latest: self.latest });
        }
        Ok(())
    }
}

/// Returns an error for each record of a batch that lacks a key or has a wrong timestamp, at most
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
