//! Local stores on disk: one `fjall` database, with a keyspace for each store.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use fjall::config::{PartitioningPolicy, PinningPolicy};
use fjall::{Database, Keyspace, KeyspaceCreateOptions};

use super::{Entries, Store, Stores};
use crate::error::{Error, ErrorKind, Result};
use crate::locked;

/// Memory that an entry takes in a memtable besides its key and value.
const ENTRY_BYTES: usize = 128;
/// The least that `fjall` accepts. A start replays the journals.
const JOURNAL_BYTES_MAX: u64 = 64 << 20;
/// Time after which a write no longer waits for a flush. A flush that has failed never ends, and fails the write.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(10);

pub(crate) struct DiskStores(Arc<Shared>);

struct Shared {
    database: Database,
    path: PathBuf,
    memtable_bytes_max: usize,
    /// Bytes in the active memtable of each keyspace. The lock is held while a writer waits for a flush, so that all
    /// writers wait.
    memtables: Mutex<BTreeMap<String, (Keyspace, usize)>>,
}

struct DiskStore {
    shared: Arc<Shared>,
    keyspace: Keyspace,
}

fn failure(path: &Path, error: &fjall::Error) -> Error {
    Error::new(ErrorKind::LocalState, format!("the local state in {} has failed: {error}", path.display()))
}

impl DiskStores {
    /// Opens or creates the database. It keeps `cache_bytes` of blocks and `memtable_bytes_max` of writes in memory.
    pub(crate) fn open(path: &Path, cache_bytes: usize, memtable_bytes_max: usize) -> Result<Self> {
        let builder = Database::builder(path).cache_size(cache_bytes as u64).max_journaling_size(JOURNAL_BYTES_MAX);
        // `fjall` panics on some kinds of damage.
        let database = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| builder.open()))
            .unwrap_or(Err(fjall::Error::Unrecoverable))
            .map_err(|error| failure(path, &error))?;
        let shared = Shared { database, path: path.to_owned(), memtable_bytes_max, memtables: Mutex::default() };
        let stores = Self(Arc::new(shared));
        // What the journals have put into memory is not counted in `memtables`.
        if stores.0.database.write_buffer_size() > memtable_bytes_max as u64 / 8 {
            for name in stores.names() {
                stores.0.checked(stores.keyspace(&name)?.rotate_memtable())?;
            }
        }
        Ok(stores)
    }

    fn keyspace(&self, name: &str) -> Result<Keyspace> {
        // Filters and indexes below the first level go through the block cache, in pieces. Otherwise memory would grow
        // with the state.
        let options = || {
            KeyspaceCreateOptions::default()
                .index_block_pinning_policy(PinningPolicy::new([true, false]))
                .index_block_partitioning_policy(PartitioningPolicy::new([false, true]))
                .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]))
        };
        self.0.checked(self.0.database.keyspace(name, options))
    }
}

impl Stores for DiskStores {
    fn open(&self, name: &str) -> Result<Arc<dyn Store>> {
        Ok(Arc::new(DiskStore { shared: self.0.clone(), keyspace: self.keyspace(name)? }))
    }

    fn remove(&self, name: &str) -> Result<()> {
        locked(&self.0.memtables).remove(name);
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

    /// Counts a write. If the active memtables have half of the limit, flushes the largest, after the flush before it.
    /// `fjall` itself limits only each keyspace.
    fn count(&self, keyspace: &Keyspace, bytes: usize) -> Result<()> {
        let mut memtables = locked(&self.memtables);
        memtables.entry(keyspace.name().to_string()).or_insert_with(|| (keyspace.clone(), 0)).1 += bytes;
        while memtables.values().map(|(_, bytes)| bytes).sum::<usize>() > self.memtable_bytes_max / 2 {
            let began = Instant::now();
            while memtables.values().any(|(keyspace, _)| keyspace.sealed_memtable_count() > 0)
                && began.elapsed() < FLUSH_WAIT_MAX
            {
                std::thread::sleep(Duration::from_millis(1));
            }
            if let Some((largest, bytes)) = memtables.values_mut().max_by_key(|(_, bytes)| *bytes) {
                self.checked(largest.rotate_memtable())?;
                *bytes = 0;
            }
        }
        Ok(())
    }
}

impl Store for DiskStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.shared.checked(self.keyspace.get(key))?.map(|value| value.to_vec()))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<()> {
        for entry in self.keyspace.range(from..to) {
            let (key, value) = self.shared.checked(entry.into_inner())?;
            if !visit(&key, &value) {
                break;
            }
        }
        Ok(())
    }

    fn write(&self, entries: &Entries) -> Result<()> {
        let mut batch = self.shared.database.batch();
        for (key, value) in entries.iter() {
            match value {
                Some(value) => batch.insert(&self.keyspace, key, value),
                None => batch.remove(&self.keyspace, key),
            }
        }
        self.shared.checked(batch.commit())?;
        self.shared.count(&self.keyspace, entries.bytes() + entries.iter().len() * ENTRY_BYTES)
    }

    /// Writes a table, past journal and memtable. After a journaled write that would be wrong: a start replays the
    /// journal into the memtable, whose older values would hide the table's.
    fn load(&self, entries: &Entries) -> Result<()> {
        self.shared.checked(self.keyspace.start_ingestion().and_then(|mut table| {
            for (key, value) in entries.iter() {
                match value {
                    Some(value) => table.write(key, value)?,
                    None => table.write_tombstone(key)?,
                }
            }
            table.finish()
        }))
    }

    fn bytes(&self) -> u64 {
        let memtables = self.shared.memtables.try_lock();
        let in_memory = memtables.ok().and_then(|all| all.get(&**self.keyspace.name()).map(|(_, bytes)| *bytes));
        self.keyspace.disk_space() + in_memory.unwrap_or(0) as u64
    }
}
