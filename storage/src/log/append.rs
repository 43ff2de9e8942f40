//! Appends entries to a log. Offsets and leader epochs are set here, in the same way on every replica.

use std::io::IoSlice;
use std::vec::Drain;

use bytes::Bytes;
use flowstone_protocol::batch::stamped_prefix;
use flowstone_protocol::control::{ControlFormat, encode_control};
use flowstone_protocol::{BatchHeader, ControlType, LeaderEpoch, Offset, Term, Timestamp};

use super::config::SEGMENT_OFFSETS_MAX;
use super::zeros::write_with_zeros;
use super::{Appended, EntryBody, Log, LogEntry, TailEntry};
use crate::arrival::is_late;
use crate::catalog::CatalogChange;
use crate::checkpoint::EpochStart;
use crate::error::StorageError;
use crate::log::log_start::LogStart;
use crate::segment::SEGMENT_BYTES_MAX;
use crate::segment::batch_index::{BLOCK_SLOTS, Slot};

/// An entry whose offset and leader epoch are set, ready to be written.
struct Stamped {
    prefix: [u8; 16],
    /// Bytes of the whole batch, as received. On disk, the first 16 bytes are replaced by the field `prefix`, which
    /// holds the assigned base offset and leader epoch.
    batch: Bytes,
    header: BatchHeader,
    control: Option<i16>,
    begins_epoch: bool,
    tail: TailEntry,
}

impl Stamped {
    /// Returns whether this entry is a control batch that deletes or archives all earlier records. Such an entry begins
    /// a new segment, so that every replica can delete the older segments.
    fn frees_all_records(&self) -> bool {
        let EntryBody::Control { ctype, payload } = &self.tail.body else { return false };
        let end = match ctype {
            ControlType::LogStart => LogStart::decode(payload).ok().map(|start| start.offset),
            // No object has the entry's own offset until more records are written. It would keep the segment local.
            ControlType::Archived if self.header.takes_offsets() => {
                CatalogChange::decode(payload).ok().and_then(|change| change.end())
            }
            _ => None,
        };
        end >= Some(self.header.base_offset)
    }
}

impl Log {
    /// Appends entries to the log without flushing them, and assigns their offsets and leader epochs. `now` is the
    /// time of their arrival, and decides whether the active segment is old enough to roll.
    ///
    /// Fails with [`StorageError::Refused`] and writes nothing if an entry:
    ///
    /// - does not contain exactly one batch,
    /// - has a term below the previous entry's term or above `i32::MAX`, or
    /// - begins a new term but is not a no-op.
    ///
    /// After any other failure, the log refuses writes until it is opened again.
    ///
    /// # Panics
    /// If the entries do not directly follow the log's last entry. Truncate with [`Self::truncate_from`] first.
    pub fn append(&mut self, entries: &[LogEntry], now: Timestamp) -> Result<Vec<Appended>, StorageError> {
        self.append_entries(entries, now, false)
    }

    /// Appends entries whose offsets and leader epochs were already assigned by another replica. Fails if this log
    /// would assign different ones.
    pub fn append_stamped(&mut self, entries: &[LogEntry], now: Timestamp) -> Result<Vec<Appended>, StorageError> {
        self.append_entries(entries, now, true)
    }

    fn append_entries(
        &mut self,
        entries: &[LogEntry],
        now: Timestamp,
        must_agree: bool,
    ) -> Result<Vec<Appended>, StorageError> {
        self.check_writable()?;
        let mut stamped = Vec::with_capacity(entries.len());
        let mut appended = Vec::with_capacity(entries.len());
        let (mut index, mut term, mut offset) = (self.last_index(), self.last_term(), self.end_offset);
        for entry in entries {
            index = index.next();
            assert_eq!(entry.index, index, "an entry has an unexpected index in {}", self.dir.display());
            let next = stamp(entry, term, offset, self.control_format(), must_agree)?;
            appended.push(Appended {
                index,
                term: entry.term,
                base_offset: offset,
                last_offset: next.header.last_offset(),
                header: next.header,
            });
            term = entry.term;
            offset = next.tail.end_offset;
            stamped.push(next);
        }
        let written = self.write_stamped(stamped, now);
        self.reserved_bytes = 0;
        written.map_err(|error| self.poisoned_by(error))?;
        self.assert_boundaries();
        Ok(appended)
    }

    /// Writes the entries, with one `pwritev` for consecutive batches that go into the same segment.
    fn write_stamped(&mut self, mut stamped: Vec<Stamped>, now: Timestamp) -> Result<(), StorageError> {
        let mut bytes_left: u64 = stamped.iter().map(|next| next.batch.len() as u64).sum();
        if !stamped.is_empty() && self.is_old(now) {
            self.roll_unless_it_fails(bytes_left)?;
        }
        // The first `run` entries of `stamped` go into the active segment.
        let (mut run, mut run_bytes) = (0, 0);
        while let Some(next) = stamped.get(run) {
            let bytes = next.batch.len() as u64;
            let slots = self.active.slots.len() + run;
            let offsets = next.header.base_offset.get() - self.active.name.base_offset.get();
            let has_records =
                || self.active.records() > 0 || stamped[..run].iter().any(|it| it.header.data_records() > 0);
            let full = self.active.end + run_bytes + bytes > self.segment_bytes()
                || (next.frees_all_records() && has_records())
                || slots >= self.config.segment_batches_max as usize
                || offsets as u64 >= SEGMENT_OFFSETS_MAX;
            if full && slots > 0 {
                self.write_run(stamped.drain(..run), run_bytes, now)?;
                (run, run_bytes) = (0, 0);
                if self.active.end + bytes > SEGMENT_BYTES_MAX || offsets as u64 >= SEGMENT_OFFSETS_MAX {
                    self.roll(bytes_left)?;
                } else {
                    self.roll_unless_it_fails(bytes_left)?;
                }
            }
            bytes_left -= bytes;
            run_bytes += bytes;
            run += 1;
        }
        self.write_run(stamped.drain(..run), run_bytes, now)
    }

    fn write_run(&mut self, entries: Drain<'_, Stamped>, run_bytes: u64, now: Timestamp) -> Result<(), StorageError> {
        let run = entries.as_slice();
        if run.is_empty() {
            return Ok(());
        }
        let position = self.active.end;
        let end = position + run_bytes;
        let zeroed_to = self.zeros_wanted(end, run_bytes);
        let mut parts = Vec::with_capacity(run.len() * 2 + 1);
        for next in run {
            parts.push(IoSlice::new(&next.prefix));
            parts.push(IoSlice::new(&next.batch[next.prefix.len()..]));
        }
        let written = write_with_zeros(&*self.active.log, parts, position, end..zeroed_to);
        written.map_err(StorageError::io_at("write", || self.active.name.log_path(&self.dir)))?;

        self.active.zeroed_to = self.active.zeroed_to.max(zeroed_to).max(end);
        self.flushes.note_written(run_bytes);
        let parts = run.iter().flat_map(|next| [&next.prefix[..], &next.batch[next.prefix.len()..]]);
        self.journaled.copy(parts, self.flushes.active_bytes());
        if run.iter().any(|next| next.header.data_records() > 0) {
            self.active.born.get_or_insert(now);
            self.active.written_at = now;
            if let Some(ahead) = &mut self.ahead {
                // These records are new, whatever came before them.
                ahead.active_for = None;
            }
        }
        for next in entries {
            if is_late(&next.header, now) {
                self.arrivals.note(self.active.name.base_offset, next.header.base_offset..next.tail.end_offset, now);
            }
            let slot = Slot::of(
                &next.header,
                next.control,
                u32::try_from(self.active.end).expect("segments are far below 4 GiB"),
                self.active.name.base_offset,
                self.active.slots.last(),
            );
            if next.begins_epoch {
                self.epochs.push(EpochStart {
                    epoch: next.header.leader_epoch,
                    index: self.active.end_index(),
                    offset: next.header.base_offset,
                });
            }
            self.active.end = slot.end_position();
            self.active.slots.push(slot);
            self.end_offset = next.tail.end_offset;
            self.tail.push(next.tail);
        }
        assert_eq!(self.active.end, end, "written and indexed bytes differ in {}", self.dir.display());
        if self.active.slots.len() / BLOCK_SLOTS > self.index_blocks_written() {
            self.write_index_blocks(false);
        }
        Ok(())
    }
}

/// Prepares a log entry's batch for writing. Sets the base offset to `offset`, and the leader epoch to the entry's
/// term. If `must_agree` is true, the batch must already have these two values.
///
/// Fails if the entry is invalid, or if it cannot follow the previous entry, whose term is `last_term`.
fn stamp(
    entry: &LogEntry,
    last_term: Term,
    offset: Offset,
    format: ControlFormat,
    must_agree: bool,
) -> Result<Stamped, StorageError> {
    let refused = |detail: String| StorageError::Refused { index: entry.index, detail };
    let Some(epoch) = LeaderEpoch::from_term(entry.term) else {
        return Err(refused(format!("its term {} is above {}", entry.term, i32::MAX)));
    };
    let is_no_op = matches!(entry.body, EntryBody::Control { ctype: ControlType::NoOp, .. });
    if entry.term < last_term {
        return Err(refused(format!("its term {} is below the log's last term {last_term}", entry.term)));
    }
    let begins_epoch = entry.term > last_term;
    if begins_epoch && !is_no_op {
        return Err(refused(format!("its term {} does not begin with a no-op", entry.term)));
    }
    let (batch, control) = match &entry.body {
        EntryBody::Batch(batch) => (batch.clone(), None),
        EntryBody::Control { ctype, payload } => {
            let batch = encode_control(*ctype, entry.term, entry.index, offset, payload, format);
            (batch, Some(ctype.id()))
        }
    };
    let mut header = BatchHeader::parse(&batch).map_err(|error| refused(error.to_string()))?;
    if header.total_bytes() != batch.len() {
        return Err(refused(format!("a batch of {} bytes in {}", header.total_bytes(), batch.len())));
    }
    if control.is_none() && header.attributes.is_own_control() {
        return Err(refused("a control batch was passed as data".to_owned()));
    }
    if must_agree && (header.base_offset != offset || header.leader_epoch != epoch) {
        return Err(refused(format!(
            "it has offset {} and epoch {}, expected {offset} and {epoch}",
            header.base_offset, header.leader_epoch
        )));
    }
    header.base_offset = offset;
    header.leader_epoch = epoch;
    let tail = TailEntry { term: entry.term, end_offset: header.next_offset(), body: entry.body.clone() };
    Ok(Stamped { prefix: stamped_prefix(&batch, offset, epoch), batch, header, control, begins_epoch, tail })
}
