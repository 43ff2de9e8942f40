//! The calls between brokers about the use of topics, and their messages.

use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_usage::{Figures, Period, Question};
use prost::Message;

flowstone_broker_node::broker_calls! {
    malformed = malformed;
    /// Has the leader of `__usage` store a period.
    AppendPeriod(Period) -> (), Harmless, "usage.append";
    /// Asks the leader of `__usage` for the sums of the stored periods.
    AskStored(Question) -> Figures, Harmless, "usage.stored";
    /// Asks a broker for what it has not stored yet.
    AskRecent(Question) -> Recent, Harmless, "usage.recent";
    /// Asks a broker for its open connections.
    AskConnections(pb::ListConnectionsRequest) -> Connections, Harmless, "usage.connections";
}

fn malformed(call: &str, reason: String) -> Error {
    Error::new(ErrorCode::InvalidRequest, format!("another broker's message for `{call}` is malformed: {reason}"))
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Recent {
    #[prost(message, required, tag = "1")]
    pub(crate) figures: Figures,
    /// Only for `Detail::Clients`: the groups that this broker coordinates.
    #[prost(message, repeated, tag = "2")]
    pub(crate) groups: Vec<pb::TopicReaderGroup>,
    /// Only for `Detail::Users`.
    #[prost(message, repeated, tag = "3")]
    pub(crate) sizes: Vec<TopicSize>,
}

/// What a broker's replicas of one topic hold.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct TopicSize {
    #[prost(string, tag = "1")]
    pub(crate) topic: String,
    #[prost(uint64, tag = "2")]
    pub(crate) disk_bytes: u64,
    /// The number of each partition that has objects in the archive, and their size. All replicas name the same ones.
    #[prost(map = "int32, uint64", tag = "3")]
    pub(crate) archive_bytes: std::collections::HashMap<i32, u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Connections {
    #[prost(message, repeated, tag = "1")]
    pub(crate) connections: Vec<pb::ClientConnection>,
    /// Number of further connections, for which the answer has no room.
    #[prost(uint64, tag = "2")]
    pub(crate) left_out: u64,
}
