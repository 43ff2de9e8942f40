//! Converts between parts of the metadata table and metadata log records. Also converts the whole table to records for
//! a checkpoint.

use bytes::Bytes;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{
    BrokerDraining, BrokerFenced, BrokerRegistered, BrokerRemoved, ClusterConfigChanged, ClusterFounded, ConfigValue,
    ErasureMissed, Listener, MetadataRecord, PartitionAssignment, PartitionLeadership, PartitionReassigned,
    PartitionRecovered, ReplicaPlace, SchemaLossesRaised, TopicCreated, TopicKept, TopicReader,
};
use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::{
    BrokerId, ControlFormat, DirectoryId, Error, ErrorCode, LeaderEpoch, Offset, PartitionId, ReplicaId, Timestamp,
    TopicId, TopicPartition, pb,
};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::absence::Absence;
use super::archive::{CutSource, Origin};
use super::change::{Assignment, InitialVoters, Leader, Mover, PartitionEntry, Recovered};
use super::empty_start::Emptied;
use super::order::Order;
use super::past_actions::show_acted;
use super::table::{
    BrokerEntry, DeletedTopic, METADATA_PARTITION, METADATA_TOPIC_ID, MetadataTable, Recovery, ReplicaLocation, Topic,
};
use crate::config::cluster::ClusterConfig;
use crate::config::topic::TopicOverrides;
use crate::internal_topics::InternalTopic;

impl MetadataTable {
    /// Returns the records that rebuild the metadata table, in an order in which they can be applied. Omits derived
    /// fields and the list of recently deleted topics.
    pub(super) fn checkpoint_records(&self) -> Vec<MetadataRecord> {
        let bootstrap_record = self.bootstrap_record().map(|bootstrap_record| {
            Kind::ClusterFounded(ClusterFounded {
                cluster_id: bootstrap_record.cluster.to_bytes().to_vec().into(),
                feature_level: bootstrap_record.feature_level,
                voters: bootstrap_record.voters.iter().map(show_place).collect(),
                undelete_window_ms: bootstrap_record.undelete_window.map(|window| window.as_millis() as u64),
            })
        });
        let removed = self.removed_directories().map(|(directory, broker)| show_removed(broker, directory));
        let brokers = self.brokers().flat_map(|broker| {
            let fenced = broker.fenced.then(|| show_fenced(broker.id, true));
            let draining = broker.draining.then(|| show_draining(broker.id, true, self.drained_by(broker.id)));
            [Some(show_broker(broker)), fenced, draining].into_iter().flatten()
        });
        let metadata = self.partition(METADATA_PARTITION).map(|entry| {
            Kind::PartitionReassigned(PartitionReassigned {
                topic_id: show_topic(METADATA_TOPIC_ID),
                partition: METADATA_PARTITION.partition.get(),
                assignment: Some(self.show_entry(entry)),
            })
        });
        let topics = self.topics().filter(|topic| topic.id != METADATA_TOPIC_ID);
        let topics = topics.map(|topic| Kind::TopicCreated(show_created_with(topic, |entry| self.show_entry(entry))));
        bootstrap_record
            .into_iter()
            .chain(show_config(self.config()))
            .chain(removed)
            .chain(brokers)
            .chain(self.autopilot().checkpoint_record())
            .chain(metadata)
            .chain(topics)
            .chain(self.deleted_topics().all().flat_map(|deleted| self.checkpoint_deleted(deleted)))
            .chain(self.owed_markers().checkpoint_records())
            .chain(show_acted(self.past_actions().iter()))
            .chain(self.access().checkpoint_records())
            .chain(self.spaces().all().map(|space| Kind::SpaceChanged(space.to_record())))
            .chain(self.spaces().former_owners().map(Kind::FormerOwnersChanged))
            .chain(self.archive().checkpoint_records())
            .chain(self.known_mirrors().checkpoint_records())
            .chain(self.queue_table().checkpoint_records())
            .chain((self.schema_losses() > 0).then(|| show_schema_losses(self.schema_losses())))
            .map(|record| MetadataRecord { record: Some(record) })
            .collect()
    }

    fn checkpoint_deleted(&self, deleted: &DeletedTopic) -> impl Iterator<Item = Kind> {
        let topic = show_created_with(&deleted.topic, |entry| self.show_entry(entry));
        let kept = TopicKept { topic: Some(topic), ..show_kept(deleted) };
        let missed = deleted.missed_erasure_at.map(|at| show_missed_erasure(deleted.topic.id, at));
        std::iter::once(Kind::TopicKept(kept)).chain(missed)
    }

    /// Encodes a partition's assignment and leader for a checkpoint. Omits a replica's directory id if the replica's
    /// broker is registered with the same directory id.
    fn show_entry(&self, entry: &PartitionEntry) -> PartitionAssignment {
        let place = |place: &ReplicaLocation| {
            let broker = self.broker(place.broker);
            let is_known = broker.is_some_and(|broker| broker.directory == place.directory);
            ReplicaPlace {
                broker_id: place.broker.get(),
                directory_id: if is_known { Bytes::new() } else { place.directory.to_bytes().to_vec().into() },
                replica_id: place.replica.get(),
            }
        };
        let mut shown = show_assignment_with(&entry.assignment(), place);
        shown.leader = entry
            .leader()
            .map(|leader| PartitionLeadership { broker_id: leader.broker.get(), leader_epoch: leader.epoch.get() });
        shown
    }

    pub(super) fn parse_place(&self, place: &ReplicaPlace, at: Offset) -> Result<ReplicaLocation, Error> {
        let broker = BrokerId::new(place.broker_id);
        let directory = if place.directory_id.is_empty() {
            self.broker(broker).map(|broker| broker.directory)
        } else {
            DirectoryId::from_slice(&place.directory_id)
        };
        Ok(ReplicaLocation {
            broker,
            directory: directory.ok_or_else(|| malformed(at, "directory_id"))?,
            replica: ReplicaId::new(place.replica_id),
        })
    }

    pub(super) fn parse_entry(&self, shown: &PartitionAssignment, at: Offset) -> Result<PartitionEntry, Error> {
        let places = |places: &[ReplicaPlace]| {
            places.iter().map(|place| self.parse_place(place, at)).collect::<Result<Vec<_>, Error>>()
        };
        let ids = |ids: &[u64]| ids.iter().copied().map(ReplicaId::new).collect::<Vec<_>>();
        let initial_voters = if shown.founders.is_empty() && !shown.founders_gone {
            InitialVoters::Replicas
        } else {
            InitialVoters::These(ids(&shown.founders))
        };
        let recovered = (shown.recovered_replica != 0).then(|| Recovered {
            replica: ReplicaId::new(shown.recovered_replica),
            from: ReplicaId::new(shown.recovered_from),
        });
        let restored = shown.restored.as_ref().map(CutSource::parse).transpose();
        let assignment = Assignment {
            replicas: places(&shown.replicas)?,
            initial_voters,
            leaving: places(&shown.leaving)?,
            before: ids(&shown.before),
            may_remove: shown.may_remove,
            is_pinned: shown.is_pinned,
            mover: Mover::parse(shown.mover),
            order: shown.order.as_ref().and_then(Order::parse),
            recovered,
            restored: restored.map_err(|field| malformed(at, field))?,
            emptied: shown.emptied.as_ref().map(|emptied| Box::new(Emptied::parse(emptied))),
            given_up: ids(&shown.given_up),
        };
        let leader = shown.leader.map(|leader| Leader {
            broker: BrokerId::new(leader.broker_id),
            epoch: LeaderEpoch::new(leader.leader_epoch),
        });
        Ok(PartitionEntry::new(assignment).with_leader(leader))
    }

    pub(super) fn parse_recovery(&self, shown: &PartitionRecovered, at: Offset) -> Result<Recovery, Error> {
        let survivor = shown.survivor.as_ref().ok_or_else(|| malformed(at, "survivor"))?;
        let given_up = shown.given_up.iter().map(|place| self.parse_place(place, at));
        Ok(Recovery {
            tp: parse_partition(&shown.topic_id, shown.partition, at)?,
            survivor: self.parse_place(survivor, at)?,
            given_up: given_up.collect::<Result<Vec<_>, Error>>()?,
            at: Timestamp::new(shown.at),
            reason: shown.reason.clone(),
            backup: shown.backup,
        })
    }
}

pub(super) fn show_created(topic: &Topic) -> Kind {
    Kind::TopicCreated(show_created_with(topic, |entry| show_assignment(&entry.assignment())))
}

pub(super) fn show_kept(deleted: &DeletedTopic) -> TopicKept {
    let readers = deleted.readers.iter();
    let readers =
        readers.map(|(queue, starts)| TopicReader { queue_id: queue.0, topic: Some(starts.show(&deleted.topic.name)) });
    TopicKept {
        topic_id: show_topic(deleted.topic.id),
        deletion: Some(deleted.deletion.show()),
        readers: readers.collect(),
        topic: None,
        is_unpromised: deleted.is_unpromised,
        is_name_reused: deleted.is_name_reused,
        inherited: show_configs(&deleted.inherited),
    }
}

pub(super) fn show_missed_erasure(topic: TopicId, at: Timestamp) -> Kind {
    Kind::ErasureMissed(ErasureMissed { topic_id: show_topic(topic), at: at.get() })
}

fn show_created_with(topic: &Topic, show_entry: impl Fn(&PartitionEntry) -> PartitionAssignment) -> TopicCreated {
    TopicCreated {
        topic_id: show_topic(topic.id),
        name: topic.name.clone(),
        replication_factor: topic.replication_factor as i32,
        configs: show_configs(&topic.overrides),
        partitions: topic.partitions.iter().map(show_entry).collect(),
        control_format: show_control_format(topic.control_format),
        had_local_limit: topic.had_local_limit,
        was_rearranged: topic.was_rearranged,
        origins: topic.origins.iter().map(Origin::show).collect(),
        former_names: topic.former_names.to_vec(),
        returns: topic.returns,
        absence: topic.absence.map(Absence::show),
        mirror: topic.mirror.as_ref().map(|mirror| mirror.show()),
        is_frozen: topic.is_frozen,
        writers_version: topic.writers_version,
        lost: topic.lost.iter().map(show_lost).filter(|_| !is_injected(Bug::CheckpointForgetsLosses)).collect(),
        is_registry: topic.coordinated() == Some(InternalTopic::Schemas),
        is_usage: topic.is_usage(),
    }
}

pub(super) fn show_lost((partition, lost): (&PartitionId, &LostRanges)) -> pb::PartitionLosses {
    pb::PartitionLosses { partition: partition.get(), ranges: lost.to_pb() }
}

pub(super) fn parse_lost(shown: &pb::PartitionLosses, at: Offset) -> Result<(PartitionId, LostRanges), Error> {
    Ok((PartitionId::new(shown.partition), LostRanges::from_pb(&shown.ranges).ok_or_else(|| malformed(at, "lost"))?))
}

pub(super) fn show_schema_losses(losses: u64) -> Kind {
    Kind::SchemaLossesRaised(SchemaLossesRaised { losses })
}

/// Encodes a topic's `ControlFormat` as a number for a metadata record. The format says whether control batches take up
/// offsets. The oldest format is encoded as 0, because older releases leave this field of the record unset.
fn show_control_format(format: ControlFormat) -> i32 {
    match format {
        ControlFormat::WithOffset => 0,
        ControlFormat::WithoutOffset => format.version().into(),
    }
}

// STORED(0.1.0): It left the field unset.
pub(super) fn parse_control_format(shown: i32, at: Offset) -> Result<ControlFormat, Error> {
    if shown == 0 {
        return Ok(ControlFormat::WithOffset);
    }
    let format = i16::try_from(shown).ok().and_then(ControlFormat::of_version);
    format.ok_or_else(|| malformed(at, "control_format"))
}

pub(super) fn show_topic(topic: TopicId) -> Bytes {
    topic.to_bytes().to_vec().into()
}

pub(super) fn show_place(place: &ReplicaLocation) -> ReplicaPlace {
    ReplicaPlace {
        broker_id: place.broker.get(),
        directory_id: place.directory.to_bytes().to_vec().into(),
        replica_id: place.replica.get(),
    }
}

pub(super) fn show_assignment(assignment: &Assignment) -> PartitionAssignment {
    show_assignment_with(assignment, show_place)
}

fn show_assignment_with(
    assignment: &Assignment,
    place: impl Fn(&ReplicaLocation) -> ReplicaPlace,
) -> PartitionAssignment {
    let ids = |ids: &[ReplicaId]| ids.iter().map(|replica| replica.get()).collect::<Vec<_>>();
    let (initial_voters, founders_gone) = match &assignment.initial_voters {
        InitialVoters::Replicas => (Vec::new(), false),
        InitialVoters::These(initial_voters) => (ids(initial_voters), initial_voters.is_empty()),
    };
    PartitionAssignment {
        replicas: assignment.replicas.iter().map(&place).collect(),
        founders: initial_voters,
        leaving: assignment.leaving.iter().map(&place).collect(),
        may_remove: assignment.may_remove,
        is_pinned: assignment.is_pinned,
        mover: assignment.mover.show(),
        order: assignment.order.as_ref().map(Order::show),
        founders_gone,
        before: ids(&assignment.before),
        recovered_replica: assignment.recovered.map_or(0, |recovered| recovered.replica.get()),
        recovered_from: assignment.recovered.map_or(0, |recovered| recovered.from.get()),
        leader: None,
        restored: assignment.restored.map(CutSource::show),
        emptied: assignment.emptied.as_deref().map(Emptied::show),
        given_up: ids(&assignment.given_up),
    }
}

pub(super) fn show_reassigned(tp: TopicPartition, assignment: &Assignment) -> Kind {
    Kind::PartitionReassigned(PartitionReassigned {
        topic_id: show_topic(tp.topic),
        partition: tp.partition.get(),
        assignment: Some(show_assignment(assignment)),
    })
}

/// Builds the metadata record for a forced recovery, in which a partition that lost its majority continued from one
/// replica's log. Omits the replica assignment, which is stored with the partition.
pub(super) fn show_recovery(recovery: &Recovery) -> PartitionRecovered {
    PartitionRecovered {
        topic_id: show_topic(recovery.tp.topic),
        partition: recovery.tp.partition.get(),
        survivor: Some(show_place(&recovery.survivor)),
        given_up: recovery.given_up.iter().map(show_place).collect(),
        at: recovery.at.get(),
        reason: recovery.reason.clone(),
        assignment: None,
        backup: recovery.backup,
    }
}

/// Builds the metadata record for a forced recovery, with the partition's new replicas.
pub(super) fn show_recovered(recovery: &Recovery, assignment: &Assignment) -> Kind {
    Kind::PartitionRecovered(PartitionRecovered {
        assignment: Some(show_assignment(assignment)),
        ..show_recovery(recovery)
    })
}

pub(super) fn show_broker(broker: &BrokerEntry) -> Kind {
    Kind::BrokerRegistered(BrokerRegistered {
        broker_id: broker.id.get(),
        directory_id: broker.directory.to_bytes().to_vec().into(),
        client_address: broker.client_address.clone(),
        peer_address: broker.peer_address.clone(),
        rack: broker.rack.clone(),
        version: broker.version.clone(),
        metadata_replica_id: broker.metadata_replica.get(),
        incarnation: broker.incarnation,
        feature_level: broker.feature_level,
        kafka_listeners: broker
            .kafka_listeners
            .iter()
            .map(|listener| Listener { name: listener.name.clone(), address: listener.address.clone() })
            .collect(),
    })
}

pub(super) fn show_fenced(broker: BrokerId, fenced: bool) -> Kind {
    Kind::BrokerFenced(BrokerFenced { broker_id: broker.get(), fenced })
}

pub(super) fn show_draining(broker: BrokerId, draining: bool, user: &str) -> Kind {
    Kind::BrokerDraining(BrokerDraining { broker_id: broker.get(), draining, user: user.to_owned() })
}

pub(super) fn show_removed(broker: BrokerId, directory: DirectoryId) -> Kind {
    Kind::BrokerRemoved(BrokerRemoved { broker_id: broker.get(), directory_id: directory.to_bytes().to_vec().into() })
}

/// Returns a metadata record with all cluster-wide settings; `None` if no setting is set.
pub(super) fn show_config(config: &ClusterConfig) -> Option<Kind> {
    let set = show_configs(config.settings());
    (!set.is_empty()).then(|| Kind::ClusterConfigChanged(ClusterConfigChanged { set, unset: Vec::new() }))
}

pub(super) fn show_configs(configs: &TopicOverrides) -> Vec<ConfigValue> {
    configs.iter().map(|(key, value)| ConfigValue { key: key.clone(), value: value.clone() }).collect()
}

/// Applies a change to `configs`: removes the keys in `unset`, then sets the values in `set`.
pub(super) fn change_configs(configs: &mut TopicOverrides, set: Vec<ConfigValue>, unset: &[String]) {
    for key in unset {
        configs.remove(key);
    }
    configs.extend(set.into_iter().map(|config| (config.key, config.value)));
}

pub(super) fn parse_topic(id: &[u8], at: Offset) -> Result<TopicId, Error> {
    TopicId::from_slice(id).ok_or_else(|| malformed(at, "topic_id"))
}

pub(super) fn parse_partition(topic: &[u8], partition: i32, at: Offset) -> Result<TopicPartition, Error> {
    Ok(TopicPartition { topic: parse_topic(topic, at)?, partition: PartitionId::new(partition) })
}

pub(super) fn malformed(at: Offset, field: &str) -> Error {
    Error::new(
        ErrorCode::CorruptLog,
        format!("the metadata record at offset {at} has a malformed {field}; start a release that can read it"),
    )
}

pub(super) fn contradiction(at: Offset, what: &str) -> Error {
    Error::new(
        ErrorCode::CorruptLog,
        format!(
            "the metadata record at offset {at} contradicts earlier records: {what}; leave the data directory \
             unchanged and report this as a bug"
        ),
    )
}
