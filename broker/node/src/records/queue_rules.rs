//! What the queues of a topic mean for a produced batch: whether it passes their holds, and whether a delay loses a job.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::config::topic::TopicConfig;
use flowstone_coordination::config::units::show_duration;
use flowstone_coordination::metadata::queues::Queue;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::Timestamp;
use flowstone_protocol::record::delay::DELIVER_AT_HEADER;
use flowstone_protocol::record::{headers_at, records};

use crate::access::{Caller, Operation, Resource};
use crate::node::Node;

/// A record that is due this shortly before its retention ends counts as late. A producer reads its clock once for the
/// timestamp and once for the delay.
const MARGIN: Duration = Duration::from_secs(1);

/// Returns whether a transaction that accepts jobs of the queues `accepted` may write to `topic` beyond a bound.
///
/// It passes the bounds of all queues of the topic. Otherwise the workers of two full queues would wait for each other.
pub(super) fn passes_holds(node: &Node, caller: &Caller, topic: &str, accepted: &[String]) -> bool {
    if accepted.is_empty() {
        return false;
    }
    let is_meant = |queue: &&Arc<Queue>| queue.may_stop_producers(topic) && accepted.contains(&queue.name);
    let queues: Vec<_> =
        node.table.with(|table| table.queue_table().reading(topic).filter(is_meant).cloned().collect());
    queues.iter().any(|queue| caller.may(Operation::Read, Resource::Group(&queue.name)))
}

/// Returns the retention time of a topic, if a queue of the topic does not hold its jobs.
/// The batches of other topics are not searched for delays.
pub(super) fn short_retention(table: &MetadataTable, topic: &str, config: &TopicConfig) -> Option<Duration> {
    let retention = config.retention.filter(|_| config.deletes)?;
    let lacks_hold =
        |queue: &Arc<Queue>| table.topic_named(topic).is_some_and(|it| queue.bound_in(table, it).is_none());
    table.queue_table().reading(topic).any(lacks_hold).then_some(retention)
}

/// Returns a warning if a record of a valid batch is due only when `retention` has ended for it.
pub(super) fn delay_warning(batch: &Bytes, retention: Duration, bytes_max: usize, now: Timestamp) -> Option<String> {
    let mut records = records(batch.clone(), bytes_max).ok()?;
    while let Some(Ok(record)) = records.next_layout() {
        let headers = headers_at(records.record_bytes(), record.headers_at, record.header_count);
        let value = headers.filter(|(name, _)| *name == DELIVER_AT_HEADER.as_bytes()).last().and_then(|it| it.1);
        let due = value.and_then(|it| str::from_utf8(it).ok()?.trim().parse().ok()).map(Timestamp::new);
        let written = if record.timestamp == Timestamp::NONE { now } else { record.timestamp };
        if due.is_some_and(|due| due > now && due > written.after(retention.saturating_sub(MARGIN))) {
            return Some(format!(
                "a record's delay reaches the topic's retention of {}, so it can be deleted before it runs; raise \
                 `retention.ms`, or let the queue hold its jobs with `flowstone queue alter --hold`",
                show_duration(retention)
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{Compression, RecordBatchBuilder};

    use super::*;

    #[test]
    fn only_a_record_that_is_due_after_its_retention_gets_a_warning() {
        let now = Timestamp::new(100_000);
        let warns = |written: i64, due: &str| {
            let mut batch = RecordBatchBuilder::new(Compression::Lz4);
            batch.append(now, None, None, []).expect("it fits");
            let headers = [(DELIVER_AT_HEADER.as_bytes(), Some(due.as_bytes()))];
            batch.append(Timestamp::new(written), None, None, headers).expect("it fits");
            delay_warning(&batch.build(), Duration::from_secs(5), 1 << 20, now).is_some()
        };
        assert!(warns(100_000, "105000") && warns(96_000, "102000"));
        assert!(!warns(100_000, "104000") && !warns(1_000, "99000") && !warns(100_000, "soon"));
    }
}
