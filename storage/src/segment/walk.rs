//! Reads a segment's bytes batch by batch, for recovery, for rebuilding an index, and for inspection.

use std::io;
use std::sync::Arc;

use flowstone_protocol::batch::verify_crc;
use flowstone_protocol::control::decode_control;
use flowstone_protocol::{BatchError, BatchHeader, ControlType, HEADER_BYTES, LeaderEpoch, Offset, RaftIndex};

use crate::disk::DiskFile;

/// Number of bytes that are read at once, unless a batch is larger.
const WINDOW_BYTES: u64 = 64 << 10;

/// A block of zeros, used to detect and to write zero-filled parts of files.
pub(crate) static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// Result of [`Walker::step`]: what the segment contains at the reader's position.
#[derive(Debug)]
pub(crate) enum Step {
    /// The segment has a complete batch at this position, with a correct CRC and the expected offset, Raft index and
    /// leader epoch. `control` is the batch's control type if it is one of Flowstone's own control batches, such as a
    /// Raft no-op.
    Batch { header: BatchHeader, position: u64, control: Option<i16> },
    /// The segment has no more batches: the file ends here, or only zeros follow.
    Clean,
    /// Bytes that are not a valid batch of this segment.
    Bad { detail: String },
    /// A complete control batch of a type that this release does not know, because a newer release wrote it.
    Newer { ctype: i16 },
}

/// Sequential reader of a segment that checks each batch against the expected offset and Raft index.
#[derive(Debug)]
pub(crate) struct Walker {
    file: Arc<dyn DiskFile>,
    /// Length of the segment file in bytes.
    pub(crate) len: u64,
    pub(crate) position: u64,
    pub(crate) offset: Offset,
    pub(crate) index: RaftIndex,
    /// Leader epoch of the previous batch; `None` at the beginning of a log whose earlier entries were deleted.
    pub(crate) epoch: Option<LeaderEpoch>,
    /// Whether the segment is uncompacted. Only then is each batch a Raft entry whose Raft index can be checked.
    is_raft: bool,
    window: Vec<u8>,
    window_at: u64,
}

impl Walker {
    pub(crate) fn new(
        file: Arc<dyn DiskFile>,
        len: u64,
        position: u64,
        offset: Offset,
        index: RaftIndex,
        epoch: Option<LeaderEpoch>,
    ) -> Self {
        Self { file, len, position, offset, index, epoch, is_raft: true, window: Vec::new(), window_at: 0 }
    }

    /// Configures the reader for a compacted segment. The reader then does not check Raft indexes, because compacted
    /// batches have none.
    pub(crate) fn of_cleaned(mut self) -> Self {
        self.is_raft = false;
        self
    }

    /// Returns the bytes of the batch that the reader has just read. `position` is the batch's position in the segment
    /// file, and `bytes` is its length.
    pub(crate) fn batch_at(&mut self, position: u64, bytes: usize) -> io::Result<&[u8]> {
        self.bytes(position, bytes as u64)
    }

    /// Reads the next batch, if there is one, and moves the reader after it.
    pub(crate) fn step(&mut self) -> io::Result<Step> {
        let left = self.len.saturating_sub(self.position);
        if left == 0 {
            return Ok(Step::Clean);
        }
        let head_bytes = left.min(HEADER_BYTES as u64);
        let position = self.position;
        let head = self.bytes(position, head_bytes)?;
        if head == &ZEROS[..head.len()] {
            return Ok(match self.first_nonzero()? {
                None => Step::Clean,
                Some(at) => Step::Bad { detail: format!("zeros are followed by other bytes at position {at}") },
            });
        }
        let header = match BatchHeader::parse(head) {
            Ok(header) => header,
            Err(error) => return Ok(Step::Bad { detail: error.to_string() }),
        };
        let batch_bytes = header.total_bytes() as u64;
        if batch_bytes > left {
            return Ok(Step::Bad { detail: format!("a batch of {batch_bytes} bytes, but only {left} bytes are left") });
        }
        let (offset, index, epoch) = (self.offset, self.index, self.epoch);
        let is_raft = self.is_raft;
        let batch = self.bytes(position, batch_bytes)?;
        let control = match check_placed(batch, &header, offset, is_raft.then_some(index), epoch) {
            Ok(control) => control,
            Err(Wrong::Newer { ctype }) => return Ok(Step::Newer { ctype }),
            Err(Wrong::Bad(detail)) => return Ok(Step::Bad { detail }),
        };
        self.position += batch_bytes;
        self.offset = header.next_offset();
        self.index = index.next();
        self.epoch = Some(header.leader_epoch);
        Ok(Step::Batch { header, position, control })
    }

    fn first_nonzero(&mut self) -> io::Result<Option<u64>> {
        let mut at = self.position;
        while at < self.len {
            let count = (self.len - at).min(WINDOW_BYTES);
            let bytes = self.bytes(at, count)?;
            if bytes != &ZEROS[..bytes.len()] {
                let within = bytes.iter().position(|byte| *byte != 0).unwrap_or(0);
                return Ok(Some(at + within as u64));
            }
            at += count;
        }
        Ok(None)
    }

    /// Returns `count` bytes of the file from position `at` on. They must all be within the file's length.
    fn bytes(&mut self, at: u64, count: u64) -> io::Result<&[u8]> {
        let window_end = self.window_at + self.window.len() as u64;
        if at < self.window_at || at + count > window_end {
            let want = count.max(WINDOW_BYTES).min(self.len - at);
            // The caller has checked this against the file's length, which limits the memory.
            self.window.resize(usize::try_from(want).map_err(io::Error::other)?, 0);
            self.window_at = at;
            if let Err(error) = self.file.read_exact_yielding(&mut self.window, at) {
                self.window.clear();
                return Err(error);
            }
        }
        let from = (at - self.window_at) as usize;
        Ok(&self.window[from..from + count as usize])
    }
}

/// Why a batch is not valid at its position in the log.
pub(crate) enum Wrong {
    Bad(String),
    /// The batch is intact, but has a control type from a newer Flowstone release, which this release does not know.
    Newer {
        ctype: i16,
    },
}

impl Wrong {
    /// Separates real damage from an unknown batch type. Returns `Err` with a description if the rejected batch is
    /// damaged. Returns `Ok` if the batch is intact, and was rejected only because a newer release wrote it.
    pub(crate) fn unless_newer(self) -> Result<(), String> {
        match self {
            Self::Bad(detail) => Err(detail),
            Self::Newer { .. } => Ok(()),
        }
    }
}

/// Validates `batch` against the expected offset and Raft index, and the preceding batch's leader `epoch`. Returns the
/// batch's control type if it is one of Flowstone's own control batches, such as a Raft no-op. Returns `None` for data
/// batches and transaction markers.
///
/// The CRC does not cover offset and epoch, so both are checked separately. The epoch may change only at a Raft no-op,
/// which stores a CRC-protected copy of the new epoch. A flipped bit in the epoch is therefore never mistaken for a
/// higher Raft term.
pub(crate) fn check(
    batch: &[u8],
    header: &BatchHeader,
    offset: Offset,
    index: RaftIndex,
    epoch: Option<LeaderEpoch>,
) -> Result<Option<i16>, Wrong> {
    check_placed(batch, header, offset, Some(index), epoch)
}

/// Validates a batch like [`check`], but the expected Raft `index` is optional. Pass `None` for a compacted segment,
/// whose Raft indexes are unknown.
///
/// The leader epoch is always checked. This works for compacted segments too, because compaction keeps the Raft no-op
/// that begins each epoch.
pub(crate) fn check_placed(
    batch: &[u8],
    header: &BatchHeader,
    offset: Offset,
    index: Option<RaftIndex>,
    epoch: Option<LeaderEpoch>,
) -> Result<Option<i16>, Wrong> {
    verify_crc(batch).map_err(|error| Wrong::Bad(error.to_string()))?;
    if header.base_offset != offset {
        return Err(Wrong::Bad(format!("a batch with base offset {}, expected {offset}", header.base_offset)));
    }
    let mut control = None;
    let mut is_no_op = false;
    if header.attributes.is_own_control() {
        let record = decode_control(batch).map_err(|error| match error {
            BatchError::UnknownControlType { ctype } => Wrong::Newer { ctype },
            error => Wrong::Bad(error.to_string()),
        })?;
        if let Some(index) = index.filter(|index| *index != record.index) {
            return Err(Wrong::Bad(format!("a control batch of entry {}, expected {index}", record.index)));
        }
        control = Some(record.ctype.id());
        is_no_op = record.ctype == ControlType::NoOp;
    }
    let epoch_is_right = match epoch {
        Some(epoch) if is_no_op => header.leader_epoch >= epoch,
        Some(epoch) => header.leader_epoch == epoch,
        None => true,
    };
    if epoch_is_right {
        Ok(control)
    } else {
        let epoch = epoch.unwrap_or(LeaderEpoch::NONE);
        Err(Wrong::Bad(format!("a batch with leader epoch {} after epoch {epoch}", header.leader_epoch)))
    }
}
