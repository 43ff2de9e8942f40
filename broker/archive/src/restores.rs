//! Connects the restores of `flowstone_archive` to the node.

use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_archive::restore::{
    Controller, Cuts, Restorer, group_command, has_same_schemas, parse_cluster, schema_entries,
};
use flowstone_archive::{Env, Store};
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::admin::creation::{Created, wait_for_leaders};
use flowstone_broker_node::admin::topics::refuse_internal_look;
use flowstone_broker_node::beat;
use flowstone_broker_node::cluster::broker_calls::{BrokerCall, Opaque, Running, Runs};
use flowstone_broker_node::cluster::feature_calls;
use flowstone_broker_node::groups::calls::furthest::furthest_groups;
use flowstone_broker_node::groups::calls::offsets;
use flowstone_broker_node::partitions::restored::{BackupRecovery, RestoredStarts};
use flowstone_broker_node::schemas_routing;
use flowstone_coordination::coordinator::StateMachine;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::change::PartitionEntry;
use flowstone_coordination::metadata::commands::{LostMajority, MetadataCommand, MetadataReply};
use flowstone_coordination::metadata::emptied::Reached;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::metadata::wanted_replica::RestoredVoter;
use flowstone_coordination::schemas::commands::SchemaCommand;
use flowstone_protocol::{Error, ErrorCode, Offset, PartitionId, TopicId, TopicName, TopicPartition, pb};
use flowstone_replication::Start;
use futures::future::BoxFuture;

use crate::Archive;
use crate::broker_calls::{AddLostSchemas, Flag, HasSameSchemas, HasSchemas, RestoreOffsets, RestoreSchemas, Text};
use crate::jobs::Reporter;
use crate::{backups, enable};

/// Time for which [`AddLostSchemas`] is repeated, while the brokers learn of the recovered registry's leader.
const NEW_LEADER_MAX: Duration = Duration::from_secs(3);
const CALL_MAX: Duration = Duration::from_secs(10);
/// Interval at which the controller looks for an unfinished restore, and for holds to drop.
const LOOK_EVERY: Duration = Duration::from_millis(500);
const REPORT_EVERY: Duration = Duration::from_millis(200);
/// Maximum time that the recovery of a partition waits for the archive. The operator's call has 30 s.
const RECOVER_MAX: Duration = Duration::from_secs(20);

/// The broker's [`Restorer`], which is created when it is first needed.
#[derive(Default)]
pub(crate) struct Restores(OnceLock<Restorer>);

fn restorer(archive: &Arc<Archive>) -> Result<&Restorer, Error> {
    let (store, env) = (Arc::clone(archive.store()?), Arc::clone(&archive.env));
    Ok(archive.restores.0.get_or_init(|| Restorer::new(store, env, Arc::new(OfNode(Arc::downgrade(archive))))))
}

/// Does the controller's background work, whenever this broker is the controller. Runs until it is aborted.
pub(crate) async fn run(archive: Arc<Archive>) {
    let Ok(restorer) = restorer(&archive) else { return };
    let mut last_error = None;
    loop {
        beat::sleep(LOOK_EVERY).await;
        let has_work = |table: &MetadataTable| {
            let is_own = |cluster| cluster == archive.node.cluster;
            table.archive().is_restoring() || table.archive().holds().any(|hold| is_own(hold.id.backup.cluster))
        };
        if !archive.node.control.leads() || !archive.node.table.with(has_work) {
            continue;
        }
        let error = restorer.upkeep(backups::newest_whole(&archive)).await.err();
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!(%error, "cannot finish a restore; trying again");
        }
        last_error = error;
    }
}

/// Returns the progress of the cluster's restore, if there is one.
pub(crate) fn progress(archive: &Archive) -> Option<pb::Progress> {
    let is_restoring = archive.node.table.with(|table| table.archive().is_restoring());
    is_restoring.then(|| archive.restores.0.get().map(Restorer::progress).unwrap_or_default())
}

/// Lists the backups. Adds what the request asks about a topic, or about another retention.
pub(crate) async fn list_backups(
    archive: Arc<Archive>,
    request: pb::ListBackupsRequest,
    progress: Reporter,
) -> Result<pb::ListBackupsResponse, Error> {
    let cluster = parse_cluster(&request.cluster_id, archive.node.cluster)?;
    if request.retention_ms.is_some() && cluster != archive.node.cluster {
        let text = "a retention applies only to this cluster; leave the other cluster's id out";
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    let mut list = backups::list(Arc::clone(&archive), request.clone(), Arc::clone(&progress)).await?;
    if !request.topic.is_empty() {
        restorer(&archive)?.keep_with_topic(&mut list, (cluster, &request.topic, &request.owner), &*progress).await?;
    }
    if let Some(retention) = request.retention_ms {
        list.expiry = Some(restorer(&archive)?.expiry(Duration::from_millis(retention), &*progress).await?);
    }
    Ok(list)
}

pub(crate) async fn restore_cluster(
    archive: Arc<Archive>,
    request: pb::RestoreClusterRequest,
    progress: Reporter,
) -> Result<pb::RestoreClusterResponse, Error> {
    let restorer = restorer(&archive)?;
    let mut restore = restorer.begin_cluster(&request, &*progress).await?;
    if !request.validate_only {
        let reports = async {
            loop {
                progress(restorer.progress());
                tokio::time::sleep(REPORT_EVERY).await;
            }
        };
        let finished = tokio::select! {
            finished = restorer.finish_cluster() => finished,
            never = reports => never,
        };
        finished.map_err(|mut error| {
            error
                .message
                .push_str(". The restore has begun, and the controller keeps trying; see `flowstone archive status`");
            error
        })?;
        restore.warnings.extend(restorer.without_leader(None));
    }
    Ok(pb::RestoreClusterResponse { progress: None, restore: Some(restore) })
}

pub(crate) async fn restore_topic(
    archive: Arc<Archive>,
    request: pb::RestoreTopicRequest,
    progress: Reporter,
) -> Result<pb::RestoreTopicResponse, Error> {
    // A topic that has such a name already may keep it. The restorer refuses a malformed one, without repeating it.
    if request.new_name != request.topic && TopicName::new(request.new_name.as_str()).is_ok() {
        refuse_internal_look(&request.new_name)?;
    }
    let restorer = restorer(&archive)?;
    let mut restore = restorer.topic(&request, &*progress).await?;
    if let Some(id) = TopicId::from_slice(&request.request_id).filter(|_| !request.validate_only) {
        progress(pb::Progress { step: "opening partitions".to_owned(), ..pb::Progress::default() });
        wait_for_leaders(&archive.node, vec![Created { id, partitions: 1 }], CALL_MAX).await;
        restore.warnings.extend(restorer.without_leader(Some(id)));
    }
    Ok(pb::RestoreTopicResponse { progress: None, restore: Some(restore) })
}

impl Runs<RestoreOffsets> for Archive {
    fn run<'a>(&'a self, _caller: &'a Caller, RestoreOffsets(request): RestoreOffsets) -> Running<'a, RestoreOffsets> {
        Box::pin(async move {
            let (partition, command) = group_command(request.0)?;
            offsets::restore(&self.node, partition, command).await
        })
    }
}

impl Runs<RestoreSchemas> for Archive {
    fn run<'a>(&'a self, _caller: &'a Caller, RestoreSchemas(request): RestoreSchemas) -> Running<'a, RestoreSchemas> {
        Box::pin(async move { schemas_routing::restore(&self.node, schema_entries(request.0)?).await })
    }
}

impl Runs<HasSchemas> for Archive {
    fn run<'a>(&'a self, _caller: &'a Caller, _call: HasSchemas) -> Running<'a, HasSchemas> {
        Box::pin(async move {
            let coordinator = schemas_routing::coordinator(&self.node)?;
            coordinator.confirmed().await?;
            Ok(Flag(!coordinator.table().with(|table| table.is_empty())))
        })
    }
}

impl Runs<HasSameSchemas> for Archive {
    fn run<'a>(&'a self, _caller: &'a Caller, HasSameSchemas(request): HasSameSchemas) -> Running<'a, HasSameSchemas> {
        Box::pin(async move {
            let (entries, coordinator) = (schema_entries(request.0)?, schemas_routing::coordinator(&self.node)?);
            coordinator.confirmed().await?;
            Ok(Flag(coordinator.table().with(|table| has_same_schemas(table, &entries))))
        })
    }
}

impl Runs<AddLostSchemas> for Archive {
    fn run<'a>(&'a self, _caller: &'a Caller, _call: AddLostSchemas) -> Running<'a, AddLostSchemas> {
        Box::pin(async move {
            let (archive, coordinator) = (self.shared()?, schemas_routing::coordinator(&self.node)?);
            coordinator.confirmed().await?;
            let own = coordinator.table().with(|table| table.checkpoint());
            let Some(lost) = restorer(&archive)?.lost_schemas(own).await? else { return Ok(Text(String::new())) };
            for piece in lost.pieces {
                coordinator.submit(SchemaCommand::Restore(schema_entries(piece)?)).await?;
            }
            let text = format!("{} lost version(s) of schemas were taken from backup {}", lost.versions, lost.backup);
            tracing::warn!("the schema registry was recovered, and {text}");
            Ok(Text(text))
        })
    }
}

impl BackupRecovery for Archive {
    fn reached(self: Arc<Self>, tp: TopicPartition) -> BoxFuture<'static, Result<Reached, Error>> {
        Box::pin(async move {
            self.marker.confirmed()?;
            let late = |_| Err(Error::new(ErrorCode::StorageFailed, "the archive does not answer"));
            tokio::time::timeout(RECOVER_MAX, restorer(&self)?.reached(tp)).await.unwrap_or_else(late)
        })
    }

    fn add_lost_schemas(self: Arc<Self>) -> BoxFuture<'static, Result<String, Error>> {
        Box::pin(async move {
            let (cluster, began) = (OfNode(Arc::downgrade(&self)), Instant::now());
            loop {
                match cluster.call_registry(&AddLostSchemas(())).await {
                    Err(error) if error.is_retriable() && began.elapsed() < NEW_LEADER_MAX => {
                        tokio::time::sleep(REPORT_EVERY).await;
                    }
                    answer => return answer.map(|text| text.0),
                }
            }
        })
    }

    fn recover(
        self: Arc<Self>,
        lost: LostMajority,
    ) -> BoxFuture<'static, Result<Option<pb::RecoverPartitionResponse>, Error>> {
        Box::pin(async move {
            self.marker.confirmed()?;
            let recovered = restorer(&self)?.partition(lost);
            let text =
                "the archive does not answer, and its backups may have more than the survivor; mend it, and try again";
            let late = |_| Err(Error::new(ErrorCode::StorageFailed, text));
            tokio::time::timeout(RECOVER_MAX, recovered).await.unwrap_or_else(late)
        })
    }
}

/// The cluster, as a restore on this broker sees it.
struct OfNode(Weak<Archive>);

impl OfNode {
    fn archive(&self) -> Result<Arc<Archive>, Error> {
        self.0.upgrade().ok_or_else(Error::shutting_down)
    }

    async fn call_registry<C: BrokerCall>(&self, call: &C) -> Result<C::Response, Error> {
        let node = Arc::clone(&self.archive()?.node);
        let topic = node.table.with(|table| table.internal_topic(InternalTopic::Schemas).map(|topic| topic.id));
        let leader = topic.and_then(|topic| node.leader(TopicPartition::new(topic, PartitionId::new(0))).by);
        let leader = leader.ok_or_else(|| Error::new(ErrorCode::NoLeader, "`__schemas` has no leader yet"))?;
        feature_calls::call(&node, leader, call, CALL_MAX).await
    }
}

impl Controller for OfNode {
    fn table(&self) -> MetadataTable {
        let table = self.archive().map(|archive| archive.node.table.with(MetadataTable::clone));
        table.expect("the restorer is a part of the archive")
    }

    fn command(&self, command: MetadataCommand) -> BoxFuture<'_, Result<MetadataReply, Error>> {
        Box::pin(async move { self.archive()?.node.control.command(command).await })
    }

    fn is_led(&self, tp: TopicPartition, entry: &PartitionEntry) -> bool {
        self.archive().is_ok_and(|archive| archive.node.led(tp, entry.leader()).by.is_some())
    }

    fn furthest_group(&self, tp: TopicPartition) -> BoxFuture<'_, Offset> {
        Box::pin(async move {
            let Ok(archive) = self.archive() else { return Offset::ZERO };
            let answers = furthest_groups(&archive.node, tp).await;
            Offset::new(answers.iter().map(|answer| answer.offset).max().unwrap_or_default())
        })
    }

    fn enable(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { enable::enable(&self.archive()?, false).await.map(drop) })
    }

    fn restore_offsets(&self, tp: TopicPartition, request: Bytes) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let node = Arc::clone(&self.archive()?.node);
            let no_leader = || Error::new(ErrorCode::NoLeader, "a partition of `__consumer_offsets` has no leader yet");
            let leader = node.leader(tp).by.ok_or_else(no_leader)?;
            feature_calls::call(&node, leader, &RestoreOffsets(Opaque(request)), CALL_MAX).await
        })
    }

    fn has_schemas(&self) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move { Ok(self.call_registry(&HasSchemas(())).await?.0) })
    }

    fn has_same_schemas(&self, request: Bytes) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move { Ok(self.call_registry(&HasSameSchemas(Opaque(request))).await?.0) })
    }

    fn restore_schemas(&self, request: Bytes) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.call_registry(&RestoreSchemas(Opaque(request))).await })
    }
}

#[derive(Debug)]
struct Starts {
    cuts: Arc<Cuts>,
    /// Whether the task that frees the memory of `cuts` was started.
    is_watched: OnceLock<()>,
}

/// Returns the source from which restored replicas get their first state.
pub(crate) fn starts(store: Arc<dyn Store>, env: Arc<dyn Env>) -> Arc<dyn RestoredStarts> {
    Arc::new(Starts { cuts: Arc::new(Cuts::new(store, env)), is_watched: OnceLock::new() })
}

impl RestoredStarts for Starts {
    fn start<'a>(&'a self, partition: PartitionId, voter: &'a RestoredVoter) -> BoxFuture<'a, Result<Start, Error>> {
        self.is_watched.get_or_init(|| drop(tokio::spawn(forget_unused(Arc::downgrade(&self.cuts)))));
        Box::pin(self.cuts.start(partition, voter))
    }
}

async fn forget_unused(cuts: Weak<Cuts>) {
    while let Some(cuts) = cuts.upgrade() {
        let pause = cuts.forget_unused().await;
        drop(cuts);
        tokio::time::sleep(pause).await;
    }
}
