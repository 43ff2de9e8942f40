//! Settings of a simulator run. They are computed from the seed, or given by a scenario.

use std::ops::Range;
use std::time::Duration;

use flowstone_basics::levels::{NEWEST, OLDEST_SERVED};
use flowstone_basics::random::Random;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_protocol::{ClusterId, ControlFormat, TopicId, TopicPartition};
use flowstone_storage::RetentionConfig;

use super::combined::plan::{CombinedPlan, Focus};
use super::coordination::METADATA;
use super::erasures::plan::ErasurePlan;
use super::network::Weather;
use super::parcels::plan::ParcelPlan;
use super::slowness::plan::SlownessPlan;
use crate::archive::plan::ArchivePlan;
use crate::autopilot::plan::AutopilotPlan;
use crate::index::plan::{Cleanup, IndexPlan};
use crate::mirror::plan::MirrorPlan;
use crate::names::{Kind, RESTORED_IDS};
use crate::queues::plan::QueuePlan;

/// Kinds of faults that the simulator can cause. `tests/faults.md` describes how the cluster must react to each of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Kills the process of a broker.
    Kill,
    /// Cuts the power of a broker.
    PowerOff,
    /// Kills a majority of the brokers, or all of them. Sometimes their power fails too.
    KillMany,
    /// Crashes a broker in the middle of a disk operation.
    CrashSoon,
    /// Stops a broker cleanly and starts it again.
    Stop,
    /// Pauses the process of a broker, as SIGSTOP does, and resumes it later.
    Pause,
    /// Cuts the leader of a partition off from all other brokers.
    CutLeader,
    /// Cuts the network into two parts.
    CutHalves,
    /// Cuts the network so that each broker reaches only its neighbours in a ring.
    CutRing,
    /// Cuts the network into two parts, with one broker that reaches both of them.
    CutBridge,
    /// Cuts the connection between two brokers in one direction.
    CutOneWay,
    /// Cuts a broker off from all clients.
    CutClients,
    /// Changes the wall clock of a broker by up to an hour.
    ClockJump,
    /// Fills the disk of a broker.
    DiskFull,
    /// Makes a disk operation of a broker fail.
    DiskFault,
    /// Makes the flushes of a broker take up to ten seconds.
    SlowDisk,
    /// Flips a bit in a file of a stopped broker, or in a sealed segment of a running broker.
    Rot,
    /// Replaces the disk of a broker by an empty one.
    Wipe,
    /// Moves a replica of a partition to another broker.
    Move,
    /// Cancels the move of a replica.
    CancelMove,
    /// Transfers the leadership of a partition to another replica.
    Transfer,
    /// Moves the log start of a partition.
    Trim,
    /// Crashes a Raft voter right after it has voted. To provoke an election, the simulator restarts a leader. The
    /// simulator also delays and duplicates the vote requests.
    CrashVoter,
    /// Lets a broker miss a replica move. Disconnects a broker A and moves one of A's replicas elsewhere. Then restarts
    /// a broker B that has a replica of the same partition, and lets A and B reach only each other. The two may form a
    /// majority of the Raft group's members from before the move.
    MoveBehind,
    /// Destroys the data of a majority of the replicas of a partition.
    LoseMajority,
    /// Cuts the power of a broker, and flips a bit in its journal.
    RotJournal,
    /// Makes all requests to the object store fail, for one broker or for all.
    StoreDown,
    /// Makes all requests to the object store slow, for one broker or for all.
    StoreSlow,
    /// Cuts the controller off, pauses it, or transfers its leadership.
    DeposeController,
    /// Stops the tasks of a broker for a while, but not its replicas.
    StarveTasks,
    /// Holds the oldest backup for a while, as the restore of another cluster does.
    Drill,
    /// Restores a topic beside its original.
    RestoreTopic,
    /// Deletes a topic.
    DeleteTopic,
    /// Changes a topic's local limit, or whether it is archived.
    AlterTopic,
    /// Removes or damages an object of the archive.
    LoseObject,
    /// Flips bits in the runs of key indexes, or removes runs.
    RotRun,
    /// Stops the key indexes of a broker from following their logs for a while.
    StarveIndex,
    /// Turns a replica's key index off and on again.
    RemoveIndex,
    /// Cuts a replica of a mirror's source or of a queue's topic off, and then destroys all others, so that the topic
    /// loses records.
    LoseRecords,
    /// Destroys a broker for good.
    LoseBroker,
    /// Starts a broker that the cluster has not had before.
    Join,
    /// Cuts the brokers of one rack off from all others.
    CutRack,
    /// Lets another program write to a broker's disk.
    GrowDisk,
    /// Changes the load of a partition.
    ShiftLoad,
    /// Pins a partition to its brokers, or frees it.
    Pin,
    /// Pauses the autopilot for a while, or lets it only advise.
    PauseAutopilot,
    /// Begins the maintenance of a broker, and may stop that broker.
    Maintain,
    /// Restarts all brokers in turn with another version.
    Roll,
    /// Slows down all disks or all links, fills all disks, or pauses all brokers.
    AllBrokers,
    /// Deletes a folder or a file under one running broker.
    Vanish,
    /// Deletes a folder or a file under all running brokers, and restarts them.
    VanishEverywhere,
    /// Makes all requests to the bucket of parcels fail.
    BucketAway,
    /// Makes all requests to the bucket of parcels slow.
    BucketSlow,
    /// Deletes all parcels.
    EmptyBucket,
    /// Empties a broker's memory of loaded parcels.
    ForgetSections,
    /// Sets `flowstone.replication=direct` for a while.
    ReplicateDirectly,
    /// Closes a client's connection while its batches wait for parcels.
    CloseConnection,
}

impl Fault {
    /// The kinds of faults that need an archive.
    pub const OF_ARCHIVE: [Self; 9] = [
        Self::StoreDown,
        Self::StoreSlow,
        Self::DeposeController,
        Self::StarveTasks,
        Self::Drill,
        Self::RestoreTopic,
        Self::DeleteTopic,
        Self::AlterTopic,
        Self::LoseObject,
    ];

    /// The kinds of faults that need a key index.
    pub const OF_INDEX: [Self; 3] = [Self::RotRun, Self::StarveIndex, Self::RemoveIndex];

    /// The kinds of faults that need the autopilot.
    pub const OF_AUTOPILOT: [Self; 9] = [
        Self::LoseBroker,
        Self::Join,
        Self::CutRack,
        Self::GrowDisk,
        Self::ShiftLoad,
        Self::Pin,
        Self::PauseAutopilot,
        Self::Maintain,
        Self::Roll,
    ];

    /// The kinds of faults that need parcels.
    pub const OF_PARCELS: [Self; 6] = [
        Self::BucketAway,
        Self::BucketSlow,
        Self::EmptyBucket,
        Self::ForgetSections,
        Self::ReplicateDirectly,
        Self::CloseConnection,
    ];

    /// All other kinds of faults.
    pub const ALL: [Self; 26] = [
        Self::Kill,
        Self::PowerOff,
        Self::KillMany,
        Self::CrashSoon,
        Self::Stop,
        Self::Pause,
        Self::CutLeader,
        Self::CutHalves,
        Self::CutRing,
        Self::CutBridge,
        Self::CutOneWay,
        Self::CutClients,
        Self::ClockJump,
        Self::DiskFull,
        Self::DiskFault,
        Self::SlowDisk,
        Self::Rot,
        Self::Wipe,
        Self::Move,
        Self::CancelMove,
        Self::Transfer,
        Self::Trim,
        Self::CrashVoter,
        Self::MoveBehind,
        Self::LoseMajority,
        Self::RotJournal,
    ];

    /// Returns the name by which this fault is selected on the simulator's command line.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// What the cooperative members of a mixed group claim when they join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claims {
    /// The partitions that they read.
    Honest,
    /// Nothing, although they go on reading. The simulator must then find a partition with two owners.
    Hidden,
}

/// Settings of a simulator run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Seed that determines all random choices of the run.
    pub seed: u64,
    /// Number of brokers in the cluster.
    pub brokers: usize,
    /// Number of partitions of the main topic. Transactions and the consumer group use this topic too, if the run has
    /// them.
    pub groups: usize,
    /// Number of partitions of a second topic, which neither transactions nor consumer groups use.
    pub plain_groups: usize,
    /// Number of replicas of each partition. It must not exceed the number of brokers.
    pub replicas: usize,
    /// Number of idempotent producers for each partition.
    pub producers: usize,
    /// Number of readers for each partition.
    pub readers: usize,
    /// Maximum time between two batches of a producer.
    pub produce_gap: Duration,
    /// Duration of the first phase of a run, in which faults are injected. After this phase all faults end, so that the
    /// cluster can recover.
    pub faulty_for: Duration,
    /// Average time between the beginnings of two faults.
    pub fault_gap: Duration,
    /// Kinds of faults that may be caused.
    pub faults: Vec<Fault>,
    /// How reliable the network is while no connection is cut.
    #[doc(hidden)]
    pub weather: Weather,
    /// Whether the clocks of some brokers run too fast or too slow.
    pub clock_drift: bool,
    /// Number of entries after which a replica writes a checkpoint.
    pub checkpoint_entries: u64,
    /// Maximum size of a log segment in bytes.
    pub segment_bytes: u64,
    /// Maximum size of each broker's journal; 0 for none.
    pub journal_bytes: u64,
    /// Whether one non-transactional topic uses `flowstone.flush=relaxed`, which acknowledges records before flushing
    /// them.
    pub relaxed: bool,
    /// Which clocks are far off. If `None`, the brokers do not compare their clocks.
    pub wrong_clocks: Option<crate::wrong_clocks::state::WrongClocks>,
    /// Retention time of user topics. `None` keeps records forever.
    pub keeps_for: Option<Duration>,
    /// Whether all producers sometimes pause for longer than the retention time, so that all records of a partition are
    /// deleted.
    pub rests: bool,
    /// Whether the clocks of some producers are far ahead.
    pub clocks_ahead: bool,
    /// Feature level with which the cluster begins.
    pub feature_level: u32,
    /// Whether all brokers begin with the last release, and are upgraded one after the other.
    /// Some topics are then created only after the upgrade.
    pub upgrades: bool,
    /// Number of transactional ids. Each id is used by two producers, which fence each other. If the number is 0, the
    /// cluster has no transaction coordinator.
    pub transactional_ids: usize,
    /// Number of members of the consumer group. If it is 0, the cluster has no coordinator of consumer groups.
    pub members: usize,
    /// Whether the cluster has a compacted topic, with writers and readers.
    pub keyed: bool,
    /// Whether a scenario test sends its own requests to the coordinators and to the compacted topic. If so, the
    /// coordinators and the topic are created even if no simulated client uses them.
    pub scripted: bool,
    /// Time after which a partition forgets an idle producer.
    pub producers_kept: Duration,
    /// Time for which a consumer group without members keeps its offsets. The default is longer than any clock jump
    /// that the simulator injects.
    pub offsets_kept: Duration,
    /// Settings of the archive; `None` if the cluster has none.
    pub archive: Option<ArchivePlan>,
    /// Settings of the copiers and the promotion; `None` if no topic has a mirror.
    pub mirror: Option<MirrorPlan>,
    /// Settings of the topic with a key index; `None` if there is none.
    pub index: Option<IndexPlan>,
    /// Settings of the autopilot and of the machines that it balances; `None` if it does not run.
    pub autopilot: Option<AutopilotPlan>,
    /// Settings of the queue that reads the main topic; `None` if there is none.
    pub queue: Option<QueuePlan>,
    /// Settings of the erasures in the main topic; `None` if there are none.
    pub erasures: Option<ErasurePlan>,
    /// Further settings of a run with all features; `None` in other runs.
    pub combined: Option<CombinedPlan>,
    /// Whether the run consists of one move, during which a zone fails.
    pub has_move: bool,
    /// Whether the main topic is deleted and comes back, several times.
    pub undeletes: bool,
    /// How the members of a group with both protocols behave; `None` if there is no such group.
    pub mixed_groups: Option<Claims>,
    /// Settings of a run that consists of one fault of all brokers; `None` in other runs.
    pub slowness: Option<SlownessPlan>,
    /// Settings of the parcels that carry the main topic's batches; `None` if they go directly.
    pub parcels: Option<ParcelPlan>,
    /// Whether replicas compare their records, every three seconds.
    pub compares: bool,
    /// Whether every event is printed.
    pub prints: bool,
}

impl Plan {
    const PRODUCERS_KEPT: Duration = Duration::from_secs(24 * 60 * 60);
    pub(crate) const OFFSETS_KEPT: Duration = Duration::from_secs(7 * 24 * 60 * 60);

    /// Returns settings for a run without faults.
    pub fn calm(seed: u64) -> Self {
        Self {
            seed,
            brokers: 3,
            groups: 1,
            plain_groups: 0,
            replicas: 3,
            producers: 2,
            readers: 2,
            produce_gap: Duration::from_millis(60),
            faulty_for: Duration::ZERO,
            fault_gap: Duration::from_millis(1_500),
            faults: Vec::new(),
            weather: Weather::CALM,
            clock_drift: false,
            checkpoint_entries: 60,
            segment_bytes: 16 << 10,
            journal_bytes: 64 << 10,
            relaxed: false,
            compares: false,
            wrong_clocks: None,
            keeps_for: None,
            rests: false,
            clocks_ahead: false,
            feature_level: NEWEST,
            upgrades: false,
            transactional_ids: 0,
            members: 0,
            keyed: false,
            scripted: false,
            producers_kept: Self::PRODUCERS_KEPT,
            offsets_kept: Self::OFFSETS_KEPT,
            archive: None,
            mirror: None,
            index: None,
            autopilot: None,
            queue: None,
            erasures: None,
            combined: None,
            has_move: false,
            undeletes: false,
            mixed_groups: None,
            slowness: None,
            parcels: None,
            prints: false,
        }
    }

    /// Derives the settings of an ordinary seed. One in twelve checks progress during a fault of all brokers.
    pub fn drawn(seed: u64) -> Self {
        if Random::for_purpose(seed, 201).one_in(12) {
            return Self::with_slowness(seed);
        }
        if Random::for_purpose(seed, 222).one_in(25) {
            return Self::with_vanishing(seed);
        }
        if Random::for_purpose(seed, 210).one_in(16) {
            return Self::with_wrong_clocks(seed);
        }
        let mut plan = Self::mixed(seed);
        plan.draw_common_faults();
        plan.draw_vanishing();
        plan
    }

    /// Derives random settings from a seed. About half of all seeds include transactions, and a quarter an archive.
    /// One in six has mirrors and a key index.
    pub fn mixed(seed: u64) -> Self {
        if Random::for_purpose(seed, 40).one_in(6) {
            return Self::with_features(seed, true, true);
        }
        if Random::for_purpose(seed, 9).one_in(4) { Self::archived(seed) } else { Self::unarchived(seed) }
    }

    /// Derives random settings from a seed, for a run without an archive.
    pub fn unarchived(seed: u64) -> Self {
        let mut plan = Self::plain(seed);
        if Random::for_purpose(seed, 5).one_in(2) {
            plan.coordinate();
        }
        plan
    }

    /// Derives random simulator settings from a seed, for a run without coordinators and without a compacted topic.
    pub fn plain(seed: u64) -> Self {
        let mut random = Random::for_purpose(seed, 1);
        let brokers = [3, 3, 4, 4, 5][random.index(5)];
        let mut faults = Fault::ALL.to_vec();
        // Some runs have only a few kinds of faults, which test the reactions to these faults more thoroughly.
        if random.one_in(3) {
            let kept = 3 + random.index(6);
            while faults.len() > kept {
                faults.swap_remove(random.index(faults.len()));
            }
        }
        let upgrades = Random::for_purpose(seed, 6).one_in(2);
        Self {
            seed,
            brokers,
            groups: 1 + random.index(2),
            plain_groups: usize::from(upgrades),
            replicas: if brokers == 5 && random.one_in(3) { 5 } else { 3 },
            producers: 1 + random.index(3),
            readers: 2,
            produce_gap: Duration::from_millis([40, 80, 160][random.index(3)]),
            faulty_for: Duration::from_secs(10 + random.below(15)),
            fault_gap: Duration::from_millis([400, 1_000, 2_500][random.index(3)]),
            faults,
            weather: Weather::drawn(&mut random),
            clock_drift: random.one_in(3),
            checkpoint_entries: [10, 40, 150][random.index(3)],
            segment_bytes: [4 << 10, 16 << 10, 64 << 10][random.index(3)],
            journal_bytes: [0, 16 << 10, 16 << 10, 64 << 10, 64 << 10, 256 << 10]
                [Random::for_purpose(seed, 8).index(6)],
            relaxed: random.one_in(6),
            compares: Random::for_purpose(seed, 271).one_in(4),
            wrong_clocks: None,
            keeps_for: random.one_in(6).then_some(Duration::from_secs(4)),
            rests: random.one_in(2),
            clocks_ahead: random.one_in(2),
            feature_level: if random.one_in(4) || upgrades { OLDEST_SERVED } else { NEWEST },
            upgrades,
            ..Self::calm(seed)
        }
    }

    /// Adds transactions to the run. For some seeds, also adds a consumer group and a compacted topic.
    pub fn coordinate(&mut self) {
        if self.transactional_ids > 0 {
            return;
        }
        let mut random = Random::for_purpose(self.seed, 4);
        self.transactional_ids = 1 + random.index(2);
        self.members = [0, 2, 3][random.index(3)];
        self.keyed = random.one_in(2);
        // If a partition or a coordinator loses data for good, half of a transaction may be lost, and nothing is
        // guaranteed for such a transaction. So only a separate topic without transactions may lose data.
        if random.one_in(3) {
            (self.groups, self.plain_groups) = (1, 1);
            self.relaxed = random.one_in(3);
        } else {
            self.relaxed = false;
            self.faults.retain(|fault| *fault != Fault::LoseMajority);
        }
        // The run has fewer other producers, because the new clients take time too.
        self.producers = 1;
        self.produce_gap = self.produce_gap.max(Duration::from_millis(80));
    }

    /// Returns the kind and the partition count of each topic in the simulator run. Non-internal topics come first.
    pub(crate) fn topics(&self) -> Vec<(Kind, i32)> {
        let mut topics = vec![(Kind::Records, self.groups as i32)];
        topics.extend((self.plain_groups > 0).then_some((Kind::Plain, self.plain_groups as i32)));
        if self.scripted {
            topics.extend([(Kind::Keyed, 1), (Kind::Transactions, 1), (Kind::Groups, 1)]);
            return topics;
        }
        topics.extend(self.keyed.then_some((Kind::Keyed, 1)));
        if let Some(archive) = self.archive.as_ref().filter(|_| self.combined.is_none()) {
            let copied = if archive.copied == Kind::Records { self.groups as i32 } else { 1 };
            topics.extend([(Kind::Temporary, 1), (Kind::Copy, copied)]);
        }
        topics.extend(self.autopilot.as_ref().map(|autopilot| (Kind::Idle, autopilot.idle_partitions as i32)));
        topics.extend(self.index.as_ref().map(|_| (Kind::Indexed, 1)));
        if self.mirror.is_some() {
            topics.push((Kind::Mirror, self.groups as i32));
            topics.extend(self.index.as_ref().map(|_| (Kind::IndexedMirror, 1)));
        }
        let has_coordinators = self.has_focus(Focus::Transactions);
        topics.extend((has_coordinators || self.transactional_ids > 0).then_some((Kind::Transactions, 1)));
        let has_members = self.members > 0 || self.mixed_groups.is_some();
        topics.extend((has_coordinators || has_members).then_some((Kind::Groups, 1)));
        topics
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        ClusterId::new(u128::from(self.seed))
    }

    /// Returns whether the run has mirrors, a key index, a queue or erasures.
    pub(crate) fn has_features(&self) -> bool {
        self.mirror.is_some() || self.index.is_some() || self.queue.is_some() || self.erasures.is_some()
    }

    /// Returns whether the main topic has few and slow clients, because the run spends its time on something else.
    pub(crate) fn has_few_clients(&self) -> bool {
        self.archive.is_some() || self.has_features() || self.autopilot.is_some() || self.mixed_groups.is_some()
    }

    /// Returns the number of brokers that start when the run begins. The others may join later.
    pub(crate) fn first_brokers(&self) -> usize {
        self.autopilot.as_ref().map_or(self.brokers, |autopilot| autopilot.first_brokers)
    }

    /// Returns whether the simulator assigns the replicas of `tp` itself, instead of the controller.
    pub(crate) fn assigns(&self, tp: TopicPartition) -> bool {
        tp == METADATA && self.autopilot.is_none()
    }

    /// Returns whether this is the cluster into which another run restores a backup.
    pub(crate) fn is_restored(&self) -> bool {
        self.archive.as_ref().is_some_and(|archive| archive.is_restored)
    }

    pub(crate) fn topic_id(&self, kind: Kind) -> TopicId {
        TopicId::new(kind.topic_id().get() + if self.is_restored() { RESTORED_IDS } else { 0 })
    }

    /// Returns the internal topic that the run creates for this kind. Backups find coordinators by their real topics.
    pub(crate) fn internal(&self, kind: Kind) -> Option<InternalTopic> {
        kind.internal().filter(|_| self.archive.is_some())
    }

    pub(crate) fn topic_name(&self, kind: Kind) -> &'static str {
        self.internal(kind).map_or(kind.topic(), InternalTopic::name)
    }

    /// Returns the time from which the operator creates the topic of this kind; `None` if a restore or a copier does.
    pub(crate) fn created_at(&self, kind: Kind) -> Option<Duration> {
        match (&self.archive, kind) {
            (Some(archive), _) if archive.is_restored => None,
            (Some(archive), Kind::Temporary) => Some(archive.temporary_at),
            (_, Kind::Copy | Kind::Mirror | Kind::IndexedMirror) => None,
            _ => Some(Duration::ZERO),
        }
    }

    /// Returns how long the compacted topic keeps a tombstone after the first compaction pass over it.
    pub(crate) fn tombstones_kept(&self) -> Duration {
        Duration::from_secs(if self.archive.is_some() { 1 } else { 4 })
    }

    /// Returns the format of the topics that a controller of this `release` creates. In half of the seeds, the topics
    /// from before an upgrade stand for those of the first release, whose control batches take offsets.
    pub(crate) fn control_format(&self, release: u32) -> ControlFormat {
        let is_old = release < NEWEST && Random::for_purpose(self.seed, 7).below(2) == 0;
        if is_old { ControlFormat::WithOffset } else { ControlFormat::WithoutOffset }
    }

    /// Returns whether the simulator creates the topic of this kind only after it has upgraded all brokers.
    pub(crate) fn is_created_late(&self, kind: Kind) -> bool {
        self.upgrades && matches!(kind, Kind::Plain | Kind::Keyed)
    }

    /// Returns the number of partitions in uncompacted user topics. They come first in the simulator's list of
    /// partitions.
    pub(crate) fn record_groups(&self) -> usize {
        self.groups + self.plain_groups
    }

    /// Returns the indexes of the partitions whose data the simulator may destroy on a majority of the replicas. No
    /// transaction writes to these partitions.
    pub(crate) fn expendable(&self) -> Range<usize> {
        if self.transactional_ids == 0 { 0..self.groups } else { self.groups..self.record_groups() }
    }

    /// Returns the number of partitions in the cluster, including the metadata partition.
    pub(crate) fn partitions(&self) -> usize {
        self.topics().iter().map(|(_, partitions)| *partitions as usize).sum::<usize>() + 1
    }

    /// Returns whether a partition acknowledges records before they are flushed.
    pub(crate) fn is_relaxed(&self, tp: TopicPartition) -> bool {
        let kind = if self.transactional_ids == 0 { Kind::Records } else { Kind::Plain };
        self.relaxed && Kind::of(tp.topic) == kind
    }

    /// Returns the retention settings of a topic.
    pub(crate) fn retention(&self, topic: TopicId) -> RetentionConfig {
        match (Kind::of(topic), self.index.as_ref().map(|index| index.cleanup)) {
            (Kind::Records | Kind::Plain | Kind::Mirror, _) => RetentionConfig { time: self.keeps_for, bytes: None },
            (Kind::Indexed | Kind::IndexedMirror, Some(Cleanup::Delete { after })) => {
                RetentionConfig { time: Some(after), bytes: None }
            }
            _ => RetentionConfig::default(),
        }
    }
}
