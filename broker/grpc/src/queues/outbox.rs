//! Collects a queue's notices for the next response of one `Work` stream.
//!
//! Deliveries are encoded as they arrive. So a client that does not read keeps only its own records in memory, and none
//! of the blocks that all queues share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

use bytes::{BufMut, Bytes, BytesMut};
use flowstone_broker_queues::work::{Erased, Notice, Sink};
use flowstone_protocol::frames::{FRAME_BYTES_MIN, PREFIX_BYTES, fill_frame};
use flowstone_protocol::{Error, ErrorCode, TopicId, TopicPartition, pb};
use flowstone_queues::{Delivery, LockedRange, Refusal};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

/// Field numbers of `WorkResponse.deliveries` and `JobDelivery.batches`.
const DELIVERIES_FIELD: u32 = 2;
const BATCHES_FIELD: u32 = 3;
/// Space for the other fields of a usual response, so that adding them does not move its deliveries.
const REST_BYTES: usize = 2 * FRAME_BYTES_MIN;

#[derive(Default)]
pub(super) struct Outbox {
    /// The queue's task adds to it, and the session takes it. Neither awaits with the lock.
    collected: Mutex<Collected>,
    session: AtomicWaker,
}

/// The notices since the last response. The session limits the deliveries and the answers.
#[derive(Default)]
pub(super) struct Collected {
    pub(super) deliveries: Deliveries,
    pub(super) settled: Vec<(u64, Result<Vec<Refusal>, Error>)>,
    pub(super) revoked: Option<u32>,
    /// The newest error of each partition.
    pub(super) troubles: BTreeMap<TopicPartition, Error>,
    pub(super) has_changed: bool,
    pub(super) ended: Option<Error>,
}

/// The beginning of a response.
#[derive(Default)]
pub(super) struct Deliveries {
    /// Empty, or the space for a gRPC prefix and the field `deliveries`.
    encoded: BytesMut,
    /// Sum of [`Delivery::bytes`].
    pub(super) record_bytes: usize,
    /// Size of each topic's batches.
    pub(super) by_topic: BTreeMap<TopicId, usize>,
}

impl Outbox {
    pub(super) fn sink(self: &Arc<Self>) -> Sink {
        let outbox = Arc::clone(self);
        Box::new(move |notice| {
            outbox.collected.lock().add(notice);
            outbox.session.wake();
        })
    }

    /// Returns the notices. The next one wakes `session`.
    pub(super) fn take(&self, session: &Waker) -> Collected {
        self.session.register(session);
        std::mem::take(&mut *self.collected.lock())
    }
}

impl Collected {
    fn add(&mut self, notice: Notice) {
        match notice {
            Notice::Deliver(delivery) => self.deliveries.add(&delivery),
            Notice::Settled { request, result } => self.settled.push((request, result)),
            Notice::Revoked { unused } => self.revoked = Some(unused.saturating_add(self.revoked.unwrap_or(0))),
            Notice::Trouble { tp, error } => _ = self.troubles.insert(tp, error),
            // The end of the stream gives back all that it has not sent, and settles its credit.
            Notice::Erased(erased) if self.deliveries.has(&erased) => {
                let text = "a record was erased while it waited for this stream; open a new one";
                (self.deliveries, self.ended) = (Deliveries::default(), Some(Error::new(ErrorCode::Overloaded, text)));
            }
            Notice::Erased(_) => {}
            Notice::Changed(_) => self.has_changed = true,
            Notice::Ended(error) => self.ended = Some(error),
        }
    }
}

impl Deliveries {
    /// Returns the size on the wire.
    pub(super) fn bytes(&self) -> usize {
        self.encoded.len()
    }

    /// Returns one gRPC message with these deliveries and the fields of `rest`.
    pub(super) fn into_response(self, rest: &pb::WorkResponse) -> Bytes {
        let mut frame = self.encoded;
        frame.reserve(PREFIX_BYTES + rest.encoded_len());
        frame.resize(frame.len().max(PREFIX_BYTES), 0);
        rest.encode_raw(&mut frame);
        // A response has at most a few MiB and one batch.
        let length = (frame.len() - PREFIX_BYTES) as u32;
        frame[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
        fill_frame(&mut frame, 0);
        frame.freeze()
    }

    fn has(&self, erased: &Erased) -> bool {
        let Some(encoded) = self.encoded.get(PREFIX_BYTES..) else { return false };
        let deliveries = pb::WorkResponse::decode(encoded).expect("this module has encoded it").deliveries;
        deliveries.into_iter().any(|it| {
            TopicPartition::from_fields(&it.topic_id, it.partition) == Some(erased.tp) && erased.is_in(&[it.batches])
        })
    }

    fn add(&mut self, delivery: &Delivery) {
        let locked = |LockedRange { first, count, lock, deliveries }| pb::LockedJobs {
            first: first.get(),
            count,
            lock: lock.0,
            deliveries,
        };
        let fields = pb::JobDelivery {
            topic_id: delivery.tp.topic.to_bytes().to_vec().into(),
            partition: delivery.tp.partition.get(),
            batches: Bytes::new(),
            jobs: delivery.ranges().into_iter().map(locked).collect(),
            is_alone: delivery.is_alone,
        };
        let batches = delivery.batches();
        let batch_bytes: usize = batches.iter().map(Bytes::len).sum();
        let length =
            fields.encoded_len() + key_len(BATCHES_FIELD) + encoded_len_varint(batch_bytes as u64) + batch_bytes;
        let frame = &mut self.encoded;
        frame.reserve(length + REST_BYTES);
        frame.resize(frame.len().max(PREFIX_BYTES), 0);
        encode_key(DELIVERIES_FIELD, WireType::LengthDelimited, frame);
        encode_varint(length as u64, frame);
        fields.encode_raw(frame);
        encode_key(BATCHES_FIELD, WireType::LengthDelimited, frame);
        encode_varint(batch_bytes as u64, frame);
        batches.iter().for_each(|batch| frame.put_slice(batch));
        self.record_bytes += delivery.bytes();
        *self.by_topic.entry(delivery.tp.topic).or_default() += batch_bytes;
    }
}
