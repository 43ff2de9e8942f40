//! [`Erasures`]: the keys whose records a partition must lose, from every copy.
//!
//! ```text
//!   key a:   | a |   | a |       | a, tombstone |   | a |
//!            '-- first step --'  '- second step '   ^ `end`: the key's next life
//! ```
//! The list changes only through committed entries of the partition's log, and is part of every checkpoint. Each step
//! has the Raft index of its entry. So one index says how far a log, a key index or the archive has done them all. See
//! `docs/internals/erasure.md`.

mod encoding;
mod limit;

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::record::cleaning::{Cleaned, Horizon, clean, empty_batch};
use flowstone_protocol::{BatchError, BatchHeader, Offset, RaftIndex, Timestamp};
use siphasher::sip128::SipHasher24;

use crate::segment::DECOMPRESSED_BYTES_MAX;
use crate::testing::injected_bugs::{Bug, is_injected};

/// A key's SipHash-2-4 of 128 bits, with zero as the hash function's own key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHash(pub [u8; 16]);

impl KeyHash {
    /// Hashes `key`.
    pub fn of(key: &[u8]) -> Self {
        Self(SipHasher24::new().hash(key).as_bytes())
    }
}

/// What a receipt says of an erasure. One that began with [`ErasureChange::Begin`] has the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Finding {
    /// When the erasure began.
    pub at: Option<Timestamp>,
    /// Number of records that the search has found; `None` if they were not counted.
    pub records: Option<u32>,
}

impl Finding {
    /// Returns whether a complete search has found no record.
    pub fn is_nothing(self) -> bool {
        self.records == Some(0)
    }
}

/// An erasure apart from its place in a log. So another log with the same offsets can repeat it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErasedKey {
    /// See [`Erasure::key`].
    pub key: KeyHash,
    /// See [`Erasure::end`].
    pub end: Offset,
    /// See [`Erasure::tombstone_until`].
    pub tombstone_until: Option<Timestamp>,
    /// See [`Erasure::finding`].
    pub finding: Finding,
}

impl ErasedKey {
    /// Returns this erasure for a log that ends at `end`, and may use the later offsets for other records.
    #[must_use]
    pub fn up_to(self, end: Offset) -> Self {
        if self.end <= end { self } else { Self { end, tombstone_until: None, ..self } }
    }

    fn begun(self, index: RaftIndex) -> Erasure {
        let Self { key, end, tombstone_until, finding } = self;
        Erasure { key, end, tombstone_until, index, last_index: index, finding }
    }
}

/// The latest erasure of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Erasure {
    /// Hash of the key.
    pub key: KeyHash,
    /// Offset below which the key loses all records.
    pub end: Offset,
    /// Time until which the record at `end - 1` stays: the tombstone that tells consumers. `None` if there never was
    /// one, or once that time is over.
    pub tombstone_until: Option<Timestamp>,
    /// Index of the entry that began the erasure.
    pub index: RaftIndex,
    /// Index of the entry that ended the tombstone's time; otherwise equal to `index`.
    pub last_index: RaftIndex,
    /// The time and the number of records.
    pub finding: Finding,
}

impl Erasure {
    /// Returns what another log needs to repeat this erasure.
    pub fn target(&self) -> ErasedKey {
        ErasedKey { key: self.key, end: self.end, tombstone_until: self.tombstone_until, finding: self.finding }
    }

    /// Returns the offset below which the key's records are removed now.
    fn removes_to(&self) -> Offset {
        self.end.plus(-i64::from(self.tombstone_until.is_some()))
    }
}

/// Content of an `Erasure` entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErasureChange {
    /// Like `BeginAll`, for one key and without its finding. A leader proposes no such entry.
    // STORED(0.3.0): Each of its entries erased one key.
    Begin {
        /// See [`Erasure::key`].
        key: KeyHash,
        /// See [`Erasure::end`].
        end: Offset,
        /// See [`Erasure::tombstone_until`].
        tombstone_until: Option<Timestamp>,
    },
    /// Begins an erasure of each key, unless the key has one with the same or a higher `end`.
    BeginAll {
        /// The leader's time, by which a long list forgets old erasures.
        now: Timestamp,
        /// At most [`Self::KEYS_MAX`] in an entry.
        keys: Vec<ErasedKey>,
    },
    /// Lets the tombstones go whose time is over.
    Expire {
        /// The leader's time.
        now: Timestamp,
        /// Only erasures that began at or before this index count.
        begun_to: RaftIndex,
    },
    /// The objects of the catalog have done all steps up to this index.
    Archived(RaftIndex),
}

impl ErasureChange {
    /// Maximum number of keys in one entry.
    pub const KEYS_MAX: usize = 10_000;
}

/// The erased keys of one partition. Clones share their memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Erasures(Option<Arc<Listed>>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Listed {
    /// Sorted by key, and not empty.
    keys: Arc<Vec<Erasure>>,
    changed_at: RaftIndex,
    archived_to: RaftIndex,
    /// The other fields are derived from `keys`.
    last_index: RaftIndex,
    end: Offset,
    next_expiry: Option<Timestamp>,
    tombstones_removed_to: Offset,
}

impl Erasures {
    fn new(keys: Vec<Erasure>, changed_at: RaftIndex, archived_to: RaftIndex) -> Self {
        if keys.is_empty() {
            return Self(None);
        }
        let (mut last_index, mut next_expiry) = (RaftIndex::default(), None);
        let (mut end, mut tombstones_removed_to) = (Offset::ZERO, Offset::ZERO);
        for erasure in &keys {
            (last_index, end) = (last_index.max(erasure.last_index), end.max(erasure.end));
            if let Some(until) = erasure.tombstone_until {
                next_expiry = Some(until.min(next_expiry.unwrap_or(until)));
            }
            if erasure.last_index > erasure.index {
                tombstones_removed_to = tombstones_removed_to.max(erasure.end);
            }
        }
        let keys = Arc::new(keys);
        let listed = Listed { keys, changed_at, archived_to, last_index, end, next_expiry, tombstones_removed_to };
        Self(Some(Arc::new(listed)))
    }

    /// Returns all erasures, sorted by key.
    pub fn all(&self) -> &[Erasure] {
        self.0.as_ref().map_or(&[], |listed| listed.keys.as_slice())
    }

    /// Returns whether no key was ever erased.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the latest erasure of `key`.
    pub fn of(&self, key: KeyHash) -> Option<&Erasure> {
        self.all().binary_search_by_key(&key, |it| it.key).ok().map(|at| &self.all()[at])
    }

    /// Returns the offset below which reads by key must hide the records of `key`; 0 if it was never erased.
    pub fn end_of(&self, key: KeyHash) -> Offset {
        self.of(key).map_or(Offset::ZERO, |erasure| erasure.end)
    }

    /// Returns whether the record of `key` at `offset` is erased.
    pub fn hides(&self, key: &[u8], offset: Offset) -> bool {
        let is_before = |erasure: &Erasure| offset < erasure.removes_to() || is_injected(Bug::EraseNextLife);
        self.reaches(offset) && self.of(KeyHash::of(key)).is_some_and(is_before)
    }

    /// Returns whether the record of `key` at `offset` is the tombstone of its erasure, with or without a mark.
    pub fn is_tombstone(&self, key: &[u8], offset: Offset) -> bool {
        self.reaches(offset) && self.of(KeyHash::of(key)).is_some_and(|it| (it.removes_to()..it.end).contains(&offset))
    }

    /// Returns the index of the latest step.
    pub fn last_index(&self) -> RaftIndex {
        self.0.as_ref().map_or_else(RaftIndex::default, |listed| listed.last_index)
    }

    /// Returns the index of the latest entry that has changed anything.
    pub fn changed_at(&self) -> RaftIndex {
        self.0.as_ref().map_or_else(RaftIndex::default, |listed| listed.changed_at)
    }

    /// Returns the index up to which the objects of the catalog have done all steps.
    pub fn archived_to(&self) -> RaftIndex {
        self.0.as_ref().map_or_else(RaftIndex::default, |listed| listed.archived_to)
    }

    /// Returns whether the objects of the catalog may have records that must go.
    pub fn is_archive_behind(&self) -> bool {
        self.archived_to() < self.last_index()
    }

    /// Returns the offset after the last tombstone whose time is over; 0 if there is none.
    pub fn tombstones_removed_to(&self) -> Offset {
        self.0.as_ref().map_or(Offset::ZERO, |listed| listed.tombstones_removed_to)
    }

    /// Returns this list for other objects, of which it is not known how far they are erased.
    #[must_use]
    pub fn for_other_objects(&self) -> Self {
        self.archived(RaftIndex::default(), self.changed_at())
    }

    fn archived(&self, archived_to: RaftIndex, changed_at: RaftIndex) -> Self {
        Self(self.0.as_deref().map(|listed| Arc::new(Listed { archived_to, changed_at, ..listed.clone() })))
    }

    /// Returns whether [`ErasureChange::Expire`] with these fields would change anything.
    pub fn has_expired(&self, now: Timestamp, begun_to: RaftIndex) -> bool {
        self.0.as_ref().is_some_and(|listed| listed.next_expiry.is_some_and(|until| until <= now))
            && self.all().iter().any(|erasure| is_expired(erasure, now, begun_to))
    }

    /// Returns the offsets at which a copy that has done the steps up to `done` may have records that must go. Returns
    /// `None` if there is no later step.
    pub fn unfinished(&self, done: RaftIndex) -> Option<Range<Offset>> {
        if done >= self.last_index() {
            return None;
        }
        let start = |it: &Erasure| if it.index > done { Offset::ZERO } else { it.end.plus(-1) };
        let later = self.all().iter().filter(|it| it.last_index > done);
        later.map(|it| start(it)..it.removes_to()).reduce(|all, next| all.start.min(next.start)..all.end.max(next.end))
    }

    /// Returns the index up to which a copy that is at `done` gets by removing the erased records below `reached`.
    /// `next_index` is the index of the log's entry at that offset.
    pub fn done_below(&self, done: RaftIndex, reached: Offset, next_index: RaftIndex) -> RaftIndex {
        let left = self.all().iter().filter(|it| it.last_index > done && it.removes_to() > reached);
        // A new erasure may have replaced an unfinished one of its key. That one ended before its own entry.
        let first_left = left.map(|it| if it.index > done { it.index.min(next_index) } else { it.last_index }).min();
        first_left.map_or(self.last_index(), |index| RaftIndex::new(index.get().saturating_sub(1))).max(done)
    }

    /// Applies the entry at `index` in a log that starts at `log_start`. Returns whether it has changed anything.
    pub fn apply(&mut self, change: ErasureChange, index: RaftIndex, log_start: Offset) -> bool {
        let keys = match change {
            ErasureChange::Begin { key, end, tombstone_until } => {
                let mut keys = self.all().to_vec();
                if keys.len() >= Self::KEYS_MAX {
                    keys.retain(|erasure| erasure.end > log_start);
                }
                let erasure = ErasedKey { key, end, tombstone_until, finding: Finding::default() }.begun(index);
                match keys.binary_search_by_key(&key, |it| it.key) {
                    Ok(at) if keys[at].end >= end => return false,
                    Ok(at) => keys[at] = erasure,
                    Err(at) => keys.insert(at, erasure),
                }
                keys
            }
            ErasureChange::BeginAll { now, mut keys } => {
                let kept = self.kept(keys.len(), now, log_start);
                keys.retain(|new| self.of(new.key).is_none_or(|old| old.end < new.end));
                if keys.is_empty() {
                    return false;
                }
                merged(kept, keys, index)
            }
            ErasureChange::Expire { now, begun_to } if self.has_expired(now, begun_to) => {
                let mut keys = self.all().to_vec();
                for erasure in keys.iter_mut().filter(|erasure| is_expired(erasure, now, begun_to)) {
                    (erasure.tombstone_until, erasure.last_index) = (None, index);
                }
                keys
            }
            ErasureChange::Archived(to) if to > self.archived_to() && to <= self.last_index() => {
                *self = self.archived(to, index);
                return true;
            }
            ErasureChange::Expire { .. } | ErasureChange::Archived(_) => return false,
        };
        *self = Self::new(keys, index, self.archived_to());
        true
    }

    /// Removes the erased records from one batch. Whether their transaction has committed does not matter.
    pub fn clean(&self, header: &BatchHeader, batch: &[u8]) -> Result<Cleaned, BatchError> {
        self.clean_with(header, || Bytes::copy_from_slice(batch))
    }

    fn clean_with(&self, header: &BatchHeader, batch: impl FnOnce() -> Bytes) -> Result<Cleaned, BatchError> {
        if header.data_records() == 0 || !self.reaches(header.base_offset) {
            return Ok(Cleaned::Same);
        }
        clean(&batch(), DECOMPRESSED_BYTES_MAX, Horizon::Untouched, |record| {
            !record.key.is_some_and(|key| self.hides(key, record.offset))
        })
    }

    /// Removes the erased records from `batches`. An empty batch replaces one that loses all. Copies nothing if no
    /// record is erased.
    pub(crate) fn clean_all(&self, batches: Bytes) -> Result<Bytes, BatchError> {
        let (mut kept, mut kept_to, mut at) = (Vec::new(), 0, 0);
        for split in split_batches(batches.clone()) {
            let (header, batch) = split?;
            if !self.reaches(header.base_offset) {
                break;
            }
            let before = kept_to..at;
            at += batch.len();
            let rest = match self.clean_with(&header, || batch)? {
                Cleaned::Same => continue,
                Cleaned::Changed(thinned) => thinned,
                Cleaned::Nothing => empty_batch(header.base_offset, header.next_offset(), header.leader_epoch),
            };
            kept.extend_from_slice(&batches[before]);
            kept.extend_from_slice(&rest);
            kept_to = at;
        }
        if kept_to == 0 {
            return Ok(batches);
        }
        kept.extend_from_slice(&batches[kept_to..]);
        Ok(kept.into())
    }

    /// Removes the erased records from the verified `chunks` of a read, whose source had done the steps up to `done`.
    /// Costs nothing if there is no later step.
    pub fn hide(&self, chunks: &mut [Bytes], done: RaftIndex) -> Result<(), BatchError> {
        if done < self.last_index() && !is_injected(Bug::ServeErased) {
            for chunk in chunks {
                *chunk = self.clean_all(chunk.clone())?;
            }
        }
        Ok(())
    }

    /// Returns whether a record from `offset` on may be erased.
    pub fn reaches(&self, offset: Offset) -> bool {
        self.0.as_ref().is_some_and(|listed| listed.end > offset)
    }
}

/// Returns the sorted erasures `old`, and in their places the `new` ones, which begin at `index`.
fn merged<'a>(old: impl Iterator<Item = &'a Erasure>, mut new: Vec<ErasedKey>, index: RaftIndex) -> Vec<Erasure> {
    new.sort_by_key(|it| (it.key, Reverse(it.end)));
    new.dedup_by_key(|it| it.key);
    let mut all = Vec::with_capacity(old.size_hint().1.unwrap_or(0) + new.len());
    let mut old = old.peekable();
    for begun in new {
        while let Some(before) = old.next_if(|it| it.key < begun.key) {
            all.push(*before);
        }
        old.next_if(|it| it.key == begun.key);
        all.push(begun.begun(index));
    }
    all.extend(old);
    all
}

fn is_expired(erasure: &Erasure, now: Timestamp, begun_to: RaftIndex) -> bool {
    erasure.index <= begun_to && erasure.tombstone_until.is_some_and(|until| until <= now)
}
