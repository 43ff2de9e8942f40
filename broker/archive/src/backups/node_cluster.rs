//! [`NodeCluster`]: gives the procedures of backups this broker's replicas, coordinators and links.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_archive::backup::{Cluster, Led};
use flowstone_archive::{Leader, Store};
use flowstone_broker_node::cluster::broker_calls::Opaque;
use flowstone_broker_node::cluster::feature_calls;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::partitions::open::LocalReplica;
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::commands::{MetadataCommand, MetadataReply};
use flowstone_coordination::metadata::table::{METADATA_PARTITION, MetadataTable};
use flowstone_coordination::transactions::pause::Pause;
use flowstone_protocol::{BrokerId, Error, ErrorCode, Term, TopicPartition};
use flowstone_replication::Reply;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use crate::broker_calls::BackupStep;
use crate::marker;

pub(super) struct NodeCluster {
    pub(super) node: Arc<Node>,
    pub(super) store: Arc<dyn Store>,
    pub(super) check_store: Arc<dyn Fn() -> Result<(), Error> + Send + Sync>,
}

impl Cluster for NodeCluster {
    fn me(&self) -> BrokerId {
        self.node.id
    }

    fn table(&self) -> Published<MetadataTable> {
        self.node.table.clone()
    }

    fn is_controller(&self) -> bool {
        self.node.control.leads()
    }

    fn command(&self, command: MetadataCommand) -> BoxFuture<'_, Result<MetadataReply, Error>> {
        Box::pin(self.node.control.command(command))
    }

    fn confirm(&self, tp: TopicPartition) -> BoxFuture<'_, Result<Term, Error>> {
        Box::pin(async move {
            let replica = match self.node.replicas.get(tp) {
                _ if tp == METADATA_PARTITION => self.node.control.metadata(),
                Some(LocalReplica::Open(partition)) => partition.replica.clone(),
                _ => return Err(Error::new(ErrorCode::NotLeader, "its replica was closed")),
            };
            let (sender, confirmed) = oneshot::channel();
            replica.read_index(Reply::from(sender));
            confirmed.await.map_err(|_| Error::shutting_down())??;
            Ok(replica.status().term)
        })
    }

    fn led(&self) -> Vec<Led> {
        let led = self.node.replicas.open().into_iter().filter_map(|partition| {
            let status = partition.replica.status();
            (status.is_ready() && partition.tp != METADATA_PARTITION).then(|| Led {
                tp: partition.tp,
                replica: partition.replica_id,
                term: status.term,
                high_watermark: status.high_watermark,
                view: partition.view.clone(),
                leader: Leader::from(&partition.replica),
            })
        });
        led.collect()
    }

    fn pause(&self) -> &Pause {
        &self.node.transactions.pause
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wake_transactions(&self) {
        self.node.transactions.wake();
    }

    fn check_store(&self) -> Result<(), Error> {
        (self.check_store)()
    }

    fn confirm_store(&self) -> BoxFuture<'_, Result<(), Error>> {
        let id = self.node.table.with(|table| table.archive().id()).unwrap_or_default();
        Box::pin(marker::check(&self.node, &*self.store, id))
    }

    fn replica(&self, tp: TopicPartition) -> Option<Leader> {
        let Some(LocalReplica::Open(partition)) = self.node.replicas.get(tp) else { return None };
        Some(Leader::from(&partition.replica))
    }

    fn slowness(&self) -> Duration {
        self.node.control.prolonged(Duration::ZERO)
    }

    fn call(&self, to: BrokerId, request: Bytes, limit: Duration) -> BoxFuture<'_, Result<Bytes, Error>> {
        Box::pin(async move { Ok(feature_calls::call(&self.node, to, &BackupStep(Opaque(request)), limit).await?.0) })
    }
}
