//! State shared by all services of one broker.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use flowstone_broker_config::Config;
use flowstone_broker_net::sockets::busy_poll::Poller;
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{BrokerId, ClusterId};
use tokio::sync::{Semaphore, watch};

use crate::access::Access;
use crate::admin::archive_health::ArchiveWatch;
use crate::admin::balancer::Balancer;
use crate::admin::copy_pace::LatestPaces;
use crate::clock::ClusterClock;
use crate::cluster::controller_client::ControllerClient;
use crate::cluster::feature_handlers::FeatureHandlers;
use crate::disk_space::DiskSpace;
use crate::groups::led::GroupCoordinators;
use crate::health_notes::NoteSources;
use crate::lag_trend::LagSamples;
use crate::metrics::Metrics;
use crate::metrics::partitions::PartitionCounters;
use crate::partitions::former_replicas::FormerReplicas;
use crate::partitions::kept_files::KeptFiles;
use crate::partitions::open::{LocalReplicas, OpenPartition};
use crate::partitions::restored::BackupRecovery;
use crate::partitions::surveys::Surveys;
use crate::records::archived::ArchivedReads;
use crate::records::parcel_wait::Gathering;
use crate::records::refusals::RefusalLog;
use crate::records::schema_rules::SchemaCheck;
use crate::shared_limits::SharedLimits;
use crate::topic_creations::TopicCreations;
use crate::transactions::progress::Transactions;
use crate::vanished::VanishedFiles;

/// State and components of one broker that its services use.
pub struct Node {
    /// For a call between brokers that starts a task.
    pub this: Weak<Node>,
    pub config: Config,
    pub id: BrokerId,
    /// Advertised address (`HOST:PORT`) of the admin HTTP server.
    pub admin_address: String,
    /// URL by which people reach the HTTP port. Not set if the port is off, or its address is not known.
    pub http_url: OnceLock<String>,
    pub cluster: ClusterId,
    /// Committed cluster metadata, as far as this broker has applied it.
    pub table: Published<MetadataTable>,
    /// Handle through which this broker calls the controller. It also holds this broker's replica of the metadata log.
    pub control: Arc<ControllerClient>,
    /// Authenticates clients, and holds the access rules that this broker applies.
    pub access: Arc<Access>,
    pub replicas: LocalReplicas,
    /// What forced recoveries would keep of this broker's damaged replicas.
    pub surveys: Surveys,
    /// Consumer groups that this broker coordinates.
    pub groups: GroupCoordinators,
    /// Coordinators of transactions on this broker.
    pub transactions: Transactions,
    /// Which of the topics `__consumer_offsets` and `__transaction_state` this broker is creating.
    pub creations: TopicCreations,
    /// True while the broker is shutting down or has no session with the controller. The broker then ends open streams
    /// and refuses new requests.
    pub drain: watch::Receiver<bool>,
    /// True once the broker is shutting down. Unlike the field `drain`, it stays false if the broker merely loses its
    /// session with the controller.
    pub stops: watch::Receiver<bool>,
    pub metrics: Arc<Metrics>,
    /// Times for new timestamps and for deletion by age.
    pub clock: ClusterClock,
    /// Free disk space of the data directory.
    pub disk_space: DiskSpace,
    pub vanished: VanishedFiles,
    /// The files of deleted topics that can still come back.
    pub kept_files: KeptFiles,
    pub former_replicas: FormerReplicas,
    /// Limits how many extra threads check batches at the same time. They validate large produced batches, which may
    /// decompress and recompress them, and verify the checksums of large fetch responses.
    pub checks: Arc<Semaphore>,
    pub refusals: RefusalLog,
    /// Keeps a socket thread awake between small writes; `None` if `storage.busy_poll` is off.
    pub poller: Option<Arc<Poller>>,
    /// Supplies the state of the archive for the cluster's health. Set during the start.
    pub archive_watch: OnceLock<Weak<dyn ArchiveWatch>>,
    /// Supplies the notes of crates above this one for the cluster's health. Filled during the start.
    pub health_notes: NoteSources,
    /// The cluster's values of the limits that clients share. They take precedence over `config`.
    pub limits: Arc<SharedLimits>,
    /// Lags in earlier reports of the cluster's health, which show whether replicas catch up.
    pub lag_samples: LagSamples,
    /// Answers the calls that crates above this one make between brokers. Filled during the start.
    pub feature_calls: FeatureHandlers,
    /// Recovers partitions from backups. Set during the start.
    pub backup_recovery: OnceLock<Weak<dyn BackupRecovery>>,
    /// Loads offloaded records. Set during the start, if the broker has an archive.
    pub archived_reads: OnceLock<Box<dyn ArchivedReads>>,
    /// How fast this broker's new replicas receive their logs.
    pub paces: LatestPaces,
    /// Plans `partition rebalance`. Set during the start.
    pub balancer: OnceLock<Weak<dyn Balancer>>,
    /// Checks records against the schema registry. Set during the start.
    pub schema_check: OnceLock<Weak<dyn SchemaCheck>>,
    /// Gathers batches into parcels. Set during the start.
    pub parcels: OnceLock<Gathering>,
    pub ready_since: Instant,
}

// Derived, this would make each crate that names a `Node` compile `Debug` for the whole broker.
impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("id", &self.id).field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl Node {
    /// Returns the counters of a partition, which also count for its topic. Only the first call for a partition takes locks.
    pub(crate) fn counters<'a>(&self, partition: &'a OpenPartition) -> &'a PartitionCounters {
        let OpenPartition { tp, topic, counters, .. } = partition;
        counters.get_or_init(|| {
            Box::new(PartitionCounters::new(self.metrics.topics.counters(tp.topic, topic, &self.table)))
        })
    }

    /// Adds records that a client has read by key to the counters of the partition's topic.
    pub fn count_read(&self, partition: &OpenPartition, bytes: usize, records: u64) {
        self.counters(partition).count_sent(bytes, records);
    }

    /// Returns a future that completes when the broker is shutting down or has lost its session with the controller.
    pub fn drained(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let mut drain = self.drain.clone();
        Box::pin(async move {
            // An error means that the broker has shut down completely.
            drop(drain.wait_for(|drains| *drains).await);
        })
    }
}
