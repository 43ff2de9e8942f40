//! Starts a broker.
//!
//! 1. The listeners are bound (module `serving`). Clients get a retriable error. Other brokers can ask for this broker's identity.
//! 2. The broker finds its cluster or bootstraps a new one (module `joining`). If that may be the cluster of an older
//!    release, it checks before its first write that none of those brokers runs (module `older_brokers`).
//! 3. It opens its replica of the metadata (module `metadata`). If the replica is not one of the metadata log's initial
//!    voters, the broker must register with the controller before it opens the replica.
//! 4. It registers with the controller, and waits until its own replica of the metadata contains the registration.
//!    The controller migrates an older cluster before that, so all later steps have a feature level at which brokers serve.
//! 5. It opens its other replicas (module `member`). They are not opened earlier, because two restarted brokers could then elect a
//!    partition's leader based on outdated metadata.
//! 6. It serves clients. Probes report it as ready once its replicas are in sync (module `catching_up`).

#[cfg(test)]
mod call_names;
mod catching_up;
mod connection_limits;
mod error;
mod joining;
mod limited_listeners;
mod listeners;
mod member;
mod metadata;
mod older_brokers;
mod resources;
mod serving;
mod starting;

use std::sync::Arc;

use flowstone_archive::DirectoryStore;
use flowstone_broker_archive::{Archive, Connection, Runtime};
use flowstone_broker_autopilot::Pilot;
use flowstone_broker_config::{Config, ConfigError};
use flowstone_broker_copies::Copies;
use flowstone_broker_grpc::Parts;
use flowstone_broker_history::Recorder;
use flowstone_broker_http::api::LocalSchemas;
use flowstone_broker_keys::Keys;
use flowstone_broker_mirror::Mirrors;
use flowstone_broker_node::access::{Oidc, Provider, audit};
use flowstone_broker_node::metrics::{notes, traffic};
use flowstone_broker_node::{groups, transactions};
use flowstone_broker_queues::Queues;
use flowstone_broker_schemas::Schemas;
use flowstone_broker_schemas::calls::get_here;
use flowstone_broker_usage::TopicUsage;
use flowstone_coordination::metadata::table::FEATURE_LEVEL;
use flowstone_coordination::metadata::upgrade::needs_migration;
use flowstone_storage::{Disk, RealDisk};
use futures::future::BoxFuture;

pub use self::error::StartError;
pub use self::listeners::Listeners;
use self::listeners::{advertised, kafka_advertised};
use self::member::Advertised;
use self::resources::{check_journal_dir, open_data_dir};
use self::starting::Starting;
use crate::running::RunningBroker;

/// Entry point for starting a broker in this process.
#[derive(Debug)]
pub struct Broker;

impl Broker {
    /// Checks a configuration and the files that it names, without starting a broker.
    ///
    /// # Errors
    /// The first mistake that would stop the start.
    pub fn check(config: &Config) -> Result<(), ConfigError> {
        config.check()?;
        check_journal_dir(config)?;
        Oidc::new(&config.oidc).and_then(|_| Provider::new(config)).map(drop).map_err(ConfigError::Conflict)
    }

    /// Starts a broker on the current tokio runtime. Returns when the broker is ready: it has found or created its
    /// cluster, its metadata is up to date, its replicas are open, and it serves clients. Creating a cluster waits
    /// until all seeds answer, without a time limit. Dropping the future cancels the start.
    ///
    /// # Errors
    /// The error says why the broker cannot start, and what to do.
    pub async fn start(config: Config) -> Result<RunningBroker, StartError> {
        config.check()?;
        let listeners = Listeners::bind(&config).await?;
        Self::start_on(config, listeners).await
    }

    /// Like [`Broker::start`], but uses listeners that the caller has already bound.
    ///
    /// # Errors
    /// The error says why the broker cannot start, and what to do.
    pub async fn start_on(config: Config, listeners: Listeners) -> Result<RunningBroker, StartError> {
        Self::start_as(config, listeners, FEATURE_LEVEL).await
    }

    /// Like [`Broker::start_on`], but the broker behaves like a release whose newest feature level (version of the
    /// storage formats) is `feature_level`. This is for tests of upgrades from the last release.
    ///
    /// # Errors
    /// The error says why the broker cannot start, and what to do.
    pub async fn start_as(
        config: Config,
        listeners: Listeners,
        feature_level: i32,
    ) -> Result<RunningBroker, StartError> {
        config.check()?;
        if needs_migration(feature_level) {
            return Err(ConfigError::Conflict(format!("no broker serves at feature level {feature_level}")).into());
        }
        start_boxed(config, listeners, feature_level).await
    }
}

/// Returns the future that starts a broker, boxed to hide its type. Rust compiles an `async fn`, with all tasks that it
/// spawns, in each crate that awaits it. Without the box, every test program would compile much of the broker again.
#[inline(never)]
fn start_boxed(
    config: Config,
    listeners: Listeners,
    feature_level: i32,
) -> BoxFuture<'static, Result<RunningBroker, StartError>> {
    Box::pin(start(config, listeners, feature_level))
}

async fn start(mut config: Config, listeners: Listeners, feature_level: i32) -> Result<RunningBroker, StartError> {
    connection_limits::fit(&mut config);
    let mut starting = Starting::new(config.clone(), &listeners)?;
    let Listeners {
        client,
        peer,
        admin,
        kafka,
        http,
        site,
        store,
        parcel_store,
        client_addr,
        peer_addr,
        admin_addr,
        kafka_addrs,
        http_addrs,
    } = listeners;
    for (section, named, given) in
        [("archive", &config.archive, &store), ("parcels", &config.parcels.store, &parcel_store)]
    {
        if named.is_bucket() && given.is_none() {
            let text =
                format!("{section}.url names a bucket, but this program was built without buckets; name a directory");
            return Err(ConfigError::Conflict(text).into());
        }
    }
    starting.serve_admin(admin);
    let http_port = starting.serve_http(http, site)?;
    let addresses = Advertised {
        client: advertised(&config.advertise.client, &config.listen.client, client_addr),
        peer: advertised(&config.advertise.peer, &config.listen.peer, peer_addr),
        kafka: kafka_advertised(&config.kafka, &kafka_addrs),
    };
    let disk = RealDisk::new(config.connection_limits().log_files);
    if !config.storage.direct_reads {
        disk.turn_off_direct_reads();
    }
    let disk: Arc<dyn Disk> = Arc::new(disk);
    let has_others = config.has_other_seeds(&addresses.peer);
    let awaits_migration = starting.check_older_brokers(&disk, &peer, &addresses.peer).await?;
    let (data_dir, standing) = open_data_dir(Arc::clone(&disk), &config, !has_others).await?;
    if let Some(contradiction) = config.contradicting_windows() {
        tracing::warn!("{contradiction}");
    }
    connection_limits::show(&config, &starting.metrics, &starting.connection_gauges);
    let local_socket = starting.serve_clients(client)?;

    let member = starting.join(data_dir, standing, peer, addresses, feature_level, awaits_migration).await?;
    let (peer_service, data_dir) = (Arc::clone(&member.peer_service), Arc::clone(&member.data_dir));
    let admin_address = advertised(&config.advertise.admin, &config.listen.admin, admin_addr);
    let runtime = Runtime::with_clock(member.clock.clone());
    let connection = Connection::new(&config.archive, store, Arc::clone(&disk), runtime, &starting.metrics);
    member.compare_with_archive(standing, &connection).await;
    let shards = Arc::downgrade(&member.shards);
    let node = starting.open_replicas(member, Arc::clone(&disk), connection.backups(), admin_address).await?;
    if let Some(url) = listeners::http_url(&config, &http_addrs) {
        node.http_url.get_or_init(|| url);
    }
    let (archive, tasks) = Archive::start(&node, connection, shards);
    tasks.into_iter().for_each(|task| starting.spawn(task));
    let parcel_store = parcel_store.or_else(|| {
        let env = Arc::new(Runtime::with_clock(node.clock.clone()));
        Some(Arc::new(DirectoryStore::new(Arc::clone(&disk), config.parcels.store.directory()?, env)))
    });
    let network = starting.life.network.as_ref().expect("the broker has joined its cluster");
    let task = flowstone_broker_parcels::start(&node, network, parcel_store);
    starting.spawn(task);
    let (mirrors, task) = Mirrors::start(&node);
    starting.spawn(task);
    starting.spawn(flowstone_broker_node::admin::copy_watch::run(Arc::clone(&node)));
    Pilot::start(&node).into_iter().for_each(|task| starting.spawn(task));
    let (keys, task) = Keys::start(&node, Arc::clone(&data_dir), disk, Arc::new(Runtime::current()));
    // A shutdown waits for this task, which then writes the indexes' tables.
    starting.life.serving.push(tokio::spawn(task));
    let copies = Copies::start(&node, &archive, &keys);
    let schemas = Schemas::start(&node);
    starting.spawn(schemas.refresh_cache());
    let (queues, task) = Queues::start(&node);
    starting.spawn(task);

    starting.spawn(groups::driver::run(Arc::clone(&node)));
    starting.spawn(transactions::driver::run(Arc::clone(&node)));
    starting.spawn(transactions::owed::run(Arc::clone(&node)));
    starting.spawn(flowstone_broker_node::admin::ended_waits::run(Arc::clone(&node)));
    starting.spawn(flowstone_broker_node::admin::found_losses::run(Arc::clone(&node)));
    starting.spawn(flowstone_broker_node::admin::give_way::run(Arc::clone(&node)));
    starting.spawn(flowstone_broker_node::admin::spaces::watch::run(Arc::clone(&node)));
    starting.spawn(audit::writer::run(Arc::clone(&node)));
    traffic::watch(&node);
    notes::watch(&node);
    let history = Recorder::new(&node, &queues);
    // A shutdown waits for this task as it does for the servers, so that the last write is completed.
    starting.life.serving.push(tokio::spawn(Arc::clone(&history).run(data_dir)));
    let (usage, task) = TopicUsage::start(&node);
    // A shutdown waits for this task, which then stores the last figures.
    starting.life.serving.push(tokio::spawn(task));
    peer_service.serve_all(&node);
    let parts = Parts {
        node: Arc::clone(&node),
        history,
        archive,
        mirrors,
        keys,
        copies,
        queues: Arc::clone(&queues),
        schemas: Arc::clone(&schemas),
        usage: Arc::clone(&usage),
    };
    starting.gate.open(parts);
    let local = LocalSchemas(Arc::new(move |caller, request| get_here(Arc::clone(&schemas), caller, request)));
    http_port.open(&node, starting.serve_relayed(&node, &peer_service), local);
    starting.serve_kafka(&node, queues, kafka);
    starting.limited.drain(..).for_each(|listener| node.limits.add(Arc::new(listener)));
    starting.spawn(catching_up::hold(Arc::clone(&node), starting.readiness.clone()));
    starting.readiness.release("replicas");
    let cluster = node.cluster;
    tracing::debug!(%client_addr, %admin_addr, %cluster, took = ?starting.began.elapsed(), "the broker is ready");
    Ok(RunningBroker {
        control: Arc::downgrade(&node.control),
        client_addr,
        peer_addr,
        admin_addr,
        kafka_addrs,
        http_addrs,
        local_socket,
        broker_id: node.id,
        cluster_id: cluster,
        life: starting.life,
        replicas: starting.replicas,
        table: node.table.clone(),
        metrics: Arc::clone(&node.metrics),
        usage: Arc::downgrade(&usage),
    })
}
