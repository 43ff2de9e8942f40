//! State of the metadata state machine: brokers, topics, partitions, the cluster's configuration and its access rules.

mod apply;
mod deleted;
mod histories;
mod machine;
mod spaces;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use flowstone_deliveries::Generation;
use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::pb::{KnownMirror, MirrorHistory};
use flowstone_protocol::{
    BrokerId, ClusterId, ControlFormat, DirectoryId, Error, ErrorCode, Offset, PartitionId, ReplicaId, Timestamp,
    TopicId, TopicPartition, Writers,
};

use super::absence::Absence;
use super::archive::{ArchiveState, Origin};
use super::autopilot::AutopilotState;
use super::change::PartitionEntry;
use super::chunked::Chunked;
use super::known_mirrors::KnownMirrors;
use super::lineage::Lineage;
use super::mirror::Mirror;
use super::owed_markers::OwedMarkers;
use super::past_actions::PastActions;
use super::queues::{Queue, QueueTable};
use crate::access::AccessRules;
use crate::config::autopilot::{Mode, Settings};
use crate::config::cluster::ClusterConfig;
use crate::config::topic::{self, TopicOverrides};
use crate::internal_topics::InternalTopic;
use crate::limits::Limit;
use crate::spaces::Spaces;

pub use self::deleted::{DeletedTopic, DeletedTopics};
pub use super::change::ReplicaLocation;
pub use crate::internal_topics::METADATA_TOPIC;

/// Id of the metadata topic. It is the same in every cluster, because it must be known before any metadata exists.
pub const METADATA_TOPIC_ID: TopicId = TopicId::new(1);
/// The only partition of the metadata topic.
pub const METADATA_PARTITION: TopicPartition =
    TopicPartition { topic: METADATA_TOPIC_ID, partition: PartitionId::new(0) };
/// Newest feature level (version of the storage formats) that this release can write and read.
pub const FEATURE_LEVEL: i32 = flowstone_basics::levels::NEWEST.cast_signed();
/// The first feature level with the autopilot. A cluster that was formed below it has moves without pins.
// STORED(0.2.0): Its clusters have a lower level, and the record that raises it marks them as upgraded.
const LEVEL_OF_AUTOPILOT: i32 = 4;
/// Number of recent topic deletions that the metadata table remembers. Code that follows the table's changes must
/// reread the whole table if it has missed more deletions than this.
const DELETIONS_MAX: usize = 1024;
/// Number of recent forced recoveries that the table remembers. In a forced recovery, a partition that lost its
/// majority continues from one replica's log. Older recoveries can be found only in the metadata log.
const RECOVERIES_MAX: usize = 256;

/// Content of the first metadata record, which creates the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapEntry {
    pub cluster: ClusterId,
    pub feature_level: i32,
    pub voters: Vec<ReplicaLocation>,
    /// Default of the setting `undelete.window`; `None` if the cluster was formed by a release without it.
    // STORED(0.4.0): It stored no window.
    pub undelete_window: Option<Duration>,
}

/// Name of a broker's listener for Kafka's protocol, and the address at which clients reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaListener {
    pub name: String,
    /// The address, as `host:port`.
    pub address: String,
}

/// A registered broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerEntry {
    pub id: BrokerId,
    pub directory: DirectoryId,
    pub client_address: String,
    pub peer_address: String,
    pub rack: String,
    pub version: String,
    /// Id of this broker's replica of the metadata partition, whether or not it is a voter.
    pub metadata_replica: ReplicaId,
    /// Random id of the broker's current process. It changes with every restart.
    pub incarnation: u64,
    /// The newest feature level (version of the storage formats) that the broker's release supports.
    pub feature_level: i32,
    /// Addresses advertised to Kafka clients. Empty if the broker has no Kafka listener.
    pub kafka_listeners: Vec<KafkaListener>,
    /// Whether the broker is fenced, because its heartbeats timed out or it is shutting down. No replicas are moved to
    /// a fenced broker.
    pub fenced: bool,
    /// Whether the broker is being drained: its replicas are moved to other brokers, and it gets no new ones.
    pub draining: bool,
}

impl BrokerEntry {
    /// Returns whether new replicas may be placed on the broker: it is neither fenced nor being drained.
    pub fn takes_replicas(&self) -> bool {
        !self.fenced && !self.draining
    }
}

/// Number of replicas and leaderships of a broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BrokerLoad {
    /// Number of replicas assigned to the broker, excluding those being removed.
    pub replicas: u32,
    /// Number of partitions for which the broker is the preferred leader. The broker's replicas of these partitions are
    /// included in the count `replicas`.
    pub preferred: u32,
    /// Number of replicas that reassignments are removing from the broker.
    pub leaving: u32,
    /// Number of partitions whose leader is on the broker.
    pub leads: u32,
}

/// A topic and its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    pub id: TopicId,
    pub name: String,
    /// Number of replicas with which the topic was created. See [`Topic::replicas`].
    pub replication_factor: u32,
    /// Whether the topic is one of the cluster's own. The name does not tell: see [`InternalTopic::Schemas`].
    pub internal: bool,
    /// Topic-level configuration overrides, in canonical form.
    pub overrides: TopicOverrides,
    /// Whether internal control batches, such as Raft no-ops, occupy an offset. The same in all logs of the topic.
    pub control_format: ControlFormat,
    pub partitions: Chunked<PartitionEntry>,
    /// Offset of the last metadata record that changed the topic. Changes of partition leaders do not count.
    pub changed_at: Offset,
    /// Whether the archive may have the only copy of some records: the topic was restored, or has had a local limit.
    pub had_local_limit: bool,
    /// Whether the topic has got more partitions, another partitioner or the key index since partitions remember
    /// requests. The retry of a request may then take another way than its first attempt.
    pub was_rearranged: bool,
    /// The topics that this one continues, newest first. Empty unless it was restored from a backup.
    pub origins: Arc<[Origin]>,
    /// The names under which the topic was deleted, the latest first. Empty unless it was undeleted.
    pub former_names: Arc<[String]>,
    /// How often the topic has come back from its deletion. Its partitions forget their producers each time.
    pub returns: u32,
    /// Set while the topic's retention is prolonged, because it was deleted for a time.
    pub absence: Option<Absence>,
    /// Set if the topic was created as a mirror topic. It stays after the promotion, because the logs keep their holes.
    pub mirror: Option<Arc<Mirror>>,
    pub is_frozen: bool,
    /// Version of the last promotion, freeze or unfreeze; 0 for none. The leader of each partition writes the change
    /// into its log, unless that has this version or a later one.
    pub writers_version: u64,
    /// The ranges of the partitions that have lost records.
    pub lost: BTreeMap<PartitionId, LostRanges>,
}

impl Topic {
    /// Returns a user's topic that has no settings and no past, and was created by the record at offset `at`.
    pub(super) fn new(id: TopicId, name: &str, partitions: Chunked<PartitionEntry>, at: Offset) -> Self {
        Self {
            id,
            name: name.to_owned(),
            replication_factor: partitions.get(0).map_or(0, |first| first.replicas().len() as u32),
            internal: false,
            overrides: TopicOverrides::new(),
            control_format: ControlFormat::WithOffset,
            partitions,
            changed_at: at,
            had_local_limit: false,
            was_rearranged: false,
            origins: Arc::default(),
            former_names: Arc::default(),
            returns: 0,
            absence: None,
            mirror: None,
            is_frozen: false,
            writers_version: 0,
            lost: BTreeMap::new(),
        }
    }

    /// Returns what `partition` is known to have lost.
    pub fn lost(&self, partition: PartitionId) -> LostRanges {
        self.lost.get(&partition).cloned().unwrap_or_default()
    }

    /// Returns whether the topic has the name `name`, or was deleted under it.
    pub fn had_name(&self, name: &str) -> bool {
        self.name == name || self.former_names.iter().any(|former| former == name)
    }

    /// Returns which coordinator's topic this is, if any.
    pub fn coordinated(&self) -> Option<InternalTopic> {
        InternalTopic::named(&self.name).filter(|_| self.internal)
    }

    /// Returns whether this is the topic in which brokers store who has used which topic.
    pub fn is_usage(&self) -> bool {
        self.internal && self.name == crate::internal_topics::USAGE_TOPIC
    }

    /// Returns the topic's mirror, unless the topic is an ordinary one or promoted.
    pub fn live_mirror(&self) -> Option<&Mirror> {
        self.mirror.as_deref().filter(|mirror| mirror.end.is_none())
    }

    /// Returns whether the log of `partition` begins with a copier as its only writer.
    pub fn begins_copied(&self, partition: PartitionId) -> bool {
        let existed = |partitions| partition.get().unsigned_abs() < partitions;
        self.mirror.as_ref().is_some_and(|mirror| mirror.end.is_none_or(|end| existed(end.partitions)))
    }

    /// Returns whether `partition` was promoted, and the end of its copied records is not stored.
    pub fn lacks_copied_end(&self, partition: PartitionId) -> bool {
        let promoted = self.mirror.as_ref().filter(|mirror| mirror.end.is_some());
        self.begins_copied(partition) && promoted.is_some_and(|mirror| !mirror.copied_ends.contains_key(&partition))
    }

    /// Returns the change of writers that the log of each partition must have, with its version. `None` if the topic
    /// was never promoted or frozen.
    pub fn wanted_writers(&self) -> Option<(Writers, u64)> {
        let writers = match self.live_mirror() {
            Some(_) => Writers::Copier,
            None if self.is_frozen => Writers::Nobody,
            None => Writers::Clients,
        };
        (self.writers_version > 0).then_some((writers, self.writers_version))
    }

    /// Returns the version of the next change of writers. It follows the clock, so that it is also above versions that
    /// a recovery or a restore of the metadata has lost.
    pub(super) fn next_writers_version(&self, now: Timestamp) -> u64 {
        (self.writers_version + 1).max(now.get().max(0).unsigned_abs())
    }

    /// Returns the topic's present replication factor. It is the factor at the topic's creation until moves have given
    /// every partition another number of replicas, and then the lowest of these numbers.
    pub fn replicas(&self) -> u32 {
        let counts = || self.partitions.iter().map(|entry| entry.replicas().len() as u32);
        let created = self.replication_factor;
        counts().find(|count| *count == created).or_else(|| counts().min()).unwrap_or(created)
    }

    pub fn partition(&self, partition: PartitionId) -> Option<&PartitionEntry> {
        self.partitions.get(usize::try_from(partition.get()).ok()?)
    }

    /// Returns the partitions in order.
    pub fn entries(&self) -> impl Iterator<Item = (TopicPartition, &PartitionEntry)> {
        self.partitions.iter().enumerate().map(|(partition, entry)| {
            (TopicPartition { topic: self.id, partition: PartitionId::new(partition as i32) }, entry)
        })
    }
}

/// A forced recovery, in which a partition that lost its majority continued from one replica's log. Acknowledged
/// records may have been lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    pub tp: TopicPartition,
    /// The one surviving replica from whose log the partition was recovered. It has the new replica id that the
    /// recovery assigned to it.
    pub survivor: ReplicaLocation,
    pub given_up: Vec<ReplicaLocation>,
    pub at: Timestamp,
    pub reason: String,
    /// Number of the backup from which the partition continues; 0 if a replica was kept. With a backup, `survivor` is a
    /// new replica.
    pub backup: u64,
}

/// Limits and defaults that the controller applies to metadata commands. They come from the local broker's
/// configuration.
#[derive(Clone, Debug, Default)]
pub struct MetadataRules {
    pub topics_max: usize,
    pub partitions_per_topic_max: u32,
    pub partitions_max: usize,
    pub batch_bytes_max: usize,
    /// Partition count used when creating `__consumer_offsets` and `__transaction_state`.
    pub internal_partitions: u32,
    /// Configuration keys that can be set only in a broker's configuration file. An attempt to set one elsewhere fails.
    /// This list lets the error message tell such a key from an unknown key.
    pub broker_keys: Vec<&'static str>,
    /// Control batch format for new topics: whether internal control batches, such as Raft no-ops, occupy an offset.
    pub control_format: ControlFormat,
    /// Default topic settings to store in the metadata if this broker bootstraps a new cluster.
    pub topic_defaults: TopicOverrides,
    /// Time for which all brokers must have run a new release before the feature level rises.
    pub upgrade_wait: Duration,
    /// Default of the setting `undelete.window` if this broker bootstraps a new cluster.
    pub undelete_window: Duration,
}

/// The cluster's metadata. Copies of the table share their entries, which makes copying cheap.
#[derive(Clone, Debug)]
pub struct MetadataTable {
    rules: Arc<MetadataRules>,
    /// The newest feature level (version of the storage formats) that this release supports.
    supports: i32,
    bootstrap_record: Option<BootstrapEntry>,
    config: ClusterConfig,
    access: Arc<AccessRules>,
    spaces: Arc<Spaces>,
    archive: Arc<ArchiveState>,
    known_mirrors: Arc<KnownMirrors>,
    lineage: Arc<Lineage>,
    /// By the mirrors' names. An entry goes with its mirror's last topic that is not promoted.
    mirror_histories: Arc<BTreeMap<String, MirrorHistory>>,
    autopilot: Arc<AutopilotState>,
    past_actions: Arc<PastActions>,
    /// The principals that have ordered the drains in progress, as far as they are known.
    drained_by: BTreeMap<BrokerId, Arc<str>>,
    queues: Arc<QueueTable>,
    brokers: BTreeMap<BrokerId, Arc<BrokerEntry>>,
    /// Data directories of decommissioned brokers. No broker may register with one of these directories again.
    removed: BTreeMap<DirectoryId, BrokerId>,
    topics: foldhash::HashMap<TopicId, Arc<Topic>>,
    names: BTreeMap<String, TopicId>,
    deleted: Arc<DeletedTopics>,
    owed_markers: Arc<OwedMarkers>,
    /// Number of partitions, without those of internal topics.
    partitions: usize,
    /// Offset of the last applied record.
    applied: Option<Offset>,
    /// Recently deleted topics, each with the metadata offset of its deletion, oldest first.
    deletions: VecDeque<(Offset, TopicId)>,
    /// Topic deletions up to this offset of the metadata log may be missing from the list `deletions`. The list has a
    /// limited length, and is not stored in checkpoints.
    deletions_forgotten: Option<Offset>,
    /// Offset of the last metadata record that changed a broker.
    brokers_changed_at: Offset,
    /// Recent forced recoveries, oldest first. In each, a partition that lost its majority continued from one replica's
    /// log, possibly without some acknowledged records.
    recoveries: VecDeque<Recovery>,
    /// Id of the last forced recovery, in which the metadata partition lost its majority and continued from one
    /// replica's log; 0 if there was none. Ids are based on the clock, so they increase even if that replica missed an
    /// earlier recovery.
    recovery: i64,
    /// See [`Self::schema_losses`].
    schema_losses: u64,

    // Derived from the fields above, so that no function has to iterate over all partitions.
    /// Topics ordered by the metadata offset of their last change.
    changed: BTreeSet<(Offset, TopicId)>,
    /// Partitions with a reassignment in progress.
    changing: BTreeSet<TopicPartition>,
    /// Replica and leader counts per broker. Includes brokers that partitions refer to but that are not registered.
    loads: BTreeMap<BrokerId, BrokerLoad>,
    /// For each broker's data directory, the number of replicas assigned to it, excluding those being removed.
    held: BTreeMap<DirectoryId, u32>,
}

impl MetadataTable {
    pub fn new(rules: MetadataRules) -> Self {
        Self {
            rules: Arc::new(rules),
            supports: FEATURE_LEVEL,
            bootstrap_record: None,
            config: ClusterConfig::default(),
            access: Arc::default(),
            spaces: Arc::default(),
            archive: Arc::default(),
            known_mirrors: Arc::default(),
            lineage: Arc::default(),
            mirror_histories: Arc::default(),
            autopilot: Arc::default(),
            past_actions: Arc::default(),
            drained_by: BTreeMap::new(),
            queues: Arc::default(),
            brokers: BTreeMap::new(),
            removed: BTreeMap::new(),
            topics: foldhash::HashMap::default(),
            names: BTreeMap::new(),
            deleted: Arc::default(),
            owed_markers: Arc::default(),
            partitions: 0,
            applied: None,
            deletions: VecDeque::new(),
            deletions_forgotten: None,
            brokers_changed_at: Offset::new(-1),
            recoveries: VecDeque::new(),
            recovery: 0,
            schema_losses: 0,
            changed: BTreeSet::new(),
            changing: BTreeSet::new(),
            loads: BTreeMap::new(),
            held: BTreeMap::new(),
        }
    }

    /// Sets the highest supported feature level, to simulate an older release.
    #[must_use]
    pub fn supporting(mut self, feature_level: i32) -> Self {
        self.supports = feature_level;
        self
    }

    /// Returns the cluster's feature level, a version number that limits which formats brokers may write. Before the
    /// cluster is bootstrapped, returns the newest level that this Flowstone release supports.
    pub fn feature_level(&self) -> i32 {
        self.bootstrap_record.as_ref().map_or(self.supports, |record| record.feature_level)
    }

    fn check_level(&self, feature_level: i32) -> Result<(), Error> {
        if feature_level <= self.supports {
            return Ok(());
        }
        Err(Error::new(
            ErrorCode::Unsupported,
            format!(
                "the cluster's feature level is {feature_level}, but this release supports only up to {}; start a \
                 newer release",
                self.supports
            ),
        ))
    }

    pub fn rules(&self) -> &MetadataRules {
        &self.rules
    }

    pub fn bootstrap_record(&self) -> Option<&BootstrapEntry> {
        self.bootstrap_record.as_ref()
    }

    /// Returns the cluster's id; `None` before the cluster is bootstrapped.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.bootstrap_record.as_ref().map(|record| record.cluster)
    }

    pub fn archive(&self) -> &ArchiveState {
        &self.archive
    }

    pub fn autopilot(&self) -> &AutopilotState {
        &self.autopilot
    }

    /// Returns the autopilot's history.
    pub fn past_actions(&self) -> &PastActions {
        &self.past_actions
    }

    /// Returns the principal that has ordered the drain of `broker`; empty if it is unknown.
    pub(super) fn drained_by(&self, broker: BrokerId) -> &str {
        self.drained_by.get(&broker).map_or("", |user| user)
    }

    /// Returns the autopilot's mode while `autopilot.mode` is unset: `on` if the cluster was formed with an autopilot.
    pub fn autopilot_default_mode(&self) -> Mode {
        let was_formed_with_it = self.feature_level() >= LEVEL_OF_AUTOPILOT && !self.autopilot.is_upgraded;
        if was_formed_with_it { Mode::On } else { Mode::Advise }
    }

    pub fn autopilot_settings(&self) -> Settings {
        Settings::of(self.config.settings(), self.autopilot_default_mode())
    }

    pub fn is_maintained(&self, broker: BrokerId) -> bool {
        self.autopilot.maintained.contains_key(&broker)
    }

    /// Returns whether the records of `topic` go to the archive.
    pub fn is_archived(&self, topic: &Topic) -> bool {
        !topic.internal && topic::is_archived(self.config.topic_defaults(), &topic.overrides)
    }

    pub fn config(&self) -> &ClusterConfig {
        &self.config
    }

    /// Returns the access rules: principals, ACLs and quotas. To detect changes, keep a clone of the `Arc` and compare
    /// it with `Arc::ptr_eq`. Changes to other metadata do not replace the `Arc`.
    pub fn access(&self) -> &Arc<AccessRules> {
        &self.access
    }

    /// Returns the cluster-wide default settings that `topic` inherits. Internal topics inherit none, so that users
    /// cannot weaken the guarantees of those topics.
    pub fn inherited(&self, topic: &Topic) -> Arc<TopicOverrides> {
        if topic.internal { Arc::default() } else { Arc::clone(self.config.topic_defaults()) }
    }

    pub fn brokers(&self) -> impl Iterator<Item = &Arc<BrokerEntry>> {
        self.brokers.values()
    }

    pub fn broker(&self, id: BrokerId) -> Option<&Arc<BrokerEntry>> {
        self.brokers.get(&id)
    }

    /// Returns the id of the decommissioned broker that owned `directory`, if any.
    pub fn removed(&self, directory: DirectoryId) -> Option<BrokerId> {
        self.removed.get(&directory).copied()
    }

    /// Returns the data directories of all decommissioned brokers, with the brokers' ids.
    pub(super) fn removed_directories(&self) -> impl Iterator<Item = (DirectoryId, BrokerId)> {
        self.removed.iter().map(|(directory, broker)| (*directory, *broker))
    }

    pub fn load(&self, broker: BrokerId) -> BrokerLoad {
        self.loads.get(&broker).copied().unwrap_or_default()
    }

    /// Returns whether any replica is assigned to a data directory that no registered broker has.
    pub fn has_orphaned_replicas(&self) -> bool {
        let known: BTreeSet<DirectoryId> = self.brokers.values().map(|broker| broker.directory).collect();
        self.held.keys().any(|directory| !known.contains(directory))
    }

    /// Returns the brokers that have left the cluster, but that partitions still name. That happens to a topic that
    /// was deleted during a decommission, and has come back.
    pub(super) fn departed_brokers(&self) -> impl Iterator<Item = BrokerId> {
        let holders = self.loads.iter().filter(|(_, load)| load.replicas > 0).map(|(broker, _)| *broker);
        // A seed of a new cluster is a voter before it has registered.
        let was_removed = |broker: &BrokerId| self.removed.values().any(|removed| removed == broker);
        holders.filter(move |broker| !self.brokers.contains_key(broker) && was_removed(broker))
    }

    pub fn topic(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.get(&id)
    }

    pub fn topic_named(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(self.names.get(name)?)
    }

    /// Returns a coordinator's topic, if it has been created.
    pub fn internal_topic(&self, kind: InternalTopic) -> Option<&Arc<Topic>> {
        self.topic_named(kind.name()).filter(|topic| topic.internal)
    }

    /// Returns all topics, sorted by name.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.names.values().filter_map(|id| self.topics.get(id))
    }

    pub fn partition(&self, tp: TopicPartition) -> Option<&PartitionEntry> {
        self.topics.get(&tp.topic)?.partition(tp.partition)
    }

    /// Returns what the partition is known to have lost.
    pub fn lost(&self, tp: TopicPartition) -> LostRanges {
        self.topics.get(&tp.topic).map(|topic| topic.lost(tp.partition)).unwrap_or_default()
    }

    /// Adds the ranges that mirror topics have in `later`. A backup takes its metadata before its cuts, and a copier may
    /// pass a hole in between.
    pub fn add_mirror_losses(&mut self, later: &Self) {
        for newer in later.topics().filter(|topic| topic.mirror.is_some() && !topic.lost.is_empty()) {
            let Some(topic) = self.topics.get_mut(&newer.id).map(Arc::make_mut) else { continue };
            for (partition, lost) in newer.lost.range(..PartitionId::new(topic.partitions.len() as i32)) {
                topic.lost.insert(*partition, topic.lost(*partition).with(lost.iter()));
            }
        }
    }

    /// Returns every partition with its topic, sorted by topic name and partition number.
    pub fn entries(&self) -> impl Iterator<Item = (&Arc<Topic>, TopicPartition, &PartitionEntry)> {
        self.topics().flat_map(|topic| topic.entries().map(move |(tp, entry)| (topic, tp, entry)))
    }

    /// Returns the partitions with a reassignment in progress.
    pub fn changing(&self) -> impl Iterator<Item = (TopicPartition, &PartitionEntry)> {
        self.changing.iter().filter_map(|tp| Some((*tp, self.partition(*tp)?)))
    }

    /// Returns the topics whose settings or replicas changed after the offset `since` of the metadata log.
    pub fn changed_since(&self, since: Offset) -> impl Iterator<Item = &Arc<Topic>> {
        self.changed.range((since.next(), TopicId::new(0))..).filter_map(|(_, topic)| self.topics.get(topic))
    }

    /// Returns the observers: replicas of the metadata partition that do not vote.
    pub fn observers(&self) -> impl Iterator<Item = ReplicaLocation> {
        let metadata = self.partition(METADATA_PARTITION);
        self.brokers
            .values()
            .map(|broker| ReplicaLocation {
                broker: broker.id,
                directory: broker.directory,
                replica: broker.metadata_replica,
            })
            .filter(move |place| metadata.is_none_or(|metadata| metadata.place(place.replica).is_none()))
    }

    /// Returns the latest forced recoveries (at most `RECOVERIES_MAX`), oldest first. In each, a partition that lost
    /// its majority continued from one replica's log, possibly without some acknowledged records.
    pub fn recoveries(&self) -> impl Iterator<Item = &Recovery> {
        self.recoveries.iter()
    }

    /// Returns the id of the last forced recovery of the metadata partition; 0 if there was none.
    ///
    /// A forced recovery restores the log from one replica, and may lose metadata records. A broker that applied its
    /// metadata before the recovery may therefore host replicas that this table does not list. Such a broker must apply
    /// the whole table again.
    pub fn recovery(&self) -> i64 {
        self.recovery
    }

    /// Returns the number of events after which records may name schema ids that `__schemas` lacks: forced recoveries
    /// of that topic or of the metadata, restores of the cluster, and promotions of mirrors. The registry skips ids for
    /// each. A forced recovery of the metadata may lose some of this count.
    pub fn schema_losses(&self) -> u64 {
        self.schema_losses
    }

    /// Returns the mirrors that other clusters have of this one's topics.
    pub fn known_mirrors(&self) -> &KnownMirrors {
        &self.known_mirrors
    }

    /// Returns the mirrors of the topics that no longer live in this cluster, each with its topic's id.
    pub fn orphaned_mirrors(&self) -> impl Iterator<Item = (TopicId, &KnownMirror)> {
        self.known_mirrors().all().filter(|(topic, _)| self.topic(*topic).is_none())
    }

    /// Returns the name under which `mirror` has copied the topic with the id `topic`.
    pub fn copied_name<'a>(&'a self, topic: TopicId, mirror: &'a KnownMirror) -> &'a str {
        match self.topic_or_deleted(topic) {
            Some(topic) if mirror.topic.is_empty() => &topic.name,
            _ => &mirror.topic,
        }
    }

    /// Returns all that is stored about queues. Only a change of a queue replaces the `Arc` while a clone is kept.
    pub fn queue_table(&self) -> &Arc<QueueTable> {
        &self.queues
    }

    /// Returns the queue with this name. Each change of it replaces the `Arc`.
    pub fn queue(&self, name: &str) -> Option<&Arc<Queue>> {
        self.queues.named(name)
    }

    /// Returns all queues, sorted by name.
    pub fn queues(&self) -> impl Iterator<Item = &Arc<Queue>> {
        self.queues.all()
    }

    /// Returns the highest generation that any queue has had.
    pub fn queue_generation(&self) -> Generation {
        self.queues.generation()
    }

    /// Returns the limit on [`Self::topic_count`]: the cluster's, or else this broker's.
    pub fn topics_allowed(&self) -> usize {
        self.config().limit(Limit::Topics).unwrap_or(self.rules().topics_max)
    }

    /// Returns the limit on [`Self::partition_count`]: the cluster's, or else this broker's.
    pub fn partitions_allowed(&self) -> usize {
        self.config().limit(Limit::Partitions).unwrap_or(self.rules().partitions_max)
    }

    /// Returns the number of topics, without the cluster's internal ones.
    pub fn topic_count(&self) -> usize {
        self.topics.values().filter(|topic| !topic.internal).count()
    }

    /// Returns the number of partitions, without those of the cluster's internal topics.
    pub fn partition_count(&self) -> usize {
        self.partitions
    }

    /// Returns the offset of the last metadata record that was applied to this table, or -1 if none was.
    pub fn applied(&self) -> Offset {
        self.applied.unwrap_or(Offset::new(-1))
    }

    pub fn brokers_changed_at(&self) -> Offset {
        self.brokers_changed_at
    }

    /// Returns the topics that were deleted or purged after the offset `since` of the metadata log. Some may have come
    /// back since. Returns `None` if the table no longer remembers all of these deletions.
    pub fn deleted_since(&self, since: Offset) -> Option<Vec<TopicId>> {
        if self.deletions_forgotten.is_some_and(|forgotten| forgotten > since) {
            return None;
        }
        Some(self.deletions.iter().filter(|(at, _)| *at > since).map(|(_, topic)| *topic).collect())
    }
}
