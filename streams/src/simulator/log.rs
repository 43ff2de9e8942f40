//! A model of one partition: records of transactions, their markers, and two replicas that compact by themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use flowstone_client::Cursor;

use crate::engine::{Extent, Fetch, OwnedRecord};

pub(super) type TransactionId = usize;

struct Entry {
    record: OwnedRecord,
    transaction: TransactionId,
    /// For each replica: whether its compaction has removed the record.
    is_removed: [bool; 2],
}

#[derive(Default)]
pub(super) struct Log {
    /// Markers, and the records that they have aborted, only leave gaps in the offsets.
    entries: Vec<Entry>,
    pub(super) start: i64,
    end: i64,
    /// The transactions whose marker has not arrived, each with its first offset.
    open: Vec<(TransactionId, i64)>,
    leader: usize,
    tombstones_removed_to: [i64; 2],
    /// What a store of this log must hold: the newest values of the committed transactions, with or without their
    /// markers. `None` if the log is no changelog.
    pub(super) truth: Option<BTreeMap<Vec<u8>, Vec<u8>>>,
}

impl Log {
    pub(super) fn extent(&self) -> Extent {
        let stable_end = self.open.first().map_or(self.end, |(_, first)| *first);
        Extent { start: self.start, stable_end, end: self.end }
    }

    /// Returns the offset of the record.
    pub(super) fn append(&mut self, transaction: TransactionId, mut record: OwnedRecord) -> i64 {
        if self.open.iter().all(|(open, _)| *open != transaction) {
            self.open.push((transaction, self.end));
        }
        (record.offset, self.end) = (self.end, self.end + 1);
        self.entries.push(Entry { record, transaction, is_removed: [false; 2] });
        self.end - 1
    }

    /// Adds the records of a transaction to [`truth`](Self::truth).
    pub(super) fn note_commit(&mut self, transaction: TransactionId) {
        let Some(truth) = &mut self.truth else { return };
        for Entry { record, .. } in self.entries.iter().filter(|entry| entry.transaction == transaction) {
            let key = record.key.clone().expect("a changelog's record has a key");
            match &record.value {
                Some(value) => truth.insert(key, value.clone()),
                None => truth.remove(&key),
            };
        }
    }

    pub(super) fn append_marker(&mut self, transaction: TransactionId, is_committed: bool) {
        self.open.retain(|(open, _)| *open != transaction);
        if !is_committed {
            self.entries.retain(|entry| entry.transaction != transaction);
        }
        self.end += 1;
    }

    /// Returns the leader's records from `from` up to `to`, which is left out and at most the stable end.
    pub(super) fn records(&self, from: i64, to: i64) -> impl DoubleEndedIterator<Item = &OwnedRecord> {
        let index = |offset| self.entries.partition_point(|entry| entry.record.offset < offset);
        let entries = self.entries[index(from)..index(to)].iter();
        entries.filter(|entry| !entry.is_removed[self.leader]).map(|entry| &entry.record)
    }

    /// Reads up to `offsets_max` offsets. Returns `None` if there is nothing to read.
    pub(super) fn fetch(&self, from: i64, offsets_max: i64) -> Option<Fetch> {
        let stable_end = self.extent().stable_end;
        let to = stable_end.min(from + offsets_max);
        (from < to).then(|| Fetch {
            records: Rc::new(self.records(from, to).cloned().collect::<Vec<_>>()),
            next: Cursor { offset: to, leader_epoch: -1 },
            stable_end,
            tombstones_removed_to: self.tombstones_removed_to[self.leader],
        })
    }

    pub(super) fn change_leader(&mut self) {
        self.leader = 1 - self.leader;
    }

    /// Removes the leader's replaced records below `to`, and its tombstones below `tombstones_to`.
    pub(super) fn compact(&mut self, to: i64, tombstones_to: i64) {
        let (mut later, removed_to) = (BTreeSet::new(), &mut self.tombstones_removed_to[self.leader]);
        for Entry { record, is_removed, .. } in self.entries.iter_mut().rev().filter(|it| it.record.offset < to) {
            let (is_replaced, is_old) = (!later.insert(record.key.as_deref()), record.offset < tombstones_to);
            if !is_replaced && record.value.is_none() && is_old {
                *removed_to = (*removed_to).max(record.offset + 1);
            }
            is_removed[self.leader] |= is_replaced || record.value.is_none() && is_old;
        }
    }
}
