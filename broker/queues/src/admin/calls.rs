//! The calls between brokers that the administration of queues makes, and their messages.

use std::time::Duration;

use bytes::Bytes;
use flowstone_broker_node::cluster::feature_calls::call;
use flowstone_broker_node::node::Node;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{BrokerId, Error, ErrorCode, TopicId, pb};
use prost::Message;

/// To the controller, with a `QueueRequest`.
pub(super) const CHANGE: &str = "queues.change";
/// To a group coordinator, with a name.
pub(super) const CHECK_NAME: &str = "queues.name";
/// To a leader, with an [`OffsetsRequest`].
pub(super) const OFFSETS: &str = "queues.offsets";
/// To a leader, with a [`StatesRequest`].
pub(super) const STATES: &str = "queues.states";
/// To the controller, with a [`StallReport`].
pub(super) const STALLS: &str = "queues.stalls";

#[derive(Clone, Message)]
pub(super) struct OffsetsRequest {
    /// See [`catch_up`].
    #[prost(int64, tag = "1")]
    pub(super) applied: i64,
    #[prost(message, repeated, tag = "2")]
    pub(super) queries: Vec<OffsetQuestion>,
    /// Whether the log ends at its last stable offset.
    #[prost(bool, tag = "3")]
    pub(super) reads_committed: bool,
    /// Whether an offset outside the log gives the nearer end, instead of an error.
    #[prost(bool, tag = "4")]
    pub(super) clamps: bool,
}

#[derive(Clone, Message)]
pub(super) struct OffsetQuestion {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) topic_id: Bytes,
    /// It names the partition.
    #[prost(message, required, tag = "2")]
    pub(super) seek: pb::QueueSeek,
}

#[derive(Clone, Message)]
pub(super) struct OffsetsResponse {
    /// In the order of the queries.
    #[prost(message, repeated, tag = "1")]
    pub(super) answers: Vec<OffsetAnswer>,
}

#[derive(Clone, Message)]
pub(super) struct OffsetAnswer {
    #[prost(message, optional, tag = "1")]
    pub(super) error: Option<pb::ErrorDetail>,
    #[prost(int64, tag = "2")]
    pub(super) offset: i64,
    #[prost(int32, tag = "3")]
    pub(super) leader_epoch: i32,
}

#[derive(Clone, Message)]
pub(super) struct StatesRequest {
    /// See [`catch_up`].
    #[prost(int64, tag = "1")]
    pub(super) applied: i64,
    #[prost(fixed64, repeated, tag = "2")]
    pub(super) queues: Vec<u64>,
    /// Number of each partition's open records to return.
    #[prost(uint32, tag = "3")]
    pub(super) jobs_max: u32,
    /// Whether lag and timestamps are wanted. They may need the disk.
    #[prost(bool, tag = "4")]
    pub(super) with_lag: bool,
}

#[derive(Clone, Message)]
pub(super) struct StatesResponse {
    /// It lacks the queues that the broker does not know, or has not measured in time.
    #[prost(message, repeated, tag = "1")]
    pub(super) states: Vec<LedState>,
}

/// One queue at one broker.
#[derive(Clone, Message)]
pub(super) struct LedState {
    #[prost(fixed64, tag = "1")]
    pub(super) queue: u64,
    /// The partitions that the broker leads. Those of one topic follow each other.
    #[prost(message, repeated, tag = "2")]
    pub(super) partitions: Vec<pb::QueuePartition>,
    #[prost(message, repeated, tag = "3")]
    pub(super) workers: Vec<pb::QueueWorker>,
}

/// All stalled partitions that one broker leads.
#[derive(Clone, Message)]
pub(super) struct StallReport {
    #[prost(int32, tag = "1")]
    pub(super) broker: i32,
    #[prost(message, repeated, tag = "2")]
    pub(super) stalls: Vec<StalledTopic>,
}

#[derive(Clone, Message)]
pub(super) struct StalledTopic {
    #[prost(fixed64, tag = "1")]
    pub(super) queue: u64,
    #[prost(string, tag = "2")]
    pub(super) topic: String,
    #[prost(int32, repeated, tag = "3")]
    pub(super) partitions: Vec<i32>,
    /// Why the first of them cannot go on.
    #[prost(string, tag = "4")]
    pub(super) why: String,
}

/// What to ask for. The fields are those of [`StatesRequest`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted {
    pub(super) jobs_max: u32,
    pub(super) with_lag: bool,
}

impl Wanted {
    /// Only the offsets and the workers.
    pub(super) const OFFSETS: Self = Self { jobs_max: 0, with_lag: false };
}

/// Sends the call `method` to the broker `to`, and decodes its response.
pub(super) async fn ask<T: Message + Default>(
    node: &Node,
    to: BrokerId,
    method: &str,
    request: Vec<u8>,
    deadline: Duration,
) -> Result<T, Error> {
    decode(call(node, to, method, request.into(), deadline).await?)
}

pub(super) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Error> {
    M::decode(message).map_err(|error| invalid(format!("another broker's message about queues is malformed: {error}")))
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
