//! Checks a client's permission a second time, on the broker to which another broker has forwarded the client's call.
//!
//! The forwarding broker has checked the permission already, but its metadata may be older than the controller's.

use flowstone_protocol::peer::ForwardRequest;
use flowstone_protocol::{BrokerId, Error, TopicId};

use super::broker_calls::{self as calls, BrokerCall};
use crate::access::{Caller, Operation, Resource};
use crate::node::Node;

/// Returns the original caller of a request that broker `from` has forwarded. The caller is the client named in the
/// request. If the request names no client, the caller is broker `from`.
///
/// # Errors
/// The client may not make this call, or its user is disabled.
pub(super) fn caller(node: &Node, from: BrokerId, message: &ForwardRequest) -> Result<Caller, Error> {
    let Some(client) = message.client.clone() else { return Ok(Caller::broker(from)) };
    node.access.refresh(&node.table);
    let caller = node.access.forwarded(client);
    caller.still_valid()?;
    check(node, &caller, message.clone())?;
    Ok(caller)
}

fn check(node: &Node, caller: &Caller, message: ForwardRequest) -> Result<(), Error> {
    use Operation::{Alter, AlterConfigs, Create, Delete, Describe, Read};

    let on_topic = |operation, name: &str| caller.check(operation, Resource::Topic(name));
    match message.method.as_str() {
        calls::CreateTopic::NAME => on_topic(Create, &calls::CreateTopic::from_message(message)?.0.name),
        calls::CreateAssignedTopic::NAME => {
            on_topic(Create, &calls::CreateAssignedTopic::from_message(message)?.0.name)
        }
        calls::AddTopicPartitions::NAME => on_topic(Alter, &calls::AddTopicPartitions::from_message(message)?.0.name),
        calls::DeleteTopic::NAME => on_topic(Delete, &calls::DeleteTopic::from_message(message)?.0.name),
        calls::PurgeTopic::NAME => on_topic(Delete, &calls::PurgeTopic::from_message(message)?.0.name),
        calls::UndeleteTopic::NAME => {
            let calls::UndeleteTopic(request) = calls::UndeleteTopic::from_message(message)?;
            on_topic(Read, &request.name)?;
            on_topic(Create, &request.new_name)
        }
        calls::TrimPartition::NAME => on_topic(Delete, &calls::TrimPartition::from_message(message)?.0.topic),
        calls::DeleteTopicById::NAME => {
            let id = TopicId::from_slice(&calls::DeleteTopicById::from_message(message)?.0.topic_id);
            let topic = node.table.with(|table| table.topic(id?).cloned());
            topic.map_or(Ok(()), |topic| on_topic(Delete, &topic.name))
        }
        calls::AlterTopic::NAME => {
            let calls::AlterTopic(request) = calls::AlterTopic::from_message(message)?;
            if request.partitions != 0 {
                on_topic(Alter, &request.name)?;
            }
            if request.set.is_empty() && request.unset.is_empty() {
                Ok(())
            } else {
                on_topic(AlterConfigs, &request.name)
            }
        }
        // The commands of these check the owner themselves.
        calls::AlterOwnAcls::NAME | calls::AlterOwnUsers::NAME => Ok(()),
        calls::ClusterHealth::NAME => caller.check(Describe, Resource::Cluster),
        calls::AlterClusterConfig::NAME | calls::AlterQuotas::NAME => caller.check(AlterConfigs, Resource::Cluster),
        // All other calls move partitions, or change brokers, users or ACLs.
        _ => caller.check(Alter, Resource::Cluster),
    }
}
