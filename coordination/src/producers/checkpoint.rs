//! Encoding of the producers' state in checkpoints.

use bytes::Bytes;
use flowstone_protocol::internal::{
    AbortedTransactionState, Deliveries, ForgottenProducer, LogStartState, ProducerBatch, ProducerContinuation,
    ProducerMarker, ProducerState, ProducersCheckpoint, RequestBatch,
};
use flowstone_protocol::{
    Error, ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, RaftIndex, Sequence, Timestamp, TransactionNumber,
};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use prost::Message;

use super::forgotten::RemovedProducer;
use super::producer::{BATCHES_MAX, Batch, Continuation, Ended, Producer};
use super::transactions::Aborted;
use super::{Known, LoggedStart};

/// Encodes a partition's state of producers, transactions and queues as a checkpoint. Equal states give equal bytes.
pub(super) fn encode(known: &Known, queues: Vec<Deliveries>, requests: Vec<RequestBatch>) -> Bytes {
    let mut producers: Vec<ProducerState> = known.producers.iter().map(|(id, producer)| state(*id, producer)).collect();
    producers.sort_by_key(|producer| producer.producer_id);
    let aborted = known.transactions.aborted().map(|aborted| AbortedTransactionState {
        producer_id: aborted.producer.get(),
        first_offset: aborted.first.get(),
        last_offset: aborted.last.get(),
        stable_offset: aborted.stable.get(),
    });
    let forgotten = known.forgotten.iter().map(|(id, rest)| ForgottenProducer {
        producer_id: id.get(),
        producer_epoch: rest.epoch.get().into(),
        is_unused: rest.is_unused,
        continuation: rest.continuation.map(encode_continuation),
    });
    let log_start = known.logged_start.map(|LoggedStart { log_start, records_end }| LogStartState {
        offset: log_start.get(),
        records_end: records_end.get(),
    });
    let checkpoint = ProducersCheckpoint {
        producers,
        aborted: aborted.collect(),
        forgotten: forgotten.collect(),
        log_start,
        aborts_forgotten_to: known.transactions.aborts_forgotten_to.get(),
        restored_to: known.restored_to.get(),
        writers: known.writers.as_deref().map(|state| (*state).into()),
        queues,
        requests,
        returns: known.returns,
    };
    checkpoint.encode_to_vec().into()
}

fn state(id: ProducerId, producer: &Producer) -> ProducerState {
    let batches = producer.batches.iter().map(|batch| ProducerBatch {
        first_sequence: batch.first.get(),
        last_sequence: batch.last.get(),
        base_offset: batch.base_offset.get(),
        raft_index: batch.index.get(),
        timestamp: batch.timestamp.get(),
    });
    ProducerState {
        producer_id: id.get(),
        producer_epoch: producer.epoch.get().into(),
        batches: batches.collect(),
        transactional: producer.transactional,
        open_since_plus_one: producer.open.map_or(0, |first| first.get() + 1),
        ended: producer.ended.map(|ended| ProducerMarker {
            producer_epoch: ended.epoch.get().into(),
            commit: ended.commit,
            coordinator_epoch: ended.coordinator.get(),
            offset: ended.offset.get(),
            raft_index: ended.index.get(),
            timestamp: ended.timestamp.get(),
        }),
        last_index: producer.last_index.get(),
        continuation: producer.continuation.map(encode_continuation),
        predates_return: producer.predates_return,
    }
}

/// Decodes a partition's state of producers, transactions and queues from a checkpoint.
///
/// # Errors
/// `CORRUPT_LOG` if the bytes are not a valid checkpoint.
pub(super) fn decode(bytes: &[u8]) -> Result<(Known, Vec<Deliveries>, Vec<RequestBatch>), Error> {
    let ProducersCheckpoint {
        producers,
        aborted,
        forgotten,
        log_start,
        aborts_forgotten_to,
        restored_to,
        writers,
        queues,
        requests,
        returns,
    } = ProducersCheckpoint::decode(bytes).map_err(|error| malformed(&format!("is malformed: {error}")))?;
    let writers = writers.filter(|_| !is_injected(Bug::ForgetWriters)).map(|entry| Box::new(entry.into()));
    let mut known = Known { restored_to: Offset::new(restored_to), writers, returns, ..Known::default() };
    for state in producers {
        let id = ProducerId::new(state.producer_id);
        known.insert(id, producer(state)?);
    }
    known.transactions.aborts_forgotten_to = Offset::new(aborts_forgotten_to);
    for aborted in aborted {
        known.transactions.push_aborted(Aborted {
            producer: ProducerId::new(aborted.producer_id),
            first: Offset::new(aborted.first_offset),
            last: Offset::new(aborted.last_offset),
            stable: Offset::new(aborted.stable_offset),
        });
    }
    for forgotten in forgotten {
        let rest = RemovedProducer {
            epoch: epoch(forgotten.producer_epoch)?,
            is_unused: forgotten.is_unused,
            continuation: forgotten.continuation.map(decode_continuation).transpose()?,
        };
        known.forgotten.push(ProducerId::new(forgotten.producer_id), rest);
    }
    known.logged_start = log_start.map(|LogStartState { offset, records_end }| LoggedStart {
        log_start: Offset::new(offset),
        records_end: Offset::new(records_end),
    });
    Ok((known, queues, requests))
}

fn producer(state: ProducerState) -> Result<Producer, Error> {
    let batches = state.batches.len();
    if batches > BATCHES_MAX || (batches == 0 && state.ended.is_none()) {
        return Err(malformed(&format!("has a producer with {batches} batches")));
    }
    let batches = state.batches.iter().map(|batch| Batch {
        first: Sequence::new(batch.first_sequence),
        last: Sequence::new(batch.last_sequence),
        base_offset: Offset::new(batch.base_offset),
        index: RaftIndex::new(batch.raft_index),
        timestamp: Timestamp::new(batch.timestamp),
    });
    let ended = match state.ended {
        None => None,
        Some(ended) => Some(Ended {
            epoch: epoch(ended.producer_epoch)?,
            commit: ended.commit,
            coordinator: LeaderEpoch::new(ended.coordinator_epoch),
            offset: Offset::new(ended.offset),
            index: RaftIndex::new(ended.raft_index),
            timestamp: Timestamp::new(ended.timestamp),
        }),
    };
    // STORED(0.1.0): Its checkpoints may lack `last_index`.
    let last_of_batches = state.batches.last().map_or(0, |batch| batch.raft_index);
    Ok(Producer {
        epoch: epoch(state.producer_epoch)?,
        batches: batches.collect(),
        transactional: state.transactional,
        open: (state.open_since_plus_one > 0).then(|| Offset::new(state.open_since_plus_one - 1)),
        ended,
        continuation: state.continuation.map(decode_continuation).transpose()?,
        last_index: RaftIndex::new(if state.last_index > 0 { state.last_index } else { last_of_batches }),
        predates_return: state.predates_return,
    })
}

fn encode_continuation(Continuation { ended, next }: Continuation) -> ProducerContinuation {
    ProducerContinuation { ended_number: ended.get(), next_sequence: next.get() }
}

fn decode_continuation(stored: ProducerContinuation) -> Result<Continuation, Error> {
    let ended = TransactionNumber::new(stored.ended_number).ok_or_else(|| malformed("has a transaction number 0"))?;
    Ok(Continuation { ended, next: Sequence::new(stored.next_sequence) })
}

fn epoch(epoch: i32) -> Result<ProducerEpoch, Error> {
    i16::try_from(epoch).map(ProducerEpoch::new).map_err(|_| malformed("has an epoch out of range"))
}

fn malformed(what: &str) -> Error {
    Error::new(ErrorCode::CorruptLog, format!("the producers' checkpoint {what}"))
}
