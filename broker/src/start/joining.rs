//! Finds the cluster of a starting broker, and registers the broker with it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_config::Config;
use flowstone_broker_net::peer::PeerNetwork;
use flowstone_broker_node::cluster::bootstrap::{BootstrapRecord, MetadataMember, ThisBroker, member_from_message};
use flowstone_broker_node::cluster::controller_client::ControllerClient;
use flowstone_broker_node::cluster::identity_file::ClusterIdentity;
use flowstone_broker_node::cluster::joined_cluster::JoinedCluster;
use flowstone_broker_node::cluster::{addresses, broker_sessions, doubt, join, migration, registration};
use flowstone_broker_node::readiness::Readiness;
use flowstone_coordination::metadata::upgrade::needs_migration;
use flowstone_protocol::peer::{HelloRequest, HelloResponse, Listener, RegisterRequest, RegisterResponse};
use flowstone_protocol::{BrokerId, DirectoryId, Error};
use flowstone_storage::DataDir;
use flowstone_storage::data_dir::Standing;
use futures::future::{BoxFuture, join_all};
use tokio::task::JoinHandle;

use super::error::StartError;

/// How long a starting broker waits for a seed (a broker that it contacts to find the cluster) before treating the seed
/// as unreachable.
pub(super) const HELLO_MAX: Duration = Duration::from_secs(2);
/// Pause between two questions to seeds that have not answered.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// How long a refused registration is retried, as a multiple of the session timeout. This gives the session of an
/// earlier process with the same broker id time to expire.
const REGISTRATION_SESSIONS: u32 = 3;

/// State of a starting broker while it joins its cluster. Its peer network is already running.
#[derive(Debug)]
pub(super) struct Joining {
    pub(super) config: Config,
    pub(super) me: ThisBroker,
    pub(super) client_address: String,
    /// Addresses that are advertised to Kafka clients.
    pub(super) kafka_listeners: Vec<Listener>,
    pub(super) readiness: Readiness,
    pub(super) joined: Arc<JoinedCluster>,
    pub(super) network: Arc<PeerNetwork>,
}

impl Joining {
    /// Returns the cluster identity that is stored in the data directory. If there is none, first finds or bootstraps
    /// the cluster, and stores its identity.
    pub(super) async fn find_cluster(
        &self,
        data_dir: DataDir,
        known: Option<ClusterIdentity>,
    ) -> Result<(Arc<DataDir>, ClusterIdentity), StartError> {
        let Self { me, joined, network, .. } = self;
        let refused = |reason: String| StartError::DataDir { path: self.config.node.data_dir.clone(), reason };
        let (data_dir, identity) = match known {
            Some(known) if data_dir.cluster().is_some() => {
                if self.config.has_other_seeds(&me.peer_address) {
                    let seeds = &self.config.cluster.seeds;
                    let mut before: Vec<String> = Vec::new();
                    // Last known addresses of the broker with this data directory. If this directory is a copy, the
                    // original broker may still run at one of them.
                    let itself = known.brokers.iter().chain(&known.bootstrap_record.voters);
                    let itself = itself.filter(|broker| broker.directory == me.directory && broker.broker == me.broker);
                    for earlier in itself.map(|broker| &broker.peer_address) {
                        let is_asked = seeds.contains(earlier) || before.contains(earlier);
                        if !earlier.is_empty() && *earlier != me.peer_address && !is_asked {
                            before.push(earlier.clone());
                        }
                    }
                    let checked = join::check(me, seeds, &before, self.hello()).await;
                    checked.map_err(StartError::Cluster)?;
                }
                check_owner(&known, me.broker, me.directory).map_err(StartError::Cluster)?;
                (Arc::new(data_dir), known)
            }
            // An earlier start was interrupted after it had saved the first of two parts of the identity.
            Some(known) => note(data_dir, known.bootstrap_record, me.broker).await.map_err(refused)?,
            None => {
                let seeds = &self.config.cluster.seeds;
                let bootstrap_record = join::find(me, seeds, &self.readiness, self.hello()).await;
                let bootstrap_record = bootstrap_record.map_err(StartError::Cluster)?;
                if needs_migration(bootstrap_record.feature_level) {
                    // The seeds may have started after this broker has first asked them.
                    let others: Vec<String> = seeds.iter().filter(|seed| **seed != me.peer_address).cloned().collect();
                    let checked = migration::check_others(None, &others, &self.readiness, self.hello()).await;
                    checked.map_err(StartError::Cluster)?;
                }
                // The cluster is known, so the broker no longer waits for it.
                self.readiness.release("cluster");
                joined.begin_persisting();
                note(data_dir, bootstrap_record, me.broker).await.map_err(refused)?
            }
        };
        // The addresses of registered brokers are newer than those in the bootstrap record, and replace them.
        let known = identity.bootstrap_record.voters.iter().chain(&identity.brokers);
        for member in known.filter(|member| member.broker != me.broker) {
            addresses::enter(network.book(), member);
        }
        network.set_cluster(identity.bootstrap_record.cluster);
        joined.publish_bootstrap_record(identity.bootstrap_record.clone());
        Ok((data_dir, identity))
    }

    /// Asks the seeds whether a data directory that knows no other broker is an older copy, and the cluster has others
    /// by now. Unless its `standing` speaks for the directory, waits until one says so or all have answered.
    pub(super) async fn has_cluster_grown(&self, standing: Standing) -> bool {
        let (hello, own) = (self.hello(), &self.me.peer_address);
        let mut silent: Vec<&String> = self.config.cluster.seeds.iter().filter(|seed| *seed != own).collect();
        if standing == Standing::New || !self.config.has_other_seeds(own) {
            return false;
        }
        loop {
            let answers = join_all(silent.iter().map(|&seed| hello(seed.clone()))).await;
            let mut known = answers.iter().flatten().filter_map(|it| it.answerer.as_ref()?.known_generation.as_ref());
            let is_known =
                known.any(|it| it.number > 0 && DirectoryId::from_slice(&it.directory_id) == Some(self.me.directory));
            let has_grown = is_known && self.network.book().generations().is_outdated();
            silent = silent.into_iter().zip(&answers).filter(|(_, it)| it.is_err()).map(|(seed, _)| seed).collect();
            let must_wait = !has_grown && matches!(standing, Standing::Unproven | Standing::Outdated { .. });
            let Some(seed) = silent.first().filter(|_| must_wait) else {
                self.readiness.release(doubt::CONCERN);
                return has_grown;
            };
            let reason = format!(
                "this data directory knows no other broker, and may be a copy from before the seed {seed} joined; start \
                 that broker, or remove it from cluster.seeds if it has never been in this cluster"
            );
            if !self.readiness.held().iter().any(|held| held.contains(&reason)) {
                tracing::info!("{reason}");
            }
            self.readiness.hold(doubt::CONCERN, reason);
            tokio::time::sleep(ASK_AGAIN_AFTER).await;
        }
    }

    /// Builds the request with which this broker registers with the controller.
    pub(super) fn registration(&self) -> RegisterRequest {
        RegisterRequest {
            caller: None,
            client_address: self.client_address.clone(),
            peer_address: self.me.peer_address.clone(),
            rack: self.config.node.rack.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            feature_level: self.me.feature_level,
            kafka_listeners: self.kafka_listeners.clone(),
        }
    }

    /// Registers this broker with the controller.
    ///
    /// `control` is the client for calls to the controller. It is `None` until the local metadata replica is open. If
    /// the client knows which broker is the controller, the request goes there first.
    pub(super) async fn register(
        &self,
        control: Option<&Arc<ControllerClient>>,
    ) -> Result<RegisterResponse, StartError> {
        let Self { me, joined, network, .. } = self;
        let request = self.registration();
        let looking = self.discover_addresses();
        let contacts = || {
            let controller = control.and_then(|control| control.controller());
            let known = network.book().all().into_iter().map(|(broker, _)| broker);
            // This broker is a candidate too, because it may become the controller.
            let itself = control.map(|control| control.me);
            let mut contacts: Vec<BrokerId> = controller.into_iter().chain(itself).chain(known).collect();
            let mut seen = HashSet::new();
            contacts.retain(|broker| seen.insert(*broker));
            contacts
        };
        let client = network.client();
        let register = |to: BrokerId, request: RegisterRequest| {
            let (client, joined, readiness) = (client.clone(), Arc::clone(joined), self.readiness.clone());
            async move {
                if to == joined.identity().broker {
                    return broker_sessions::register(&joined, joined.identity(), request).await;
                }
                let response = client.register(to, request, registration::ANSWER_MAX).await?;
                migration::check_registered(to, response, &readiness)
            }
        };
        let patience = self.config.limits.broker_session_timeout * REGISTRATION_SESSIONS;
        let response = registration::register(contacts, register, &request, patience, &self.readiness).await;
        drop(looking);
        let response = response.map_err(|error| StartError::Cluster(error.message))?;
        // The metadata is copied from these brokers. One of them may have a different data directory than this broker
        // knows. An initial voter that has not registered yet has no address here, and is still at its initial one.
        let registered = |other: &&MetadataMember| other.broker != me.broker && !other.peer_address.is_empty();
        for other in metadata_replicas(&response).iter().filter(registered) {
            addresses::enter(network.book(), other);
        }
        Ok(response)
    }

    /// Asks the seeds for the addresses of other brokers until the returned value is dropped. The addresses may have
    /// changed while this broker was down.
    pub(super) fn discover_addresses(&self) -> AbortOnDrop {
        AbortOnDrop(tokio::spawn(addresses::discover_addresses(
            self.config.cluster.seeds.clone(),
            self.me.peer_address.clone(),
            self.network.book().clone(),
            self.hello(),
            self.joined.identity(),
        )))
    }

    /// Returns a function that asks the broker at the given address for its identity, and compares the data directory
    /// with the generation that this broker knows of it.
    fn hello(&self) -> impl Fn(String) -> BoxFuture<'static, Result<HelloResponse, Error>> + use<> {
        let (client, book, directory) = (self.network.client(), self.network.book().clone(), self.me.directory);
        let request = HelloRequest {
            caller: None,
            is_probe: false,
            seeds: self.config.cluster.seeds.clone(),
            peer_address: self.me.peer_address.clone(),
            feature_level: self.me.feature_level,
        };
        move |address: String| {
            let (client, book, request) = (client.clone(), book.clone(), request.clone());
            Box::pin(async move {
                let answer = client.hello(&address, request, HELLO_MAX).await?;
                if let Some(answerer) = &answer.answerer
                    && let Some(known) = &answerer.known_generation
                {
                    book.generations().compare(directory, known, BrokerId::new(answerer.broker_id));
                }
                Ok(answer)
            })
        }
    }
}

/// Refuses a data directory that is known to be another broker's. The controller would refuse it too, but two voters
/// that have swapped their directories leave the cluster without one.
fn check_owner(known: &ClusterIdentity, me: BrokerId, directory: DirectoryId) -> Result<(), String> {
    let mut members = known.brokers.iter().chain(&known.bootstrap_record.voters);
    match members.find(|member| member.directory == directory).map(|member| member.broker) {
        Some(owner) if owner != me => Err(format!(
            "this data directory (id {directory}) belongs to broker {owner}; if brokers have swapped their directories \
             or volumes, swap them back, or start this one with node.id = {owner}; only a new broker starts with an \
             empty node.data_dir"
        )),
        _ => Ok(()),
    }
}

/// Handle of a task. The task is aborted when this is dropped.
#[derive(Debug)]
pub(super) struct AbortOnDrop(pub(super) JoinHandle<()>);

impl AbortOnDrop {
    /// Lets the task keep running: consumes this guard and returns a `JoinHandle`, which does not abort the task on
    /// drop.
    pub(super) fn keep(self) -> JoinHandle<()> {
        let mut kept = tokio::spawn(std::future::ready(()));
        let mut this = self;
        std::mem::swap(&mut kept, &mut this.0);
        kept
    }
}

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Returns the replicas of the metadata log that the controller lists in its response to a registration.
pub(super) fn metadata_replicas(response: &RegisterResponse) -> Vec<MetadataMember> {
    response.metadata_replicas.iter().filter_map(member_from_message).collect()
}

/// Durably saves this broker's cluster identity (which cluster it belongs to) in the data directory. The identity must
/// not be sent to other brokers until this function has returned.
async fn note(
    mut data_dir: DataDir,
    bootstrap_record: BootstrapRecord,
    broker: BrokerId,
) -> Result<(Arc<DataDir>, ClusterIdentity), String> {
    let noting = tokio::task::spawn_blocking(move || {
        if needs_migration(bootstrap_record.feature_level) {
            data_dir.set_migrated(true).map_err(|error| error.to_string())?;
        }
        let identity = ClusterIdentity::new(bootstrap_record, broker, &data_dir);
        identity.save(&data_dir)?;
        data_dir.set_cluster(identity.bootstrap_record.cluster).map_err(|error| error.to_string())?;
        Ok((Arc::new(data_dir), identity))
    });
    noting.await.map_err(|error| error.to_string())?
}
