//! [`Cache`]: what the calls of a broker's indexes have found in their logs, within `limits.key_cache_bytes`.
//!
//! It never decides what a log has. A batch is read and checked as without it, and is only not decompressed again.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::Bytes;
use flowstone_protocol::record::{RecordIter, records, records_through};
use flowstone_protocol::{BatchError, BatchHeader, Compression, Offset, Term};
use flowstone_storage::{DECOMPRESSED_BYTES_MAX, Erasures};
use parking_lot::Mutex;
use quick_cache::{Weighter, unsync};

use crate::entry::KeyHash;
use crate::requests::Searched;

/// Size of the records from which decompressing takes long enough to keep them.
const KEPT_BYTES_MIN: usize = 8 << 10;
/// Memory of an item besides its contents.
const ITEM_BYTES: usize = 256;

/// An index's generation, and its leader's term. While both stay, its offsets mean the same records.
pub(crate) type Era = (u64, Option<Term>);

/// The cache of all indexes of a broker.
#[derive(Debug)]
pub(crate) struct Cache {
    /// By the number of an [`Own`], and a name. Locked for single items, and to forget those of an index.
    items: Mutex<unsync::Cache<(u64, Name), Item, Memory>>,
    owners: AtomicU64,
    /// Bytes that calls have decompressed.
    decompressed: AtomicU64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Name {
    /// A batch that compaction or an erasure has changed has another checksum.
    Batch {
        base: Offset,
        bytes: usize,
        crc: u32,
    },
    Key([u8; 16], Era),
}

#[derive(Debug)]
enum Item {
    /// The first records of a batch, or all.
    Records(RecordIter),
    Searched(Searched),
}

#[derive(Clone, Debug)]
struct Memory;

impl Weighter<(u64, Name), Item> for Memory {
    fn weight(&self, _: &(u64, Name), item: &Item) -> u64 {
        let contents = match item {
            Item::Records(records) => records.record_bytes().len(),
            Item::Searched(searched) => searched.memory_bytes(),
        };
        (ITEM_BYTES + contents) as u64
    }
}

impl Cache {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        let items = Mutex::new(unsync::Cache::with_weighter(bytes_max as u64, Memory));
        Arc::new(Self { items, owners: AtomicU64::new(0), decompressed: AtomicU64::new(0) })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.items.lock().weight() as usize
    }

    pub(crate) fn decompressed_bytes(&self) -> u64 {
        self.decompressed.load(Relaxed)
    }
}

/// One index's part of the [`Cache`]. Its atomics change only under the cache's lock.
#[derive(Debug)]
pub(crate) struct Own {
    cache: Arc<Cache>,
    number: u64,
    /// Rises whenever items are forgotten.
    forgotten: AtomicU64,
    may_have_items: AtomicBool,
}

/// A call's right to add items. It ends when the index forgets any, because the call may have read just those.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket(u64);

impl Own {
    pub(crate) fn new(cache: &Arc<Cache>) -> Arc<Self> {
        let (cache, number) = (Arc::clone(cache), cache.owners.fetch_add(1, Relaxed));
        Arc::new(Self { cache, number, forgotten: AtomicU64::new(0), may_have_items: AtomicBool::new(false) })
    }

    /// Take it before the log and its erasures are read.
    pub(crate) fn ticket(&self) -> Ticket {
        Ticket(self.forgotten.load(Acquire))
    }

    /// Returns the records of a checked batch, at least up to the offset `last`.
    pub(crate) fn records(
        &self,
        ticket: Ticket,
        (header, batch): (BatchHeader, Bytes),
        last: Offset,
        erasures: &Erasures,
    ) -> Result<RecordIter, BatchError> {
        if header.attributes.compression()? == Compression::None {
            return records(batch, DECOMPRESSED_BYTES_MAX);
        }
        let name = Name::Batch { base: header.base_offset, bytes: batch.len(), crc: header.crc };
        if let Some(Item::Records(kept)) = self.cache.items.lock().get(&(self.number, name))
            && kept.header().next_offset() > last
        {
            return Ok(kept.clone());
        }
        let records = records_through(batch, last, DECOMPRESSED_BYTES_MAX)?;
        let bytes = records.record_bytes().len();
        self.cache.decompressed.fetch_add(bytes as u64, Relaxed);
        if bytes >= KEPT_BYTES_MIN && !has_erased(records.clone(), erasures) {
            self.put(ticket, name, |_| Item::Records(records.clone()));
        }
        Ok(records)
    }

    /// Passes what is known of a key's ids to `read`.
    pub(crate) fn searched<T>(&self, key: KeyHash, era: Era, read: impl FnOnce(&Searched) -> T) -> Option<T> {
        match self.cache.items.lock().get(&(self.number, Name::Key(key.0, era)))? {
            Item::Searched(searched) => Some(read(searched)),
            Item::Records(_) => None,
        }
    }

    /// Has `add` extend what is known of a key's ids.
    pub(crate) fn extend_searched(&self, ticket: Ticket, key: KeyHash, era: Era, add: impl FnOnce(&mut Searched)) {
        self.put(ticket, Name::Key(key.0, era), |before| {
            let mut searched = match before {
                Some(Item::Searched(searched)) => std::mem::take(searched),
                _ => Searched::default(),
            };
            add(&mut searched);
            Item::Searched(searched)
        });
    }

    /// Drops all items of this index.
    pub(crate) fn forget(&self) {
        self.forget_unless(|_| false);
    }

    /// Drops the batches that begin below `log_start`.
    pub(crate) fn forget_below(&self, log_start: Offset) {
        self.forget_unless(|name| !matches!(name, Name::Batch { base, .. } if base < log_start));
    }

    fn forget_unless(&self, stays: impl Fn(Name) -> bool) {
        let mut items = self.cache.items.lock();
        self.forgotten.fetch_add(1, Release);
        // Thousands of idle indexes may open or stop together, and none of them should visit all items.
        if self.may_have_items.swap(false, Relaxed) {
            items.retain(|(number, name), _| {
                let is_own = *number == self.number;
                self.may_have_items.fetch_or(is_own && stays(*name), Relaxed);
                !is_own || stays(*name)
            });
        }
    }

    /// Stores the item that `make` returns. It gets the present item of that name.
    fn put(&self, ticket: Ticket, name: Name, make: impl FnOnce(Option<&mut Item>) -> Item) {
        let mut items = self.cache.items.lock();
        if ticket.0 == self.forgotten.load(Relaxed) {
            let item = make(items.get_mut(&(self.number, name)).as_deref_mut());
            // Only an insertion makes room for an item that has grown.
            items.insert((self.number, name), item);
            self.may_have_items.store(true, Relaxed);
        }
    }
}

impl Drop for Own {
    fn drop(&mut self) {
        self.forget();
    }
}

/// Returns whether a record is of an erased key. The log has it until its erasure's pass, and memory must not keep it.
fn has_erased(mut records: RecordIter, erasures: &Erasures) -> bool {
    while let Some(Ok(record)) = records.next_view()
        && erasures.reaches(record.offset)
    {
        if record.key.is_some_and(|key| record.offset < erasures.end_of(KeyHash::of(key))) {
            return true;
        }
    }
    false
}
