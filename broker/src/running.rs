//! A running broker: waiting for its failure, and shutting it down.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flowstone_broker_net::peer::PeerNetwork;
use flowstone_broker_net::tls::Certificates;
use flowstone_broker_node::cluster::controller_client::ControllerClient;
use flowstone_broker_node::metrics::Metrics;
use flowstone_broker_node::partitions::open::LocalReplicas;
use flowstone_broker_node::readiness::Readiness;
use flowstone_broker_usage::TopicUsage;
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::partition_machine::PartitionMachine;
use flowstone_protocol::{BrokerId, ClusterId};
use flowstone_replication::Shards;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::hand_over::hand_over;
use crate::telemetry::LogLevel;

/// Maximum time that a shutdown waits for connections to close after it has aborted their calls.
const CUT_MAX: Duration = Duration::from_secs(2);
/// Maximum time for transferring leaderships during a shutdown. The rest of the shutdown deadline is needed to finish
/// requests and flush the logs.
const HAND_OVER_MAX: Duration = Duration::from_secs(4);

/// A running broker. Dropping this value stops the broker immediately: calls in progress are cut off, but acknowledged
/// records are not lost.
#[derive(Debug)]
pub struct RunningBroker {
    /// Address of the listener for clients.
    pub client_addr: SocketAddr,
    /// Address of the listener for other brokers.
    pub peer_addr: SocketAddr,
    /// Address of the HTTP listener for probes and metrics.
    pub admin_addr: SocketAddr,
    /// Addresses of the listeners for Kafka clients, in the order of the configuration.
    pub kafka_addrs: Vec<SocketAddr>,
    /// Addresses of the listeners for the HTTP API and the console, in the order of the configuration.
    pub http_addrs: Vec<SocketAddr>,
    /// Path of the Unix socket for administrators on this machine; `None` if the broker has none.
    pub local_socket: Option<PathBuf>,
    /// Id of this broker.
    pub broker_id: BrokerId,
    /// Id of the cluster that this broker belongs to.
    pub cluster_id: ClusterId,
    pub(crate) life: BrokerTasks,
    pub(crate) control: Weak<ControllerClient>,
    pub(crate) replicas: LocalReplicas,
    pub(crate) table: Published<MetadataTable>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) usage: Weak<TopicUsage>,
}

/// Result of a shutdown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShutdownReport {
    /// Whether all calls in progress ended before the deadline, so that none was cut off.
    pub drained: bool,
    /// Duration of the shutdown.
    pub took: Duration,
}

impl RunningBroker {
    /// Makes the program's log level follow the cluster's setting `log.level` while the broker runs. `level` is the
    /// handle through which the log level is changed. The log level applies to the whole process, so a program that
    /// runs several brokers must call this for at most one of them.
    pub fn follow_log_level(&mut self, level: LogLevel) {
        self.life.background.push(tokio::spawn(level.follow(self.table.clone())));
    }

    /// Adds the metrics of another part of the program to the broker's. Their names get the prefix `flowstone_`.
    #[doc(hidden)]
    pub fn add_metrics(&self, collector: impl prometheus_client::collector::Collector) {
        self.metrics.watch(collector);
    }

    /// Stores who has used which topic in `__usage` now, as the broker otherwise does once an hour. Creates that topic
    /// if it does not exist. This is for tests.
    #[doc(hidden)]
    pub async fn store_usage(&self) -> Result<(), flowstone_protocol::Error> {
        self.usage.upgrade().ok_or_else(flowstone_protocol::Error::shutting_down)?.store_now().await
    }

    /// Reloads the certificate, key and CA files of the configuration section `[tls]` now, if they have changed. The
    /// broker also does this by itself every 10 s. If the files cannot be used, logs why and keeps the old
    /// certificates. Does nothing without TLS.
    pub async fn reload_certificates(&self) {
        if let Some(certificates) = &self.life.certificates {
            certificates.reload().await;
        }
    }

    /// Changes this broker's `limits.pull_bytes_per_second`, also for copies under way. The cluster's setting of that
    /// name overrides it.
    pub fn set_pull_bytes_per_second(&self, bytes: u64) {
        if let Some(network) = &self.life.network
            && network.client().copy_limit().set_own(bytes) != bytes
        {
            let of_cluster = self.table.with(|table| table.config().copy_limit());
            tracing::info!(bytes, of_cluster, "changed this broker's limits.pull_bytes_per_second");
        }
    }

    /// Waits until the broker fails, and returns the reason. Does not return while the broker works.
    pub async fn wait(&self) -> String {
        let mut failed = self.life.failed.clone();
        loop {
            if let Some(reason) = failed.borrow_and_update().clone() {
                return reason;
            }
            if failed.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Shuts the broker down: transfers its leaderships to other brokers, refuses new requests, answers calls in
    /// progress, flushes and closes its files. Calls still in progress after the duration `deadline` are cut off;
    /// producers then send their unacknowledged batches again.
    pub async fn shutdown(mut self, deadline: Duration) -> ShutdownReport {
        let began = Instant::now();
        self.life.readiness.hold("shutdown", "the broker is draining");
        self.life.stopping.send_replace(true);
        if let (Some(network), Some(control)) = (&self.life.network, self.control.upgrade()) {
            hand_over(&control, &self.replicas, &network.lost(), HAND_OVER_MAX.min(deadline / 2)).await;
        }
        self.life.drain.send_replace(true);
        let mut serving = std::mem::take(&mut self.life.serving);
        let left = deadline.saturating_sub(began.elapsed());
        let drained = tokio::time::timeout(left, join_all(&mut serving)).await.is_ok();
        if !drained {
            tracing::warn!(
                ?deadline,
                "some clients' calls have not ended in time and are cut off; producers resend the batches that were \
                 not acknowledged"
            );
            self.life.cut.send_replace(true);
            serving.retain(|server| !server.is_finished());
            if tokio::time::timeout(CUT_MAX, join_all(&mut serving)).await.is_err() {
                serving.iter().for_each(JoinHandle::abort);
            }
        }
        for task in self.life.background.drain(..) {
            task.abort();
            // The task was aborted, so it returns an error.
            drop(task.await);
        }
        if let Some(shards) = self.life.shards.take() {
            // On a blocking thread, because dropping the shards waits for threads that may still be flushing.
            drop(tokio::task::spawn_blocking(move || drop(shards)).await);
        }
        if let Some(network) = self.life.network.take() {
            network.stop();
        }
        // This broker no longer needs to answer calls from other brokers.
        self.life.cut.send_replace(true);
        if let Some(mut peers_serving) = self.life.peers_serving.take()
            && tokio::time::timeout(CUT_MAX, &mut peers_serving).await.is_err()
        {
            peers_serving.abort();
        }
        self.life.stop_admin.send_replace(true);
        if let Some(mut admin) = self.life.admin.take() {
            // A scraper that keeps its connection open must not delay the stop.
            drop(tokio::time::timeout(CUT_MAX, &mut admin).await);
        }
        let report = ShutdownReport { drained, took: began.elapsed() };
        tracing::debug!(drained, took = ?report.took, "the broker has stopped");
        report
    }
}

/// Tasks and resources of a broker. Dropping this value ends them, even if the broker was still starting.
#[derive(Debug)]
pub(crate) struct BrokerTasks {
    pub(crate) readiness: Readiness,
    pub(crate) failed: watch::Receiver<Option<String>>,
    pub(crate) fail: watch::Sender<Option<String>>,
    /// True from the moment when the broker begins to transfer its leaderships for a shutdown.
    pub(crate) stopping: watch::Sender<bool>,
    pub(crate) drain: watch::Sender<bool>,
    pub(crate) cut: watch::Sender<bool>,
    pub(crate) stop_admin: watch::Sender<bool>,
    /// Tasks that end by themselves once `drain` is true: one server for each listener of clients, and the writers of
    /// the soft state, the history, the key indexes and `__usage`.
    pub(crate) serving: Vec<JoinHandle<()>>,
    pub(crate) peers_serving: Option<JoinHandle<()>>,
    pub(crate) admin: Option<JoinHandle<()>>,
    /// Tasks that do not serve requests. They run until they are aborted.
    pub(crate) background: Vec<JoinHandle<()>>,
    pub(crate) network: Option<Arc<PeerNetwork>>,
    /// The broker's TLS certificates; `None` without TLS.
    certificates: Option<Arc<Certificates>>,
    /// Shards that run the replicas. This is the only strong reference, so dropping it stops them.
    pub(crate) shards: Option<Arc<Shards<PartitionMachine>>>,
}

impl BrokerTasks {
    pub(crate) fn new(readiness: Readiness) -> Self {
        let (fail, failed) = watch::channel(None);
        Self {
            readiness,
            failed,
            fail,
            stopping: watch::Sender::new(false),
            drain: watch::Sender::new(false),
            cut: watch::Sender::new(false),
            stop_admin: watch::Sender::new(false),
            serving: Vec::new(),
            peers_serving: None,
            admin: None,
            background: Vec::new(),
            network: None,
            certificates: None,
            shards: None,
        }
    }

    /// Starts a background task that reloads the TLS `certificates` whenever their files change. Also adds their expiry
    /// time to `metrics`.
    pub(crate) fn keep_certificates(&mut self, certificates: Option<Arc<Certificates>>, metrics: &Metrics) {
        if let Some(certificates) = &certificates {
            metrics.register(|registry| certificates.register(registry));
            self.background.push(tokio::spawn(Arc::clone(certificates).reload_forever()));
        }
        self.certificates = certificates;
    }

    /// Spawns a server as a task. If the server ends with an error, the broker counts as failed. `listener` is the
    /// server's name in the error message.
    pub(crate) fn serve<E: std::fmt::Display>(
        &self,
        listener: &'static str,
        server: impl Future<Output = Result<(), E>> + Send + 'static,
    ) -> JoinHandle<()> {
        let fail = self.fail.clone();
        tokio::spawn(async move {
            if let Err(error) = server.await {
                fail.send_replace(Some(format!("the {listener} listener has ended: {error}")));
            }
        })
    }
}

impl Drop for BrokerTasks {
    fn drop(&mut self) {
        // `stopping` stays false. Otherwise a last heartbeat might announce a clean shutdown before its task is aborted.
        for end in [&self.drain, &self.cut, &self.stop_admin] {
            end.send_replace(true);
        }
        if let Some(network) = &self.network {
            network.stop();
        }
        for task in self.background.drain(..).chain(self.serving.drain(..)).chain(self.peers_serving.take()) {
            task.abort();
        }
        if let Some(admin) = self.admin.take() {
            admin.abort();
        }
    }
}
