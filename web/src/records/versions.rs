//! Looks up whether the partitions of a page may have changed the batches that the former page has left.

use std::time::Duration;

use tokio::time::timeout;

use super::range::Span;
use super::shelf::Version;
use super::topic::Topic;
use crate::failure::Failure;

/// Longest time for which a page waits to learn the versions of its partitions.
const VERSIONS_WAIT: Duration = Duration::from_secs(2);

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
