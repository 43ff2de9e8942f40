//! Stores the markers of transactions that end while one of their topics is deleted, and writes them if it comes back.
//! [`flowstone_coordination::metadata::owed_markers`] has the rules.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::metadata::commands::{DeletedCommand, MetadataCommand};
use flowstone_coordination::metadata::owed_markers::{OwedMarker, show_changed};
use flowstone_coordination::transactions::state::Decision;
use flowstone_coordination::transactions::upkeep::{After, after};
use flowstone_protocol::{Error, ErrorCode, LeaderEpoch, TopicId, TopicPartition};
use futures::future::{BoxFuture, join_all};

use super::markers::write;
use crate::access::Caller;
use crate::cluster::broker_calls::{OweMarkers, Running, Runs};
use crate::node::Node;

/// Pause between two attempts to write the markers of topics that have come back.
const PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of markers that the controller writes at the same time.
const AT_ONCE_MAX: usize = 1_000;

/// Stores the marker of `decision` for those of the `deleted` partitions that can come back. Returns the partitions that
/// need nothing more from this coordinator.
pub(super) async fn store(
    node: &Node,
    deleted: Vec<TopicPartition>,
    decision: Decision,
    coordinator: LeaderEpoch,
) -> Vec<TopicPartition> {
    let mut done = Vec::new();
    let mut by_topic: BTreeMap<TopicId, Vec<OwedMarker>> = BTreeMap::new();
    for tp in deleted {
        let marker = OwedMarker::new(tp.partition, decision, coordinator);
        let is_needed = node
            .table
            .with(|table| table.topic_or_deleted(tp.topic).is_some() && table.owed_markers().lacks(tp.topic, &marker));
        if is_needed {
            by_topic.entry(tp.topic).or_default().push(marker);
        } else {
            done.push(tp);
        }
    }
    for (topic, markers) in by_topic {
        let call = OweMarkers(show_changed(topic, &markers, &[]));
        match node.control.run(node, &Caller::broker(node.id), call).await {
            Ok(()) => done.extend(markers.iter().map(|marker| TopicPartition::new(topic, marker.partition))),
            Err(error) => tracing::debug!(%topic, %error, "cannot store the markers for a deleted topic; retrying"),
        }
    }
    done
}

impl Runs<OweMarkers> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, OweMarkers(request): OweMarkers) -> Running<'a, OweMarkers> {
        Box::pin(async move {
            let markers: Option<Vec<_>> = request.added.iter().map(OwedMarker::parse).collect();
            let (topic, markers) = TopicId::from_slice(&request.topic_id).zip(markers).ok_or_else(|| {
                Error::new(
                    ErrorCode::InvalidRequest,
                    "malformed transaction marker; this is a bug in the calling broker",
                )
            })?;
            self.control
                .command(MetadataCommand::Deleted(DeletedCommand::OweMarkers { topic, markers }))
                .await
                .map(drop)
        })
    }
}

/// Writes the owed markers of living topics whenever this broker is the controller. Runs until aborted.
#[inline(never)]
pub fn run(node: Arc<Node>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut changes = node.table.changes();
        loop {
            changes.borrow_and_update();
            let due: Vec<_> = node
                .table
                .with(|table| table.owed_markers().next().filter(|(tp, _)| table.topic(tp.topic).is_some()).collect());
            if due.is_empty() && changes.changed().await.is_err() {
                return;
            }
            if node.control.leads() {
                for some in due.chunks(AT_ONCE_MAX) {
                    write_all(&node, some).await;
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    })
}

async fn write_all(node: &Arc<Node>, due: &[(TopicPartition, OwedMarker)]) {
    let results = join_all(due.iter().map(|(tp, marker)| write_one(node, *tp, *marker))).await;
    let mut by_topic: BTreeMap<TopicId, Vec<OwedMarker>> = BTreeMap::new();
    for ((tp, marker), _) in due.iter().zip(results).filter(|(_, is_over)| *is_over) {
        by_topic.entry(tp.topic).or_default().push(*marker);
    }
    for (topic, markers) in by_topic {
        let written = DeletedCommand::MarkersWritten { topic, markers };
        if let Err(error) = node.control.command(MetadataCommand::Deleted(written)).await {
            tracing::debug!(%topic, %error, "cannot note that owed markers are written; writing them again");
        }
    }
}

/// Returns whether the transaction has ended in the partition.
async fn write_one(node: &Arc<Node>, tp: TopicPartition, marker: OwedMarker) -> bool {
    let Some(leader) = node.leader(tp).by else { return false };
    let written = write(node, leader, vec![tp], marker.decision, marker.coordinator).await;
    written.iter().all(|(_, result)| match result {
        Ok(()) => true,
        // A newer coordinator has written this marker or a later one.
        Err(refusal) => refusal.code == ErrorCode::NotCoordinator || after(refusal) == After::Over,
    })
}
