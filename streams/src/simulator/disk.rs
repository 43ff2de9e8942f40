//! Local stores that crash like a disk: each loses some of its newest writes, but never a part of one.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex};

use flowstone_basics::random::Random;

use crate::error::Result;
use crate::locked;
use crate::store::{Entries, Store, Stores};

#[derive(Default)]
pub(super) struct Disk(Mutex<BTreeMap<String, Arc<Keyspace>>>);

#[derive(Default)]
struct Keyspace(Mutex<Contents>);

/// The keys that a write has changed, with their values before it.
type Undo = Vec<(Vec<u8>, Option<Vec<u8>>)>;

#[derive(Default)]
struct Contents {
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
    unsynced: Vec<Undo>,
}

impl Contents {
    fn set(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) -> Option<Vec<u8>> {
        match value {
            Some(value) => self.entries.insert(key, value),
            None => self.entries.remove(&key),
        }
    }

    fn apply(&mut self, entries: &Entries) {
        let set = |(key, value): (&[u8], Option<&[u8]>)| (key.to_vec(), self.set(key.to_vec(), value.map(Vec::from)));
        let undo = entries.iter().map(set).collect();
        self.unsynced.push(undo);
    }
}

impl Disk {
    pub(super) fn lose_power(&self, random: &mut Random) {
        for keyspace in locked(&self.0).values() {
            let mut contents = locked(&keyspace.0);
            let (unsynced, lost) = (std::mem::take(&mut contents.unsynced), random.one_of(&[0, 1, 1, 2, 3, 9, 99]));
            for (key, value) in unsynced.into_iter().rev().take(lost).flatten() {
                contents.set(key, value);
            }
        }
    }
}

impl Stores for Disk {
    fn open(&self, name: &str) -> Result<Arc<dyn Store>> {
        Ok(locked(&self.0).entry(name.to_owned()).or_default().clone())
    }

    fn remove(&self, name: &str) -> Result<()> {
        locked(&self.0).remove(name);
        Ok(())
    }

    fn names(&self) -> Vec<String> {
        locked(&self.0).keys().cloned().collect()
    }
}

impl Store for Keyspace {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(locked(&self.0).entries.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<()> {
        let (contents, range) = (locked(&self.0), (Bound::Included(from), Bound::Excluded(to)));
        contents.entries.range::<[u8], _>(range).all(|(key, value)| visit(key, value));
        Ok(())
    }

    fn write(&self, entries: &Entries) -> Result<()> {
        let (mut contents, mut different) = (locked(&self.0), entries.clone());
        different.sort();
        assert_eq!(different.len(), entries.len(), "a write has a key twice");
        contents.apply(entries);
        Ok(())
    }

    fn load(&self, entries: &Entries) -> Result<()> {
        let mut contents = locked(&self.0);
        assert!(entries.iter().is_sorted_by(|a, b| a.0 < b.0), "a load is not sorted");
        contents.apply(entries);
        Ok(())
    }

    fn bytes(&self) -> u64 {
        locked(&self.0).entries.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }
}
