//! Stores that end with their run. They are in memory, until together they are too large. Only then a folder is made.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tempfile::TempDir;

use super::buffer::Buffer;
use super::{DiskStores, Entries, Store, Stores, Visit, overlaid};
use crate::error::{Error, ErrorKind, Result};
use crate::locked;

/// Size of the pieces in which a store moves to the disk.
const PIECE_BYTES: usize = 1 << 20;

pub(crate) struct TemporaryStores(Arc<Shared>);

struct Shared {
    parent: PathBuf,
    in_memory: Usage,
    on_disk: Usage,
    /// The database is closed before its folder is removed.
    disk: Mutex<Option<(DiskStores, TempDir)>>,
}

/// The size of all stores in one place.
struct Usage {
    bytes: AtomicU64,
    max: u64,
}

struct TemporaryStore {
    name: String,
    /// With the size that its [`Usage`] counts.
    place: Mutex<(Place, u64)>,
    shared: Arc<Shared>,
}

enum Place {
    Memory(Buffer),
    Disk(Arc<dyn Store>),
}

impl TemporaryStores {
    /// The folder will lie in `parent`. Its database takes as much memory again as `memory_max`, for blocks and writes.
    pub(crate) fn new(parent: PathBuf, memory_max: usize, disk_max: u64) -> Self {
        let usage = |max| Usage { bytes: AtomicU64::new(0), max };
        let (in_memory, on_disk) = (usage(memory_max as u64), usage(disk_max));
        Self(Arc::new(Shared { parent, in_memory, on_disk, disk: Mutex::default() }))
    }
}

/// A store is opened once, and ends when it is dropped.
impl Stores for TemporaryStores {
    fn open(&self, name: &str) -> Result<Arc<dyn Store>> {
        let place = Mutex::new((Place::Memory(Buffer::default()), 0));
        Ok(Arc::new(TemporaryStore { name: name.to_owned(), place, shared: self.0.clone() }))
    }

    fn remove(&self, _: &str) -> Result<()> {
        Ok(())
    }

    fn names(&self) -> Vec<String> {
        Vec::new()
    }
}

impl Usage {
    /// Replaces the size of one store, and returns whether all still fit.
    fn change(&self, counted: &mut u64, bytes: u64) -> bool {
        let more = bytes.wrapping_sub(std::mem::replace(counted, bytes));
        self.bytes.fetch_add(more, Ordering::Relaxed).wrapping_add(more) <= self.max
    }
}

impl Shared {
    fn open_on_disk(&self, name: &str) -> Result<Arc<dyn Store>> {
        let mut disk = locked(&self.disk);
        if let Some((stores, _)) = &*disk {
            return stores.open(name);
        }
        let mut builder = tempfile::Builder::new();
        // The state shows the records, and the system's folder is open to all users.
        #[cfg(unix)]
        builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
        let folder = std::fs::create_dir_all(&self.parent)
            .and_then(|()| builder.prefix("flowstone-").tempdir_in(&self.parent))
            .map_err(|error| {
                let message = format!("cannot make a temporary folder in {}: {error}", self.parent.display());
                Error::new(ErrorKind::LocalState, message)
            })?;
        let half = self.in_memory.max as usize / 2;
        disk.insert((DiskStores::open(&folder.path().join("stores"), half, half)?, folder)).0.open(name)
    }
}

impl TemporaryStore {
    fn moved_to_disk(&self, buffer: &Buffer) -> Result<Arc<dyn Store>> {
        let (store, mut piece) = (self.shared.open_on_disk(&self.name)?, Entries::default());
        for (key, value) in buffer.sorted().filter(|(_, value)| value.is_some()) {
            piece.push(key, value);
            if piece.bytes() >= PIECE_BYTES {
                store.write(&std::mem::take(&mut piece))?;
            }
        }
        store.write(&piece).map(|()| store)
    }
}

impl Store for TemporaryStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        match &locked(&self.place).0 {
            Place::Memory(buffer) => Ok(buffer.get(key).flatten().map(<[u8]>::to_vec)),
            Place::Disk(store) => store.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<()> {
        match &mut locked(&self.place).0 {
            Place::Memory(buffer) => overlaid(buffer.range(from, to), |_| Ok(()), visit),
            Place::Disk(store) => store.scan(from, to, visit),
        }
    }

    fn write(&self, entries: &Entries) -> Result<()> {
        let Shared { in_memory, on_disk, .. } = &*self.shared;
        let mut guard = locked(&self.place);
        let (place, counted) = &mut *guard;
        let store = match place {
            Place::Memory(buffer) => {
                buffer.write(entries, &|_| false);
                if in_memory.change(counted, buffer.bytes() as u64) {
                    return Ok(());
                }
                let store = self.moved_to_disk(buffer)?;
                in_memory.change(counted, 0);
                *place = Place::Disk(store.clone());
                store
            }
            Place::Disk(store) => store.write(entries).map(|()| store.clone())?,
        };
        if on_disk.change(counted, store.bytes()) {
            return Ok(());
        }
        let message =
            format!("the state has outgrown its memory, and the {} bytes that it may have on disk", on_disk.max);
        Err(Error::new(ErrorKind::LocalState, message))
    }

    fn bytes(&self) -> u64 {
        locked(&self.place).1
    }
}

impl Drop for TemporaryStore {
    fn drop(&mut self) {
        let mut guard = locked(&self.place);
        let (place, counted) = &mut *guard;
        let Place::Disk(_) = place else {
            self.shared.in_memory.change(counted, 0);
            return;
        };
        self.shared.on_disk.change(counted, 0);
        // Otherwise the database would write the store's buffer when it closes. The folder goes in any case.
        if let Some((stores, _)) = &*locked(&self.shared.disk) {
            let _ = stores.remove(&self.name);
        }
    }
}
