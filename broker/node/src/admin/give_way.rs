//! Background task that removes deleted topics and queues for good: on the controller for their age and their
//! number, and on each broker when its disk runs short. [`give_way`] decides which. The controller also ends the prolonged
//! retention of undeleted topics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_net::beat;
use flowstone_coordination::metadata::commands::{DeletedCommand, MetadataCommand};
use flowstone_coordination::metadata::give_way::{self, Candidate, Reason};
use flowstone_protocol::internal::{QueueAction, QueueRequest};
use flowstone_protocol::peer::GiveWayRequest;
use flowstone_protocol::{BrokerId, Error, TopicId};
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::deleted::{purge_ids, show_id};
use super::keeping::shortage;
use super::topics::sent_id;
use crate::access::{Caller, Operation, Resource};
use crate::cluster::broker_calls::{GiveWay, Running, Runs};
use crate::node::Node;

/// Time between two looks at the limits, and at the disk.
const PAUSE: Duration = Duration::from_millis(250);
/// Time between two looks at all topics, for a prolonged retention that can end.
const ABSENCES_PAUSE: Duration = Duration::from_secs(5);
/// Time in which a broker removes the files of purged topics and measures its disk again. Without this wait, the same
/// shortage would cost further topics.
const REMOVAL_MAX: Duration = Duration::from_secs(3);
/// Time for which the sizes of deleted topics' folders are used again.
const SIZES_AGE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of topics that one command purges.
const AT_ONCE_MAX: usize = 1_000;
/// The principal in the audit log.
const CLUSTER: &str = "Cluster";

/// Runs until aborted.
#[inline(never)]
pub fn run(node: Arc<Node>) -> BoxFuture<'static, ()> {
    // A disk that hangs must not keep the controller from its part.
    Box::pin(async move {
        tokio::join!(watch_limits(&node), watch_absences(&node), watch_disk(&node));
    })
}

async fn watch_limits(node: &Node) {
    loop {
        beat::sleep(PAUSE).await;
        if node.control.leads()
            && let Err(error) = purge_due(node).await
        {
            tracing::debug!(%error, "cannot remove deleted topics or queues; trying again");
        }
    }
}

async fn watch_absences(node: &Node) {
    loop {
        beat::sleep(ABSENCES_PAUSE).await;
        if node.control.leads()
            && let Some(earliest) = node.clock.earliest()
            && node.table.with(|table| table.absences_made_up(earliest).next().is_some())
            && let Err(error) =
                node.control.command(MetadataCommand::Deleted(DeletedCommand::MakeAbsencesUp(earliest))).await
        {
            tracing::debug!(%error, "cannot end the prolonged retention of undeleted topics; trying again");
        }
    }
}

async fn purge_due(node: &Node) -> Result<(), Error> {
    let earliest = node.clock.earliest();
    let topics = node.table.with(|table| give_way::due(table, earliest));
    for same in topics.chunk_by(|one, next| one.reason == next.reason) {
        purge_topics(node, &same.iter().map(|purge| purge.topic).collect::<Vec<_>>(), same[0].reason).await?;
    }
    for id in node.table.with(|table| give_way::due_queues(table, earliest)) {
        let Some(deleted) = node.table.with(|table| table.queue_table().deleted_with_id(id).cloned()) else { continue };
        let request = QueueRequest { action: QueueAction::Purge.into(), id: id.0, ..QueueRequest::default() };
        node.control.command(MetadataCommand::Queue(Box::new(request))).await?;
        report(node, Resource::Group(&deleted.queue.name), &deleted.deletion.by, Reason::Expired);
    }
    Ok(())
}

async fn purge_topics(node: &Node, topics: &[TopicId], reason: Reason) -> Result<(), Error> {
    for some in topics.chunks(AT_ONCE_MAX) {
        for deleted in purge_ids(node, some.to_vec()).await? {
            report(node, Resource::Topic(&deleted.topic.name), &deleted.deletion.by, reason);
        }
    }
    Ok(())
}

/// Logs a purge. One that comes before the promised time goes into the audit log.
fn report(node: &Node, resource: Resource<'_>, deleted_by: &str, reason: Reason) {
    if reason == Reason::Expired {
        tracing::debug!(?resource, "removed a deleted topic or queue, because {reason}");
        return;
    }
    let detail = format!("deleted by {deleted_by}, and now removed for good, because {reason}");
    node.access.audit.changed(CLUSTER, None, Operation::Delete, resource, Some(detail));
}

impl Runs<GiveWay> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, GiveWay(request): GiveWay) -> Running<'a, GiveWay> {
        Box::pin(async move {
            let topics = request.topic_ids.iter().map(|id| sent_id(id)).collect::<Result<Vec<_>, _>>()?;
            purge_topics(self, &topics, Reason::Disk(BrokerId::new(request.broker_id))).await
        })
    }
}

/// The disk space that each deleted topic takes on this broker.
#[derive(Debug, Default)]
struct Sizes {
    bytes: BTreeMap<TopicId, u64>,
    /// When all of them are measured again. Closing a replica shrinks its files.
    outdated_at: Option<Instant>,
}

async fn watch_disk(node: &Node) {
    let mut sizes = Sizes::default();
    loop {
        beat::sleep(PAUSE).await;
        let shortage = shortage(node);
        if shortage == 0 || node.table.with(|table| table.deleted_topics().is_empty()) {
            continue;
        }
        if let Err(error) = make_room(node, shortage, &mut sizes).await {
            tracing::warn!(%error, "the disk runs short, but deleted topics cannot be removed; trying again");
            sleep(REMOVAL_MAX).await;
        }
    }
}

async fn make_room(node: &Node, shortage: u64, sizes: &mut Sizes) -> Result<(), Error> {
    let deleted = node.table.with(|table| Arc::clone(table.deleted_topics()));
    if sizes.outdated_at.is_none_or(|at| at <= Instant::now()) {
        *sizes = Sizes { bytes: BTreeMap::new(), outdated_at: Some(Instant::now() + SIZES_AGE_MAX) };
    }
    sizes.bytes.retain(|topic, _| deleted.get(*topic).is_some());
    let unmeasured = deleted.all().map(|deleted| &deleted.topic).filter(|topic| !sizes.bytes.contains_key(&topic.id));
    let unmeasured: Vec<_> = unmeasured.cloned().collect();
    if !unmeasured.is_empty() {
        let folders = node.kept_files.find(unmeasured.clone()).await?;
        sizes.bytes.extend(unmeasured.iter().map(|topic| (topic.id, 0)));
        for folder in folders {
            *sizes.bytes.entry(folder.topic).or_default() += folder.bytes;
        }
    }
    let candidates = sizes.bytes.iter().filter_map(|(topic, bytes)| {
        Some(Candidate { id: *topic, deletion: &deleted.get(*topic)?.deletion, size: *bytes })
    });
    let victims = give_way::chosen(candidates, shortage);
    if victims.is_empty() {
        return Ok(());
    }
    let request = GiveWayRequest { topic_ids: victims.into_iter().map(show_id).collect(), broker_id: node.id.get() };
    let free_before = node.disk_space.free_bytes();
    node.control.run(node, &Caller::broker(node.id), GiveWay(request)).await?;
    let deadline = Instant::now() + node.control.prolonged(REMOVAL_MAX);
    while node.disk_space.free_bytes() <= free_before && Instant::now() < deadline {
        sleep(PAUSE).await;
    }
    // The first measurement may have seen only a part of the removal.
    sleep(2 * PAUSE).await;
    Ok(())
}
