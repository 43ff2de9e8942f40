//! Finds running replicas whose folders are gone. Their shards need up to a few seconds to notice it.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::peer::ReplicaReport;
use flowstone_protocol::{Error, ErrorCode, TopicPartition};
use flowstone_replication::Role;

use crate::node::Node;
use crate::partitions::open::OpenPartition;

/// Timeout for one look at the folders. After a timeout, none counts as gone.
const LOOK_MAX: Duration = Duration::from_millis(500);
/// Pause before the second look. A folder is missing for a moment while a copy replaces it.
const PAUSE: Duration = Duration::from_millis(100);

/// Adds an error to each of `rows` whose replica runs without its folder.
pub(super) async fn mark_gone(node: &Node, rows: &mut [ReplicaReport]) {
    let suspects = without_folder(node, node.replicas.open()).await;
    if suspects.is_empty() {
        return;
    }
    tokio::time::sleep(PAUSE).await;
    let gone: HashMap<_, _> = without_folder(node, suspects).await.into_iter().map(|it| (it.tp, it)).collect();
    for row in rows.iter_mut().filter(|row| row.error.is_none()) {
        let tp = TopicPartition::from_fields(&row.topic_id, row.partition);
        let Some(partition) = tp.and_then(|tp| gone.get(&tp)) else { continue };
        let text = format!(
            "the replica's folder {} is gone: do not kill this broker, which saves its open files within seconds",
            folder(&node.config.node.data_dir, partition.tp).display()
        );
        row.error = Some(Error::new(ErrorCode::StorageFailed, text).with_topic(&*partition.topic).to_detail());
    }
}

/// Returns those of `partitions` that have no folder, and that run both before and after the look.
async fn without_folder(node: &Node, mut partitions: Vec<Arc<OpenPartition>>) -> Vec<Arc<OpenPartition>> {
    partitions.retain(|it| runs(node, it));
    let data_dir = node.config.node.data_dir.clone();
    let looking = tokio::task::spawn_blocking(move || {
        partitions.retain(|it| matches!(folder(&data_dir, it.tp).try_exists(), Ok(false)));
        partitions
    });
    let Ok(Ok(mut missing)) = tokio::time::timeout(LOOK_MAX, looking).await else { return Vec::new() };
    missing.retain(|it| runs(node, it));
    missing
}

/// Returns whether this very replica is still open and uses its folder. One that is deleted is unlisted first.
fn runs(node: &Node, partition: &OpenPartition) -> bool {
    node.replicas.with_open(partition.tp, |open| std::ptr::eq(open, partition)) == Some(true)
        && !matches!(partition.replica.status().role, Role::Opening | Role::Pulling)
}

/// Returns the same path as `DataDir::replica_dir`.
fn folder(data_dir: &Path, tp: TopicPartition) -> PathBuf {
    data_dir.join("topics").join(tp.topic.to_string()).join(tp.partition.to_string())
}
