//! [`Cache`]: serves reads of offloaded records from blocks in memory, and loads the blocks that are missing.
//!
//! A read never waits here. If its block is missing, the block is queued, and the reader gets a future that ends with
//! the load. The reader then asks its replica again, so it always reads by the current catalog. The load goes on if
//! the reader stops waiting.

mod ahead;
mod joined;
mod search;
mod table;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use flowstone_basics::backoff::Backoff;
use flowstone_protocol::Error;
use flowstone_replication::ReadAnswer;
use flowstone_storage::ArchivedObject;
use futures::future::{self, BoxFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use self::joined::{Joined, join};
pub use self::search::Offloaded;
use self::table::{Content, Load, Miss, Table};
use crate::env::{Env, timeout};
use crate::noticed::Noticed;
use crate::read::{ReadFault, copy_batches, fill, read_index, read_whole};
use crate::store::{Store, StoreError};

/// First and longest pause between the attempts of a load.
const PAUSES: RangeInclusive<Duration> = Duration::from_millis(50)..=Duration::from_secs(2);
/// Maximum number of blocks that lookups search at the same time. Each may decompress a batch.
const SEARCHES_MAX: usize = 4;

/// Limits of a [`Cache`].
#[derive(Clone, Copy, Debug)]
pub struct CacheSettings {
    /// Memory for blocks, indexes and running loads. A block that is larger is loaded when the cache is empty.
    pub bytes_max: usize,
    /// Maximum distance by which blocks are loaded ahead of a sequential reader.
    pub ahead_bytes_max: usize,
    /// Maximum number of requests to the store at the same time.
    pub loads_max: usize,
    /// Maximum number of loads that wait for memory. Further readers try again after a pause.
    pub queue_max: usize,
    /// Time for which a loaded block waits for its first read, and a queued load for its reader to ask again.
    pub unread_max: Duration,
    /// Time for which a load is repeated while the store fails.
    pub failing_max: Duration,
}

impl CacheSettings {
    /// Returns the settings of a broker with `limits.archive_cache_bytes`.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            ahead_bytes_max: 16 << 20,
            loads_max: 64,
            queue_max: 16_384,
            unread_max: Duration::from_secs(10),
            failing_max: Duration::from_secs(30),
        }
    }
}

/// Completes when a read that found its block missing is worth repeating.
pub type Loading = BoxFuture<'static, ()>;

/// A broker's blocks and indexes of objects. Nothing is loaded unless [`Cache::run`] is polled.
#[derive(Debug)]
pub struct Cache {
    store: Arc<dyn Store>,
    env: Arc<dyn Env>,
    settings: CacheSettings,
    /// Locked to look up or change entries. No byte of a block is touched meanwhile.
    table: Mutex<Table>,
    /// Wakes [`Cache::run`] when a queued load may be able to start.
    changed: Notify,
    searches: Arc<Semaphore>,
    noticed: Arc<Noticed>,
}

impl Cache {
    /// Creates an empty cache.
    pub fn new(store: Arc<dyn Store>, env: Arc<dyn Env>, settings: CacheSettings) -> Self {
        let (table, searches) = (Mutex::new(Table::new(settings)), Arc::new(Semaphore::new(SEARCHES_MAX)));
        Self { store, env, settings, table, changed: Notify::new(), searches, noticed: Arc::default() }
    }

    /// Makes the cache add the objects that it finds missing or damaged to `noticed`.
    #[must_use]
    pub fn reporting_to(self, noticed: Arc<Noticed>) -> Self {
        Self { noticed, ..self }
    }

    /// Returns the memory that blocks, indexes and running loads take.
    pub fn bytes(&self) -> usize {
        self.table.lock().bytes()
    }

    /// Completes the answer to a read below the local start with a copy of up to `bytes_max` bytes, and at least one
    /// batch. If the first block is not in memory, leaves the answer as it is, and returns what to wait for.
    ///
    /// # Errors
    /// `STORAGE_FAILED` if the store has failed for a while, `CORRUPT_LOG` if the object is missing or damaged.
    pub fn complete(&self, answer: &mut ReadAnswer, bytes_max: usize) -> Result<Option<Loading>, Error> {
        let Some(read) = &answer.archived else { return Ok(None) };
        let object = read.object;
        let blocks = match self.with_table(|table, now| table.blocks(&object, read.from, bytes_max, now)) {
            Ok(blocks) => blocks,
            Err(miss) => return self.after(miss, &object).map(Some),
        };
        let bytes = copy_batches(&blocks, read.from..read.below, bytes_max).map_err(|fault| fault.to_error(&object))?;
        drop(blocks);
        self.with_table(|table, now| {
            if let Some(window) = table.note_read(&object, read.from..bytes.next, now) {
                table.read_ahead(read, bytes.next, window, now);
            }
        });
        fill(answer, bytes);
        Ok(None)
    }

    /// Runs the loads. Never ends.
    pub async fn run(&self) {
        let mut loads = FuturesUnordered::new();
        loop {
            let now = self.env.elapsed();
            let (started, retry_at) = self.table.lock().start_loads(now);
            loads.extend(join(&*self.store, &started).into_iter().map(|(load, joined)| self.load(load, joined)));
            let ended = if loads.is_empty() { future::pending().left_future() } else { loads.next().right_future() };
            let expired =
                retry_at.map_or_else(|| future::pending().boxed(), |at| self.env.sleep(at.saturating_sub(now)));
            future::select(future::select(ended, expired), pin!(self.changed.notified())).await;
        }
    }

    async fn load(&self, load: Load, joined: Option<Joined<'_>>) {
        let result = self.attempts(&load, joined).await;
        if let Err(fault @ (ReadFault::Missing | ReadFault::Damaged(_))) = &result {
            tracing::error!("{}", fault.to_error(&load.object).message);
            self.noticed.add(load.object);
        }
        self.table.lock().finish(&load, result, self.env.elapsed());
    }

    /// Repeats a load while the store fails, up to `failing_max`. Repeats it once after damage, which may have happened
    /// on the way. Only the first attempt uses the request `joined`.
    async fn attempts(&self, load: &Load, mut joined: Option<Joined<'_>>) -> Result<Content, ReadFault> {
        let limit = self.settings.failing_max;
        let mut last = StoreError::Failed(format!("it has not answered for {limit:?}"));
        let attempts = async {
            let (mut backoff, mut is_confirming) = (Backoff::default(), false);
            loop {
                let result = match (&load.block, joined.take()) {
                    (Some(place), Some(joined)) => joined.block(place).await.map(Content::Block),
                    (Some(place), None) => place.read(&*self.store, &load.object).await.map(Content::Block),
                    (None, _) if load.is_whole => {
                        read_whole(&*self.store, &load.object).await.map(|(index, block)| match block {
                            Some(block) => Content::Whole(Arc::new(index), block),
                            None => Content::Index(Arc::new(index)),
                        })
                    }
                    (None, _) => read_index(&*self.store, &load.object).await.map(Arc::new).map(Content::Index),
                };
                match result {
                    Err(ReadFault::Store(error)) => last = error,
                    Err(_) if !is_confirming => is_confirming = true,
                    result => return result,
                }
                self.env.sleep(backoff.failed(PAUSES)).await;
            }
        };
        let result = timeout(&*self.env, limit, attempts).await;
        result.unwrap_or(Err(ReadFault::Store(last)))
    }

    /// Calls `change` with the table and the time. Then lets queued loads start.
    fn with_table<T>(&self, change: impl FnOnce(&mut Table, Duration) -> T) -> T {
        let mut table = self.table.lock();
        let now = self.env.elapsed();
        table.expire(now);
        let result = change(&mut table, now);
        if table.has_queue() {
            self.changed.notify_one();
        }
        result
    }

    /// Returns what a reader of `object` has to wait for after `miss`, or the reader's error.
    fn after(&self, miss: Miss, object: &ArchivedObject) -> Result<Loading, Error> {
        match miss {
            // Nothing is ever sent: the end of the load drops the sender.
            Miss::Loading(mut ended) => Ok(Box::pin(async move { while ended.changed().await.is_ok() {} })),
            Miss::QueueFull => Ok(self.env.sleep(*PAUSES.end())),
            Miss::Failed(fault) => Err(fault.to_error(object)),
        }
    }
}
