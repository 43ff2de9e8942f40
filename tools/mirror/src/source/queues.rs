//! Reads the lowest unfinished offsets and the settings of queues, which are Kafka's share groups.

use bytestring::ByteString;
use flowstone_kafka::messages::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResult, DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsResponseGroup,
};
use flowstone_kafka::{ApiKey, ErrorCode};
use flowstone_protocol::{Offset, PartitionId};

use super::answers::{ErrorKind, Group, GroupOffset, Groups, Queue, Result, SourceError, UnreadGroups};
use super::groups::Read;
use super::link::Link;
use super::refusals::quoted;

/// Kafka's number for a group among the resources that have settings.
const GROUP_RESOURCE: i8 = 32;
/// Kafka's number for a setting that is set on the group itself.
const SET_ON_GROUP: i8 = 8;

impl Link {
    /// Adds the queues with these names to `groups`, or why they cannot be read.
    pub(super) async fn queues(&mut self, names: &[ByteString], groups: &mut Groups) -> Result<()> {
        if self.connection.version(ApiKey::DescribeShareGroupOffsets).is_err() {
            let error = self.connection.error(ErrorKind::Unsupported, "is too old to send the offsets of share groups");
            groups.unread.push(UnreadGroups { topics: Some(Vec::new()), error });
            return Ok(());
        }
        let group = |name: &ByteString| DescribeShareGroupOffsetsRequestGroup { group_id: name.clone(), topics: None };
        let request = DescribeShareGroupOffsetsRequest { groups: names.iter().map(group).collect() };
        let offsets = self.ready().await?.call(&request).await?.groups;
        let resource = |name: &ByteString| DescribeConfigsResource {
            resource_type: GROUP_RESOURCE,
            resource_name: name.clone(),
            configuration_keys: None,
        };
        let request = DescribeConfigsRequest { resources: names.iter().map(resource).collect(), ..Default::default() };
        let settings = self.ready().await?.call(&request).await?.results;
        for name in names {
            let offsets = offsets.iter().find(|group| group.group_id == *name);
            match self.queue(name, offsets.zip(settings.iter().find(|resource| resource.resource_name == *name))) {
                Ok(queue) => groups.read.push(queue),
                Err(unread) => groups.unread.push(unread),
            }
        }
        Ok(())
    }

    fn queue(
        &self,
        name: &str,
        answers: Option<(&DescribeShareGroupOffsetsResponseGroup, &DescribeConfigsResult)>,
    ) -> Read {
        let Some((group, settings)) = answers else {
            let error = self.connection.error(ErrorKind::Outdated, format!("left out queue `{}`", quoted(name)));
            return Err(UnreadGroups { topics: None, error });
        };
        let partitions =
            || group.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |partition| (topic, partition)));
        let codes = [(group.error_code, "Describe"), (settings.error_code, "DescribeConfigs")].into_iter();
        let mut codes = codes.chain(partitions().map(|(_, partition)| (partition.error_code, "Describe")));
        // The queue or a topic may have been deleted since the groups were listed.
        let harmless = [ErrorCode::NONE, ErrorCode::GROUP_ID_NOT_FOUND, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION];
        if let Some((code, permission)) = codes.find(|(code, _)| !harmless.contains(code)) {
            let error =
                SourceError::refused(self.address(), code, format!("describe queue `{}`", quoted(name)), permission);
            // A copier that was set up without queues lacks the permission. Its topics must keep their recovery point.
            let topics = match error.kind {
                ErrorKind::Denied => Some(Vec::new()),
                _ if group.topics.is_empty() => None,
                _ => Some(group.topics.iter().map(|topic| topic.topic_name.to_string()).collect()),
            };
            return Err(UnreadGroups { topics, error });
        }
        let known = partitions().filter(|(_, partition)| {
            partition.partition_index >= 0 && partition.start_offset >= 0 && partition.error_code == ErrorCode::NONE
        });
        let offsets = known.map(|(topic, partition)| GroupOffset {
            topic: topic.topic_name.to_string(),
            partition: PartitionId::new(partition.partition_index),
            offset: Offset::new(partition.start_offset),
            metadata: String::new(),
        });
        let own = settings.configs.iter().filter(|config| config.config_source == SET_ON_GROUP);
        let own = own.filter_map(|config| Some((config.name.to_string(), config.value.as_ref()?.to_string())));
        Ok(Group {
            name: name.to_owned(),
            offsets: offsets.collect(),
            queue: Some(Queue { settings: own.collect(), exact: None }),
        })
    }
}
