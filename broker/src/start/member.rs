//! Makes a starting broker a member of its cluster, and opens its replicas.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_basics::levels::OLDEST_SERVED;
use flowstone_broker_archive::Connection;
use flowstone_broker_config::Config;
use flowstone_broker_net::peer::{PeerBook, PeerConfig, PeerIdentity, PeerNetwork};
use flowstone_broker_net::sockets::cpu_quota;
use flowstone_broker_node::clock::ClusterClock;
use flowstone_broker_node::cluster::bootstrap::ThisBroker;
use flowstone_broker_node::cluster::controller_client::{ControllerClient, MetadataRecovery};
use flowstone_broker_node::cluster::feature_handlers::FeatureHandlers;
use flowstone_broker_node::cluster::heartbeat::Heartbeats;
use flowstone_broker_node::cluster::identity_file::{ClusterIdentity, IdentityFile};
use flowstone_broker_node::cluster::joined_cluster::JoinedCluster;
use flowstone_broker_node::cluster::peer_service::PeerService;
use flowstone_broker_node::cluster::soft_state_file::SoftStateFile;
use flowstone_broker_node::cluster::token_keys::PeerKeys;
use flowstone_broker_node::cluster::{addresses, clocks, copy_limit, doubt, migration, timings};
use flowstone_broker_node::disk_space::DiskSpace;
use flowstone_broker_node::groups::led::GroupCoordinators;
use flowstone_broker_node::metrics::collector::BrokerCollector;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::partitions::former_replicas::FormerReplicas;
use flowstone_broker_node::partitions::kept_files::KeptFiles;
use flowstone_broker_node::partitions::membership::MembershipDriver;
use flowstone_broker_node::partitions::membership_exchange::MembershipExchange;
use flowstone_broker_node::partitions::metadata_replica::MetadataReplacement;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_broker_node::partitions::reconcile::Reconciler;
use flowstone_broker_node::partitions::restored::RestoredStarts;
use flowstone_broker_node::shared_limits::SharedLimits;
use flowstone_broker_node::topic_creations::TopicCreations;
use flowstone_broker_node::transactions::progress::Transactions;
use flowstone_broker_node::vanished::VanishedFiles;
use flowstone_coordination::config::topic::{TopicConfig, TopicOverrides};
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::groups::state::GroupRules;
use flowstone_coordination::limits::LimitOverrides;
use flowstone_coordination::metadata::table::{METADATA_PARTITION, METADATA_TOPIC, MetadataTable};
use flowstone_coordination::partition_machine::{MachineRules, PartitionMachine};
use flowstone_coordination::transactions::state::TransactionRules;
use flowstone_protocol::peer::Listener;
use flowstone_replication::{PeerTransport, Shards};
use flowstone_storage::data_dir::Standing;
use flowstone_storage::{DataDir, Disk};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};

use super::error::StartError;
use super::joining::Joining;
use super::metadata::OpenMetadata;
use super::resources::{shard_count, start_shards};
use super::starting::Starting;

/// Longest time for which a start waits for the archive.
const ARCHIVE_MAX: Duration = Duration::from_secs(5);

/// The addresses under which others reach this broker.
#[derive(Debug)]
pub(super) struct Advertised {
    pub(super) client: String,
    pub(super) peer: String,
    pub(super) kafka: Vec<Listener>,
}

/// A registered broker whose metadata is up to date. Its other replicas are not open yet.
pub(super) struct Member {
    pub(super) peer_service: Arc<PeerService>,
    joining: Joining,
    pub(super) data_dir: Arc<DataDir>,
    identity: ClusterIdentity,
    soft_state: SoftStateFile,
    pub(super) shards: Arc<Shards<PartitionMachine>>,
    pub(super) clock: ClusterClock,
    busy_poll: bool,
    metadata: OpenMetadata,
    control: Arc<ControllerClient>,
    recoveries: mpsc::Receiver<MetadataRecovery>,
}

impl Member {
    /// Lets the archive show that the whole cluster has gone back, where no anchor can.
    pub(super) async fn compare_with_archive(&self, standing: Standing, archive: &Connection) {
        let table = &self.metadata.table;
        if standing != Standing::Unproven || table.with(|table| table.archive().id().is_none()) {
            return;
        }
        let has_later = archive.has_later_backup(self.identity.bootstrap_record.cluster, table);
        match tokio::time::timeout(ARCHIVE_MAX, has_later).await {
            Ok(Ok(true)) => {
                doubt::go_back_with_all(&self.control.book.generations().doubt, &self.identity, "the newest backup");
            }
            Ok(Ok(false)) => {}
            Ok(Err(_)) | Err(_) => {
                tracing::warn!("cannot read the archive, so an older copy of the data directory would go unnoticed");
            }
        }
    }
}

impl Starting {
    /// Connects to the other brokers, finds or creates the cluster, starts the shards, and registers this broker.
    pub(super) async fn join(
        &mut self,
        data_dir: DataDir,
        standing: Standing,
        listener: TcpListener,
        addresses: Advertised,
        feature_level: i32,
        awaits_migration: bool,
    ) -> Result<Member, StartError> {
        let me = ThisBroker {
            broker: self.config.node.id,
            directory: data_dir.id(),
            incarnation: rand::random(),
            peer_address: addresses.peer,
            cluster: data_dir.cluster(),
            feature_level,
        };
        let refused = |reason: String| StartError::DataDir { path: self.config.node.data_dir.clone(), reason };
        // A single broker makes its bootstrap record anew at each start. From level 7 on, its directory is anchored. So
        // one that never was may be held at level 6, and its record must not claim more.
        let level = if standing == Standing::NeverAnchored { OLDEST_SERVED.cast_signed() } else { feature_level };
        let known = ClusterIdentity::load(&data_dir, me.broker, &me.peer_address, level).map_err(refused)?;
        let book = PeerBook::new();
        let mut soft_state = SoftStateFile::load(&data_dir, book.clone());
        let joined = JoinedCluster::new(me.clone(), self.config.cluster.seeds.clone(), book.clone());
        if let Some(known) = &known {
            // This must happen before other brokers can ask. If this broker seemed to have no cluster, they could
            // create a second one.
            joined.publish_bootstrap_record(known.bootstrap_record.clone());
        }
        if awaits_migration {
            migration::announce(&joined, &self.readiness);
        }
        let peer_service = PeerService::new(&joined);
        let network = self.start_network(&me, book);
        joined.attach(&network);
        self.serve_peers(&network, listener, &peer_service, addresses.client.clone());
        let joining = Joining {
            config: self.config.clone(),
            me,
            client_address: addresses.client,
            kafka_listeners: addresses.kafka,
            readiness: self.readiness.clone(),
            joined,
            network: Arc::clone(&network),
        };
        let (data_dir, mut identity) = joining.find_cluster(data_dir, known).await?;

        let config = &joining.config;
        let transport: Arc<dyn PeerTransport> = Arc::<PeerNetwork>::clone(&network);
        let doubt = Arc::clone(&network.book().generations().doubt);
        let (me, known, dir, shared) = (config.node.id, identity.clone(), Arc::clone(&data_dir), Arc::clone(&doubt));
        let is_outgrown = doubt::is_alone(&identity, me) && joining.has_cluster_grown(standing).await;
        let is_alone = doubt::is_alone(&identity, me) && !is_outgrown;
        tokio::task::spawn_blocking(move || doubt::begin(&shared, &dir, standing, &known, is_alone))
            .await
            .map_err(|error| StartError::System(error.to_string()))?
            .map_err(|reason| StartError::DataDir { path: config.node.data_dir.clone(), reason })?;
        if is_outgrown {
            // The broker then registers first, and learns of the other replicas before its own can elect itself.
            identity.metadata_replica = None;
        }
        let busy_poll = config.storage.busy_poll && cpu_quota::allows_polling(shard_count(config));
        let clock = ClusterClock::undecided();
        let shards =
            start_shards(config, busy_poll, Arc::clone(&data_dir), transport, &soft_state, Arc::clone(&doubt), &clock)
                .await?;
        self.life.shards = Some(Arc::clone(&shards));
        network.set_shards(shards.shard_of());
        network.attach(Arc::downgrade(&shards));
        let (recover, mut recoveries) = mpsc::channel(1);
        self.gate.serve_recovery(&joining.joined);
        let (metadata, control, controller) = tokio::select! {
            entered = joining.enter(&shards, &data_dir, &mut identity, recover, &mut recoveries) => entered?,
            never = doubt::show_wait(&doubt, &shards, &network, me, &joining.readiness) => match never {},
        };
        metadata.table.with(|table| {
            doubt::inherit(&doubt, table, data_dir.id());
            soft_state.follow(table, data_dir.id());
        });
        self.life.background.push(controller);
        joining.joined.set_migrating(false);
        self.readiness.release(migration::CONCERN);
        keep_way_back(&data_dir, metadata.table.with(MetadataTable::feature_level)).await?;
        self.spawn(doubt::keep_stamping(Arc::downgrade(&data_dir), Arc::clone(&control), network.lost()));
        let stops = self.life.drain.subscribe();
        let comparing =
            clocks::task::start(Arc::clone(&control), clock.clone(), Arc::clone(&data_dir), &self.metrics, stops);
        // A shutdown waits for this task, so that its last write is completed.
        self.life.serving.push(tokio::spawn(comparing));
        soft_state.begin_generation(&data_dir).await;
        self.spawn(self.access.follow(metadata.table.clone(), PeerKeys::new(&control)));
        for difference in metadata.table.with(|table| table.config().differences(&config.topic)) {
            tracing::warn!("{difference}");
        }
        Ok(Member {
            peer_service,
            joining,
            data_dir,
            identity,
            soft_state,
            shards,
            clock,
            busy_poll,
            metadata,
            control,
            recoveries,
        })
    }

    fn start_network(&mut self, me: &ThisBroker, book: PeerBook) -> Arc<PeerNetwork> {
        let identity = PeerIdentity {
            broker: me.broker,
            directory: me.directory,
            incarnation: me.incarnation,
            cluster: me.cluster,
        };
        let config = PeerConfig::new(&self.config.limits).with_tls(&self.config, self.admission.certificates());
        // A link gets its appends from whole shards, and one thread for sockets runs it at a time.
        let parallelism = shard_count(&self.config).min(Handle::current().metrics().num_workers());
        let config = PeerConfig { parallelism, ..config };
        let network = PeerNetwork::start(config, identity, book, Handle::current());
        network.count_in(Arc::clone(&self.metrics.clients));
        self.life.network = Some(Arc::clone(&network));
        network
    }

    /// Opens the replicas that the metadata assigns to this broker, and starts the tasks that keep them in line with
    /// it. Returns the state that the broker's services share.
    pub(super) async fn open_replicas(
        &mut self,
        member: Member,
        disk: Arc<dyn Disk>,
        backups: Option<Arc<dyn RestoredStarts>>,
        admin_address: String,
    ) -> Result<Arc<Node>, StartError> {
        let Member {
            joining,
            data_dir,
            identity,
            soft_state,
            shards,
            clock,
            busy_poll,
            metadata,
            control,
            recoveries,
            ..
        } = member;
        let (config, cluster, table) = (&joining.config, identity.bootstrap_record.cluster, metadata.table);
        self.readiness.hold("replicas", "local replicas are being recovered");
        for concern in ["metadata", "cluster", "registration", doubt::CONCERN] {
            self.readiness.release(concern);
        }
        let disk_space = DiskSpace::new(config.storage.free_bytes_min);
        // The first heartbeat needs these figures. Without them, the controller takes the disk for unlimited.
        disk_space.measure(Arc::clone(&disk), config.node.data_dir.clone()).await;
        self.spawn(disk_space.clone().watch(disk, config.node.data_dir.clone()));
        let exchange = Arc::new(MembershipExchange::default());
        let journal = Arc::clone(data_dir.journal());
        self.spawn(control.disk.clone().run(&config.node.data_dir, journal, self.readiness.clone()));
        let metadata_replica = watch::Sender::new(metadata.replica_id);
        let identity_file = IdentityFile::new(Arc::clone(&data_dir), identity);
        let replacement = MetadataReplacement {
            wanted: metadata_replica.subscribe(),
            control: Arc::clone(&control),
            data_dir: Arc::clone(&data_dir),
            identity_file: Arc::clone(&identity_file),
        };
        let streams_end = self.session.ends();
        let (measured, timings) = watch::channel(Default::default());
        self.spawn(timings::run(Arc::clone(&control), Arc::downgrade(&shards), measured));
        self.spawn(copy_limit::run(Arc::clone(&control), Arc::clone(&self.metrics)));
        // Heartbeats begin before the replicas are opened, because that may take longer than the session timeout.
        self.keep_session(Heartbeats {
            control: Arc::clone(&control),
            joined: Arc::clone(&joining.joined),
            replicas: self.replicas.clone(),
            exchange: Arc::clone(&exchange),
            disk_space: disk_space.clone(),
            timings: timings.clone(),
            stopping: self.life.stopping.subscribe(),
            metadata_replica,
            registration: joining.registration(),
            session: Arc::clone(&self.session),
        });
        self.follow_metadata(&table, &joining.network, identity_file);

        let own = TopicConfig::resolve(&TopicOverrides::new(), &TopicOverrides::new()).map_err(StartError::Metadata)?;
        let key = (METADATA_PARTITION, metadata.replica_id);
        let own = OpenPartition::new(key, METADATA_TOPIC, true, metadata.replica, metadata.peers, own);
        let mut reconciler = Reconciler::new(&shards, Arc::clone(&data_dir), table.clone(), self.replicas.clone());
        let (limits, following) = SharedLimits::following(table.clone());
        self.spawn(following);
        reconciler.machine_rules = machine_rules(config, &limits.overrides);
        reconciler.restored_starts = backups;
        reconciler.adopt(&Arc::new(own), replacement, recoveries);
        // Metrics are available from here on, so that they show the progress while many replicas are opened.
        let groups = GroupCoordinators::default();
        self.metrics.watch(BrokerCollector {
            groups: groups.clone(),
            shards: Arc::downgrade(&shards),
            network: Arc::downgrade(&joining.network),
            control: Arc::clone(&control),
            exchange: Arc::clone(&exchange),
            in_flight_bytes_max: config.storage.in_flight_bytes_max,
            replicas: self.replicas.clone(),
            table: table.clone(),
            disk: Arc::clone(data_dir.disk()),
            disk_space: disk_space.clone(),
            timings,
            data_dir: config.node.data_dir.clone(),
            partitions_max: config.limits.metrics_partitions,
            started: self.began,
        });
        let vanished = VanishedFiles::of(&data_dir);
        self.metrics.watch(vanished.clone());
        let kept_files = KeptFiles::of(&data_dir);
        let former_replicas = FormerReplicas::of(&data_dir);
        reconciler.catch_up().await;
        // A shutdown waits for this task as it does for the servers, so that the last write is completed.
        let soft_state = soft_state.run(data_dir, Arc::downgrade(&shards), table.clone(), self.life.drain.subscribe());
        self.life.serving.push(tokio::spawn(soft_state));
        let preferred_leaders = config.cluster.preferred_leaders;
        let driver = MembershipDriver::new(Arc::clone(&control), self.replicas.clone(), exchange, preferred_leaders);
        self.spawn(reconciler.run());
        self.spawn(driver.run());

        Ok(Arc::new_cyclic(|this| Node {
            this: this.clone(),
            config: config.clone(),
            id: config.node.id,
            admin_address,
            http_url: std::sync::OnceLock::new(),
            cluster,
            table,
            control,
            access: Arc::clone(&self.access),
            replicas: self.replicas.clone(),
            groups,
            transactions: Transactions::default(),
            creations: TopicCreations::default(),
            clock,
            drain: streams_end,
            stops: self.life.drain.subscribe(),
            metrics: Arc::clone(&self.metrics),
            disk_space,
            vanished,
            kept_files,
            former_replicas,
            refusals: Default::default(),
            surveys: Default::default(),
            checks: Arc::new(Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from))),
            poller: busy_poll.then(Arc::default),
            archive_watch: std::sync::OnceLock::new(),
            archived_reads: std::sync::OnceLock::new(),
            backup_recovery: std::sync::OnceLock::new(),
            feature_calls: FeatureHandlers::default(),
            health_notes: Default::default(),
            limits,
            lag_samples: Default::default(),
            paces: Default::default(),
            balancer: std::sync::OnceLock::new(),
            schema_check: std::sync::OnceLock::new(),
            parcels: std::sync::OnceLock::new(),
            ready_since: Instant::now(),
        }))
    }

    /// Sends heartbeats to the controller, and ends the clients' streams when the broker shuts down.
    fn keep_session(&mut self, heartbeats: Heartbeats) {
        let (mut drains, session) = (self.life.drain.subscribe(), Arc::clone(&self.session));
        self.spawn(async move {
            // An error means that the broker has shut down completely.
            drop(drains.wait_for(|drains| *drains).await);
            session.end_streams();
        });
        self.spawn(heartbeats.run());
    }

    /// Keeps the other brokers' addresses up to date, and makes the broker unready if it cannot apply the metadata.
    fn follow_metadata(
        &mut self,
        table: &Published<MetadataTable>,
        network: &Arc<PeerNetwork>,
        identity_file: Arc<IdentityFile>,
    ) {
        let (broken, held) = (table.clone(), self.readiness.clone());
        self.spawn(async move {
            let error = broken.broken().await;
            held.hold("metadata", format!("this broker has stopped applying the metadata log: {error}"));
        });
        let (book, me) = (network.book().clone(), self.config.node.id);
        self.spawn(addresses::follow(table.clone(), Arc::downgrade(network), book, me, identity_file));
    }
}

/// Lets the last release into a data directory that was taken for an older one, if the cluster's `level` is that
/// release's. A migration would have led to a higher one.
async fn keep_way_back(data_dir: &Arc<DataDir>, level: i32) -> Result<(), StartError> {
    if level != OLDEST_SERVED.cast_signed() || !data_dir.is_migrated() {
        return Ok(());
    }
    let (path, data_dir) = (data_dir.path().to_owned(), Arc::clone(data_dir));
    tokio::task::spawn_blocking(move || data_dir.set_migrated(false))
        .await
        .map_err(|error| StartError::System(error.to_string()))?
        .map_err(|error| StartError::DataDir { path, reason: error.to_string() })
}

/// Builds the settings of the group coordinator and the transaction coordinator from the broker's configuration.
fn machine_rules(config: &Config, overrides: &LimitOverrides) -> MachineRules {
    let groups = GroupRules {
        members_max: config.group.members,
        groups_max: config.group.groups_per_partition,
        offsets_max: config.group.offsets,
        offsets_retention: config.group.offsets_retention,
        assignor: config.group.assignor.clone(),
        overrides: overrides.clone(),
    };
    let transactions = TransactionRules {
        timeout_max: config.transaction.max_timeout,
        id_expiration: config.transaction.id_expiration,
        ids_max: config.transaction.ids_per_partition,
        overrides: overrides.clone(),
    };
    MachineRules {
        groups: Arc::new(groups),
        transactions: Arc::new(transactions),
        producer_expiration: config.producer.id_expiration,
    }
}
