//! What the senders and the handlers of the administration's calls between brokers share.

use bytes::Bytes;
use flowstone_broker_node::node::Node;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{Error, ErrorCode, TopicId};

/// What to ask for. The fields are those of [`StatesRequest`](crate::broker_calls::StatesRequest).
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted {
    pub(super) jobs_max: u32,
    pub(super) with_lag: bool,
}

impl Wanted {
    /// Only the offsets and the workers.
    pub(super) const OFFSETS: Self = Self { jobs_max: 0, with_lag: false };
}

/// Returns the offset of this broker's last metadata record.
pub(super) fn applied(node: &Node) -> i64 {
    node.table.with(MetadataTable::applied).get()
}

/// Waits briefly for newer metadata, if the sender of a call has applied more than this broker.
pub(super) async fn catch_up(node: &Node, sender_applied: i64) {
    if applied(node) < sender_applied {
        node.control.caught_up_soon().await;
    }
}

pub(super) fn show_id(id: TopicId) -> Bytes {
    Bytes::copy_from_slice(&id.to_bytes())
}

pub(super) fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::InvalidRequest, text)
}

pub(super) fn no_leader() -> Error {
    Error::new(ErrorCode::NoLeader, "the partition has no leader at the moment; see `flowstone cluster health`")
}
