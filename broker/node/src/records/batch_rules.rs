//! Checks a produced batch against the rules of its topic, and converts it to the form in which the topic stores it.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_basics::levels::gates;
use flowstone_coordination::config::topic::{CompressionPolicy, TimestampPolicy};
use flowstone_coordination::config::validation::Validation;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::batch::validate_noting_marks;
use flowstone_protocol::erased::without_marks;
use flowstone_protocol::partitioner::KeyPartitioner;
use flowstone_protocol::record::records;
use flowstone_protocol::record::rules::bad_records;
use flowstone_protocol::{
    BatchError, BatchHeader, Compression, Error, ErrorCode, PartitionId, ValidationLimits, rewrite,
};
use flowstone_replication::BatchKeys;

use super::queue_rules::{delay_warning, short_retention};
use super::schema_rules::{Failing, SchemaCheck, Unchecked};
use crate::access::Caller;
use crate::node::Node;
use crate::partitions::open::OpenPartition;

/// Maximum decompressed size of a batch that is checked on the thread of its connection. A larger batch is checked on a
/// separate thread, so that it does not delay other connections. The limit applies to the decompressed size, because a
/// few KiB may decompress to many MiB.
const CHECK_INLINE_BYTES_MAX: usize = 64 << 10;
/// Maximum number of bad records that a refusal names.
pub const BAD_RECORDS_MAX: usize = 10_000;

/// Why a batch was not written.
#[derive(Debug)]
pub struct Refused {
    pub error: Error,
    /// The records that are the cause.
    pub bad_records: Vec<BadRecord>,
}

/// A record for which its batch is refused.
#[derive(Debug)]
pub enum BadRecord {
    /// It lacks a key, or has a wrong timestamp.
    Rule(BatchError),
    Schema(Failing),
}

impl Refused {
    /// Returns whether a record is too old. The same batch may have passed at an earlier time.
    pub(super) fn has_old_record(&self) -> bool {
        self.bad_records.iter().any(|bad| matches!(bad, BadRecord::Rule(BatchError::TooOld { .. })))
    }
}

impl From<Error> for Refused {
    fn from(error: Error) -> Self {
        Self { error, bad_records: Vec::new() }
    }
}

/// A batch that has passed its checks, in the form in which its topic stores it.
#[derive(Debug)]
pub(super) struct Valid {
    pub(super) batch: Bytes,
    pub(super) header: BatchHeader,
    /// Keys of the batch; `None` unless the topic has a key index.
    pub(super) keys: Option<Box<BatchKeys>>,
    /// What the records have yet to pass, in [`check_schemas`]; `None` if they have passed, or the topic demands nothing.
    pub(super) unchecked: Option<Box<Validation>>,
    /// What the producer should know, although the batch is stored.
    pub(super) warning: Option<String>,
    /// Whether the topic has `flowstone.replication=bucket`.
    pub(super) uses_parcels: bool,
}

/// What a topic demands of its records' schemas.
struct SchemaRules {
    topic: Arc<str>,
    validation: Validation,
    /// `None` while the broker starts or stops.
    check: Option<Arc<dyn SchemaCheck>>,
}

/// Rules for the batches of one topic, from the settings of the topic and the broker: limits that a batch must obey,
/// and changes that the broker makes before it stores the batch.
pub(super) struct Rules {
    limits: ValidationLimits,
    codec: Option<Compression>,
    log_append_time: bool,
    uses_parcels: bool,
    /// The partition to which all keys must belong, the topic's number of partitions, and its partitioner. `None` unless
    /// the topic has a key index.
    key_place: Option<(PartitionId, i32, KeyPartitioner)>,
    schemas: Option<SchemaRules>,
    /// The topic's retention time, if a queue can lose a delayed record to it.
    short_retention: Option<Duration>,
    /// Whether the feature level lets partitions remember requests.
    stores_requests: bool,
    /// Whether a tombstone is exempt from `key_place`.
    tombstones_may_stray: bool,
}

impl Rules {
    pub(super) fn new(node: &Node, partition: &OpenPartition, now: Instant) -> Self {
        let (config, topic, tp) = (&node.config, partition.config(), partition.tp);
        let (level, short_retention) = node
            .table
            .with(|table| (table.feature_level().unsigned_abs(), short_retention(table, &partition.topic, &topic)));
        let log_append_time = topic.timestamps == TimestampPolicy::LogAppendTime;
        // A clock that is behind must not refuse producers, so the limit counts from the latest one.
        let times = node.clock.times_at(now);
        let behind_latest = flowstone_coordination::clocks::distance(times.stamp, times.latest);
        // Nor must a clock that is ahead, so the limit on a record's age counts from the earliest one.
        let ahead_of_earliest =
            flowstone_coordination::clocks::distance(times.earliest().unwrap_or(times.stamp), times.stamp);
        // The replica itself checks the topic's maximum batch size. If that maximum was lowered, a batch that is sent
        // again must still be answered with its offset.
        let limits = ValidationLimits {
            max_decompressed_bytes: config.limits.decompressed_bytes,
            max_records: i32::try_from(config.limits.records_per_batch).unwrap_or(i32::MAX),
            max_timestamp_ahead: topic.timestamp_ahead_max.saturating_add(behind_latest),
            max_timestamp_behind: topic.timestamp_behind_max.unwrap_or(Duration::MAX).saturating_add(ahead_of_earliest),
            // The topic replaces the timestamps. So the client's timestamps cannot be a reason to refuse a batch.
            any_timestamp: log_append_time,
            missing_timestamps: true,
            require_keys: topic.compaction.is_some(),
            ..ValidationLimits::new(config.batch_bytes_max(), times.stamp)
        };
        let codec = match topic.compression {
            CompressionPolicy::Producer => None,
            CompressionPolicy::Codec(codec) => Some(codec),
        };
        // A mirror has its source's keys, and its replica refuses producers with a better reason.
        let partitions = |table: &MetadataTable| {
            let topic = table.topic(tp.topic).filter(|topic| topic.live_mirror().is_none())?;
            i32::try_from(topic.partitions.len()).ok()
        };
        let place = || node.table.with(partitions).map(|all| (tp.partition, all, topic.partitioner));
        let key_place = topic.key_index.then(place).flatten();
        let schemas = topic.validation.map(|validation| SchemaRules {
            topic: Arc::clone(&partition.topic),
            validation,
            check: node.schema_check.get().and_then(Weak::upgrade),
        });
        let uses_parcels = topic.uses_parcels;
        Self {
            limits,
            codec,
            log_append_time,
            uses_parcels,
            key_place,
            schemas,
            short_retention,
            stores_requests: gates::STORED_REQUESTS.is_open_at(level),
            tombstones_may_stray: false,
        }
    }

    /// Accepts the batches of requests, and tombstones that follow a misplaced key. From one of Kafka's clients, such a
    /// tombstone would be a mistake of its partitioner, and would delete nothing.
    pub(super) fn take_own_batches(&mut self) {
        self.limits.requests = self.stores_requests;
        self.tombstones_may_stray = true;
    }

    /// Lifts the topic's limits on timestamps.
    pub(super) fn lift_timestamp_limits(&mut self) {
        self.limits.max_timestamp_ahead = Duration::MAX;
        self.limits.max_timestamp_behind = Duration::MAX;
    }

    /// Checks a batch like [`Self::check`], if that is quick. Returns `None` for slow work, which must be done on another
    /// thread: a change of the compression, many decompressed bytes, or the search for all bad records.
    pub(super) fn check_inline(&self, batch: &Bytes) -> Option<Result<Valid, Error>> {
        // A batch with an unreadable header is refused at once.
        if self.codec.is_some_and(|wanted| compression_of(batch).is_some_and(|sent| sent != wanted)) {
            return None;
        }
        let bytes_max = CHECK_INLINE_BYTES_MAX.min(self.limits.max_decompressed_bytes);
        let limits = ValidationLimits { max_decompressed_bytes: bytes_max, ..self.limits };
        match validate_noting_marks(batch, &limits) {
            Err(BatchError::DecompressedTooLarge { .. }) if bytes_max < self.limits.max_decompressed_bytes => None,
            Err(BatchError::Compression(_) | BatchError::MissingKey { .. }) => None,
            Err(BatchError::Timestamp { .. } | BatchError::TooOld { .. }) => None,
            Err(error) => Some(Err(error.into())),
            Ok((_, true)) => None,
            Ok((header, false)) => Some(self.rewritten(batch.clone(), header)),
        }
    }

    /// Validates a batch, removes marks of erasures, and applies the topic's compression and timestamp settings.
    pub(super) fn check(&self, mut batch: Bytes) -> Result<Valid, Refused> {
        let mut validated = validate_noting_marks(&batch, &self.limits);
        if matches!(validated, Err(BatchError::Compression(_))) && compression_of(&batch) == Some(Compression::Zstd) {
            // Levels 20 to 22 name a larger window than readers must support, even for a few bytes.
            let narrow = rewrite::with_narrow_zstd_window(&batch, self.limits.max_decompressed_bytes);
            batch = narrow.map_err(Error::from)?;
            validated = validate_noting_marks(&batch, &self.limits);
        }
        if matches!(validated, Ok((_, true)))
            && let Some(plain) = without_marks(&batch, self.limits.max_decompressed_bytes).map_err(Error::from)?
        {
            batch = plain;
            validated = validate_noting_marks(&batch, &self.limits);
        }
        match validated {
            Ok((header, _)) => Ok(self.rewritten(batch, header)?),
            Err(error @ (BatchError::MissingKey { .. } | BatchError::Timestamp { .. } | BatchError::TooOld { .. })) => {
                let bad_records = bad_records(batch, &self.limits, BAD_RECORDS_MAX).into_iter().map(BadRecord::Rule);
                Err(Refused { error: error.into(), bad_records: bad_records.collect() })
            }
            Err(error) => Err(Error::from(error).into()),
        }
    }

    /// Returns the topic's demands on schemas, unless the cache shows that the batch meets them.
    fn unchecked(&self, batch: &Bytes) -> Option<Box<Validation>> {
        let SchemaRules { topic, validation, check } = self.schemas.as_ref()?;
        let passes = check.as_ref().filter(|_| !validation.decodes()).is_some_and(|check| {
            let records = records(batch.clone(), self.limits.max_decompressed_bytes);
            records.is_ok_and(|records| check.passes_at_once(topic, *validation, records))
        });
        (!passes).then(|| Box::new(*validation))
    }

    /// Checks the keys of a well-formed batch, and gives it the compression and timestamps of its topic.
    fn rewritten(&self, mut batch: Bytes, header: BatchHeader) -> Result<Valid, Error> {
        let keys = match self.key_place {
            None => None,
            Some((partition, partitions, partitioner)) => {
                let bytes_max = self.limits.max_decompressed_bytes;
                let hashes = partitioner.key_hashes(
                    batch.clone(),
                    bytes_max,
                    (partition, partitions),
                    self.tombstones_may_stray,
                )?;
                Some(Box::new(BatchKeys { hashes, unchanged_from: None }))
            }
        };
        let unchecked = self.unchecked(&batch);
        let mut rewritten = false;
        if let Some(corrected) = rewrite::with_max_timestamp(&batch, header.max_timestamp)? {
            batch = corrected;
            rewritten = true;
        }
        if let Some(codec) = self.codec
            && header.attributes.compression()? != codec
        {
            batch = rewrite::with_compression(&batch, codec, None, self.limits.max_decompressed_bytes)?;
            rewritten = true;
        }
        if self.log_append_time {
            batch = rewrite::with_log_append_time(&batch, self.limits.now)?;
            rewritten = true;
        }
        let header = if rewritten { BatchHeader::parse(&batch)? } else { header };
        let ValidationLimits { max_decompressed_bytes, now, .. } = self.limits;
        let warning = self.short_retention.and_then(|time| delay_warning(&batch, time, max_decompressed_bytes, now));
        Ok(Valid { batch, header, keys, unchecked, warning, uses_parcels: self.uses_parcels })
    }
}

/// Checks the records of a well-formed batch against the schema registry. It may wait for the registry's coordinator.
///
/// # Errors
/// `INVALID_RECORD` if a record fails; a retriable error if that is unknown.
pub(super) async fn check_schemas(
    node: &Node,
    caller: &Caller,
    partition: &OpenPartition,
    validation: Validation,
    batch: Bytes,
    received: Instant,
) -> Result<(), Refused> {
    let check = node.schema_check.get().and_then(Weak::upgrade).ok_or_else(Error::shutting_down)?;
    let (topic_id, topic, client) = (partition.tp.topic, Arc::clone(&partition.topic), caller.address());
    let failing = check.failing(Unchecked { topic_id, topic, validation, batch, received, client }).await?;
    let Some(Failing { record, reason }) = failing.first() else { return Ok(()) };
    let error = Error::new(ErrorCode::InvalidRecord, format!("record {record} of the batch: {reason}"));
    Err(Refused { error, bad_records: failing.into_iter().map(BadRecord::Schema).collect() })
}

/// Runs a slow check of batches on another thread.
pub async fn check_aside<T: Send + 'static>(
    node: &Node,
    check: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    // Limits the concurrent checks to the number of cores, because each may need memory for a whole decompressed batch.
    // The semaphore is never closed.
    let _turn = node.checks.acquire().await;
    let interrupted =
        |_| Error::new(ErrorCode::Internal, "the validation of this batch was interrupted; send it again");
    tokio::task::spawn_blocking(check).await.map_err(interrupted)
}

/// Returns the codec of a batch; `None` if its header cannot be read.
fn compression_of(batch: &[u8]) -> Option<Compression> {
    BatchHeader::parse(batch).ok()?.attributes.compression().ok()
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{RecordBatchBuilder, Timestamp};

    use super::*;

    fn batch(compression: Compression, value_bytes: usize) -> Bytes {
        let mut batch = RecordBatchBuilder::new(compression);
        batch.append(Timestamp::new(1_000), None, Some(&vec![7; value_bytes]), []).expect("it fits");
        batch.build()
    }

    fn rules(codec: Option<Compression>, log_append_time: bool) -> Rules {
        Rules {
            limits: ValidationLimits::new(1 << 20, Timestamp::new(2_000)),
            codec,
            log_append_time,
            uses_parcels: false,
            key_place: None,
            schemas: None,
            short_retention: None,
            stores_requests: false,
            tombstones_may_stray: false,
        }
    }

    #[test]
    fn only_batches_that_are_quick_to_check_are_checked_inline() {
        let small = [batch(Compression::None, 1_000), batch(Compression::Zstd, 1_000)];
        let is_inline = |rules: Rules, batch: &Bytes| rules.check_inline(batch).is_some();
        assert!(small.iter().all(|batch| is_inline(rules(None, false), batch)));
        // A few bytes that decompress to many.
        let large = batch(Compression::Zstd, 2 * CHECK_INLINE_BYTES_MAX);
        assert!(large.len() < 1_000);
        assert!(!is_inline(rules(None, false), &large));
        assert!(rules(None, false).check(large).is_ok());
        assert!(is_inline(rules(None, false), &batch(Compression::None, 2 * CHECK_INLINE_BYTES_MAX)));
        assert!(!is_inline(rules(Some(Compression::Zstd), false), &small[0]), "it needs compression");
        assert!(is_inline(rules(Some(Compression::Zstd), false), &small[1]));
        assert!(is_inline(rules(None, false), &Bytes::from_static(b"no batch")), "it is refused");
    }

    #[test]
    fn batch_is_rewritten_in_the_form_of_its_topic() {
        let sent = batch(Compression::None, 1_000);
        let Valid { batch: kept, .. } = rules(None, false).check(sent.clone()).expect("valid");
        assert_eq!(kept, sent);
        let Valid { batch: stored, header, .. } = rules(Some(Compression::Lz4), true).check(sent).expect("valid");
        assert_eq!(header, BatchHeader::parse(&stored).expect("a batch"));
        assert_eq!(header.attributes.compression(), Ok(Compression::Lz4));
        assert_eq!(header.max_timestamp, Timestamp::new(2_000));
    }
}
