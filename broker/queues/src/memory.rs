//! Divides `limits.queue_cache_bytes` among the reads and blocks of all queues.
//!
//! A read that lacks memory waits without holding any. While it waits, all queues free their blocks. Only the deliveries
//! that are being committed keep theirs, so the wait ends with those commits.

use std::ops::RangeInclusive;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Bytes that one permit stands for.
const UNIT_BYTES: usize = 256;
/// Sizes of a read.
const READ_BYTES: RangeInclusive<usize> = 16 << 10..=512 << 10;

#[derive(Debug)]
pub(crate) struct Memory {
    free: Arc<Semaphore>,
    units: u32,
    /// Number of reads that wait for memory.
    waiting: watch::Sender<usize>,
}

/// A part of the memory. Dropping it frees that part.
#[derive(Debug)]
pub(crate) struct Share(OwnedSemaphorePermit);

/// Counts a read in [`Memory::waiting`].
struct Waiter<'a>(&'a watch::Sender<usize>);

impl Memory {
    pub(crate) fn new(bytes: usize) -> Self {
        let units = u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX).max(1);
        Self { free: Arc::new(Semaphore::new(units as usize)), units, waiting: watch::Sender::new(0) }
    }

    /// Returns the size for the next read. Reads get smaller as more partitions use the memory, so that all their
    /// blocks fit.
    pub(crate) fn read_bytes(&self) -> usize {
        // Each share and each waiting read has a reference to the semaphore.
        let bytes = self.units as usize * UNIT_BYTES / (4 * Arc::strong_count(&self.free));
        bytes.clamp(*READ_BYTES.start(), *READ_BYTES.end())
    }

    /// Waits until `bytes` are free, and takes them. More than all memory takes all of it. 0 never waits.
    pub(crate) async fn reserve(&self, bytes: usize) -> Share {
        let units = self.units_of(bytes);
        if let Ok(permit) = Arc::clone(&self.free).try_acquire_many_owned(units) {
            return Share(permit);
        }
        let _waiter = Waiter::new(&self.waiting);
        Share(Arc::clone(&self.free).acquire_many_owned(units).await.expect("the semaphore is never closed"))
    }

    /// Makes `share` at least `bytes` large without waiting. Returns false if too little is free.
    pub(crate) fn grow(&self, share: &mut Share, bytes: usize) -> bool {
        let missing = self.units_of(bytes).saturating_sub(share.0.num_permits() as u32);
        Arc::clone(&self.free).try_acquire_many_owned(missing).map(|more| share.0.merge(more)).is_ok()
    }

    /// Makes `share` at most `bytes` large.
    pub(crate) fn shrink(&self, share: &mut Share, bytes: usize) {
        let spare = share.0.num_permits().saturating_sub(self.units_of(bytes) as usize);
        drop(share.0.split(spare));
    }

    /// Returns whether a read waits for memory.
    pub(crate) fn is_short(&self) -> bool {
        *self.waiting.borrow() > 0
    }

    /// Waits until a read waits for memory.
    pub(crate) async fn shortage(&self) {
        drop(self.waiting.subscribe().wait_for(|waiting| *waiting > 0).await);
    }

    fn units_of(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX).min(self.units)
    }
}

impl<'a> Waiter<'a> {
    fn new(waiting: &'a watch::Sender<usize>) -> Self {
        waiting.send_modify(|waiting| *waiting += 1);
        Self(waiting)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.send_if_modified(|waiting| {
            *waiting -= 1;
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const MIB: usize = 1 << 20;

    fn take(memory: &Memory, bytes: usize) -> Share {
        memory.reserve(bytes).now_or_never().expect("free memory")
    }

    #[test]
    fn read_without_memory_reports_a_shortage_until_a_share_shrinks() {
        let memory = Memory::new(4 * MIB);
        let mut first = take(&memory, 3 * MIB);
        assert!(!memory.grow(&mut take(&memory, 0), 2 * MIB));
        assert!(!memory.is_short() && memory.shortage().now_or_never().is_none());

        let mut second = Box::pin(memory.reserve(2 * MIB));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(memory.is_short() && memory.shortage().now_or_never().is_some());
        memory.shrink(&mut first, 2 * MIB);
        assert!(second.now_or_never().is_some());
        assert!(!memory.is_short());
        assert!(memory.grow(&mut first, 100 * MIB), "a block larger than the memory takes all of it");
        assert!(memory.reserve(1).now_or_never().is_none());
        assert!(!memory.is_short(), "a cancelled read does not wait");
    }

    #[test]
    fn reads_get_smaller_as_more_partitions_have_blocks() {
        let memory = Memory::new(64 * MIB);
        assert_eq!(memory.read_bytes(), 512 << 10);
        let shares: Vec<_> = (0..255).map(|_| take(&memory, 1)).collect();
        assert_eq!(memory.read_bytes(), 64 << 10);
        drop(shares);
        assert_eq!(memory.read_bytes(), 512 << 10);
    }
}
