//! The writes to a store that are not on its disk yet.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::time::Instant;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::Entries;

/// Memory that an entry takes in the indexes, and while it is sorted.
const INDEX_BYTES: usize = 56;
/// Least waste that is worth removing.
const WASTE_BYTES_MIN: usize = 64 << 10;

/// Writes are appended, and found by their hashes. Only keys that are scanned are also sorted, when they are.
///
/// Once half of the entries are waste, that is removed. So state that lives only for a short time never fills a buffer.
#[derive(Default)]
pub(super) struct Buffer {
    entries: Entries,
    /// Each key's hash, and the index of its newest entry.
    newest: HashTable<(u32, u32)>,
    hasher: RandomState,
    /// By the first byte of the keys.
    orders: BTreeMap<u8, Order>,
    /// The most memory that entries and indexes have taken. They keep it when the waste goes.
    bytes: usize,
    /// The size of the entries that have been replaced, and of the tombstones that have replaced one.
    waste_bytes: usize,
    /// The tombstones before this index are known to hide a key below the buffer.
    checked: usize,
    /// When the oldest entry was written.
    pub(super) since: Option<Instant>,
}

#[derive(Default)]
struct Order {
    /// Indexes of the newest entries of their keys, sorted by key.
    sorted: Vec<u32>,
    /// Number of entries that have been looked at.
    seen: usize,
}

/// Returns what the table wants of a hash: it uses the lowest and the highest bits.
fn spread(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

impl Buffer {
    /// Adds entries. `is_below` tells whether the store may have a key outside of the buffer.
    pub(super) fn write(&mut self, entries: &Entries, is_below: &dyn Fn(&[u8]) -> bool) {
        self.since.get_or_insert_with(Instant::now);
        for (key, value) in entries.iter() {
            self.entries.push(key, value);
            self.list(self.entries.len() - 1);
        }
        self.bytes = self.bytes.max(self.entries.bytes() + self.newest.len() * INDEX_BYTES);
        if self.waste_bytes > WASTE_BYTES_MIN.max(self.entries.bytes() / 2) {
            self.remove_waste(is_below);
        }
    }

    /// Makes an entry the newest of its key.
    fn list(&mut self, index: usize) {
        let (key, value) = self.entries.get(index);
        let hash = self.hasher.hash_one(key) as u32;
        let is_it = |(known, at): &(u32, u32)| *known == hash && self.entries.get(*at as usize).0 == key;
        let entry = self.newest.entry(spread(hash), is_it, |(hash, _)| spread(*hash));
        if let Entry::Occupied(replaced) = &entry {
            self.waste_bytes += self.entries.bytes_of(replaced.get().1 as usize);
            self.waste_bytes += if value.is_none() { self.entries.bytes_of(index) } else { 0 };
        }
        entry.insert((hash, index as u32));
    }

    fn remove_waste(&mut self, is_below: &dyn Fn(&[u8]) -> bool) {
        let is_needed = |index: &usize| {
            let (key, value) = self.entries.get(*index);
            value.is_some() || *index < self.checked || is_below(key)
        };
        let needed: Vec<usize> = self.newest_indexes().filter(is_needed).collect();
        self.entries.keep(&needed);
        self.newest.clear();
        self.orders.clear();
        (0..needed.len()).for_each(|index| self.list(index));
        (self.waste_bytes, self.checked) = (0, needed.len());
        self.since = self.since.filter(|_| !needed.is_empty());
    }

    /// Returns the index of each key's newest entry, in the order of writing.
    fn newest_indexes(&self) -> impl Iterator<Item = usize> {
        let mut is_newest = vec![false; self.entries.len()];
        self.newest.iter().for_each(|(_, index)| is_newest[*index as usize] = true);
        (0..self.entries.len()).filter(move |index| is_newest[*index])
    }

    /// Returns the newest value or tombstone of a key; `None` if it has not been written.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let hash = self.hasher.hash_one(key) as u32;
        let is_it = |(known, at): &(u32, u32)| *known == hash && self.entries.get(*at as usize).0 == key;
        self.newest.find(spread(hash), is_it).map(|(_, at)| self.entries.get(*at as usize).1)
    }

    /// Returns the newest entries from `from` up to `to`, which is left out, in order.
    pub(super) fn range(&mut self, from: &[u8], to: &[u8]) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let firsts = from.first().copied().unwrap_or(0)..=to.first().copied().unwrap_or(0);
        let entries = &self.entries;
        firsts.clone().for_each(|first| self.orders.entry(first).or_default().catch_up(entries, first));
        let found = self.orders.range(firsts).flat_map(move |(_, order)| {
            let at = |bound: &[u8]| order.sorted.partition_point(|index| entries.get(*index as usize).0 < bound);
            &order.sorted[at(from)..at(to)]
        });
        found.map(|index| entries.get(*index as usize))
    }

    /// Returns the newest entry of each key, in order.
    pub(super) fn sorted(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.entries.sorted(self.newest_indexes()).into_iter().map(|index| self.entries.get(index as usize))
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Order {
    /// Merges the new entries whose keys begin with `first` into the order.
    fn catch_up(&mut self, entries: &Entries, first: u8) {
        let key = |index: u32| entries.get(index as usize).0;
        let unseen = std::mem::replace(&mut self.seen, entries.len())..entries.len();
        let new = entries.sorted(unseen.filter(|index| key(*index as u32).first() == Some(&first)));
        let Some(least) = new.first() else { return };
        let kept = self.sorted.partition_point(|index| key(*index) < key(*least));
        let old = self.sorted.split_off(kept);
        let mut old = &old[..];
        for index in new.chunk_by(|a, b| key(*a) == key(*b)).map(|same| same[same.len() - 1]) {
            // New keys often lie close together, so the search begins nearby.
            let reach = (0..).map(|power| 1 << power).find(|at| old.get(*at).is_none_or(|old| key(*old) >= key(index)));
            let before = old[..reach.unwrap_or(0).min(old.len())].partition_point(|old| key(*old) < key(index));
            self.sorted.extend_from_slice(&old[..before]);
            self.sorted.push(index);
            old = &old[before + usize::from(old.get(before).is_some_and(|old| key(*old) == key(index)))..];
        }
        self.sorted.extend_from_slice(old);
    }
}
