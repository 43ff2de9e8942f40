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

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::record::cleaning::{Cleaned, Horizon, clean, empty_batch};
use flowstone_protocol::{BatchError, BatchHeader, Offset, RaftIndex, Timestamp};
use siphasher::sip128::SipHasher24;

use crate::read::DECOMPRESSED_BYTES_MAX;

/// A key's SipHash-2-4 of 128 bits, with zero as the hash function's own key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHash(pub [u8; 16]);

impl KeyHash {
    /// Hashes `key`.
    pub fn of(key: &[u8]) -> Self {
        Self(SipHasher24::new().hash(key).as_bytes())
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
}

impl Erasure {
    /// Returns the offset below which the key's records are removed now.
    fn removes_to(&self) -> Offset {
        self.end.plus(-i64::from(self.tombstone_until.is_some()))
    }
}

/// Content of an `Erasure` entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErasureChange {
    /// Begins an erasure, unless the key has one with the same or a higher `end`.
    Begin {
        /// See [`Erasure::key`].
        key: KeyHash,
        /// See [`Erasure::end`].
        end: Offset,
        /// See [`Erasure::tombstone_until`].
        tombstone_until: Option<Timestamp>,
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

/// The erased keys of one partition. Clones share their memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Erasures(Option<Arc<Listed>>);

#[derive(Debug, PartialEq, Eq)]
struct Listed {
    /// Sorted by key, and not empty.
    keys: Vec<Erasure>,
    changed_at: RaftIndex,
    archived_to: RaftIndex,
    /// The other fields are derived from `keys`.
    last_index: RaftIndex,
    end: Offset,
    next_expiry: Option<Timestamp>,
    tombstones_removed_to: Offset,
}

impl Erasures {
    /// Number of keys at which a partition refuses further ones. Every checkpoint stores the whole list.
    pub const KEYS_MAX: usize = 100_000;

    fn new(keys: Vec<Erasure>, changed_at: RaftIndex, archived_to: RaftIndex) -> Self {
        let Some(last_index) = keys.iter().map(|it| it.last_index).max() else { return Self(None) };
        let end = keys.iter().map(|it| it.end).max().unwrap_or_default();
        let next_expiry = keys.iter().filter_map(|it| it.tombstone_until).min();
        let expired = keys.iter().filter(|it| it.last_index > it.index);
        let tombstones_removed_to = expired.map(|it| it.end).max().unwrap_or_default();
        let listed = Listed { keys, changed_at, archived_to, last_index, end, next_expiry, tombstones_removed_to };
        Self(Some(Arc::new(listed)))
    }

    /// Returns all erasures, sorted by key.
    pub fn all(&self) -> &[Erasure] {
        self.0.as_ref().map_or(&[], |listed| &listed.keys)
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
        Self::new(self.all().to_vec(), self.changed_at(), RaftIndex::default())
    }

    /// Returns whether an erasure of `key` may begin in a log that starts at `log_start`.
    pub fn has_room_for(&self, key: KeyHash, log_start: Offset) -> bool {
        self.all().len() < Self::KEYS_MAX || self.of(key).is_some() || self.all().iter().any(|it| it.end <= log_start)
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
    pub fn done_below(&self, done: RaftIndex, reached: Offset) -> RaftIndex {
        let left = self.all().iter().filter(|it| it.last_index > done && it.removes_to() > reached);
        let first_left = left.map(|it| if it.index > done { it.index } else { it.last_index }).min();
        first_left.map_or(self.last_index(), |index| RaftIndex::new(index.get() - 1)).max(done)
    }

    /// Applies the entry at `index` in a log that starts at `log_start`. Returns whether it has changed anything.
    pub fn apply(&mut self, change: ErasureChange, index: RaftIndex, log_start: Offset) -> bool {
        let (mut keys, mut archived_to) = (self.all().to_vec(), self.archived_to());
        match change {
            ErasureChange::Begin { key, end, tombstone_until } => {
                if keys.len() >= Self::KEYS_MAX {
                    keys.retain(|erasure| erasure.end > log_start);
                }
                let erasure = Erasure { key, end, tombstone_until, index, last_index: index };
                match keys.binary_search_by_key(&key, |it| it.key) {
                    Ok(at) if keys[at].end >= end => return false,
                    Ok(at) => keys[at] = erasure,
                    Err(at) => keys.insert(at, erasure),
                }
            }
            ErasureChange::Expire { now, begun_to } if self.has_expired(now, begun_to) => {
                for erasure in keys.iter_mut().filter(|erasure| is_expired(erasure, now, begun_to)) {
                    (erasure.tombstone_until, erasure.last_index) = (None, index);
                }
            }
            ErasureChange::Archived(to) if to > archived_to && to <= self.last_index() => archived_to = to,
            ErasureChange::Expire { .. } | ErasureChange::Archived(_) => return false,
        }
        *self = Self::new(keys, index, archived_to);
        true
    }

    /// Removes the erased records from one batch. Whether their transaction has committed does not matter.
    pub fn clean(&self, header: &BatchHeader, batch: &[u8]) -> Result<Cleaned, BatchError> {
        if header.data_records() == 0 || !self.reaches(header.base_offset) {
            return Ok(Cleaned::Same);
        }
        clean(&Bytes::copy_from_slice(batch), DECOMPRESSED_BYTES_MAX, Horizon::Untouched, |record| {
            let erasure = record.key.and_then(|key| self.of(KeyHash::of(key)));
            erasure.is_none_or(|erasure| record.offset >= erasure.removes_to())
        })
    }

    /// Removes the erased records from `batches`, which begin at `first`. An empty batch replaces one that loses all.
    pub(crate) fn clean_all(&self, batches: Bytes, first: Offset) -> Result<Bytes, BatchError> {
        if !self.reaches(first) {
            return Ok(batches);
        }
        let mut kept = Vec::with_capacity(batches.len());
        for split in split_batches(batches) {
            let (header, batch) = split?;
            kept.extend_from_slice(&match self.clean(&header, &batch)? {
                Cleaned::Same => batch,
                Cleaned::Changed(thinned) => thinned,
                Cleaned::Nothing => empty_batch(header.base_offset, header.next_offset(), header.leader_epoch),
            });
        }
        Ok(kept.into())
    }

    /// Returns whether a record from `offset` on may be erased.
    fn reaches(&self, offset: Offset) -> bool {
        self.0.as_ref().is_some_and(|listed| listed.end > offset)
    }
}

fn is_expired(erasure: &Erasure, now: Timestamp, begun_to: RaftIndex) -> bool {
    erasure.index <= begun_to && erasure.tombstone_until.is_some_and(|until| until <= now)
}
