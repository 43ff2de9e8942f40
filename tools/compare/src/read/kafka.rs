//! Reads a cluster through Kafka's protocol.

mod access;
mod consumers;
mod metadata;

use flowstone_inventory::Kind;
use flowstone_mirror::source::{Bound, Link, Setting, Source, Topic};
use flowstone_protocol::pb::{self, ResourceType};
use flowstone_registry::Remote;

use self::metadata::Metadata;
pub(crate) use self::metadata::partition_now;
use super::{registry, spelling};
use crate::calls::Known;
use crate::facts::{Absent, Facts, Log, Value};
use crate::options::View;
use crate::report::counted;
use crate::side::reworded;

/// The answers that several kinds need.
pub(super) struct Reader<'a> {
    source: &'a Source,
    registry: Option<&'a Remote>,
    view: View<'a>,
    metadata: Metadata,
    is_flowstone: Known<bool>,
    /// The settings of each topic of `metadata`.
    settings: Vec<Known<Vec<Setting>>>,
    /// `None` if the cluster has no authorizer.
    acls: Known<Option<Vec<pb::Acl>>>,
    /// Why topics or groups may be missing.
    hidden_topics: Option<String>,
    hidden_groups: Option<String>,
}

impl<'a> Reader<'a> {
    pub(super) async fn open(source: &'a Source, registry: Option<&'a Remote>, view: View<'a>) -> Known<Self> {
        let (metadata, mut link) = metadata::read(source, None, &|name| view.topic(name).is_some()).await?;
        let topics = Vec::from_iter(&metadata.cluster.topics);
        let settings = source.settings(&metadata.cluster, &topics).await;
        let settings = settings.unwrap_or_else(|error| vec![Err(error); topics.len()]);
        let settings = settings.into_iter().map(|answer| answer.map_err(reworded)).collect();
        let acls = access::acls(&mut link).await;

        let names: Vec<&str> = topics.iter().filter_map(|topic| view.topic(&topic.name)).collect();
        let hidden_topics = if view.has_all_topics(&names) {
            None
        } else {
            metadata.unlisted.clone().or(access::sees_all(&mut link, &acls, ResourceType::Topic).await.err())
        };
        let hidden_groups = access::sees_all(&mut link, &acls, ResourceType::Group).await.err();
        let hidden_groups = hidden_groups.or(metadata.uncoordinated.clone()).or(hidden_topics.clone());
        let is_flowstone = source.is_flowstone(&metadata.cluster).await.map_err(reworded);
        Ok(Self { source, registry, view, metadata, is_flowstone, settings, acls, hidden_topics, hidden_groups })
    }

    pub(super) async fn read(&self, kind: Kind) -> Known<Facts> {
        let source = self.source;
        let brokers = &self.metadata.cluster.brokers;
        let view = self.view;
        let of_groups = || Facts::missing(self.hidden_groups.as_ref());
        match (kind, self.registry) {
            (Kind::Topics, _) => Ok(self.names()),
            (Kind::TopicSettings, _) => Ok(self.topic_settings()),
            (Kind::Records, _) => Ok(self.logs().await),
            (Kind::GroupOffsets, _) => Ok(consumers::offsets(source, brokers, view, of_groups()).await),
            (Kind::Queues, _) => Ok(consumers::queues(source, brokers, view, of_groups()).await),
            (Kind::QueueProgress, _) => {
                let mut facts = consumers::progress(source, brokers, view, of_groups()).await;
                consumers::mark_finished(&mut facts, &self.logs().await);
                Ok(facts)
            }
            (Kind::Schemas, Some(remote)) => registry::versions(remote, view).await,
            (Kind::SchemaSettings, Some(remote)) => registry::settings(remote, view).await,
            (Kind::Schemas | Kind::SchemaSettings, None) => self.of_kafka(Facts::absent(Absent::Registry)),
            (Kind::Users, _) => Ok(self.in_part(access::users(&mut self.link().await?).await?)),
            (Kind::Acls, _) => Ok(self.in_part(spelling::acls(self.acls.as_ref()?.as_deref().unwrap_or_default()))),
            (Kind::Quotas, _) => Ok(self.in_part(access::quotas(&mut self.link().await?).await?)),
            (Kind::Roles | Kind::Spaces | Kind::Pins, _) => {
                self.of_kafka(Facts::absent(Absent::Kind("Kafka has none")))
            }
            (Kind::ClusterSettings, _) => self.of_kafka(Facts::absent(Absent::Kind("Kafka has other settings"))),
            (Kind::Erasures | Kind::LostRanges, _) => self.of_kafka(Facts::default()),
            (Kind::AuditLog | Kind::Usage | Kind::DeletedTopics, _) => Err("it is not read".to_owned()),
        }
    }

    /// Returns `facts` that hold for any Kafka, unless this is the Kafka port of a Flowstone cluster.
    fn of_kafka<T>(&self, facts: T) -> Known<T> {
        match self.is_flowstone.clone()? {
            true => Err("Flowstone's Kafka port does not show all of this; name the client port".to_owned()),
            false => Ok(facts),
        }
    }

    /// Adds a gap if this is Flowstone, which has more of the kind than Kafka's protocol can name.
    fn in_part(&self, mut facts: Facts) -> Facts {
        facts.known(&[], self.of_kafka(()));
        facts
    }

    async fn link(&self) -> Known<Link> {
        metadata::any_link(self.source, &self.metadata.cluster.brokers).await
    }

    /// Returns each topic with the name that it has in A, and its settings.
    fn topics(&self) -> impl Iterator<Item = (&str, &Topic, &Known<Vec<Setting>>)> {
        let topics = self.metadata.cluster.topics.iter().zip(&self.settings);
        topics.filter_map(|(topic, settings)| Some((self.view.topic(&topic.name)?, topic, settings)))
    }

    fn names(&self) -> Facts {
        let mut facts = Facts::missing(self.hidden_topics.as_ref());
        for (name, topic, _) in self.topics() {
            facts.text(&[name], counted(topic.partitions.len() as u64, "partition"));
        }
        facts
    }

    fn topic_settings(&self) -> Facts {
        let mut facts = Facts::missing(self.hidden_topics.as_ref());
        for (name, _, settings) in self.topics() {
            facts.set(&[name], Value::Present);
            for setting in facts.known(&[name], settings.as_ref()).into_iter().flatten() {
                spelling::topic_setting(&mut facts, self.view, [name, &setting.name, &setting.value], !setting.is_own);
            }
        }
        facts
    }

    async fn logs(&self) -> Facts {
        let mut facts = Facts::missing(self.hidden_topics.as_ref());
        let partitions = Vec::from_iter(self.topics().flat_map(|(_, topic, _)| &topic.partitions));
        let starts = self.source.offsets(&partitions, Bound::Start).await;
        // In this order, a record that arrives in between does not look like an open transaction.
        let ends = self.source.offsets(&partitions, Bound::End).await;
        let stables = self.source.offsets(&partitions, Bound::Stable).await;
        let mut bounds = starts.into_iter().zip(ends).zip(stables);
        for (name, topic, settings) in self.topics() {
            let policy = settings.iter().flatten().find(|setting| setting.name == spelling::CLEANUP_POLICY);
            let is_compacted = policy.map(|policy| policy.value.contains("compact"));
            for (partition, ((start, end), stable)) in topic.partitions.iter().zip(&mut bounds) {
                let item = [name, &partition.index.to_string()];
                let read = start.and_then(|start| Ok((start.get(), end?.get(), stable?.get())));
                if let Some((start, end, stable)) = facts.known(&item, read.map_err(reworded)) {
                    facts.set(&item, Value::Log(Log { start, stable: stable.min(end).max(start), end, is_compacted }));
                }
            }
        }
        facts
    }
}
