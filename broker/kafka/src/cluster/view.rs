//! The cluster as one client sees it: the brokers and leaders that it can reach through its listener.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_broker_node::access::Operation;
use flowstone_broker_node::admin::brokers::NO_BROKER;
use flowstone_broker_node::cluster::lagging::Lagging;
use flowstone_broker_node::cluster::unfit::with_faulty_disks;
use flowstone_broker_node::cluster_view::{ClusterView, PartitionView};
use flowstone_coordination::metadata::change::{PartitionEntry, ReplicaLocation};
use flowstone_coordination::metadata::table::{METADATA_TOPIC_ID, Topic};
use flowstone_kafka::ErrorCode;
use flowstone_protocol::{BrokerId, DirectoryId, Error};

use super::endpoints::{Endpoint, endpoint_of};
use crate::call::Call;
use crate::topic_names::{TopicName, topic_id};

/// Cluster metadata as it is shown to the Kafka client that sent one request.
pub(super) struct ClientView<'a> {
    call: &'a Call,
    cluster: ClusterView,
    /// Addresses of all brokers, alive or dead, on the listener that the client connected to.
    endpoints: BTreeMap<BrokerId, Endpoint>,
    directories: BTreeMap<BrokerId, DirectoryId>,
    lagging: Lagging,
    /// Brokers whose disks fail or hang.
    faulty: Vec<BrokerId>,
}

/// Leader and replicas of a partition, as they are reported to a Kafka client.
pub(super) struct PartitionState {
    pub(super) error_code: ErrorCode,
    pub(super) partition: i32,
    /// Id of the leader; [`NO_BROKER`] if there is none that the client can reach.
    pub(super) leader: i32,
    pub(super) leader_epoch: i32,
    pub(super) replicas: Vec<i32>,
    /// Ids of the leader and of the live brokers whose replicas were in sync a few seconds ago.
    pub(super) in_sync: Vec<i32>,
    /// Ids of the dead brokers that hold a replica of the partition.
    pub(super) dead: Vec<i32>,
}

impl<'a> ClientView<'a> {
    /// Creates the view of the cluster for the client that sent `call`, from this broker's newest metadata.
    pub(super) fn of(call: &'a Call) -> Self {
        Self::with(call, ClusterView::of(&call.node))
    }

    fn with(call: &'a Call, cluster: ClusterView) -> Self {
        let endpoints = cluster.brokers.iter();
        let endpoints =
            endpoints.filter_map(|broker| Some((broker.id, endpoint_of(broker, &call.listener)?))).collect();
        let directories: BTreeMap<_, _> = cluster.brokers.iter().map(|broker| (broker.id, broker.directory)).collect();
        let lagging =
            call.node.control.lagging.now(|broker| directories.contains_key(&broker) && cluster.is_alive(broker));
        Self { call, cluster, endpoints, directories, lagging, faulty: with_faulty_disks(&call.node.control) }
    }

    /// Like [`ClientView::of`], but if this broker does not know one of the topics, it first waits briefly for newer
    /// metadata. Another broker may have created the topic a moment ago. The view may lack the other topics.
    pub(super) async fn with_topics(call: &'a Call, topics: &[TopicName]) -> Self {
        if !topics.iter().all(|topic| topic_id(&call.node, topic).is_ok()) {
            call.node.control.caught_up_soon().await;
        }
        if topics.is_empty() || topics.iter().any(|topic| !topic.id.is_nil()) {
            return Self::of(call);
        }
        Self::with(call, ClusterView::of_named(&call.node, topics.iter().map(|topic| &*topic.name)))
    }

    /// Returns each broker's address, and whether that broker is alive. The addresses belong to the listener through
    /// which the client connected.
    pub(super) fn brokers(&self) -> impl Iterator<Item = (&Endpoint, bool)> {
        self.endpoints.iter().map(|(id, endpoint)| (endpoint, self.is_alive(*id)))
    }

    /// Returns the controller id to report to the client. If the client cannot reach the real controller, returns
    /// another live broker: every broker accepts requests meant for the controller.
    pub(super) fn controller(&self) -> i32 {
        let is_reachable = |broker: &BrokerId| self.endpoints.contains_key(broker) && self.is_alive(*broker);
        let controller = self.call.node.control.controller().filter(is_reachable);
        controller.or_else(|| self.endpoints.keys().copied().find(is_reachable)).map_or(NO_BROKER, BrokerId::get)
    }

    /// Returns whether `broker` is alive. The local broker always counts as alive.
    fn is_alive(&self, broker: BrokerId) -> bool {
        broker == self.call.node.id || self.cluster.is_alive(broker)
    }

    /// Returns all topics that the client may see, sorted by name.
    pub(super) fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.cluster.topics(&self.call.caller, true).filter(|topic| !is_hidden(topic))
    }

    /// Returns the metadata of a topic that a Kafka request identifies by name or by id.
    ///
    /// # Errors
    /// Kafka's code for a topic that does not exist or that the client may not see, or for a malformed name.
    pub(super) fn topic(&self, topic: &TopicName) -> Result<&Arc<Topic>, ErrorCode> {
        let Call { node, caller, .. } = self.call;
        if topic.id.is_nil() {
            let found = self.cluster.topic(caller, &topic.name).map_err(|error: Error| match error.code {
                flowstone_protocol::ErrorCode::LeaderNotReady => ErrorCode::LEADER_NOT_AVAILABLE,
                _ => self.call.code(&error),
            })?;
            return if is_hidden(found) { Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) } else { Ok(found) };
        }
        let known = self.call.permitted_topic(Operation::Describe, topic).ok();
        let name = known.and_then(|id| node.table.with(|table| table.topic(id).map(|topic| topic.name.clone())));
        name.and_then(|name| self.cluster.topic(caller, &name).ok()).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)
    }

    /// Returns the partitions of a topic, in the order of their numbers.
    pub(super) fn partitions<'b>(&'b self, topic: &'b Topic) -> impl Iterator<Item = PartitionState> + 'b {
        let partitions = self.cluster.partitions(&self.call.node, topic).zip(topic.entries());
        partitions.map(|(partition, (_, entry))| self.partition(partition, entry))
    }

    /// Returns whether a follower is in sync. The leader's report about a replica that was just added or has lost its
    /// disk may not have arrived yet, so the metadata decides about those.
    fn is_in_sync(&self, entry: &PartitionEntry, place: &ReplicaLocation) -> bool {
        self.is_alive(place.broker)
            && !self.faulty.contains(&place.broker)
            && !self.lagging.contains(place.replica)
            && self.directories.get(&place.broker) == Some(&place.directory)
            // A replica that a move adds, or that a cancelled move had added, is a learner.
            && (!entry.is_changing() || entry.before().contains(&place.replica))
    }

    fn partition(
        &self,
        PartitionView { partition, leader, leader_epoch, replicas, leaving }: PartitionView<'_>,
        entry: &PartitionEntry,
    ) -> PartitionState {
        let is_in_sync = |place: &ReplicaLocation| leader == Some(place.broker) || self.is_in_sync(entry, place);
        let (leader, error_code) = match leader {
            Some(leader) if self.endpoints.contains_key(&leader) => (leader.get(), ErrorCode::NONE),
            // Version 6 of `Metadata` is the first whose clients know this code.
            Some(_) if self.call.api != flowstone_kafka::ApiKey::Metadata || self.call.version >= 6 => {
                (NO_BROKER, ErrorCode::LISTENER_NOT_FOUND)
            }
            _ => (NO_BROKER, ErrorCode::LEADER_NOT_AVAILABLE),
        };
        // A broker whose disk was replaced has both a new replica and a leaving one.
        let leaving = leaving.iter().filter(|old| replicas.iter().all(|new| new.broker != old.broker));
        let ids = |is_listed: &dyn Fn(&ReplicaLocation) -> bool| {
            let listed = replicas.iter().chain(leaving.clone()).filter(|place| is_listed(place));
            listed.map(|place| place.broker.get()).collect()
        };
        PartitionState {
            error_code,
            partition: partition.get(),
            leader,
            leader_epoch: leader_epoch.get(),
            replicas: ids(&|_| true),
            in_sync: ids(&is_in_sync),
            dead: ids(&|place| !self.is_alive(place.broker)),
        }
    }
}

/// Returns whether the topic is hidden from Kafka clients. The metadata topic is hidden because only brokers can read
/// it.
fn is_hidden(topic: &Topic) -> bool {
    topic.id == METADATA_TOPIC_ID
}
