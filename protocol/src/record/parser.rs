//! Parses and checks the records of a batch, from memory or while they are decompressed.

use std::io::Read;

use super::parts::{ERASED_HEADER, Parts, Span};
use super::rules::RecordRules;
use super::{RecordError, shortcut};
use crate::batch::error::BatchError;
use crate::batch::header::BatchHeader;
use crate::batch::limits::ValidationLimits;
use crate::compression::{Compression, CompressionError};
use crate::ids::Timestamp;
use crate::varint::unzigzag;

/// Minimum encoded size of one record header (a key-value pair), in bytes: one byte each for the key length and the
/// value length.
const RECORD_HEADER_BYTES_MIN: usize = 2;
/// Size in bytes of the buffer used to validate records while they are decompressed.
const WALK_WINDOW_BYTES: usize = 32 * 1024;

/// A forward reader of record bytes, from memory or from a decompressing stream.
pub(super) trait Source: Sized {
    /// Returns the next byte.
    fn byte(&mut self) -> Result<u8, SourceError>;
    /// Advances the reader by `bytes` bytes without returning them.
    fn skip(&mut self, bytes: usize) -> Result<(), SourceError>;
    /// Returns the number of bytes read so far.
    fn position(&self) -> usize;
    /// Returns the last `bytes` bytes that were read, or as much of their end as is still in memory.
    fn last(&self, bytes: usize) -> &[u8];
    /// Reads and checks one record, and returns the positions of its parts.
    #[inline(always)]
    fn record(&mut self) -> Result<Parts, SourceError> {
        parts(self)
    }
}

pub(super) enum SourceError {
    Record(RecordError),
    Compression(CompressionError),
}

impl From<RecordError> for SourceError {
    fn from(error: RecordError) -> Self {
        Self::Record(error)
    }
}

impl SourceError {
    pub(super) fn of_record(self, record: i32) -> BatchError {
        match self {
            Self::Record(problem) => BatchError::Record { record, problem },
            Self::Compression(error) => error.into(),
        }
    }
}

/// Reader of a batch's record bytes that are completely in memory.
pub(super) struct Slice<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) at: usize,
}

impl Source for Slice<'_> {
    #[inline(always)]
    fn byte(&mut self) -> Result<u8, SourceError> {
        let byte = *self.bytes.get(self.at).ok_or(RecordError::CutShort)?;
        self.at += 1;
        Ok(byte)
    }

    #[inline(always)]
    fn skip(&mut self, bytes: usize) -> Result<(), SourceError> {
        if bytes > self.bytes.len() - self.at {
            return Err(RecordError::CutShort.into());
        }
        self.at += bytes;
        Ok(())
    }

    #[inline(always)]
    fn position(&self) -> usize {
        self.at
    }

    #[inline(always)]
    fn last(&self, bytes: usize) -> &[u8] {
        self.bytes.get(self.at.saturating_sub(bytes)..self.at).unwrap_or_default()
    }

    #[inline(always)]
    fn record(&mut self) -> Result<Parts, SourceError> {
        let Some((parts, next)) = shortcut::read(self.bytes, self.at) else { return parts(self) };
        self.at = next;
        Ok(parts)
    }
}

/// Reader of a batch's records while they are decompressed. It holds only a fixed-size part (the window) of the
/// decompressed stream in memory.
struct Window<'a> {
    reader: &'a mut dyn Read,
    codec: Compression,
    bytes_max: usize,
    window: Box<[u8]>,
    at: usize,
    len: usize,
    /// Number of decompressed bytes that precede the part of the stream that is currently buffered.
    before: usize,
}

impl Window<'_> {
    /// Refills the buffer from the decompressing stream if all buffered bytes were consumed. Returns whether more bytes
    /// are available.
    fn fill(&mut self) -> Result<bool, SourceError> {
        if self.at < self.len {
            return Ok(true);
        }
        self.before += self.len;
        self.at = 0;
        self.len = 0;
        self.len = loop {
            match self.reader.read(&mut self.window) {
                Ok(bytes) => break bytes,
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) => return Err(SourceError::Compression(self.codec.read_error(error, self.bytes_max))),
            }
        };
        if self.before + self.len > self.bytes_max {
            return Err(SourceError::Compression(CompressionError::TooLarge { bytes_max: self.bytes_max }));
        }
        Ok(self.len > 0)
    }
}

impl Source for Window<'_> {
    #[inline]
    fn byte(&mut self) -> Result<u8, SourceError> {
        if self.at == self.len && !self.fill()? {
            return Err(RecordError::CutShort.into());
        }
        let byte = self.window[self.at];
        self.at += 1;
        Ok(byte)
    }

    #[inline]
    fn skip(&mut self, mut bytes: usize) -> Result<(), SourceError> {
        while bytes > self.len - self.at {
            bytes -= self.len - self.at;
            self.at = self.len;
            if !self.fill()? {
                return Err(RecordError::CutShort.into());
            }
        }
        self.at += bytes;
        Ok(())
    }

    #[inline]
    fn position(&self) -> usize {
        self.before + self.at
    }

    #[inline]
    fn last(&self, bytes: usize) -> &[u8] {
        &self.window[self.at.saturating_sub(bytes)..self.at]
    }
}

/// Reads a varint of at most 64 bits.
#[inline(always)]
pub(super) fn varlong(source: &mut impl Source) -> Result<i64, SourceError> {
    let first = source.byte()?;
    if first < 0x80 {
        return Ok(unzigzag(u64::from(first)));
    }
    let mut value = u64::from(first & 0x7f);
    let mut shift = 7;
    loop {
        let byte = source.byte()?;
        // Only one bit of the tenth byte is valid.
        if shift == 63 && byte > 1 {
            return Err(RecordError::Varint.into());
        }
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(unzigzag(value));
        }
        shift += 7;
    }
}

/// Reads a varint of at most 32 bits.
#[inline(always)]
pub(super) fn varint(source: &mut impl Source) -> Result<i32, SourceError> {
    let first = source.byte()?;
    if first < 0x80 {
        return Ok(unzigzag(u64::from(first)) as i32);
    }
    let mut value = u64::from(first & 0x7f);
    let mut shift = 7;
    loop {
        let byte = source.byte()?;
        // Only four bits of the fifth byte are valid.
        if shift == 28 && byte > 0x0f {
            return Err(RecordError::Varint.into());
        }
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(unzigzag(value) as i32);
        }
        shift += 7;
    }
}

/// Reads a length-prefixed field that may be null, such as a record's key, and skips its bytes. Returns the position
/// and length of the bytes, or `None` for null. The bytes must not extend past the position `end`.
#[inline(always)]
fn nullable(source: &mut impl Source, end: usize) -> Result<Option<Span>, SourceError> {
    let length = varint(source)?;
    let at = source.position();
    if length < 0 {
        return if length == -1 { Ok(None) } else { Err(RecordError::Length.into()) };
    }
    let bytes = length as usize;
    if bytes > end.saturating_sub(at) {
        return Err(RecordError::Length.into());
    }
    source.skip(bytes)?;
    Ok(Some(Span { at, bytes }))
}

/// Reads one record header (a key-value pair), and returns the position and length of its key and of its value. The
/// header must not extend past the position `end`, where its record ends.
#[inline(always)]
pub(super) fn header(source: &mut impl Source, end: usize) -> Result<(Span, Option<Span>), SourceError> {
    let key = nullable(source, end)?.ok_or(RecordError::Length)?;
    Ok((key, nullable(source, end)?))
}

/// Reads and checks one record, and returns the positions of its parts. A new check belongs in [`shortcut`] too.
#[inline(always)]
pub(super) fn parts(source: &mut impl Source) -> Result<Parts, SourceError> {
    let length = varint(source)?;
    if length < 0 {
        return Err(RecordError::Length.into());
    }
    let end = source.position().checked_add(length as usize).ok_or(RecordError::Length)?;
    // Attributes byte: no bit has a meaning.
    source.byte()?;
    let timestamp_delta = varlong(source)?;
    let offset_delta = varint(source)?;
    let key = nullable(source, end)?;
    let value = nullable(source, end)?;
    let header_count = varint(source)?;
    let headers_at = source.position();
    let header_count = usize::try_from(header_count).map_err(|_| RecordError::HeaderCount)?;
    if header_count > end.saturating_sub(headers_at) / RECORD_HEADER_BYTES_MIN {
        return Err(RecordError::HeaderCount.into());
    }
    let mut may_be_marked = false;
    for _ in 0..header_count {
        let name = nullable(source, end)?.ok_or(RecordError::Length)?;
        may_be_marked |=
            name.bytes == ERASED_HEADER.len() && ERASED_HEADER.as_bytes().ends_with(source.last(name.bytes));
        nullable(source, end)?;
    }
    if source.position() != end {
        return Err(RecordError::Sum.into());
    }
    Ok(Parts { timestamp_delta, offset_delta, key, value, header_count, headers_at, may_be_marked })
}

/// Checks every record of a batch against the batch header and the validation limits. Returns the maximum
/// timestamp of the records, and whether one may have the header [`ERASED_HEADER`].
pub(crate) fn walk(
    header: &BatchHeader,
    compression: Compression,
    records: &[u8],
    limits: &ValidationLimits,
) -> Result<(Timestamp, bool), BatchError> {
    if compression == Compression::None {
        let mut source = Slice { bytes: records, at: 0 };
        let found = walk_source(header, &mut source, limits)?;
        return if source.at == records.len() { Ok(found) } else { Err(more_records(header)) };
    }
    let bytes_max = limits.max_decompressed_bytes;
    let walked = compression.with_reader(records, bytes_max, |reader| {
        let window = vec![0; WALK_WINDOW_BYTES].into_boxed_slice();
        let mut source = Window { reader, codec: compression, bytes_max, window, at: 0, len: 0, before: 0 };
        Ok(walk_source(header, &mut source, limits).and_then(|found| match source.fill() {
            Ok(false) => Ok(found),
            Ok(true) => Err(more_records(header)),
            Err(error) => Err(error.of_record(header.record_count)),
        }))
    });
    walked?
}

pub(super) fn more_records(header: &BatchHeader) -> BatchError {
    BatchError::RecordCount { header: header.record_count, found: None }
}

#[inline(always)]
fn walk_source(
    header: &BatchHeader,
    source: &mut impl Source,
    limits: &ValidationLimits,
) -> Result<(Timestamp, bool), BatchError> {
    let rules = RecordRules::new(limits);
    let (mut max_timestamp, mut may_be_marked) = (i64::MIN, false);
    let mut previous_delta = -1;
    for record in 0..header.record_count {
        let start = source.position();
        let parts = match source.record() {
            Ok(parts) => parts,
            // The data ended between two records: the count is wrong, the records are not.
            Err(SourceError::Record(RecordError::CutShort)) if source.position() == start => {
                return Err(BatchError::RecordCount { header: header.record_count, found: Some(record as usize) });
            }
            Err(error) => return Err(error.of_record(record)),
        };
        // Each later record needs an offset too. So in a produced batch, the delta must be the record's index.
        let delta_max = header.last_offset_delta - (header.record_count - 1 - record);
        if parts.offset_delta <= previous_delta || parts.offset_delta > delta_max {
            return Err(BatchError::Record { record, problem: RecordError::OffsetDelta });
        }
        previous_delta = parts.offset_delta;
        let timestamp = header.base_timestamp.get().wrapping_add(parts.timestamp_delta);
        rules.check(record, Timestamp::new(timestamp), parts.key.is_some())?;
        max_timestamp = max_timestamp.max(timestamp);
        may_be_marked |= parts.may_be_marked;
    }
    Ok((Timestamp::new(max_timestamp), may_be_marked))
}
