//! Iterates over the records of a batch: as owned records, as borrowed views, or as positions in the batch's bytes.

use std::io::Read;

use bytes::Bytes;

use super::Record;
use super::parser::{Slice, Source, header, more_records};
use super::parts::{Parts, Span};
use crate::batch::error::BatchError;
use crate::batch::header::{BatchHeader, HEADER_BYTES, TimestampType};
use crate::compression::{Compression, CompressionError};
use crate::ids::{Offset, Timestamp};

/// Bytes that [`records_through`] decompresses at a time. A step that ends with one of zstd's blocks would begin the next.
const STEP_BYTES: usize = 50_000;

/// Returns the records of one batch. Checks header and length, but not the CRC.
///
/// `batch` must start with one whole batch; bytes after it are ignored. Compressed records are decompressed at once, to
/// at most `max_decompressed` bytes. The records of a control batch are returned too. A consumer must check the batch
/// header to skip them.
pub fn records(batch: Bytes, max_decompressed: usize) -> Result<RecordIter, BatchError> {
    let (header, records) = header_and_body(&batch)?;
    let records = match header.attributes.compression()? {
        Compression::None => records,
        codec => Bytes::from(codec.decompress(&records, max_decompressed)?),
    };
    Ok(RecordIter { header, records, at: 0, next: 0 })
}

/// Like [`records`], but may stop decompressing once it has the records up to the offset `last`. The iterator's
/// [`header`](RecordIter::header) then has the count and the last offset of the records that it returns.
pub fn records_through(batch: Bytes, last: Offset, max_decompressed: usize) -> Result<RecordIter, BatchError> {
    let (mut header, body) = header_and_body(&batch)?;
    let codec = header.attributes.compression()?;
    if codec == Compression::None {
        return records(batch, max_decompressed);
    }
    let records = codec.with_reader(&body, max_decompressed, |reader| {
        let mut out = Vec::with_capacity(body.len().saturating_mul(6).min(max_decompressed).min(16 << 20));
        // The end of the whole records in `out`, their number, and the offset of the last.
        let (mut end, mut count, mut offset_delta) = (0, 0, 0);
        loop {
            // A large record is parsed again after each step, so the steps double.
            let step = STEP_BYTES.max(out.len() - end).min(max_decompressed.saturating_add(1) - out.len());
            let read = reader.take(step as u64).read_to_end(&mut out);
            let read = read.map_err(|error| codec.read_error(error, max_decompressed))?;
            if out.len() > max_decompressed {
                return Err(CompressionError::TooLarge { bytes_max: max_decompressed });
            }
            if read < step {
                break;
            }
            let mut source = Slice { bytes: &out, at: end };
            while let Ok(parts) = source.record() {
                (end, count, offset_delta) = (source.at, count + 1, parts.offset_delta);
            }
            if (1..header.record_count).contains(&count) && header.base_offset.plus(offset_delta.into()) >= last {
                (header.record_count, header.last_offset_delta) = (count, offset_delta);
                out.truncate(end);
                break;
            }
        }
        // The copy has no spare capacity, so a caller that keeps it knows its memory.
        Ok(Bytes::copy_from_slice(&out))
    })?;
    Ok(RecordIter { header, records, at: 0, next: 0 })
}

fn header_and_body(batch: &Bytes) -> Result<(BatchHeader, Bytes), BatchError> {
    let header = BatchHeader::parse(batch)?;
    if batch.len() < header.total_bytes() {
        return Err(BatchError::NeedMore { bytes: header.total_bytes() });
    }
    Ok((header, batch.slice(HEADER_BYTES..header.total_bytes())))
}

/// Iterator returned by [`records`]. It ends after the header's record count, or after the first error.
///
/// If the batch has fewer or more records than its header declares, the last item is an error.
#[derive(Clone, Debug)]
pub struct RecordIter {
    header: BatchHeader,
    records: Bytes,
    pub(super) at: usize,
    /// Index within the batch of the next record to read.
    next: i32,
}

/// A record borrowed from its batch, valid until the next record is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordView<'a> {
    /// Offset of the record in its partition.
    pub offset: Offset,
    /// Timestamp of the record, as in [`Record::timestamp`].
    pub timestamp: Timestamp,
    /// Key of the record; `None` if it is null.
    pub key: Option<&'a [u8]>,
    /// Value of the record; `None` if it is null.
    pub value: Option<&'a [u8]>,
}

/// Positions of one record's key, value and headers within [`RecordIter::record_bytes`]. Intended for readers that keep
/// a whole batch in memory and access these parts later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordLayout {
    /// Offset of the record in its partition.
    pub offset: Offset,
    /// Timestamp set by the producer, or by the leader if the topic uses `LogAppendTime`.
    pub timestamp: Timestamp,
    /// Position and length of the record's key; `None` if it is null.
    pub key: Option<(usize, usize)>,
    /// Position and length of the record's value; `None` if it is null.
    pub value: Option<(usize, usize)>,
    /// Position of the record's headers; read them with [`headers_at`].
    pub headers_at: usize,
    /// Number of the record's headers.
    pub header_count: usize,
}

/// Iterates over a record's headers in order, including repeated keys. Take `headers_at` and `header_count` from the
/// record's [`RecordLayout`]. Iteration may end early if `record_bytes` belongs to another batch.
pub fn headers_at(
    record_bytes: &[u8],
    headers_at: usize,
    header_count: usize,
) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
    let mut source = Slice { bytes: record_bytes, at: headers_at.min(record_bytes.len()) };
    (0..header_count).map_while(move |_| {
        let (key, value) = header(&mut source, record_bytes.len()).ok()?;
        let span = |span: Span| &record_bytes[span.at..span.at + span.bytes];
        Some((span(key), value.map(span)))
    })
}

impl RecordIter {
    /// Returns the batch's header.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Returns the next record like [`Iterator::next`], but as a view that borrows from the batch. The view omits the
    /// record's headers.
    #[inline]
    pub fn next_view(&mut self) -> Option<Result<RecordView<'_>, BatchError>> {
        Some(match self.advance()? {
            Ok(parts) => {
                let span = |span: Span| &self.records[span.at..span.at + span.bytes];
                Ok(RecordView {
                    offset: self.offset(&parts),
                    timestamp: self.timestamp(&parts),
                    key: parts.key.map(span),
                    value: parts.value.map(span),
                })
            }
            Err(error) => Err(error),
        })
    }

    /// Returns the decompressed bytes of all records.
    pub fn record_bytes(&self) -> &Bytes {
        &self.records
    }

    /// Returns the position in [`Self::record_bytes`] at which the next record begins.
    pub fn position(&self) -> usize {
        self.at
    }

    /// Like [`Iterator::next`], but returns only the positions of the record's parts.
    #[inline(always)]
    pub fn next_layout(&mut self) -> Option<Result<RecordLayout, BatchError>> {
        let span = |span: Span| (span.at, span.bytes);
        Some(self.advance()?.map(|parts| RecordLayout {
            offset: self.offset(&parts),
            timestamp: self.timestamp(&parts),
            key: parts.key.map(span),
            value: parts.value.map(span),
            headers_at: parts.headers_at,
            header_count: parts.header_count,
        }))
    }

    #[inline(always)]
    fn advance(&mut self) -> Option<Result<Parts, BatchError>> {
        if self.next >= self.header.record_count {
            if self.at == self.records.len() {
                return None;
            }
            self.at = self.records.len();
            return Some(Err(more_records(&self.header)));
        }
        let record = self.next;
        let mut source = Slice { bytes: &self.records, at: self.at };
        match source.record() {
            Ok(parts) => {
                self.at = source.at;
                self.next += 1;
                Some(Ok(parts))
            }
            Err(error) => {
                let error = if self.at == self.records.len() {
                    BatchError::RecordCount { header: self.header.record_count, found: Some(record as usize) }
                } else {
                    error.of_record(record)
                };
                // Data after a malformed record cannot be trusted.
                self.next = self.header.record_count;
                self.at = self.records.len();
                Some(Err(error))
            }
        }
    }

    #[inline]
    fn offset(&self, parts: &Parts) -> Offset {
        self.header.base_offset.plus(i64::from(parts.offset_delta))
    }

    #[inline]
    fn timestamp(&self, parts: &Parts) -> Timestamp {
        match self.header.attributes.timestamp_type() {
            TimestampType::CreateTime => {
                Timestamp::new(self.header.base_timestamp.get().wrapping_add(parts.timestamp_delta))
            }
            TimestampType::LogAppendTime => self.header.max_timestamp,
        }
    }

    fn headers(&self, parts: &Parts) -> Vec<(Bytes, Option<Bytes>)> {
        let slice = |span: Span| self.records.slice(span.at..span.at + span.bytes);
        // A header needs about thirty times more memory than its smallest encoding of two bytes. So only a few are
        // reserved in advance, whatever count the record declares.
        let mut headers = Vec::with_capacity(parts.header_count.min(16));
        let mut source = Slice { bytes: &self.records, at: parts.headers_at };
        for _ in 0..parts.header_count {
            // The record was already checked when its parts were located.
            let Ok((key, value)) = header(&mut source, self.records.len()) else { break };
            headers.push((slice(key), value.map(slice)));
        }
        headers
    }
}

impl Iterator for RecordIter {
    type Item = Result<Record, BatchError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        Some(match self.advance()? {
            Ok(parts) => {
                let slice = |span: Span| self.records.slice(span.at..span.at + span.bytes);
                Ok(Record {
                    offset: self.offset(&parts),
                    timestamp: self.timestamp(&parts),
                    key: parts.key.map(slice),
                    value: parts.value.map(slice),
                    headers: if parts.header_count == 0 { Vec::new() } else { self.headers(&parts) },
                })
            }
            Err(error) => Err(error),
        })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        // A record has at least 7 bytes, which limits a wrong count. One more item is possible for an error.
        let most = ((self.records.len() - self.at) / 7 + 1).min((self.header.record_count - self.next) as usize + 1);
        (0, Some(most))
    }
}
