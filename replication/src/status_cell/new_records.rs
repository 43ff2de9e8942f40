//! [`NewRecords`]: hands a replica's newest records to the readers that watch its status.
//!
//! Such a reader is woken by the commit. Without this, it would then wake the shard's thread for a read, and be woken
//! a second time by the answer.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::request::{ReadAnswer, ReadRequest};

/// The answer to a read from the previous high watermark. It is withdrawn whenever the replica's status is published,
/// so it is always what the replica would answer. A reader that misses it asks the replica.
#[derive(Debug, Default)]
pub(crate) struct NewRecords {
    waiting: AtomicU32,
    /// False only if `offer` is empty. It saves the shard's thread the lock in most steps.
    may_have_offer: AtomicBool,
    /// Locked only to replace or clone the value.
    offer: Mutex<Option<Box<Offer>>>,
}

#[derive(Debug)]
struct Offer {
    answer: ReadAnswer,
    /// Number of reads after which the memory is freed.
    takers: u32,
}

impl NewRecords {
    /// Counts a reader as waiting, until it calls [`Self::end_wait`].
    pub(crate) fn begin_wait(&self) {
        self.waiting.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn end_wait(&self) {
        self.waiting.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn are_awaited(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Replaces the answer for the readers that wait now. Called only by the shard's thread.
    pub(crate) fn offer(&self, answer: Option<ReadAnswer>) {
        if answer.is_none() && !self.may_have_offer.load(Ordering::Relaxed) {
            return;
        }
        let takers = self.waiting.load(Ordering::Relaxed);
        let offer = answer.filter(|_| takers > 0).map(|answer| Box::new(Offer { answer, takers }));
        self.may_have_offer.store(offer.is_some(), Ordering::Relaxed);
        *self.lock() = offer;
    }

    /// Returns the offered answer if it is the one to `request`.
    pub(crate) fn take(&self, request: &ReadRequest) -> Option<ReadAnswer> {
        // Only the replica can check these.
        if request.last_epoch.is_some() || request.known_high_watermark.is_some() {
            return None;
        }
        let mut slot = self.lock();
        let Offer { answer, takers } = slot.as_deref_mut()?;
        if answer.bytes.first != request.from || answer.bytes.len() > request.max_bytes {
            return None;
        }
        *takers -= 1;
        if *takers > 0 {
            return Some(ReadAnswer { bytes: answer.bytes.clone(), aborted: Vec::new(), archived: None, ..*answer });
        }
        slot.take().map(|offer| offer.answer)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Box<Offer>>> {
        self.offer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
