//! Counts memory until its last user has dropped it.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

/// The sum of all [`Charge`]s that exist. Its owner compares it with a limit.
#[derive(Debug, Default)]
pub(crate) struct Memory(Arc<AtomicUsize>);

impl Memory {
    pub(crate) fn used(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub(crate) fn charge(&self, bytes: usize) -> Charge {
        self.0.fetch_add(bytes, Relaxed);
        Charge { used: Arc::clone(&self.0), bytes }
    }
}

/// Bytes that count as used until this is dropped, on any thread.
#[derive(Debug)]
pub(crate) struct Charge {
    used: Arc<AtomicUsize>,
    bytes: usize,
}

impl Charge {
    /// Moves `bytes` of this charge into a new one.
    pub(crate) fn split_off(&mut self, bytes: usize) -> Self {
        self.bytes -= bytes;
        Self { used: Arc::clone(&self.used), bytes }
    }

    /// Returns `buffer` as `Bytes`. The charge lasts until the last slice of them is dropped.
    pub(crate) fn attach(self, buffer: Vec<u8>) -> Bytes {
        Bytes::from_owner(Charged { buffer, _charge: self })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Relaxed);
    }
}

struct Charged {
    buffer: Vec<u8>,
    _charge: Charge,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}
