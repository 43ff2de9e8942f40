//! Local stores in memory, for tests of apps.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex};

use super::{Entries, Store, Stores, Visit};
use crate::error::Result;
use crate::locked;

#[derive(Default)]
pub(crate) struct MemoryStores(Mutex<BTreeMap<String, Arc<MemoryStore>>>);

#[derive(Default)]
struct MemoryStore(Mutex<BTreeMap<Vec<u8>, Vec<u8>>>);

impl Stores for MemoryStores {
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

impl Store for MemoryStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(locked(&self.0).get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<()> {
        let entries = locked(&self.0);
        entries.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to))).all(|(key, value)| visit(key, value));
        Ok(())
    }

    fn write(&self, entries: &Entries) -> Result<()> {
        let mut stored = locked(&self.0);
        for (key, value) in entries.iter() {
            match value {
                Some(value) => stored.insert(key.to_vec(), value.to_vec()),
                None => stored.remove(key),
            };
        }
        Ok(())
    }

    fn bytes(&self) -> u64 {
        locked(&self.0).iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }
}
