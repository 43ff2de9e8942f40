//! [`Blocks`]: memory with which a file can be read or [written directly](super::DiskFile::write_directly).

use bytes::Bytes;

/// Size of a block of the real disk, and alignment of the memory for any disk. A disk that accepts 512 bytes usually
/// has sectors of this size, and would rewrite the neighbours of a smaller write.
pub(crate) const DIRECT_BLOCK_BYTES: usize = 4096;

/// Whole blocks at an aligned address.
#[derive(Debug)]
pub(crate) struct Blocks {
    buffer: Vec<u8>,
    start: usize,
}

impl Blocks {
    /// Returns `bytes` bytes: what `fill` appends to its argument, and then zeros.
    pub(crate) fn new(bytes: usize, fill: impl FnOnce(&mut Vec<u8>)) -> Self {
        let mut buffer = Vec::<u8>::with_capacity(bytes + DIRECT_BLOCK_BYTES);
        let start = buffer.as_ptr().addr().wrapping_neg() % DIRECT_BLOCK_BYTES;
        buffer.resize(start, 0);
        fill(&mut buffer);
        assert!(buffer.len() <= start + bytes, "{} bytes do not fit into {bytes}", buffer.len() - start);
        buffer.resize(start + bytes, 0);
        Self { buffer, start }
    }

    pub(crate) fn bytes(&mut self) -> &mut [u8] {
        &mut self.buffer[self.start..]
    }

    pub(super) fn into_bytes(self) -> Bytes {
        Bytes::from(self.buffer).slice(self.start..)
    }
}
