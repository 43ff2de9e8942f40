//! Looks up whether partitions may have changed the records that a former page has left, or that a long read holds.

use std::collections::HashMap;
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
    /// The version of each partition's erasures, if the last look has told it.
    versions: HashMap<i32, u64>,
    look_at: Instant,
}

impl ErasureWatch {
    pub(super) fn new(spans: &[Span], versions: Option<Vec<u64>>) -> Self {
        let versions = spans.iter().map(|span| span.partition).zip(versions.unwrap_or_default()).collect();
        Self { versions, look_at: Instant::now() + CHECK_INTERVAL }
    }

    pub(super) fn is_due(&self) -> bool {
        Instant::now() >= self.look_at
    }

    /// Returns whether records in `rest` may have been erased since the last look.
    ///
    /// That includes the first look without an answer: the silent partition may have erased some, and the read then
    /// waits for it. A partition that has nothing left is not asked, so its silence holds nothing up.
    pub(super) async fn look(&mut self, topic: &Topic, rest: &[Span]) -> bool {
        let partitions = Vec::from_iter(rest.iter().filter(|span| !span.offsets.is_empty()).map(|span| span.partition));
        let answer = timeout(VERSIONS_WAIT, topic.look_up(&partitions, OffsetSpec::End)).await;
        self.look_at = Instant::now() + CHECK_INTERVAL;
        let logs = answer.into_iter().flatten().flatten();
        let versions = logs.filter_map(|log| Some((log.partition, log.erasures_version?))).collect();
        let earlier = std::mem::replace(&mut self.versions, versions);
        partitions.iter().any(|partition| earlier.get(partition) != self.versions.get(partition))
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
