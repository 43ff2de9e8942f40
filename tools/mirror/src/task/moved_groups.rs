//! Finds the groups that do not take the source's offsets, without changing anything.

use flowstone_client::mirror::Mirror;
use flowstone_client::{Client, ErrorCode};
use flowstone_protocol::{TopicId, pb};

/// Returns whether a group of the destination has members, or offsets in the mirror that it has committed itself.
///
/// # Errors
/// If the group cannot be described, or its offsets may not be copied.
pub async fn has_moved(client: &Client, mirror: &Mirror, group: &str) -> flowstone_client::Result<bool> {
    let described = match client.admin().describe_group(group).await {
        Err(error) if error.code() == ErrorCode::UnknownGroup => return Ok(false),
        described => described?,
    };
    let offsets = described.offsets.into_iter().filter_map(|offset| {
        let topic =
            mirror.topics.iter().find(|topic| topic.name == offset.topic && topic.origin.promoted_at_ms.is_none())?;
        let topic_id = topic.topic_id.parse::<TopicId>().ok()?.to_bytes().to_vec().into();
        Some(pb::CopiedOffset {
            topic_id,
            partition: offset.partition,
            offset: offset.offset,
            metadata: offset.metadata,
            active_after_ms: 0,
        })
    });
    let offsets: Vec<_> = offsets.collect();
    if !described.members.is_empty() || offsets.is_empty() {
        return Ok(!described.members.is_empty());
    }
    // The offsets that the group has, read at the earliest time, replace none. The answer counts the group's own.
    let groups = vec![pb::CopiedGroup { group: group.to_owned(), offsets }];
    let response = client.mirrors().copying().copy_offsets(pb::CopyOffsetsRequest { groups, read_at_ms: 1 }).await?;
    Ok(response.results.iter().any(|result| result.kept > 0))
}
