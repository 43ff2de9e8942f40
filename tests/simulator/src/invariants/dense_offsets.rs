//! Invariant: offsets begin at 0, and records and transaction markers always occupy offsets. Within one log, either all
//! internal control batches (such as Raft no-ops) occupy offsets, or none of them does. A separate invariant checks
//! that offsets have no gaps.

use std::collections::BTreeMap;

use flowstone_protocol::{ControlFormat, Offset, TopicPartition};
use flowstone_storage::checkpoint::CREATION_INDEX;

use super::super::machine::{CommittedBody, Heard, Listener};
use super::{Held, Invariant};

#[derive(Debug, Default)]
pub(super) struct DenseOffsets {
    formats: BTreeMap<TopicPartition, ControlFormat>,
}

impl Invariant for DenseOffsets {
    fn heard(&mut self, who: Listener, what: &Heard) -> Held {
        let Heard::Committed(entry) = what else { return Ok(()) };
        let (index, header) = (entry.index, &entry.header);
        if index == CREATION_INDEX.next() && entry.base_offset != Offset::ZERO {
            return Err(format!("{}: the first entry has offset {}", who.tp, entry.base_offset));
        }
        if !matches!(entry.body, CommittedBody::Control(..)) {
            let is_right = header.takes_offsets();
            return if is_right { Ok(()) } else { Err(format!("{}: entry {index} has records and no offset", who.tp)) };
        }
        let format = if header.takes_offsets() { ControlFormat::WithOffset } else { ControlFormat::WithoutOffset };
        let known = *self.formats.entry(who.tp).or_insert(format);
        if known == format {
            return Ok(());
        }
        Err(format!("{}: entry {index} is a control batch of another form than those before it", who.tp))
    }
}
