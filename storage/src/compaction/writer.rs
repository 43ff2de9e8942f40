//! [`Writer`]: writes the compacted segments of a log. Within a segment, each batch begins at the offset where the
//! previous batch ends.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::control::{ControlFormat, encode_control};
use flowstone_protocol::record::cleaning::empty_batch;
use flowstone_protocol::{BatchHeader, ControlType, LeaderEpoch, Offset, RaftIndex, Timestamp};

use super::manifest::CleanedSegment;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::StorageError;
use crate::segment::batch_index::Slot;
use crate::segment::segment_name::SegmentName;
use crate::segment::slots::replace_index_file;
use crate::segment::walk::{Step, Walker};

/// Number of bytes that are written to a compacted segment at once.
const WRITE_BYTES: usize = 1 << 20;

/// A compacted segment that is being written.
#[derive(Debug)]
pub(crate) struct Writer {
    disk: Arc<dyn Disk>,
    dir: Arc<Path>,
    name: SegmentName,
    file: Arc<dyn DiskFile>,
    buffer: Vec<u8>,
    /// Size of the segment file, including the data that is still in the buffer.
    end: u64,
    slots: Vec<Slot>,
    next: Offset,
    /// Start of the current gap, as an offset and a leader epoch. The gap consists of the batches that compaction has
    /// removed since it last kept a batch. `None` if compaction kept the most recent batch.
    gap: Option<(Offset, LeaderEpoch)>,
    epoch_before: Option<LeaderEpoch>,
    /// Leader epoch of the last batch in the compacted segment that is being written, if known.
    epoch: Option<LeaderEpoch>,
    format: ControlFormat,
}

impl Writer {
    /// Creates the file for a new compacted segment. An existing file with the same name is a leftover of a failed
    /// attempt, and is removed first.
    pub(crate) fn begin(
        disk: &Arc<dyn Disk>,
        dir: &Arc<Path>,
        name: SegmentName,
        format: ControlFormat,
        epoch_before: Option<LeaderEpoch>,
    ) -> Result<Self, StorageError> {
        remove_files(&**disk, dir, name)?;
        let path = name.log_path(dir);
        let file = disk.open(&path, OpenMode::CreateNew).map_err(StorageError::io("create", &path))?;
        Ok(Self {
            disk: Arc::clone(disk),
            dir: Arc::clone(dir),
            name,
            file,
            buffer: Vec::new(),
            end: 0,
            slots: Vec::new(),
            next: name.base_offset,
            gap: None,
            epoch_before,
            epoch: epoch_before,
            format,
        })
    }

    /// Returns whether the compacted segment is still empty: no batch has been added, and no offset has been skipped.
    pub(crate) fn is_empty(&self) -> bool {
        self.next == self.name.base_offset
    }

    /// Returns the offset that the next batch must have.
    pub(crate) fn next(&self) -> Offset {
        self.next
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.end
    }

    pub(crate) fn batches(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn name(&self) -> SegmentName {
        self.name
    }

    /// Appends a batch that occupies at least one offset. For an internal control batch, `control` is the batch's type.
    ///
    /// If Raft no-op entries occupy no offset in this log, the writer itself inserts a no-op whenever the leader epoch
    /// changes. So the caller need not copy no-ops, and a copy from another replica yields the same segment whether or
    /// not it was interrupted and resumed.
    pub(crate) fn put(&mut self, header: &BatchHeader, control: Option<i16>, batch: &[u8]) -> Result<(), StorageError> {
        assert_eq!(header.base_offset, self.next, "offsets of {} are contiguous", self.name.log_file());
        self.close_gap()?;
        self.put_bytes(header, control, batch)
    }

    /// Skips the offsets up to `to`, whose records were removed. `epoch` is the leader epoch of these records.
    pub(crate) fn skip(&mut self, to: Offset, epoch: LeaderEpoch) -> Result<(), StorageError> {
        assert!(to > self.next, "offsets of {} are contiguous", self.name.log_file());
        let (from, gap_epoch) = *self.gap.get_or_insert((self.next, epoch));
        if gap_epoch != epoch || to.get() - from.get() > 1 << 31 {
            self.close_gap()?;
            self.gap = Some((self.next, epoch));
        }
        self.next = to;
        Ok(())
    }

    fn close_gap(&mut self) -> Result<(), StorageError> {
        let Some((from, epoch)) = self.gap.take() else { return Ok(()) };
        let batch = empty_batch(from, self.next, epoch);
        let header = BatchHeader::parse(&batch).expect("created above");
        self.put_bytes(&header, None, &batch)
    }

    fn put_bytes(&mut self, header: &BatchHeader, control: Option<i16>, batch: &[u8]) -> Result<(), StorageError> {
        if self.format == ControlFormat::WithoutOffset
            && self.epoch.is_some_and(|epoch| epoch != header.leader_epoch)
            && let Some(term) = header.leader_epoch.term()
        {
            // The no-op's real index is not known here, and no reader needs it.
            let index = self.name.first_index;
            let no_op = encode_control(ControlType::NoOp, term, index, header.base_offset, &[], self.format);
            let header = BatchHeader::parse(&no_op).expect("created above");
            self.add(&header, Some(ControlType::NoOp.id()), &no_op);
        }
        self.add(header, control, batch);
        if self.buffer.len() >= WRITE_BYTES { self.write() } else { Ok(()) }
    }

    fn add(&mut self, header: &BatchHeader, control: Option<i16>, batch: &[u8]) {
        let position = u32::try_from(self.end).expect("cleaned segments are far below 4 GiB");
        self.slots.push(Slot::of(header, control, position, self.name.base_offset, self.slots.last()));
        self.buffer.extend_from_slice(batch);
        self.end += batch.len() as u64;
        self.next = header.next_offset();
        self.epoch = Some(header.leader_epoch);
    }

    fn write(&mut self) -> Result<(), StorageError> {
        let position = self.end - self.buffer.len() as u64;
        let written = self.file.write_at(&self.buffer, position);
        written.map_err(StorageError::io_at("write", || self.name.log_path(&self.dir)))?;
        self.buffer.clear();
        Ok(())
    }

    /// Writes the remaining data of the compacted segment to its file. `end_index` is the index after the last Raft
    /// entry that the segment replaces. The caller must then validate the file with [`Written::verify`], and flush it.
    pub(crate) fn end(mut self, end_index: RaftIndex) -> Result<Written, StorageError> {
        self.close_gap()?;
        self.write()?;
        let Self { disk, dir, name, file, slots, next, epoch_before, end, .. } = self;
        let walker =
            Walker::new(Arc::clone(&file), end, 0, name.base_offset, name.first_index, epoch_before).of_cleaned();
        let last = slots.last();
        let segment = CleanedSegment {
            name,
            end_offset: next,
            end_index,
            bytes: end,
            batches: slots.len() as u64,
            records: last.map_or(0, |slot| u64::from(slot.records)),
            max_timestamp: last.map_or(Timestamp::NONE, |slot| slot.max_timestamp),
            epoch_before: epoch_before.unwrap_or(LeaderEpoch::NONE),
        };
        Ok(Written { disk, dir, file, slots, walker, segment })
    }

    /// Removes the unfinished segment file.
    pub(crate) fn abandon(self) {
        let Self { disk, dir, name, file, .. } = self;
        drop(file);
        // Ignore failures: the next opening removes the file.
        let _ = remove_files(&*disk, &dir, name);
    }
}

/// A compacted segment whose file is completely written. The file is read back and validated before it is flushed.
#[derive(Debug)]
pub(crate) struct Written {
    disk: Arc<dyn Disk>,
    dir: Arc<Path>,
    file: Arc<dyn DiskFile>,
    slots: Vec<Slot>,
    walker: Walker,
    segment: CleanedSegment,
}

impl Written {
    /// Reads back and validates about `bytes_max` more bytes of the new segment. Returns the number of bytes read, and
    /// whether the end of the file was reached.
    pub(crate) fn verify(&mut self, bytes_max: u64) -> Result<(u64, bool), StorageError> {
        let path = self.segment.name.log_path(&self.dir);
        let from = self.walker.position;
        while self.walker.position < self.segment.bytes && self.walker.position - from < bytes_max {
            match self.walker.step().map_err(StorageError::io("read", &path))? {
                Step::Batch { .. } | Step::Newer { .. } => {}
                Step::Clean | Step::Bad { .. } => {
                    let (position, offset) = (self.walker.position, self.walker.offset);
                    let detail = "the bytes just written cannot be read back".to_owned();
                    return Err(StorageError::Corrupt {
                        segment: self.segment.name.log_file(),
                        position,
                        offset,
                        detail,
                    });
                }
            }
        }
        let is_all = self.walker.position >= self.segment.bytes;
        Ok((self.walker.position - from, is_all))
    }

    /// Flushes the segment file and writes its index. Does not flush the directory.
    pub(crate) fn flush(self) -> Result<CleanedSegment, StorageError> {
        let path = self.segment.name.log_path(&self.dir);
        self.file.sync_data().map_err(StorageError::io("flush", &path))?;
        // The index only makes reads faster, so a failure does not matter.
        replace_index_file(&*self.disk, &self.dir, self.segment.name, &self.slots);
        Ok(self.segment)
    }

    pub(crate) fn abandon(self) {
        let Self { disk, dir, file, segment, walker, .. } = self;
        drop((file, walker));
        let _ = remove_files(&*disk, &dir, segment.name);
    }
}

/// Removes the files of a segment, if they exist.
pub(crate) fn remove_files(disk: &dyn Disk, dir: &Path, name: SegmentName) -> Result<(), StorageError> {
    for path in [name.log_path(dir), name.index_path(dir)] {
        match disk.remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(StorageError::io("remove", &path)(error));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Clips a batch to the offsets `from..to`. A batch that lies completely within the range is returned unchanged. A
/// batch that lies partly within it is shortened if it has no records and is not a control batch. Returns `None` in all
/// other cases.
pub(crate) fn within(header: &BatchHeader, batch: &Bytes, from: Offset, to: Offset) -> Option<Bytes> {
    let (first, next) = (header.base_offset.max(from), header.next_offset().min(to));
    if first == header.base_offset && next == header.next_offset() {
        return Some(batch.clone());
    }
    let is_empty = header.record_count == 0 && !header.attributes.is_control();
    (is_empty && first < next).then(|| empty_batch(first, next, header.leader_epoch))
}
