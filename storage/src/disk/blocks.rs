//! [`Blocks`]: memory into which a file can be [read directly](super::DiskFile::read_directly).

use bytes::Bytes;

/// Alignment of a direct read's position, length and memory. It suits disks with sectors of 512 bytes too.
pub(super) const DIRECT_BLOCK_BYTES: usize = 4096;

/// Whole blocks at an aligned address.
#[derive(Debug)]
pub(super) struct Blocks {
    buffer: Vec<u8>,
    start: usize,
}

impl Blocks {
    pub(super) fn zeroed(bytes: usize) -> Self {
        let mut buffer = Vec::<u8>::with_capacity(bytes + DIRECT_BLOCK_BYTES);
        let start = buffer.as_ptr().addr().wrapping_neg() % DIRECT_BLOCK_BYTES;
        buffer.resize(start + bytes, 0);
        Self { buffer, start }
    }

    pub(super) fn bytes(&mut self) -> &mut [u8] {
        &mut self.buffer[self.start..]
    }

    pub(super) fn into_bytes(self) -> Bytes {
        Bytes::from(self.buffer).slice(self.start..)
    }
}
