//! An operator's bytes: what its local store has committed, below the changes of the open transaction.

mod undo;

use std::cell::Cell;
use std::collections::{BTreeMap, btree_map};
use std::fmt::Display;
use std::ops::Bound;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{CacheBudget, RECORD_BYTES_MAX, limit};
use crate::error::{Error, ErrorKind, Result};
use crate::key;
use crate::store::{Entries, KEY_BYTES_MAX, Pair, Store, Visit, overlaid};
use crate::topic::Codec;

/// The first byte of a key in a store and its changelog.
pub(crate) mod tag {
    /// The only entry with this tag counts the commits that have changed the store.
    pub(crate) const COMMITS: u8 = 0;
    /// The value of a record's key.
    pub(crate) const VALUE: u8 = 1;
    /// Keys by the event time at which they are due.
    pub(crate) const EVENT_TIMER: u8 = 2;
    /// Keys by the time of the clock at which they are due. For a join, it is the firm time.
    pub(crate) const CLOCK_TIMER: u8 = 3;
    /// Slices of windows, pages of joins, events that wait for a pattern.
    pub(crate) const OWN: u8 = 4;
    /// How far windows have been closed.
    pub(crate) const PROGRESS: u8 = 5;
    /// Sums of single windows, records of sessions, descriptions of a lookup's pages, states from before timers.
    pub(crate) const EXTRA: u8 = 6;
    /// What is kept for a correction, by the time at which that is given or can no longer come.
    pub(crate) const HELD: u8 = 7;
    /// Pages of changes.
    pub(crate) const JOURNAL: u8 = 8;
    /// The values that have such pages, by the time at which the oldest can go.
    pub(crate) const JOURNAL_DUE: u8 = 9;
    /// When the keys of a table that expires have changed.
    pub(crate) const LIFE: u8 = 16;
    /// Those keys, by the time of their last change.
    pub(crate) const LIFE_DUE: u8 = 17;
    /// Those that keep something which the firm time lets go.
    pub(crate) const LIFE_KEPT: u8 = 18;
    /// The position in the changelog. It is only in the local store.
    pub(crate) const POSITION: u8 = 255;
}

/// Memory that a pending entry takes besides its key and value.
const PENDING_BYTES: usize = 112;
/// Most bytes in one part of a long value. With the longest key, it fits into a record.
const PART_BYTES: usize = limit(900_000, 400);

/// Returns a key for a store. The keys with one tag and `name` lie side by side, in the order of their `rest`.
pub(crate) fn named(tag: u8, name: &[u8], rest: &[u8]) -> Vec<u8> {
    [&[tag], &(name.len() as u32).to_be_bytes()[..], name, rest].concat()
}

#[derive(Clone)]
struct Pending {
    value: Option<Vec<u8>>,
    /// Whether the local store may have the key. If not, removing it needs no tombstone.
    may_be_stored: bool,
}

pub(crate) struct State {
    name: String,
    local: Arc<dyn Store>,
    pub(super) budget: Arc<CacheBudget>,
    pending: BTreeMap<Vec<u8>, Pending>,
    pending_bytes: usize,
    /// Changes that are never read back before the commit, because a typed cache has them.
    sealed: Entries,
    commits: u64,
    last_serial: u32,
    /// Whether a value of the open transaction has been read back. That finds a type which can never be read.
    has_read_back: Cell<bool>,
    undo: undo::Undo,
}

/// Returns how many commits have changed a store.
pub(super) fn commits(local: &dyn Store) -> Result<u64> {
    Ok(local.get(&[tag::COMMITS])?.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes))
}

impl State {
    pub(crate) fn open(name: &str, local: Arc<dyn Store>, budget: Arc<CacheBudget>) -> Result<Self> {
        let (name, commits) = (name.to_owned(), commits(&*local)?);
        let (pending, sealed, undo) = Default::default();
        Ok(Self {
            name,
            local,
            budget,
            pending,
            pending_bytes: 0,
            sealed,
            commits,
            last_serial: 0,
            has_read_back: Cell::new(false),
            undo,
        })
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        match self.pending.get(key) {
            Some(pending) => Ok(pending.value.clone()),
            None => self.local.get(key),
        }
    }

    /// Sets a key. `is_new` promises that [`get`](Self::get) would not find it.
    pub(crate) fn put(&mut self, key: Vec<u8>, value: Vec<u8>, is_new: bool) {
        self.before_write(&key);
        self.pending_bytes += key.len() + value.len() + PENDING_BYTES;
        self.pending.entry(key).or_insert(Pending { value: None, may_be_stored: !is_new }).value = Some(value);
    }

    pub(crate) fn remove(&mut self, key: Vec<u8>) {
        self.before_write(&key);
        self.pending_bytes += key.len() + PENDING_BYTES;
        match self.pending.entry(key) {
            btree_map::Entry::Occupied(pending) if !pending.get().may_be_stored => drop(pending.remove()),
            entry => entry.or_insert(Pending { value: None, may_be_stored: true }).value = None,
        }
    }

    /// Calls `visit` with the entries from `from` up to `to`, which is left out, in order, until it returns false.
    pub(crate) fn visit(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<()> {
        if from >= to {
            return Ok(());
        }
        let pending = self.pending.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
        let pending = pending.map(|(key, pending)| (&key[..], pending.value.as_deref()));
        overlaid(pending, |visit| self.local.scan(from, to, visit), visit)
    }

    /// Returns the first `limit` entries from `from` up to `to`, which is left out.
    pub(crate) fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Pair>> {
        let mut found = Vec::new();
        self.visit(from, to, &mut |key, value| {
            found.push((key.to_vec(), value.to_vec()));
            found.len() < limit
        })?;
        Ok(found)
    }

    /// Reads what [`put_long`](Self::put_long) has written.
    pub(crate) fn get_long<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>> {
        self.get_parts(key)?
            .map(|bytes| rmp_serde::from_slice(&bytes).map_err(|it| self.undecodable(key, it)))
            .transpose()
    }

    /// Sets a key to a value of the engine's own, as [`put_parts`](Self::put_parts) does.
    pub(crate) fn put_long(&mut self, key: Vec<u8>, value: &impl Serialize, is_new: bool) -> Result<()> {
        let bytes = rmp_serde::to_vec(value).expect("bytes and numbers can be written to memory");
        self.put_parts(key, &bytes, is_new)
    }

    pub(crate) fn get_parts(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let Some(mut bytes) = self.get(key)? else { return Ok(None) };
        for part in 1..=bytes.pop().unwrap_or(0) {
            bytes.extend(self.get(&[key, &[part]].concat())?.unwrap_or_default());
        }
        Ok(Some(bytes))
    }

    /// Sets a key to bytes that may be more than a record takes. Further parts lie under the key with one more byte, and
    /// the first part ends with their number.
    pub(crate) fn put_parts(&mut self, key: Vec<u8>, bytes: &[u8], is_new: bool) -> Result<()> {
        let is_new = is_new || !self.remove_parts(&key)?;
        let mut parts = bytes.chunks(PART_BYTES);
        let first = parts.next().unwrap_or_default();
        let more = u8::try_from(parts.len()).map_err(|_| self.error(&key, "its recent changes are too large"))?;
        parts.zip(1..=more).for_each(|(bytes, part)| self.put([&key[..], &[part]].concat(), bytes.to_vec(), false));
        self.put(key, [first, &[more]].concat(), is_new);
        Ok(())
    }

    pub(crate) fn remove_long(&mut self, key: Vec<u8>) -> Result<()> {
        if self.remove_parts(&key)? {
            self.remove(key);
        }
        Ok(())
    }

    /// Removes all parts but the first, and returns whether the key exists.
    fn remove_parts(&mut self, key: &[u8]) -> Result<bool> {
        let Some(first) = self.get(key)? else { return Ok(false) };
        (1..=first.last().copied().unwrap_or(0)).for_each(|part| self.remove([key, &[part]].concat()));
        Ok(true)
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns how many commits have changed the store.
    pub(super) fn commits(&self) -> u64 {
        self.commits
    }

    /// Returns bytes that no other call returns for this store. Later ones sort after earlier ones.
    pub(crate) fn next_id(&mut self) -> [u8; 12] {
        self.last_serial += 1;
        let mut id = [0; 12];
        id[..8].copy_from_slice(&self.commits.to_be_bytes());
        id[8..].copy_from_slice(&self.last_serial.to_be_bytes());
        id
    }

    /// Refuses a record's key that is too long for a store.
    #[inline]
    pub(crate) fn check_key(&self, key: &[u8]) -> Result<()> {
        match key.len() {
            ..=KEY_BYTES_MAX => Ok(()),
            bytes => {
                Err(self.refusal(key, format_args!("the key has {bytes} bytes, and {KEY_BYTES_MAX} is the limit")))
            }
        }
    }

    /// Appends a value's bytes to `into`. `key` is the record's key, for errors.
    pub(crate) fn encode<V>(&self, codec: Codec<V>, key: &[u8], value: &V, into: &mut Vec<u8>) -> Result<()> {
        let before = into.len();
        (codec.encode)(value, into).map_err(|error| self.refusal(key, format_args!("cannot encode it: {error}")))?;
        if !self.has_read_back.get() {
            let refuse = |error| self.refusal(key, format_args!("it could not be read back: {error}"));
            (codec.decode)(&into[before..]).map_err(refuse)?;
            self.has_read_back.set(true);
        }
        match key.len() + into.len() - before {
            ..=RECORD_BYTES_MAX => Ok(()),
            bytes => Err(self.refusal(
                key,
                format_args!(
                    "it has {bytes} bytes, and {RECORD_BYTES_MAX} is the limit; keep less for one key, or spread it over \
                     several"
                ),
            )),
        }
    }

    /// Returns a value's bytes, as [`encode`](Self::encode) writes them.
    pub(crate) fn encoded<V>(&self, codec: Codec<V>, key: &[u8], value: &V) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.encode(codec, key, value, &mut bytes).map(|()| bytes)
    }

    /// Decodes a stored value. `key` is the record's key, for errors.
    pub(crate) fn decode<V>(&self, codec: Codec<V>, key: &[u8], bytes: &[u8]) -> Result<V> {
        (codec.decode)(bytes).map_err(|error| self.undecodable(key, error))
    }

    pub(crate) fn undecodable(&self, key: &[u8], error: impl Display) -> Error {
        let remedy = "if its type has changed, give new fields `#[serde(default)]`, or give the step a new name";
        self.error(key, format_args!("cannot decode it: {error}; {remedy}"))
    }

    /// Returns the error for a key or a value that cannot be stored.
    #[cold]
    fn refusal(&self, key: &[u8], what: impl Display) -> Error {
        self.error(key, what).into_refusal()
    }

    #[cold]
    fn error(&self, key: &[u8], what: impl Display) -> Error {
        Error::new(ErrorKind::Step, format!("the state of key {} in store `{}`: {what}", key::shown(key), self.name))
    }

    /// Adds a change for a key that [`put`](Self::put) and [`remove`](Self::remove) never get.
    pub(super) fn put_sealed(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.sealed.push(key, value);
    }

    pub(crate) fn changed_bytes(&self) -> usize {
        self.pending_bytes
    }

    /// Takes the changes of the open transaction, with the number of their commit. Returns `None` if there are none.
    /// The state must not be read until they are in the local store.
    pub(super) fn take_changes(&mut self) -> Option<(u64, Entries)> {
        // Without a transaction, a crash can cut the changes off anywhere. In this order, no value refers to an entry
        // that is missing.
        let (pending, mut changes) = (std::mem::take(&mut self.pending), std::mem::take(&mut self.sealed));
        if !pending.is_empty() {
            let values = std::mem::take(&mut changes);
            let entries = || pending.iter().map(|(key, pending)| (&key[..], pending.value.as_deref()));
            let (added, removed) = (entries().filter(|(_, it)| it.is_some()), entries().filter(|(_, it)| it.is_none()));
            added.chain(values.iter()).chain(removed).for_each(|(key, value)| changes.push(key, value));
        }
        self.pending_bytes = 0;
        self.has_read_back.set(false);
        if changes.is_empty() {
            return None;
        }
        (self.commits, self.last_serial) = (self.commits + 1, 0);
        changes.push(&[tag::COMMITS], Some(&self.commits.to_be_bytes()));
        Some((self.commits, changes))
    }
}
