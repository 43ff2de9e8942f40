//! The file `compacted`, which lists the compacted segments of a log.
//!
//! This file decides which compacted segments are in use. The log consists of the listed segments, followed by the
//! uncompacted segments that begin at or after the end of the last listed one. All other segments are leftovers of a
//! compaction pass and are removed. So replacing this file by a rename switches atomically from the old segments to the
//! new ones.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use flowstone_protocol::{LeaderEpoch, Offset, RaftIndex, Timestamp};

use crate::cleanness::Cleanness;
use crate::disk::Disk;
use crate::disk::small_file::{self, Fields, FrameError};
use crate::error::{OpenError, StorageError};
use crate::segment::segment_name::SegmentName;

/// Name of the file that lists a log's compacted segments.
pub(crate) const COMPACTED_NAME: &str = "compacted";
const COMPACTED_MAGIC: [u8; 8] = *b"FLOWCOMP";
/// Newest format version of the file `compacted` and of compacted segments. Version 2 is written only by logs that have
/// erased a key.
pub const COMPACTED_FORMAT_VERSION: u32 = 2;
/// Size in bytes of one entry in the stored list of compacted segments.
const ENTRY_BYTES: usize = 76;

/// A segment that compaction has written, as listed in the file `compacted`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CleanedSegment {
    pub(crate) name: SegmentName,
    /// Offset after the segment's last record.
    pub(crate) end_offset: Offset,
    /// Index after the last Raft entry that the segment replaces.
    pub(crate) end_index: RaftIndex,
    /// Total size of the segment's batches.
    pub(crate) bytes: u64,
    pub(crate) batches: u64,
    /// Number of records in the segment, without control records.
    pub(crate) records: u64,
    pub(crate) max_timestamp: Timestamp,
    /// Leader epoch of the batch before the segment; negative if unknown.
    pub(crate) epoch_before: LeaderEpoch,
}

/// A log's list of compacted segments and its compaction progress, as stored in the file `compacted`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cleaning {
    /// Generation number for the file name of the next compacted segment. Each number is used only once.
    pub(crate) next_number: u64,
    /// Offset below which each key occurs only once.
    pub(crate) clean_to: Offset,
    /// Offset below which compaction may have removed expired tombstones and transaction markers. It is at most
    /// `clean_to`, except after a crash during compaction.
    pub(crate) dropped_to: Offset,
    /// Latest expiry time among the tombstones and transaction markers that compaction has kept so far; -1 if it has
    /// kept none. From this time on, all of them may be removed.
    pub(crate) horizon: Timestamp,
    /// Compacted segments, oldest first, without gaps.
    pub(crate) segments: Vec<CleanedSegment>,
    /// Index up to which the log has done all steps of its [erasures](crate::erasure); 0 if none is known to be done.
    pub(crate) erased_to: RaftIndex,
}

impl Cleaning {
    /// Returns the offset and index after the last compacted segment, where the Raft log begins; `None` if there is no
    /// compacted segment.
    pub(crate) fn end(&self) -> Option<(Offset, RaftIndex)> {
        self.segments.last().map(|last| (last.end_offset, last.end_index))
    }

    pub(crate) fn cleanness(&self) -> Cleanness {
        Cleanness { clean_to: self.clean_to, dropped_to: self.dropped_to }
    }

    /// Adds the contiguous, newly written segments `written` to the list of compacted segments, in place of the listed
    /// segments that they overlap. Also drops segments that end at or before the offset `oldest`, since their files
    /// were deleted.
    pub(crate) fn put(&mut self, written: &[CleanedSegment], oldest: Offset) {
        let (Some(first), Some(last)) = (written.first(), written.last()) else { return };
        self.segments.retain(|other| {
            let is_apart = other.end_offset <= first.name.base_offset || other.name.base_offset >= last.end_offset;
            is_apart && other.end_offset > oldest
        });
        let at = self.segments.partition_point(|other| other.end_offset <= first.name.base_offset);
        self.segments.splice(at..at, written.iter().copied());
        self.next_number += written.len() as u64;
    }

    fn encode(&self) -> Bytes {
        let mut body = BytesMut::with_capacity(36 + self.segments.len() * ENTRY_BYTES);
        body.put_u64_le(self.next_number);
        body.put_i64_le(self.clean_to.get());
        body.put_i64_le(self.dropped_to.get());
        body.put_i64_le(self.horizon.get());
        body.put_u32_le(u32::try_from(self.segments.len()).expect("the number of files is small"));
        for segment in &self.segments {
            body.put_i64_le(segment.name.base_offset.get());
            body.put_u64_le(segment.name.first_index.get());
            body.put_u64_le(segment.name.cleaned);
            body.put_i64_le(segment.end_offset.get());
            body.put_u64_le(segment.end_index.get());
            body.put_u64_le(segment.bytes);
            body.put_u64_le(segment.batches);
            body.put_u64_le(segment.records);
            body.put_i64_le(segment.max_timestamp.get());
            body.put_i32_le(segment.epoch_before.get());
        }
        if self.erased_to == RaftIndex::default() {
            return small_file::frame(COMPACTED_MAGIC, 1, &body);
        }
        body.put_u64_le(self.erased_to.get());
        small_file::frame(COMPACTED_MAGIC, COMPACTED_FORMAT_VERSION, &body)
    }

    fn parse(file: &[u8]) -> Result<Self, FrameError> {
        let (version, body) = small_file::unframe_version(COMPACTED_MAGIC, COMPACTED_FORMAT_VERSION, file)?;
        let mut fields = Fields(body);
        let next_number = fields.u64()?;
        let clean_to = Offset::new(fields.i64()?);
        let (dropped_to, horizon) = (Offset::new(fields.i64()?), Timestamp::new(fields.i64()?));
        let count = fields.u32()? as usize;
        // Check the count against the remaining bytes before memory is reserved.
        if fields.0.len() != count * ENTRY_BYTES + if version < 2 { 0 } else { 8 } {
            return Err(FrameError::Invalid("wrong number of cleaned segments"));
        }
        let mut segments: Vec<CleanedSegment> = Vec::with_capacity(count);
        for _ in 0..count {
            let name = SegmentName {
                base_offset: Offset::new(fields.i64()?),
                first_index: RaftIndex::new(fields.u64()?),
                cleaned: fields.u64()?,
            };
            let segment = CleanedSegment {
                name,
                end_offset: Offset::new(fields.i64()?),
                end_index: RaftIndex::new(fields.u64()?),
                bytes: fields.u64()?,
                batches: fields.u64()?,
                records: fields.u64()?,
                max_timestamp: Timestamp::new(fields.i64()?),
                epoch_before: LeaderEpoch::new(fields.i32()?),
            };
            let follows = segments
                .last()
                .is_none_or(|last| last.end_offset == name.base_offset && last.end_index == name.first_index);
            let is_one = follows
                && name.cleaned > 0
                && name.cleaned < next_number
                && name.base_offset >= Offset::ZERO
                && segment.end_offset > name.base_offset
                && segment.end_index > name.first_index
                && segment.batches > 0;
            if !is_one {
                return Err(FrameError::Invalid(
                    "a cleaned segment is inconsistent with itself or with the previous one",
                ));
            }
            segments.push(segment);
        }
        let erased_to = RaftIndex::new(if version < 2 { 0 } else { fields.u64()? });
        fields.end()?;
        Ok(Self { next_number, clean_to, dropped_to, horizon, segments, erased_to })
    }

    /// Reads the list of compacted segments from the file `compacted` in `dir`. Returns an empty list if there is no
    /// such file.
    pub(crate) fn read(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Self, OpenError> {
        let path = dir.join(COMPACTED_NAME);
        let file = match small_file::read_file(disk, &path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::nothing()),
            Err(error) => return Err(OpenError::io("open", &path)(error)),
        };
        match Self::parse(&file) {
            Ok(cleaning) => Ok(cleaning),
            Err(FrameError::Newer { found }) => {
                Err(OpenError::NewerFormat { path, found, known: COMPACTED_FORMAT_VERSION })
            }
            Err(FrameError::Invalid(detail)) => Err(OpenError::Quarantine {
                path: dir.to_owned(),
                offset: Offset::ZERO,
                detail: format!("its file `{COMPACTED_NAME}` is damaged: {detail}"),
                remedy:
                    "restore that file from a copy of this data directory (if there are other replicas, remove this \
                     one so that it is copied from them)"
                        .to_owned(),
            }),
        }
    }

    pub(crate) fn nothing() -> Self {
        Self { next_number: 1, horizon: Timestamp::NONE, ..Self::default() }
    }

    /// Writes the list of compacted segments to the file `compacted` in `dir`. On return the file is durable, together
    /// with all earlier changes in the directory.
    pub(crate) fn write(&self, disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), StorageError> {
        let path = dir.join(COMPACTED_NAME);
        small_file::replace_file(disk, &path, &self.encode()).map(|_| ()).map_err(StorageError::io("write", &path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(base: i64, first: u64, cleaned: u64, end: i64, end_index: u64) -> CleanedSegment {
        CleanedSegment {
            name: SegmentName { base_offset: Offset::new(base), first_index: RaftIndex::new(first), cleaned },
            end_offset: Offset::new(end),
            end_index: RaftIndex::new(end_index),
            bytes: 100,
            batches: 1,
            records: 3,
            max_timestamp: Timestamp::new(5),
            epoch_before: LeaderEpoch::new(1),
        }
    }

    fn cleaning(segments: Vec<CleanedSegment>) -> Cleaning {
        Cleaning { next_number: 10, segments, ..Cleaning::nothing() }
    }

    #[test]
    fn flipped_bit_in_encoded_cleaning_is_detected() {
        for erased_to in [0, 11].map(RaftIndex::new) {
            let cleaning = Cleaning { erased_to, ..cleaning(vec![segment(0, 2, 7, 50, 9), segment(50, 9, 3, 60, 12)]) };
            let file = cleaning.encode();
            assert_eq!(small_file::unframe(COMPACTED_MAGIC, 1, &file).is_ok(), erased_to.get() == 0, "the version");
            assert_eq!(Cleaning::parse(&file), Ok(cleaning));
            for bit in 0..file.len() * 8 {
                let mut flipped = file.to_vec();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(Cleaning::parse(&flipped).is_err(), "bit {bit}");
            }
        }
    }

    #[test]
    fn segments_with_gap_or_wrong_number_are_refused() {
        for segments in [
            vec![segment(0, 2, 7, 50, 9), segment(51, 9, 3, 60, 12)],
            vec![segment(0, 2, 7, 50, 9), segment(50, 10, 3, 60, 12)],
            vec![segment(0, 2, 10, 50, 9)],
            vec![segment(0, 2, 0, 50, 9)],
            vec![segment(0, 2, 7, 0, 9)],
            vec![segment(0, 2, 7, 50, 2)],
        ] {
            assert!(Cleaning::parse(&cleaning(segments).encode()).is_err());
        }
    }
}
