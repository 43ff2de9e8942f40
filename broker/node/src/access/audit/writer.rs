//! Background task that writes this broker's audit events to the topic `__audit`, through the topic's leader.
//!
//! Events are sent again until the leader confirms them. If a confirmation is lost, they are in the topic twice.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_broker_net::beat;
use flowstone_coordination::access::{Operation, Resource};
use flowstone_coordination::internal_topics::AUDIT_TOPIC;
use flowstone_protocol::peer::AuditEvents;
use flowstone_protocol::{Compression, Error, ErrorCode, PartitionId, TopicPartition};
use futures::future::BoxFuture;

use super::Audit;
use super::repeats::INTERVAL;
use crate::access::Caller;
use crate::cluster::broker_calls::{AppendAudit, Runs, send};
use crate::coordinator_topics::create_internal;
use crate::node::Node;
use crate::records::own;

/// Size in bytes at which a batch of audit events is full and takes no further events.
const BATCH_BYTES: usize = 128 << 10;
/// Timeout of one attempt to write a batch of audit events.
const ATTEMPT_MAX: Duration = Duration::from_secs(15);
/// Pause before retrying a failed write of audit events.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Interval between warnings while audit events cannot be written. Shorter outages, such as elections, are normal.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// Interval at which the broker checks whether a report of repeated audit events is due. Such a report gives the number
/// of repeats.
const TICK: Duration = Duration::from_secs(1);

/// Writes this broker's audit events, including the counts of repeated events, to the topic `__audit` until the task is
/// aborted. Creates the topic when the first event is written.
#[inline(never)]
pub fn run(node: Arc<Node>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let audit = &node.access.audit;
        tokio::join!(report_repeats(&node, audit), write_events(&node, audit));
    })
}

async fn report_repeats(node: &Node, audit: &Audit) {
    let mut stops = node.stops.clone();
    while tokio::time::timeout_at(beat::after(TICK), stops.wait_for(|stops| *stops)).await.is_err() {
        audit.report_repeats(Instant::now());
    }
    // The broker is shutting down, so the intervals end early.
    audit.report_repeats(Instant::now() + INTERVAL);
}

async fn write_events(node: &Node, audit: &Audit) {
    let mut warn_at = None;
    loop {
        let events = audit.oldest(BATCH_BYTES).await;
        let count = events.len();
        let written = tokio::time::timeout(ATTEMPT_MAX, write(node, events)).await;
        match written.unwrap_or_else(|_| Err(Error::new(ErrorCode::TimedOut, "the leader did not answer in time"))) {
            Ok(()) => {
                audit.remove_written(count);
                warn_at = None;
            }
            Err(error) => {
                let now = Instant::now();
                if now >= *warn_at.get_or_insert(now + WARN_EVERY) {
                    tracing::warn!(
                        %error,
                        "cannot write audit events to `__audit`; they are in this log, and up to 10000 are queued for \
                         the topic"
                    );
                    warn_at = None;
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Returns the only partition of `__audit`; `None` if this broker does not know the topic.
fn audit_partition(node: &Node) -> Option<TopicPartition> {
    let topic = node.table.with(|table| table.topic_named(AUDIT_TOPIC).map(|topic| topic.id))?;
    Some(TopicPartition { topic, partition: PartitionId::new(0) })
}

fn not_ready() -> Error {
    Error::new(ErrorCode::NoLeader, "the topic has no leader at the moment; try again").with_topic(AUDIT_TOPIC)
}

/// Makes one attempt to write audit events to the topic `__audit`. Creates the topic if it does not exist.
async fn write(node: &Node, events: Vec<Bytes>) -> Result<(), Error> {
    if audit_partition(node).is_none() {
        create_internal(node, AUDIT_TOPIC).await?;
    }
    let leader = audit_partition(node).and_then(|tp| node.leader(tp).by).ok_or_else(not_ready)?;
    let call = AppendAudit(AuditEvents { events });
    if leader == node.id {
        node.run(&Caller::broker(node.id), call).await
    } else {
        send(&node.control.peers, leader, &call, ATTEMPT_MAX).await
    }
}

/// Appends audit events to the topic `__audit`, and returns when they are committed. Runs on the topic's leader.
impl Runs<AppendAudit> for Node {
    fn run<'a>(
        &'a self,
        caller: &'a Caller,
        AppendAudit(AuditEvents { events }): AppendAudit,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            caller.check(Operation::Write, Resource::Topic(AUDIT_TOPIC))?;
            if events.is_empty() {
                return Ok(());
            }
            own::append(self, audit_partition(self).ok_or_else(not_ready)?, Compression::None, &events).await
        })
    }
}
