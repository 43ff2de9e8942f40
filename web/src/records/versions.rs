//! Looks up whether partitions may have changed the records that a former page has left, or that a long read holds.

use std::time::Duration;

use flowstone_client::OffsetSpec;
use tokio::time::{Instant, timeout};

use super::feed::CHECK_INTERVAL;
use super::range::Span;
use super::shelf::Version;
use super::topic::Topic;
use crate::failure::Failure;

/// Longest time for which a read waits to learn the versions of its partitions.
const VERSIONS_WAIT: Duration = Duration::from_secs(2);

/// Notices erasures during a read.
pub(super) struct ErasureWatch {
    partitions: Vec<i32>,
    versions: Option<Vec<u64>>,
    look_at: Instant,
}

impl ErasureWatch {
    pub(super) fn new(spans: &[Span], versions: Option<Vec<u64>>) -> Self {
        let partitions = spans.iter().map(|span| span.partition).collect();
        Self { partitions, versions, look_at: Instant::now() + CHECK_INTERVAL }
    }

    pub(super) fn is_due(&self) -> bool {
        Instant::now() >= self.look_at
    }

    /// Returns whether a partition has erased more since the last look. Without an answer, the next look tells.
    pub(super) async fn look(&mut self, topic: &Topic) -> bool {
        let logs = timeout(VERSIONS_WAIT, topic.look_up(&self.partitions, OffsetSpec::End)).await;
        self.look_at = Instant::now() + CHECK_INTERVAL;
        let Ok(Ok(logs)) = logs else { return false };
        let versions = logs.iter().map(|log| log.erasures_version).collect();
        std::mem::replace(&mut self.versions, versions) != self.versions
    }
}

/// Returns the versions of the partitions of `spans`, given those of their `erasures`; `None` if one cannot be told.
pub(super) async fn versions(topic: &Topic, spans: &[Span], erasures: Vec<u64>) -> Option<Vec<Version>> {
    let (admin, name) = (topic.client.admin(), topic.name.clone());
    let lookup = topic.at_home(async move { admin.describe_topic(&name).await.map_err(Failure::from) });
    let described = timeout(VERSIONS_WAIT, lookup).await.ok()?.ok()?;
    let version = |(span, erasures): (&Span, u64)| {
        let partition = described.partitions.get(span.partition as usize).filter(|it| it.error.is_none())?;
        let last_loss_ms = partition.lost.iter().map(|lost| lost.at_ms).max();
        Some(Version { erasures, leader_epoch: partition.leader_epoch, last_loss_ms })
    };
    spans.iter().zip(erasures).map(version).collect()
}
