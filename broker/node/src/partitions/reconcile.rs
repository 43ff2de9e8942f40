//! Reconciles this broker's replicas with the committed metadata: opens, reconfigures, closes and deletes replicas.
//!
//! Only the metadata decides which replicas exist, never a request or a folder on disk. The metadata record that
//! creates a replica contains the replica's id and its data directory.

#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use flowstone_coordination::config::topic::{TopicConfig, TopicOverrides};
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::internal_topics::{AUDIT_TOPIC, USAGE_TOPIC};
use flowstone_coordination::metadata::change::PartitionEntry;
use flowstone_coordination::metadata::queues::QueueTable;
use flowstone_coordination::metadata::table::{METADATA_PARTITION, METADATA_TOPIC_ID, MetadataTable, Topic};
use flowstone_coordination::metadata::wanted_replica::{Peers, WantedReplica};
use flowstone_coordination::partition_machine::{MachineRules, PartitionMachine};
use flowstone_protocol::{DirectoryId, Error, Offset, ReplicaId, TopicId, TopicPartition};
use flowstone_replication::{ReplicaSpec, Shards, Start};
use flowstone_storage::DataDir;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, watch};
use tokio::task::{self, AbortHandle, JoinError, JoinSet};

use super::calls::{close, open_handle, settled};
use super::former_replicas::FormerReplicas;
use super::holds::GivenHolds;
use super::kept::KeptReplicas;
use super::metadata_replica::{MetadataReplacement, metadata_places};
use super::open::{LocalReplica, LocalReplicas, OpenPartition};
use super::replica_settings::{apply_settings, flush_mode, log_config, retention};
use super::restored::{RestoredStarts, start_of};
use super::unassigned_files::{
    given_up, has_files_of, may_use_files, remove_unassigned, set_aside, set_given_up_aside,
};
use crate::cluster::controller_client::MetadataRecovery;
use crate::log_names;

/// Maximum time for which a starting broker waits until its replicas are open. Replicas that take longer continue to
/// open while the broker serves clients.
const START_OPENINGS_MAX: Duration = Duration::from_secs(120);
/// Time after which a restored replica that could not be created is tried again.
const RESTORE_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Reads the committed metadata and makes this broker's replicas match it.
#[derive(Debug)]
pub struct Reconciler {
    /// Shards that run the replicas. The reference is weak, so that the broker can stop them at any time.
    pub shards: Weak<Shards<PartitionMachine>>,
    pub data_dir: Arc<DataDir>,
    pub table: Published<MetadataTable>,
    pub replicas: LocalReplicas,
    pub directory: DirectoryId,
    /// Settings for the state machines of the internal topics.
    pub machine_rules: MachineRules,
    /// Reads the first state of restored replicas; `None` if this broker has no archive.
    pub restored_starts: Option<Arc<dyn RestoredStarts>>,
    /// Metadata offset up to which the local replicas have been reconciled. `None` before the first reconciliation.
    done: Option<Offset>,
    holds: GivenHolds,
    kept: KeptReplicas,
    /// Id of the last forced recovery of the metadata log that the reconciler has seen. When the id changes, all
    /// replicas are reconciled from scratch.
    recovery: i64,
    /// Tasks that open replicas. When a task ends, its replica is compared with the metadata again, because metadata
    /// changes cannot be applied while a replica is being opened.
    openings: JoinSet<(TopicPartition, LocalReplica)>,
    /// For each replica that is being opened, the handle of the task that opens it. The reconciler aborts the task if
    /// it removes the replica.
    opening: HashMap<TopicPartition, AbortHandle>,
    /// Tasks that close replicas which are no longer assigned to this broker. A new replica of the same partition is
    /// not opened until the old one is closed.
    clearings: JoinSet<()>,
    clearing: HashMap<TopicPartition, task::Id>,
    /// Pauses before restored replicas that could not be created are tried again.
    retries: JoinSet<TopicPartition>,
    /// The tasks that notify watchers when the leadership or health of a replica changes, and that clear the journal of
    /// removed replicas.
    _watch: JoinSet<()>,
    /// State needed to replace this broker's replica of the metadata log when the controller assigns a new one. `None`
    /// if the reconciler does not manage the metadata replica.
    replacement: Option<MetadataReplacement>,
    /// Whether the controller assigned a new metadata replica to this broker while the previous replica was still being
    /// opened. The replacement then waits until that opening has ended.
    replacement_pending: bool,
    recoveries: Option<mpsc::Receiver<MetadataRecovery>>,
}

/// Waits until the controller assigns a different replica of the metadata log to this broker. `wanted` is the channel
/// that announces the assigned replica id. Never returns if that channel is `None` or closed.
async fn metadata_replica_changed(wanted: &mut Option<watch::Receiver<ReplicaId>>) {
    if let Some(wanted) = wanted
        && wanted.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}

/// Waits for the next request to force-recover the metadata log from this broker's replica. Never returns if
/// `recoveries` is `None` or closed.
async fn next_recovery(recoveries: &mut Option<mpsc::Receiver<MetadataRecovery>>) -> MetadataRecovery {
    if let Some(recoveries) = recoveries
        && let Some(recovery) = recoveries.recv().await
    {
        return recovery;
    }
    std::future::pending().await
}

/// Replicas of one topic that the metadata assigns to this broker.
#[derive(Debug)]
struct AssignedTopic {
    topic: Arc<Topic>,
    /// Cluster-wide defaults for the settings that the topic does not override.
    inherited: Arc<TopicOverrides>,
    replicas: Vec<WantedReplica>,
}

impl Reconciler {
    pub fn new(
        shards: &Arc<Shards<PartitionMachine>>,
        data_dir: Arc<DataDir>,
        table: Published<MetadataTable>,
        replicas: LocalReplicas,
    ) -> Self {
        let directory = data_dir.id();
        let mut watch = JoinSet::new();
        watch.spawn(forward_changes(shards.changes(), replicas.clone()));
        watch.spawn(FormerReplicas::of(&data_dir).keep_clearing());
        Self {
            shards: Arc::downgrade(shards),
            data_dir,
            table,
            replicas,
            directory,
            machine_rules: MachineRules::default(),
            restored_starts: None,
            retries: JoinSet::new(),
            done: None,
            holds: GivenHolds::default(),
            kept: KeptReplicas::default(),
            recovery: 0,
            openings: JoinSet::new(),
            opening: HashMap::new(),
            clearings: JoinSet::new(),
            clearing: HashMap::new(),
            _watch: watch,
            replacement: None,
            replacement_pending: false,
            recoveries: None,
        }
    }

    /// Opens the replicas that the metadata assigns to this broker, and waits for them. This is the first
    /// reconciliation after the broker starts.
    ///
    /// Waits until every local replica has opened or failed, and every single-replica partition has elected its leader.
    /// The wait ends after [`START_OPENINGS_MAX`] at the latest, so that one faulty directory does not make all other
    /// partitions unavailable.
    pub async fn catch_up(&mut self) {
        let identity_file = self.replacement.as_ref().map(|replacement| Arc::clone(&replacement.identity_file));
        remove_unassigned(&self.table, &self.data_dir, identity_file).await;
        self.pass();
        let openings = async {
            while let Some(opened) = self.openings.join_next_with_id().await {
                self.on_opened(opened);
            }
        };
        if tokio::time::timeout(START_OPENINGS_MAX, openings).await.is_err() {
            tracing::error!(
                left = self.openings.len(),
                "replicas are still being opened: the broker starts without them"
            );
        }
    }

    /// Applies changes of the metadata until the task is aborted.
    #[inline(never)]
    pub fn run(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut changes = self.table.changes();
            let mut wanted = self.replacement.as_ref().map(|replacement| replacement.wanted.clone());
            let mut recoveries = self.recoveries.take();
            // Handles changes from before this task subscribed to them.
            self.pass();
            self.replace_metadata_replica();
            loop {
                tokio::select! {
                    changed = changes.changed() => match changed {
                        Ok(()) => self.pass(),
                        Err(_) => return,
                    },
                    Some(opened) = self.openings.join_next_with_id() => self.on_opened(opened),
                    Some(cleared) = self.clearings.join_next_with_id() => self.on_cleared(cleared),
                    Some(Ok(tp)) = self.retries.join_next() => self.reconcile_partition(tp),
                    () = metadata_replica_changed(&mut wanted) => self.replace_metadata_replica(),
                    recovery = next_recovery(&mut recoveries) => self.recover(recovery),
                }
            }
        })
    }

    /// Opens, reconfigures and removes local replicas to match the metadata changes since the last call.
    fn pass(&mut self) {
        let Differences { applied, recovery, queues, wanted, gone, removal } = self.compare();
        let Some(shards) = self.shards.upgrade() else { return };
        shards.set_feature_level(self.table.with(MetadataTable::feature_level).unsigned_abs());
        self.replicas.set_restoring(self.table.with(|table| table.archive().is_restoring()));
        for wanted in &wanted {
            log_names::learn(wanted.topic.id, &wanted.topic.name);
        }
        for tp in gone {
            self.remove(&shards, tp, removal);
        }
        for (tp, replica) in self.table.with(|table| self.kept.take_needless(table, self.directory)) {
            self.remove_kept(&shards, tp, replica, removal);
        }
        for wanted in wanted {
            self.reconcile_topic(&shards, &wanted);
        }
        (self.done, self.recovery, self.holds.queues) = (Some(applied), recovery, queues);
    }

    /// Handles the end of a task that closed a replica. If the metadata has meanwhile assigned a new replica of the
    /// same partition to this broker, reconciles that replica.
    fn on_cleared(&mut self, cleared: Result<(task::Id, ()), JoinError>) {
        let ended = cleared.map_or_else(|error| error.id(), |(id, ())| id);
        let Some(tp) = self.clearing.iter().find(|(_, clearing)| **clearing == ended).map(|(tp, _)| *tp) else {
            return;
        };
        self.clearing.remove(&tp);
        self.reconcile_partition(tp);
    }

    fn reconcile_partition(&mut self, tp: TopicPartition) {
        let Some(shards) = self.shards.upgrade() else { return };
        if let Some(wanted) = self.wanted_of(tp) {
            self.reconcile_topic(&shards, &wanted);
        }
    }

    /// Returns the topic of `tp`, with only the replica of `tp` that the metadata assigns to this broker. Returns
    /// `None` if no such replica is assigned.
    fn wanted_of(&self, tp: TopicPartition) -> Option<AssignedTopic> {
        self.table.with(|table| {
            let topic = table.topic(tp.topic)?;
            let replicas = vec![WantedReplica::in_directory(tp, table.partition(tp)?, self.directory)?];
            Some(AssignedTopic { topic: Arc::clone(topic), inherited: table.inherited(topic), replicas })
        })
    }

    /// Handles the end of a task that opened a replica, and makes the replica match the current metadata.
    fn on_opened(&mut self, opened: Result<(task::Id, (TopicPartition, LocalReplica)), JoinError>) {
        // An aborted task belongs to a replica that was removed.
        let Ok((opening, (tp, slot))) = opened else { return };
        // The task ended before its replica was removed. The replica that it opened has been closed since.
        if self.opening.get(&tp).is_none_or(|current| current.id() != opening) {
            return;
        }
        self.opening.remove(&tp);
        let is_open = matches!(slot, LocalReplica::Open(_));
        self.replicas.set(tp, slot);
        if !is_open {
            let is_prepared_first = |entry: &PartitionEntry| entry.restored().is_some() || entry.emptied().is_some();
            if self.table.with(|table| table.partition(tp).is_some_and(is_prepared_first)) {
                self.retries.spawn(async move {
                    tokio::time::sleep(RESTORE_AGAIN_AFTER).await;
                    tp
                });
            }
            return;
        }
        if tp == METADATA_PARTITION {
            // The controller may have assigned another metadata replica meanwhile. `recover` clears this flag, because
            // an assignment from before a recovery must not replace the recovered replica.
            if std::mem::take(&mut self.replacement_pending) {
                self.replace_metadata_replica();
            }
            return;
        }
        let Some(shards) = self.shards.upgrade() else { return };
        if self.table.with(MetadataTable::recovery) != self.recovery {
            // The recovered metadata may have lost this topic. The next call of `pass` compares everything.
            return;
        }
        match self.wanted_of(tp) {
            Some(wanted) => self.reconcile_topic(&shards, &wanted),
            // The topic or this replica was removed from the metadata while the replica was being opened.
            None => self.remove(&shards, tp, Removal::Deleted),
        }
    }

    /// Puts this broker's metadata replica, which was opened earlier during startup, under the reconciler's control.
    /// The reconciler replaces the replica when the controller assigns a new one.
    pub fn adopt(
        &mut self,
        partition: &Arc<OpenPartition>,
        replacement: MetadataReplacement,
        recoveries: mpsc::Receiver<MetadataRecovery>,
    ) {
        self.replicas.set(partition.tp, LocalReplica::Open(Arc::clone(partition)));
        self.replacement = Some(replacement);
        self.recoveries = Some(recoveries);
    }

    /// Force-recovers the metadata log by reopening this broker's replica as the only voter. An operator requests this
    /// after a majority of the voters is lost for good.
    fn recover(&mut self, recovery: MetadataRecovery) {
        let Some(replacement) = &self.replacement else { return };
        let Some(LocalReplica::Open(earlier)) = self.replicas.get(METADATA_PARTITION) else { return };
        let from = earlier.replica_id;
        tracing::error!(%from, to = %recovery.survives_as, "recovering the metadata from this broker's replica alone");
        let start = Start::recovered(from, &earlier.replica.status());
        let peers: Peers = Arc::from([(recovery.survives_as, replacement.control.me)]);
        let (replacement, shards) = (replacement.clone(), self.shards.clone());
        // Any other replacement is aborted, because it would close the recovered replica.
        self.replacement_pending = false;
        if let Some(earlier) = self.opening.remove(&METADATA_PARTITION) {
            earlier.abort();
        }
        let opening = self.openings.spawn(async move {
            let slot = replacement.take(recovery.survives_as, earlier, start, peers, shards).await;
            let is_done =
                matches!(&slot.1, LocalReplica::Open(partition) if partition.replica_id == recovery.survives_as);
            // If opening the replica failed, `recovery.done` is dropped. The request that waits for it then returns an
            // error.
            if is_done && recovery.done.send(()).is_err() {
                tracing::debug!("the caller no longer waits for the metadata recovery");
            }
            slot
        });
        self.opening.insert(METADATA_PARTITION, opening);
    }

    /// Replaces this broker's replica of the metadata if the controller has assigned a different one. The controller
    /// does so after the old replica was lost or removed from its Raft group.
    fn replace_metadata_replica(&mut self) {
        let Some(replacement) = &self.replacement else { return };
        if self.opening.contains_key(&METADATA_PARTITION) {
            // Checked again when the running task ends. Two tasks at once would close each other's replica.
            self.replacement_pending = true;
            return;
        }
        let next = *replacement.wanted.borrow();
        let Some(LocalReplica::Open(earlier)) = self.replicas.get(METADATA_PARTITION) else { return };
        if earlier.replica_id == next {
            return;
        }
        tracing::info!(from = %earlier.replica_id, to = %next, "replacing this broker's replica of the metadata");
        let peers: Peers =
            self.table.with(|table| metadata_places(table).map(|place| (place.replica, place.broker)).collect());
        let opening =
            self.openings.spawn(replacement.clone().take(next, earlier, Start::Learner, peers, self.shards.clone()));
        self.opening.insert(METADATA_PARTITION, opening);
    }

    /// Returns which replicas of `topic` the metadata assigns to this broker.
    fn wanted(&self, table: &MetadataTable, topic: &Arc<Topic>) -> AssignedTopic {
        let replicas = topic.entries();
        let replicas = replicas.filter_map(|(tp, entry)| WantedReplica::in_directory(tp, entry, self.directory));
        AssignedTopic { topic: Arc::clone(topic), inherited: table.inherited(topic), replicas: replicas.collect() }
    }

    /// Compares the cluster metadata with the replicas on this broker. For each topic that changed since the last
    /// reconciliation, returns the replicas assigned to this broker. Also returns the local replicas that are no longer
    /// assigned to this broker.
    fn compare(&self) -> Differences {
        self.table.with(|table| {
            self.update_metadata_peers(table);
            let recovery = table.recovery();
            // After a recovery of the metadata, `done` is an offset in a discarded history.
            let done = self.done.filter(|_| self.recovery == recovery);
            let since = done.unwrap_or(Offset::new(-1));
            let mut changed: Vec<&Arc<Topic>> = match done {
                None => table.topics().collect(),
                Some(done) => table.changed_since(done).collect(),
            };
            let queues = Arc::clone(table.queue_table());
            let mut held = self.holds.changed_topics(table);
            for topic in &changed {
                held.remove(&topic.id);
            }
            changed.extend(held.into_iter().filter_map(|id| table.topic(id)));
            // This broker's replica of the metadata is not managed here, because it was opened before any metadata
            // existed.
            let changed: Vec<AssignedTopic> = changed
                .into_iter()
                .filter(|topic| topic.id != METADATA_TOPIC_ID)
                .map(|topic| self.wanted(table, topic))
                .collect();
            if self.done.is_some() && done.is_none() {
                let gone = self.unknown_to(table);
                return Differences {
                    applied: table.applied(),
                    recovery,
                    queues,
                    wanted: changed,
                    gone,
                    removal: Removal::Unknown,
                };
            }
            let deleted: Option<HashSet<TopicId>> =
                table.deleted_since(since).map(|topics| topics.into_iter().collect());
            let is_deleted = |topic: TopicId| match &deleted {
                Some(deleted) => deleted.contains(&topic),
                // More topics were deleted than the table remembers, so each one must be looked up.
                None => table.topic(topic).is_none(),
            };
            let looked_at: HashSet<TopicId> = changed.iter().map(|wanted| wanted.topic.id).collect();
            let has_no_place = |tp: TopicPartition| {
                let is_here = |entry: &PartitionEntry| entry.places().any(|place| place.directory == self.directory);
                looked_at.contains(&tp.topic) && !table.partition(tp).is_some_and(is_here)
            };
            // Only a deletion needs a look at all replicas, because the table no longer has the topic's partitions.
            let mut gone: Vec<TopicPartition> = if deleted.as_ref().is_some_and(HashSet::is_empty) {
                let partitions = changed.iter().flat_map(|wanted| wanted.topic.entries()).map(|(tp, _)| tp);
                partitions.filter(|tp| self.replicas.get(*tp).is_some()).collect()
            } else {
                self.replicas.partitions()
            };
            gone.retain(|tp| tp.topic != METADATA_TOPIC_ID && (is_deleted(tp.topic) || has_no_place(*tp)));
            Differences { applied: table.applied(), recovery, queues, wanted: changed, gone, removal: Removal::Deleted }
        })
    }

    /// Returns the partitions whose replica on this broker is unknown to the cluster metadata `table`. The metadata
    /// either omits such a replica or lists it under an outdated replica id. This can happen after a forced recovery of
    /// the metadata log.
    fn unknown_to(&self, table: &MetadataTable) -> Vec<TopicPartition> {
        let is_known = |tp: TopicPartition, slot: &LocalReplica| {
            let Some(entry) = table.partition(tp) else { return false };
            let Some(place) = entry.places().find(|place| place.directory == self.directory) else { return false };
            match slot {
                LocalReplica::Open(open) => may_use_files(entry, place.replica, open.replica_id),
                LocalReplica::Opening | LocalReplica::Failed(_) | LocalReplica::Refused(_) => true,
            }
        };
        let here = self.replicas.all().into_iter().filter(|(tp, _)| tp.topic != METADATA_TOPIC_ID);
        here.filter(|(tp, slot)| !is_known(*tp, slot)).map(|(tp, _)| tp).collect()
    }

    /// Updates the list of Raft peers and their brokers in this broker's replica of the metadata log. The list is taken
    /// from the cluster metadata `table`.
    fn update_metadata_peers(&self, table: &MetadataTable) {
        let Some(LocalReplica::Open(metadata)) = self.replicas.get(METADATA_PARTITION) else { return };
        let peers: Peers = metadata_places(table).map(|place| (place.replica, place.broker)).collect();
        if !peers.is_empty() {
            metadata.set_peers(&peers);
        }
    }

    fn reconcile_topic(&mut self, shards: &Arc<Shards<PartitionMachine>>, wanted: &AssignedTopic) {
        let topic = &wanted.topic;
        // All replicas of the topic share one copy of the settings.
        let config = TopicConfig::resolve(&wanted.inherited, &topic.overrides);
        let config = config.map(|own| Arc::new(topic.absence.iter().fold(own, |own, absence| absence.prolonged(own))));
        for wanted in &wanted.replicas {
            let tp = wanted.tp;
            if self.clearing.contains_key(&tp) {
                // The partition is compared again when the old replica has been removed.
                continue;
            }
            let config = match &config {
                Ok(config) => config,
                // The controller refuses invalid settings. So it runs a release that understands these settings
                // differently.
                Err(error) => {
                    let error = Error::clone(error).with_topic(topic.name.as_str()).with_partition(tp.partition);
                    self.replicas.set(tp, LocalReplica::Refused(error.into()));
                    continue;
                }
            };
            match self.replicas.get(tp) {
                // A topic that has come back under another name is opened again.
                Some(LocalReplica::Open(partition))
                    if partition.replica_id == wanted.replica && *partition.topic == *topic.name =>
                {
                    partition.set_peers(&wanted.peers);
                    let (holds, have_changed) = self.holds.give(&self.table, topic, tp);
                    if have_changed || partition.config() != *config {
                        apply_settings(&partition, config, holds);
                    }
                }
                Some(LocalReplica::Open(earlier)) => {
                    tracing::info!(%tp, from = %earlier.replica_id, to = %wanted.replica, "replacing the replica on this broker");
                    self.open(shards, topic, wanted, Arc::clone(config), Some(earlier));
                }
                // The replica is compared with the metadata again once it is open.
                Some(LocalReplica::Opening) => {}
                None | Some(LocalReplica::Failed(_) | LocalReplica::Refused(_)) => {
                    self.open(shards, topic, wanted, Arc::clone(config), None);
                }
            }
        }
    }

    /// Opens a replica in the background, after closing an earlier replica of the same partition.
    fn open(
        &mut self,
        shards: &Arc<Shards<PartitionMachine>>,
        topic: &Arc<Topic>,
        wanted: &WantedReplica,
        config: Arc<TopicConfig>,
        earlier: Option<Arc<OpenPartition>>,
    ) {
        let mut wanted = wanted.clone();
        if let Some((from, earlier)) = wanted.start.survivor().zip(earlier.as_ref()) {
            wanted.start = match earlier.replica.unreadable() {
                Some(_) => Start::Rebuilt { from },
                None => Start::recovered(from, &earlier.replica.status()),
            };
        }
        let WantedReplica { tp, replica: replica_id, peers, start, .. } = wanted.clone();
        self.replicas.set(tp, LocalReplica::Opening);
        // The cluster works without these topics. So they get no reserved disk space, and cannot fail `/readyz`.
        let is_vital = topic.internal && ![AUDIT_TOPIC, USAGE_TOPIC].contains(&topic.name.as_str());
        let spec = ReplicaSpec {
            tp,
            replica: replica_id,
            dir: self.data_dir.replica_dir(tp).into(),
            log: log_config(&config, self.holds.give(&self.table, topic, tp).0),
            flush: flush_mode(config.flush),
            retention: retention(&config),
            internal: is_vital,
            control_format: topic.control_format,
            max_message_bytes: config.max_message_bytes,
            peers: Arc::clone(&peers),
            start,
        };
        // The task holds only a weak reference while it waits, so that the broker can stop the shards.
        let shards = Arc::downgrade(shards);
        let topic = Arc::clone(topic);
        let rules = self.machine_rules.clone();
        // An earlier replica of the partition must be closed first, and its deletion must have ended. While the broker
        // starts, there is no earlier replica.
        let is_first = self.done.is_none();
        let given_up = given_up(&self.table, tp);
        let (data_dir, starts) = (Arc::clone(&self.data_dir), self.restored_starts.clone());
        let opening = self.openings.spawn(async move {
            if !is_first {
                // The earlier replica's files are kept until the new replica has data that replaces them.
                close(&shards, tp, false).await;
            }
            drop(earlier);
            if let Err(error) = set_given_up_aside(Arc::clone(&data_dir), tp, given_up).await {
                return (tp, LocalReplica::Failed(Box::new(error.with_topic(topic.name.as_str()))));
            }
            let (mut machine, view) = PartitionMachine::behind(topic.coordinated(), &rules);
            if topic.begins_copied(tp.partition) {
                machine.begin_as_mirror();
            }
            if topic.is_frozen {
                machine.begin_frozen();
            }
            machine.begin_returned(topic.returns);
            machine.begin_with_losses(topic.lost(tp.partition));
            let opened = match start_of(&wanted, data_dir, starts).await {
                Ok(start) => open_handle(&shards, ReplicaSpec { start, ..spec }, machine).await,
                // The reader of the archive has logged it, once for all partitions.
                Err(error) => {
                    let error = error.with_topic(topic.name.as_str()).with_partition(tp.partition);
                    return (tp, LocalReplica::Failed(Box::new(error)));
                }
            };
            let slot = match opened {
                Ok(replica) => {
                    let partition = OpenPartition::new((tp, replica_id), &topic.name, is_vital, replica, peers, config)
                        .viewed(view);
                    // The shard retries to open a failed replica. Until then, the replica reports its error.
                    if let Err(error) = settled(&partition.replica, partition.has_peers()).await {
                        tracing::error!(%tp, %error, "cannot open a replica");
                    }
                    LocalReplica::Open(Arc::new(partition))
                }
                Err(error) => {
                    tracing::error!(%tp, %error, "cannot open a replica");
                    LocalReplica::Failed(Box::new(error.with_topic(topic.name.as_str()).with_partition(tp.partition)))
                }
            };
            (tp, slot)
        });
        self.opening.insert(tp, opening);
    }

    fn remove(&mut self, shards: &Arc<Shards<PartitionMachine>>, tp: TopicPartition, removal: Removal) {
        let Some(slot) = self.replicas.remove(tp) else { return };
        self.holds.forget(tp);
        // A task that has not begun yet never opens the replica. A task that has begun is handled below.
        let opening = self.opening.remove(&tp);
        if let Some(opening) = &opening {
            opening.abort();
        }
        let (shards, data_dir) = (Arc::downgrade(shards), Arc::clone(&self.data_dir));
        // The shard deletes only the files of replicas that are open.
        let is_open = matches!(slot, LocalReplica::Open(_));
        let given_up = given_up(&self.table, tp);
        let is_kept = removal == Removal::Deleted && self.table.with(|table| self.kept.keep(table, tp, self.directory));
        let is_newer = matches!(&slot, LocalReplica::Open(open) if !given_up.contains(&open.replica_id));
        let may_delete = removal == Removal::Deleted && !is_kept && (given_up.is_empty() || is_newer);
        drop(slot);
        let clearing = self.clearings.spawn(async move {
            // An aborted task still finishes its current step, which may open the replica. So this waits for the task,
            // and then closes the replica.
            while opening.as_ref().is_some_and(|opening| !opening.is_finished()) {
                task::yield_now().await;
            }
            close(&shards, tp, may_delete).await;
            if is_kept || (may_delete && is_open) {
                return;
            }
            let clearing = task::spawn_blocking(move || match removal {
                Removal::Deleted if !has_files_of(&data_dir, tp, &given_up) => {
                    data_dir.remove_replica(tp).map_err(|error| error.to_string())
                }
                Removal::Deleted | Removal::Unknown => set_aside(&data_dir, tp).map_err(|error| error.to_string()),
            });
            if let Ok(Err(error)) = clearing.await {
                tracing::warn!(%tp, error, "cannot remove the folder of a removed replica; the next start tries again");
            }
        });
        self.clearing.insert(tp, clearing.id());
    }

    /// Removes the files of a deleted topic's replica, which is closed or being closed.
    fn remove_kept(
        &mut self,
        shards: &Arc<Shards<PartitionMachine>>,
        tp: TopicPartition,
        replica: ReplicaId,
        removal: Removal,
    ) {
        let (shards, data_dir) = (Arc::downgrade(shards), Arc::clone(&self.data_dir));
        let clearing = self.clearings.spawn(async move {
            close(&shards, tp, false).await;
            let removed = task::spawn_blocking(move || match removal {
                Removal::Deleted => data_dir.remove_replica(tp).map_err(|error| error.to_string()),
                Removal::Unknown => set_aside(&data_dir, tp).map_err(|error| error.to_string()),
            });
            match (removed.await, shards.upgrade()) {
                (Ok(Ok(())), Some(shards)) if removal == Removal::Deleted => shards.forget(tp, replica),
                (Ok(Err(error)), _) => {
                    tracing::warn!(%tp, error, "cannot remove the folder of a deleted topic; the next start tries again");
                }
                _ => {}
            }
        });
        self.clearing.insert(tp, clearing.id());
    }
}

/// Differences between the metadata and the replicas on this broker.
#[derive(Debug)]
struct Differences {
    applied: Offset,
    recovery: i64,
    queues: Arc<QueueTable>,
    wanted: Vec<AssignedTopic>,
    /// Replicas on this broker that are no longer assigned to it.
    gone: Vec<TopicPartition>,
    /// What to do with the files of the replicas that are no longer assigned to this broker: delete them, or move them
    /// to the folder `set-aside`.
    removal: Removal,
}

/// What happens to the files of a replica that is no longer assigned to this broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Removal {
    /// The files are deleted, because the topic was deleted or the replica was moved to another broker. Those of a topic
    /// that can come back stay until it is purged.
    Deleted,
    /// The files are moved to the folder `set-aside`. They are kept because the replica's assignment may have been lost
    /// in a forced recovery of the metadata log.
    Unknown,
}

/// Notifies the tasks that watch this broker's replicas whenever a replica's leadership or health changes. The cluster
/// metadata does not tell these tasks about such changes. Runs until aborted.
async fn forward_changes(mut changes: watch::Receiver<u64>, replicas: LocalReplicas) {
    while changes.changed().await.is_ok() {
        replicas.touch();
    }
}
