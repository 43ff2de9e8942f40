//! [`IntactBatches`]: finds the batches of a damaged segment, also those behind the damage.
//!
//! A checksum covers neither offset nor epoch, and a record's value may contain whole batches. So the first batch
//! behind damaged bytes needs one more witness:
//!
//! - It is a control batch of the log, which repeats its offset and epoch under the checksum.
//! - The index file lists it.
//! - The next batch continues it.
//! - Its epoch is the known one, and its offset follows from the damaged batch's header or from a file's name.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flowstone_protocol::batch::{MAGIC, crc_of, verify_crc};
use flowstone_protocol::control::decode_control;
use flowstone_protocol::{
    BatchError, BatchHeader, ControlRecord, ControlType, HEADER_BYTES, LeaderEpoch, Offset, RaftIndex,
};

use crate::checkpoint::{EpochStart, LOG_FORMAT_VERSION};
use crate::disk::{Disk, DiskFile, OpenMode, small_file};
use crate::error::OpenError;
use crate::log::epochs::Epochs;
use crate::repair::scrub::is_unreadable;
use crate::segment::batch_index::{Slot, valid_prefix};
use crate::segment::segment_name::SegmentName;

/// Number of bytes that are read at once, unless a batch is larger.
const WINDOW_BYTES: u64 = 1 << 20;
/// Number of bytes that a search looks at in one step. Most steps find them in the window.
const SEARCH_BYTES: u64 = 16 << 10;
/// Size of the pieces in which a window with unreadable parts is read.
const SECTOR_BYTES: u64 = 512;
/// Position of the magic byte in a batch.
const MAGIC_AT: u64 = 16;

/// Reads a file through a window. Sectors that the disk cannot read become zeros.
#[derive(Debug)]
pub(super) struct Reader {
    file: Arc<dyn DiskFile>,
    pub(super) len: u64,
    window: Vec<u8>,
    window_at: u64,
    has_bad_sectors: bool,
}

impl Reader {
    pub(super) fn open(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        let file = disk.open(path, OpenMode::Read)?;
        Ok(Self { len: file.len()?, file, window: Vec::new(), window_at: 0, has_bad_sectors: false })
    }

    /// Returns `count` bytes from position `at` on, or fewer at the end of the file.
    pub(super) fn bytes(&mut self, at: u64, count: u64) -> io::Result<&[u8]> {
        let at = at.min(self.len);
        let count = count.min(self.len - at);
        if at < self.window_at || at + count > self.window_at + self.window.len() as u64 {
            self.fill(at, count.max(WINDOW_BYTES).min(self.len - at)).inspect_err(|_| self.window.clear())?;
        }
        Ok(&self.window[(at - self.window_at) as usize..][..count as usize])
    }

    fn fill(&mut self, from: u64, count: u64) -> io::Result<()> {
        self.window.resize(usize::try_from(count).map_err(io::Error::other)?, 0);
        self.window_at = from;
        match self.file.read_exact_at(&mut self.window, from) {
            Err(error) if is_unreadable(&error) => {}
            read => return read,
        }
        let mut at = from;
        while at < from + count {
            let end = (at + 1).next_multiple_of(SECTOR_BYTES).min(from + count);
            let sector = &mut self.window[(at - from) as usize..(end - from) as usize];
            match self.file.read_exact_at(sector, at) {
                Err(error) if is_unreadable(&error) => {
                    sector.fill(0);
                    self.has_bad_sectors = true;
                }
                read => read?,
            }
            at = end;
        }
        Ok(())
    }

    /// Returns the position of the first byte from `at` on for which `is_wanted` returns true.
    fn find(&mut self, mut at: u64, is_wanted: impl Fn(u8) -> bool) -> io::Result<Option<u64>> {
        while at < self.len {
            if let Some(within) = self.bytes(at, SEARCH_BYTES)?.iter().position(|byte| is_wanted(*byte)) {
                return Ok(Some(at + within as u64));
            }
            at += SEARCH_BYTES;
        }
        Ok(None)
    }
}

/// A batch whose checksum is right.
#[derive(Debug)]
pub(super) struct Intact {
    pub(super) header: BatchHeader,
    pub(super) position: u64,
    pub(super) control: Option<ControlRecord>,
    /// Raft index of the batch; `None` in a cleaned segment, or if the number of lost batches before it is unknown.
    pub(super) index: Option<RaftIndex>,
}

impl Intact {
    pub(super) fn end_position(&self) -> u64 {
        self.position + self.header.total_bytes() as u64
    }

    pub(super) fn is_no_op(&self) -> bool {
        self.control.as_ref().is_some_and(|control| control.ctype == ControlType::NoOp)
    }

    /// Returns whether this batch can follow one of `epoch` that ends before `offset`.
    fn follows(&self, offset: Offset, epoch: LeaderEpoch) -> bool {
        let own = self.header.leader_epoch;
        self.header.base_offset == offset && (own == epoch || (own > epoch && self.is_no_op()))
    }
}

#[derive(Debug)]
pub(super) struct IntactBatches {
    reader: Reader,
    path: PathBuf,
    name: SegmentName,
    /// Base offset of the next file that begins at a higher offset.
    next_base: Option<Offset>,
    /// Valid part of the index file.
    slots: Vec<Slot>,
    /// Position, offset and index that follow the last batch that was found, and its epoch.
    position: u64,
    offset: Offset,
    index: Option<RaftIndex>,
    epoch: Option<LeaderEpoch>,
    count: usize,
    /// Whether the index file agrees with all batches so far.
    is_indexed: bool,
    has_skipped: bool,
    /// Whether other bytes than zeros follow the last batch. Known once [`Self::next_batch`] has returned `None`.
    pub(super) is_end_damaged: bool,
}

impl IntactBatches {
    pub(super) fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        name: SegmentName,
        next_base: Option<Offset>,
    ) -> Result<Self, OpenError> {
        let path = name.log_path(dir);
        Ok(Self {
            reader: Reader::open(&**disk, &path).map_err(OpenError::io("open", &path))?,
            path,
            name,
            next_base,
            slots: valid_prefix(name, &small_file::read_file(disk, &name.index_path(dir)).unwrap_or_default()),
            position: 0,
            offset: name.base_offset,
            index: (!name.is_cleaned()).then_some(name.first_index),
            epoch: None,
            count: 0,
            is_indexed: true,
            has_skipped: false,
            is_end_damaged: false,
        })
    }

    /// Returns the next intact batch. `epochs` lists the epochs that the log is known to have.
    pub(super) fn next_batch(&mut self, epochs: &[EpochStart]) -> Result<Option<Intact>, OpenError> {
        let here = self.batch_at(self.position)?;
        let mut found = match here.filter(|it| self.epoch.is_some_and(|epoch| it.follows(self.offset, epoch))) {
            Some(next) => Intact { index: self.index, ..next },
            None => match self.search(epochs)? {
                Some(found) => found,
                None => return Ok(None),
            },
        };
        if !self.name.is_cleaned() {
            found.index = found.control.as_ref().map(|control| control.index).or(found.index);
        }
        self.has_skipped |= (found.position, found.header.base_offset) != (self.position, self.offset);
        if self.is_indexed {
            let control = found.control.as_ref().map(|control| control.ctype.id());
            let before = self.count.checked_sub(1).and_then(|number| self.slots.get(number));
            let slot = Slot::of(&found.header, control, found.position as u32, self.name.base_offset, before);
            self.is_indexed = self.slots.get(self.count) == Some(&slot);
        }
        self.count += 1;
        (self.position, self.offset) = (found.end_position(), found.header.next_offset());
        (self.index, self.epoch) = (found.index.map(RaftIndex::next), Some(found.header.leader_epoch));
        Ok(Some(found))
    }

    pub(super) fn bytes_of(&mut self, batch: &Intact) -> Result<&[u8], OpenError> {
        self.bytes(batch.position, batch.header.total_bytes() as u64)
    }

    /// Returns whether the file has anything but intact batches and trailing zeros.
    pub(super) fn is_damaged(&self) -> bool {
        self.has_skipped || self.is_end_damaged || self.reader.has_bad_sectors
    }

    /// Returns whether the index file lists exactly the batches that were found.
    pub(super) fn is_indexed(&self) -> bool {
        self.is_indexed && self.count == self.slots.len()
    }

    /// Returns the first batch from the current position on that has a witness.
    fn search(&mut self, epochs: &[EpochStart]) -> Result<Option<Intact>, OpenError> {
        let from = self.position;
        if self.find(from, |byte| byte != 0)?.is_none() {
            return Ok(None);
        }
        // The header of the batch that is being skipped, if it seems to be one.
        let has_checksum = self.batch_at(from)?.is_some();
        let skipped = self.header_at(from)?.filter(|header| has_checksum || header.base_offset == self.offset);
        let mut at = from + MAGIC_AT;
        while let Some(magic) = self.find(at, |byte| byte == MAGIC as u8)? {
            at = magic + 1;
            let position = magic - MAGIC_AT;
            if self.header_at(position)?.is_some_and(|header| self.is_in_range(&header, position))
                && let Some(found) = self.batch_at(position)?
                && let Some(found) = self.witnessed(found, skipped.as_ref(), epochs)?
            {
                return Ok(Some(found));
            }
        }
        self.is_end_damaged = true;
        Ok(None)
    }

    fn is_in_range(&self, header: &BatchHeader, position: u64) -> bool {
        header.base_offset >= self.offset
            && header.base_offset <= self.name.base_offset.plus(u32::MAX.into())
            && (position == 0 || self.next_base.is_none_or(|next| header.next_offset() <= next))
            && header.leader_epoch >= self.epoch.unwrap_or(LeaderEpoch::new(1))
    }

    /// Returns `found` with its index, if it has a witness.
    fn witnessed(
        &mut self,
        found: Intact,
        skipped: Option<&BatchHeader>,
        epochs: &[EpochStart],
    ) -> Result<Option<Intact>, OpenError> {
        let (header, distance) = (found.header, found.position - self.position);
        let listed = self.slots.binary_search_by_key(&found.position, |slot| u64::from(slot.position)).ok();
        if let Some(number) = listed
            && self.slots[number].base_offset(self.name.base_offset) == header.base_offset
            && self.slots[number].epoch == header.leader_epoch
        {
            let index = (!self.name.is_cleaned()).then(|| self.name.first_index.plus(number as u64));
            return Ok(Some(Intact { index, ..found }));
        }
        // The offset and the index that a batch must have here, if the number of skipped batches is known.
        let expected = match skipped {
            _ if distance == 0 => Some((self.offset, self.index)),
            Some(skipped) if distance <= skipped.total_bytes() as u64 => {
                // Inside the skipped batch, this is part of a record, unless only that batch's length is damaged.
                let is_next = distance == skipped.total_bytes() as u64
                    || (distance >= HEADER_BYTES as u64 && crc_of(self.bytes(self.position, distance)?) == skipped.crc);
                if !is_next {
                    return Ok(None);
                }
                Some((self.offset.plus(skipped.offsets()), self.index.map(RaftIndex::next)))
            }
            _ => None,
        };
        let expected = expected.filter(|(offset, _)| *offset == header.base_offset);
        let known_epochs = [self.epoch, Epochs::at_offset(epochs, header.base_offset)];
        let is_placed = listed.is_none()
            && (expected.is_some() || self.next_base == Some(header.next_offset()))
            && (known_epochs == [None, None] || known_epochs.contains(&Some(header.leader_epoch)));
        let is_continued = |next: Intact| next.follows(header.next_offset(), header.leader_epoch);
        let has_witness =
            found.control.is_some() || is_placed || self.batch_at(found.end_position())?.is_some_and(is_continued);
        Ok(has_witness.then(|| Intact { index: expected.and_then(|(_, index)| index), ..found }))
    }

    fn header_at(&mut self, position: u64) -> Result<Option<BatchHeader>, OpenError> {
        Ok(BatchHeader::parse(self.bytes(position, HEADER_BYTES as u64)?).ok())
    }

    /// Returns the batch at `position` if its checksum is right. Fails if a newer release wrote it.
    fn batch_at(&mut self, position: u64) -> Result<Option<Intact>, OpenError> {
        let left = self.reader.len.saturating_sub(position);
        let Some(header) = self.header_at(position)?.filter(|header| header.total_bytes() as u64 <= left) else {
            return Ok(None);
        };
        let batch = self.bytes(position, header.total_bytes() as u64)?;
        let checked = match header.attributes.is_own_control() {
            true => decode_control(batch).map(Some),
            false => verify_crc(batch).map(|()| None),
        };
        match checked {
            Ok(control) => Ok(Some(Intact { header, position, control, index: None })),
            Err(BatchError::UnknownControlType { .. }) => {
                let (path, known) = (self.path.clone(), LOG_FORMAT_VERSION);
                Err(OpenError::NewerFormat { path, found: known + 1, known })
            }
            Err(_) => Ok(None),
        }
    }

    fn bytes(&mut self, at: u64, count: u64) -> Result<&[u8], OpenError> {
        self.reader.bytes(at, count).map_err(OpenError::io("read", &self.path))
    }

    fn find(&mut self, at: u64, is_wanted: impl Fn(u8) -> bool) -> Result<Option<u64>, OpenError> {
        self.reader.find(at, is_wanted).map_err(OpenError::io("read", &self.path))
    }
}
