//! Divides an app's memory among its uses.

/// Sizes in bytes. They add up to less than the whole, since buffers grow by doubling, and allocators keep what is freed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shares {
    /// Decoded values that have not changed.
    pub(super) values: usize,
    /// Blocks of the local stores.
    pub(super) blocks: usize,
    /// Writes that are not on the disk yet.
    pub(super) writes: usize,
    /// Of each worker: changes that wait for the commit. A commit has them several times for a moment. Restored records that
    /// wait for the local store have the same limit.
    pub(super) changes: usize,
    /// Of each worker: records that its producer holds, and those that each broker may send ahead.
    pub(super) buffer: usize,
}

impl Shares {
    pub(super) fn new(memory: usize, workers: usize) -> Self {
        Self {
            values: memory / 8,
            blocks: memory / 8,
            writes: memory / 4,
            changes: (memory / 16 / workers).clamp(256 << 10, 64 << 20),
            buffer: (memory / 32 / workers).clamp(256 << 10, 16 << 20),
        }
    }
}
