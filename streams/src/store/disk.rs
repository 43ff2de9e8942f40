//! Local stores on disk: one `fjall` database, with a keyspace for each store.
//!
//! Writes wait in a buffer, and go to the disk as whole tables. `fjall`'s journal and memtables are not used: the
//! changelog is the journal.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant};

use fjall::compaction::Leveled;
use fjall::config::{BloomConstructionPolicy, FilterPolicy, FilterPolicyEntry, PartitioningPolicy, PinningPolicy};
use fjall::{Database, Keyspace, KeyspaceCreateOptions};

use super::buffer::Buffer;
use super::{Entries, Store, Stores, Visit, overlaid};
use crate::error::{Error, ErrorKind, Result};
use crate::locked;

/// Age at which a buffer is written with its next write. A crash loses it, and the changelog is read again from there.
const BUFFER_AGE_MAX: Duration = Duration::from_secs(30);
/// Tables in the first level at which a compaction begins. Each costs every read a look at its filter.
const TABLES_COMPACTED: u8 = 8;
/// Tables in the first level at which writes wait for the compaction.
const TABLES_MAX: usize = 24;
/// Time after which a write no longer waits. A compaction that has failed never ends, and fails the write.
const COMPACTION_WAIT_MAX: Duration = Duration::from_secs(5);

pub(crate) struct DiskStores(Arc<Shared>);

struct Shared {
    database: Database,
    path: PathBuf,
    buffer_bytes_max: usize,
    /// The stores that have been opened. The lock is not held while a table is written.
    spaces: Mutex<BTreeMap<String, Arc<Space>>>,
}

struct Space {
    keyspace: Keyspace,
    /// The lock is held while the buffer is written to the disk, so that a read finds each entry in one of the two.
    buffer: Mutex<Buffer>,
    buffer_bytes: AtomicUsize,
    /// A write locks this before the buffer. Queries share it, and await nothing meanwhile.
    gate: RwLock<()>,
}

struct DiskStore {
    shared: Arc<Shared>,
    space: Arc<Space>,
}

fn failure(path: &Path, error: &fjall::Error) -> Error {
    Error::new(ErrorKind::LocalState, format!("the local state in {} has failed: {error}", path.display()))
}

impl DiskStores {
    /// Opens or creates the database. It keeps `cache_bytes` of blocks and `buffer_bytes_max` of writes in memory.
    pub(crate) fn open(path: &Path, cache_bytes: usize, buffer_bytes_max: usize) -> Result<Self> {
        // Of several threads, one would spin while the others compact.
        let builder = Database::builder(path).cache_size(cache_bytes as u64).worker_threads(1);
        // `fjall` panics on some kinds of damage.
        let database = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| builder.open()))
            .unwrap_or(Err(fjall::Error::Unrecoverable))
            .map_err(|error| failure(path, &error))?;
        Ok(Self(Arc::new(Shared { database, path: path.to_owned(), buffer_bytes_max, spaces: Mutex::default() })))
    }

    fn keyspace(&self, name: &str) -> Result<Keyspace> {
        // Filters and indexes go through the block cache, in pieces. Otherwise memory would grow with the state.
        let options = || {
            KeyspaceCreateOptions::default()
                .filter_policy(FilterPolicy::all(FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(10.0))))
                .filter_block_pinning_policy(PinningPolicy::all(false))
                .index_block_pinning_policy(PinningPolicy::all(false))
                .filter_block_partitioning_policy(PartitioningPolicy::all(true))
                .index_block_partitioning_policy(PartitioningPolicy::all(true))
                .compaction_strategy(Arc::new(Leveled::default().with_l0_threshold(TABLES_COMPACTED)))
        };
        self.0.checked(self.0.database.keyspace(name, options))
    }
}

impl Stores for DiskStores {
    fn open(&self, name: &str) -> Result<Arc<dyn Store>> {
        let (buffer, buffer_bytes, gate) = Default::default();
        let new = Space { keyspace: self.keyspace(name)?, buffer, buffer_bytes, gate };
        let space = locked(&self.0.spaces).entry(name.to_owned()).or_insert_with(|| Arc::new(new)).clone();
        Ok(Arc::new(DiskStore { shared: self.0.clone(), space }))
    }

    fn remove(&self, name: &str) -> Result<()> {
        let removed = locked(&self.0.spaces).remove(name);
        if let Some(space) = removed {
            *locked(&space.buffer) = Buffer::default();
        }
        self.0.checked(self.0.database.delete_keyspace(self.keyspace(name)?))
    }

    fn names(&self) -> Vec<String> {
        self.0.database.list_keyspace_names().iter().map(|name| name.to_string()).collect()
    }
}

impl Shared {
    fn checked<T>(&self, result: fjall::Result<T>) -> Result<T> {
        result.map_err(|error| failure(&self.path, &error))
    }

    fn flush(&self, space: &Space, buffer: &mut Buffer) -> Result<()> {
        // The journal is empty. But only this call tells that a compaction has failed.
        self.checked(self.database.persist(fjall::PersistMode::Buffer).and_then(|()| space.flush(buffer)))
    }

    /// Returns the store with the largest buffer, if all buffers together are too large.
    fn fullest(&self) -> Option<Arc<Space>> {
        let (spaces, bytes) = (locked(&self.spaces), |space: &&Arc<Space>| space.buffer_bytes.load(Ordering::Relaxed));
        let is_full = spaces.values().map(|space| bytes(&space)).sum::<usize>() > self.buffer_bytes_max;
        spaces.values().max_by_key(bytes).filter(|_| is_full).cloned()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        for space in locked(&self.spaces).values() {
            if let Err(error) = space.flush(&mut locked(&space.buffer)) {
                tracing::warn!("{}; the next start reads more of the changelog", failure(&self.path, &error));
            }
        }
    }
}

impl Space {
    /// Writes the buffer to the disk. If that fails, the buffer stays, so that no later one is written without it.
    fn flush(&self, buffer: &mut Buffer) -> fjall::Result<()> {
        if buffer.since.is_some() {
            self.write_table(buffer.sorted())?;
        }
        *buffer = Buffer::default();
        self.buffer_bytes.store(0, Ordering::Relaxed);
        Ok(())
    }

    fn write_table<'a>(&self, entries: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>) -> fjall::Result<()> {
        let began = Instant::now();
        while self.keyspace.l0_table_count() >= TABLES_MAX && began.elapsed() < COMPACTION_WAIT_MAX {
            std::thread::sleep(Duration::from_millis(5));
        }
        let mut table = self.keyspace.start_ingestion()?;
        for (key, value) in entries {
            match value {
                Some(value) => table.write(key, value)?,
                None => table.write_tombstone(key)?,
            }
        }
        table.finish()
    }
}

impl Store for DiskStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        if let Some(value) = locked(&self.space.buffer).get(key) {
            return Ok(value.map(<[u8]>::to_vec));
        }
        Ok(self.shared.checked(self.space.keyspace.get(key))?.map(|value| value.to_vec()))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<()> {
        let scan_disk = |visit: Visit<'_>| {
            for entry in self.space.keyspace.range(from..to) {
                let (key, value) = self.shared.checked(entry.into_inner())?;
                if !visit(&key, &value) {
                    break;
                }
            }
            Ok(())
        };
        overlaid(locked(&self.space.buffer).range(from, to), scan_disk, visit)
    }

    fn write(&self, entries: &Entries) -> Result<()> {
        let _closed = self.space.gate.write();
        let mut buffer = locked(&self.space.buffer);
        // After an error the tombstone stays, which is always right.
        buffer.write(entries, &|key| self.space.keyspace.contains_key(key).unwrap_or(true));
        self.space.buffer_bytes.store(buffer.bytes(), Ordering::Relaxed);
        if buffer.since.is_some_and(|since| since.elapsed() >= BUFFER_AGE_MAX) {
            self.shared.flush(&self.space, &mut buffer)?;
        }
        drop(buffer);
        while let Some(fullest) = self.shared.fullest() {
            self.shared.flush(&fullest, &mut locked(&fullest.buffer))?;
        }
        Ok(())
    }

    fn load(&self, entries: &Entries) -> Result<()> {
        let _closed = self.space.gate.write();
        let mut buffer = locked(&self.space.buffer);
        self.shared.flush(&self.space, &mut buffer)?;
        self.shared.checked(self.space.write_table(entries.iter()))
    }

    fn hold(&self) -> Option<RwLockReadGuard<'_, ()>> {
        Some(self.space.gate.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn bytes(&self) -> u64 {
        self.space.keyspace.disk_space() + self.space.buffer_bytes.load(Ordering::Relaxed) as u64
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::store::MemoryStores;

    #[test]
    fn keys_that_come_and_go_take_no_space_and_bring_no_deleted_key_back() {
        let folder = tempfile::tempdir().unwrap();
        let open = || DiskStores::open(folder.path(), 1 << 20, 64 << 20).unwrap().open("a").unwrap();
        let write = |store: &dyn Store, key: &[u8], value: Option<&[u8]>| {
            let mut entries = Entries::default();
            entries.push(key, value);
            store.write(&entries).unwrap();
        };
        let all = |store: &dyn Store| {
            let mut found = Vec::new();
            let visit = &mut |key: &[u8], value: &[u8]| {
                found.push([key, value].concat());
                true
            };
            store.scan(&[0], &[255], visit).unwrap();
            found
        };
        write(&*open(), b"deleted", Some(b"1"));
        let store = open();
        write(&*store, b"deleted", None);
        write(&*store, b"kept", Some(b"2"));
        for key in (0..20_000_u32).map(u32::to_be_bytes) {
            write(&*store, &key, Some(&[0; 100]));
            write(&*store, &key, None);
        }
        assert!(store.bytes() < 200_000, "{}", store.bytes());
        assert_eq!(all(&*store), [b"kept2"]);
        drop(store);
        assert_eq!(all(&*open()), [b"kept2"]);
    }

    #[test]
    fn random_writes_and_restarts_equal_a_map() {
        let (folder, model) = (tempfile::tempdir().unwrap(), MemoryStores::default().open("a").unwrap());
        let mut random = rand::rngs::SmallRng::seed_from_u64(1);
        let mut key = {
            let mut random = random.clone();
            // Some keys differ only after the bytes by which they are sorted first, or by zeros at their ends.
            move || {
                let middle = vec![0; [0, 1, 20][random.random_range(0..3)]];
                [vec![random.random_range(1..4)], middle, vec![random.random_range(0..40)]].concat()
            }
        };
        let scan = |store: &dyn Store, from: &[u8], to: &[u8], limit: usize| {
            let mut found = Vec::new();
            let visit = &mut |key: &[u8], value: &[u8]| {
                found.push((key.to_vec(), value.to_vec()));
                found.len() < limit
            };
            store.scan(from, to, visit).unwrap();
            found
        };
        for _ in 0..4 {
            let store = DiskStores::open(folder.path(), 1 << 20, 20_000).unwrap().open("a").unwrap();
            for turn in 0..100_u8 {
                let (a, b, limit) = (key(), key(), random.random_range(1..200));
                let (from, to) = (a.clone().min(b.clone()), a.max(b));
                assert_eq!(scan(&*store, &from, &to, limit), scan(&*model, &from, &to, limit));
                assert_eq!(store.get(&from).unwrap(), model.get(&from).unwrap());
                let mut entries = Entries::default();
                for serial in 0..random.random_range(1..30) {
                    entries.push(&key(), random.random_bool(0.7).then_some(&[turn, serial]));
                }
                model.write(&entries).unwrap();
                entries.sort();
                if turn % 40 == 39 { store.load(&entries) } else { store.write(&entries) }.unwrap();
            }
        }
    }
}
