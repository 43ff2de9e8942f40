//! The archive's part in a broker. It gives the procedures of `flowstone_archive` a runtime, a store and the other
//! brokers, runs them as tasks, and answers the calls of administrators. [`Archive`] owns the state that all modules share.
//!
//! | module | job |
//! |---|---|
//! | `runtime`, `metrics`, `absent` | tokio as the procedures' surroundings; a store that counts its requests; one that refuses them |
//! | `marker`, `enable`, `afresh` | the file `id`, by which a broker knows that it sees the cluster's archive |
//! | [`calls`], `jobs`, `status` | administrators' calls: permissions, forwarding to the controller, long work |
//! | `backups`, `restores`, `reads`, `erasures` | connect those procedures to the node |
//! | `broker_calls` | the calls between brokers |

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only the broker's other crates use this one")]

mod absent;
mod afresh;
mod backups;
mod broker_calls;
pub mod calls;
mod enable;
mod erasures;
mod jobs;
mod marker;
mod metrics;
mod owners;
mod reads;
mod restores;
mod runtime;
mod status;

use std::fmt;
use std::sync::{Arc, Weak};

use flowstone_archive::erasures::Keepers;
use flowstone_archive::{DirectoryStore, Env, Store, UploadSettings, Uploads, backup};
use flowstone_broker_config::ArchiveConfig;
use flowstone_broker_node::metrics::Metrics;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::partitions::restored;
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::partition_machine::PartitionMachine;
use flowstone_protocol::{ClusterId, Error, ErrorCode};
use flowstone_replication::Shards;
use flowstone_storage::Disk;
use futures::future::{BoxFuture, FutureExt};

use self::absent::{Absent, NO_URL};
pub use self::broker_calls::CALL_NAMES;
use self::calls::Audited;
use self::jobs::Jobs;
use self::marker::Marker;
use self::metrics::{Metered, UploadGauges};
pub use self::runtime::Runtime;

/// A broker's way to the archive. It exists before the [`Node`], since restored replicas are opened from the archive.
#[derive(Debug)]
pub struct Connection {
    env: Arc<dyn Env>,
    store: Arc<dyn Store>,
    /// False if the broker has no `archive.url`, and `store` refuses all requests.
    has_store: bool,
}

impl Connection {
    /// Uses the store that the program has `given`, or else the directory that `config` names. Sends no request.
    pub fn new(
        config: &ArchiveConfig,
        given: Option<Arc<dyn Store>>,
        disk: Arc<dyn Disk>,
        runtime: Runtime,
        metrics: &Metrics,
    ) -> Self {
        let env: Arc<dyn Env> = Arc::new(runtime);
        let directory = || Some(Arc::new(DirectoryStore::new(disk, config.directory()?, Arc::clone(&env))) as _);
        let store = given.or_else(directory);
        let has_store = store.is_some();
        Self { store: Arc::new(Metered::new(store.unwrap_or_else(|| Arc::new(Absent)), metrics)), env, has_store }
    }

    /// Returns whether a later state of `table` has taken one of the backups of `cluster`. A clone that has parted from
    /// the cluster earlier takes backups with higher numbers too, but it does not know the last one that `table` has begun.
    ///
    /// # Errors
    /// The archive cannot be listed.
    pub async fn has_later_backup(&self, cluster: ClusterId, table: &Published<MetadataTable>) -> Result<bool, Error> {
        let mut backups = backup::list(&*self.store, cluster).await?;
        let (reached, begun) = table.with(|table| (table.archive().last_backup(), table.archive().begun().max()));
        backups.retain(|it| it.id.number > reached);
        let Some((number, random)) = begun else { return Ok(!backups.is_empty()) };
        for later in backups.into_iter().rev() {
            // A backup that cannot be read may be the cluster's own.
            let saved = backup::read_metadata(&*self.store, later.id).await;
            if !saved.is_ok_and(|saved| saved.archive().is_foreign_backup(number, random)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the source from which restored replicas get their first state.
    pub fn backups(&self) -> Option<Arc<dyn restored::RestoredStarts>> {
        self.has_store.then(|| restores::starts(Arc::clone(&self.store), Arc::clone(&self.env)))
    }
}

/// One broker's state of the archive.
pub struct Archive {
    this: Weak<Self>,
    node: Arc<Node>,
    env: Arc<dyn Env>,
    /// `None` if the broker has no `archive.url`.
    store: Option<Arc<dyn Store>>,
    marker: Arc<Marker>,
    uploads: Arc<Uploads>,
    backups: backups::Backups,
    restores: restores::Restores,
    keepers: Keepers,
    jobs: Jobs,
    audited: Audited,
    /// Held while the archive is being enabled. It has the number of a put of the file `id` that has failed and may
    /// still arrive. The next attempt writes the same number, so the late put changes nothing.
    enabling: tokio::sync::Mutex<Option<u128>>,
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archive").field("store", &self.store).finish_non_exhaustive()
    }
}

impl Archive {
    /// Connects the archive to `node`. Returns it with its tasks, which the caller spawns, and aborts at the end.
    pub fn start(
        node: &Arc<Node>,
        Connection { env, store, has_store }: Connection,
        shards: Weak<Shards<PartitionMachine>>,
    ) -> (Arc<Self>, Vec<BoxFuture<'static, ()>>) {
        let settings = UploadSettings {
            memory_bytes: node.config.archive.upload_bytes as u64,
            bytes_per_second: node.config.archive.bytes_per_second,
            ..UploadSettings::default()
        };
        let uploads = Arc::new(Uploads::new(node.cluster, Arc::clone(&store), Arc::clone(&env), settings));
        let marker = Arc::new(Marker::default());
        let confirmed = Arc::clone(&marker);
        let archive = Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            node: Arc::clone(node),
            backups: backups::Backups::new(
                node,
                &env,
                Arc::clone(&store),
                &uploads,
                Arc::new(move || confirmed.confirmed()),
            ),
            restores: restores::Restores::default(),
            keepers: Keepers::default(),
            jobs: Jobs::default(),
            audited: Audited::default(),
            enabling: tokio::sync::Mutex::default(),
            env,
            store: has_store.then_some(store),
            marker,
            uploads,
        });
        let weak = Arc::downgrade(&archive);
        node.feature_calls.add(&archive, broker_calls::table());
        node.archive_watch.get_or_init(|| weak.clone());
        node.backup_recovery.get_or_init(|| weak.clone());
        node.metrics.watch(UploadGauges(weak));
        backups::register_metrics(&archive);
        let tasks = vec![
            reads::connect(node, archive.store.clone(), Arc::clone(&archive.env), archive.uploads.noticed()),
            Arc::clone(&archive).once_enabled(|archive| marker::watch(archive, shards).boxed()).boxed(),
            Arc::clone(&archive).once_enabled(|archive| archive.upload().boxed()).boxed(),
            Arc::clone(&archive).once_enabled(|archive| backups::run(archive).boxed()).boxed(),
            Arc::clone(&archive).once_enabled(|archive| restores::run(archive).boxed()).boxed(),
            Arc::clone(&archive).once_enabled(|archive| erasures::run(archive).boxed()).boxed(),
        ];
        (archive, tasks)
    }

    /// Runs `task` when the archive is enabled. Until then, a broker spends no time on it.
    async fn once_enabled(self: Arc<Self>, task: impl FnOnce(Arc<Self>) -> BoxFuture<'static, ()>) {
        let mut changes = self.node.table.changes();
        while self.id().is_none() {
            if changes.changed().await.is_err() {
                return;
            }
        }
        task(self).await;
    }

    async fn upload(self: Arc<Self>) {
        let replicas = || {
            self.uploads.set_paused(self.marker.confirmed().is_err());
            self.node.replicas.open().iter().map(|partition| partition.replica.clone()).collect()
        };
        self.uploads.run(replicas).await;
    }

    /// Returns a reference that may outlive the call being answered.
    fn shared(&self) -> Result<Arc<Self>, Error> {
        self.this.upgrade().ok_or_else(Error::shutting_down)
    }

    /// Returns the archive's number, if it is enabled.
    fn id(&self) -> Option<u128> {
        self.node.table.with(|table| table.archive().id())
    }

    /// Returns whether the cluster has an archive.
    pub fn is_enabled(&self) -> bool {
        self.id().is_some()
    }

    fn store(&self) -> Result<&Arc<dyn Store>, Error> {
        self.store.as_ref().ok_or_else(|| Error::new(ErrorCode::InvalidConfig, NO_URL))
    }

    fn check_controller(&self) -> Result<(), Error> {
        if self.node.control.leads() { Ok(()) } else { Err(self.node.control.not_controller()) }
    }
}
