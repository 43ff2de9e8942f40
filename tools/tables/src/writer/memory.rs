//! One limit for the memory of all tables of a process.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The semaphore counts in these units, because a permit has at most 32 bits.
const UNIT_BYTES: usize = 1 << 20;

/// The memory that writers may use for rows and files. Clones share it. By default there is no limit.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    limit: Option<Limit>,
}

#[derive(Clone, Debug)]
struct Limit {
    units: u32,
    free: Arc<Semaphore>,
}

/// A part of the [`Memory`], which returns when this is dropped.
pub(crate) struct Share {
    _permit: Option<OwnedSemaphorePermit>,
}

impl Memory {
    /// Returns memory of this size.
    pub fn limited(bytes: usize) -> Self {
        let units = units(bytes);
        Self { limit: Some(Limit { units, free: Arc::new(Semaphore::new(units as usize)) }) }
    }

    pub(super) fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    /// Waits until `bytes` are free, behind all who have asked before. Who asks for more than there is gets all.
    pub(crate) async fn take(&self, bytes: usize) -> Share {
        let Some(limit) = &self.limit else { return Share { _permit: None } };
        let taken = Arc::clone(&limit.free).acquire_many_owned(units(bytes).min(limit.units)).await;
        Share { _permit: Some(taken.expect("the semaphore is never closed")) }
    }
}

fn units(bytes: usize) -> u32 {
    bytes.div_ceil(UNIT_BYTES).try_into().unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn shares_never_exceed_the_limit_and_a_larger_one_gets_all() {
        let memory = Memory::limited(10 * UNIT_BYTES);
        let first = memory.take(6 * UNIT_BYTES).now_or_never().expect("it is free");
        assert!(memory.take(5 * UNIT_BYTES).now_or_never().is_none());

        drop(first);
        let _all = memory.take(99 * UNIT_BYTES).now_or_never().expect("all is free");
        assert!(memory.take(1).now_or_never().is_none());
    }
}
