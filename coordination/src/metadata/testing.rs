//! A cluster's metadata table for tests. It applies the records of each command at once.

use std::sync::Arc;

use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{ClusterFounded, MetadataRecord};
use flowstone_protocol::{
    BrokerId, ClusterId, ControlFormat, DirectoryId, Error, LeaderEpoch, Offset, ReplicaId, Timestamp, TopicId,
    TopicPartition,
};

use super::commands::{
    CreateTopic, Leadership, MetadataCommand, MetadataReply, MetadataRules, MovePartition, MoveProgress, PlannedMove,
    Registration,
};
use super::placement::SeededRandom;
use super::records::show_place;
use super::table::{FEATURE_LEVEL, KafkaListener, MetadataTable, ReplicaLocation, Topic};
use crate::coordinator::StateMachine;

/// Metadata table of a test cluster, with all records applied so far.
#[derive(Debug)]
pub(super) struct Cluster {
    table: MetadataTable,
    pub(super) log: Vec<MetadataRecord>,
    draws: SeededRandom,
}

pub(super) fn rules() -> MetadataRules {
    MetadataRules {
        topics_max: 100,
        partitions_per_topic_max: 2_000,
        partitions_max: 10_000,
        batch_bytes_max: 1 << 24,
        internal_partitions: 4,
        broker_keys: Vec::new(),
        upgrade_wait: Default::default(),
        undelete_window: Default::default(),
        control_format: ControlFormat::WithoutOffset,
        topic_defaults: Default::default(),
    }
}

pub(super) fn registration(id: i32, directory: u128, rack: &str, incarnation: u64) -> Registration {
    Registration {
        id: BrokerId::new(id),
        directory: DirectoryId::new(directory),
        client_address: format!("127.0.0.1:{}", 7_070 + id),
        peer_address: format!("127.0.0.1:{}", 7_170 + id),
        rack: rack.to_owned(),
        version: "0".to_owned(),
        incarnation,
        replaces: None,
        feature_level: FEATURE_LEVEL,
        kafka_listeners: vec![KafkaListener {
            name: "default".to_owned(),
            address: format!("127.0.0.1:{}", 9_092 + id),
        }],
        seed: incarnation,
    }
}

impl Cluster {
    /// Returns a cluster with broker ids 1 to `brokers`. Each directory id equals the broker id. The first three
    /// brokers are the metadata voters.
    pub(super) fn of(brokers: usize) -> Self {
        Self::of_racks(&vec![""; brokers])
    }

    pub(super) fn of_racks(racks: &[&str]) -> Self {
        Self::with_rules(racks, rules())
    }

    pub(super) fn with_rules(racks: &[&str], rules: MetadataRules) -> Self {
        let mut cluster = Self::founded(racks.len().min(3), rules);
        for (id, rack) in (1..).zip(racks) {
            cluster.register_in(id, rack);
        }
        cluster
    }

    /// Returns a cluster whose voters have the ids 1 to `voters`. No broker has registered yet.
    pub(super) fn founded(voters: usize, rules: MetadataRules) -> Self {
        let mut cluster = Self::empty(rules);
        let voters = (1..=voters).map(|id| ReplicaLocation {
            broker: BrokerId::new(id as i32),
            directory: DirectoryId::new(id as u128),
            replica: ReplicaId::new(1_000 + id as u64),
        });
        let voters = voters.collect();
        cluster
            .run(MetadataCommand::Found { cluster: ClusterId::new(9), voters, feature_level: FEATURE_LEVEL })
            .expect("created");
        cluster
    }

    /// Returns a cluster of one broker that a release up to 0.4.0 has formed at this level.
    pub(super) fn of_old_release(feature_level: i32, rules: MetadataRules) -> Self {
        let mut cluster = Self::empty(rules);
        let voter = ReplicaLocation {
            broker: BrokerId::new(1),
            directory: DirectoryId::new(1),
            replica: ReplicaId::new(1_001),
        };
        cluster.apply(Kind::ClusterFounded(ClusterFounded {
            cluster_id: ClusterId::new(9).to_bytes().to_vec().into(),
            feature_level,
            voters: vec![show_place(&voter)],
            undelete_window_ms: None,
        }));
        cluster.register(1);
        cluster
    }

    fn empty(rules: MetadataRules) -> Self {
        Self { table: MetadataTable::new(rules), log: Vec::new(), draws: SeededRandom::from_seed(0xc0ffee) }
    }

    /// Applies a record as if the log had it.
    pub(super) fn apply(&mut self, record: Kind) {
        let (record, at) = (MetadataRecord { record: Some(record) }, Offset::new(self.log.len() as i64));
        self.table.apply(record.clone(), at).expect("the record fits this state");
        self.log.push(record);
    }

    pub(super) fn table(&self) -> &MetadataTable {
        &self.table
    }

    pub(super) fn draw(&mut self) -> u64 {
        self.draws.next()
    }

    pub(super) fn run(&mut self, command: MetadataCommand) -> Result<MetadataReply, Error> {
        let (records, reply) = self.table.decide(command, Timestamp::new(1_700_000_000_000));
        records.into_iter().for_each(|record| self.apply(record.record.expect("a known kind")));
        reply
    }

    pub(super) fn run_all(&mut self, commands: Vec<MetadataCommand>) {
        for command in commands {
            let text = format!("{command:?}");
            self.run(command).unwrap_or_else(|error| panic!("{text}: {error}"));
        }
    }

    pub(super) fn moves(&mut self, command: MetadataCommand) -> (Vec<PlannedMove>, bool) {
        match self.run(command).expect("decided") {
            MetadataReply::Moves { moves, more } => (moves, more),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn register(&mut self, id: i32) {
        self.register_in(id, "");
    }

    pub(super) fn register_in(&mut self, id: i32, rack: &str) {
        let incarnation = self.draw();
        self.run(MetadataCommand::RegisterBroker(registration(id, id as u128, rack, incarnation))).expect("registered");
    }

    pub(super) fn try_register(&mut self, id: i32, directory: u128) -> Result<MetadataReply, Error> {
        let incarnation = self.draw();
        self.run(MetadataCommand::RegisterBroker(registration(id, directory, "", incarnation)))
    }

    /// Simulates a restart of broker `id`: registers it again with the same data directory.
    pub(super) fn restart(&mut self, id: i32) {
        let directory = self.table.broker(BrokerId::new(id)).expect("registered").directory;
        self.try_register(id, directory.get()).expect("registered");
    }

    /// Restarts broker `id` with Kafka listeners of these names.
    pub(super) fn restart_with_listeners(&mut self, id: i32, names: &[&str]) {
        let listener = |name: &&str| KafkaListener { name: (*name).to_owned(), address: "127.0.0.1:9092".to_owned() };
        let kafka_listeners = names.iter().map(listener).collect();
        let registration = Registration { kafka_listeners, ..registration(id, id as u128, "", self.draw()) };
        self.run(MetadataCommand::RegisterBroker(registration)).expect("registered");
    }

    pub(super) fn incarnation(&self, id: i32) -> u64 {
        self.table.broker(BrokerId::new(id)).expect("registered").incarnation
    }

    pub(super) fn fence(&mut self, id: i32) {
        let incarnation = self.incarnation(id);
        self.run(MetadataCommand::FenceBroker { broker: BrokerId::new(id), incarnation }).expect("fenced");
    }

    pub(super) fn create(&mut self, name: &str, partitions: i32, replicas: i32) {
        let command = self.creation(name, partitions, replicas);
        self.run(MetadataCommand::CreateTopic(command)).expect("created");
    }

    pub(super) fn creation(&mut self, name: &str, partitions: i32, replicas: i32) -> CreateTopic {
        CreateTopic {
            name: name.to_owned(),
            partitions,
            replication_factor: replicas,
            configs: Vec::new(),
            topic_id: TopicId::new(u128::from(self.draw())),
            seed: self.draw(),
            validate_only: false,
        }
    }

    /// Creates a topic whose partitions have their replicas on the given brokers.
    pub(super) fn create_on(&mut self, name: &str, partitions: &[&[i32]]) {
        let replicas = partitions[0].len() as i32;
        self.create(name, partitions.len() as i32, replicas);
        for (partition, brokers) in (0..).zip(partitions) {
            self.move_to(name, partition, brokers).expect("moved");
            self.finish_moves();
        }
    }

    pub(super) fn move_to(&mut self, name: &str, partition: i32, brokers: &[i32]) -> Result<MetadataReply, Error> {
        let command = MovePartition {
            topic: name.to_owned(),
            partition,
            brokers: brokers.iter().copied().map(BrokerId::new).collect(),
            seed: self.draw(),
            validate_only: false,
        };
        self.run(MetadataCommand::MovePartition(command))
    }

    pub(super) fn topic(&self, name: &str) -> Arc<Topic> {
        Arc::clone(self.table.topic_named(name).expect("it exists"))
    }

    /// Completes all reassignments by sending the progress reports that their leaders would send.
    pub(super) fn finish_moves(&mut self) {
        let changing: Vec<_> = self.table.changing().map(|(tp, entry)| (tp, entry.clone())).collect();
        for (tp, entry) in changing {
            let wanted: Vec<ReplicaId> = entry.replicas().iter().map(|place| place.replica).collect();
            let removed = entry.leaving().iter().map(|place| place.replica).collect();
            for (may_remove, removed) in [(true, Vec::new()), (false, removed)] {
                let progress = MoveProgress { tp, may_remove, removed, wanted: wanted.clone(), seed: self.draw() };
                self.run(MetadataCommand::MoveProgress(progress)).expect("registered");
            }
        }
    }

    /// Records in the test cluster's metadata that the replica on `broker` leads the partition `tp` in this leader
    /// epoch.
    pub(super) fn lead(&mut self, tp: TopicPartition, broker: i32, epoch: i32) {
        let broker = BrokerId::new(broker);
        let entry = self.table.partition(tp).expect("there");
        let replica = entry.places().find(|place| place.broker == broker).expect("it has one").replica;
        let leaders = vec![Leadership { tp, replica, epoch: LeaderEpoch::new(epoch) }];
        self.run(MetadataCommand::LeadersChanged { broker, leaders }).expect("registered");
    }
}
