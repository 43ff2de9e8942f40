//! Reads the committed offsets of the groups that one broker coordinates.

use bytestring::ByteString;
use flowstone_kafka::messages::{ListGroupsRequest, OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchResponse};
use flowstone_kafka::{ApiKey, ErrorCode};
use flowstone_protocol::{Offset, PartitionId};

use super::answers::{ErrorKind, Group, GroupOffset, Groups, Result, SourceError, UnreadGroups};
use super::link::Link;
use super::refusals::quoted;

/// First version of `OffsetFetch` that asks for several groups.
const SEVERAL_GROUPS: i16 = 8;
/// Maximum number of groups in one request.
const GROUPS_AT_ONCE: usize = 100;

/// One partition in an answer of any version: topic, partition, offset, metadata and error code.
type Row<'a> = (&'a ByteString, i32, i64, &'a Option<ByteString>, ErrorCode);

/// One group's offsets, or why they are missing.
pub(super) type Read = std::result::Result<Group, UnreadGroups>;

impl Link {
    pub(super) async fn groups(&mut self, wanted: &(dyn Fn(&str) -> bool + Sync), stable: bool) -> Result<Groups> {
        let listed = self.ready().await?.call(&ListGroupsRequest::default()).await?;
        if listed.error_code != ErrorCode::NONE {
            return Err(SourceError::refused(self.address(), listed.error_code, "list its groups", "Describe"));
        }
        let listed = listed.groups.into_iter().filter(|group| wanted(&group.group_id));
        let (queues, others): (Vec<_>, Vec<_>) = listed.partition(|group| group.protocol_type == "share");
        let names: Vec<ByteString> = others.into_iter().map(|group| group.group_id).collect();
        let takes_several = self.connection.version(ApiKey::OffsetFetch)? >= SEVERAL_GROUPS;
        let mut groups = Groups::default();
        for names in names.chunks(if takes_several { GROUPS_AT_ONCE } else { 1 }) {
            let group = |name: &ByteString| OffsetFetchRequestGroup { group_id: name.clone(), ..Default::default() };
            // A version leaves out the fields that it does not have.
            let request = OffsetFetchRequest {
                group_id: names[0].clone(),
                topics: None,
                groups: names.iter().map(group).collect(),
                require_stable: stable,
            };
            let answer = self.ready().await?.call(&request).await?;
            for name in names {
                match if takes_several { self.one_of_several(name, &answer) } else { self.only(name, &answer) } {
                    Ok(group) => groups.read.extend(Some(group).filter(|group| !group.offsets.is_empty())),
                    Err(unread) => groups.unread.push(unread),
                }
            }
        }
        for queues in queues.chunks(GROUPS_AT_ONCE) {
            self.queues(&Vec::from_iter(queues.iter().map(|queue| queue.group_id.clone())), &mut groups).await?;
        }
        Ok(groups)
    }

    fn only(&self, name: &str, answer: &OffsetFetchResponse) -> Read {
        let rows = answer.topics.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions.map(|p| (&topic.name, p.partition_index, p.committed_offset, &p.metadata, p.error_code))
        });
        self.group(name, answer.error_code, rows.collect())
    }

    fn one_of_several(&self, name: &str, answer: &OffsetFetchResponse) -> Read {
        let Some(group) = answer.groups.iter().find(|group| *group.group_id == *name) else {
            let error = self.connection.error(ErrorKind::Outdated, format!("left out group `{}`", quoted(name)));
            return Err(UnreadGroups { topics: None, error });
        };
        let rows = group.topics.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions.map(|p| (&topic.name, p.partition_index, p.committed_offset, &p.metadata, p.error_code))
        });
        self.group(name, group.error_code, rows.collect())
    }

    fn group(&self, name: &str, code: ErrorCode, rows: Vec<Row<'_>>) -> Read {
        // The group or a topic may have been deleted since the groups were listed.
        let harmless = [ErrorCode::NONE, ErrorCode::GROUP_ID_NOT_FOUND, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION];
        let topics = harmless.contains(&code).then_some(&rows);
        if let Some(code) = rows.iter().map(|row| row.4).chain([code]).find(|code| !harmless.contains(code)) {
            let topics = topics.map(|rows| rows.iter().map(|row| row.0.to_string()).collect());
            if code == ErrorCode::UNSTABLE_OFFSET_COMMIT {
                let what = format!("has an open transaction with offsets of group `{}`; stop that group", quoted(name));
                return Err(UnreadGroups { topics, error: self.connection.error(ErrorKind::Outdated, what) });
            }
            let action = format!("send the offsets of group `{}`", quoted(name));
            return Err(UnreadGroups { topics, error: SourceError::refused(self.address(), code, action, "Describe") });
        }
        let committed = rows
            .into_iter()
            .filter(|(_, index, offset, _, code)| *index >= 0 && *offset >= 0 && *code == ErrorCode::NONE);
        let offsets = committed.map(|(topic, index, offset, metadata, _)| GroupOffset {
            topic: topic.to_string(),
            partition: PartitionId::new(index),
            offset: Offset::new(offset),
            metadata: metadata.as_deref().unwrap_or_default().to_owned(),
        });
        Ok(Group { name: name.to_owned(), offsets: offsets.collect(), queue: None })
    }
}
