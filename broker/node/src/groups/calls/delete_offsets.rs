//! Deletes committed offsets of topics that a group no longer reads.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use flowstone_coordination::groups::commands::{GroupCommand, GroupReply};
use flowstone_kafka::messages::CONSUMER_PROTOCOL_TYPE;
use flowstone_protocol::{Error, ErrorCode, TopicPartition};

use super::describe::describe;
use super::offsets::check_partition;
use super::{coordinated, decided};
use crate::access::{Caller, Operation, Resource};
use crate::groups::classic_members::read_topics;
use crate::node::Node;

/// Deletes a group's committed offsets for the partitions `wanted`. Returns an error for each partition that was
/// refused, such as `GROUP_NOT_EMPTY` if a member still subscribes to the topic.
///
/// # Errors
/// `UNKNOWN_GROUP` if there is no such group; `GROUP_NOT_EMPTY` if it has members that are not consumers.
pub async fn delete_offsets(
    node: &Node,
    caller: &Caller,
    name: &str,
    wanted: BTreeSet<TopicPartition>,
) -> Result<HashMap<TopicPartition, Error>, Error> {
    let (name, partition) = coordinated(node, caller, Operation::Delete, name)?;
    caller.check_change(Operation::Delete, Resource::Group(&name), &"DeleteOffsets")?;
    let (group, _) = describe(node, caller, &name).await?;
    let in_use =
        || Error::new(ErrorCode::GroupNotEmpty, "members of the group may be using the offset: stop them first");
    let read = read_topics(node, &group);
    if read.is_none() && group.classic.as_ref().is_some_and(|it| it.protocol_type != CONSUMER_PROTOCOL_TYPE) {
        return Err(in_use());
    }
    // Consumers whose subscriptions cannot be decoded may read any topic.
    let is_read = |tp: TopicPartition| read.as_ref().is_none_or(|read| read.contains(&tp.topic));
    let (mut partitions, mut refused) = (Vec::new(), HashMap::new());
    for tp in wanted {
        match check_partition(node, caller, tp).err().or_else(|| is_read(tp).then(in_use)) {
            Some(error) => drop(refused.insert(tp, error)),
            None if group.offsets.contains_key(&tp) || group.is_pending(tp) => partitions.push(tp),
            None => {}
        }
    }
    if !partitions.is_empty() {
        let command = || GroupCommand::DeleteOffsets { group: Arc::clone(&name), partitions: partitions.clone() };
        while decided(node, &partition, command()).await? == GroupReply::More {}
    }
    Ok(refused)
}
