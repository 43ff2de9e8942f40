//! [`Run`]: an immutable file of sorted entries, and the search in it. `docs/internals/formats.md` describes every byte.
//!
//! ```text
//!   | leaf | leaf | inner | leaf | leaf | inner | leaf | inner | frame with the root | length of the frame |
//! ```
//! An inner block has the first entry of each of its children, and follows the last of them. Only the last block of a
//! level may be partly filled. So the place of a child is computed, and the file has no pointers.

mod block;
mod cursor;
mod writer;

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, TryGetError};
use flowstone_protocol::Offset;
use flowstone_storage::DiskFile;
use flowstone_storage::small_file::{self, FrameError};

use self::block::Layout;
pub(crate) use self::cursor::Cursor;
pub(crate) use self::writer::Writer;
use crate::entry::{ENTRY_BYTES, Entry, Wanted};
use crate::span::Span;

const MAGIC: [u8; 8] = *b"FLOWKEYS";
const VERSION: u32 = 1;
/// Version of a run of a topic with another partitioner than murmur2.
const VERSION_WITH_STRAYS: u32 = 2;
/// A frame is smaller than this, even with the largest blocks.
const FRAME_BYTES_MAX: u64 = 2 << 20;
/// Linux's ENOMEM, ENFILE and EMFILE, which say nothing about a file.
const PASSING_ERRORS: [i32; 3] = [12, 23, 24];

/// Why a run was not read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("it is not in the page cache")]
    WouldWait,
    /// The process lacks memory or file descriptors. The run may be intact.
    #[error("{0}")]
    Passing(io::Error),
    #[error("{0}")]
    Damaged(String),
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        match error.raw_os_error() {
            Some(code) if PASSING_ERRORS.contains(&code) => Self::Passing(error),
            _ => Self::Damaged(error.to_string()),
        }
    }
}

impl From<TryGetError> for Fault {
    fn from(_: TryGetError) -> Self {
        damaged("its frame is too short")
    }
}

fn damaged(detail: impl Into<String>) -> Fault {
    Fault::Damaged(detail.into())
}

/// A fault, and the run that has it.
#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) run: Arc<Run>,
    pub(crate) fault: Fault,
}

/// An open run. Only its root is in memory.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) span: Span,
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
    pub(crate) file: Arc<dyn DiskFile>,
    layout: Layout,
    blocks: u64,
    /// Number of levels of blocks. The leaves have level 0.
    levels: u16,
    /// First entry of each block of the highest level.
    root: Box<[Entry]>,
}

impl Run {
    /// Reads and checks the frame. Blocks on disk I/O.
    pub(crate) fn open(file: Arc<dyn DiskFile>) -> Result<Self, Fault> {
        let bytes = file.len()?;
        let length_at = bytes.checked_sub(4).ok_or_else(|| damaged("it is too short"))?;
        let mut length = [0; 4];
        file.read_exact_at(&mut length, length_at)?;
        let length = u64::from(u32::from_le_bytes(length));
        let frame_at = length_at.checked_sub(length).filter(|_| length <= FRAME_BYTES_MAX);
        let frame_at = frame_at.ok_or_else(|| damaged("the length of its frame is wrong"))?;
        let mut frame = vec![0; length as usize];
        file.read_exact_at(&mut frame, frame_at)?;
        let (body, has_strays) = match small_file::unframe(MAGIC, VERSION, &frame) {
            Err(FrameError::Newer { .. }) => (small_file::unframe(MAGIC, VERSION_WITH_STRAYS, &frame), true),
            body => (body, false),
        };
        let mut body = body.map_err(|error| match error {
            FrameError::Invalid(detail) => damaged(detail),
            FrameError::Newer { found } => damaged(format!("it has the newer format version {found}")),
        })?;

        let span = Span::decode(&mut body, has_strays)?;
        let (id, entries, block_entries) = (body.try_get_u64_le()?, body.try_get_u64_le()?, body.try_get_u16_le()?);
        let is_span_valid = Offset::ZERO <= span.from && span.from < span.to && span.start <= span.to;
        if !is_span_valid || block_entries < 2 || entries > bytes {
            return Err(damaged("its frame has impossible values"));
        }
        let layout = Layout { id, block_entries };
        let (levels, blocks, root_entries) = layout.shape(entries);
        if blocks.checked_mul(layout.block_bytes() as u64) != Some(frame_at) || body.len() != root_entries * ENTRY_BYTES
        {
            return Err(damaged("its size does not fit its number of entries"));
        }
        let root = body.as_chunks().0.iter().copied().map(Entry).collect();
        Ok(Self { span, entries, bytes, file, layout, blocks, levels, root })
    }

    /// Returns the random number that tells this run from any other with the same name.
    pub(crate) fn id(&self) -> u64 {
        self.layout.id
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.root)
    }

    /// Adds wanted entries to `found`, until it has enough. Waits for the disk only if `may_wait` is set.
    pub(crate) fn search(&self, wanted: &Wanted, may_wait: bool, found: &mut Vec<Entry>) -> Result<(), Fault> {
        let is_apart = wanted.offsets.end <= self.span.from || wanted.offsets.start >= self.span.to;
        if is_apart || self.entries == 0 || found.len() >= wanted.count_max {
            return Ok(());
        }
        let range = wanted.entries();
        let pivot = if wanted.is_newest_first { range.end } else { range.start };
        let mut buffer = vec![0; self.layout.block_bytes()];

        // The subtree that has the pivot begins at the block `first`. Its own block, `number`, is its last.
        let (mut first, mut number) = (0, self.blocks);
        let mut before = self.root.partition_point(|entry| *entry < pivot);
        for level in (0..self.levels).rev() {
            let blocks = self.layout.subtree_blocks(level);
            first += before.saturating_sub(1) as u64 * blocks;
            number = (first + blocks).min(number) - 1;
            if level > 0 {
                self.read(number, may_wait, &mut buffer)?;
                let block = self.layout.decode(number, &buffer)?;
                if block.level != level {
                    return Err(damaged(format!("block {number} has the wrong level")));
                }
                before = block.entries.partition_point(|entry| *entry < pivot.0);
            }
        }

        loop {
            self.read(number, may_wait, &mut buffer)?;
            let block = self.layout.decode(number, &buffer)?;
            if block.level == 0 {
                let start = block.entries.partition_point(|entry| *entry < range.start.0);
                let end = start + block.entries[start..].partition_point(|entry| *entry < range.end.0);
                wanted.take(block.entries[start..end].iter().copied().map(Entry), found);
                let goes_on = if wanted.is_newest_first { start == 0 } else { end == block.entries.len() };
                if !goes_on || found.len() == wanted.count_max {
                    return Ok(());
                }
            }
            let next = if wanted.is_newest_first { number.checked_sub(1) } else { Some(number + 1) };
            let Some(next) = next.filter(|next| *next < self.blocks) else { return Ok(()) };
            number = next;
        }
    }

    /// Fills `buffer` with the blocks from `number` on, without checking them.
    fn read(&self, number: u64, may_wait: bool, buffer: &mut [u8]) -> Result<(), Fault> {
        let position = number * self.layout.block_bytes() as u64;
        if may_wait {
            return Ok(self.file.read_exact_at(buffer, position)?);
        }
        match self.file.read_at_nowait(buffer, position) {
            Ok(Some(read)) if read == buffer.len() => Ok(()),
            // The read that waits reports errors.
            _ => Err(Fault::WouldWait),
        }
    }
}

/// Returns the frame that [`Run::open`] reads.
fn frame(span: &Span, layout: Layout, entries: u64, root: &[Entry]) -> Bytes {
    let mut body = Vec::new();
    span.encode(&mut body);
    body.put_u64_le(layout.id);
    body.put_u64_le(entries);
    body.put_u16_le(layout.block_entries);
    body.extend(root.iter().flat_map(|entry| entry.0));
    small_file::frame(MAGIC, if span.stores_strays() { VERSION_WITH_STRAYS } else { VERSION }, &body)
}
