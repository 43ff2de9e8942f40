//! Converts groups, members and offsets to and from records of `__consumer_offsets`.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::internal::group_record_key::Key;
use flowstone_protocol::internal::group_record_value::Value;
use flowstone_protocol::internal::{
    AssignmentEpochs, ClassicProtocol, EndedTransaction, EndedTransactionKey, Generation as GenerationValue, GroupKey,
    GroupRecord, GroupRecordKey, GroupRecordValue, GroupValue, MemberIdentity, MemberKey, MemberValue, OffsetKey,
    OffsetValue, OwnedPartitions, PendingOffsetKey, PendingOffsetValue,
};
use flowstone_protocol::{
    Error, ErrorCode, LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, Timestamp, TopicId, TopicPartition,
    TransactionNumber,
};
use prost::Message;

use super::identity::Identity;
use super::state::{CommittedOffset, Generation, Group, Member, PendingOffset, Protocol, TransactionEnd};
use crate::coordinator::LoggedRecord;

/// One record of `__consumer_offsets`, which sets the value of its key. A record without a value removes the key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GroupLogRecord(pub GroupRecord);

impl GroupLogRecord {
    /// Returns the encoded size of the record's key and value, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.0.key.as_ref().map_or(0, Message::encoded_len) + self.0.value.as_ref().map_or(0, Message::encoded_len)
    }
}

impl LoggedRecord for GroupLogRecord {
    fn to_log(&self) -> (Option<Bytes>, Option<Bytes>) {
        let key = self.0.key.as_ref().map(|key| key.encode_to_vec().into());
        (key, self.0.value.as_ref().map(|value| value.encode_to_vec().into()))
    }

    fn from_log(key: Option<Bytes>, value: Option<Bytes>) -> Result<Self, prost::DecodeError> {
        let key = key.map(GroupRecordKey::decode).transpose()?;
        Ok(Self(GroupRecord { key, value: value.map(GroupRecordValue::decode).transpose()? }))
    }
}

fn record(key: Key, value: Option<Value>) -> GroupLogRecord {
    let value = value.map(|value| GroupRecordValue { value: Some(value) });
    GroupLogRecord(GroupRecord { key: Some(GroupRecordKey { key: Some(key) }), value })
}

/// Builds the `__consumer_offsets` record that stores a group, without its members and offsets. If `group` is `None`,
/// builds a tombstone.
pub(super) fn show_group(name: &str, group: Option<&Group>) -> GroupLogRecord {
    let value = group.map(|group| {
        Value::Group(GroupValue {
            group_epoch: group.epoch,
            assignor: group.assignor.clone(),
            empty_since: group.empty_since.map_or(-1, Timestamp::get),
            assigned_epoch: group.assigned_epoch,
            classic: group.classic.as_ref().map(show_generation),
        })
    });
    record(Key::Group(GroupKey { group: name.to_owned() }), value)
}

fn show_generation(generation: &Generation) -> GenerationValue {
    GenerationValue {
        id: generation.id,
        protocol_type: generation.protocol_type.clone(),
        protocol: generation.protocol.clone(),
        leader: generation.leader.to_string(),
    }
}

pub(super) fn parse_generation(value: GenerationValue) -> Generation {
    let GenerationValue { id, protocol_type, protocol, leader } = value;
    Generation { id, protocol_type, protocol, leader: leader.into() }
}

/// Builds the `__consumer_offsets` record that stores a group member. If `member` is `None`, builds a tombstone.
pub(super) fn show_member(group: &str, id: &str, member: Option<&Member>) -> GroupLogRecord {
    let key = MemberKey { group: group.to_owned(), member_id: id.to_owned() };
    let value = member.map(|member| {
        Value::Member(MemberValue {
            instance_id: member.instance.clone(),
            client_id: member.client_id.clone(),
            host: member.host.clone(),
            identity: member.identity.as_deref().cloned().map(|Identity { principals, is_exposed, is_local }| {
                MemberIdentity { principals, is_exposed, is_local }
            }),
            rack: member.rack.clone(),
            topics: member.topics.clone(),
            topic_pattern: member.pattern.clone(),
            assignor: member.assignor.clone(),
            session_timeout_ms: member.session_timeout_ms,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            member_epoch: member.epoch,
            previous_member_epoch: member.previous_epoch,
            target: show_partitions(&member.target),
            owned: show_partitions(&member.owned),
            revoking: show_partitions(&member.revoking),
            given_at: member
                .polls()
                .then(|| AssignmentEpochs { epochs: member.held().map(|tp| member.first_epoch(tp)).collect() }),
            away: member.away,
            metadata: member.metadata.clone(),
            assignment: member.assignment.clone(),
            classic_protocols: member.classic_protocols.iter().map(show_protocol).collect(),
        })
    });
    record(Key::Member(key), value)
}

pub(super) fn parse_member(value: MemberValue, at: Offset) -> Result<Member, Error> {
    let (owned, revoking) = (parse_partitions(&value.owned, at)?, parse_partitions(&value.revoking, at)?);
    let given_at = value.given_at.map(|given| owned.iter().chain(&revoking).copied().zip(given.epochs).collect());
    Ok(Member {
        instance: value.instance_id,
        client_id: value.client_id,
        host: value.host,
        identity: value.identity.map(|MemberIdentity { principals, is_exposed, is_local }| {
            Arc::new(Identity { principals, is_exposed, is_local })
        }),
        rack: value.rack,
        topics: value.topics,
        pattern: value.topic_pattern,
        assignor: value.assignor,
        session_timeout_ms: value.session_timeout_ms,
        rebalance_timeout_ms: value.rebalance_timeout_ms,
        epoch: value.member_epoch,
        previous_epoch: value.previous_member_epoch,
        target: parse_partitions(&value.target, at)?,
        owned,
        revoking,
        given_at,
        away: value.away,
        // Copied, because a slice would keep the whole batch in memory.
        metadata: Bytes::copy_from_slice(&value.metadata),
        assignment: Bytes::copy_from_slice(&value.assignment),
        classic_protocols: value.classic_protocols.into_iter().map(parse_protocol).collect(),
        changed_at: at,
    })
}

fn show_protocol(protocol: &Protocol) -> ClassicProtocol {
    ClassicProtocol { name: protocol.name.clone(), metadata: protocol.metadata.clone() }
}

fn parse_protocol(value: ClassicProtocol) -> Protocol {
    Protocol { name: value.name, metadata: Bytes::copy_from_slice(&value.metadata) }
}

/// Builds the `__consumer_offsets` record that stores a committed offset. If `offset` is `None`, builds a tombstone.
pub(super) fn show_offset(group: &str, tp: TopicPartition, offset: Option<&CommittedOffset>) -> GroupLogRecord {
    let key = OffsetKey { group: group.to_owned(), topic_id: show_topic(tp.topic), partition: tp.partition.get() };
    record(Key::Offset(key), offset.map(|offset| Value::Offset(offset_value(offset))))
}

/// Builds the `__consumer_offsets` record that stores an offset of a transaction that is still open. If `pending` is
/// `None`, builds a tombstone.
pub(super) fn show_pending(
    producer: ProducerId,
    group: &str,
    tp: TopicPartition,
    pending: Option<&PendingOffset>,
) -> GroupLogRecord {
    let key = PendingOffsetKey {
        producer_id: producer.get(),
        group: group.to_owned(),
        topic_id: show_topic(tp.topic),
        partition: tp.partition.get(),
    };
    let value = pending.map(|pending| {
        Value::PendingOffset(PendingOffsetValue {
            offset: Some(offset_value(&pending.offset)),
            producer_epoch: pending.epoch.get().into(),
            number: pending.number.map_or(0, TransactionNumber::get),
        })
    });
    record(Key::PendingOffset(key), value)
}

/// Builds the `__consumer_offsets` record that stores when, and with which epoch, a producer's last transaction ended.
/// If `ended` is `None`, builds a tombstone.
pub(super) fn show_ended(producer: ProducerId, ended: Option<(TransactionEnd, Timestamp)>) -> GroupLogRecord {
    let value = ended.map(|(TransactionEnd { epoch, number }, at)| {
        Value::Ended(EndedTransaction {
            producer_id: producer.get(),
            producer_epoch: epoch.get().into(),
            number: number.map_or(0, TransactionNumber::get),
            at: at.get(),
        })
    });
    record(Key::Ended(EndedTransactionKey { producer_id: producer.get() }), value)
}

fn offset_value(offset: &CommittedOffset) -> OffsetValue {
    OffsetValue {
        offset: offset.offset.get(),
        leader_epoch: offset.leader_epoch.get(),
        metadata: offset.metadata.to_string(),
        committed_at: offset.at.get(),
        is_copied: offset.is_copied,
    }
}

pub(super) fn parse_offset(value: OffsetValue) -> CommittedOffset {
    CommittedOffset {
        offset: Offset::new(value.offset),
        leader_epoch: LeaderEpoch::new(value.leader_epoch),
        metadata: value.metadata.into(),
        at: Timestamp::new(value.committed_at),
        is_copied: value.is_copied,
    }
}

pub(super) fn parse_epoch(epoch: i32, at: Offset) -> Result<ProducerEpoch, Error> {
    i16::try_from(epoch).map(ProducerEpoch::new).map_err(|_| malformed(at, "producer_epoch"))
}

pub(super) fn parse_tp(topic_id: &[u8], partition: i32, at: Offset) -> Result<TopicPartition, Error> {
    let topic = TopicId::from_slice(topic_id).ok_or_else(|| malformed(at, "topic_id"))?;
    Ok(TopicPartition { topic, partition: PartitionId::new(partition) })
}

fn show_topic(topic: TopicId) -> Bytes {
    Bytes::copy_from_slice(&topic.to_bytes())
}

/// Groups the sorted list `partitions` by topic, in the form in which `__consumer_offsets` records store partitions.
fn show_partitions(partitions: &[TopicPartition]) -> Vec<OwnedPartitions> {
    let by_topic = partitions.chunk_by(|a, b| a.topic == b.topic);
    let shown = by_topic.map(|chunk| OwnedPartitions {
        topic_id: show_topic(chunk[0].topic),
        partitions: chunk.iter().map(|tp| tp.partition.get()).collect(),
    });
    shown.collect()
}

fn parse_partitions(shown: &[OwnedPartitions], at: Offset) -> Result<Vec<TopicPartition>, Error> {
    let mut partitions = Vec::with_capacity(shown.iter().map(|owned| owned.partitions.len()).sum());
    for owned in shown {
        for partition in &owned.partitions {
            partitions.push(parse_tp(&owned.topic_id, *partition, at)?);
        }
    }
    partitions.sort_unstable();
    partitions.dedup();
    Ok(partitions)
}

pub(super) fn malformed(at: Offset, field: &str) -> Error {
    Error::new(ErrorCode::CorruptLog, format!("the group record at offset {at} has a malformed {field}"))
}
