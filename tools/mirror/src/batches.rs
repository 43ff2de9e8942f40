//! Turns a fetch's batches into appends: committed batches and markers as they are, and empty batches for all other
//! offsets.
//!
//! ```text
//! offset   10       13        16     17          25       28
//! source   | records | aborted | abort | (compacted) | records |
//! mirror   | records | empty   | abort | empty       | records |
//! ```

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use flowstone_protocol::batch::{COPIED_OFFSETS_MAX, MAGIC, verify_crc};
use flowstone_protocol::control::decode_marker;
use flowstone_protocol::record::cleaning::{Cleaned, Horizon, clean, empty_batch};
use flowstone_protocol::record::records;
use flowstone_protocol::rewrite::with_narrow_zstd_window;
use flowstone_protocol::{BatchError, BatchHeader, Compression, LeaderEpoch, Offset, ProducerId, Record};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use crate::source::Fetched;
use crate::stop::Stop;

/// Position of the format's number in a batch. It is the same in all formats.
const MAGIC_AT: usize = 16;
/// Most offsets that one batch can span.
const BATCH_OFFSETS_MAX: i64 = 1 << 31;
/// Largest size of a batch's records after decompression.
pub(crate) const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

/// What limits a conversion.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// Size at which a piece is full.
    pub(crate) append_bytes: usize,
    /// Largest batch that the destination takes.
    pub(crate) batch_bytes_max: usize,
    /// Whether the source has had the time to remove a tombstone that the mirror lacks.
    pub(crate) may_miss_tombstones: bool,
    /// Offset up to which a comparison of keys has ruled that out.
    pub(crate) proven_to: Offset,
}

/// The batches of one append. They cover `offsets` without a gap.
#[derive(Clone, Debug)]
pub(crate) struct Piece {
    pub(crate) offsets: Range<Offset>,
    /// Leader epoch of the batches at the source.
    pub(crate) epoch: LeaderEpoch,
    pub(crate) batches: Bytes,
    /// The source has deleted the offsets from the piece's start up to this one. At the start if it has deleted none.
    pub(crate) skipped_to: Offset,
}

/// Converts what was fetched from the offset `from`, for a mirror that ends at `end`. `from` is higher than `end` if
/// the source has deleted the offsets between them. If there is a stop, the pieces have everything before it.
pub(crate) fn convert(fetched: &Fetched, from: Offset, end: Offset, rules: Rules) -> (Vec<Piece>, Option<Stop>) {
    let mut pieces = Pieces::new(&fetched.records, end, from, rules.append_bytes.min(rules.batch_bytes_max));
    let stop = walk(fetched, from, rules, &mut pieces).err();
    (pieces.finish(), stop)
}

fn walk(fetched: &Fetched, from: Offset, rules: Rules, pieces: &mut Pieces<'_>) -> Result<(), Stop> {
    let mut aborted = Aborted { ahead: &fetched.aborted, producers: BTreeSet::new() };
    // The offset after the last batch that was seen, and that batch's position in the records.
    let mut seen = from;
    let mut bytes = 0..0;
    while let Some(header) = whole_batch(&fetched.records[bytes.end..], seen)? {
        bytes = bytes.end..bytes.end + header.total_bytes();
        let batch = fetched.records.slice(bytes.clone());
        let base = header.base_offset;
        let next = header.next_offset();
        let damaged = |why: String| Stop::Damaged { at: base.max(seen), why };
        verify_crc(&batch).map_err(|error| damaged(error.to_string()))?;
        let is_left_out = aborted.contains(&header, &batch) || header.is_gap();
        if !header.takes_offsets() || (seen == from && next <= from) {
            continue;
        }
        if seen > from && base < seen {
            return Err(damaged(format!("its offset {base} is lower than that of the batch before it")));
        }
        pieces.check_gap(base)?;
        if next > fetched.last_stable {
            break;
        }
        let is_compacted = base > seen || header.is_gap() || i64::from(header.record_count) < header.offsets();
        let may_miss_tombstones = rules.may_miss_tombstones && next > rules.proven_to;
        if is_compacted && may_miss_tombstones && !is_injected(Bug::CopyPastMissedTombstones) {
            return Err(Stop::MayMissTombstones);
        }
        if is_left_out {
            pieces.leave_out(next, header.leader_epoch);
        } else if base < pieces.end() {
            return Err(Stop::Straddles { at: pieces.end() });
        } else if batch.len() > rules.batch_bytes_max {
            return Err(Stop::TooLarge { at: base, bytes: batch.len(), bytes_max: rules.batch_bytes_max });
        } else if base < from {
            // No reader of the source gets the records before its log start.
            let thin = |batch: &Bytes| {
                clean(batch, DECOMPRESSED_BYTES_MAX, Horizon::Untouched, |record| record.offset >= from)
            };
            match readable(&header, &batch, thin).map_err(|error| damaged(error.to_string()))? {
                Cleaned::Same => pieces.keep(&header, bytes.clone()),
                Cleaned::Changed(thinned) => pieces.keep_changed(&header, thinned),
                Cleaned::Nothing => pieces.leave_out(next, header.leader_epoch),
            }
        } else {
            pieces.keep(&header, bytes.clone());
        }
        seen = next;
    }
    // A log start can lie inside a batch. The mirror may end there only if the source has nothing behind it.
    if seen == from && from > pieces.end() && from == fetched.high_watermark {
        pieces.check_gap(from)?;
        pieces.leave_out(from, LeaderEpoch::NONE);
    }
    Ok(())
}

/// What a `read_committed` consumer gets from a fetch.
#[derive(Debug)]
pub(crate) struct Decoded {
    pub(crate) records: Vec<Record>,
    /// The offsets of markers and of aborted batches.
    pub(crate) hidden: Vec<Range<Offset>>,
    /// The offset at which reading continues.
    pub(crate) next: Offset,
    pub(crate) log_start: Offset,
    pub(crate) last_stable: Offset,
}

/// Decodes what was fetched from the start of `offsets`, up to the batch that reaches their end.
pub(crate) fn decode(fetched: &Fetched, offsets: Range<Offset>) -> Result<Decoded, Stop> {
    let mut aborted = Aborted { ahead: &fetched.aborted, producers: BTreeSet::new() };
    let log_start = fetched.log_start;
    let last_stable = fetched.last_stable;
    let mut bytes = 0..0;
    let mut decoded = Decoded { records: Vec::new(), hidden: Vec::new(), next: offsets.start, log_start, last_stable };
    while decoded.next < offsets.end
        && let Some(header) = whole_batch(&fetched.records[bytes.end..], decoded.next)?
    {
        bytes = bytes.end..bytes.end + header.total_bytes();
        let batch = fetched.records.slice(bytes.clone());
        let from = decoded.next;
        if header.base_offset >= offsets.end {
            decoded.next = offsets.end;
            break;
        }
        let damaged = |error: BatchError| Stop::Damaged { at: header.base_offset.max(from), why: error.to_string() };
        verify_crc(&batch).map_err(damaged)?;
        let is_hidden = aborted.contains(&header, &batch) || header.attributes.is_control();
        if header.next_offset() > last_stable {
            break;
        }
        if is_hidden && !header.is_gap() {
            decoded.hidden.push(header.base_offset..header.next_offset());
        } else if !header.is_gap() {
            let all = |batch: &Bytes| records(batch.clone(), DECOMPRESSED_BYTES_MAX)?.collect::<Result<Vec<_>, _>>();
            let all = readable(&header, &batch, all).map_err(damaged)?;
            decoded.records.extend(all.into_iter().filter(|record| record.offset >= from));
        }
        decoded.next = from.max(header.next_offset());
    }
    Ok(decoded)
}

/// Calls `read` with the batch. Kafka also stores zstd with a window that is too large for Flowstone's readers.
fn readable<T>(
    header: &BatchHeader,
    batch: &Bytes,
    read: impl Fn(&Bytes) -> Result<T, BatchError>,
) -> Result<T, BatchError> {
    match read(batch) {
        Err(BatchError::Compression(_)) if header.attributes.compression() == Ok(Compression::Zstd) => {
            read(&with_narrow_zstd_window(batch, DECOMPRESSED_BYTES_MAX)?)
        }
        result => result,
    }
}

/// Returns the header of the batch at the start of `bytes`, unless the fetch's limit has cut that batch off.
fn whole_batch(bytes: &[u8], at: Offset) -> Result<Option<BatchHeader>, Stop> {
    if let Some(&format) = bytes.get(MAGIC_AT).filter(|format| **format < MAGIC as u8) {
        return Err(Stop::OldFormat { at, format });
    }
    match BatchHeader::parse(bytes) {
        Ok(header) => Ok((header.total_bytes() <= bytes.len()).then_some(header)),
        Err(BatchError::NeedMore { .. }) => Ok(None),
        Err(error) => Err(Stop::Damaged { at, why: error.to_string() }),
    }
}

/// Follows the aborted transactions of a fetch, as a `read_committed` consumer does.
struct Aborted<'a> {
    /// The transactions that have not begun yet, by their first offsets.
    ahead: &'a [(ProducerId, Offset)],
    /// The producers whose present transaction is aborted.
    producers: BTreeSet<ProducerId>,
}

impl Aborted<'_> {
    /// Returns whether the batch has records of an aborted transaction. Call it for each batch, in order.
    fn contains(&mut self, header: &BatchHeader, batch: &Bytes) -> bool {
        while let Some(((producer, first), rest)) = self.ahead.split_first()
            && *first <= header.last_offset()
        {
            self.producers.insert(*producer);
            self.ahead = rest;
        }
        if !header.attributes.is_transactional() || !self.producers.contains(&header.producer_id) {
            return false;
        }
        if header.attributes.is_control() {
            if decode_marker(batch).is_ok_and(|marker| !marker.commit) {
                self.producers.remove(&header.producer_id);
            }
            return false;
        }
        !is_injected(Bug::CopyAborted)
    }
}

/// Collects batches into pieces. A piece without empty batches is a slice of the fetched bytes, not a copy.
struct Pieces<'a> {
    records: &'a Bytes,
    bytes_max: usize,
    /// The source has deleted the offsets before this one.
    deleted_to: Offset,
    done: Vec<Piece>,
    /// The open piece: its offsets, epoch and size. Its batches are `parts`, then `records[run]`.
    offsets: Range<Offset>,
    epoch: LeaderEpoch,
    bytes: usize,
    parts: Vec<Bytes>,
    run: Range<usize>,
    /// End and epoch of the last batch that was left out, if no batch was kept after it.
    left_out: Option<(Offset, LeaderEpoch)>,
}

impl<'a> Pieces<'a> {
    fn new(records: &'a Bytes, end: Offset, deleted_to: Offset, bytes_max: usize) -> Self {
        let done = Vec::new();
        let parts = Vec::new();
        let offsets = end..end;
        let epoch = LeaderEpoch::NONE;
        Self { records, bytes_max, deleted_to, done, offsets, epoch, bytes: 0, parts, run: 0..0, left_out: None }
    }

    fn end(&self) -> Offset {
        self.offsets.end
    }

    fn check_gap(&self, to: Offset) -> Result<(), Stop> {
        let is_small = to <= self.end().plus(COPIED_OFFSETS_MAX);
        if is_small { Ok(()) } else { Err(Stop::GapTooLarge { at: self.end(), to }) }
    }

    fn leave_out(&mut self, next: Offset, epoch: LeaderEpoch) {
        self.left_out = Some((next, epoch));
    }

    fn keep(&mut self, header: &BatchHeader, bytes: Range<usize>) {
        self.left_out = None;
        self.fill(header.base_offset, header.leader_epoch);
        self.make_space(bytes.len(), header.leader_epoch);
        if self.run.end != bytes.start {
            self.end_run();
            self.run.start = bytes.start;
        }
        self.run.end = bytes.end;
        self.offsets.end = header.next_offset();
    }

    /// Adds `batch` in place of the fetched one with this header.
    fn keep_changed(&mut self, header: &BatchHeader, batch: Bytes) {
        self.left_out = None;
        self.fill(header.base_offset, header.leader_epoch);
        self.make_space(batch.len(), header.leader_epoch);
        self.end_run();
        self.parts.push(batch);
        self.offsets.end = header.next_offset();
    }

    /// Adds empty batches up to the offset `to`.
    fn fill(&mut self, to: Offset, epoch: LeaderEpoch) {
        while self.end() < to {
            let next = to.min(self.end().plus(BATCH_OFFSETS_MAX));
            let batch = empty_batch(self.end(), next, epoch);
            self.make_space(batch.len(), epoch);
            self.end_run();
            self.parts.push(batch);
            self.offsets.end = next;
        }
    }

    /// Counts a batch into the open piece. Opens a new piece first if the batch does not fit.
    fn make_space(&mut self, bytes: usize, epoch: LeaderEpoch) {
        if epoch != self.epoch || self.bytes + bytes > self.bytes_max {
            self.close();
        }
        self.epoch = epoch;
        self.bytes += bytes;
    }

    fn end_run(&mut self) {
        if !self.run.is_empty() {
            self.parts.push(self.records.slice(self.run.clone()));
            self.run.start = self.run.end;
        }
    }

    fn close(&mut self) {
        self.end_run();
        let batches = match &self.parts[..] {
            [] => return,
            [part] => part.clone(),
            parts => parts.concat().into(),
        };
        let skipped_to = self.deleted_to.clamp(self.offsets.start, self.offsets.end);
        self.done.push(Piece { offsets: self.offsets.clone(), epoch: self.epoch, batches, skipped_to });
        self.parts.clear();
        self.offsets.start = self.offsets.end;
        self.bytes = 0;
    }

    fn finish(mut self) -> Vec<Piece> {
        if let Some((to, epoch)) = self.left_out {
            self.fill(to, epoch);
        }
        self.close();
        self.done
    }
}
