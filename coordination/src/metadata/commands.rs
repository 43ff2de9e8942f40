//! Commands that change the cluster's metadata. [`decide`] turns a command into records to append and a reply.
//!
//! Every error states what is wrong and what to do about it.

mod archive;
mod assigned;
mod autopilot;
mod brokers;
mod config;
mod copied_access;
mod deleted;
mod denials;
mod empty_recovery;
mod handovers;
mod known_mirrors;
mod lost_ranges;
mod mirrors;
mod named_brokers;
mod partitions;
mod protection;
mod queues;
mod replica_count;
mod restore;
mod rise;
mod schemas;
mod space_limits;
mod spaces;
mod topics;
mod upgrade;

use std::sync::Arc;

use flowstone_protocol::internal::QueueRequest;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::lost::LostRange;
use flowstone_protocol::{
    BrokerId, ClusterId, DirectoryId, Error, ErrorCode, LeaderEpoch, PartitionId, ReplicaId, Timestamp, TopicId,
    TopicPartition,
};

use super::archive::BackupId;
use super::change::Mover;
use super::emptied::Reached;
use super::order::OrderKind;
use super::past_actions::{StoredAction, show_acted};
use super::table::{DeletedTopic, KafkaListener, MetadataTable, ReplicaLocation, Topic};
use super::usage::Usage;
use crate::access::{self, AccessCommand, Authority};
use crate::config::cluster::ClusterConfig;
use crate::internal_topics::InternalTopic;

pub use super::placement::PlannedMove;
pub use super::table::MetadataRules;
pub use super::upgrade::{Advance, feature_level_due};
pub use archive::ArchiveCommand;
pub use autopilot::AutopilotCommand;
pub use brokers::maybe_copy;
pub use copied_access::{check_access_copy, may_copy_access};
pub use deleted::{DeletedCommand, check_may_be_kept, check_may_return, final_deletion, unknown_deleted_topic};
pub use denials::check_keeps_denials;
pub use empty_recovery::check_may_be_emptied;
pub use lost_ranges::{LossCommand, after_loss};
pub use mirrors::{MirrorCommand, PromotedEnd, copy_target};
pub use partitions::{can_replace, waits_for_archive};
pub use protection::check_may_trim;
pub use queues::{planned_queue, unknown_deleted_queue, unknown_queue};
pub use replica_count::{REPLICATION_FACTOR_DEFAULT, automatic_replicas, default_replicas};
pub use restore::{LostMajority, RestoreCommand, RestorePartition, RestoreTopic, RestoredWriters};
pub use schemas::{RestoreSchemas, RestoredRegistry, check_gives_ids, check_registry};
pub use spaces::{SpaceCommand, altered_space, copied_spaces, created_space, deleted_space};

/// A requested change of the cluster metadata. A command draws no random numbers itself: the caller passes either the
/// random values or a seed for them.
#[derive(Clone, Debug)]
pub enum MetadataCommand {
    /// Bootstraps the cluster, with `voters` as the initial voters of the metadata log. Succeeds without a change if
    /// the cluster exists.
    Found { cluster: ClusterId, voters: Vec<ReplicaLocation>, feature_level: i32 },
    /// Raises the cluster's feature level (version of the storage formats) to the newest one that every registered
    /// broker supports. It does so at once, also if the upgrade is held.
    RaiseFeatureLevel,
    /// Stores the progress of an upgrade, and raises the feature level if its wait is over.
    AdvanceUpgrade(Advance),
    /// Registers a broker that started.
    RegisterBroker(Registration),
    /// Fences a broker whose session with the controller has ended. `incarnation` identifies one run of the broker's
    /// process. The command is ignored if the broker has restarted since that run.
    FenceBroker { broker: BrokerId, incarnation: u64 },
    /// Unfences a broker that is sending heartbeats again. `incarnation` identifies the broker's process. The command
    /// is ignored if the broker has restarted and has another incarnation.
    UnfenceBroker { broker: BrokerId, incarnation: u64 },
    /// Marks a broker as draining, so that all its replicas move to other brokers. With `undo`, removes the mark. The
    /// command starts no moves: its reply only lists a plan. [`upkeep`](super::upkeep) starts the moves later, a few at
    /// a time.
    DrainBroker { broker: BrokerId, undo: bool, seed: u64, validate_only: bool },
    /// Removes a broker that holds no replicas.
    DecommissionBroker { broker: BrokerId, validate_only: bool },
    /// Moves the replicas of a dead broker to another broker.
    ReplaceBroker(ReplaceBroker),
    /// Changes settings of the whole cluster.
    AlterClusterConfig(AlterClusterConfig),
    /// Changes principals, ACLs or quotas. The reply is [`MetadataReply::Done`].
    Access(AccessCommand),
    /// Changes spaces. The reply is [`MetadataReply::Done`].
    Space(Box<SpaceCommand>),
    /// Creates a topic.
    CreateTopic(CreateTopic),
    /// Creates a topic with an explicit replica assignment. `assigned` lists the brokers of each partition, the
    /// preferred leader first.
    CreateAssignedTopic { topic: CreateTopic, assigned: Vec<Vec<BrokerId>> },
    /// Adds at least one partition to a topic.
    AddPartitions(AddPartitions),
    /// Changes a topic's settings, its number of partitions, or both.
    AlterTopic(AlterTopic),
    /// Creates one of the cluster's internal topics. Succeeds without a change if it exists.
    EnsureInternalTopic { topic: InternalTopic, topic_id: TopicId, seed: u64 },
    /// Creates the topic `__audit`. Succeeds without a change if it exists.
    EnsureAuditTopic { topic_id: TopicId, seed: u64 },
    /// Creates the topic `__usage`. Succeeds without a change if it exists, and fails if a user's topic has its name.
    EnsureUsageTopic { topic_id: TopicId, seed: u64 },
    /// Deletes a topic for good.
    DeleteTopic { name: String },
    /// Deletes the topic with this id. A newer topic that reuses the name has another id, and so is not affected.
    DeleteTopicById(TopicId),
    /// Deletes a topic so that it can come back, or changes such a topic.
    Deleted(DeletedCommand),
    /// Moves a partition's replicas to brokers that a person has chosen, and pins it there.
    MovePartition(MovePartition),
    /// Moves a partition's replicas to brokers that a program has chosen, as for a drain. A pin stays as it is.
    ShiftPartition(MovePartition),
    /// Cancels a move: the replicas return to the brokers where they were.
    CancelMove { topic: String, partition: i32 },
    /// Cancels a move that only adds replicas. The caller has asked the leader for `added`, the replicas without a vote.
    CancelAddition { topic: String, partition: i32, added: Vec<ReplicaId> },
    /// Replaces a replica that is no longer allowed to vote, for example because it lost data. The new replica is on
    /// the same broker and has a new id.
    ReplaceReplica { tp: TopicPartition, replica: ReplicaId, seed: u64 },
    /// Reports the progress of a change to a partition's replicas. The partition's leader sends the report. The
    /// controller ignores outdated reports.
    MoveProgress(MoveProgress),
    /// Reports partitions whose leadership has moved to `broker`. The controller ignores outdated reports.
    LeadersChanged { broker: BrokerId, leaders: Vec<Leadership> },
    /// Recovers a partition whose majority is lost for good: the log of one replica becomes the partition's log.
    RecoverPartition(RecoverPartition),
    /// Recovers a partition that has lost all its replicas, as an empty log. The reply is [`MetadataReply::Recovered`].
    RecoverEmpty(RecoverEmpty),
    /// Changes what partitions are known to have lost.
    Losses(LossCommand),
    /// Changes what the metadata knows about the archive.
    Archive(ArchiveCommand),
    /// Takes a step in a restore from a backup.
    Restore(RestoreCommand),
    /// Changes mirror topics or frozen topics.
    Mirror(MirrorCommand),
    /// Creates, changes or deletes a queue. The reply is [`MetadataReply::Done`].
    Queue(Box<QueueRequest>),
    /// Moves a partition for the autopilot, or changes its pause, a pin or a broker's maintenance.
    Autopilot(AutopilotCommand),
    /// Carries out `command`, which places replicas, with the brokers' disks and loads in mind.
    Knowing { usage: Box<Usage>, command: Box<MetadataCommand> },
    /// Carries out `command`, which begins or cancels moves, and stores who has ordered them.
    Ordered { by: Orderer, command: Box<MetadataCommand> },
    /// Carries out `command` for the autopilot. If that succeeds, adds `action` to its history, with the present time.
    Acting { action: Box<StoredAction>, command: Box<MetadataCommand> },
    /// Adds actions to the autopilot's history that [`Self::Acting`] has not stored.
    NoteActions(Vec<StoredAction>),
}

impl MetadataCommand {
    /// Adds the result of `usage` to the command, if the controller chooses or checks brokers for it.
    #[must_use]
    pub fn knowing(self, usage: impl FnOnce() -> Usage) -> Self {
        match self {
            Self::CreateTopic(_)
            | Self::AddPartitions(_)
            | Self::AlterTopic(_)
            | Self::EnsureInternalTopic { .. }
            | Self::EnsureAuditTopic { .. }
            | Self::EnsureUsageTopic { .. }
            | Self::DrainBroker { .. }
            | Self::ReplaceBroker(_)
            | Self::MovePartition(_)
            | Self::CreateAssignedTopic { .. }
            | Self::Restore(RestoreCommand::Topic(_))
            | Self::Mirror(MirrorCommand::Create { .. } | MirrorCommand::Follow { .. }) => {
                Self::Knowing { usage: Box::new(usage()), command: Box::new(self) }
            }
            Self::Ordered { by, command } => Self::Ordered { by, command: Box::new(command.knowing(usage)) },
            other => other,
        }
    }

    /// Adds the principal that orders the command. `kind` is as in [`Orderer`].
    #[must_use]
    pub fn ordered_by(self, user: &str, kind: Option<OrderKind>) -> Self {
        Self::Ordered { by: Orderer { user: user.to_owned(), kind }, command: Box::new(self) }
    }
}

/// Who orders a command. The default stands for the cluster itself.
#[derive(Clone, Debug, Default)]
pub struct Orderer {
    pub user: String,
    /// The kind of order of a `MovePartition` or `ShiftPartition`; `None` if it follows from the change.
    pub kind: Option<OrderKind>,
}

/// Data with which a broker registers when it starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    pub id: BrokerId,
    pub directory: DirectoryId,
    pub client_address: String,
    pub peer_address: String,
    pub rack: String,
    pub version: String,
    /// Random id of the broker's process, drawn anew at each start.
    pub incarnation: u64,
    /// Incarnation (random process id) of the broker's earlier registration, which this registration may replace;
    /// `None` if there was none. The controller has checked that the earlier process no longer runs at its address.
    pub replaces: Option<u64>,
    /// The newest feature level (version of the storage formats) that the broker's release supports.
    pub feature_level: i32,
    /// Listeners that the broker advertises to Kafka clients.
    pub kafka_listeners: Vec<KafkaListener>,
    /// Random seed for generating the id of the broker's replica of the metadata log, if the broker has no such id yet.
    pub seed: u64,
}

/// Arguments of [`MetadataCommand::ReplaceBroker`].
#[derive(Clone, Debug)]
pub struct ReplaceBroker {
    pub old: BrokerId,
    pub new: BrokerId,
    pub seed: u64,
    pub validate_only: bool,
}

/// Arguments of [`MetadataCommand::AlterClusterConfig`].
#[derive(Clone, Debug)]
pub struct AlterClusterConfig {
    /// Cluster settings to set, as keys and values exactly as the user wrote them.
    pub set: Vec<(String, String)>,
    pub unset: Vec<String>,
    /// Privilege level of the client that requests the change. It is checked only if the change affects the setting
    /// `security.access`, which says whether permissions are enforced.
    pub authority: Authority,
    pub validate_only: bool,
}

/// Arguments of [`MetadataCommand::CreateTopic`].
#[derive(Clone, Debug)]
pub struct CreateTopic {
    pub name: String,
    /// Number of partitions that the client requested, not validated yet; 0 for the default.
    pub partitions: i32,
    /// Replication factor that the client requested, not validated yet; 0 for the default.
    pub replication_factor: i32,
    /// Settings of the new topic, as keys and values exactly as the user wrote them.
    pub configs: Vec<(String, String)>,
    pub topic_id: TopicId,
    pub seed: u64,
    pub validate_only: bool,
}

/// Arguments of [`MetadataCommand::AlterTopic`].
#[derive(Clone, Debug)]
pub struct AlterTopic {
    pub name: String,
    pub set: Vec<(String, String)>,
    pub unset: Vec<String>,
    /// New total number of partitions as the client requested it, not validated yet; 0 for no change.
    pub partitions: i32,
    pub seed: u64,
    pub validate_only: bool,
}

/// Arguments of [`MetadataCommand::AddPartitions`]. New partitions get as many replicas as the first partition has.
#[derive(Clone, Debug)]
pub struct AddPartitions {
    pub name: String,
    /// New total number of partitions as the client requested it, not validated yet.
    pub total: i32,
    /// Brokers of each new partition, the preferred leader first; `None` if the controller chooses them.
    pub assigned: Option<Vec<Vec<BrokerId>>>,
    pub seed: u64,
    pub validate_only: bool,
}

/// Arguments of [`MetadataCommand::MovePartition`].
#[derive(Clone, Debug)]
pub struct MovePartition {
    pub topic: String,
    /// Partition number that the client requested, not validated yet.
    pub partition: i32,
    /// Brokers that are to hold the partition's replicas, the preferred leader first. The length of this list becomes
    /// the partition's replication factor.
    pub brokers: Vec<BrokerId>,
    pub seed: u64,
    pub validate_only: bool,
}

/// Progress of a change of replicas, as the partition's leader reports it.
#[derive(Clone, Debug)]
pub struct MoveProgress {
    pub tp: TopicPartition,
    /// Whether all replicas that the reassignment adds have become voters, so that the old replicas may be removed.
    pub may_remove: bool,
    /// Replicas that have left the Raft group for good.
    pub removed: Vec<ReplicaId>,
    /// Target replicas of the reassignment, as the reporting leader knows them. If the target in the metadata has
    /// changed since, the controller ignores this report's `may_remove`. An outdated report therefore cannot start the
    /// removal of old replicas.
    pub wanted: Vec<ReplicaId>,
    /// Random seed for generating a new replica id. A broker whose voting replica is removed from the metadata
    /// partition continues as an observer (a non-voting replica), under an id that was never used.
    pub seed: u64,
}

/// A replica that has become the leader of its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    pub tp: TopicPartition,
    pub replica: ReplicaId,
    pub epoch: LeaderEpoch,
}

/// Arguments of [`MetadataCommand::RecoverEmpty`].
#[derive(Clone, Debug)]
pub struct RecoverEmpty {
    pub tp: TopicPartition,
    /// How far the partition had come, by what is known outside the metadata.
    pub known: Reached,
    /// Replicas that can never vote again, although their brokers are alive.
    pub known_lost: Vec<ReplicaId>,
    pub seed: u64,
    pub validate_only: bool,
}

/// Arguments of [`MetadataCommand::RecoverPartition`].
#[derive(Clone, Debug)]
pub struct RecoverPartition {
    pub tp: TopicPartition,
    pub survivor: ReplicaId,
    /// New replica id for the surviving replica from which the partition is recovered; `None` to generate one. Set only
    /// for the metadata partition, whose surviving replica already runs under its new id.
    pub survives_as: Option<ReplicaId>,
    /// Replicas of the partition that have lost data and so can never vote again, although their brokers are alive.
    pub known_lost: Vec<ReplicaId>,
    /// What the survivor lacks.
    pub lost: Vec<LostRange>,
    /// Who requested the recovery and why; kept in the metadata.
    pub reason: String,
    pub seed: u64,
    pub validate_only: bool,
}

/// Reply to a [`MetadataCommand`].
#[derive(Clone, Debug)]
pub enum MetadataReply {
    /// The command was carried out, or nothing was left to do.
    Done,
    /// The broker is registered.
    Registered {
        /// Id of the broker's replica of the metadata partition.
        metadata_replica: ReplicaId,
        /// Whether the broker's metadata replica is one of the initial voters of the metadata partition.
        is_initial_voter: bool,
    },
    /// The cluster's configuration after the change, or as it would be with `validate_only`.
    ClusterConfig(ClusterConfig),
    /// The topic after the change, or as it would be with `validate_only`.
    Topic(Arc<Topic>),
    /// The topic with this id was deleted.
    Deleted(TopicId),
    /// These deleted topics were removed for good.
    Purged(Vec<Arc<DeletedTopic>>),
    /// Partition reassignments that the command has started or planned.
    Moves {
        moves: Vec<PlannedMove>,
        /// Whether the command reached its limit on the number of partitions, so that `moves` is incomplete. If the
        /// command was `ReplaceBroker`, the caller must submit it again to move the remaining partitions.
        more: bool,
    },
    /// A partition that had lost its majority was recovered from one surviving replica. `given_up` lists the replicas
    /// that were discarded. It includes the surviving replica's old id, since that replica continues under a new id.
    Recovered { given_up: Vec<ReplicaLocation> },
    /// The backup with this id has begun.
    BackupBegan(BackupId),
    /// The command was carried out in part. The caller must submit it again.
    More,
}

type Decided = (Vec<Kind>, MetadataReply);

/// Evaluates `command` against the current cluster metadata in `table`. Returns the records to append to the metadata
/// log, and the reply for the caller.
pub fn decide(table: &MetadataTable, command: MetadataCommand, now: Timestamp) -> Result<Decided, Error> {
    decide_knowing(table, &Usage::default(), &Orderer::default(), command, now)
}

fn decide_knowing(
    table: &MetadataTable,
    usage: &Usage,
    by: &Orderer,
    command: MetadataCommand,
    now: Timestamp,
) -> Result<Decided, Error> {
    named_brokers::check(table, usage, &command)?;
    match command {
        MetadataCommand::Knowing { usage, command } => decide_knowing(table, &usage, by, *command, now),
        MetadataCommand::Ordered { by, command } => decide_knowing(table, usage, &by, *command, now),
        MetadataCommand::Acting { action, command } => {
            let (mut records, reply) = decide_knowing(table, usage, by, *command, now)?;
            records.extend(show_acted([&StoredAction { at: now, ..*action }]));
            Ok((records, reply))
        }
        MetadataCommand::NoteActions(actions) => Ok((Vec::from_iter(show_acted(&actions)), MetadataReply::Done)),
        // A restore registers the mirrors of its backup.
        MetadataCommand::Mirror(command @ MirrorCommand::Register(_)) => mirrors::decide(table, usage, command, now),
        MetadataCommand::CreateTopic(_)
        | MetadataCommand::CreateAssignedTopic { .. }
        | MetadataCommand::AddPartitions(_)
        | MetadataCommand::AlterTopic(_)
        | MetadataCommand::DeleteTopic { .. }
        | MetadataCommand::DeleteTopicById(_)
        | MetadataCommand::Deleted(_)
        | MetadataCommand::Mirror(_)
        | MetadataCommand::Queue(_)
        | MetadataCommand::Space(_)
        | MetadataCommand::AlterClusterConfig(_)
            if table.archive().is_restoring() =>
        {
            Err(being_restored())
        }
        MetadataCommand::Found { cluster, voters, feature_level } => {
            Ok(brokers::found(table, cluster, &voters, feature_level))
        }
        MetadataCommand::RaiseFeatureLevel => Ok(upgrade::finish(table)),
        MetadataCommand::AdvanceUpgrade(advance) => Ok(upgrade::advance(table, advance)),
        MetadataCommand::RegisterBroker(registration) => upgrade::register(table, registration, now),
        MetadataCommand::FenceBroker { broker, incarnation } => Ok(brokers::fence(table, broker, incarnation, true)),
        MetadataCommand::UnfenceBroker { broker, incarnation } => Ok(brokers::fence(table, broker, incarnation, false)),
        MetadataCommand::DrainBroker { broker, undo: true, validate_only, .. } => {
            brokers::undo_drain(table, broker, validate_only)
        }
        MetadataCommand::DrainBroker { broker, undo: false, seed, validate_only } => {
            brokers::drain(table, usage, broker, &by.user, seed, validate_only)
        }
        MetadataCommand::DecommissionBroker { broker, validate_only } => {
            brokers::decommission(table, broker, validate_only)
        }
        MetadataCommand::ReplaceBroker(replace) => brokers::replace(table, usage, &replace, &by.user),
        MetadataCommand::AlterClusterConfig(alter) => config::alter(table, &alter),
        MetadataCommand::Access(command) => {
            if let AccessCommand::Copy { request, .. } = &command {
                check_access_copy(table, request)?;
            }
            let mut records = access::decide(table.access(), &command, table.applied(), table.feature_level())?;
            records.extend(spaces::disown(table, &command.deleted_users()));
            Ok((records, MetadataReply::Done))
        }
        MetadataCommand::Space(command) => {
            Ok((handovers::dated(table, spaces::decide(table, *command)?, now), MetadataReply::Done))
        }
        MetadataCommand::CreateTopic(create) => topics::create(table, usage, create, None),
        MetadataCommand::CreateAssignedTopic { topic, assigned } => {
            topics::create(table, usage, topic, Some(&assigned))
        }
        MetadataCommand::AddPartitions(add) => topics::add_partitions(table, usage, &add),
        MetadataCommand::AlterTopic(alter) => topics::alter(table, usage, alter, ""),
        MetadataCommand::EnsureInternalTopic { topic, topic_id, seed } => {
            if topic == InternalTopic::Schemas {
                check_registry(table)?;
            }
            topics::ensure(table, usage, topic, topic_id, seed)
        }
        MetadataCommand::EnsureAuditTopic { topic_id, seed } => topics::ensure_audit(table, usage, topic_id, seed),
        MetadataCommand::EnsureUsageTopic { topic_id, seed } => topics::ensure_usage(table, usage, topic_id, seed),
        MetadataCommand::DeleteTopic { name } => topics::delete(table, &name),
        MetadataCommand::DeleteTopicById(id) => topics::delete_by_id(table, id),
        MetadataCommand::Deleted(command) => deleted::decide(table, command, now),
        MetadataCommand::MovePartition(wanted) => partitions::move_for(table, &wanted, Mover::Person, by),
        MetadataCommand::ShiftPartition(wanted) => partitions::move_for(table, &wanted, Mover::Other, by),
        MetadataCommand::Autopilot(command) => autopilot::decide(table, command, now),
        MetadataCommand::CancelMove { topic, partition } => partitions::cancel_for(table, &topic, partition, &by.user),
        MetadataCommand::CancelAddition { topic, partition, added } => {
            partitions::cancel_addition(table, &topic, partition, &added, &by.user)
        }
        MetadataCommand::ReplaceReplica { tp, replica, seed } => partitions::replace(table, tp, replica, seed),
        MetadataCommand::MoveProgress(progress) => Ok(partitions::progress(table, &progress)),
        MetadataCommand::LeadersChanged { broker, leaders } => Ok(partitions::leaders_changed(table, broker, &leaders)),
        MetadataCommand::RecoverPartition(recover) => partitions::recover(table, recover, now),
        MetadataCommand::RecoverEmpty(command) => empty_recovery::decide(table, command, now),
        MetadataCommand::Losses(command) => lost_ranges::decide(table, command),
        MetadataCommand::Archive(command) => archive::decide(table, command),
        MetadataCommand::Restore(command) => restore::decide(table, usage, command, now),
        MetadataCommand::Mirror(command) => mirrors::decide(table, usage, command, now),
        MetadataCommand::Queue(request) => Ok((queues::decide(table, &request, now)?, MetadataReply::Done)),
    }
}

/// Returns the retriable error for clients of a cluster that is being restored.
pub fn being_restored() -> Error {
    Error::new(
        ErrorCode::LeaderNotReady,
        "the cluster is being restored from a backup; try again when that is done: `flowstone archive status` shows it",
    )
}

/// Returns the error for a topic name that does not exist.
pub fn unknown_topic(name: &str) -> Error {
    Error::new(
        ErrorCode::UnknownTopic,
        format!("there is no topic `{}`; topics are not created by using them: create it first", name.escape_debug()),
    )
    .with_topic(name)
}

/// Returns the error for a topic id that does not exist.
pub fn unknown_topic_id(id: TopicId) -> Error {
    Error::new(ErrorCode::UnknownTopic, format!("there is no topic with id {id}; it was deleted, or never created"))
}

/// Returns the error that refuses an attempt to change an internal topic.
pub fn internal_topic(name: &str) -> Error {
    Error::new(
        ErrorCode::InternalTopic,
        format!("`{name}` is one of the cluster's own topics; they are read, never written or changed"),
    )
    .with_topic(name)
}

/// Returns the error for a partition that the topic does not have.
pub fn unknown_partition(topic: &Topic, partition: i32) -> Error {
    let last = topic.partitions.len().saturating_sub(1);
    Error::new(
        ErrorCode::UnknownPartition,
        format!("topic `{}` has no partition {partition}; name one of 0 to {last}", topic.name),
    )
    .with_topic(topic.name.as_str())
    .with_partition(PartitionId::new(partition))
}

/// Returns the error for a broker id that is not registered.
pub fn unknown_broker(table: &MetadataTable, broker: BrokerId) -> Error {
    let known: Vec<String> = table.brokers().map(|broker| broker.id.to_string()).collect();
    Error::new(
        ErrorCode::InvalidRequest,
        format!("there is no broker {broker} in the cluster; name one of {}", known.join(", ")),
    )
}
