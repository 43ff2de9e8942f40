//! Logs why batches were refused. Many Kafka clients show only "Broker failed to validate record", so the log may be the
//! only place that names the cause.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use flowstone_protocol::{Error, ErrorCode, TopicId};
use parking_lot::Mutex;

use crate::access::Caller;
use crate::partitions::open::OpenPartition;

/// Time between two lines about one topic and error code.
const LOG_EVERY: Duration = Duration::from_secs(60);
/// Maximum number of lines within that time. Further refusals are only counted in the metrics.
const LINES_MAX: usize = 32;

/// The refusals that were logged recently.
#[derive(Debug, Default)]
pub struct RefusalLog(Mutex<HashMap<(TopicId, ErrorCode), Instant>>);

impl RefusalLog {
    /// Logs that a batch of `caller` has broken a rule of its topic, unless a like line is recent.
    pub(super) fn note(&self, caller: &Caller, partition: &OpenPartition, error: &Error) {
        let is_of_rule =
            matches!(error.code, ErrorCode::InvalidRecord | ErrorCode::InvalidTimestamp | ErrorCode::SpaceFull);
        if is_of_rule && self.is_due(partition.tp.topic, error.code, Instant::now()) {
            tracing::warn!(
                topic = &*partition.topic,
                partition = partition.tp.partition.get(),
                principal = caller.principal(),
                client = caller.address().map(tracing::field::display),
                "refused a producer's batch (logged once a minute for each topic): {}",
                error.message
            );
        }
    }

    /// Logs a warning about a batch of `caller` that is not refused, unless a like line is recent. Kafka's protocol
    /// cannot carry it.
    pub(super) fn note_warning(&self, caller: &Caller, partition: &OpenPartition, warning: &str) {
        if self.is_due(partition.tp.topic, ErrorCode::Unspecified, Instant::now()) {
            tracing::warn!(
                topic = &*partition.topic,
                principal = caller.principal(),
                client = caller.address().map(tracing::field::display),
                "{warning} (logged once a minute for each topic)"
            );
        }
    }

    fn is_due(&self, topic: TopicId, code: ErrorCode, now: Instant) -> bool {
        let mut logged = self.0.lock();
        logged.retain(|_, at| now.saturating_duration_since(*at) < LOG_EVERY);
        let is_due = logged.len() < LINES_MAX && !logged.contains_key(&(topic, code));
        if is_due {
            logged.insert((topic, code), now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_topic_has_one_line_a_minute_and_all_together_a_limit() {
        let (log, start) = (RefusalLog::default(), Instant::now());
        let is_due = |topic, after| log.is_due(TopicId::new(topic), ErrorCode::InvalidRecord, start + after);
        assert!(is_due(1, Duration::ZERO) && !is_due(1, LOG_EVERY / 2));
        assert_eq!((2..100).filter(|topic| is_due(*topic, LOG_EVERY / 2)).count(), LINES_MAX - 1);
        assert!(is_due(1, LOG_EVERY) && !is_due(2, LOG_EVERY));
    }
}
