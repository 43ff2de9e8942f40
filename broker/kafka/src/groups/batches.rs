//! Helpers for requests that name several topics.

use std::time::Duration;

use flowstone_broker_node::access::Operation;
use flowstone_broker_node::node::Node;
use flowstone_kafka::ErrorCode as Code;
use flowstone_protocol::TopicId;

use crate::call::Call;
use crate::topic_names::{TopicName, topic_id};

/// Maximum time to wait for this broker's cluster metadata to catch up when a request names an unknown topic.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);

/// Refreshes this broker's metadata if any of `topics` is unknown. Returns `false` if the refresh failed, in which case
/// a topic may exist although this broker does not know it.
pub(super) async fn learn_topics(node: &Node, topics: &[TopicName]) -> bool {
    topics.iter().all(|topic| topic_id(node, topic).is_ok())
        || matches!(
            tokio::time::timeout(node.control.prolonged(CATCH_UP_MAX), node.control.caught_up()).await,
            Ok(Ok(()))
        )
}

/// Returns the id of each topic, or a Kafka error code if the topic is unknown or the client may not perform
/// `operation` on it.
pub(super) fn topic_ids(call: &Call, operation: Operation, topics: &[TopicName]) -> Vec<Result<TopicId, Code>> {
    let id = |topic: &TopicName| {
        call.permitted_topic(operation, topic).map_err(|error| match call.topic_code(&error) {
            Code::UNKNOWN_TOPIC_OR_PARTITION if !topic.id.is_nil() => Code::UNKNOWN_TOPIC_ID,
            code => code,
        })
    };
    topics.iter().map(id).collect()
}
