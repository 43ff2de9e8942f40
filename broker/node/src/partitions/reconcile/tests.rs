use std::path::Path;

use flowstone_broker_net::peer::{PeerBook, PeerConfig, PeerIdentity, PeerNetwork};
use flowstone_coordination::metadata::commands::{
    AlterTopic, CreateTopic, MetadataCommand, MetadataReply, MetadataRules, Registration,
};
use flowstone_coordination::metadata::table::ReplicaLocation;
use flowstone_protocol::{
    BatchHeader, BrokerId, ClusterId, Compression, ControlFormat, ErrorCode, RecordBatchBuilder, Timestamp,
};
use flowstone_replication::{Acks, FlushMode, LogConfig, Reply, RetentionConfig, ShardsConfig};
use flowstone_storage::SimDisk;
use flowstone_storage::sim_disk::Operation;
use tokio::sync::oneshot;

use super::*;
use crate::cluster::bootstrap::BootstrapRecord;
use crate::cluster::controller_client::{ControllerClient, command_to};
use crate::cluster::controller_state::ControllerState;
use crate::cluster::identity_file::{ClusterIdentity, IdentityFile};
use crate::partitions::open::Replica;

/// Time limit for each wait. No step takes this long unless it hangs.
const PATIENCE: Duration = Duration::from_secs(60);

/// A broker that has a reconciler and shards, but no services.
struct World {
    disk: SimDisk,
    shards: Arc<Shards<PartitionMachine>>,
    metadata: Replica,
    replicas: LocalReplicas,
    reconciler: Reconciler,
}

impl World {
    async fn new() -> Self {
        let disk = SimDisk::new(1);
        let path = Path::new("/data");
        let data_dir = DataDir::open_or_create(disk.shared(), path, DirectoryId::new(7), 1).expect("an empty disk");
        let data_dir = Arc::new(data_dir);
        let config = ShardsConfig { shards: 1, inline_flush_bytes_max: 0, ..ShardsConfig::default() };
        let clock = Arc::new(|| Timestamp::new(1));
        let shards = Shards::start(config, Arc::clone(&data_dir), clock, Arc::new(flowstone_replication::NoPeers))
            .expect("started");
        let shards = Arc::new(shards);
        let rules = MetadataRules {
            topics_max: 10,
            partitions_per_topic_max: 10,
            partitions_max: 10,
            batch_bytes_max: 8 << 20,
            internal_partitions: 4,
            broker_keys: Vec::new(),
            upgrade_wait: Default::default(),
            undelete_window: Default::default(),
            control_format: ControlFormat::WithOffset,
            topic_defaults: TopicOverrides::new(),
        };
        let (machine, table) = PartitionMachine::metadata(MetadataTable::new(rules));
        let spec = ReplicaSpec {
            tp: METADATA_PARTITION,
            replica: ReplicaId::new(1),
            dir: data_dir.replica_dir(METADATA_PARTITION).into(),
            log: LogConfig::default(),
            flush: FlushMode::Quorum,
            retention: RetentionConfig::default(),
            internal: true,
            control_format: ControlFormat::WithOffset,
            max_message_bytes: 1 << 20,
            peers: Arc::from([]),
            start: Start::alone(ReplicaId::new(1)),
        };
        let metadata = open_handle(&Arc::downgrade(&shards), spec, machine).await.expect("opened");
        settled(&metadata, false).await.expect("it leads");
        let voter = ReplicaLocation { broker: BrokerId::new(1), directory: data_dir.id(), replica: ReplicaId::new(1) };
        let broker = Registration {
            id: BrokerId::new(1),
            directory: data_dir.id(),
            client_address: "127.0.0.1:1".to_owned(),
            peer_address: "127.0.0.1:2".to_owned(),
            rack: String::new(),
            version: String::new(),
            incarnation: 1,
            replaces: None,
            feature_level: flowstone_coordination::metadata::table::FEATURE_LEVEL,
            kafka_listeners: Vec::new(),
            seed: 1,
        };
        let found = MetadataCommand::Found { cluster: ClusterId::new(3), voters: vec![voter], feature_level: 6 };
        for command in [found, MetadataCommand::RegisterBroker(broker)] {
            command_to(&metadata, command).await.expect("done");
        }
        let replicas = LocalReplicas::default();
        let reconciler = Reconciler::new(&shards, data_dir, table, replicas.clone());
        World { disk, shards, metadata, replicas, reconciler }
    }

    async fn create(&self, name: &str) -> Arc<Topic> {
        let command = CreateTopic {
            name: name.to_owned(),
            partitions: 1,
            replication_factor: 1,
            configs: Vec::new(),
            topic_id: TopicId::new(11),
            seed: 0,
            validate_only: false,
        };
        self.topic(MetadataCommand::CreateTopic(command)).await
    }

    async fn alter(&self, name: &str, key: &str, value: &str) -> Arc<Topic> {
        let command = AlterTopic {
            name: name.to_owned(),
            set: vec![(key.to_owned(), value.to_owned())],
            unset: Vec::new(),
            partitions: 0,
            seed: 0,
            validate_only: false,
        };
        self.topic(MetadataCommand::AlterTopic(command)).await
    }

    async fn topic(&self, command: MetadataCommand) -> Arc<Topic> {
        match command_to(&self.metadata, command).await.expect("done") {
            MetadataReply::Topic(topic) => topic,
            other => panic!("{other:?}"),
        }
    }

    fn open(&self, topic: &Topic) -> Arc<OpenPartition> {
        let tp = TopicPartition { topic: topic.id, partition: flowstone_protocol::PartitionId::new(0) };
        match self.replicas.get(tp) {
            Some(LocalReplica::Open(partition)) => partition,
            other => panic!("{other:?}"),
        }
    }
}

async fn produce(partition: &OpenPartition) -> Result<(), Error> {
    let mut batch = RecordBatchBuilder::new(Compression::None);
    batch.append(Timestamp::new(1), None, Some(b"x"), []).expect("fits");
    let batch = batch.build();
    let header = BatchHeader::parse(&batch).expect("built here");
    let permit = partition.replica.reserve(batch.len()).await;
    let (sender, receiver) = oneshot::channel();
    partition.replica.produce(batch, header, Acks::Quorum, permit, Reply::from(sender));
    receiver.await.expect("answered").map(|_| ())
}

#[tokio::test]
async fn settings_changed_during_opening_apply_after_it() {
    let mut world = World::new().await;
    let before = world.create("orders").await;
    let after = world.alter("orders", "flowstone.flush", "relaxed").await;
    assert_ne!(before.overrides, after.overrides);
    // Opens the replica with the earlier settings. `pass` handles the changed settings before the replica is open.
    let config = TopicConfig::resolve(&TopicOverrides::new(), &before.overrides).expect("valid");
    let AssignedTopic { replicas, .. } = world.reconciler.table.with(|table| world.reconciler.wanted(table, &before));
    let tp = replicas[0].tp;
    let shards = Arc::clone(&world.shards);
    world.reconciler.open(&shards, &before, &replicas[0], config.into(), None);
    world.reconciler.pass();
    assert!(matches!(world.replicas.get(tp), Some(LocalReplica::Opening)));
    tokio::time::timeout(PATIENCE, world.reconciler.catch_up()).await.expect("in time");
    let wanted = TopicConfig::resolve(&TopicOverrides::new(), &after.overrides).expect("valid");
    assert_eq!(*world.open(&after).config(), wanted);
}

#[tokio::test]
async fn topic_deleted_after_opening_leaves_no_replica() {
    let mut world = World::new().await;
    let topic = world.create("orders").await;
    let tp = TopicPartition { topic: topic.id, partition: flowstone_protocol::PartitionId::new(0) };
    world.reconciler.pass();
    // The task that opens the replica has ended, but its result has not been handled yet.
    let opened = world.reconciler.openings.join_next_with_id();
    let opened = tokio::time::timeout(PATIENCE, opened).await.expect("in time").expect("one");
    let delete = MetadataCommand::DeleteTopic { name: "orders".to_owned() };
    command_to(&world.metadata, delete).await.expect("done");
    world.reconciler.pass();
    world.reconciler.on_opened(opened);
    assert!(world.replicas.get(tp).is_none(), "{:?}", world.replicas.get(tp));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aborted_opening_leaves_no_open_replica() {
    let mut world = World::new().await;
    let topic = world.create("orders").await;
    let AssignedTopic { replicas, .. } = world.reconciler.table.with(|table| world.reconciler.wanted(table, &topic));
    let WantedReplica { tp, replica, peers, start, .. } = replicas[0].clone();
    let dir = world.reconciler.data_dir.replica_dir(tp);
    let spec = |start: Start| ReplicaSpec {
        tp,
        replica,
        dir: dir.clone().into(),
        log: LogConfig::default(),
        flush: FlushMode::Quorum,
        retention: RetentionConfig::default(),
        internal: false,
        control_format: ControlFormat::WithOffset,
        max_message_bytes: 1 << 20,
        peers: Arc::clone(&peers),
        start,
    };
    // The task is in the step in which it asks the shard to open the replica.
    let (reached, is_reached) = std::sync::mpsc::channel();
    let (go_on, goes_on) = std::sync::mpsc::channel::<()>();
    let (shards, first) = (Arc::clone(&world.shards), spec(start.clone()));
    let opening = world.reconciler.openings.spawn(async move {
        reached.send(()).expect("waited for");
        goes_on.recv().expect("the signal to continue");
        let (sender, opened) = oneshot::channel();
        shards.open(first, PartitionMachine::records(), Reply::from(sender));
        drop(opened.await);
        std::future::pending::<(TopicPartition, LocalReplica)>().await
    });
    world.reconciler.opening.insert(tp, opening);
    world.replicas.set(tp, LocalReplica::Opening);
    task::spawn_blocking(move || is_reached.recv()).await.expect("no panic").expect("it runs");
    let shards = Arc::clone(&world.shards);
    world.reconciler.remove(&shards, tp, Removal::Deleted);
    // Checks for a short while that removing the replica does not finish before the blocked step has ended. No event
    // shows this.
    let early = tokio::time::timeout(Duration::from_millis(200), world.reconciler.clearings.join_next()).await;
    go_on.send(()).expect("it waits");
    assert!(early.is_err(), "cleared, and opened afterwards");
    let cleared = tokio::time::timeout(PATIENCE, world.reconciler.clearings.join_next()).await;
    cleared.expect("in time").expect("one").expect("no panic");
    let shards = Arc::downgrade(&shards);
    open_handle(&shards, spec(start), PartitionMachine::records()).await.expect("nothing is open in its place");
}

#[tokio::test]
async fn deleting_topic_removes_files_of_failed_replica() {
    let mut world = World::new().await;
    let topic = world.create("orders").await;
    let tp = TopicPartition { topic: topic.id, partition: flowstone_protocol::PartitionId::new(0) };
    tokio::time::timeout(PATIENCE, world.reconciler.catch_up()).await.expect("in time");
    // Creates the state after a failed opening, in which the shard does not know the replica.
    close(&Arc::downgrade(&world.shards), tp, false).await;
    world.replicas.set(tp, LocalReplica::Failed(Box::new(Error::new(ErrorCode::StorageFailed, "a sick disk"))));
    let (disk, dir) = (world.disk.shared(), world.reconciler.data_dir.replica_dir(tp));
    assert!(disk.exists(&dir).expect("looked up"));
    let delete = MetadataCommand::DeleteTopic { name: "orders".to_owned() };
    command_to(&world.metadata, delete).await.expect("done");
    world.reconciler.pass();
    let cleared = world.reconciler.clearings.join_next_with_id();
    let cleared = tokio::time::timeout(PATIENCE, cleared).await.expect("in time").expect("one");
    world.reconciler.on_cleared(cleared);
    assert!(!disk.exists(&dir).expect("looked up"));
    assert!(world.reconciler.clearing.is_empty());
}

#[tokio::test]
async fn metadata_replica_is_replaced_despite_disk_error() {
    let mut world = World::new().await;
    let data_dir = Arc::clone(&world.reconciler.data_dir);
    let me = BrokerId::new(1);
    let identity = PeerIdentity { broker: me, directory: data_dir.id(), incarnation: 1, cluster: None };
    let limits = flowstone_broker_config::Config::dev(Path::new("/data"), 0).limits;
    let runtime = tokio::runtime::Handle::current();
    let network = PeerNetwork::start(PeerConfig::new(&limits), identity, PeerBook::new(), runtime);
    let (recover, recoveries) = mpsc::channel(1);
    let state = ControllerState::new(Duration::from_secs(6));
    let metadata = (ReplicaId::new(1), world.metadata.clone());
    let control = ControllerClient::new(me, metadata, world.reconciler.table.clone(), state, &network, recover);
    let bootstrap_record = BootstrapRecord { cluster: ClusterId::new(3), voters: Vec::new(), feature_level: 6 };
    let identity = ClusterIdentity {
        bootstrap_record,
        metadata_replica: Some(ReplicaId::new(1)),
        recovered_from: None,
        brokers: Vec::new(),
        settled_recovery: 0,
    };
    let identity_file = IdentityFile::new(Arc::clone(&data_dir), identity);
    let (wanted, wants) = watch::channel(ReplicaId::new(1));
    let config = TopicConfig::resolve(&TopicOverrides::new(), &TopicOverrides::new()).expect("defaults");
    let key = (METADATA_PARTITION, ReplicaId::new(1));
    let earlier = OpenPartition::new(key, "metadata", true, world.metadata.clone(), Arc::from([]), config);
    let replacement =
        MetadataReplacement { wanted: wants, control, data_dir, identity_file: Arc::clone(&identity_file) };
    world.reconciler.adopt(&Arc::new(earlier), replacement, recoveries);
    let World { disk, shards, metadata: _metadata, replicas, reconciler } = world;
    // The first attempt to persist the id of the new replica fails.
    disk.fail(Operation::Create, 0);
    let running = tokio::spawn(reconciler.run());
    wanted.send_replace(ReplicaId::new(2));
    let mut changes = replicas.changes();
    let taken = async {
        loop {
            match replicas.get(METADATA_PARTITION) {
                Some(LocalReplica::Open(partition)) if partition.replica_id == ReplicaId::new(2) => return,
                _ => changes.changed().await.expect("it runs"),
            }
        }
    };
    tokio::time::timeout(PATIENCE, taken).await.expect("it is tried again");
    assert_eq!(
        identity_file.get(|identity| identity.metadata_replica),
        Some(ReplicaId::new(2)),
        "a start goes on with it"
    );
    running.abort();
    drop(running.await);
    drop((shards, network));
}

#[tokio::test]
async fn watchers_are_notified_when_replica_leads_again() {
    let mut world = World::new().await;
    let topic = world.create("orders").await;
    tokio::time::timeout(PATIENCE, world.reconciler.catch_up()).await.expect("in time");
    let partition = world.open(&topic);
    produce(&partition).await.expect("stored");
    let World { disk, shards, metadata: _metadata, replicas, reconciler } = world;
    let running = tokio::spawn(reconciler.run());
    let mut changes = replicas.changes();
    disk.fail(Operation::Sync, 0);
    let error = produce(&partition).await.expect_err("the flush fails");
    assert_eq!(error.code, ErrorCode::StorageFailed, "{error:?}");
    let told = tokio::time::timeout(PATIENCE, async {
        loop {
            changes.changed().await.expect("it runs");
            if partition.replica.status().is_ready() {
                return;
            }
        }
    });
    told.await.expect("told that it leads again");
    // Producing works only if the new leader epoch of the replica is known too.
    produce(&partition).await.expect("stored");
    running.abort();
    drop(running.await);
    drop(shards);
}
