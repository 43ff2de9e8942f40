//! Divides an app's memory among its uses.

/// Sizes in bytes. With one broker they add up to about the whole.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shares {
    /// Decoded values that have not changed.
    pub(super) values: usize,
    /// Blocks of the local stores.
    pub(super) blocks: usize,
    /// Writes that the local stores have not flushed.
    pub(super) memtables: usize,
    /// Of each worker: changes that wait for the commit. A commit has them twice for a moment. Restored records that
    /// wait for the local store have the same limit.
    pub(super) changes: usize,
    /// Of each worker: records that its producer holds, and those that each broker may send ahead.
    pub(super) buffer: usize,
}

impl Shares {
    pub(super) fn new(memory: usize, workers: usize) -> Self {
        Self {
            values: memory / 4,
            blocks: memory / 8,
            memtables: memory / 4,
            changes: (memory / 8 / workers).clamp(256 << 10, 64 << 20),
            buffer: (memory / 16 / workers).clamp(256 << 10, 16 << 20),
        }
    }
}
