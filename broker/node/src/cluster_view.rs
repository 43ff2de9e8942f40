//! The cluster as this broker knows it, for answers to clients: brokers, topics, and the leaders of partitions.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use flowstone_coordination::metadata::change::{PartitionEntry, ReplicaLocation};
use flowstone_coordination::metadata::commands::{being_restored, unknown_topic};
use flowstone_coordination::metadata::table::{BrokerEntry, MetadataTable, Topic};
use flowstone_protocol::{
    BrokerId, Error, ErrorCode, LeaderEpoch, Offset, PartitionId, TopicId, TopicName, TopicPartition,
};
use tokio::sync::watch;

use crate::access::{Caller, CallerWatch, Operation, Resource};
use crate::names::repeated;
use crate::node::Node;
use crate::partitions::open::pause_between_looks;

/// Snapshot of the cluster metadata, from which responses are built without blocking updates to the [`MetadataTable`].
/// Entries are shared with the table, not copied.
#[derive(Debug)]
pub struct ClusterView {
    pub brokers: Vec<Arc<BrokerEntry>>,
    /// Offset in the metadata log up to which this broker has applied the metadata (exclusive).
    pub applied: Offset,
    /// Id of the last forced recovery of the metadata log, which restores the log after its majority is lost; 0 if
    /// there was none.
    pub recovery: i64,
    /// All topics, or those that were asked for, sorted by name.
    topics: Vec<Arc<Topic>>,
    /// Brokers that the controller considers dead, because their heartbeats have stopped.
    dead: HashSet<BrokerId>,
    /// Whether the cluster is being restored, so that more topics may appear.
    is_restoring: bool,
}

/// A partition and its leader, as far as this broker knows.
#[derive(Clone, Copy, Debug)]
pub struct PartitionView<'a> {
    pub partition: PartitionId,
    /// Id of the leader; `None` if the partition has no leader or this broker does not know it.
    pub leader: Option<BrokerId>,
    /// Epoch of the leader; [`LeaderEpoch::NONE`] if unknown.
    pub leader_epoch: LeaderEpoch,
    pub replicas: &'a [ReplicaLocation],
    /// Replicas that a move in progress will remove. One of them may still be the leader.
    pub leaving: &'a [ReplicaLocation],
}

impl ClusterView {
    pub fn of(node: &Node) -> Self {
        node.table.with(Self::of_table)
    }

    /// Takes a snapshot of this broker's metadata with only the topics `names`, or with all if that list is empty. If one
    /// is unknown, first waits briefly for the metadata to catch up, because the topic may have just been created.
    pub async fn with_topics(node: &Node, names: &[String]) -> Self {
        let is_known = |name: &String| node.table.with(|table| table.topic_named(name).is_some());
        if !names.iter().all(is_known) {
            node.control.caught_up_soon().await;
        }
        if names.is_empty() { Self::of(node) } else { Self::of_named(node, names.iter().map(String::as_str)) }
    }

    /// Takes a snapshot that has only the topics with these names. Its cost does not depend on the others.
    pub fn of_named<'a>(node: &Node, names: impl Iterator<Item = &'a str>) -> Self {
        let names = BTreeSet::from_iter(names);
        node.table.with(|table| {
            Self::having(table, names.into_iter().filter_map(|name| table.topic_named(name)).cloned().collect())
        })
    }

    fn of_table(table: &MetadataTable) -> Self {
        Self::having(table, table.topics().cloned().collect())
    }

    fn having(table: &MetadataTable, topics: Vec<Arc<Topic>>) -> Self {
        Self {
            topics,
            brokers: table.brokers().cloned().collect(),
            dead: table.brokers().filter(|broker| broker.fenced).map(|broker| broker.id).collect(),
            applied: table.applied(),
            recovery: table.recovery(),
            is_restoring: table.archive().is_restoring(),
        }
    }

    /// Returns the topics that the caller may see. Internal topics are left out unless `include_internal` is set.
    pub fn topics<'a>(&'a self, caller: &'a Caller, include_internal: bool) -> impl Iterator<Item = &'a Arc<Topic>> {
        let is_listed = move |topic: &&Arc<Topic>| {
            (include_internal || !topic.internal) && caller.may(Operation::Describe, Resource::Topic(&topic.name))
        };
        self.topics.iter().filter(is_listed)
    }

    /// Returns the topic with this name.
    ///
    /// # Errors
    /// - `INVALID_TOPIC_NAME` if `name` is not a valid topic name;
    /// - `UNKNOWN_TOPIC` if no topic has this name, or `LEADER_NOT_READY` while the cluster is being restored;
    /// - the error of the permission check if the caller may not see the topic.
    pub fn topic(&self, caller: &Caller, name: &str) -> Result<&Arc<Topic>, Error> {
        caller.check(Operation::Describe, Resource::Topic(name))?;
        match self.topics.binary_search_by(|topic| topic.name.as_str().cmp(name)) {
            Ok(at) => Ok(&self.topics[at]),
            Err(_) => Err(match TopicName::new(name) {
                Ok(_) if self.is_restoring => being_restored().with_topic(name),
                Ok(_) => unknown_topic(name),
                Err(malformed) => {
                    Error::new(ErrorCode::InvalidTopicName, malformed.to_string()).with_topic(repeated(name))
                }
            }),
        }
    }

    /// Returns the partitions of a topic, in the order of their numbers.
    pub fn partitions<'a>(&'a self, node: &'a Node, topic: &'a Topic) -> impl Iterator<Item = PartitionView<'a>> {
        topic.entries().map(|(tp, entry)| {
            let (leader, leader_epoch) = self.leader(node, tp, entry);
            PartitionView {
                partition: tp.partition,
                leader,
                leader_epoch,
                replicas: entry.replicas(),
                leaving: entry.leaving(),
            }
        })
    }

    /// Returns whether the broker is alive, that is, whether the controller receives its heartbeats.
    pub fn is_alive(&self, broker: BrokerId) -> bool {
        !self.dead.contains(&broker)
    }

    /// Returns the partition's leader and leader epoch. The leader is `None` if it is unknown or dead. A leader counts
    /// as dead if the controller considers it dead and this broker's replica receives no messages from it.
    fn leader(&self, node: &Node, tp: TopicPartition, entry: &PartitionEntry) -> (Option<BrokerId>, LeaderEpoch) {
        let led = node.led(tp, entry.leader());
        (led.alive(|leader| !self.is_alive(leader)), led.epoch)
    }
}

/// Produces metadata updates for one client. The first update contains everything, later ones contain the changes.
/// Updates are not queued: the `Watcher` stores only a metadata offset and the leaders that it has sent. If the client
/// reads slowly, several changes are therefore combined into one update.
#[derive(Debug)]
pub struct Watcher {
    node: Arc<Node>,
    caller: Caller,
    permissions: CallerWatch,
    changes: watch::Receiver<Offset>,
    replicas: watch::Receiver<u64>,
    disk_hangs: watch::Receiver<bool>,
    include_internal: bool,
    /// Offset in the metadata log up to which changes were sent to the watching client; `None` before the first update.
    told: Option<Offset>,
    /// Id of the last forced recovery of the metadata log that this watcher has seen. When the id changes, the client
    /// is sent the full metadata again.
    recovery: i64,
    /// The topics as the watching client knows them.
    known: HashMap<TopicId, KnownTopic>,
    /// Number of partitions of `known`.
    partitions: usize,
    /// Brokers that were considered dead when the last metadata update was sent to the watching client.
    dead: HashSet<BrokerId>,
}

/// A topic at a watcher's last look.
#[derive(Debug)]
struct KnownTopic {
    /// While this reference is kept, any change of the topic, even of a leader, gives the table another `Arc`.
    topic: Arc<Topic>,
    /// Leader and leader epoch of each partition, as last sent to the watching client.
    leaders: Vec<(Option<BrokerId>, LeaderEpoch)>,
}

/// Changes of the cluster metadata since the previous update that was sent to a watching client.
#[derive(Debug)]
pub struct Update {
    pub view: ClusterView,
    /// Topics that are new, or whose settings, leaders or live replicas have changed.
    pub topics: Vec<Arc<Topic>>,
    pub deleted: Vec<TopicId>,
}

impl Watcher {
    pub fn new(node: Arc<Node>, caller: Caller, include_internal: bool) -> Self {
        Self {
            permissions: caller.watch(),
            changes: node.table.changes(),
            replicas: node.replicas.changes(),
            disk_hangs: node.control.disk.changes(),
            node,
            caller,
            include_internal,
            told: None,
            recovery: 0,
            known: HashMap::new(),
            partitions: 0,
            dead: HashSet::new(),
        }
    }

    /// Waits for the next metadata update to send to the watching client. Returns `None` if the broker has shut down,
    /// or the client's login has ended.
    pub async fn next(&mut self) -> Option<Update> {
        loop {
            if self.told.is_some() {
                // Changes often come together. The pause combines them into one update.
                tokio::time::sleep(pause_between_looks(self.partitions)).await;
            }
            self.changes.borrow_and_update();
            let have_replicas_changed = self.replicas.borrow_and_update().has_changed();
            let has_disk_changed = self.disk_hangs.borrow_and_update().has_changed();
            if let Some(update) = self.update(have_replicas_changed || has_disk_changed) {
                return Some(update);
            }
            tokio::select! {
                changed = self.changes.changed() => changed.ok()?,
                // The next look must still see these changes.
                changed = self.replicas.changed() => {
                    changed.ok()?;
                    self.replicas.mark_changed();
                }
                changed = self.disk_hangs.changed() => {
                    changed.ok()?;
                    self.disk_hangs.mark_changed();
                }
                changed = self.permissions.changed() => changed.ok()?,
            }
        }
    }

    /// Returns the metadata changes since the last update sent to the watching client, or `None` if there are none.
    /// `has_local_change` says whether this broker's replicas or its disk have changed since the last call.
    fn update(&mut self, has_local_change: bool) -> Option<Update> {
        let recovery = self.node.table.with(MetadataTable::recovery);
        if std::mem::replace(&mut self.recovery, recovery) != recovery {
            self.told = None;
        }
        let since = self.told.unwrap_or(Offset::new(-1));
        let (deleted, brokers_changed, view) = self.node.table.with(|table| {
            // One update cannot say that a topic was deleted and has come back, perhaps under another name.
            let deleted =
                table.deleted_since(since).filter(|deleted| deleted.iter().all(|id| table.topic(*id).is_none()));
            (deleted, table.brokers_changed_at() > since, ClusterView::of_table(table))
        });
        // `deleted_since` returns `None` if the table no longer has all deletions since `since`. The client then gets
        // everything, as in the first update.
        let deleted = if self.told.is_some() { deleted } else { None };
        let whole = deleted.is_none();
        let mut topics = Vec::new();
        // Clients that read from the nearest replica need to know which replicas are alive.
        let turned: HashSet<BrokerId> = view.dead.symmetric_difference(&self.dead).copied().collect();
        // Most changes of the metadata concern one topic or none, and leave the leaders of the others as they are.
        let may_concern_all = whole || !turned.is_empty() || has_local_change;
        let mut known = HashMap::with_capacity(self.known.len());
        for topic in view.topics(&self.caller, self.include_internal) {
            let now = match self.known.remove(&topic.id) {
                Some(before) if !may_concern_all && Arc::ptr_eq(&before.topic, topic) => before,
                before => {
                    let leaders = Vec::from_iter(topic.entries().map(|(tp, entry)| view.leader(&self.node, tp, entry)));
                    let mut places = topic.entries().flat_map(|(_, entry)| entry.replicas());
                    let has_turned = !turned.is_empty() && places.any(|place| turned.contains(&place.broker));
                    let has_other_leaders = before.is_none_or(|before| before.leaders != leaders);
                    if whole || topic.changed_at > since || has_other_leaders || has_turned {
                        topics.push(Arc::clone(topic));
                    }
                    KnownTopic { topic: Arc::clone(topic), leaders }
                }
            };
            known.insert(topic.id, now);
        }
        self.partitions = known.values().map(|known| known.leaders.len()).sum();
        self.known = known;
        self.dead.clone_from(&view.dead);
        self.told = Some(view.applied);
        let deleted = deleted.unwrap_or_default();
        if !whole && topics.is_empty() && deleted.is_empty() && !brokers_changed {
            return None;
        }
        Some(Update { view, topics, deleted })
    }
}
