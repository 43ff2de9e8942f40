//! The requests of [`ReplicaHandle`] that serve the archive.
//!
//! Each request is sent at once, before its future is polled. The futures need no runtime and have no timeout.

use flowstone_protocol::{Error, Offset, Term};
use flowstone_storage::{CatalogChange, OffsetRange, Settled};
use tokio::sync::oneshot;

use super::ReplicaHandle;
use crate::archive::{ArchiveRequest, ArchiveState, Cut};
use crate::effects::Event;
use crate::port::Message;
use crate::reply::Reply;
use crate::state_machine::Machine;

impl<M: Machine> ReplicaHandle<M> {
    /// Returns the catalog and what waits for upload. Leader only. [`Self::status`] has the main figures, and sends no
    /// request.
    pub fn archive_state(&self) -> impl Future<Output = Result<ArchiveState, Error>> + Send + use<M> {
        let (reply, answer) = channel();
        self.send(Event::Archive(ArchiveRequest::State(reply)));
        answer
    }

    /// Reads and verifies the committed batches from offset `from` to before `to`, on a thread pool. Both offsets must
    /// be boundaries of batches. The read returns at least one batch, and stops at `max_bytes` or at the end of a
    /// segment. Damage that it finds is repaired.
    pub fn read_offsets(
        &self,
        from: Offset,
        to: Offset,
        max_bytes: usize,
    ) -> impl Future<Output = Result<OffsetRange, Error>> + Send + use<M> {
        let (reply, answer) = channel();
        self.request(Message::ReadOffsets { slot: self.slot, offsets: from..to, max_bytes, reply });
        answer
    }

    /// Returns the last stable offset and the aborted transactions. Fails unless the replica leads in `term`.
    pub fn settled(&self, term: Term) -> impl Future<Output = Result<Settled, Error>> + Send + use<M> {
        let (reply, answer) = channel();
        self.send(Event::Archive(ArchiveRequest::Settled(term, reply)));
        answer
    }

    /// Proposes a change of the catalog, unless the replica does not lead in `term`. Once the entry is committed,
    /// returns true if the change was applied, and false if it did not fit the catalog.
    ///
    /// A change may still be committed after an error, but only if the replica no longer leads in `term`. A second
    /// change fails with `OVERLOADED` while the first is in progress.
    pub fn change_catalog(
        &self,
        term: Term,
        change: CatalogChange,
    ) -> impl Future<Output = Result<bool, Error>> + Send + use<M> {
        let (reply, answer) = channel();
        self.send(Event::Archive(ArchiveRequest::Change(term, Box::new(change), reply)));
        answer
    }

    /// Returns a checkpoint of all committed entries. Leader only. Waits for a change of the catalog that is in progress.
    ///
    /// A deposed leader may answer too. The cut is valid only once [`Self::confirm`] has succeeded for its term.
    pub fn cut(&self) -> impl Future<Output = Result<Cut, Error>> + Send + use<M> {
        let (reply, answer) = channel();
        self.send(Event::Archive(ArchiveRequest::Cut(reply)));
        answer
    }

    /// Waits until this replica has flushed all entries that it has applied, and a majority has then confirmed that it
    /// leads in `term`.
    pub fn confirm(&self, term: Term) -> impl Future<Output = Result<(), Error>> + Send + use<M> {
        let (reply, answer) = channel();
        self.send(Event::Archive(ArchiveRequest::Confirm(term, reply)));
        async { answer.await.map(|_high_watermark| ()) }
    }
}

/// Returns a reply, and the future of its answer.
pub(super) fn channel<T: Send>() -> (Reply<Result<T, Error>>, impl Future<Output = Result<T, Error>> + Send) {
    let (sender, receiver) = oneshot::channel();
    (Reply::from(sender), async { receiver.await.map_err(|_| Error::shutting_down())? })
}
