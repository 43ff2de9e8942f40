//! Lets the producers of a partition expire when its topic comes back from a deletion.
//!
//! Otherwise a record could be acknowledged and lost:
//!
//! 1. A producer writes sequences 0 to 9, and the topic is deleted.
//! 2. The producer forgets the topic, but keeps its id and epoch. A new topic would not know these.
//! 3. The topic comes back, and the producer sends sequence 0. That would be acknowledged as a duplicate.
//!
//! Transactional producers keep their state, because each marker ends their sequence numbers anyway.

use bytes::Bytes;
use flowstone_protocol::ProducerId;
use flowstone_protocol::internal::ProducersExpired;
use prost::Message;

use super::{Known, Producers};

impl Producers {
    /// Notes how often the topic has come back from its deletion. Call it before the replica is opened.
    pub fn begin_returned(&mut self, returns: u32) {
        self.returns = returns;
    }

    /// Returns whether the log has yet to remove the producers from before the topic's last deletion.
    pub(super) fn has_outdated_producers(&self) -> bool {
        self.committed.returns < self.returns
    }

    /// Returns the payload of the control batch that removes these producers; `None` if the log has it.
    pub fn outdated_producers(&self) -> Option<Bytes> {
        let expired = ProducersExpired { producer_ids: Vec::new(), returns: self.returns };
        self.has_outdated_producers().then(|| expired.encode_to_vec().into())
    }
}

impl Known {
    /// Removes the producers without transactions, unless that was done for this return of the topic.
    pub(super) fn note_return(&mut self, returns: u32) {
        if returns <= self.returns {
            return;
        }
        self.returns = returns;
        // In the order of `idle`, which is the same on every replica.
        let is_plain = |id: &&ProducerId| self.producers.get(*id).is_some_and(|producer| !producer.transactional);
        for id in self.idle.values().filter(is_plain).copied().collect::<Vec<_>>() {
            self.forget(id);
        }
    }
}
