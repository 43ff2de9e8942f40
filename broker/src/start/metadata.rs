//! Opens the metadata replica of a starting broker, and waits until it is up to date.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flowstone_basics::levels::OLDEST_SERVED;
use flowstone_broker_config::{Config, KEYS};
use flowstone_broker_node::cluster::bootstrap::MetadataMember;
use flowstone_broker_node::cluster::controller_client::{ControllerClient, MetadataRecovery};
use flowstone_broker_node::cluster::controller_state::ControllerState;
use flowstone_broker_node::cluster::identity_file::ClusterIdentity;
use flowstone_broker_node::cluster::recovery::survey_damaged;
use flowstone_broker_node::cluster::{controller_loop, heartbeat};
use flowstone_broker_node::partitions::calls::{close, open_handle, settled};
use flowstone_broker_node::partitions::metadata_replica::metadata_spec;
use flowstone_broker_node::partitions::open::{OpenPartition, Replica};
use flowstone_coordination::config::topic::{TopicConfig, TopicOverrides};
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::commands::MetadataRules;
use flowstone_coordination::metadata::table::{METADATA_PARTITION, METADATA_TOPIC, MetadataTable};
use flowstone_coordination::metadata::upgrade::needs_migration;
use flowstone_coordination::metadata::wanted_replica::Peers;
use flowstone_coordination::partition_machine::PartitionMachine;
use flowstone_protocol::peer::{BrokerHeartbeatRequest, RegisterResponse};
use flowstone_protocol::{BrokerId, ControlFormat, Error, ErrorCode, ReplicaId};
use flowstone_replication::{Health, Shards, Start};
use flowstone_storage::DataDir;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::error::StartError;
use super::joining::{AbortOnDrop, Joining, metadata_replicas};

/// Interval between requests that ask the controller to replace this broker's replica of the metadata log. A starting
/// broker sends these requests if that replica has lost data.
const TELL_EVERY: Duration = Duration::from_millis(200);
/// How long a starting broker waits without receiving new metadata before it registers with the controller again. The
/// wait doubles after each registration.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The metadata replica that a starting broker has opened.
pub(super) struct OpenMetadata {
    pub(super) replica_id: ReplicaId,
    pub(super) peers: Peers,
    pub(super) replica: Replica,
    pub(super) table: Published<MetadataTable>,
}

impl Joining {
    /// Opens this broker's replica of the metadata log, and registers the broker with the controller. Waits until the
    /// local metadata contains the new registration.
    ///
    /// Returns the open replica, the client for calls to the controller, and a task. The task does the controller's
    /// background work whenever this broker is the controller.
    pub(super) async fn enter(
        &self,
        shards: &Arc<Shards<PartitionMachine>>,
        data_dir: &Arc<DataDir>,
        identity: &mut ClusterIdentity,
        recover: mpsc::Sender<MetadataRecovery>,
        recoveries: &mut mpsc::Receiver<MetadataRecovery>,
    ) -> Result<(OpenMetadata, Arc<ControllerClient>, JoinHandle<()>), StartError> {
        let Self { me, joined, network, .. } = self;
        self.readiness.hold("metadata", "the cluster metadata is being opened");
        let shards = Arc::downgrade(shards);
        let mut registered = None;
        if identity.metadata_replica.is_none() {
            // The controller assigns a metadata replica to this data directory.
            registered = Some(self.register(None).await?);
        }
        loop {
            if let Some(response) = &registered {
                let id = ReplicaId::new(response.metadata_replica_id);
                if identity.metadata_replica != Some(id) {
                    (identity.metadata_replica, identity.recovered_from) = (Some(id), None);
                    self.save(data_dir, identity).await?;
                }
            }
            let others = registered.as_ref().map(metadata_replicas).unwrap_or_default();
            let mut opened = self.open_metadata(&shards, data_dir, identity, &others).await?;
            let state = ControllerState::new(self.config.limits.broker_session_timeout);
            let replica = (opened.replica_id, opened.replica.clone());
            let control =
                ControllerClient::new(me.broker, replica, opened.table.clone(), state, network, recover.clone());
            // Aborted at the end of this iteration if the replica must be opened again.
            let keeper = AbortOnDrop(tokio::spawn(controller_loop::run(Arc::clone(&control), me.incarnation)));
            joined.serve_metadata(&control);
            let response = loop {
                let entering = async {
                    let mut silence_max = SILENCE_MAX;
                    loop {
                        let response = match registered.take() {
                            Some(response) => response,
                            None => self.register(Some(&control)).await?,
                        };
                        let response = self.exchange(&opened, &control, response).await?;
                        if ReplicaId::new(response.metadata_replica_id) != opened.replica_id {
                            return Ok::<_, StartError>(response);
                        }
                        self.readiness.hold("metadata", "the cluster metadata is catching up");
                        // The controller may have outdated addresses of other brokers. So the seeds are asked for
                        // addresses too.
                        let _looking = self.discover_addresses();
                        if self.find_itself(&opened.table, &opened.replica, silence_max).await? {
                            return Ok(response);
                        }
                        if matches!(opened.replica.status().health, Health::Lost { .. }) {
                            // The leader's messages have shown that the replica is outdated or has diverged.
                            registered = Some(response);
                            continue;
                        }
                        // The controller has answered, but no new metadata arrives. Either the local replica was
                        // removed from its Raft group, or a recovery of the metadata lost the registration. Registering
                        // again returns the current assignment.
                        tracing::warn!(
                            "this broker has received no cluster metadata for a while: registering again; if this \
                             continues, run `flowstone cluster health` against another broker"
                        );
                        // The pause doubles, because each registration makes this broker count as alive for a while.
                        // That would be wrong if other brokers never reach it.
                        silence_max *= 2;
                    }
                };
                tokio::select! {
                    response = entering => break response?,
                    // The metadata has records that this release does not support, so waiting does not help.
                    error = opened.table.broken() => return Err(StartError::Metadata(error)),
                    // No broker can register while the metadata has no majority. An operator can then decide to
                    // continue with the data of this broker alone.
                    Some(recovery) = recoveries.recv() => {
                        self.recover_metadata(&shards, data_dir, identity, &mut opened, &control, recovery).await?;
                    }
                }
            };
            if ReplicaId::new(response.metadata_replica_id) != opened.replica_id {
                if opened.replica.status().is_ready() {
                    // This broker is the controller, so only itself could assign another replica. There is no other
                    // copy from which that replica could get its data.
                    return Err(StartError::Metadata(Error::new(
                        ErrorCode::Internal,
                        "this broker leads the metadata with a replica that the metadata does not list; restart the \
                         broker, and report this if it happens again",
                    )));
                }
                tracing::warn!(
                    "this broker's metadata replica was replaced while the broker was down: copying the metadata \
                     again; no action is needed"
                );
                drop((keeper, control, opened));
                joined.stop_metadata();
                // The old replica's files are kept until the new replica has data that replaces them.
                close(&shards, METADATA_PARTITION, false).await;
                registered = Some(response);
                continue;
            }
            let bootstrapped = opened.table.with(|table| table.bootstrap_record().map(|record| record.cluster));
            if bootstrapped != Some(identity.bootstrap_record.cluster) {
                return Err(StartError::DataDir {
                    path: self.config.node.data_dir.clone(),
                    reason: format!(
                        "it belongs to cluster {}, and its metadata to another ({bootstrapped:?}): files of two \
                         directories were mixed; restore one of them completely",
                        identity.bootstrap_record.cluster
                    ),
                });
            }
            return Ok((opened, control, keeper.keep()));
        }
    }

    async fn open_metadata(
        &self,
        shards: &Weak<Shards<PartitionMachine>>,
        data_dir: &Arc<DataDir>,
        identity: &ClusterIdentity,
        others: &[MetadataMember],
    ) -> Result<OpenMetadata, StartError> {
        let rules = MetadataRules {
            topics_max: self.config.limits.topics,
            partitions_per_topic_max: self.config.limits.partitions_per_topic,
            partitions_max: self.config.limits.partitions,
            batch_bytes_max: self.config.batch_bytes_max(),
            internal_partitions: self.config.cluster.internal_partitions,
            broker_keys: KEYS.iter().map(|key| key.name).collect(),
            control_format: control_format_of_new_topics(&self.config),
            topic_defaults: self.config.topic.clone(),
            upgrade_wait: self.config.upgrade.wait,
            undelete_window: self.config.undelete.window,
        };
        // A single broker makes its bootstrap record anew at each start, and guesses the level. So only a record with
        // several voters shows a level that the cluster has reached.
        let record = &identity.bootstrap_record;
        if let Some(shards) = shards.upgrade()
            && record.voters.len() > 1
        {
            shards.set_feature_level(record.feature_level.unsigned_abs().max(OLDEST_SERVED));
        }
        let (machine, table) = PartitionMachine::metadata(MetadataTable::new(rules).supporting(self.me.feature_level));
        let Some(replica_id) = identity.metadata_replica else {
            return Err(StartError::System("no replica of the metadata was assigned to this broker".to_owned()));
        };
        let initial_voters = &identity.bootstrap_record.voters;
        let start = if identity.is_initial_voter() {
            Start::FirstVoter { voters: initial_voters.iter().map(|voter| voter.replica).collect() }
        } else if let Some(from) = identity.recovered_from {
            Start::Recovered { from }
        } else {
            Start::Learner
        };
        // Collected by replica id, because an initial voter may have been replaced by another replica on the same
        // broker.
        let known = initial_voters.iter().chain(&identity.brokers).chain(others);
        let peers: BTreeMap<ReplicaId, BrokerId> = known.map(|known| (known.replica, known.broker)).collect();
        let peers: Peers = peers.into_iter().collect();
        let spec = metadata_spec(data_dir, replica_id, Arc::clone(&peers), start);
        let replica = open_handle(shards, spec, machine).await.map_err(StartError::Metadata)?;
        let has_peers = peers.iter().any(|(other, _)| *other != replica_id);
        match settled(&replica, has_peers).await {
            // The controller will assign a different replica to this broker.
            Err(_) if matches!(replica.status().health, Health::Lost { .. }) => {}
            // Only a running broker can be told to recover.
            Err(error)
                if error.code == ErrorCode::Quarantined
                    && survey_damaged(&replica, &table, self.me.broker).await.is_ok() =>
            {
                let advice = format!(
                    "the only replica of the cluster metadata is damaged; `flowstone partition recover \
                     {METADATA_TOPIC} 0 --from {}` continues with what is left, and shows that first",
                    self.me.broker
                );
                tracing::error!(%error, "this broker waits: {advice}");
                self.readiness.hold("metadata", advice);
            }
            settled => settled.map_err(StartError::Metadata)?,
        }
        Ok(OpenMetadata { replica_id, peers, replica, table })
    }

    /// Asks the controller to replace this broker's metadata replica if that replica may have lost acknowledged data.
    /// Repeats the request until a new replica is assigned.
    ///
    /// `response` is the controller's response to this broker's registration. Returns `response`, updated with the id
    /// of the replica to use.
    async fn exchange(
        &self,
        opened: &OpenMetadata,
        control: &Arc<ControllerClient>,
        mut response: RegisterResponse,
    ) -> Result<RegisterResponse, StartError> {
        let own = TopicConfig::resolve(&TopicOverrides::new(), &TopicOverrides::new()).map_err(StartError::Metadata)?;
        let key = (METADATA_PARTITION, opened.replica_id);
        let (replica, peers) = (opened.replica.clone(), Arc::clone(&opened.peers));
        let partition = OpenPartition::new(key, METADATA_TOPIC, true, replica, peers, own);
        while let Some(lost) = heartbeat::lost(&partition) {
            if response.metadata_replica_id != opened.replica_id.get() {
                break;
            }
            self.readiness.hold(
                "metadata",
                format!("this broker's metadata replica is lost; requesting a new one: {}", lost.reason),
            );
            let request = BrokerHeartbeatRequest { lost: vec![lost], ..BrokerHeartbeatRequest::default() };
            match heartbeat::tell(control, &self.joined, &request).await {
                // The metadata was recovered with data loss and no longer contains this broker's registration.
                Ok(answer) if answer.register_again => {
                    response = self.register(Some(control)).await?;
                }
                // The id is 0 if the controller has not applied our registration yet.
                Ok(answer) if answer.metadata_replica_id != 0 => {
                    response.metadata_replica_id = answer.metadata_replica_id;
                }
                Ok(_) => {}
                // The broker was decommissioned, or another process has registered under its id. The error of a new
                // registration says what to do.
                Err(error) if error.code == ErrorCode::InvalidRequest => {
                    response = self.register(Some(control)).await?;
                }
                Err(error) => tracing::debug!(%error, "cannot report the lost metadata replica to the controller"),
            }
            tokio::time::sleep(TELL_EVERY).await;
        }
        Ok(response)
    }

    /// Waits until the local metadata contains this process's registration. The metadata is then up to date. Returns
    /// `false` if no new metadata arrives for `silence_max`, or if the replica is lost.
    async fn find_itself(
        &self,
        table: &Published<MetadataTable>,
        replica: &Replica,
        silence_max: Duration,
    ) -> Result<bool, StartError> {
        let mut changes = table.changes();
        let me = &self.me;
        // A controller of an older release may have registered this process before the migration.
        let is_here = || {
            table.with(|table| {
                !needs_migration(table.feature_level())
                    && table.broker(me.broker).is_some_and(|broker| broker.incarnation == me.incarnation)
            })
        };
        let mut seen = replica.status();
        // Only new records count. The replica's status is no sign of new metadata, because a removed voter still
        // changes it by asking for votes.
        let mut heard = Instant::now();
        while !is_here() {
            if seen.health == Health::DiskFull {
                self.readiness.hold("metadata", "the disk has no space for the cluster metadata: free some");
            }
            match &seen.health {
                Health::Lost { .. } => return Ok(false),
                Health::Quarantined { message } => {
                    return Err(StartError::Metadata(Error::new(
                        ErrorCode::Quarantined,
                        format!(
                            "{message}; or start with an empty data directory: the cluster then copies this broker's \
                             replicas to it again"
                        ),
                    )));
                }
                Health::Ok | Health::DiskFull | Health::Failed { .. } => {}
            }
            tokio::select! {
                changed = changes.changed() => {
                    if changed.is_err() {
                        return Err(StartError::System("the metadata replica has stopped".to_owned()));
                    }
                    heard = Instant::now();
                }
                now = replica.changed(&seen) => seen = now,
                () = tokio::time::sleep_until((heard + silence_max).into()) => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Force-recovers the metadata log during startup: reopens the local replica under a new id, as the only voter.
    /// Does not wait for the replica to become leader.
    async fn recover_metadata(
        &self,
        shards: &Weak<Shards<PartitionMachine>>,
        data_dir: &Arc<DataDir>,
        identity: &mut ClusterIdentity,
        opened: &mut OpenMetadata,
        control: &Arc<ControllerClient>,
        recovery: MetadataRecovery,
    ) -> Result<(), StartError> {
        let MetadataRecovery { survives_as, done } = recovery;
        let from = opened.replica_id;
        let start = Start::recovered(from, &opened.replica.status());
        tracing::error!(%from, to = %survives_as, "recovering the metadata from this broker's replica alone");
        // The new id is persisted first, so that the next start continues an interrupted recovery.
        (identity.metadata_replica, identity.recovered_from) = (Some(survives_as), Some(from));
        self.save(data_dir, identity).await?;
        close(shards, METADATA_PARTITION, false).await;
        let peers: Peers = Arc::from([(survives_as, self.config.node.id)]);
        let spec = metadata_spec(data_dir, survives_as, Arc::clone(&peers), start);
        let machine = PartitionMachine::metadata_again(&opened.table);
        let replica = open_handle(shards, spec, machine).await.map_err(StartError::Metadata)?;
        control.set_metadata(survives_as, replica.clone());
        *opened = OpenMetadata { replica_id: survives_as, peers, replica, table: opened.table.clone() };
        if done.send(()).is_err() {
            tracing::debug!("the caller no longer waits for the metadata recovery");
        }
        Ok(())
    }

    async fn save(&self, data_dir: &Arc<DataDir>, identity: &ClusterIdentity) -> Result<(), StartError> {
        let (data_dir, identity) = (Arc::clone(data_dir), identity.clone());
        let saved = tokio::task::spawn_blocking(move || identity.save(&data_dir)).await;
        let saved = saved.map_err(|error| StartError::System(error.to_string()))?;
        saved.map_err(|reason| StartError::DataDir { path: self.config.node.data_dir.clone(), reason })
    }
}

/// Returns the `ControlFormat` for new topics, which says whether Raft's control batches take up offsets. The setting
/// `cluster.dense_offsets` selects the format. Its default depends on the broker:
///
/// - With a Kafka listener, control batches take up no offsets. Kafka's tools need offsets without gaps.
/// - Without a Kafka listener, control batches take up offsets.
fn control_format_of_new_topics(config: &Config) -> ControlFormat {
    if config.cluster.dense_offsets.unwrap_or(!config.kafka.listen.is_empty()) {
        ControlFormat::WithoutOffset
    } else {
        ControlFormat::WithOffset
    }
}
