//! Stores the offsets that a mirror's copier has read at its source, in a group that this broker coordinates.

use flowstone_coordination::groups::commands::{GroupCommand, GroupReply, NewOffset};
use flowstone_coordination::metadata::commands::copy_target;
use flowstone_protocol::{Error, Timestamp, TopicId, TopicPartition};

use super::offsets::{Refused, with_topics};
use super::{check_no_classic_members, check_no_queue, coordinated, decided, odd_answer};
use crate::access::{Caller, Operation};
use crate::node::Node;

/// Stores `offsets`, except for topics that are no mirror topics by this broker's metadata. Checks no permissions.
/// Returns the refused offsets, and the number of those that stay because the group has committed them itself.
/// `outdated` has topics, each with a time before which the group's own commits are replaced all the same.
///
/// # Errors
/// `GROUP_NOT_EMPTY` if the group has members; `NOT_COORDINATOR` if another broker coordinates the group.
pub async fn copy(
    node: &Node,
    group: &str,
    mut offsets: Vec<(TopicPartition, NewOffset)>,
    read_at: Timestamp,
    mut outdated: Vec<(TopicId, Timestamp)>,
) -> Result<(Refused, usize), Error> {
    let (group, partition) = coordinated(node, &Caller::broker(node.id), Operation::Read, group)?;
    let mut refused = Refused::new();
    node.table.with(|table| {
        offsets.retain(|(tp, _)| {
            copy_target(table, *tp).map_err(|error| refused.push((*tp, error.with_partition(tp.partition)))).is_ok()
        });
        // A live mirror has changed its writers only if it was an ordinary topic before.
        let topics =
            offsets.iter().filter_map(|(tp, _)| table.topic(tp.topic)).filter(|topic| topic.writers_version > 0);
        outdated.extend(topics.filter_map(|topic| Some((topic.id, topic.live_mirror()?.created_at))));
    });
    outdated.dedup();
    if offsets.is_empty() {
        return Ok((refused, 0));
    }
    check_no_queue(node, &partition, &group).await?;
    check_no_classic_members(node, &partition, &group)?;
    let reply = decided(node, &partition, GroupCommand::Copy { group, offsets, read_at, reversed: outdated }).await?;
    let GroupReply::Copied { refused: not_taken, kept } = reply else { return Err(odd_answer()) };
    refused.extend(with_topics(node, not_taken));
    Ok((refused, kept))
}
