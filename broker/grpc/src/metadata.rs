//! Handles the gRPC calls `Metadata` and `WatchMetadata`, which tell clients the brokers, topics and partition leaders.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use flowstone_api::ErrorStatus;
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::admin::brokers::{NO_BROKER, broker_message, controller};
use flowstone_broker_node::cluster_view::{ClusterView, PartitionView, Update, Watcher};
use flowstone_broker_node::node::Node;
use flowstone_coordination::config::parcels::uses_parcels;
use flowstone_coordination::config::topic::{FlushPolicy, effective, flush_policy, partitioner_for_clients};
use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::{BrokerId, Error, ErrorCode, TopicName, pb};
use futures::{FutureExt, Stream, StreamExt, stream};
use tonic::Status;

/// Answers `Metadata`: returns the topics that the request names, or all topics if it names none.
pub(super) async fn metadata(
    node: &Node,
    caller: &Caller,
    request: pb::MetadataRequest,
) -> Result<pb::MetadataResponse, Error> {
    let names_max = node.config.limits.queries_per_request;
    if request.topics.len() > names_max {
        return Err(Error::new(
            ErrorCode::InvalidRequest,
            format!(
                "{} topic names in one call exceed the limit of {names_max} (`limits.queries_per_request`); send an \
                 empty list to get all topics",
                request.topics.len()
            ),
        ));
    }
    let view = ClusterView::with_topics(node, &request.topics).await;
    let topics = if request.topics.is_empty() {
        view.topics(caller, request.include_internal).map(|topic| topic_metadata(node, &view, topic)).collect()
    } else {
        let named = |name: &String| match view.topic(caller, name) {
            Ok(topic) => topic_metadata(node, &view, topic),
            Err(error) => pb::TopicMetadata {
                name: name.clone(),
                topic_id: Vec::new().into(),
                partitions: Vec::new(),
                internal: TopicName::is_reserved(name),
                error: Some(error.to_detail()),
                key_partitioner: String::new(),
                relaxed: false,
                uses_parcels: false,
                compacted: false,
                rearranged: false,
            },
        };
        request.topics.iter().map(named).collect()
    };
    Ok(response(node, &view, topics))
}

fn response(node: &Node, view: &ClusterView, topics: Vec<pb::TopicMetadata>) -> pb::MetadataResponse {
    pb::MetadataResponse {
        cluster_id: node.cluster.to_string(),
        brokers: view.brokers.iter().map(|broker| broker_message(broker)).collect(),
        controller_id: controller(node),
        topics,
        metadata_offset: view.applied.get(),
        metadata_recovery: view.recovery,
    }
}

fn topic_metadata(node: &Node, view: &ClusterView, topic: &Topic) -> pb::TopicMetadata {
    let partition = |it: PartitionView<'_>| {
        let brokers = || it.replicas.iter().map(|place| place.broker);
        pb::PartitionMetadata {
            partition: it.partition.get(),
            leader_id: it.leader.map_or(NO_BROKER, BrokerId::get),
            leader_epoch: it.leader_epoch.get(),
            replicas: brokers().map(BrokerId::get).collect(),
            alive: brokers().filter(|broker| view.is_alive(*broker)).map(BrokerId::get).collect(),
        }
    };
    let (flush, compacted) = node.table.with(|table| {
        let (defaults, own) = (table.config().topic_defaults(), &topic.overrides);
        (flush_policy(defaults, own), effective(defaults, own, "cleanup.policy").contains("compact"))
    });
    pb::TopicMetadata {
        name: topic.name.clone(),
        topic_id: topic.id.to_bytes().to_vec().into(),
        partitions: view.partitions(node, topic).map(partition).collect(),
        internal: topic.internal,
        error: None,
        key_partitioner: partitioner_for_clients(&topic.overrides),
        relaxed: flush == FlushPolicy::Relaxed,
        uses_parcels: uses_parcels(&topic.overrides),
        compacted,
        rearranged: topic.was_rearranged,
    }
}

/// Stream of metadata updates for one client of `WatchMetadata`.
pub(crate) struct MetadataWatch(Pin<Box<dyn Stream<Item = Result<pb::MetadataUpdate, Status>> + Send>>);

impl std::fmt::Debug for MetadataWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MetadataWatch")
    }
}

impl Stream for MetadataWatch {
    type Item = Result<pb::MetadataUpdate, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(cx)
    }
}

/// Returns a stream whose first update contains all topics and brokers. Later updates contain the changes.
pub(super) fn watch(node: Arc<Node>, caller: Caller, include_internal: bool) -> MetadataWatch {
    let (drained, watched) = (node.drained(), caller.clone());
    let ended = async move {
        tokio::select! {
            () = drained => Error::shutting_down(),
            error = watched.revoked() => error,
        }
    };
    let ended = ended.boxed().shared();
    let watcher = Watcher::new(Arc::clone(&node), caller, include_internal);
    let updates = stream::unfold((node, watcher), |(node, mut watcher)| async move {
        let update = update_message(&node, &watcher.next().await?);
        Some((Ok(update), (node, watcher)))
    });
    let end = stream::once(ended.clone().map(|error| Err(error.to_status())));
    // `take_until` ends the updates even while the watcher waits. The error then follows.
    MetadataWatch(Box::pin(updates.take_until(ended).chain(end)))
}

fn update_message(node: &Node, update: &Update) -> pb::MetadataUpdate {
    let Update { view, topics, deleted } = update;
    let topics = topics.iter().map(|topic| topic_metadata(node, view, topic)).collect();
    pb::MetadataUpdate {
        metadata: Some(response(node, view, topics)),
        deleted_topic_ids: deleted.iter().map(|topic| topic.to_bytes().to_vec().into()).collect(),
    }
}
