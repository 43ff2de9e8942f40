//! Translates the states and properties of consumer groups into the names that Kafka clients expect.

use bytestring::ByteString;
use flowstone_broker_node::groups::calls::describe::{GroupActivity, GroupKind};
use flowstone_broker_node::node::Node;
use flowstone_coordination::groups::assignment::Assignor;
use flowstone_kafka::messages::CONSUMER_PROTOCOL_TYPE;
use flowstone_protocol::{Error, ErrorCode};

/// Returns Kafka's name for the state of a group that uses the classic group protocol, such as `PreparingRebalance`.
pub(super) fn classic_state(activity: GroupActivity) -> &'static str {
    match activity {
        GroupActivity::Empty => "Empty",
        GroupActivity::Preparing => "PreparingRebalance",
        GroupActivity::Completing => "CompletingRebalance",
        GroupActivity::Stable => "Stable",
    }
}

/// Returns Kafka's name for the state of a consumer group that uses server-side assignment, such as `Reconciling`.
pub(super) fn consumer_state(activity: GroupActivity) -> &'static str {
    match activity {
        GroupActivity::Preparing => "Assigning",
        GroupActivity::Completing => "Reconciling",
        GroupActivity::Empty | GroupActivity::Stable => classic_state(activity),
    }
}

pub(super) fn protocol_type(kind: &GroupKind) -> &str {
    match kind {
        GroupKind::OffsetsOnly => "",
        GroupKind::Broker => CONSUMER_PROTOCOL_TYPE,
        GroupKind::Classic { protocol_type } => protocol_type,
    }
}

/// Returns Kafka's name for one of the broker's assignors.
pub(super) fn assignor(name: &str) -> &str {
    if matches!(Assignor::named(name), Some(Assignor::Sticky | Assignor::Cooperative)) { "uniform" } else { name }
}

/// Formats a member's host with a leading `/`, as Kafka does. The `/` is needed because some tools always strip the
/// first character.
pub(super) fn client_host(host: &str) -> ByteString {
    format!("/{host}").into()
}

/// Returns the message of an error about `group`. For an unknown group it has Kafka's words, which scripts look for.
/// `kind` is the type of group that the request describes.
pub(super) fn message(node: &Node, group: &str, kind: &str, error: Error) -> String {
    match error.code {
        ErrorCode::UnknownGroup if node.table.with(|table| table.queue(group).is_some()) => {
            format!("Group {group} is not a {kind} group.")
        }
        ErrorCode::UnknownGroup => format!("Group {group} not found."),
        _ => error.message,
    }
}

/// Converts a string to a nullable field of a Kafka response. An empty string becomes `None`.
pub(super) fn optional(text: &str) -> Option<ByteString> {
    (!text.is_empty()).then(|| text.into())
}
