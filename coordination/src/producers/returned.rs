//! Keeps a partition from taking new batches for duplicates after its topic has come back from a deletion:
//!
//! 1. A producer writes sequences 0 to 9, and the topic is deleted.
//! 2. The producer forgets the topic, but keeps its id and epoch. A new topic would not know these.
//! 3. The topic comes back, and the producer sends sequence 0. That must not be acknowledged as a duplicate.
//!
//! Other clients continue with sequence 10, and librdkafka ends with a fatal error if that is refused. So the producers
//! are marked, and not removed. Transactional ones need no mark, because each marker ends their sequence numbers anyway.

use bytes::Bytes;
use flowstone_protocol::BatchHeader;
use flowstone_protocol::internal::ProducersExpired;
use prost::Message;

use super::producer::{Batch, Producer};
use super::{Known, Producers};

impl Producers {
    /// Notes how often the topic has come back from its deletion. Call it before the replica is opened.
    pub fn begin_returned(&mut self, returns: u32) {
        self.returns = returns;
    }

    /// Returns whether the log has yet to mark the producers from before the topic's last deletion.
    pub(super) fn has_outdated_producers(&self) -> bool {
        self.committed.returns < self.returns
    }

    /// Returns the payload of the control batch that marks these producers; `None` if the log has it.
    pub fn outdated_producers(&self) -> Option<Bytes> {
        let expired = ProducersExpired { returns: self.returns, ..Default::default() };
        self.has_outdated_producers().then(|| expired.encode_to_vec().into())
    }
}

impl Known {
    /// Marks the producers without transactions, unless that was done for this return of the topic.
    pub(super) fn note_return(&mut self, returns: u32) {
        if returns > self.returns {
            self.returns = returns;
            for producer in self.producers.values_mut() {
                producer.predates_return = !producer.transactional;
            }
        }
    }
}

impl Producer {
    /// Returns whether `batch` has sequence numbers from before the topic's deletion, but is not known to be a retry. A
    /// retry has the timestamp of its first attempt.
    pub(super) fn may_have_begun_again(&self, batch: &BatchHeader) -> bool {
        let is_retried = |seen: &Batch| {
            (seen.first, seen.last, seen.timestamp) == (batch.base_sequence, batch.last_sequence(), batch.max_timestamp)
        };
        self.predates_return && self.has_written(batch) && !self.batches.iter().any(is_retried)
    }
}
