//! The calls between brokers that mirroring makes, and their messages.

use bytes::Bytes;
use flowstone_protocol::{Error, TopicPartition, pb};
use prost::Message;

use crate::{invalid, show_id};

flowstone_broker_node::broker_calls! {
    malformed = malformed;
    /// To the controller, like the next five.
    CreateMirrorTopic(pb::CreateMirrorTopicRequest) -> pb::CreateMirrorTopicResponse, Harmless, "CreateMirrorTopic";
    ChangeMirrorSource(pb::ChangeMirrorSourceRequest) -> pb::ChangeMirrorSourceResponse, Harmless, "ChangeMirrorSource";
    EndMirror(pb::EndMirrorRequest) -> pb::EndMirrorResponse, Harmless, "EndMirror";
    FreezeTopics(pb::FreezeTopicsRequest) -> pb::FreezeTopicsResponse, Harmless, "FreezeTopics";
    ReportMirror(pb::ReportMirrorRequest) -> pb::ReportMirrorResponse, Harmless, "ReportMirror";
    ListMirrors(pb::ListMirrorsRequest) -> pb::ListMirrorsResponse, Harmless, "ListMirrors";
    /// Has a leader write a promotion or a freeze into the logs of its partitions.
    SettleWriters(Partitions) -> Partitions, Harmless, "SettleWriters";
    /// Gives copied offsets to the coordinator of their groups.
    CopyOffsets(pb::CopyOffsetsRequest) -> pb::CopyOffsetsResponse, Harmless, "CopyOffsets";
}

fn malformed(_call: &str, reason: String) -> Error {
    invalid(format!("another broker's message about mirrors is malformed: {reason}"))
}

/// The request and the response of [`SettleWriters`]: the partitions to settle, and those that are.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Partitions {
    #[prost(message, repeated, tag = "1")]
    rows: Vec<Row>,
}

#[derive(Clone, PartialEq, Message)]
struct Row {
    #[prost(bytes = "bytes", tag = "1")]
    topic_id: Bytes,
    #[prost(int32, tag = "2")]
    partition: i32,
}

impl Partitions {
    pub(crate) fn of(partitions: impl IntoIterator<Item = TopicPartition>) -> Self {
        let row = |tp: TopicPartition| Row { topic_id: show_id(tp.topic), partition: tp.partition.get() };
        Self { rows: partitions.into_iter().map(row).collect() }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = TopicPartition> {
        self.rows.iter().filter_map(|row| TopicPartition::from_fields(&row.topic_id, row.partition))
    }
}
