//! Finds the keys that the mirror has, and that the source has deleted with a tombstone that is gone.
//!
//! ```text
//! mirror   |------- 1 Mirror -------|
//! source       |------ 3 Head ------|---- 2 Tail ----|-- 4 Rest --
//!          log start               end              `to`
//! ```
//!
//! The source compacts meanwhile, so the order matters. If the tail lacks a key's tombstone, the head has lost the
//! key's value before it is read. If the head has lost a value to a new record, the rest has that record.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flowstone_protocol::{Offset, Record, Timestamp};

use super::lost_keys::LostKeys;
use super::{Digest, Step, Verdict, is_tombstone};
use crate::batches::Decoded;
use crate::losses::Losses;
use crate::requests::MirrorRecords;

/// Memory that a key takes besides its bytes.
const KEY_BYTES: usize = 160;

/// The result of a comparison of keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct Proof {
    /// A time before the source was read.
    pub(crate) at: Timestamp,
    /// Copying up to this offset misses no further deletion, as long as the source has the `tombstones`.
    pub(crate) to: Offset,
    pub(crate) tombstones: BTreeSet<Offset>,
    /// The keys whose deletion the mirror has missed, with the offsets of their values.
    pub(crate) deleted: BTreeMap<Bytes, Offset>,
    /// Number of further keys whose value the source lacks. It may have lost them, so the mirror keeps them.
    pub(crate) kept: usize,
    /// The offset after the last record that both logs were found to have. A key that the source lacks behind it may
    /// not be deleted, but lost.
    pub(crate) equal_to: Offset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    Mirror,
    Tail,
    Head,
    Rest,
    /// Reads a record again that the mirror lacks. Its tombstone may have gone while the head was read.
    Confirm,
}

#[derive(Clone, Copy, Debug, Default)]
struct Key {
    /// The key's last record in the mirror.
    mirror: Option<Digest>,
    /// Whether the source still has that record, or a later one.
    is_at_source: bool,
    /// Whether the source has a record of the key behind the mirror's end.
    is_replaced: bool,
    /// Whether the tail has a value for the key.
    has_new_value: bool,
    /// The offset of a value in the head that is later than all the mirror has of the key.
    lacking: Option<Offset>,
    /// The offset of a value in the head that is earlier than the mirror's last record of the key.
    earlier: Option<Offset>,
}

impl Key {
    /// Returns the offset of a source's record that neither compaction nor a deletion explains. Both remove a key's
    /// earlier values first, so a source that has only those has lost the later one. A known loss explains that.
    fn unexplained(&self, lost: &LostKeys) -> Option<Offset> {
        let is_explained = self.is_at_source || self.mirror.is_some_and(|last| lost.may_be_lost(last.offset));
        // Each replica compacts by itself. The one that was copied may have removed a replaced value that this one has.
        let lacking = self.lacking.filter(|offset| !self.is_replaced && !lost.may_be_back(*offset));
        lacking.or(self.earlier.filter(|_| !is_explained))
    }
}

/// Compares the keys. If they exceed the memory, all passes are repeated for one range of keys after the other.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    end: Offset,
    bytes_max: usize,
    pass: Pass,
    position: Offset,
    /// The present range of keys. `None` stands for no upper bound.
    range: (Bytes, Option<Bytes>),
    keys: BTreeMap<Bytes, Key>,
    bytes: usize,
    /// The mirror's first record. Its own retention or `start` explain what it lacks below.
    mirror_start: Option<Offset>,
    source_start: Offset,
    tail_end: Offset,
    /// The offsets that [`Pass::Confirm`] has yet to read.
    lacking: BTreeSet<Offset>,
    lost: LostKeys,
    proof: Proof,
}

impl Keys {
    /// Begins the comparison of a mirror that ends at `end`, after the time `at`.
    pub(crate) fn new(source_start: Offset, end: Offset, at: Timestamp, bytes_max: usize, losses: &Losses) -> Self {
        let mut keys = Self {
            end,
            bytes_max,
            pass: Pass::Mirror,
            position: end,
            range: (Bytes::new(), None),
            keys: BTreeMap::new(),
            bytes: 0,
            mirror_start: None,
            source_start,
            tail_end: end,
            lacking: BTreeSet::new(),
            lost: LostKeys::new(losses, end),
            proof: Proof { at, to: Offset::new(i64::MAX), ..Proof::default() },
        };
        keys.enter(Pass::Mirror);
        keys
    }

    pub(super) fn step(&self) -> Step {
        if self.pass == Pass::Mirror { Step::Mirror(self.position..self.end) } else { Step::Source(self.position) }
    }

    pub(super) fn mirror_read(&mut self, read: &MirrorRecords) {
        if read.offsets.start > self.position {
            self.mirror_start = None;
        }
        for record in &read.records {
            self.mirror_start.get_or_insert(record.offset);
            self.lost.note_mirror_record(record.offset);
            if let Some(key) = self.entry(record) {
                key.mirror = Some(Digest::of(record));
            }
        }
        self.position = read.offsets.end;
        if self.position >= self.end {
            self.enter(Pass::Tail);
        }
    }

    pub(super) fn source_read(&mut self, read: &Decoded) -> Option<Verdict> {
        let from = std::mem::replace(&mut self.position, read.next);
        let end = self.end;
        self.source_start = self.source_start.max(read.log_start);
        match self.pass {
            Pass::Mirror => unreachable!("the source was read in place of the mirror"),
            Pass::Tail | Pass::Rest => {
                read.records.iter().for_each(|record| self.note_new(record));
                if read.next < read.last_stable {
                    return None;
                }
                if self.pass == Pass::Tail {
                    self.tail_end = read.next;
                    self.proof.to = self.proof.to.min(read.next);
                    self.enter(Pass::Head);
                    return None;
                }
                self.lacking = self.keys.values().filter_map(|key| key.unexplained(&self.lost)).collect();
            }
            Pass::Head => {
                let mut records = read.records.iter().filter(|record| record.offset < end);
                if let Some(record) = records.find(|record| !self.note_old(record)) {
                    return Some(Verdict::Differs(record.offset));
                }
                if read.next >= end {
                    self.enter(Pass::Rest);
                }
                return None;
            }
            Pass::Confirm => {
                if let Some(record) = read.records.iter().find(|record| self.lacking.contains(&record.offset)) {
                    return Some(Verdict::Differs(record.offset));
                }
                self.lacking.retain(|offset| !(from..read.next).contains(offset));
            }
        }
        match self.lacking.first() {
            Some(offset) => {
                self.pass = Pass::Confirm;
                self.position = *offset;
                None
            }
            None => self.end_range(),
        }
    }

    fn enter(&mut self, pass: Pass) {
        let has_head = self.source_start < self.end;
        (self.pass, self.position) = match pass {
            Pass::Mirror | Pass::Head if has_head => (pass, self.source_start),
            Pass::Mirror | Pass::Tail => (Pass::Tail, self.end.max(self.source_start)),
            _ => (Pass::Rest, self.tail_end.max(self.source_start)),
        };
    }

    /// Notes a record of the source behind the mirror's end.
    fn note_new(&mut self, record: &Record) {
        let Some(key) = self.entry(record) else { return };
        key.is_at_source = true;
        key.is_replaced = true;
        if !is_tombstone(record) {
            key.has_new_value = true;
        } else if key.has_new_value || key.mirror.is_some_and(|last| !last.is_tombstone) {
            self.proof.tombstones.insert(record.offset);
        }
    }

    /// Notes a record of the source before the mirror's end. Returns false if the mirror has another one there.
    fn note_old(&mut self, record: &Record) -> bool {
        let is_expected = self.mirror_start.is_some_and(|start| record.offset >= start);
        let is_lost = self.lost.mirror_has_lost(record.offset);
        let Some(key) = self.entry(record) else { return true };
        match key.mirror {
            Some(last) if last.offset > record.offset => key.earlier = (!is_tombstone(record)).then_some(record.offset),
            Some(last) if last.offset == record.offset => {
                key.is_at_source = true;
                self.proof.equal_to = self.proof.equal_to.max(record.offset.next());
                return last.matches(record);
            }
            _ if is_lost && !is_tombstone(record) => key.is_at_source = true,
            _ => key.lacking = (is_expected && !is_tombstone(record)).then_some(record.offset),
        }
        true
    }

    /// Returns what is known of the record's key, unless that is outside the range. Narrows the range to fit the memory.
    fn entry(&mut self, record: &Record) -> Option<&mut Key> {
        let key = record.key.as_ref()?;
        if *key < self.range.0 || self.range.1.as_ref().is_some_and(|above| key >= above) {
            return None;
        }
        if !self.keys.contains_key(key) {
            // A slice would keep the whole fetch in memory.
            self.keys.insert(Bytes::copy_from_slice(key), Key::default());
            self.bytes += key.len() + KEY_BYTES;
        }
        while self.bytes > self.bytes_max && self.keys.len() > 1 {
            let (last, _) = self.keys.pop_last()?;
            self.bytes -= last.len() + KEY_BYTES;
            self.range.1 = Some(last);
        }
        self.keys.get_mut(key)
    }

    fn end_range(&mut self) -> Option<Verdict> {
        for (bytes, key) in std::mem::take(&mut self.keys) {
            // A mirror with a retention of its own keeps what the source's retention has deleted.
            let last = key.mirror.filter(|last| !last.is_tombstone && last.offset >= self.source_start);
            let Some(last) = last.filter(|_| !key.is_at_source) else { continue };
            if key.lacking.is_some_and(|offset| self.lost.may_be_back(offset)) || self.lost.may_be_lost(last.offset) {
                self.proof.kept += 1;
            } else {
                self.proof.deleted.insert(bytes, last.offset);
            }
        }
        let Some(next) = self.range.1.take() else { return Some(Verdict::Compared(std::mem::take(&mut self.proof))) };
        self.range.0 = next;
        self.bytes = 0;
        self.mirror_start = None;
        self.enter(Pass::Mirror);
        None
    }
}
