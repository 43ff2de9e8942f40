//! The requests of [`ReplicaHandle`] about single keys. Each is sent at once, before its future is polled.

use bytes::Bytes;
use flowstone_protocol::murmur2::murmur2;
use flowstone_protocol::{Error, Offset, RaftIndex};
use flowstone_storage::{ErasureChange, Erasures};

use super::ReplicaHandle;
use super::archive::channel;
use crate::effects::Event;
use crate::keys::{Erased, KeyRequest};
use crate::state_machine::Machine;

impl<M: Machine> ReplicaHandle<M> {
    /// Returns the erased keys. Sends no request. The list is at least as new as every answer that has arrived.
    pub fn erasures(&self) -> Erasures {
        self.status.erasures()
    }

    /// Returns the index up to which the steps of the erasures are done for a read that begins now. Sends no request.
    pub fn reads_erased_to(&self) -> RaftIndex {
        self.status.reads_erased_to()
    }

    /// Removes the erased records from the verified `chunks` of a read. `before` is [`Self::reads_erased_to`] from before
    /// that read. Returns the list that it has used.
    pub fn hide_erased(&self, chunks: &mut [Bytes], before: RaftIndex) -> Result<Erasures, Error> {
        let erasures = self.erasures();
        // A repair may have brought records back meanwhile.
        erasures.hide(chunks, before.min(self.reads_erased_to()))?;
        Ok(erasures)
    }

    /// Waits until the erased keys have a step after `seen`. The future may outlive the replica.
    pub fn erases_after(&self, seen: RaftIndex) -> impl Future<Output = ()> + Send + use<M> {
        let status = std::sync::Arc::clone(&self.status);
        async move {
            loop {
                // Registered before the check, so that a change in between is not missed.
                let changed = status.next_erasure();
                if status.erasures().last_index() > seen {
                    return;
                }
                changed.await;
            }
        }
    }

    /// Changes the list of erased keys, and waits until that is applied. Leader only.
    pub fn change_erasures(&self, change: ErasureChange) -> impl Future<Output = Result<(), Error>> + Send + use<M> {
        let (reply, answer) = channel();
        self.send(Event::Key(KeyRequest::Erase(change, reply)));
        answer
    }

    /// Returns how far this replica has erased. It need not lead.
    pub fn erased(&self) -> impl Future<Output = Result<Erased, Error>> + Send + use<M> {
        let (reply, answer) = channel();
        self.send(Event::Key(KeyRequest::Erased(reply)));
        answer
    }

    /// Returns whether it is certain that `key` has no record from the offset `from` on, committed or not. Leader only.
    pub fn is_unchanged(&self, key: &[u8], from: Offset) -> impl Future<Output = Result<bool, Error>> + Send + use<M> {
        let (reply, answer) = channel();
        self.send(Event::Key(KeyRequest::IsUnchanged(murmur2(key), from, reply)));
        answer
    }
}
