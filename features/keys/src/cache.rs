//! [`Cache`]: what the calls of a broker's indexes have found in their logs, within `limits.key_cache_bytes`.
//!
//! Within one term of its leader, an offset always means the same record. So a key's newest record can come from here
//! alone. An older one may be compacted away, and is taken from here only if the log still has the same batch.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::Bytes;
use flowstone_protocol::record::{RecordIter, records_through};
use flowstone_protocol::{BatchError, BatchHeader, Compression, Offset, Term};
use flowstone_storage::{DECOMPRESSED_BYTES_MAX, Erasures};
use parking_lot::Mutex;
use quick_cache::{Weighter, unsync};

use crate::entry::KeyHash;
use crate::opened::Opened;
use crate::requests::Searched;

/// Size of the records from which a batch is kept. A smaller one is quick to open, and serves few keys.
const KEPT_BYTES_MIN: usize = 8 << 10;
/// Size up to which an uncompressed batch is kept. It is a second copy beside the page cache.
const PLAIN_BYTES_MAX: usize = 64 << 10;
/// A full cache takes one in so many uncompressed batches. Keeping each would slow the reads of a larger log by a fifth.
const PLAIN_EVERY_IF_FULL: u64 = 16;
/// Memory of an item besides its contents.
const ITEM_BYTES: usize = 256;

/// An index's generation, and its leader's term. While both stay, its offsets mean the same records.
pub(crate) type Era = (u64, Option<Term>);

/// The cache of all indexes of a broker.
#[derive(Debug)]
pub(crate) struct Cache {
    /// Locked for single items, and to forget those of an index.
    items: Mutex<Items>,
    owners: AtomicU64,
    /// Bytes that calls have decompressed.
    decompressed: AtomicU64,
}

#[derive(Debug)]
struct Items {
    /// By the number of an [`Own`], and a name.
    named: unsync::Cache<(u64, Name), Item, Memory>,
    /// The owner and the first offset of each batch in `named`, and of some that it has dropped.
    bases: BTreeSet<(u64, Offset)>,
    /// Number of uncompressed batches that calls have offered.
    offers: u64,
}

impl Items {
    /// Returns whether the next uncompressed batch is kept.
    fn takes_plain(&mut self) -> bool {
        self.offers += 1;
        let is_full = self.named.weight() >= self.named.capacity() / 16 * 15;
        !is_full || self.offers.is_multiple_of(PLAIN_EVERY_IF_FULL)
    }

    /// Removes the bases of dropped batches, once they are the majority.
    fn tidy(&mut self) {
        if self.bases.len() > 2 * self.named.len() {
            self.bases.retain(|&(number, base)| self.named.contains_key(&(number, Name::Batch(base))));
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Name {
    /// A batch, by its first offset.
    Batch(Offset),
    Key([u8; 16], Era),
}

#[derive(Debug)]
enum Item {
    /// A batch, and the term of the call that has read it.
    Batch(Arc<Opened>, Option<Term>),
    Searched(Searched),
}

#[derive(Clone, Debug)]
struct Memory;

impl Weighter<(u64, Name), Item> for Memory {
    fn weight(&self, _: &(u64, Name), item: &Item) -> u64 {
        let contents = match item {
            Item::Batch(opened, _) => opened.memory_bytes(),
            Item::Searched(searched) => searched.memory_bytes(),
        };
        (ITEM_BYTES + contents) as u64
    }
}

impl Cache {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        let named = unsync::Cache::with_weighter(bytes_max as u64, Memory);
        let items = Mutex::new(Items { named, bases: BTreeSet::new(), offers: 0 });
        Arc::new(Self { items, owners: AtomicU64::new(0), decompressed: AtomicU64::new(0) })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.items.lock().named.weight() as usize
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

/// A call that opens a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Opener {
    pub(crate) ticket: Ticket,
    pub(crate) term: Option<Term>,
    /// Whether an uncompressed batch is kept too. That pays only for calls that then need not read the log.
    pub(crate) keeps_plain: bool,
}

impl Own {
    pub(crate) fn new(cache: &Arc<Cache>) -> Arc<Self> {
        let (cache, number) = (Arc::clone(cache), cache.owners.fetch_add(1, Relaxed));
        Arc::new(Self { cache, number, forgotten: AtomicU64::new(0), may_have_items: AtomicBool::new(false) })
    }

    /// Take it before the log and its erasures are read.
    pub(crate) fn ticket(&self) -> Ticket {
        Ticket(self.forgotten.load(Acquire))
    }

    /// Returns the batch that has `offset`, if a call of this `term` has opened it that far.
    pub(crate) fn opened(&self, term: Option<Term>, offset: Offset) -> Option<Arc<Opened>> {
        let items = self.cache.items.lock();
        let &(_, base) = items.bases.range(..=(self.number, offset)).next_back().filter(|it| it.0 == self.number)?;
        match items.named.get(&(self.number, Name::Batch(base)))? {
            Item::Batch(opened, read_in) if *read_in == term && offset < opened.end => Some(Arc::clone(opened)),
            _ => None,
        }
    }

    /// Opens a checked batch at least up to the offset `last`, and keeps it if that pays.
    pub(crate) fn open(
        &self,
        Opener { ticket, term, keeps_plain }: Opener,
        (header, batch): (BatchHeader, Bytes),
        last: Offset,
        erasures: &Erasures,
    ) -> Result<Arc<Opened>, BatchError> {
        let is_plain = header.attributes.compression()? == Compression::None;
        let is_offered = keeps_plain && (KEPT_BYTES_MIN..=PLAIN_BYTES_MAX).contains(&batch.len());
        let may_keep = !is_plain || (is_offered && self.cache.items.lock().takes_plain());
        // The batch may be a slice of a larger buffer, or of a mapped file.
        let batch = if is_plain && may_keep { Bytes::copy_from_slice(&batch) } else { batch };
        let records = records_through(batch, last, DECOMPRESSED_BYTES_MAX)?;
        let bytes = records.record_bytes().len();
        if !is_plain {
            self.cache.decompressed.fetch_add(bytes as u64, Relaxed);
        }
        if !may_keep || bytes < KEPT_BYTES_MIN || has_erased(records.clone(), erasures) {
            return Ok(Arc::new(Opened::once(header, records)));
        }
        let opened = Arc::new(Opened::for_reuse(header, records)?);
        self.put(ticket, Name::Batch(header.base_offset), |_| Item::Batch(Arc::clone(&opened), term));
        Ok(opened)
    }

    /// Passes what is known of a key's ids to `read`.
    pub(crate) fn searched<T>(&self, key: KeyHash, era: Era, read: impl FnOnce(&Searched) -> T) -> Option<T> {
        match self.cache.items.lock().named.get(&(self.number, Name::Key(key.0, era)))? {
            Item::Searched(searched) => Some(read(searched)),
            Item::Batch(..) => None,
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
        self.forget_unless(|name| !matches!(name, Name::Batch(base) if base < log_start));
    }

    fn forget_unless(&self, stays: impl Fn(Name) -> bool) {
        let mut items = self.cache.items.lock();
        self.forgotten.fetch_add(1, Release);
        // Thousands of idle indexes may open or stop together, and none of them should visit all items.
        if self.may_have_items.swap(false, Relaxed) {
            items.named.retain(|(number, name), _| {
                let is_own = *number == self.number;
                self.may_have_items.fetch_or(is_own && stays(*name), Relaxed);
                !is_own || stays(*name)
            });
            items.tidy();
        }
    }

    /// Stores the item that `make` returns. It gets the present item of that name.
    fn put(&self, ticket: Ticket, name: Name, make: impl FnOnce(Option<&mut Item>) -> Item) {
        let mut items = self.cache.items.lock();
        if ticket.0 == self.forgotten.load(Relaxed) {
            let item = make(items.named.get_mut(&(self.number, name)).as_deref_mut());
            // Only an insertion makes room for an item that has grown.
            items.named.insert((self.number, name), item);
            if let Name::Batch(base) = name {
                items.bases.insert((self.number, base));
                items.tidy();
            }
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
