//! Creates the topics that clients ask for, if the broker is configured to do so.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use bytestring::ByteString;
use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::admin::creation::{Created, Layout, NewTopic, create_topic, wait_for_leaders};
use flowstone_broker_node::admin::mutations::{Excess, Mutation};
use flowstone_kafka::ErrorCode;
use flowstone_protocol::{ErrorCode as Refusal, TopicName as ValidName};
use futures::{StreamExt, stream};

use super::view::ClientView;
use crate::call::Call;
use crate::topic_names::TopicName;

/// Maximum number of topics that are created at the same time for one request.
const AT_ONCE: usize = 16;
/// Maximum time that a request waits for auto-created topics to get leaders. After that, the client has to retry.
const CREATE_MAX: Duration = Duration::from_secs(15);

/// Creates the topics that the client has named and that do not exist, with the default number of partitions and
/// replicas. Waits until their partitions have leaders.
///
/// Returns the names of the missing topics that the client has no permission to create. Returns `None` if no topic was
/// missing, or if auto-creation is turned off.
pub(super) async fn create_missing(
    call: &Call,
    view: &ClientView<'_>,
    named: &[TopicName],
) -> Option<HashSet<ByteString>> {
    let config = &call.node.config;
    if !config.kafka.auto_create_topics {
        return None;
    }
    let is_missing = |topic: &&TopicName| {
        topic.id.is_nil()
            && call.may_describe(&topic.name)
            && view.topic(topic).err() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
            && !ValidName::is_reserved(&topic.name)
    };
    let missing: Vec<&TopicName> = named.iter().filter(is_missing).take(config.limits.queries_per_request).collect();
    if missing.is_empty() {
        return None;
    }
    let may_create = |topic: &&TopicName| call.check_early(Operation::Create, Resource::Topic(&topic.name)).is_ok();
    let (missing, denied): (Vec<_>, Vec<_>) = missing.into_iter().partition(may_create);
    let creating = stream::iter(missing).for_each_concurrent(AT_ONCE, |topic| create(call, topic));
    if tokio::time::timeout(CREATE_MAX, creating).await.is_err() {
        tracing::debug!(client = %call.client_id, "topics that a client has asked for are not ready yet");
    }
    Some(denied.into_iter().map(|topic| topic.name.clone()).collect())
}

async fn create(call: &Call, topic: &TopicName) {
    let layout = Layout::Counted { partitions: 0, replicas: 0 };
    let new = NewTopic { name: topic.name.to_string(), layout, configs: BTreeMap::new(), validate_only: false };
    let mutation = Mutation::Create { name: &topic.name, partitions: 0 };
    let described = match mutation.charge(&call.node, &call.caller, Excess::Refused) {
        Ok(charge) => charge.settle(create_topic(&call.node, &call.caller, new).await),
        Err(error) => Err(error),
    };
    match described.and_then(|topic| Created::of(&topic)) {
        Ok(created) => {
            tracing::info!(topic = %topic.name, client = ?call.client_id, "created a topic for a Kafka client");
            wait_for_leaders(&call.node, vec![created], CREATE_MAX).await;
        }
        // Another client was faster.
        Err(error) if error.code == Refusal::TopicAlreadyExists => {}
        Err(error) => {
            tracing::info!(topic = %topic.name, client = ?call.client_id, %error, "cannot create a topic for a Kafka client");
        }
    }
}
