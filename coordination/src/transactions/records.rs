//! Records of `__transaction_state`: the key is a transactional id, the value its current state.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::internal::{TransactionPartitions, TransactionValue};
use flowstone_protocol::{
    Error, ErrorCode, PartitionId, ProducerEpoch, ProducerId, Timestamp, TopicId, TopicPartition,
};
use prost::{DecodeError, Message};

use super::state::{ForcedEnd, Link, Stage, Transaction, TransactionVersion};
use crate::coordinator::LoggedRecord;

/// One record of `__transaction_state`. A record without a value removes the transactional id.
#[derive(Clone, Debug, PartialEq)]
pub struct TransactionRecord {
    pub id: Arc<str>,
    pub value: Option<TransactionValue>,
}

impl LoggedRecord for TransactionRecord {
    fn to_log(&self) -> (Option<Bytes>, Option<Bytes>) {
        let value = self.value.as_ref().map(|value| value.encode_to_vec().into());
        (Some(Bytes::copy_from_slice(self.id.as_bytes())), value)
    }

    fn from_log(key: Option<Bytes>, value: Option<Bytes>) -> Result<Self, DecodeError> {
        // A key that is not UTF-8 is decoded lossily. It cannot equal a valid id, because ids are checked before they
        // are written.
        let id = String::from_utf8_lossy(&key.unwrap_or_default()).into();
        let value = value.map(TransactionValue::decode).transpose()?;
        Ok(Self { id, value })
    }
}

/// Converts a transaction's state into the value of a `__transaction_state` record.
pub(super) fn to_value(transaction: &Transaction) -> TransactionValue {
    let mut partitions: Vec<TransactionPartitions> = Vec::new();
    for tp in &transaction.partitions {
        let topic_id = Bytes::copy_from_slice(&tp.topic.to_bytes());
        match partitions.last_mut().filter(|topic| topic.topic_id == topic_id) {
            Some(topic) => topic.partitions.push(tp.partition.get()),
            None => partitions.push(TransactionPartitions { topic_id, partitions: vec![tp.partition.get()] }),
        }
    }
    TransactionValue {
        producer_id: transaction.producer.get(),
        producer_epoch: transaction.epoch.get().into(),
        previous_producer_id: transaction.previous.unwrap_or(ProducerId::NONE).get(),
        state: transaction.stage as i32,
        timeout_ms: i32::try_from(transaction.timeout.as_millis()).unwrap_or(i32::MAX),
        started_at: transaction.started_at.get(),
        updated_at: transaction.updated_at.get(),
        partitions,
        groups: transaction.groups.iter().map(|group| group.to_string()).collect(),
        protocol_version: transaction.version as i32,
        number: transaction.numbered,
        last_ended_epoch: transaction.last_ended.map_or(-1, |(epoch, _)| epoch.get().into()),
        last_ended_commit: transaction.last_ended.is_some_and(|(_, commit)| commit),
        fenced_reason: transaction.cut.as_str().to_owned(),
        link: transaction.link as i32,
    }
}

/// Parses a transaction's state from the value of a `__transaction_state` record.
///
/// # Errors
/// `UNSUPPORTED` if the value is malformed, or from a newer release.
pub(super) fn from_value(value: &TransactionValue) -> Result<Transaction, Error> {
    let unknown = |what: &str| {
        let text = format!("{what} is not known; start the release that wrote it, or a newer one");
        Error::new(ErrorCode::Unsupported, text)
    };
    let version = match value.protocol_version {
        1 => TransactionVersion::V1,
        2 => TransactionVersion::V2,
        other => return Err(unknown(&format!("version {other} of the transaction protocol"))),
    };
    let epoch =
        |epoch: i32| i16::try_from(epoch).map(ProducerEpoch::new).map_err(|_| unknown(&format!("epoch {epoch}")));
    let mut partitions = BTreeSet::new();
    for topic in &value.partitions {
        let id = TopicId::from_slice(&topic.topic_id).ok_or_else(|| unknown("a topic's id"))?;
        partitions
            .extend(topic.partitions.iter().map(|partition| TopicPartition::new(id, PartitionId::new(*partition))));
    }
    let last_ended = match value.last_ended_epoch {
        ..0 => None,
        ended => Some((epoch(ended)?, value.last_ended_commit)),
    };
    Ok(Transaction {
        producer: ProducerId::new(value.producer_id),
        epoch: epoch(value.producer_epoch)?,
        previous: (value.previous_producer_id >= 0).then(|| ProducerId::new(value.previous_producer_id)),
        stage: Stage::from_number(value.state).ok_or_else(|| unknown(&format!("state {}", value.state)))?,
        timeout: std::time::Duration::from_millis(value.timeout_ms.max(0).unsigned_abs().into()),
        started_at: Timestamp::new(value.started_at),
        updated_at: Timestamp::new(value.updated_at),
        partitions,
        groups: value.groups.iter().map(|group| group.as_str().into()).collect(),
        last_ended,
        cut: ForcedEnd::named(&value.fenced_reason),
        version,
        numbered: value.number,
        link: Link::from_number(value.link).ok_or_else(|| unknown(&format!("link {}", value.link)))?,
    })
}
