//! Asks the source what it has, through Kafka's port and with the rights that the copier happens to have.

use std::sync::mpsc;
use std::time::Duration;

use flowstone_client::{Admin, Client, ErrorCode};
use flowstone_inventory::Kind;
use flowstone_inventory::census::{COVERS_REGISTRY, UNNAMED};
use futures::future::{join_all, select_ok};

use super::naming::Holdings;
use crate::file::MirrorFile;
use crate::requests::Listing;
use crate::source::{Census, Cluster, Product, Result, Source};

/// The topic in which Confluent's registry and Karapace keep their schemas by default.
const SCHEMAS_TOPIC: &str = "_schemas";

pub(super) struct Survey {
    file: MirrorFile,
    source: Source,
    timeout: Duration,
    destination: Option<Client>,
    /// Whether the destination has denied its settings. Each further request would go into its audit log.
    is_denied: bool,
}

impl Survey {
    pub(super) fn new(file: &MirrorFile, timeout: Duration) -> Self {
        let source = Source::new(file.from.clone());
        Self { file: file.clone(), source, timeout, destination: None, is_denied: false }
    }

    pub(super) async fn with_own_listing(&mut self) -> Result<Holdings> {
        let cluster = self.source.cluster(&|name| self.file.topics.matches(name)).await?;
        let settings = self.source.settings(&cluster, &Vec::from_iter(&cluster.topics)).await?;
        self.take(&Listing { cluster, settings, hidden: Vec::new(), lineage: Ok(None) }).await
    }

    /// Returns what the source has. `listing` has the wanted topics with their settings.
    pub(super) async fn take(&mut self, listing: &Listing) -> Result<Holdings> {
        let cluster = &listing.cluster;
        let mut found = Holdings::default();
        add_settings(listing, &mut found);
        self.add_names(cluster, &mut found).await?;
        found.is_kafka = matches!(self.source.product(cluster).await?, Product::Kafka);
        match found.is_kafka {
            true => self.add_lists(cluster, &mut found).await?,
            false => self.add_census(cluster, &mut found).await,
        }
        Ok(found)
    }

    /// Adds the topics and groups that the copier's user may describe. Reads none of them.
    async fn add_names(&self, cluster: &Cluster, found: &mut Holdings) -> Result<()> {
        let (seen, names) = mpsc::channel();
        let note = |kind: Kind, name: &str| {
            drop(seen.send((kind, name.to_owned())));
            false
        };
        self.source.cluster(&|name| note(Kind::Topics, name)).await?;
        let groups = self.source.readable_groups(cluster, &|name| note(Kind::GroupOffsets, name), false).await;
        found.unknown.extend(groups.unread.first().map(|_| Kind::GroupOffsets));
        for (kind, name) in names.try_iter() {
            // A group may have the empty name.
            if name != UNNAMED || !self.file.groups.matches(&name) {
                found.things.insert(kind.name(), &name);
            }
        }
        Ok(())
    }

    /// Asks every broker, since each knows only its own replicas and coordinators.
    async fn add_census(&mut self, cluster: &Cluster, found: &mut Holdings) {
        let asked: Vec<_> = cluster.brokers.iter().map(|broker| self.source.census(broker)).collect();
        let answers: Vec<Census> = join_all(asked).await.into_iter().flatten().collect();
        match answers.len() {
            0 => found.unknown.extend(Kind::ALL),
            count if count < cluster.brokers.len() => found.unknown.extend([Kind::GroupOffsets, Kind::Erasures]),
            _ => {}
        }
        answers.into_iter().for_each(|census| found.things.merge(census));
        if !found.things.has(COVERS_REGISTRY) {
            found.unknown.extend([Kind::Schemas, Kind::SchemaSettings]);
        }
        let kind = Kind::ClusterSettings.name();
        let has_named = found.things.values(kind).any(|setting| setting != UNNAMED);
        if has_named && !self.is_denied {
            match self.destination_settings().await {
                Ok(settings) => settings.iter().for_each(|setting| found.things.remove(kind, setting)),
                Err(error) => self.is_denied = error.code() == ErrorCode::PermissionDenied,
            }
        }
    }

    /// Returns the settings of the destination's cluster, as a census writes them.
    async fn destination_settings(&mut self) -> flowstone_client::Result<Vec<String>> {
        let settings = self.destination().await?.cluster_config().await?;
        Ok(settings.iter().map(|setting| format!("{}={}", setting.key, setting.value)).collect())
    }

    async fn destination(&mut self) -> flowstone_client::Result<Admin> {
        if let Some(client) = &self.destination {
            return Ok(client.admin());
        }
        let builder = self.file.to.client().client_id("flowstone-mirror").request_timeout(self.timeout);
        Ok(self.destination.insert(builder.connect().await?).admin())
    }

    /// Adds what Kafka's own requests show of a source that is not Flowstone.
    async fn add_lists(&self, cluster: &Cluster, found: &mut Holdings) -> Result<()> {
        let asked: Vec<_> =
            cluster.brokers.iter().take(3).map(|broker| Box::pin(self.source.connect(broker))).collect();
        let (mut link, _) = select_ok(asked).await?;
        let has_registry = found.things.values(Kind::Topics.name()).any(|topic| topic == SCHEMAS_TOPIC);
        for kind in Kind::ALL {
            let exists = match kind {
                // The listings have shown these.
                Kind::Topics | Kind::TopicSettings | Kind::Records | Kind::LostRanges => continue,
                Kind::GroupOffsets | Kind::Queues | Kind::QueueProgress => continue,
                // Only Flowstone has these.
                Kind::DeletedTopics | Kind::Spaces | Kind::Usage => continue,
                Kind::Roles | Kind::Erasures | Kind::Pins | Kind::AuditLog => continue,
                Kind::Schemas => has_registry.then_some(true),
                Kind::SchemaSettings | Kind::ClusterSettings => None,
                Kind::Users => link.password_users().await.ok().map(|users| !users.is_empty()),
                Kind::Acls if self.file.access.acls => continue,
                Kind::Acls => link.acls(false, true).await.ok().map(|acls| acls.is_some_and(|acls| !acls.is_empty())),
                Kind::Quotas => link.quotas().await.ok().map(|(quotas, foreign)| {
                    foreign.iter().for_each(|entity| found.things.insert(kind.name(), entity));
                    !quotas.is_empty()
                }),
            };
            match exists {
                Some(true) => found.things.insert(kind.name(), UNNAMED),
                Some(false) => {}
                None => found.unknown.extend([*kind]),
            }
        }
        Ok(())
    }
}

fn add_settings(listing: &Listing, found: &mut Holdings) {
    for (topic, settings) in listing.cluster.topics.iter().zip(&listing.settings) {
        found.unknown.extend(settings.is_err().then_some(Kind::TopicSettings));
        for setting in settings.iter().flatten().filter(|setting| setting.is_own) {
            found.settings.entry(setting.name.clone()).or_default().insert(topic.name.to_string());
        }
    }
}
