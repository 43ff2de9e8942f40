//! Local stores: sorted bytes, which are a copy of a changelog's partition.

mod buffer;
mod disk;
mod entries;
mod folder;
mod memory;
mod temporary;

use std::sync::{Arc, RwLockReadGuard};

use crate::error::Result;

pub(crate) use disk::DiskStores;
pub(crate) use entries::Entries;
pub(crate) use folder::Folder;
pub(crate) use memory::MemoryStores;
pub(crate) use temporary::TemporaryStores;

/// Longest key of a store, in bytes. It leaves space for what an operator puts before it.
pub(crate) const KEY_BYTES_MAX: usize = 60_000;

/// A key with its value.
pub(crate) type Pair = (Vec<u8>, Vec<u8>);

/// Gets a key with its value, and returns whether the scan goes on. It must not call the store.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

/// One local store. All its errors have the kind `LocalState`.
///
/// A crash may undo the newest writes, but never a part of one.
pub(crate) trait Store: Send + Sync {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Calls `visit` with the entries from `from` up to `to`, which is left out, in order, until it returns false.
    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<()>;

    /// Writes entries with different keys, all or none.
    fn write(&self, entries: &Entries) -> Result<()>;

    /// Writes many sorted entries, as [`write`](Self::write) does.
    fn load(&self, entries: &Entries) -> Result<()> {
        self.write(entries)
    }

    /// Makes writes wait until the result is dropped, so that several reads see one commit. Returns `None` if only one
    /// thread uses the store.
    fn hold(&self) -> Option<RwLockReadGuard<'_, ()>> {
        None
    }

    /// Returns about how much space the store takes.
    fn bytes(&self) -> u64;
}

/// The local stores of a process, by name.
pub(crate) trait Stores: Send + Sync {
    /// Opens a store. It is empty if it did not exist.
    fn open(&self, name: &str) -> Result<Arc<dyn Store>>;

    fn remove(&self, name: &str) -> Result<()>;

    fn names(&self) -> Vec<String>;
}

/// Scans sorted `changes`, with their tombstones, on top of what `scan_below` finds.
pub(crate) fn overlaid<'a>(
    changes: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    scan_below: impl FnOnce(Visit<'_>) -> Result<()>,
    visit: Visit<'_>,
) -> Result<()> {
    let (mut changes, mut goes_on) = (changes.peekable(), true);
    scan_below(&mut |key, value| {
        let mut is_replaced = false;
        while goes_on && let Some((changed, value)) = changes.next_if(|(changed, _)| *changed <= key) {
            is_replaced = changed == key;
            goes_on = value.is_none_or(|value| visit(changed, value));
        }
        goes_on = goes_on && (is_replaced || visit(key, value));
        goes_on
    })?;
    if goes_on {
        changes.all(|(key, value)| value.is_none_or(|value| visit(key, value)));
    }
    Ok(())
}

/// Returns the name of the local copy of a changelog's partition.
pub(crate) fn store_name(changelog: &str, partition: i32) -> String {
    format!("{changelog}-{partition}")
}
