//! Reads the source's brokers and topics, and the topics' settings.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use flowstone_client::internal::ServerAddress;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResult, MetadataRequest, MetadataRequestTopic,
    MetadataResponseBroker, MetadataResponseTopic,
};
use flowstone_protocol::{BrokerId, LeaderEpoch, PartitionId, TopicId, TopicName};

use super::answers::{Broker, Cluster, ErrorKind, Partition, Result, Setting, SourceError, Topic};
use super::link::Link;
use super::refusals::quoted;

/// Maximum number of topics in one request.
const TOPICS_AT_ONCE: usize = 500;
/// Kafka's number for a topic among the resources that have settings.
pub(super) const TOPIC_RESOURCE: i8 = 2;
/// Kafka's number for a setting that is set on the topic itself.
const SET_ON_TOPIC: i8 = 1;

/// The ids of topics by name, or the code with which a broker refused to describe them.
pub(super) type Ids = HashMap<String, std::result::Result<TopicId, ErrorCode>>;

impl Link {
    pub(super) async fn cluster(&mut self, wanted: &(dyn Fn(&str) -> bool + Sync)) -> Result<Cluster> {
        let all = MetadataRequest { topics: None, allow_auto_topic_creation: false, ..MetadataRequest::default() };
        let answer = self.ready().await?.call(&all).await?;
        if answer.error_code != ErrorCode::NONE {
            return Err(SourceError::refused(self.address(), answer.error_code, "list its topics", "Describe"));
        }
        // A broker that is starting knows neither brokers nor topics.
        if answer.brokers.is_empty() {
            return Err(self.connection.error(ErrorKind::Outdated, "knows no live broker yet"));
        }
        let brokers = answer.brokers.iter().map(|broker| Ok((broker.node_id, self.broker(broker)?)));
        let brokers = brokers.collect::<Result<BTreeMap<i32, Broker>>>()?;
        let mut topics = Vec::new();
        for topic in answer.topics {
            let name: Arc<str> = topic.name.as_deref().unwrap_or_default().into();
            let is_hidden = matches!(
                topic.error_code,
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::TOPIC_AUTHORIZATION_FAILED
            );
            if !is_hidden && !topic.is_internal && !name.starts_with("__") && wanted(&name) {
                topics.push(self.topic(name, topic, &brokers)?);
            }
        }
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        if let Some(pair) = topics.windows(2).find(|pair| pair[0].name == pair[1].name) {
            return Err(self.connection.error(ErrorKind::Damaged, format!("lists topic `{}` twice", pair[0].name)));
        }
        Ok(Cluster { id: self.cluster.clone(), brokers: brokers.into_values().collect(), topics })
    }

    fn broker(&self, broker: &MetadataResponseBroker) -> Result<Broker> {
        let MetadataResponseBroker { node_id, host, port, .. } = broker;
        let needs_brackets = host.contains(':') && !host.starts_with('[');
        let address = if needs_brackets { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        if ServerAddress::parse(&address).is_err() {
            let what = format!(
                "gives `{}` as the address of broker {node_id}; check that broker's `advertised.listeners`",
                quoted(&address)
            );
            return Err(self.connection.error(ErrorKind::Damaged, what));
        }
        Ok(Broker { id: BrokerId::new(*node_id), address: address.into(), cluster: self.cluster.clone() })
    }

    fn topic(
        &self,
        name: Arc<str>,
        mut topic: MetadataResponseTopic,
        brokers: &BTreeMap<i32, Broker>,
    ) -> Result<Topic> {
        let fail = |kind, what: &str| Err(self.connection.error(kind, format!("lists `{}` {what}", quoted(&name))));
        topic.partitions.sort_by_key(|partition| partition.partition_index);
        let is_complete = topic.partitions.iter().zip(0..).all(|(partition, index)| partition.partition_index == index);
        if TopicName::new(&*name).is_err() {
            return fail(ErrorKind::Damaged, "as a topic, which is not a valid name");
        }
        // Leaving the topic out would look as if it had been deleted.
        if topic.partitions.is_empty() || !is_complete {
            return fail(ErrorKind::Outdated, "without all its partitions");
        }
        if topic.topic_id.is_nil() {
            let what = "without a topic id; set its `inter.broker.protocol.version` to 2.8 or later";
            return fail(ErrorKind::Unsupported, what);
        }
        let id = TopicId::new(topic.topic_id.as_u128());
        let partitions = topic.partitions.iter().map(|partition| Partition {
            topic: name.clone(),
            topic_id: id,
            index: PartitionId::new(partition.partition_index),
            leader: brokers.get(&partition.leader_id).cloned(),
            leader_epoch: LeaderEpoch::new(partition.leader_epoch),
        });
        Ok(Topic { partitions: partitions.collect(), name, id })
    }

    /// Returns the ids that the broker now has for these names.
    ///
    /// Many requests name topics and not their ids. If a name still has its id after the answer, then the answer was
    /// about that topic, and not about a new one with the same name.
    pub(super) async fn ids(&mut self, names: BTreeSet<&str>) -> Result<Ids> {
        let mut ids = Ids::new();
        for names in Vec::from_iter(names).chunks(TOPICS_AT_ONCE) {
            let topic = |name: &&str| MetadataRequestTopic { name: Some((*name).into()), ..Default::default() };
            let topics = Some(names.iter().map(topic).collect());
            let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..MetadataRequest::default() };
            for topic in self.ready().await?.call(&request).await?.topics {
                let id = match topic.error_code {
                    ErrorCode::NONE => Ok(TopicId::new(topic.topic_id.as_u128())),
                    code => Err(code),
                };
                ids.insert(topic.name.unwrap_or_default().to_string(), id);
            }
        }
        Ok(ids)
    }

    /// Checks that the topic `name` has the id `id` in the result of [`Link::ids`].
    pub(super) fn confirm(&self, ids: &Ids, name: &str, id: TopicId) -> Result<()> {
        match ids.get(name) {
            Some(Ok(found)) if *found == id => Ok(()),
            Some(Err(code)) => Err(SourceError::refused(self.address(), *code, format!("describe `{name}`"), "Read")),
            _ => Err(self.connection.error(ErrorKind::TopicGone, format!("has another topic named `{name}` now"))),
        }
    }

    pub(super) async fn settings(&mut self, topics: &[&Topic]) -> Result<Vec<Result<Vec<Setting>>>> {
        let mut results = HashMap::new();
        for topics in topics.chunks(TOPICS_AT_ONCE) {
            let resources = topics.iter().map(|topic| DescribeConfigsResource {
                resource_type: TOPIC_RESOURCE,
                resource_name: (*topic.name).into(),
                configuration_keys: None,
            });
            let request = DescribeConfigsRequest { resources: resources.collect(), ..Default::default() };
            for result in self.ready().await?.call(&request).await?.results {
                results.insert(result.resource_name.to_string(), self.settings_in(&result));
            }
        }
        let names = topics.iter().map(|topic| &*topic.name).collect();
        let ids = self.ids(names).await?;
        let of_topic = |topic: &&Topic| {
            let missing = || self.connection.error(ErrorKind::Outdated, format!("left out `{}`", topic.name));
            let settings = results.remove(&*topic.name).ok_or_else(missing)??;
            self.confirm(&ids, &topic.name, topic.id).map(|()| settings)
        };
        Ok(topics.iter().map(of_topic).collect())
    }

    fn settings_in(&self, result: &DescribeConfigsResult) -> Result<Vec<Setting>> {
        if result.error_code != ErrorCode::NONE {
            let action = format!("describe the settings of `{}`", quoted(&result.resource_name));
            return Err(SourceError::refused(self.address(), result.error_code, action, "DescribeConfigs"));
        }
        let settings = result.configs.iter().filter(|config| !config.is_sensitive).filter_map(|config| {
            let value = config.value.as_ref()?.to_string();
            Some(Setting { name: config.name.to_string(), value, is_own: config.config_source == SET_ON_TOPIC })
        });
        Ok(settings.collect())
    }
}
