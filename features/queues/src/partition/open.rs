//! The open records of a partition, and which of them can be delivered.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use flowstone_deliveries::{OPEN_MAX, OpenRecord, Phase};
use flowstone_protocol::{Offset, Timestamp};

use crate::effects::Now;
use crate::rules::Rules;
use crate::status::JobState;
use crate::workers::{Holder, WorkerId};

/// An open record, with what only the leader knows of it.
#[derive(Debug)]
pub(super) struct Open {
    pub(super) record: OpenRecord,
    /// When its wait or its lock ends. A lock has no deadline until its record is delivered.
    pub(super) deadline: Option<Duration>,
    /// The worker whose [`locks`](crate::workers::Worker::locks) count this lock. It may have left.
    pub(super) holder: Option<Holder>,
    /// Whether a Kafka client got the lock from an earlier leader. Its expiry is then no failure of the record.
    pub(super) is_abandoned: bool,
}

impl Open {
    pub(super) fn worker(&self) -> Option<WorkerId> {
        self.holder.map(|holder| holder.worker)
    }

    pub(super) fn wait(&mut self, length: Duration, now: Now) {
        let length_ms = length.as_millis() as u64;
        let until = Timestamp::new(now.wall.get().saturating_add_unsigned(length_ms));
        (self.record.phase, self.deadline) = (Phase::Waiting { until, length_ms }, Some(now.monotonic + length));
    }
}

#[derive(Debug, Default)]
pub(super) struct OpenRecords {
    by_offset: BTreeMap<Offset, Open>,
    index: Index,
}

/// Finds open records by key and by phase.
#[derive(Debug, Default)]
struct Index {
    by_key: BTreeSet<(u32, Offset)>,
    /// The available records that are the first of their key, apart from those that must come alone.
    ready: BTreeSet<Offset>,
    /// Those that must come alone.
    suspects: BTreeSet<Offset>,
    waits: BTreeSet<(Duration, Offset)>,
    locked: usize,
}

impl OpenRecords {
    pub(super) fn is_full(&self) -> bool {
        self.by_offset.len() >= OPEN_MAX
    }

    pub(super) fn locked(&self) -> usize {
        self.index.locked
    }

    pub(super) fn get(&self, offset: Offset) -> Option<&Open> {
        self.by_offset.get(&offset)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Offset, &Open)> {
        self.by_offset.iter().map(|(offset, open)| (*offset, open))
    }

    pub(super) fn range(&self, offsets: Range<Offset>) -> impl Iterator<Item = (Offset, &Open)> {
        self.by_offset.range(offsets).map(|(offset, open)| (*offset, open))
    }

    /// Returns records with consecutive offsets, to change the deadlines and holders of their locks.
    pub(super) fn locks_mut(&mut self, offsets: Range<Offset>) -> impl Iterator<Item = &mut Open> {
        self.by_offset.range_mut(offsets).map(|(_, open)| open)
    }

    pub(super) fn ready(&self) -> usize {
        self.index.ready.len()
    }

    pub(super) fn first_ready(&self) -> Option<Offset> {
        self.index.ready.first().copied()
    }

    pub(super) fn first_suspect(&self) -> Option<Offset> {
        self.index.suspects.first().copied()
    }

    pub(super) fn first_wait_end(&self) -> Option<Duration> {
        self.index.waits.first().map(|(end, _)| *end)
    }

    pub(super) fn has_key(&self, key: Option<u32>) -> bool {
        key.is_some_and(|key| self.index.first_of(key).is_some())
    }

    pub(super) fn state(&self, offset: Offset, open: &Open) -> JobState {
        match open.record.phase {
            Phase::Available if self.index.is_blocked(offset, open) => JobState::Blocked,
            Phase::Available => JobState::Available,
            Phase::Locked { .. } => JobState::Locked,
            Phase::Waiting { .. } => JobState::Waiting,
            Phase::Dying { .. } => JobState::Dying,
        }
    }

    /// Adds a record whose offset is above all others.
    pub(super) fn insert(&mut self, offset: Offset, open: Open, rules: &Rules) {
        self.index.by_key.extend(open.record.key.map(|key| (key, offset)));
        self.index.add(offset, &open, rules);
        self.by_offset.insert(offset, open);
    }

    pub(super) fn change(&mut self, offset: Offset, rules: &Rules, change: impl FnOnce(&mut Open)) {
        let open = self.by_offset.get_mut(&offset).expect("only open records change");
        self.index.remove(offset, open);
        change(open);
        self.index.add(offset, open, rules);
    }

    /// Removes a record, which frees the next one of its key.
    pub(super) fn remove(&mut self, offset: Offset, rules: &Rules) -> Open {
        let open = self.by_offset.remove(&offset).expect("only open records are finished");
        self.index.remove(offset, &open);
        if let Some(key) = open.record.key {
            self.index.by_key.remove(&(key, offset));
            if let Some(next) = self.index.first_of(key).filter(|next| *next > offset) {
                self.change(next, rules, |_| {});
            }
        }
        open
    }

    /// Makes the records available whose wait is over. That needs no entry, since the stored wait has its end.
    pub(super) fn end_waits(&mut self, now: Duration, rules: &Rules) {
        while let Some(&(_, offset)) = self.index.waits.first().filter(|(end, _)| *end <= now) {
            self.change(offset, rules, |open| (open.record.phase, open.deadline) = (Phase::Available, None));
        }
    }
}

impl Index {
    fn first_of(&self, key: u32) -> Option<Offset> {
        let first = self.by_key.range((key, Offset::ZERO)..).next();
        first.filter(|(found, _)| *found == key).map(|(_, offset)| *offset)
    }

    fn is_blocked(&self, offset: Offset, open: &Open) -> bool {
        open.record.key.is_some_and(|key| self.first_of(key) != Some(offset))
    }

    fn add(&mut self, offset: Offset, open: &Open, rules: &Rules) {
        match open.record.phase {
            Phase::Available if self.is_blocked(offset, open) => {}
            Phase::Available if rules.is_suspect(&open.record) => _ = self.suspects.insert(offset),
            Phase::Available => _ = self.ready.insert(offset),
            Phase::Locked { .. } => self.locked += 1,
            Phase::Waiting { .. } => self.waits.extend(open.deadline.map(|end| (end, offset))),
            Phase::Dying { .. } => {}
        }
    }

    fn remove(&mut self, offset: Offset, open: &Open) {
        match (&open.record.phase, open.deadline) {
            (Phase::Available, _) => {
                self.ready.remove(&offset);
                self.suspects.remove(&offset);
            }
            (Phase::Locked { .. }, _) => self.locked -= 1,
            (Phase::Waiting { .. }, Some(end)) => _ = self.waits.remove(&(end, offset)),
            (Phase::Waiting { .. }, None) | (Phase::Dying { .. }, _) => {}
        }
    }
}
