//! Writes a rebuilt log, and puts it in the place of the damaged one.
//!
//! The new log is written where a copy from another replica would be, and takes effect in the same way: by its
//! manifest, which is written last. Until then, the damaged log is unchanged.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::control::{decode_control, encode_control};
use flowstone_protocol::{BatchHeader, ControlFormat, ControlType, HEADER_BYTES, Marker, Offset, RaftIndex};

use super::intact_batches::Reader;
use super::{Content, Piece, Rebuild, stored_marker};
use crate::checkpoint::{CREATION_INDEX, Checkpoint, EpochStart};
use crate::compaction::writer::Writer;
use crate::compaction::{CleanedSegment, Cleaning};
use crate::disk::disk_space::check_disk_space;
use crate::disk::{Disk, OpenMode, small_file};
use crate::error::StorageError;
use crate::log::LogConfig;
use crate::repair::incoming::{incoming_dir, swap_in};
use crate::repair::install::Install;
use crate::segment::SEGMENT_BYTES_MAX;
use crate::segment::batch_index::valid_prefix;
use crate::segment::segment_name::SegmentName;
use crate::segment::slots::replace_index_file;

/// Maximum number of offsets in a segment, and so in a batch without records.
const OFFSETS_MAX: i64 = 1 << 31;
/// Number of bytes of a file that are copied at once.
const COPY_BYTES: u64 = 1 << 20;

impl Rebuild {
    /// Replaces the damaged log by the new one, whose group has the encoded members `membership`. First links the
    /// damaged files into the directory `aside`. All is durable on return.
    ///
    /// A crash or a failure leaves the damaged log or the new one. In the first case, plan again.
    pub fn finish(self, membership: Bytes, config: &LogConfig, aside: &Path) -> Result<(), StorageError> {
        let Self { disk, dir, identity, .. } = &self;
        Install::abandon(disk, dir)?;
        let incoming = incoming_dir(dir);
        if let Err(error) = self.write(&incoming, membership, config).and_then(|()| self.set_aside(aside)) {
            // Frees the disk space. If this fails too, the next opening removes the files.
            let _ = Install::abandon(disk, dir);
            return Err(error);
        }
        identity.write(disk, &incoming)?;
        swap_in(disk, dir).map(|_| ())
    }

    /// Writes all files of the new log but its manifest.
    fn write(&self, incoming: &Path, membership: Bytes, config: &LogConfig) -> Result<(), StorageError> {
        let disk = &self.disk;
        create_dir(&**disk, incoming)?;
        let copied = self.pieces.iter().map(|piece| match &piece.content {
            Content::Batches { positions, is_linked: false, .. } => positions.end - positions.start,
            _ => 0,
        });
        check_disk_space(&**disk, incoming, copied.sum(), config.headroom_on(&**disk))?;
        let mut output = Output {
            plan: self,
            config,
            dir: Arc::from(incoming),
            writer: None,
            next_index: self.first_index(),
            cleaning: self.cleaning.clone(),
        };
        for Piece { offsets, content } in &self.pieces {
            match content {
                Content::Batches { file, is_linked: true, .. } => output.link(*file, offsets.end)?,
                Content::Batches { file, positions, .. } => output.copy(*file, positions.clone())?,
                Content::Gap { aborts } => output.fill(offsets.clone(), aborts)?,
            }
        }
        output.close()?;
        let Output { mut cleaning, next_index, .. } = output;
        let mut checkpoint = Checkpoint { membership, ..self.checkpoint.clone() };
        if let Some(last) = cleaning.segments.last_mut() {
            // A copy by offset needs an index for each batch, and may add a no-op for each epoch.
            checkpoint.applied = checkpoint.applied.max(next_index.plus(checkpoint.epochs.len() as u64));
            last.end_index = checkpoint.applied.next();
        }
        if cleaning != Cleaning::nothing() {
            cleaning.write(disk, incoming)?;
        }
        let path = incoming.join(Checkpoint::file_name(checkpoint.applied));
        small_file::replace_file(disk, &path, &checkpoint.encode()).map_err(StorageError::io("write", &path))?;
        disk.sync_dir(incoming).map_err(StorageError::io("flush", incoming))
    }

    /// Returns the index in the name of the first segment. The epoch of the entry before it must be known.
    fn first_index(&self) -> RaftIndex {
        match self.pieces.first().map(|first| first.offsets.start) {
            Some(offset) if offset > Offset::ZERO => self.epoch_at(offset).index.next(),
            _ => CREATION_INDEX.next(),
        }
    }

    /// Returns the start of the epoch that has `offset`, or of the oldest known one. A log with pieces has an epoch.
    fn epoch_at(&self, offset: Offset) -> &EpochStart {
        let epochs = &self.checkpoint.epochs;
        &epochs[epochs.partition_point(|start| start.offset <= offset).saturating_sub(1)]
    }

    fn set_aside(&self, aside: &Path) -> Result<(), StorageError> {
        if self.survey.damaged_files.is_empty() {
            return Ok(());
        }
        create_dir(&*self.disk, aside)?;
        for name in &self.survey.damaged_files {
            let from = self.dir.join(name);
            link_or_copy(&*self.disk, &from, &aside.join(name)).map_err(StorageError::io("set aside", &from))?;
        }
        self.disk.sync_dir(aside).map_err(StorageError::io("flush", aside))
    }
}

/// The cleaned segments of the new log.
struct Output<'a> {
    plan: &'a Rebuild,
    config: &'a LogConfig,
    dir: Arc<Path>,
    writer: Option<Writer>,
    /// Index in the name of the segment that is being written, or else of the next one.
    next_index: RaftIndex,
    cleaning: Cleaning,
}

impl Output<'_> {
    /// Makes the whole of `file`, which ends before `end_offset`, a segment of the new log.
    fn link(&mut self, file: SegmentName, end_offset: Offset) -> Result<(), StorageError> {
        self.close()?;
        let (disk, name) = (&self.plan.disk, self.name_at(file.base_offset));
        let (from, index_path) = (file.log_path(&self.plan.dir), file.index_path(&self.plan.dir));
        let index = small_file::read_file(disk, &index_path).map_err(StorageError::io("read", &index_path))?;
        let slots = valid_prefix(file, &index);
        let (Some(first), Some(last)) = (slots.first(), slots.last()) else { return Err(changed(&index_path)) };
        link_or_copy(&**disk, &from, &name.log_path(&self.dir)).map_err(StorageError::io("link", &from))?;
        replace_index_file(&**disk, &self.dir, name, &slots);
        self.add(CleanedSegment {
            name,
            end_offset,
            end_index: name.first_index.plus(slots.len() as u64),
            bytes: last.end_position(),
            batches: slots.len() as u64,
            records: last.records.into(),
            max_timestamp: last.max_timestamp,
            epoch_before: first.epoch,
        });
        Ok(())
    }

    fn copy(&mut self, file: SegmentName, positions: Range<u64>) -> Result<(), StorageError> {
        let path = file.log_path(&self.plan.dir);
        let mut reader = Reader::open(&*self.plan.disk, &path).map_err(StorageError::io("open", &path))?;
        let mut at = positions.start;
        while at < positions.end {
            let head = reader.bytes(at, HEADER_BYTES as u64).map_err(StorageError::io("read", &path))?;
            let header = BatchHeader::parse(head).map_err(|_| changed(&path))?;
            let batch = reader.bytes(at, header.total_bytes() as u64).map_err(StorageError::io("read", &path))?;
            if self.writer.as_ref().is_some_and(|writer| writer.next() != header.base_offset) {
                return Err(changed(&path));
            }
            // The writer adds the no-ops that take no offset.
            if header.takes_offsets() {
                self.put(&header, batch)?;
            }
            at += header.total_bytes() as u64;
        }
        Ok(())
    }

    /// Fills `offsets` with batches without records, with `aborts`, and with the no-ops that take an offset.
    fn fill(&mut self, offsets: Range<Offset>, mut aborts: &[(Offset, Marker)]) -> Result<(), StorageError> {
        let (plan, mut at) = (self.plan, offsets.start);
        let format = plan.identity.control_format;
        while at < offsets.end {
            let start = plan.epoch_at(at);
            let mut to = at.next();
            if let Some(((_, marker), later)) = aborts.split_first().filter(|((offset, _), _)| *offset == at) {
                let (header, batch) = stored_marker(marker, at, start.epoch, plan.now);
                self.put(&header, &batch)?;
                aborts = later;
            } else if start.offset == at && format == ControlFormat::WithOffset {
                let term = start.epoch.term().unwrap_or_default();
                let batch = encode_control(ControlType::NoOp, term, start.index, at, &[], format);
                self.put(&BatchHeader::parse(&batch).expect("created above"), &batch)?;
            } else {
                let next_epoch = plan.checkpoint.epochs.iter().map(|start| start.offset).find(|offset| *offset > at);
                let stops = next_epoch.into_iter().chain(aborts.first().map(|(offset, _)| *offset));
                to = stops.fold(offsets.end.min(at.plus(OFFSETS_MAX)), Offset::min);
                self.writer_for(at..to, HEADER_BYTES)?.skip(to, start.epoch)?;
            }
            at = to;
        }
        Ok(())
    }

    fn put(&mut self, header: &BatchHeader, batch: &[u8]) -> Result<(), StorageError> {
        let control = header.attributes.is_own_control().then(|| decode_control(batch).ok()).flatten();
        let writer = self.writer_for(header.base_offset..header.next_offset(), batch.len())?;
        writer.put(header, control.map(|control| control.ctype.id()), batch)
    }

    /// Returns the writer of a segment that has space for a batch of `bytes` with these offsets.
    fn writer_for(&mut self, offsets: Range<Offset>, bytes: usize) -> Result<&mut Writer, StorageError> {
        let is_full = self.writer.as_ref().is_some_and(|writer| {
            writer.bytes() + bytes as u64 > self.config.segment_bytes.min(SEGMENT_BYTES_MAX)
                || writer.batches() >= self.config.segment_batches_max as usize
                || offsets.end > writer.name().base_offset.plus(OFFSETS_MAX)
        });
        if is_full {
            self.close()?;
        }
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => {
                let (name, format) = (self.name_at(offsets.start), self.plan.identity.control_format);
                Writer::begin(&self.plan.disk, &self.dir, name, format, None)?
            }
        };
        Ok(self.writer.insert(writer))
    }

    fn close(&mut self) -> Result<(), StorageError> {
        let Some(writer) = self.writer.take() else { return Ok(()) };
        // The number of batches is known only afterwards.
        let mut written = writer.end(self.next_index)?;
        written.verify(u64::MAX)?;
        let segment = written.flush()?;
        self.add(CleanedSegment { end_index: self.next_index.plus(segment.batches), ..segment });
        Ok(())
    }

    fn name_at(&self, base_offset: Offset) -> SegmentName {
        SegmentName { base_offset, first_index: self.next_index, cleaned: self.cleaning.next_number }
    }

    fn add(&mut self, segment: CleanedSegment) {
        self.next_index = segment.end_index;
        self.cleaning.next_number += 1;
        self.cleaning.segments.push(segment);
    }
}

fn changed(path: &Path) -> StorageError {
    StorageError::io("read", path)(io::Error::other("it has changed since it was checked"))
}

/// Creates a directory and its parent, durably.
fn create_dir(disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
    disk.create_dir_all(dir).map_err(StorageError::io("create", dir))?;
    for parent in dir.ancestors().skip(1).take(2).filter(|parent| !parent.as_os_str().is_empty()) {
        disk.sync_dir(parent).map_err(StorageError::io("flush", parent))?;
    }
    Ok(())
}

/// Gives the file `from` the second name `to`. Copies it if the file system has no links.
fn link_or_copy(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    if disk.exists(to)? {
        disk.remove_file(to)?;
    }
    if disk.hard_link(from, to).is_ok() {
        return Ok(());
    }
    let (mut reader, file) = (Reader::open(disk, from)?, disk.open(to, OpenMode::CreateNew)?);
    for at in (0..reader.len).step_by(COPY_BYTES as usize) {
        file.write_at(reader.bytes(at, COPY_BYTES)?, at)?;
    }
    file.sync_data()
}
