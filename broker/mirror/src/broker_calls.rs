//! The calls between brokers that mirroring makes, and their messages.

use bytes::Bytes;
use flowstone_coordination::metadata::commands::PromotedEnd;
use flowstone_protocol::{Error, Offset, TopicPartition, pb};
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
    /// Tells the controller where the copied records of promoted partitions end.
    StoreCopiedEnds(PromotedEnds) -> pb::EndMirrorResponse, Harmless, "StoreCopiedEnds";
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

/// The request of [`StoreCopiedEnds`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PromotedEnds {
    #[prost(message, repeated, tag = "1")]
    rows: Vec<EndRow>,
}

#[derive(Clone, PartialEq, Message)]
struct EndRow {
    #[prost(bytes = "bytes", tag = "1")]
    topic_id: Bytes,
    #[prost(int32, tag = "2")]
    partition: i32,
    #[prost(uint64, tag = "3")]
    writers_version: u64,
    #[prost(int64, tag = "4")]
    offset: i64,
}

impl PromotedEnds {
    pub(crate) fn of(ends: &[PromotedEnd]) -> Self {
        let row = |end: &PromotedEnd| EndRow {
            topic_id: show_id(end.tp.topic),
            partition: end.tp.partition.get(),
            writers_version: end.writers_version,
            offset: end.offset.get(),
        };
        Self { rows: ends.iter().map(row).collect() }
    }

    pub(crate) fn ends(&self) -> Vec<PromotedEnd> {
        let end = |row: &EndRow| {
            let tp = TopicPartition::from_fields(&row.topic_id, row.partition)?;
            Some(PromotedEnd { tp, writers_version: row.writers_version, offset: Offset::new(row.offset) })
        };
        self.rows.iter().filter_map(end).collect()
    }
}
