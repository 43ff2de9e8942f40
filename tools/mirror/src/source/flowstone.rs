//! Finds out whether the source is Flowstone, and connects to its client ports for what Kafka's protocol cannot carry.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use flowstone_client::internal::ServerAddress;
use flowstone_client::{Client, ErrorCode};
use flowstone_coordination::metadata::lineage::{Chain, Lineage};
use flowstone_inventory::census::{CHANGES, RESTORING, RUNS, SERVER};
use futures::future::BoxFuture;

use super::answers::{Broker, Cluster, ErrorKind, Result, SourceError};
use super::census::Census;
use super::client::Source;
use super::link::Link;
use super::login::Login;
use crate::releases::TOO_OLD;

/// The software of a source.
#[derive(Clone, Debug)]
pub(crate) enum Product {
    /// Flowstone, with the census of one broker.
    Flowstone(Census),
    /// Kafka, or a source that has shown nothing else.
    Kafka,
}

impl Source {
    /// Returns a client of a Flowstone source, with the login of `from`. It uses `from.server`, or else the addresses
    /// that the brokers advertise. Returns `None` if there are neither. `timeout` limits each call of the client.
    ///
    /// # Errors
    /// If the source is too old, or if the client ports cannot be used or belong to another cluster.
    #[inline(never)]
    pub fn client<'a>(&'a self, cluster: &'a Cluster, timeout: Duration) -> BoxFuture<'a, Result<Option<Client>>> {
        Box::pin(async move {
            let token = self.token_hash().await?;
            let known = self.state().client.clone();
            if let Some((client, _)) = known.filter(|(client, of)| *of == token && *client.cluster_id() == *cluster.id)
            {
                return Ok(Some(client));
            }
            let server = match (self.product(cluster).await, &self.settings.server) {
                (Err(error), _) if error.kind == ErrorKind::Unsupported => return Err(error),
                // A source without a controller gives no census, but its client ports may still answer.
                (_, Some(server)) => server.clone(),
                (product, None) => match product? {
                    Product::Flowstone(census) => {
                        Vec::from_iter(census.values(SERVER).filter(|address| is_port(address))).join(",")
                    }
                    Product::Kafka => return Ok(None),
                },
            };
            let builder = self.settings.client(&server).await?.client_id("flowstone-mirror").request_timeout(timeout);
            let client = builder.connect().await.map_err(|error| {
                let is_denied = matches!(error.code(), ErrorCode::Unauthenticated | ErrorCode::PermissionDenied);
                let kind = if is_denied { ErrorKind::Denied } else { ErrorKind::Unreachable };
                SourceError::new(kind, format!("cannot use the source's client ports: {error}"))
            })?;
            if *client.cluster_id() != *cluster.id {
                let what =
                    "is another cluster than the one at `from.kafka`; set `from.server` to that one's client ports";
                return Err(SourceError::at(ErrorKind::OtherCluster, &server, what));
            }
            self.state().client = Some((client.clone(), token));
            Ok(Some(client))
        })
    }

    /// Makes the next call of [`Self::client`] connect again, since the brokers may have other addresses by now.
    pub fn forget_client(&self) {
        self.state().client = None;
    }

    /// Finds out what the source is. Fails with [`ErrorKind::Unsupported`] if it is a Flowstone that is too old.
    pub(crate) async fn product(&self, cluster: &Cluster) -> Result<Product> {
        let known = self.state().is_flowstone.clone().filter(|(id, _)| *id == cluster.id).map(|(_, is)| is);
        if known == Some(false) {
            return Ok(Product::Kafka);
        }
        let mut link = self.borrow(&self.informant(), Some(&cluster.id)).await?;
        let product = self.product_at(&mut link, cluster, known).await;
        self.put_back(link);
        product
    }

    /// Returns the source's present lineage; `None` unless it is Flowstone.
    pub(crate) async fn lineage(&self, cluster: &Cluster) -> Result<Option<Lineage>> {
        let Product::Flowstone(census) = self.product(cluster).await? else { return Ok(None) };
        if census.has(RESTORING) {
            return Err(SourceError::new(ErrorKind::Outdated, "the source is being restored from a backup"));
        }
        let chain = |name| census.values(name).next().and_then(Chain::parse);
        Ok(chain(RUNS).zip(chain(CHANGES)).map(|(runs, changes)| Lineage { runs, changes }))
    }

    /// Returns the census of one broker of a Flowstone source; `None` if it gives none.
    pub(crate) async fn census(&self, broker: &Broker) -> Option<Census> {
        let mut link = self.borrow(&broker.address, Some(&broker.cluster)).await.ok()?;
        let census = link.census().await;
        self.put_back(link);
        census.ok()?
    }

    async fn product_at(&self, link: &mut Link, cluster: &Cluster, known: Option<bool>) -> Result<Product> {
        let is_flowstone = if known.is_some() { known } else { link.is_flowstone(&cluster.topics).await? };
        let census = if is_flowstone == Some(false) { None } else { link.census().await? };
        self.state().is_flowstone = is_flowstone.map(|is| (cluster.id.clone(), is));
        match census {
            Some(census) if census.has(RUNS) || census.has(RESTORING) => Ok(Product::Flowstone(census)),
            None if is_flowstone != Some(true) => Ok(Product::Kafka),
            _ => Err(SourceError::new(ErrorKind::Unsupported, format!("the source at {} {TOO_OLD}", link.address()))),
        }
    }

    /// Returns a number that changes with the login's token. A client keeps the token that it was built with.
    async fn token_hash(&self) -> Result<u64> {
        let mut hasher = DefaultHasher::new();
        if let Some(Login::Token(tokens, _)) = self.settings.login.as_deref() {
            tokens.current().await?.secret.expose().hash(&mut hasher);
        }
        Ok(hasher.finish())
    }
}

/// Returns whether `address` is `HOST:PORT`. A source must not lead the copier to a local socket.
fn is_port(address: &str) -> bool {
    ServerAddress::parse(address).is_ok_and(|address| address.socket_path().is_none())
}
