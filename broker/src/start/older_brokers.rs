//! Looks for brokers of older releases before anything is written to the data directory.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_net::peer::{PeerBook, PeerConfig, PeerIdentity, PeerNetwork};
use flowstone_broker_node::cluster::{identity_file, migration};
use flowstone_coordination::metadata::upgrade::needs_migration;
use flowstone_protocol::DirectoryId;
use flowstone_protocol::peer::HelloRequest;
use flowstone_storage::Disk;
use flowstone_storage::data_dir::Glance;
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use super::error::StartError;
use super::joining::HELLO_MAX;
use super::starting::Starting;

/// How long a broker with old data waits for the answer of one that has accepted the connection. It is long, because
/// a busy broker that is overlooked closes the way back for this data directory.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Pause after a connection could not be accepted.
const ACCEPT_AGAIN_AFTER: Duration = Duration::from_millis(100);

impl Starting {
    /// Checks that this broker can run beside the others, unless its data directory shows that. `listener` and
    /// `own_address` are those for other brokers. Returns whether the broker must wait for a migration.
    pub(super) async fn check_older_brokers(
        &self,
        disk: &Arc<dyn Disk>,
        listener: &TcpListener,
        own_address: &str,
    ) -> Result<bool, StartError> {
        let (config, disk, path) = (&self.config, Arc::clone(disk), self.config.node.data_dir.clone());
        let glance = tokio::task::spawn_blocking(move || Glance::at(&disk, &path)).await;
        let glance = glance.map_err(|error| StartError::System(error.to_string()))?;
        let outline = glance.identity.and_then(|encoded| identity_file::outline(&encoded, config.node.id));
        let may_be_old = outline.as_ref().is_some_and(|(formed_at, _)| needs_migration(*formed_at));
        let mut addresses = outline.map(|(_, addresses)| addresses).unwrap_or_default();
        addresses.extend(config.cluster.seeds.iter().cloned());
        addresses.retain(|address| !address.is_empty() && address != own_address);
        addresses.sort();
        addresses.dedup();
        if glance.has_served || addresses.is_empty() {
            return Ok(false);
        }
        // Without a cluster in this identity, the others note nothing about the caller.
        let identity = PeerIdentity {
            broker: config.node.id,
            directory: DirectoryId::new(rand::random()),
            incarnation: rand::random(),
            cluster: None,
        };
        let peers = PeerConfig::new(&config.limits).with_tls(config, self.admission.certificates());
        let network = PeerNetwork::start(peers, identity, PeerBook::new(), Handle::current());
        let request = HelloRequest { peer_address: own_address.to_owned(), is_probe: true, ..HelloRequest::default() };
        let deadline = if may_be_old { ANSWER_MAX } else { HELLO_MAX };
        let hello = move |address: String| {
            let (client, request) = (network.client(), request.clone());
            async move { client.hello(&address, request, deadline).await }
        };
        let is_served = tokio::select! {
            checked = migration::check_others(glance.cluster, &addresses, &self.readiness, hello) => {
                checked.map_err(StartError::Cluster)?
            }
            never = turn_away(listener) => match never {},
        };
        Ok(may_be_old && !is_served)
    }
}

/// Closes each new connection. Brokers that start together would otherwise wait for each other's answers.
async fn turn_away(listener: &TcpListener) -> Infallible {
    loop {
        if listener.accept().await.is_err() {
            tokio::time::sleep(ACCEPT_AGAIN_AFTER).await;
        }
    }
}
