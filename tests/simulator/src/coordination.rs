//! Gives the simulator access to the parts of the real broker that do no I/O. These are the state machines, the
//! commands for coordinators, and the decisions that brokers and the controller derive from the metadata. The simulator
//! provides time, randomness and the network.
//!
//! A coordinator is a [`LogMachine`] that applies the log of a partition. A [`Command`] is submitted to the handle of
//! that partition's leader. The [`Answer`] arrives once all log entries on which the answer depends are committed. To
//! add another kind of coordinator, add constructors of its state machine and of its commands here.

mod coordinators;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_coordination::config::topic::TopicConfig;
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::groups::commands::GroupReply;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::change::{PartitionEntry, ReplicaLocation};
use flowstone_coordination::metadata::commands::{
    CreateTopic, Leadership, MetadataCommand, MetadataReply, MetadataRules, MovePartition, MoveProgress,
    RecoverPartition, Registration, feature_level_due,
};
use flowstone_coordination::metadata::group_goal::GroupGoal;
use flowstone_coordination::metadata::liveness::Liveness;
use flowstone_coordination::metadata::lost::{LogEnd, LostReplicas, ReportedLoss};
use flowstone_coordination::metadata::table::{METADATA_PARTITION, MetadataTable, Topic};
use flowstone_coordination::metadata::unfit::UnfitBrokers;
use flowstone_coordination::metadata::upkeep;
use flowstone_coordination::metadata::wanted_replica::{RestoredVoter, WantedReplica};
use flowstone_coordination::partition_machine::{
    PartitionCommand, PartitionMachine, PartitionReply, QueueCommand, QueueReply,
};
use flowstone_protocol::lost::LostRange;
use flowstone_protocol::{
    BatchHeader, BrokerId, ClusterId, ControlFormat, ControlType, DirectoryId, Error, LeaderEpoch, Marker, Offset,
    ProducerId, ReplicaId, Term, Timestamp, TopicId, TopicPartition, TransactionNumber, WritersState,
};
use flowstone_replication::membership_plan::PlanStep;
use flowstone_replication::{Admission, Commanded, GroupStatus, Health, Machine, MachineEntry, Start};
use flowstone_storage::{AbortedTransaction, ArchiveConfig, RetentionConfig};

pub(crate) use coordinators::{
    Answered, EndTurn, GroupUpkeep, GroupsView, Joining, MemberView, TransactionUpkeep, TransactionsView,
};

/// The single partition that stores the cluster's metadata.
pub(crate) const METADATA: TopicPartition = METADATA_PARTITION;
/// Maximum number of partitions that the controller moves at the same time.
const MOVES_AT_ONCE: usize = 8;

/// State machine that applies the log of a replica.
#[derive(Debug)]
pub(crate) struct LogMachine(PartitionMachine);

/// Command that is submitted to a coordinator or to the controller.
#[derive(Debug)]
pub(crate) struct Command(PartitionCommand);

/// Result of a command that was submitted to a coordinator or to the controller.
#[derive(Debug)]
pub(crate) struct Answer(PartitionReply);

impl Answer {
    /// Formats this command result for the simulator's trace.
    pub(crate) fn describe(&self) -> String {
        format!("{:?}", self.0)
    }

    /// Returns the reply to a command for a group coordinator.
    pub(crate) fn of_groups(self) -> GroupReply {
        match self.0 {
            PartitionReply::Groups(reply) => reply,
            other => unreachable!("no group coordinator answers {other:?}"),
        }
    }

    /// Returns the reply to a command about a partition's queues.
    pub(crate) fn of_queues(self) -> QueueReply {
        match self.0 {
            PartitionReply::Queues(reply) => reply,
            other => unreachable!("no partition answers {other:?} about its queues"),
        }
    }

    /// Returns the reply to a command for the controller.
    pub(crate) fn of_controller(self) -> MetadataReply {
        match self.0 {
            PartitionReply::Metadata(reply) => reply,
            other => unreachable!("no controller answers {other:?}"),
        }
    }
}

impl LogMachine {
    /// Returns the state machine for a partition of a user topic.
    pub(crate) fn records() -> Self {
        Self(PartitionMachine::records())
    }

    /// Returns the state machine of the metadata partition, and a view of its committed state. `release` is the highest
    /// feature level that the broker supports. A cluster that this machine bootstraps keeps deleted topics for
    /// `undelete_window`.
    pub(crate) fn metadata(
        release: u32,
        undelete_window: Duration,
        control_format: ControlFormat,
    ) -> (Self, MetadataView) {
        let rules = MetadataRules {
            topics_max: 100,
            partitions_per_topic_max: 100,
            partitions_max: 1_000,
            batch_bytes_max: 16 << 20,
            internal_partitions: 1,
            broker_keys: Vec::new(),
            upgrade_wait: Default::default(),
            undelete_window,
            control_format,
            topic_defaults: Default::default(),
        };
        let (machine, view) = PartitionMachine::metadata(MetadataTable::new(rules).supporting(release.cast_signed()));
        (Self(machine), MetadataView(view))
    }

    /// Creates the state machine for a metadata replica that replaces an earlier one on the same broker. `view` is the
    /// broker's handle for reading committed metadata. The new state machine takes over that handle, and publishes its
    /// state there.
    pub(crate) fn metadata_again(view: &MetadataView) -> Self {
        Self(PartitionMachine::metadata_again(&view.0))
    }

    /// Tells the machine who may append until its log says so.
    pub(crate) fn begin_with(&mut self, first: FirstWriters) {
        if first.begins_copied {
            self.0.begin_as_mirror();
        }
        if first.is_frozen {
            self.0.begin_frozen();
        }
    }

    /// Serializes the leader's state, including the effects of uncommitted entries, as a checkpoint. Returns `None` on
    /// followers, and for state machines that apply only committed entries.
    pub(crate) fn live_checkpoint(&self) -> Option<Bytes> {
        self.0.live_checkpoint()
    }
}

impl Machine for LogMachine {
    type Command = Command;
    type Reply = Result<Answer, Error>;

    fn admit(&mut self, batch: &BatchHeader, number: Option<TransactionNumber>, now: Timestamp) -> Admission {
        self.0.admit(batch, number, now)
    }

    fn admit_marker(&mut self, marker: &Marker, now: Timestamp) -> Admission {
        self.0.admit_marker(marker, now)
    }

    fn writers(&self) -> Option<WritersState> {
        self.0.writers()
    }

    fn set_writers(&mut self, state: WritersState) {
        self.0.set_writers(state);
    }

    fn expired(&mut self, now: Timestamp) -> Option<Bytes> {
        self.0.expired(now)
    }

    fn may_expire(&self) -> bool {
        self.0.may_expire()
    }

    fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        self.0.last_stable_offset(high_watermark)
    }

    fn records_end(&self, log_start: Offset) -> Offset {
        self.0.records_end(log_start)
    }

    fn aborted_between(&self, from: Offset, to: Offset) -> Vec<(ProducerId, Offset)> {
        self.0.aborted_between(from, to)
    }

    fn aborted_transactions(&self, from: Offset, to: Offset, count_max: usize) -> Vec<AbortedTransaction> {
        self.0.aborted_transactions(from, to, count_max)
    }

    fn forget_aborts(&mut self, clean_to: Offset) {
        self.0.forget_aborts(clean_to);
    }

    fn aborts_forgotten_to(&self) -> Offset {
        self.0.aborts_forgotten_to()
    }

    fn wants_clean_to(&self) -> Option<Offset> {
        self.0.wants_clean_to()
    }

    fn logged_start(&self) -> Option<Offset> {
        self.0.logged_start()
    }

    fn continue_restored(&mut self, log_start: Offset, end: Offset) {
        self.0.continue_restored(log_start, end);
    }

    fn tolerates_gaps(&self) -> bool {
        self.0.tolerates_gaps()
    }

    fn orphan_transactions(&mut self, offset: Offset) {
        self.0.orphan_transactions(offset);
    }

    fn failure(&self) -> Option<Error> {
        self.0.failure()
    }

    fn orphan_aborts(&self) -> Vec<Marker> {
        self.0.orphan_aborts()
    }

    fn appended(&mut self, entry: &MachineEntry<'_>) {
        self.0.appended(entry);
    }

    fn committed(&mut self, entry: &MachineEntry<'_>) {
        self.0.committed(entry);
    }

    fn command(&mut self, command: Command, now: Timestamp) -> Commanded<Self::Reply> {
        let Commanded { batch, reply } = self.0.command(command.0, now);
        Commanded { batch, reply: reply.map(Answer) }
    }

    fn control_entry(&self, command: &Command) -> Option<(ControlType, Bytes)> {
        self.0.control_entry(&command.0)
    }

    fn control_appended(&mut self, ctype: ControlType, payload: &Bytes) {
        self.0.control_appended(ctype, payload);
    }

    fn lead(&mut self, term: Term) {
        self.0.lead(term);
    }

    fn step_down(&mut self) {
        self.0.step_down();
    }

    fn reads_records(&self) -> bool {
        self.0.reads_records()
    }

    fn checkpoint(&self) -> Bytes {
        self.0.checkpoint()
    }

    fn capture(&self) -> flowstone_storage::MachineState {
        self.0.capture()
    }

    fn restore(&mut self, checkpoint: &[u8]) -> Result<(), Error> {
        self.0.restore(checkpoint)
    }
}

/// Broker and data directory of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicaPlace {
    /// Broker of the replica.
    pub broker: BrokerId,
    /// Data directory of the replica.
    pub directory: DirectoryId,
    /// Id of the replica.
    pub replica: ReplicaId,
}

impl From<&ReplicaLocation> for ReplicaPlace {
    fn from(place: &ReplicaLocation) -> Self {
        Self { broker: place.broker, directory: place.directory, replica: place.replica }
    }
}

impl From<&ReplicaPlace> for ReplicaLocation {
    fn from(place: &ReplicaPlace) -> Self {
        Self { broker: place.broker, directory: place.directory, replica: place.replica }
    }
}

/// A partition as described by the metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Partition {
    /// Replicas that the partition should have once any reassignment is complete. The first is the preferred leader.
    pub wanted: Vec<ReplicaPlace>,
    /// Replicas that the reassignment in progress will remove.
    pub leaving: Vec<ReplicaPlace>,
    /// Whether the leader may now remove the replicas in `leaving`. Once true, the reassignment cannot be cancelled.
    pub may_remove: bool,
    /// Set if the partition was force-recovered after losing its majority. Holds the id of the new replica, and the id
    /// of the surviving replica whose log the new one took over. The two are equal if it continues a backup.
    pub recovered: Option<(ReplicaId, ReplicaId)>,
}

/// A replica that the metadata assigns to a broker.
#[derive(Debug, Clone)]
pub(crate) struct LocalReplica {
    /// Partition of the replica.
    pub tp: TopicPartition,
    /// Id of the replica.
    pub replica: ReplicaId,
    /// All replicas of the partition, with their brokers.
    pub peers: Arc<[(ReplicaId, BrokerId)]>,
    /// How the replica begins: with an empty log, or as a copy of another replica.
    pub start: Start,
    /// Set if the replica begins with a backup's state instead, unless it has files.
    pub restored: Option<Arc<RestoredVoter>>,
    /// The topic's settings for the archive; `None` if it is not archived.
    pub archive: Option<ArchiveConfig>,
    /// Log format of the replica: whether its internal control batches, such as Raft no-ops, occupy offsets.
    pub control_format: ControlFormat,
    /// Who may append until the log says so itself.
    pub first_writers: FirstWriters,
}

/// What the metadata tells a leader whose log has no entry about the writers.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FirstWriters {
    begins_copied: bool,
    is_frozen: bool,
}

/// A broker that is registered in the metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RegisteredBroker {
    /// Data directory of the broker.
    pub directory: DirectoryId,
    /// Random number that identifies the process of the broker.
    pub incarnation: u64,
    /// Whether the controller has declared the broker dead because its heartbeats stopped.
    pub fenced: bool,
}

/// Committed metadata that one broker has applied.
#[derive(Debug, Clone)]
pub(crate) struct MetadataView(Published<MetadataTable>);

fn archive_config(table: &MetadataTable, topic: &Topic) -> Option<ArchiveConfig> {
    table.is_archived(topic).then(|| {
        let config =
            TopicConfig::resolve(&table.inherited(topic), &topic.overrides).expect("the controller checked it");
        ArchiveConfig { local: RetentionConfig { time: config.local_retention, bytes: config.local_retention_bytes } }
    })
}

impl MetadataView {
    pub(crate) fn published(&self) -> &Published<MetadataTable> {
        &self.0
    }

    /// Returns the offset of the last applied metadata record. -1 if none was applied.
    pub(crate) fn applied(&self) -> Offset {
        self.0.with(MetadataTable::applied)
    }

    /// Returns whether the metadata contains the bootstrap record, which is its first record.
    pub(crate) fn is_founded(&self) -> bool {
        self.0.with(|table| table.bootstrap_record().is_some())
    }

    /// Returns the feature level of the cluster.
    pub(crate) fn feature_level(&self) -> u32 {
        self.0.with(MetadataTable::feature_level).unsigned_abs()
    }

    /// Returns the broker with this id. `None` if it is not registered.
    pub(crate) fn broker(&self, id: BrokerId) -> Option<RegisteredBroker> {
        self.0.with(|table| {
            let broker = table.broker(id)?;
            let (directory, incarnation, fenced) = (broker.directory, broker.incarnation, broker.fenced);
            Some(RegisteredBroker { directory, incarnation, fenced })
        })
    }

    /// Returns a partition. `None` if it does not exist in this metadata.
    pub(crate) fn partition(&self, tp: TopicPartition) -> Option<Partition> {
        self.0.with(|table| {
            let entry = table.partition(tp)?;
            let restored = entry.restored().and_then(|_| entry.initial_voters().first().map(|&first| (first, first)));
            // An empty log begins like a backup without records.
            let restored = restored.or(entry.emptied().map(|emptied| (emptied.replica, emptied.replica)));
            Some(Partition {
                wanted: entry.replicas().iter().map(ReplicaPlace::from).collect(),
                leaving: entry.leaving().iter().map(ReplicaPlace::from).collect(),
                may_remove: entry.may_remove(),
                recovered: entry.recovered().map(|recovered| (recovered.replica, recovered.from)).or(restored),
            })
        })
    }

    /// Returns whether the topic is deleted, and can come back.
    pub(crate) fn keeps_deleted(&self, topic: TopicId) -> bool {
        self.0.with(|table| table.deleted_topics().get(topic).is_some())
    }

    /// Returns the replicas of the metadata partition that never vote.
    pub(crate) fn observers(&self) -> Vec<ReplicaPlace> {
        self.0.with(|table| table.observers().map(|place| ReplicaPlace::from(&place)).collect())
    }

    /// Returns whether the metadata lists `broker` as the leader of `tp` in `epoch`, or already has a later leader
    /// epoch.
    pub(crate) fn knows_leader(&self, tp: TopicPartition, broker: BrokerId, epoch: LeaderEpoch) -> bool {
        let leader = self.0.with(|table| table.partition(tp).and_then(PartitionEntry::leader));
        leader.is_some_and(|leader| leader.epoch > epoch || (leader.epoch == epoch && leader.broker == broker))
    }

    /// Returns the replicas that the cluster metadata assigns to a data directory, except that of the metadata.
    pub(crate) fn replicas_in(&self, directory: DirectoryId) -> Vec<LocalReplica> {
        self.0.with(|table| {
            let entries = table.entries().filter(|(_, tp, _)| *tp != METADATA);
            let wanted = entries.filter_map(|(topic, tp, entry)| {
                let WantedReplica { tp, replica, peers, start, restored } =
                    WantedReplica::in_directory(tp, entry, directory)?;
                let (control_format, archive) = (topic.control_format, archive_config(table, topic));
                let first_writers =
                    FirstWriters { begins_copied: topic.begins_copied(tp.partition), is_frozen: topic.is_frozen };
                Some(LocalReplica { tp, replica, peers, start, restored, control_format, archive, first_writers })
            });
            wanted.collect()
        })
    }

    /// Returns the next step that a partition's leader must take to make the Raft membership match the replica
    /// assignment in the metadata.
    pub(crate) fn next_step(&self, tp: TopicPartition, status: &GroupStatus) -> PlanStep {
        let goal = self.0.with(|table| table.partition(tp).map(|entry| GroupGoal::of(table, tp, entry)));
        goal.map_or(PlanStep::Nothing, |goal| goal.next(status, &UnfitBrokers::default()))
    }
}

impl Command {
    pub(crate) fn metadata(command: MetadataCommand) -> Self {
        Self(PartitionCommand::Metadata(command))
    }

    /// Returns the command that bootstraps a cluster by writing the first record of its metadata log. `voters` are the
    /// initial Raft voters of that log.
    pub(crate) fn found(cluster: ClusterId, voters: &[ReplicaPlace], feature_level: u32) -> Self {
        Self::metadata(MetadataCommand::Found {
            cluster,
            voters: voters.iter().map(ReplicaLocation::from).collect(),
            feature_level: feature_level.cast_signed(),
        })
    }

    /// Returns the command that registers a broker after it starts. `incarnation` identifies the broker's process, and
    /// `release` is the highest feature level that it supports.
    pub(crate) fn register(
        broker: BrokerId,
        directory: DirectoryId,
        incarnation: u64,
        release: u32,
        rack: String,
        version: String,
    ) -> Self {
        Self::metadata(MetadataCommand::RegisterBroker(Registration {
            id: broker,
            directory,
            client_address: format!("client-{broker}"),
            peer_address: format!("peer-{broker}"),
            rack,
            version,
            incarnation,
            replaces: None,
            feature_level: release.cast_signed(),
            kafka_listeners: Vec::new(),
            seed: incarnation,
        }))
    }

    /// Returns the command that creates a topic. `configs` are its settings, as a user writes them.
    pub(crate) fn create_topic(
        name: &str,
        topic_id: TopicId,
        partitions: i32,
        replicas: i32,
        configs: &[(&str, &str)],
        seed: u64,
    ) -> Self {
        Self::metadata(MetadataCommand::CreateTopic(CreateTopic {
            name: name.to_owned(),
            partitions,
            replication_factor: replicas,
            configs: configs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect(),
            topic_id,
            seed,
            validate_only: false,
        }))
    }

    /// Wraps a command about a partition's queues.
    pub(crate) fn queues(command: QueueCommand) -> Self {
        Self(PartitionCommand::Queues(command))
    }

    /// Returns the command that creates the topic of a coordinator.
    pub(crate) fn create_internal(topic: InternalTopic, topic_id: TopicId, seed: u64) -> Self {
        Self::metadata(MetadataCommand::EnsureInternalTopic { topic, topic_id, seed })
    }

    /// Returns the command that moves the replicas of a partition to these brokers. `seed` is the random seed for the
    /// ids of new replicas.
    pub(crate) fn move_partition(topic: &str, partition: i32, brokers: Vec<BrokerId>, seed: u64) -> Self {
        let topic = topic.to_owned();
        Self::metadata(MetadataCommand::MovePartition(MovePartition {
            topic,
            partition,
            brokers,
            seed,
            validate_only: false,
        }))
    }

    /// Returns the command that cancels the reassignment of a partition. The partition's replicas then return to the
    /// brokers that had them before.
    pub(crate) fn cancel_move(topic: &str, partition: i32) -> Self {
        Self::metadata(MetadataCommand::CancelMove { topic: topic.to_owned(), partition })
    }

    /// Returns the command that a partition's leader sends to the controller to report progress of a reassignment.
    /// `wanted` lists the target replicas, and `removed` the replicas removed from the Raft group. If `removed` is
    /// empty, the report means that the leader is ready to remove the old replicas. `seed` is the random seed for the
    /// ids of new replicas.
    pub(crate) fn progress(tp: TopicPartition, wanted: Vec<ReplicaId>, removed: Vec<ReplicaId>, seed: u64) -> Self {
        let may_remove = removed.is_empty();
        Self::metadata(MetadataCommand::MoveProgress(MoveProgress { tp, may_remove, removed, wanted, seed }))
    }

    /// Returns the command that tells the controller that `broker` has become the leader of `tp`.
    pub(crate) fn leads(broker: BrokerId, tp: TopicPartition, replica: ReplicaId, epoch: LeaderEpoch) -> Self {
        let leaders = vec![Leadership { tp, replica, epoch }];
        Self::metadata(MetadataCommand::LeadersChanged { broker, leaders })
    }
}

/// In-memory state of the controller, which tracks broker heartbeats and replicas that have lost data.
#[derive(Debug)]
pub(crate) struct ControllerUpkeep {
    session_timeout: Duration,
    liveness: Liveness,
    lost: LostReplicas,
}

impl ControllerUpkeep {
    /// Returns the state of a controller that has not received a heartbeat yet.
    pub(crate) fn new(session_timeout: Duration, now: Instant) -> Self {
        Self { session_timeout, liveness: Liveness::new(session_timeout, now), lost: LostReplicas::default() }
    }

    /// Records that the controller has received a heartbeat from a broker.
    pub(crate) fn heard(&mut self, broker: BrokerId, incarnation: u64, now: Instant) {
        self.liveness.heard(broker, incarnation, false, now);
        self.lost.heard(broker);
    }

    /// Records a broker's report that one of its replicas has lost data. Does nothing unless `health` is
    /// [`Health::Lost`]. Call [`heard`](Self::heard) first, to record the broker's heartbeat.
    ///
    /// A broker may send such a report for a replica that is receiving a snapshot, too. The report then describes the
    /// replica's log as empty.
    pub(crate) fn lost(&mut self, broker: BrokerId, tp: TopicPartition, replica: ReplicaId, health: &Health) {
        if let Health::Lost { lost_memory, last_term, last_index, .. } = health {
            let end = LogEnd { term: *last_term, index: *last_index };
            self.lost.tell(broker, tp, replica, ReportedLoss::of(*lost_memory, end));
        }
    }

    /// Returns the commands that the controller must submit now, for example to fence a broker or to replace a lost
    /// replica. `seed` is the random seed for the ids of new replicas. Omits commands that replace a replica of the
    /// metadata partition if `skips_metadata` is set, because the simulator then replaces those replicas itself.
    pub(crate) fn due(&mut self, view: &MetadataView, skips_metadata: bool, now: Instant, seed: u64) -> Vec<Command> {
        view.0.with(|table| {
            self.liveness.keep(table);
            let mut due = self.liveness.due(table, now);
            due.extend(self.lost.due(table, self.session_timeout, now, seed));
            due.extend(upkeep::due(table, &Default::default(), MOVES_AT_ONCE, seed ^ 1));
            due.extend(feature_level_due(table).map(|_| MetadataCommand::RaiseFeatureLevel));
            due.retain(
                |command| !matches!(command, MetadataCommand::ReplaceReplica { tp, .. } if skips_metadata && *tp == METADATA),
            );
            due.into_iter().map(Command::metadata).collect()
        })
    }

    /// Returns the replicas of a partition that have reported the loss of their data.
    pub(crate) fn known_lost(&self, tp: TopicPartition) -> Vec<ReplicaId> {
        self.lost.known_lost(tp)
    }

    /// Returns the command with which an operator recovers a partition that has lost its majority. The partition
    /// continues with the data of the replica `survivor`. `seed` is the random seed for the ids of new replicas.
    pub(crate) fn recover(
        &self,
        tp: TopicPartition,
        survivor: ReplicaId,
        lost_end: Option<LostRange>,
        seed: u64,
    ) -> Command {
        Command::metadata(MetadataCommand::RecoverPartition(RecoverPartition {
            tp,
            survivor,
            survives_as: None,
            known_lost: self.known_lost(tp),
            reason: "the majority is gone for good".to_owned(),
            seed,
            validate_only: false,
            lost: Vec::from_iter(lost_end),
        }))
    }
}
