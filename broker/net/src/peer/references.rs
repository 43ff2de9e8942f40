//! Replaces batches by references into parcels when a link sends them, and puts the batches back when it receives them.
//! See `docs/internals/parcels.md`.

use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use flowstone_parcels::Reference;
use flowstone_protocol::batch::verify_crc;
use flowstone_protocol::{BrokerId, TopicId};
use flowstone_replication::{GroupMessage, PeerBody};
use flowstone_storage::{EntryBody, LogEntry};

/// The parcels in a broker's memory. The crate that runs the parcels implements it. Shards and the tasks of links call
/// it, so it must not block.
pub trait ParcelMemory: Send + Sync + 'static {
    /// Returns the place of `batch` in a parcel that broker `to` has loaded. The batch is found by its address and
    /// length. Returns each place only once for each broker, so that Raft's second attempt carries the bytes.
    ///
    /// It is called for the batches of all topics, and should take no lock while the broker has no such parcel.
    fn reference(&self, to: BrokerId, batch: &Bytes) -> Option<Reference>;

    /// Returns a batch of a parcel that this broker has loaded; `None` if the parcel is gone.
    fn resolve(&self, reference: &Reference) -> Option<Bytes>;
}

/// The [`ParcelMemory`] of a broker, which is set after its links may have opened. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Parcels(Arc<OnceLock<Arc<dyn ParcelMemory>>>);

impl fmt::Debug for Parcels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Parcels").finish_non_exhaustive()
    }
}

/// Finds the references for the link to one broker.
#[derive(Debug)]
pub(crate) struct Referrer {
    parcels: Parcels,
    to: BrokerId,
}

/// A received reference. Until it is resolved, its entry has an empty batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unresolved {
    /// Position of the append among the messages of its frame.
    pub(crate) message: usize,
    /// Position of the entry in the append.
    pub(crate) entry: usize,
    pub(crate) reference: Reference,
}

impl Referrer {
    /// Returns the references that replace batches of `entries`, each with the position of its entry, in order.
    #[inline]
    pub(crate) fn find(&self, entries: &[LogEntry]) -> Vec<(usize, Reference)> {
        let Some(memory) = self.parcels.0.get() else { return Vec::new() };
        let reference = |(at, entry): (usize, &LogEntry)| match &entry.body {
            EntryBody::Batch(batch) => Some((at, memory.reference(self.to, batch)?)),
            EntryBody::Control { .. } => None,
        };
        entries.iter().enumerate().filter_map(reference).collect()
    }
}

impl Parcels {
    pub(crate) fn set(&self, memory: Arc<dyn ParcelMemory>) {
        self.0.get_or_init(|| memory);
    }

    pub(crate) fn referrer(&self, to: BrokerId) -> Referrer {
        Referrer { parcels: self.clone(), to }
    }

    /// Puts the batches of `references` into the `messages` of their frame, and calls `count` with the topic and size of
    /// each. An append that lacks a batch loses all its entries. Never waits.
    ///
    /// # Errors
    /// What is wrong with the frame. None of its messages may be delivered.
    pub(crate) fn resolve(
        &self,
        messages: &mut [GroupMessage],
        references: &[Unresolved],
        bytes_max: usize,
        mut count: impl FnMut(TopicId, usize),
    ) -> Result<(), &'static str> {
        // The sender fills a frame by the sizes of the batches. More would make a few bytes cost any number of checksums.
        if references.iter().map(|it| u64::from(it.reference.length)).sum::<u64>() > bytes_max as u64 {
            return Err("refers to more bytes than a message may have");
        }
        for of_append in references.chunk_by(|one, next| one.message == next.message) {
            let GroupMessage { tp, message } = &mut messages[of_append[0].message];
            let PeerBody::Append { previous_index, previous_term, entries, .. } = &mut message.body else {
                return Err(MISPLACED);
            };
            if self.fill(entries, of_append)? {
                of_append.iter().for_each(|it| count(tp.topic, it.reference.length as usize));
            } else if let Some(last) = std::mem::take(entries).last() {
                // This is the append that the leader would send next. The follower rejects it, so the leader learns of
                // the loss after one round trip, and not at its next heartbeat.
                (*previous_index, *previous_term) = (last.index, last.term);
                tracing::debug!(%tp, "dropped entries whose parcel is gone");
            }
        }
        Ok(())
    }

    /// Gives the entries of one append their batches. Returns false if a parcel is gone.
    fn fill(&self, entries: &mut [LogEntry], references: &[Unresolved]) -> Result<bool, &'static str> {
        for Unresolved { entry, reference, .. } in references {
            let empty = match entries.get_mut(*entry).map(|entry| &mut entry.body) {
                Some(EntryBody::Batch(batch)) if batch.is_empty() => batch,
                _ => return Err(MISPLACED),
            };
            let Some(batch) = self.0.get().and_then(|memory| memory.resolve(reference)) else { return Ok(false) };
            verify_crc(&batch).map_err(|_| "refers to bytes of a parcel that are no batch")?;
            *empty = batch;
        }
        Ok(true)
    }
}

/// The error for a message with several bodies, of which a replaced one had references.
const MISPLACED: &str = "has a reference that belongs to no entry";
