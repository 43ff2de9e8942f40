//! A cluster for tests: real metadata, and brokers that are only numbers. Time passes a minute at a time.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use flowstone_basics::random::Random;
use flowstone_coordination::access::Authority;
use flowstone_coordination::coordinator::StateMachine;
use flowstone_coordination::metadata::change::{PartitionEntry, ReplicaLocation, ids};
use flowstone_coordination::metadata::commands::{
    AlterClusterConfig, AutopilotCommand, CreateTopic, Leadership, MetadataCommand, MetadataRules, MovePartition,
    MoveProgress, Registration,
};
use flowstone_coordination::metadata::table::{FEATURE_LEVEL, MetadataTable};
use flowstone_coordination::metadata::unfit::UnfitBrokers;
use flowstone_coordination::metadata::usage::{DiskUsage, Usage};
use flowstone_protocol::{
    BrokerId, ClusterId, DirectoryId, Error, LeaderEpoch, PartitionId, ReplicaId, Timestamp, TopicId, TopicPartition,
};

use crate::watch::{has_majority, is_up};
use crate::{Action, Autopilot, ObstacleKind, PartitionReport, Rebalance, Report, Status};

pub(crate) const GIB: u64 = 1 << 30;
const MINUTE: Duration = Duration::from_secs(60);
const WALL: Timestamp = Timestamp::new(1_700_000_000_000);

/// What a partition really holds and carries. A follower has 40 % of the leader's load.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Truth {
    pub(crate) bytes: u64,
    pub(crate) load: u32,
}

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) table: MetadataTable,
    pub(crate) autopilot: Autopilot,
    pub(crate) now: Instant,
    pub(crate) truth: BTreeMap<TopicPartition, Truth>,
    /// By broker: the size of its disk (1000 GiB if absent), the bytes of other programs on it, and its cores (4).
    pub(crate) disks: BTreeMap<i32, u64>,
    pub(crate) foreign: BTreeMap<i32, u64>,
    pub(crate) cores: BTreeMap<i32, u32>,
    pub(crate) full: BTreeSet<i32>,
    pub(crate) degraded: BTreeSet<i32>,
    pub(crate) unfit: UnfitBrokers,
    /// Brokers that send no reports, and brokers on which no copy advances.
    pub(crate) silent: BTreeSet<i32>,
    pub(crate) stuck: BTreeSet<i32>,
    /// Bytes that each new replica copies in a minute.
    pub(crate) copy_rate: u64,
    copies: BTreeMap<ReplicaId, u64>,
    /// Share by which each reported load is off at most.
    pub(crate) noise: f64,
    pub(crate) random: Random,
}

pub(crate) fn numbers(brokers: &[BrokerId]) -> Vec<i32> {
    brokers.iter().map(|broker| broker.get()).collect()
}

impl World {
    pub(crate) fn of(brokers: usize) -> Self {
        Self::of_racks(&vec![""; brokers])
    }

    /// Returns a cluster with brokers 1 and up. The first three vote on the metadata.
    pub(crate) fn of_racks(racks: &[&str]) -> Self {
        let rules = MetadataRules {
            topics_max: usize::MAX,
            partitions_per_topic_max: 10_000,
            partitions_max: usize::MAX,
            batch_bytes_max: 1 << 24,
            internal_partitions: 4,
            ..MetadataRules::default()
        };
        let now = Instant::now();
        let mut world = Self {
            table: MetadataTable::new(rules),
            autopilot: Autopilot::new(now),
            now,
            truth: BTreeMap::new(),
            disks: BTreeMap::new(),
            foreign: BTreeMap::new(),
            cores: BTreeMap::new(),
            full: BTreeSet::new(),
            degraded: BTreeSet::new(),
            unfit: UnfitBrokers::default(),
            silent: BTreeSet::new(),
            stuck: BTreeSet::new(),
            copy_rate: u64::MAX,
            copies: BTreeMap::new(),
            noise: 0.0,
            random: Random::from_seed(1),
        };
        let voters = (1..=racks.len().min(3) as u64).map(|id| ReplicaLocation {
            broker: BrokerId::new(id as i32),
            directory: DirectoryId::new(id.into()),
            replica: ReplicaId::new(id),
        });
        world.run(MetadataCommand::Found {
            cluster: ClusterId::new(9),
            voters: voters.collect(),
            feature_level: FEATURE_LEVEL,
        });
        for (id, rack) in (1..).zip(racks) {
            world.start(id, rack, "1");
        }
        world
    }

    pub(crate) fn try_run(&mut self, command: MetadataCommand) -> Result<(), Error> {
        let (records, reply) = self.table.decide(command, WALL);
        for record in records {
            self.table.apply(record, self.table.applied().next()).expect("decided in this state");
        }
        reply.map(drop)
    }

    #[track_caller]
    pub(crate) fn run(&mut self, command: MetadataCommand) {
        self.try_run(command).expect("the command is possible");
    }

    /// Starts a new broker, or a known one again.
    pub(crate) fn start(&mut self, id: i32, rack: &str, version: &str) {
        let seed = self.random.bits();
        self.run(MetadataCommand::RegisterBroker(Registration {
            id: BrokerId::new(id),
            directory: DirectoryId::new(id.unsigned_abs().into()),
            client_address: format!("client-{id}"),
            peer_address: format!("peer-{id}"),
            rack: rack.to_owned(),
            version: version.to_owned(),
            incarnation: seed,
            replaces: None,
            feature_level: FEATURE_LEVEL,
            kafka_listeners: Vec::new(),
            seed,
        }));
    }

    pub(crate) fn add(&mut self, id: i32) {
        self.start(id, "", "1");
    }

    pub(crate) fn revive(&mut self, id: i32) {
        let rack = self.table.broker(BrokerId::new(id)).expect("registered").rack.clone();
        self.start(id, &rack, "1");
    }

    pub(crate) fn kill(&mut self, id: i32) {
        let broker = BrokerId::new(id);
        let incarnation = self.table.broker(broker).expect("registered").incarnation;
        self.run(MetadataCommand::FenceBroker { broker, incarnation });
    }

    pub(crate) fn maintain(&mut self, id: i32, duration: Option<Duration>) {
        let broker = BrokerId::new(id);
        self.run(MetadataCommand::Autopilot(AutopilotCommand::Maintain { broker, duration, validate_only: false }));
    }

    pub(crate) fn new_controller(&mut self) {
        self.autopilot = Autopilot::new(self.now);
    }

    pub(crate) fn set(&mut self, key: &str, value: &str) {
        let (set, authority) = (vec![(key.to_owned(), value.to_owned())], Authority::Local);
        let alter = AlterClusterConfig { set, unset: Vec::new(), authority, validate_only: false };
        self.run(MetadataCommand::AlterClusterConfig(alter));
    }

    fn creation(&mut self, name: &str, partitions: usize, replicas: usize) -> CreateTopic {
        CreateTopic {
            name: name.to_owned(),
            partitions: partitions as i32,
            replication_factor: replicas as i32,
            configs: Vec::new(),
            topic_id: TopicId::new(self.random.bits().into()),
            seed: self.random.bits(),
            validate_only: false,
        }
    }

    /// Creates a topic whose partitions all have `bytes` and `load`.
    pub(crate) fn create(&mut self, name: &str, partitions: usize, replicas: usize, bytes: u64, load: u32) {
        let create = self.creation(name, partitions, replicas);
        self.run(MetadataCommand::CreateTopic(create));
        self.fill(name, bytes, load);
    }

    /// Creates a topic on the given brokers, which pins it.
    pub(crate) fn create_pinned(&mut self, name: &str, partitions: &[&[i32]], bytes: u64, load: u32) {
        let topic = self.creation(name, partitions.len(), partitions[0].len());
        let assigned = partitions.iter().map(|brokers| brokers.iter().copied().map(BrokerId::new).collect()).collect();
        self.run(MetadataCommand::CreateAssignedTopic { topic, assigned });
        self.fill(name, bytes, load);
    }

    pub(crate) fn create_on(&mut self, name: &str, partitions: &[&[i32]], bytes: u64, load: u32) {
        self.create_pinned(name, partitions, bytes, load);
        self.unpin(name);
    }

    pub(crate) fn unpin(&mut self, name: &str) {
        let unpin = AutopilotCommand::Unpin { topic: name.to_owned(), partition: None, validate_only: false };
        self.run(MetadataCommand::Autopilot(unpin));
    }

    fn fill(&mut self, name: &str, bytes: u64, load: u32) {
        let topic = self.table.topic_named(name).expect("created");
        self.truth.extend(topic.entries().map(|(tp, _)| (tp, Truth { bytes, load })));
    }

    pub(crate) fn tp(&self, name: &str, partition: i32) -> TopicPartition {
        TopicPartition::new(self.table.topic_named(name).expect("created").id, PartitionId::new(partition))
    }

    pub(crate) fn truth_of(&mut self, name: &str, partition: i32) -> &mut Truth {
        let tp = self.tp(name, partition);
        self.truth.entry(tp).or_default()
    }

    pub(crate) fn replicas(&self, name: &str, partition: i32) -> Vec<i32> {
        let entry = self.table.partition(self.tp(name, partition)).expect("created");
        entry.replicas().iter().map(|place| place.broker.get()).collect()
    }

    /// Returns the arguments of a move.
    pub(crate) fn move_of(&mut self, name: &str, partition: i32, brokers: &[i32]) -> MovePartition {
        let brokers = brokers.iter().copied().map(BrokerId::new).collect();
        MovePartition { topic: name.to_owned(), partition, brokers, seed: self.random.bits(), validate_only: false }
    }

    /// Returns each broker's number of replicas and of preferred leaders, without internal topics.
    pub(crate) fn counts(&self) -> Vec<(usize, usize)> {
        let mut counts = vec![(0, 0); self.table.brokers().count()];
        for (_, _, entry) in self.table.entries().filter(|(topic, ..)| !topic.internal) {
            for (order, place) in entry.replicas().iter().enumerate() {
                counts[place.broker.get() as usize - 1].0 += 1;
                counts[place.broker.get() as usize - 1].1 += usize::from(order == 0);
            }
        }
        counts
    }

    /// Returns each broker's true load, and the bytes of its replicas, of which new ones count as far as they have copied.
    pub(crate) fn shares(&self) -> Vec<(f64, u64)> {
        let mut shares = vec![(0.0, 0); self.table.brokers().count()];
        for (_, tp, entry) in self.table.entries() {
            let truth = self.truth.get(&tp).copied().unwrap_or_default();
            for (order, place) in entry.places().enumerate() {
                let share = &mut shares[place.broker.get() as usize - 1];
                let is_new = !entry.before().is_empty() && !entry.before().contains(&place.replica);
                share.0 += f64::from(truth.load) * if order == 0 { 1.0 } else { 0.4 };
                share.1 += if is_new { self.copied(place) } else { truth.bytes };
            }
        }
        shares
    }

    fn copied(&self, place: &ReplicaLocation) -> u64 {
        self.copies.get(&place.replica).copied().unwrap_or(0)
    }

    pub(crate) fn usage(&self) -> Usage {
        let disks = (1..).zip(self.shares()).map(|(id, (_, bytes))| {
            let total_bytes = self.disks.get(&id).copied().unwrap_or(1_000 * GIB);
            let free_bytes = total_bytes.saturating_sub(bytes + self.foreign.get(&id).copied().unwrap_or(0));
            (BrokerId::new(id), DiskUsage { free_bytes, total_bytes, is_full: self.full.contains(&id) })
        });
        let degraded = self.degraded.iter().copied().map(BrokerId::new).collect();
        Usage { disks: disks.collect(), degraded, unfit: self.unfit.clone(), measured: self.autopilot.measured() }
    }

    /// Lets each move copy for a minute, and ends those that are complete, as their leaders would.
    pub(crate) fn copy(&mut self) {
        let changing: Vec<_> = self.table.changing().map(|(tp, entry)| (tp, entry.clone())).collect();
        for (tp, entry) in changing {
            if !has_majority(&self.table, &self.unfit, &entry) {
                continue;
            }
            let bytes = self.truth.get(&tp).map_or(0, |truth| truth.bytes);
            let works = |place: &ReplicaLocation| {
                is_up(&self.table, &self.unfit, place) && !self.stuck.contains(&place.broker.get())
            };
            for place in entry.joining().filter(|place| works(place)) {
                let copied = self.copies.entry(place.replica).or_default();
                *copied = bytes.min(copied.saturating_add(self.copy_rate));
            }
            let is_in_sync = entry.joining().all(|place| works(place) && self.copied(place) == bytes)
                && entry.replicas().iter().all(|place| is_up(&self.table, &self.unfit, place));
            if is_in_sync || entry.may_remove() {
                let (removed, wanted) = (ids(entry.leaving()), ids(entry.replicas()));
                let progress = MoveProgress { tp, may_remove: true, removed, wanted, seed: self.random.bits() };
                self.run(MetadataCommand::MoveProgress(progress));
            }
        }
    }

    /// Gives each partition with a majority the first of its live voters as its leader.
    pub(crate) fn elect(&mut self) {
        let due = |entry: &PartitionEntry| {
            let votes = |place: &&ReplicaLocation| {
                entry.joining().all(|new| new != *place) && is_up(&self.table, &self.unfit, place)
            };
            let next = *entry.places().find(votes).filter(|_| has_majority(&self.table, &self.unfit, entry))?;
            let epoch = entry.leader().map_or(1, |leader| leader.epoch.get() + 1);
            entry.leader().is_none_or(|leader| leader.broker != next.broker).then_some((next, LeaderEpoch::new(epoch)))
        };
        let due: Vec<_> = self.table.entries().filter_map(|(_, tp, entry)| Some((tp, due(entry)?))).collect();
        for (tp, (ReplicaLocation { broker, replica, .. }, epoch)) in due {
            self.run(MetadataCommand::LeadersChanged { broker, leaders: vec![Leadership { tp, replica, epoch }] });
        }
    }

    /// Sends the report of each live broker.
    pub(crate) fn report(&mut self) {
        let senders = self.table.brokers().filter(|it| !it.fenced && !self.silent.contains(&it.id.get()));
        let empty =
            |id: i32| Report { cores: *self.cores.get(&id).unwrap_or(&4), is_complete: true, ..Report::default() };
        let mut reports: BTreeMap<BrokerId, Report> = senders.map(|it| (it.id, empty(it.id.get()))).collect();
        for (_, tp, entry) in self.table.entries() {
            let Truth { bytes, load } = self.truth.get(&tp).copied().unwrap_or_default();
            let load = f64::from(load) * (1.0 + self.noise * (self.random.below(2_001) as f64 / 1_000.0 - 1.0));
            if let Some(report) = entry.leader().and_then(|leader| reports.get_mut(&leader.broker)) {
                let (leader_load, follower_load) = (load as u32, (load * 0.4) as u32);
                report.partitions.push(PartitionReport { tp, bytes, leader_load, follower_load });
            }
            for place in entry.joining() {
                reports.entry(place.broker).and_modify(|report| report.copies.push((tp, self.copied(place))));
            }
        }
        for (broker, report) in reports {
            assert!(self.autopilot.report(&self.table, broker, report, self.now));
        }
    }

    /// Lets a minute pass, and returns the actions that the autopilot wants then.
    pub(crate) fn plan_minute(&mut self) -> Vec<Action> {
        self.now += MINUTE;
        self.copy();
        self.elect();
        self.report();
        let usage = self.usage();
        self.autopilot.step(&self.table, &usage, self.now)
    }

    pub(crate) fn carry_out(&mut self, action: &Action) {
        let seed = self.random.bits();
        self.try_run(action.command(seed)).unwrap_or_else(|error| panic!("{action:?}: {error}"));
        self.autopilot.done(action.clone(), Ok(()), self.now, WALL);
    }

    /// Lets `minutes` pass. Returns the actions that were carried out.
    pub(crate) fn pass(&mut self, minutes: usize) -> Vec<Action> {
        let mut all = Vec::new();
        for _ in 0..minutes {
            let actions = self.plan_minute();
            actions.iter().for_each(|action| self.carry_out(action));
            all.extend(actions);
        }
        all
    }

    pub(crate) fn status(&self) -> Status {
        self.autopilot.status(&self.table, &self.usage(), self.now)
    }

    #[track_caller]
    pub(crate) fn assert_obstacle(&self, kind: ObstacleKind, part: &str) {
        let obstacles = self.status().obstacles;
        assert!(obstacles.iter().any(|it| it.kind == kind && it.text.contains(part)), "{part}: {obstacles:#?}");
    }

    pub(crate) fn rebalance(&self, copies_max: usize, leaders_only: bool) -> Rebalance {
        let sizes: HashMap<_, _> = self.truth.iter().map(|(tp, truth)| (*tp, truth.bytes)).collect();
        self.autopilot.rebalance(&self.table, &self.usage(), &sizes, copies_max, leaders_only, self.now)
    }

    /// Begins the moves of a rebalance, and lets them copy for a minute.
    pub(crate) fn shift(&mut self, plan: &Rebalance) {
        for planned in &plan.moves {
            let wanted = self.move_of(&planned.topic, planned.tp.partition.get(), &numbers(&planned.to));
            self.run(MetadataCommand::ShiftPartition(wanted));
        }
        self.copy();
    }
}
