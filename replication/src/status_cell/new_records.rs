//! [`NewRecords`]: hands a replica's newest records to the readers that watch its status.
//!
//! Such a reader is woken by the commit. Without this, it would then wake the shard's thread for a read, and be woken
//! a second time by the answer.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::request::{ReadAnswer, ReadRequest};

/// The answer to a read from the previous high watermark. It is withdrawn whenever the replica's status is published,
/// so it is always what the replica would answer. A reader that misses it asks the replica.
#[derive(Debug, Default)]
pub(crate) struct NewRecords {
    /// The current [`Round`] in the upper half, and its number of waiting readers in the lower half.
    waiting: AtomicU64,
    /// False only if `offer` is empty. It saves the shard's thread the lock in most steps.
    may_have_offer: AtomicBool,
    /// Locked only to replace or clone the value.
    offer: Mutex<Option<Box<Offer>>>,
}

/// Numbers the times at which all waiting readers were woken. A reader counts only in its own round: an abandoned fetch
/// session keeps its waiters, and must not have each commit copied for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round(u64);

#[derive(Debug)]
struct Offer {
    answer: ReadAnswer,
    /// Number of reads after which the memory is freed.
    takers: u32,
}

impl NewRecords {
    /// Counts a reader as waiting, until it calls [`Self::end_wait`] or its round ends.
    pub(crate) fn begin_wait(&self) -> Round {
        Round(self.waiting.fetch_add(1, Ordering::Relaxed) >> u32::BITS)
    }

    pub(crate) fn end_wait(&self, Round(round): Round) {
        let without_one = |waiting: u64| (waiting >> u32::BITS == round && waiting as u32 > 0).then(|| waiting - 1);
        // It fails if the round has ended.
        let _ = self.waiting.try_update(Ordering::Relaxed, Ordering::Relaxed, without_one);
    }

    /// Ends the waits of all readers, because they are being woken. Called only by the shard's thread.
    pub(crate) fn end_round(&self) {
        let waiting = self.waiting.load(Ordering::Relaxed);
        self.waiting.store((waiting | u64::from(u32::MAX)).wrapping_add(1), Ordering::Relaxed);
    }

    pub(crate) fn are_awaited(&self) -> bool {
        self.readers() > 0
    }

    fn readers(&self) -> u32 {
        self.waiting.load(Ordering::Relaxed) as u32
    }

    /// Replaces the answer for the readers that wait now. Called only by the shard's thread.
    pub(crate) fn offer(&self, answer: Option<ReadAnswer>) {
        if answer.is_none() && !self.may_have_offer.load(Ordering::Relaxed) {
            return;
        }
        let takers = self.readers();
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
