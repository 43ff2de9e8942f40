//! Asks the source what it has, through Kafka's port and with the rights that the copier happens to have.

use std::sync::mpsc;
use std::time::Duration;

use flowstone_basics::levels::gates;
use flowstone_client::{Admin, Client, ErrorCode};
use flowstone_inventory::Kind;
use flowstone_inventory::census::{COVERS_REGISTRY, UNNAMED};
use flowstone_protocol::lost::SETTING_PREFIX;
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
    /// Whether the last survey has had a census.
    pub(super) has_census: bool,
}

impl Survey {
    pub(super) fn new(file: &MirrorFile, timeout: Duration) -> Self {
        let source = Source::new(file.from.clone());
        Self { file: file.clone(), source, timeout, destination: None, is_denied: false, has_census: false }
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
        self.add_losses(listing, &mut found).await;
        let product = self.source.product(cluster).await?;
        self.has_census = matches!(product, Product::Flowstone(_));
        found.is_kafka = matches!(product, Product::Kafka);
        match self.has_census {
            true => self.add_census(cluster, &mut found).await,
            false => self.add_lists(cluster, &mut found).await?,
        }
        let may_have = found.things.has(Kind::Erasures.name()) || found.unknown.contains(&Kind::Erasures);
        found.cannot_erase = self.file.erasures && may_have && (!self.has_census || self.lacks_level(cluster).await);
        Ok(found)
    }

    /// Returns whether a cluster is known to lack the feature level for repeating erasures. One that cannot be asked
    /// is a problem of the copier.
    async fn lacks_level(&mut self, cluster: &Cluster) -> bool {
        let source = self.source.client(cluster, self.timeout).await.ok().flatten().map(|client| client.admin());
        for admin in [source, self.destination().await.ok()] {
            let Some(admin) = admin else { continue };
            let is_too_low = |level: Option<i32>| level.is_none_or(|level| !gates::ERASED_COPIES.is_open_at(level));
            if admin.feature_level().await.is_ok_and(is_too_low) {
                return true;
            }
        }
        false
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

    /// Adds the topics with lost ranges, if the destination cannot store those.
    async fn add_losses(&mut self, listing: &Listing, found: &mut Holdings) {
        let topics = listing.cluster.topics.iter().zip(&listing.settings);
        let damaged: Vec<_> = topics
            .filter(|(_, all)| all.iter().flatten().any(|setting| setting.name.starts_with(SETTING_PREFIX)))
            .collect();
        if damaged.is_empty() {
            return;
        }
        match async { self.destination().await?.feature_level().await }.await {
            Ok(Some(level)) if gates::LOST_RANGES.is_open_at(level) => {}
            Ok(_) => damaged.iter().for_each(|(topic, _)| found.things.insert(Kind::LostRanges.name(), &topic.name)),
            Err(_) => found.unknown.extend([Kind::LostRanges]),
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

    /// Adds what Kafka's own requests show of a source without a census.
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
                // A Flowstone cluster that keeps deleted topics, or that has spaces, has a census.
                Kind::DeletedTopics | Kind::Spaces => Some(false),
                // So has one that stores the use of its topics.
                Kind::Usage => Some(false),
                Kind::Schemas => has_registry.then_some(true),
                Kind::SchemaSettings | Kind::ClusterSettings => None,
                Kind::Users => link.password_users().await.ok().map(|users| !users.is_empty()),
                Kind::Acls if self.file.access.acls => continue,
                // An earlier Flowstone may still have ACLs on subjects.
                Kind::Acls => {
                    let acls = link.acls(false, true).await.ok().map(Option::unwrap_or_default);
                    acls.map(|acls| !acls.is_empty()).filter(|exists| *exists || found.is_kafka)
                }
                Kind::Quotas => link.quotas().await.ok().map(|(quotas, foreign)| {
                    foreign.iter().for_each(|entity| found.things.insert(kind.name(), entity));
                    !quotas.is_empty()
                }),
                Kind::Roles | Kind::Erasures | Kind::Pins | Kind::AuditLog => found.is_kafka.then_some(false),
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
