//! Invariant: if two logs have an entry with the same index and term, they are equal up to that entry. This is the log
//! matching property of Raft. So an entry with a given index and term always has the same content and the same
//! predecessor, whichever replica sends it.

use std::collections::BTreeMap;

use flowstone_basics::random::mix;
use flowstone_protocol::{BatchHeader, TopicPartition};
use flowstone_replication::{PeerBody, PeerMessage};
use flowstone_storage::{EntryBody, LogEntry};

use super::{Held, Invariant};

#[derive(Debug, Default)]
pub(super) struct LogMatching {
    /// All log entries that replicas have sent to each other, keyed by partition, index and term. Each value holds the
    /// term of the preceding entry and a hash of the entry's content.
    entries: BTreeMap<(TopicPartition, u64, u64), (u64, u64)>,
}

/// Returns a hash of an entry's content. The hash is the same on every replica, because it omits the header fields that
/// are filled in when the entry is appended.
fn content(entry: &LogEntry) -> u64 {
    match &entry.body {
        EntryBody::Batch(batch) => BatchHeader::parse(batch)
            .map_or(0, |header| mix(u64::from(header.crc) ^ (header.total_bytes() as u64).rotate_left(32))),
        EntryBody::Control { ctype, payload } => payload
            .iter()
            .fold(u64::from(ctype.id() as u16), |hash, &byte| mix(hash.wrapping_mul(31) ^ u64::from(byte))),
    }
}

impl Invariant for LogMatching {
    fn sent(&mut self, tp: TopicPartition, message: &PeerMessage) -> Held {
        let PeerBody::Append { previous_index, previous_term, entries, .. } = &message.body else { return Ok(()) };
        let (mut index, mut term) = (previous_index.get(), previous_term.get());
        for entry in entries {
            if entry.index.get() != index + 1 || entry.term.get() < term {
                return Err(format!(
                    "{tp}: replica {} sends entry {} of term {} behind entry {index} of term {term}",
                    message.from, entry.index, entry.term
                ));
            }
            let is = (term, content(entry));
            (index, term) = (entry.index.get(), entry.term.get());
            let was = *self.entries.entry((tp, index, term)).or_insert(is);
            if was != is {
                return Err(format!(
                    "{tp}: entry {index} of term {term}, as replica {} sends it, was another one before: (previous term, \
                     content) {was:?}, now {is:?}",
                    message.from
                ));
            }
        }
        Ok(())
    }
}
