//! [`Writer`]: writes a run in one pass, with one block of each level in memory.

use std::io;

use bytes::BufMut;
use flowstone_storage::DiskFile;

use super::block::Layout;
use super::frame;
use crate::entry::Entry;
use crate::span::Span;

/// Size from which finished blocks are written to the file.
const BUFFER_BYTES: usize = 256 << 10;

/// A run that is being written. All calls must get the same file, and block on disk I/O.
#[derive(Debug)]
pub(crate) struct Writer {
    layout: Layout,
    /// The unfinished block of each level. The last becomes the root.
    levels: Vec<Vec<Entry>>,
    entries: u64,
    blocks: u64,
    buffer: Vec<u8>,
    position: u64,
}

impl Writer {
    pub(crate) fn new(id: u64, block_entries: u16) -> Self {
        let layout = Layout { id, block_entries: block_entries.max(2) };
        Self { layout, levels: vec![Vec::new(); 2], entries: 0, blocks: 0, buffer: Vec::new(), position: 0 }
    }

    /// Returns an upper bound for the size of a run with `entries` entries.
    pub(crate) fn bytes_for(&self, entries: u64) -> u64 {
        let (_, blocks, _) = self.layout.shape(entries);
        (blocks + 1) * self.layout.block_bytes() as u64 + 128
    }

    /// Adds an entry, which must be above all earlier ones.
    pub(crate) fn push(&mut self, file: &dyn DiskFile, entry: Entry) -> io::Result<()> {
        self.entries += 1;
        // A full block is finished only when more follows, because it may be the root.
        let mut level = 0;
        while self.levels[level].len() == usize::from(self.layout.block_entries) {
            self.close(level);
            level += 1;
        }
        self.levels[0].push(entry);
        if self.buffer.len() >= BUFFER_BYTES { self.write(file) } else { Ok(()) }
    }

    /// Writes the remaining blocks and the frame. Does not flush.
    pub(crate) fn finish(mut self, file: &dyn DiskFile, span: &Span) -> io::Result<()> {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            if !self.levels[level].is_empty() {
                self.close(level);
            }
            level += 1;
        }
        let frame = frame(span, self.layout, self.entries, &self.levels[level]);
        self.buffer.extend_from_slice(&frame);
        self.buffer.put_u32_le(frame.len() as u32);
        self.write(file)
    }

    /// Finishes the block of `level`, and names it in its parent.
    fn close(&mut self, level: usize) {
        if level + 1 == self.levels.len() {
            self.levels.push(Vec::new());
        }
        let first = self.levels[level][0];
        self.levels[level + 1].push(first);
        self.layout.encode(self.blocks, level as u16, &self.levels[level], &mut self.buffer);
        self.blocks += 1;
        self.levels[level].clear();
    }

    fn write(&mut self, file: &dyn DiskFile) -> io::Result<()> {
        file.write_at(&self.buffer, self.position)?;
        self.position += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}
