//! Lists Kafka's topics. Unlike the copier's list, this one has users' topics whose names begin with `__`.

use std::sync::Arc;

use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{MetadataRequest, MetadataRequestTopic};
use flowstone_mirror::source::{Broker, Cluster, Link, Partition, Source, Topic};
use flowstone_protocol::{LeaderEpoch, PartitionId, TopicId};

use crate::calls::Known;
use crate::side::reworded;

pub(super) struct Metadata {
    pub(super) cluster: Cluster,
    /// Why a wanted topic is missing.
    pub(super) unlisted: Option<String>,
    /// Why no broker may list some groups.
    pub(super) uncoordinated: Option<String>,
}

/// Returns the `wanted` topics among `names`, or among all, and the connection that has brought them.
pub(super) async fn read(
    source: &Source,
    names: Option<&[String]>,
    wanted: &dyn Fn(&str) -> bool,
) -> Known<(Metadata, Link)> {
    let mut cluster = source.cluster(&|_| false).await.map_err(reworded)?;
    let mut link = any_link(source, &cluster.brokers).await?;
    let answer = link.call(&request(names)).await.map_err(reworded)?;
    accepted(answer.error_code, "list the topics")?;

    let mut unlisted = None;
    let mut uncoordinated = None;
    for topic in answer.topics {
        let name: Arc<str> = topic.name.as_deref().unwrap_or_default().into();
        let id = TopicId::new(topic.topic_id.as_u128());
        let partitions = Vec::from_iter(topic.partitions.iter().map(|partition| Partition {
            topic: name.clone(),
            topic_id: id,
            index: PartitionId::new(partition.partition_index),
            leader: cluster.brokers.iter().find(|broker| broker.id.get() == partition.leader_id).cloned(),
            leader_epoch: LeaderEpoch::new(partition.leader_epoch),
        }));
        if &*name == "__consumer_offsets" && partitions.iter().any(|partition| partition.leader.is_none()) {
            uncoordinated = Some(format!("a partition of `{name}` has no leader, so groups may be missing"));
        }
        if !topic.is_internal && wanted(&name) {
            match accepted(topic.error_code, &format!("describe `{name}`")) {
                Ok(()) => cluster.topics.push(Topic { name, id, partitions }),
                Err(why) => unlisted = Some(why),
            }
        }
    }
    Ok((Metadata { cluster, unlisted, uncoordinated }, link))
}

/// Returns a partition with its present leader.
pub(crate) async fn partition_now(source: &Source, topic: &str, index: i32) -> Known<Partition> {
    let (metadata, _) = read(source, Some(&[topic.to_owned()]), &|_| true).await?;
    let mut partitions = metadata.cluster.topics.into_iter().flat_map(|topic| topic.partitions);
    let gone = || metadata.unlisted.unwrap_or_else(|| "the partition is gone".to_owned());
    partitions.find(|partition| partition.index.get() == index).ok_or_else(gone)
}

pub(super) fn request(names: Option<&[String]>) -> MetadataRequest {
    let topic = |name: &String| MetadataRequestTopic { name: Some(name.as_str().into()), ..Default::default() };
    let topics = names.map(|names| names.iter().map(topic).collect());
    MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() }
}

pub(super) async fn any_link(source: &Source, brokers: &[Broker]) -> Known<Link> {
    let mut failure = "no broker is known".to_owned();
    for broker in brokers {
        match source.connect(broker).await {
            Ok(link) => return Ok(link),
            Err(error) => failure = reworded(error),
        }
    }
    Err(failure)
}

/// Fails for any error code. `action` continues "refused to".
pub(super) fn accepted(code: ErrorCode, action: &str) -> Known<()> {
    if code == ErrorCode::NONE { Ok(()) } else { Err(format!("a broker refused to {action}: {code}")) }
}
