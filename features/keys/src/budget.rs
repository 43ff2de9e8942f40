//! [`Budget`]: the memory and the threads that all indexes of a broker share.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::cache::Cache;
use crate::pool::Pool;

/// Maximum number of indexes that make a large read of their log at the same time.
const READS_MAX: usize = 4;
/// Maximum numbers of threads that parse batches, that read runs from the disk, and that change files.
const PARSING_MAX: usize = 4;
const SEARCHING_MAX: usize = 16;
const WRITING_MAX: usize = 4;

/// Limits the memory of a broker's tables. From half of the limit on, the largest tables are written. At the limit,
/// no index reads its log until some are.
#[derive(Debug)]
pub struct Budget {
    pub(crate) bytes_max: usize,
    /// Locked to add and compare numbers.
    ledger: Mutex<Ledger>,
    /// Notified when the tables fall below the limit.
    freed: Notify,
    pub(crate) cache: Arc<Cache>,
    pub(crate) reads: Semaphore,
    pub(crate) parsing: Pool,
    pub(crate) searching: Pool,
    pub(crate) writing: Pool,
}

#[derive(Debug, Default)]
struct Ledger {
    next_id: u64,
    total: Usage,
    accounts: BTreeMap<u64, Account>,
}

#[derive(Debug)]
struct Account {
    usage: Usage,
    must_write: bool,
    wake: Arc<Notify>,
}

/// Bytes of memory.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) tables: usize,
    /// The part of `tables` that can be asked to go to the disk, and was not asked yet.
    pub(crate) writable: usize,
    pub(crate) roots: usize,
}

impl Budget {
    /// Creates the budget of a broker with `limits.key_index_bytes` and `limits.key_cache_bytes`.
    pub fn new(bytes_max: usize, cache_bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max: bytes_max.max(1),
            ledger: Mutex::default(),
            freed: Notify::new(),
            cache: Cache::new(cache_bytes_max),
            reads: Semaphore::new(READS_MAX),
            parsing: Pool::new(PARSING_MAX),
            searching: Pool::new(SEARCHING_MAX),
            writing: Pool::new(WRITING_MAX),
        })
    }

    /// Returns the memory that tables and the roots of runs take.
    pub fn bytes(&self) -> usize {
        let total = self.ledger.lock().total;
        total.tables + total.roots
    }

    /// Returns the memory that the cache takes.
    pub fn cache_bytes(&self) -> usize {
        self.cache.bytes()
    }

    /// Returns the bytes that calls have decompressed, because the cache lacked them.
    pub fn decompressed_bytes(&self) -> u64 {
        self.cache.decompressed_bytes()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.ledger.lock().total.tables >= self.bytes_max
    }

    /// Waits until the tables are below the limit.
    pub(crate) async fn freed(&self) {
        loop {
            let freed = self.freed.notified();
            if !self.is_full() {
                return;
            }
            freed.await;
        }
    }
}

/// One index's part of a [`Budget`].
#[derive(Debug)]
pub(crate) struct Share {
    budget: Arc<Budget>,
    id: u64,
}

impl Share {
    /// Opens an account. `wake` is notified when the index must write its table.
    pub(crate) fn new(budget: &Arc<Budget>, wake: Arc<Notify>) -> Self {
        let mut ledger = budget.ledger.lock();
        let id = ledger.next_id;
        ledger.next_id += 1;
        ledger.accounts.insert(id, Account { usage: Usage::default(), must_write: false, wake });
        Self { budget: Arc::clone(budget), id }
    }

    pub(crate) fn must_write(&self) -> bool {
        self.budget.ledger.lock().accounts[&self.id].must_write
    }

    /// Replaces the index's figures, and asks the largest tables to be written if that is due.
    pub(crate) fn report(&self, mut usage: Usage) {
        let bytes_max = self.budget.bytes_max;
        let mut ledger = self.budget.ledger.lock();
        let Ledger { total, accounts, .. } = &mut *ledger;
        let account = accounts.get_mut(&self.id).expect("an account lasts as long as its share");
        account.must_write &= usage.writable > 0;
        if account.must_write {
            usage.writable = 0;
        }
        let was_full = total.tables >= bytes_max;
        let before = std::mem::replace(&mut account.usage, usage);
        total.tables = total.tables - before.tables + usage.tables;
        total.writable = total.writable - before.writable + usage.writable;
        total.roots = total.roots - before.roots + usage.roots;
        while total.writable > bytes_max / 2
            && let Some(largest) = accounts.values_mut().max_by_key(|account| account.usage.writable)
        {
            total.writable -= std::mem::take(&mut largest.usage.writable);
            largest.must_write = true;
            largest.wake.notify_one();
        }
        if was_full && total.tables < bytes_max {
            self.budget.freed.notify_waiters();
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.report(Usage::default());
        self.budget.ledger.lock().accounts.remove(&self.id);
    }
}
