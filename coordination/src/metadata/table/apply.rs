//! Applies committed records of the metadata log to `MetadataTable`, the in-memory cluster metadata.

mod deletions;

use std::sync::Arc;
use std::time::Duration;

use flowstone_basics::levels::gates;
use flowstone_deliveries::QueueId;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{
    BrokerRegistered, ClusterConfigChanged, ClusterFounded, LeadersChanged, MirrorEnded, PartitionReassigned,
    PartitionRecovered, TopicCreated,
};
use flowstone_protocol::{
    BrokerId, ClusterId, DirectoryId, Error, LeaderEpoch, Offset, PartitionId, ReplicaId, Timestamp, TopicId,
    TopicName, TopicPartition,
};

use super::super::archive::Origin;
use super::super::autopilot::AutopilotState;
use super::super::change::{Assignment, Leader, PartitionEntry};
use super::super::chunked::Chunked;
use super::super::mirror::{Mirror, MirrorEnd, MirrorProgress, MirrorSource};
use super::super::records::{self, contradiction, malformed};
use super::{
    BootstrapEntry, BrokerEntry, BrokerLoad, KafkaListener, LEVEL_OF_AUTOPILOT, METADATA_PARTITION, METADATA_TOPIC,
    METADATA_TOPIC_ID, MetadataTable, RECOVERIES_MAX, Recovery, Topic,
};
use crate::config::cluster::ClusterConfig;
use crate::config::topic::{has_key_index, has_local_limit, key_partitioner};
use crate::internal_topics::InternalTopic;
use crate::metadata::absence::Absence;
use crate::spaces::Space;

/// The first feature level with the schema registry. A recovery of the metadata below it has lost no schemas.
// STORED(0.2.0): Its recoveries of the metadata did not count as losses of schemas.
const LEVEL_OF_SCHEMAS: i32 = 4;

impl MetadataTable {
    fn found(&mut self, record: &ClusterFounded, at: Offset) -> Result<(), Error> {
        if self.bootstrap_record.is_some() {
            return Err(contradiction(at, "it bootstraps the cluster a second time"));
        }
        let cluster = ClusterId::from_slice(&record.cluster_id).ok_or_else(|| malformed(at, "cluster_id"))?;
        let voters =
            record.voters.iter().map(|place| self.parse_place(place, at)).collect::<Result<Vec<_>, Error>>()?;
        self.check_level(record.feature_level)?;
        let partitions = [PartitionEntry::new(Assignment::new(voters.clone()))].into_iter().collect();
        self.insert(Topic { internal: true, ..Topic::new(METADATA_TOPIC_ID, METADATA_TOPIC, partitions, at) });
        let undelete_window = record.undelete_window_ms.map(Duration::from_millis);
        self.bootstrap_record =
            Some(BootstrapEntry { cluster, feature_level: record.feature_level, voters, undelete_window });
        Ok(())
    }

    fn register(&mut self, record: BrokerRegistered, at: Offset) -> Result<(), Error> {
        let id = BrokerId::new(record.broker_id);
        let broker = BrokerEntry {
            id,
            directory: DirectoryId::from_slice(&record.directory_id).ok_or_else(|| malformed(at, "directory_id"))?,
            client_address: record.client_address,
            peer_address: record.peer_address,
            rack: record.rack,
            version: record.version,
            metadata_replica: ReplicaId::new(record.metadata_replica_id),
            incarnation: record.incarnation,
            feature_level: record.feature_level,
            kafka_listeners: record
                .kafka_listeners
                .into_iter()
                .map(|listener| KafkaListener { name: listener.name, address: listener.address })
                .collect(),
            // Registering proves that the broker is alive.
            fenced: false,
            draining: self.brokers.get(&id).is_some_and(|known| known.draining),
        };
        self.brokers.insert(id, Arc::new(broker));
        self.brokers_changed_at = at;
        Ok(())
    }

    fn configure(&mut self, record: ClusterConfigChanged, at: Offset) -> Result<(), Error> {
        let mut settings = self.config.settings().clone();
        records::change_configs(&mut settings, record.set, &record.unset);
        let before = std::mem::replace(&mut self.config, ClusterConfig::new(settings));
        if self.access.mode() != self.config.access_mode() {
            Arc::make_mut(&mut self.access).set_mode(self.config.access_mode());
        }
        if before.topic_defaults() == self.config.topic_defaults() {
            return Ok(());
        }
        // Marks the topics that inherit the defaults as changed, so that readers of changes update their configuration.
        let heirs = self.topics.values().filter(|topic| !topic.internal).map(|topic| topic.id);
        let heirs: Vec<TopicId> = heirs.collect();
        heirs.into_iter().try_for_each(|topic| self.reconfigured(topic, at))
    }

    /// Notes that the settings of a topic have changed, and whether they give it a local limit.
    fn reconfigured(&mut self, id: TopicId, at: Offset) -> Result<(), Error> {
        let defaults = Arc::clone(self.config.topic_defaults());
        let topic = self.topic_mut(id, at)?;
        topic.had_local_limit |= has_local_limit(&defaults, &topic.overrides);
        self.touch(id, at)
    }

    /// Notes that the retry of a request to a topic may take another way than its first attempt.
    fn rearranged(&mut self, id: TopicId, at: Offset) -> Result<(), Error> {
        let remembers_requests = gates::STORED_REQUESTS.is_open_at(self.feature_level());
        self.topic_mut(id, at)?.was_rearranged |= remembers_requests;
        Ok(())
    }

    fn change_broker(&mut self, id: i32, at: Offset, change: impl FnOnce(&mut BrokerEntry)) -> Result<(), Error> {
        let broker = self
            .brokers
            .get_mut(&BrokerId::new(id))
            .ok_or_else(|| contradiction(at, "it changes a broker that does not exist"))?;
        change(Arc::make_mut(broker));
        self.brokers_changed_at = at;
        Ok(())
    }

    fn create(&mut self, record: TopicCreated, at: Offset) -> Result<(), Error> {
        let topic = self.parse_created(record, at)?;
        if self.topic_or_deleted(topic.id).is_some() || self.names.contains_key(&topic.name) {
            return Err(contradiction(at, "it creates a topic that exists"));
        }
        self.insert(topic);
        Ok(())
    }

    fn parse_created(&self, record: TopicCreated, at: Offset) -> Result<Topic, Error> {
        let id = records::parse_topic(&record.topic_id, at)?;
        let partitions = record.partitions.iter().map(|partition| self.parse_entry(partition, at));
        let origins = record.origins.iter().map(Origin::parse).collect::<Result<_, _>>();
        let mirror = record.mirror.map(|mirror| Mirror::parse(mirror).ok_or_else(|| malformed(at, "mirror")));
        Ok(Topic {
            id,
            mirror: mirror.transpose()?.map(Arc::new),
            is_frozen: record.is_frozen,
            writers_version: record.writers_version,
            lost: record.lost.iter().map(|lost| records::parse_lost(lost, at)).collect::<Result<_, _>>()?,
            had_local_limit: record.had_local_limit,
            was_rearranged: record.was_rearranged,
            origins: origins.map_err(|field| malformed(at, field))?,
            former_names: record.former_names.into(),
            returns: record.returns,
            absence: record.absence.map(Absence::parse),
            replication_factor: record.replication_factor as u32,
            internal: record.is_registry || record.is_usage || TopicName::is_reserved(&record.name),
            control_format: records::parse_control_format(record.control_format, at)?,
            partitions: partitions.collect::<Result<Chunked<_>, Error>>()?,
            overrides: record.configs.into_iter().map(|config| (config.key, config.value)).collect(),
            changed_at: at,
            name: record.name,
        })
    }

    fn insert(&mut self, topic: Topic) {
        if !topic.internal {
            self.partitions += topic.partitions.len();
        }
        if topic.coordinated() == Some(InternalTopic::Schemas) {
            Arc::make_mut(&mut self.access).set_has_registry(true);
        }
        if topic.is_usage() {
            Arc::make_mut(&mut self.access).set_has_usage();
        }
        for (tp, entry) in topic.entries() {
            self.count(tp, entry, true);
        }
        self.changed.insert((topic.changed_at, topic.id));
        self.names.insert(topic.name.clone(), topic.id);
        self.topics.insert(topic.id, Arc::new(topic));
    }

    /// Updates the brokers' counts of replicas and leaderships for one partition. Adds the partition to the counts if
    /// `add` is set, and subtracts it if not.
    fn count(&mut self, tp: TopicPartition, entry: &PartitionEntry, add: bool) {
        if add && entry.is_changing() {
            self.changing.insert(tp);
        } else {
            self.changing.remove(&tp);
        }
        for place in entry.replicas() {
            self.weigh(place.broker, add, |load| &mut load.replicas);
            let held = self.held.entry(place.directory).or_default();
            assert!(add || *held > 0, "{tp} leaves the directory {}, which has no counted replica", place.directory);
            *held = if add { *held + 1 } else { *held - 1 };
            if *held == 0 {
                self.held.remove(&place.directory);
            }
        }
        if let Some(preferred) = entry.replicas().first() {
            self.weigh(preferred.broker, add, |load| &mut load.preferred);
        }
        for place in entry.leaving() {
            self.weigh(place.broker, add, |load| &mut load.leaving);
        }
        if let Some(leader) = entry.leader() {
            self.leads(leader.broker, add);
        }
    }

    fn leads(&mut self, broker: BrokerId, add: bool) {
        self.weigh(broker, add, |load| &mut load.leads);
    }

    fn weigh(&mut self, broker: BrokerId, add: bool, field: fn(&mut BrokerLoad) -> &mut u32) {
        let load = self.loads.entry(broker).or_default();
        let count = field(load);
        assert!(add || *count > 0, "broker {broker} loses a replica or a leadership that was not counted");
        *count = if add { *count + 1 } else { *count - 1 };
        if *load == BrokerLoad::default() {
            self.loads.remove(&broker);
        }
    }

    fn topic_mut(&mut self, id: TopicId, at: Offset) -> Result<&mut Topic, Error> {
        let topic =
            self.topics.get_mut(&id).ok_or_else(|| contradiction(at, "it changes a topic that does not exist"))?;
        Ok(Arc::make_mut(topic))
    }

    fn mirror_mut(&mut self, id: TopicId, at: Offset) -> Result<&mut Mirror, Error> {
        let mirror = self.topic_mut(id, at)?.mirror.as_mut();
        mirror.map(Arc::make_mut).ok_or_else(|| contradiction(at, "it changes the mirror of an ordinary topic"))
    }

    fn end_mirror(&mut self, record: &MirrorEnded, at: Offset) -> Result<(), Error> {
        let id = records::parse_topic(&record.topic_id, at)?;
        let topic = self.topic_mut(id, at)?;
        topic.writers_version = record.writers_version;
        let end = MirrorEnd { at: Timestamp::new(record.at), partitions: topic.partitions.len() as u32 };
        self.mirror_mut(id, at)?.end = Some(end);
        self.schema_losses += u64::from(record.is_schema_loss);
        self.touch(id, at)
    }

    /// Notes that a topic was last changed by the record at offset `at` of the metadata log.
    fn touch(&mut self, id: TopicId, at: Offset) -> Result<(), Error> {
        let topic = self.topic_mut(id, at)?;
        let before = std::mem::replace(&mut topic.changed_at, at);
        let was_listed = self.changed.remove(&(before, id));
        assert!(was_listed, "topic {id} changed at offset {before}, but readers of changes could not see that");
        self.changed.insert((at, id));
        Ok(())
    }

    fn set_entry(&mut self, tp: TopicPartition, entry: PartitionEntry, at: Offset) -> Result<(), Error> {
        let missing = || contradiction(at, "it changes a partition that does not exist");
        self.count(tp, &entry, true);
        let slot = usize::try_from(tp.partition.get()).map_err(|_| missing())?;
        let slot = self.topic_mut(tp.topic, at)?.partitions.get_mut(slot).ok_or_else(missing)?;
        let before = std::mem::replace(slot, entry);
        let changing = self.changing.contains(&tp);
        self.count(tp, &before, false);
        if changing {
            self.changing.insert(tp);
        }
        self.end_past_moves();
        Ok(())
    }

    /// Sets the outcomes of the autopilot's moves that have ended.
    fn end_past_moves(&mut self) {
        for (position, outcome) in self.past_actions.ended(|tp| self.partition(tp)) {
            Arc::make_mut(&mut self.past_actions).set_outcome(position, outcome);
        }
    }

    fn add_partitions(&mut self, id: TopicId, added: Vec<PartitionEntry>, at: Offset) -> Result<(), Error> {
        let topic = self.topic_mut(id, at)?;
        let (first, internal) = (topic.partitions.len(), topic.internal);
        topic.partitions.extend(added.iter().cloned());
        for (partition, entry) in (first..).zip(&added) {
            let tp = TopicPartition { topic: id, partition: PartitionId::new(partition as i32) };
            self.count(tp, entry, true);
        }
        if !internal {
            self.partitions += added.len();
        }
        self.touch(id, at)
    }

    fn reassign(&mut self, record: &PartitionReassigned, at: Offset) -> Result<(), Error> {
        let tp = records::parse_partition(&record.topic_id, record.partition, at)?;
        let assignment = record.assignment.as_ref().ok_or_else(|| malformed(at, "assignment"))?;
        let leader = self.partition(tp).and_then(PartitionEntry::leader);
        let entry = self.parse_entry(assignment, at)?;
        // Records in a checkpoint contain the leader. Others do not, and the known leader stays.
        let leader = entry.leader().or(leader);
        self.set_entry(tp, entry.with_leader(leader), at)?;
        self.touch(tp.topic, at)
    }

    fn recover(&mut self, record: PartitionRecovered, at: Offset) -> Result<(), Error> {
        let recovery = self.parse_recovery(&record, at)?;
        let assignment = record.assignment.as_ref().ok_or_else(|| malformed(at, "assignment"))?;
        // The former leader no longer leads. The survivor's epochs may begin below its epoch, and would then be
        // ignored.
        let entry = self.parse_entry(assignment, at)?.with_leader(None);
        let tp = recovery.tp;
        self.set_entry(tp, entry, at)?;
        // The records of a backup are only in the archive.
        let topic = self.topic_mut(tp.topic, at)?;
        topic.had_local_limit |= recovery.backup != 0;
        if let Some(mirror) = &mut topic.mirror {
            Arc::make_mut(mirror).progress.forget_times();
        }
        self.touch(tp.topic, at)?;
        if tp == METADATA_PARTITION {
            self.recovery = recovery.at.get().max(self.recovery + 1);
            self.clear_initial_voters();
        }
        // The recovered metadata may lack the registry's topic, or name replicas that it has left since.
        let is_registry = self.internal_topic(InternalTopic::Schemas).is_some_and(|topic| topic.id == tp.topic);
        if is_registry || (tp == METADATA_PARTITION && self.feature_level() >= LEVEL_OF_SCHEMAS) {
            self.schema_losses += 1;
        }
        self.remember(recovery);
        Ok(())
    }

    /// Clears each partition's list of initial voters (the replicas that its Raft group began with). Called after the
    /// metadata log lost its majority and was recovered from one replica.
    ///
    /// The recovered metadata may be outdated. A replica that was an initial voter and has been removed since must not
    /// be created as a voter again.
    fn clear_initial_voters(&mut self) {
        for topic in self.topics.values_mut().filter(|topic| topic.id != METADATA_TOPIC_ID) {
            let topic = Arc::make_mut(topic);
            topic.partitions = topic.partitions.iter().map(PartitionEntry::without_initial_voters).collect();
        }
    }

    pub(super) fn remember(&mut self, recovery: Recovery) {
        self.recoveries.push_back(recovery);
        if self.recoveries.len() > RECOVERIES_MAX {
            self.recoveries.pop_front();
        }
    }

    fn lead(&mut self, record: &LeadersChanged, at: Offset) -> Result<(), Error> {
        for row in &record.leaders {
            let tp = records::parse_partition(&row.topic_id, row.partition, at)?;
            let leader = Leader { broker: BrokerId::new(row.broker_id), epoch: LeaderEpoch::new(row.leader_epoch) };
            let topic = self.topic_mut(tp.topic, at)?;
            let entry = usize::try_from(tp.partition.get()).ok().and_then(|slot| topic.partitions.get_mut(slot));
            let entry = entry.ok_or_else(|| contradiction(at, "it sets the leader of a missing partition"))?;
            let before = entry.leader();
            // An older epoch never replaces a newer one.
            if before.is_some_and(|before| before.epoch >= leader.epoch) {
                continue;
            }
            entry.set_leader(Some(leader));
            self.leads(leader.broker, true);
            if let Some(before) = before {
                self.leads(before.broker, false);
            }
        }
        Ok(())
    }

    pub(super) fn apply_record(&mut self, record: Kind, at: Offset) -> Result<(), Error> {
        match record {
            Kind::ClusterFounded(record) => self.found(&record, at),
            Kind::BrokerRegistered(record) => self.register(record, at),
            Kind::BrokerFenced(record) => {
                self.change_broker(record.broker_id, at, |broker| broker.fenced = record.fenced)
            }
            Kind::BrokerDraining(record) => {
                self.drained_by.remove(&BrokerId::new(record.broker_id));
                if !record.user.is_empty() {
                    self.drained_by.insert(BrokerId::new(record.broker_id), record.user.as_str().into());
                }
                self.change_broker(record.broker_id, at, |broker| broker.draining = record.draining)
            }
            Kind::BrokerRemoved(record) => {
                let id = BrokerId::new(record.broker_id);
                // In a checkpoint this record only contributes the directory: the broker is not in the table.
                self.brokers.remove(&id);
                self.drained_by.remove(&id);
                Arc::make_mut(&mut self.autopilot).maintained.remove(&id);
                let directory =
                    DirectoryId::from_slice(&record.directory_id).ok_or_else(|| malformed(at, "directory_id"))?;
                self.removed.insert(directory, id);
                self.brokers_changed_at = at;
                Ok(())
            }
            Kind::FeatureLevelRaised(record) => {
                self.check_level(record.feature_level)?;
                let had_autopilot = self.feature_level() >= LEVEL_OF_AUTOPILOT;
                let bootstrap_record = self
                    .bootstrap_record
                    .as_mut()
                    .ok_or_else(|| contradiction(at, "the cluster is not bootstrapped"))?;
                bootstrap_record.feature_level = record.feature_level;
                if let Some(window) = record.undelete_window_ms {
                    bootstrap_record.undelete_window = Some(Duration::from_millis(window));
                }
                if record.feature_level >= LEVEL_OF_AUTOPILOT && !had_autopilot {
                    Arc::make_mut(&mut self.autopilot).is_upgraded = true;
                }
                Ok(())
            }
            Kind::AutopilotChanged(record) => {
                self.autopilot = Arc::new(AutopilotState::parse(&record));
                Ok(())
            }
            Kind::AutopilotActed(record) => {
                Arc::make_mut(&mut self.past_actions).add(record).map_err(|field| malformed(at, field))?;
                self.end_past_moves();
                Ok(())
            }
            Kind::SchemaLossesRaised(record) => {
                self.schema_losses = record.losses;
                Ok(())
            }
            Kind::QueueChanged(record) => {
                Arc::make_mut(&mut self.queues).change(record).map_err(|field| malformed(at, field))
            }
            Kind::TableHeld(record) => {
                Arc::make_mut(&mut self.queues).hold_for_table(record).map_err(|field| malformed(at, field))
            }
            Kind::QueueRemoved(record) => {
                Arc::make_mut(&mut self.queues).remove(&record.name);
                Ok(())
            }
            Kind::ClusterConfigChanged(record) => self.configure(record, at),
            Kind::TopicCreated(record) => self.create(record, at),
            Kind::PartitionsAdded(record) => {
                let id = records::parse_topic(&record.topic_id, at)?;
                let added = record.partitions.iter().map(|partition| self.parse_entry(partition, at));
                let added = added.collect::<Result<Vec<_>, Error>>()?;
                self.rearranged(id, at)?;
                self.add_partitions(id, added, at)
            }
            Kind::TopicConfigChanged(record) => {
                let id = records::parse_topic(&record.topic_id, at)?;
                let overrides = &mut self.topic_mut(id, at)?.overrides;
                let before = (key_partitioner(overrides), has_key_index(overrides));
                records::change_configs(overrides, record.set, &record.unset);
                if key_partitioner(overrides) != before.0 || (has_key_index(overrides) && !before.1) {
                    self.rearranged(id, at)?;
                }
                self.reconfigured(id, at)
            }
            Kind::TopicDeleted(record) => self.delete(&record.topic_id, at),
            Kind::TopicKept(record) => self.keep(record, at),
            Kind::TopicUndeleted(record) => self.undelete(record, at),
            Kind::AbsenceMadeUp(record) => self.make_absence_up(&record.topic_id, at),
            Kind::TopicPurged(record) => self.purge(&record.topic_id, at),
            Kind::ErasureMissed(record) => self.miss_erasure(&record, at),
            Kind::OwedMarkersChanged(record) => {
                Arc::make_mut(&mut self.owed_markers).apply(&record).map_err(|field| malformed(at, field))
            }
            Kind::QueueKept(record) => {
                Arc::make_mut(&mut self.queues).keep(record).map_err(|field| malformed(at, field))
            }
            Kind::QueuePurged(record) => {
                Arc::make_mut(&mut self.queues).purge(QueueId(record.id));
                Ok(())
            }
            Kind::PartitionReassigned(record) => self.reassign(&record, at),
            Kind::PartitionRecovered(record) => self.recover(record, at),
            Kind::LostRangesChanged(record) => {
                let (partition, lost) = records::parse_lost(&record.lost.ok_or_else(|| malformed(at, "lost"))?, at)?;
                let topic = self.topic_mut(records::parse_topic(&record.topic_id, at)?, at)?;
                if lost.is_empty() {
                    topic.lost.remove(&partition);
                } else {
                    topic.lost.insert(partition, lost);
                }
                Ok(())
            }
            Kind::LeadersChanged(record) => self.lead(&record, at),
            Kind::PrincipalChanged(record) => {
                Arc::make_mut(&mut self.access).change_principal(record);
                Ok(())
            }
            Kind::PrincipalRemoved(record) => {
                Arc::make_mut(&mut self.access).remove_principal(&record.name);
                Ok(())
            }
            Kind::LogoutsChanged(record) => {
                Arc::make_mut(&mut self.access).change_logouts(record);
                Ok(())
            }
            Kind::AclsChanged(record) => {
                Arc::make_mut(&mut self.access).change_acls(record).map_err(|field| malformed(at, field))
            }
            Kind::QuotaChanged(record) => {
                Arc::make_mut(&mut self.access).change_quota(&record).map_err(|field| malformed(at, field))
            }
            Kind::SpaceChanged(record) => {
                let space = Space::from_record(record).ok_or_else(|| malformed(at, "space"))?;
                self.change_spaces(|spaces| spaces.put(space));
                Ok(())
            }
            Kind::FormerOwnersChanged(record) => {
                self.change_spaces(|spaces| spaces.set_former_owners(record));
                Ok(())
            }
            Kind::SpaceRemoved(record) => {
                self.change_spaces(|spaces| spaces.remove(&record.name));
                Ok(())
            }
            Kind::DecoyKeyCreated(record) => {
                Arc::make_mut(&mut self.access).set_decoy_key(&record.key);
                Ok(())
            }
            Kind::MirrorHistoryChanged(record) => {
                self.change_mirror_history(record);
                Ok(())
            }
            Kind::LineageRestored(record) => {
                self.restore_changes(record.changes);
                Ok(())
            }
            Kind::MirrorSourceChanged(record) => {
                let id = records::parse_topic(&record.topic_id, at)?;
                let source = MirrorSource::parse(record.source).ok_or_else(|| malformed(at, "source"))?;
                self.mirror_mut(id, at)?.source = source;
                Ok(())
            }
            Kind::MirrorReported(record) => {
                let id = records::parse_topic(&record.topic_id, at)?;
                let mirror = self.mirror_mut(id, at)?;
                mirror.progress.apply(MirrorProgress::parse(record.progress));
                let has_queues = mirror.progress.synced_at.or(mirror.progress.synced_alone_at).is_some();
                if has_queues && std::mem::take(&mut mirror.awaits_queues) { self.touch(id, at) } else { Ok(()) }
            }
            Kind::MirrorBegan(record) => {
                let id = records::parse_topic(&record.topic_id, at)?;
                let mirror = record.mirror.and_then(Mirror::parse).ok_or_else(|| malformed(at, "mirror"))?;
                let topic = self.topic_mut(id, at)?;
                (topic.mirror, topic.is_frozen) = (Some(Arc::new(mirror)), false);
                topic.writers_version = record.writers_version;
                self.touch(id, at)
            }
            Kind::KnownMirrorChanged(record) => {
                Arc::make_mut(&mut self.known_mirrors).apply(record).map_err(|field| malformed(at, field))
            }
            Kind::ErasureOrdered(record) => {
                Arc::make_mut(&mut self.known_mirrors).apply_order(record).map_err(|field| malformed(at, field))
            }
            Kind::MirrorEnded(record) => self.end_mirror(&record, at),
            Kind::CopiedEndsStored(record) => {
                let id = records::parse_topic(&record.topic_id, at)?;
                let ends = record.ends.iter().map(|end| (PartitionId::new(end.partition), Offset::new(end.offset)));
                self.mirror_mut(id, at)?.copied_ends.extend(ends);
                self.touch(id, at)
            }
            Kind::TopicFrozen(record) => {
                let id = records::parse_topic(&record.topic_id, at)?;
                let topic = self.topic_mut(id, at)?;
                (topic.is_frozen, topic.writers_version) = (record.is_frozen, record.writers_version);
                self.touch(id, at)
            }
            Kind::ArchiveEnabled(_)
            | Kind::ArchiveLossesChanged(_)
            | Kind::BackupBegan(_)
            | Kind::BackupsAccepted(_)
            | Kind::AdoptionChanged(_)
            | Kind::HoldTaken(_)
            | Kind::HoldForgotten(_)
            | Kind::RestoreBegan(_)
            | Kind::RestoreEnded(_) => {
                Arc::make_mut(&mut self.archive).apply(record).map_err(|field| malformed(at, field))
            }
        }
    }
}
