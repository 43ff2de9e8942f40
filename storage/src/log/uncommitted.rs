//! Answers questions about uncommitted entries from memory. Each entry is asked about while it is applied, and its
//! readers come a moment later.

use flowstone_protocol::batch::stamped_prefix;
use flowstone_protocol::{BatchHeader, ControlType, LeaderEpoch, RaftIndex, Term};

use super::{EntryBody, Log, TailEntry};
use crate::error::StorageError;
use crate::read::{FilePosition, ReadBytes};

/// Maximum size of a read from memory. For more bytes, the system call is a small part of the cost.
const READ_BYTES_MAX: u64 = 8 << 10;

impl Log {
    /// Returns the term of an entry, and its control type unless it is a client's batch. Cheaper than
    /// [`Self::entry_meta`] for an uncommitted entry.
    pub fn term_and_control(&mut self, index: RaftIndex) -> Result<(Term, Option<ControlType>), StorageError> {
        match self.tail.get(index) {
            Some(TailEntry { term, body: EntryBody::Batch(_), .. }) => Ok((*term, None)),
            Some(TailEntry { term, body: EntryBody::Control { ctype, .. }, .. }) => Ok((*term, Some(*ctype))),
            None => self.entry_meta(index).map(|meta| (meta.term, meta.control)),
        }
    }

    /// Returns the stored header of a client's batch, if that batch is in memory.
    pub(crate) fn uncommitted_header(&self, index: RaftIndex) -> Option<BatchHeader> {
        let TailEntry { term, end_offset, body: EntryBody::Batch(batch) } = self.tail.get(index)? else { return None };
        let header = BatchHeader::parse(batch).ok()?;
        let (base_offset, leader_epoch) = (end_offset.plus(-header.offsets()), LeaderEpoch::from_term(*term)?);
        Some(BatchHeader { base_offset, leader_epoch, ..header })
    }

    /// Returns what a read from the high watermark will return once the entries up to `last` are committed, without a
    /// system call. Returns `None` unless these entries are small batches of clients, in the active segment.
    pub fn read_before_commit(&self, last: RaftIndex) -> Option<ReadBytes> {
        let (segment, first) = (self.active.name, self.committed.next());
        let number = |index: RaftIndex| usize::try_from(index.get().checked_sub(segment.first_index.get())?).ok();
        let slots = self.active.slots.get(number(first)?..=number(last)?)?;
        let (position, from) = slots.first().map(|it| (u64::from(it.position), it.base_offset(segment.base_offset)))?;
        let size = Some(slots.last()?.end_position() - position).filter(|size| *size <= READ_BYTES_MAX)?;
        let (mut bytes, mut next) = (Vec::with_capacity(size as usize), from);
        for (slot, index) in slots.iter().zip(first.get()..) {
            let entry = self.tail.get(RaftIndex::new(index))?;
            let EntryBody::Batch(batch) = &entry.body else { return None };
            let prefix = stamped_prefix(batch, next, slot.epoch);
            bytes.extend_from_slice(&prefix);
            bytes.extend_from_slice(&batch[prefix.len()..]);
            next = entry.end_offset;
        }
        Some(ReadBytes::new(vec![bytes.into()], from, next, FilePosition { segment, position }))
    }
}
