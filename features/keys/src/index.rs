//! [`Index`]: the key index of one replica, as the broker uses it.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::partitioner::KeyPartitioner;
use flowstone_protocol::{Error, Offset, RaftIndex};
use futures::future::{BoxFuture, join, select};

use crate::append::{self, Append, Appended, Submit};
use crate::erase::{self, Remains};
use crate::folder::remove_files;
use crate::follow::Follower;
use crate::history::{self, Page, PageRequest};
use crate::lookup::{self, Newest};
use crate::parts::{Parts, Topic};
use crate::shared::Shared;
use crate::state::Stop;
use crate::verify::{self, Verified};

/// The key index of one replica. Cheap to clone. Nothing is indexed unless [`Index::run`] is polled.
///
/// `get`, `history` and `append` need the leader. Their futures hold no lock, and may be dropped at any time. They fail
/// with `INDEX_NOT_READY` if the index has not reached the offset that they need in time.
#[derive(Clone, Debug)]
pub struct Index(pub(crate) Arc<Shared>);

/// The figures of an index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Offset below which all records are indexed.
    pub end: Offset,
    /// Number of offsets from `end` to the last stable offset.
    pub lag: u64,
    /// Whether the index has caught up since it was opened or began to be rebuilt.
    pub is_ready: bool,
    /// Number of files.
    pub runs: usize,
    /// Number of entries; there is one for each key and batch.
    pub entries: u64,
    /// Size of the files.
    pub disk_bytes: u64,
    /// Memory of the tables and of the runs' roots.
    pub memory_bytes: u64,
    /// Number of records whose key is null or belongs to another partition. It falls when whole runs expire.
    pub misplaced: u64,
    /// Number of times that entries were discarded because they were damaged or did not fit the log.
    pub rebuilds: u64,
    /// Number of times that another replica's runs were copied.
    pub copies: u64,
    /// Why the index cannot read or write at present.
    pub problem: Option<String>,
}

impl Index {
    /// Creates the index of a replica. Touches no file.
    pub fn new(parts: Parts) -> Self {
        Self(Arc::new(Shared::new(parts)))
    }

    /// Returns the index's task, which opens the runs, follows the log, and writes and merges. Call it once.
    ///
    /// It outlasts elections, the reopening of the replica and failures of the disk. It ends after [`Self::stop`], once
    /// no file is in use.
    pub fn run(&self) -> BoxFuture<'static, ()> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move {
            let work = async {
                shared.open().await;
                join(Follower::new(&shared).run(), shared.keep_up()).await
            };
            select(pin!(shared.stopping.notified()), Box::pin(work)).await;
            let closed = shared.with_folder(|shared, folder| {
                let stop = shared.state.lock().stop;
                let closed = match stop {
                    Some(Stop::Save) => shared.save(folder),
                    Some(Stop::Remove) => remove_files(&*shared.parts.disk, &shared.parts.replica_dir),
                    Some(Stop::Leave) | None => Ok(()),
                };
                shared.change(|state| state.reset(Arc::default(), Offset::ZERO));
                closed
            });
            if let Err(error) = closed.await {
                tracing::warn!(dir = %shared.parts.replica_dir.display(), %error, "cannot close the key index");
            }
        })
    }

    /// Makes [`Self::run`] end. Wait for that before the replica's folder is deleted, or given to another index.
    pub fn stop(&self, how: Stop) {
        self.0.change(|state| state.stop = Some(how));
        self.0.stopping.notify_one();
    }

    /// Takes a change of the topic's settings.
    pub fn set_topic(&self, topic: Topic) {
        if std::mem::replace(&mut self.0.state.lock().topic, topic) != topic {
            self.0.log_work.notify_one();
        }
    }

    /// Returns the index's figures. Touches no file.
    pub fn status(&self) -> Status {
        let stable = self.0.parts.replica.status().last_stable_offset;
        let state = self.0.state.lock();
        let (span, usage) = (state.span(), state.usage());
        let in_tables: usize = state.tables().map(|table| table.entries.len()).sum();
        Status {
            end: span.to,
            lag: u64::try_from(stable.get() - span.to.get()).unwrap_or(0),
            is_ready: state.has_caught_up,
            runs: state.runs.len(),
            entries: state.runs.iter().map(|run| run.entries).sum::<u64>() + in_tables as u64,
            disk_bytes: state.runs.iter().map(|run| run.bytes).sum(),
            memory_bytes: (usage.tables + usage.roots) as u64,
            misplaced: span.misplaced,
            rebuilds: state.rebuilds,
            copies: state.copies,
            problem: state.problem().cloned(),
        }
    }

    /// Returns whether this is a leader's index that has read its log, and has judged all keys by `partitioner`.
    pub fn has_judged_by(&self, partitioner: KeyPartitioner) -> bool {
        let state = self.0.state.lock();
        let is_ready = state.has_caught_up && state.checked_in.is_some();
        is_ready && state.topic.partitioner == partitioner && state.span().strays.are_by(partitioner)
    }

    /// Returns whether a key that the index has read may belong in another partition.
    pub fn may_have_strays(&self) -> bool {
        self.0.state.lock().span().strays.are_possible
    }

    /// Returns the newest record of `key`. The read is linearizable, but an open transaction hides all later records.
    pub async fn get(&self, key: &[u8]) -> Result<Newest, Error> {
        self.newest(key, false).await
    }

    /// Like [`Self::get`]. With `is_current`, waits for the end of an open transaction that may hide a record of `key`.
    pub async fn newest(&self, key: &[u8], is_current: bool) -> Result<Newest, Error> {
        lookup::get(&self.0, key, is_current).await
    }

    /// Returns what an erasure of `key` would have to hide. Needs the leader.
    pub async fn remains(&self, key: &[u8]) -> Result<Remains, Error> {
        erase::remains(&self.0, key).await
    }

    /// Returns the index up to which the tables and the files have no entry that an erasure hides.
    pub fn erased_to(&self) -> RaftIndex {
        let purged_to = self.0.purged_to();
        let state = self.0.state.lock();
        if state.is_open && !state.is_untidy { purged_to } else { RaftIndex::default() }
    }

    /// Returns a page of the records of `key`. It sees the same records as [`Self::get`].
    pub async fn history(&self, key: &[u8], page: PageRequest) -> Result<Page, Error> {
        history::page(&self.0, key, page).await
    }

    /// Stores an append if its key still has its version. Calls `submit` until the replica has admitted the batch.
    ///
    /// # Errors
    /// `KEY_CHANGED` if no attempt of this append is or will be stored. `TIMED_OUT` of the kind fatal if that cannot be
    /// told for a resent append. `OFFSET_OUT_OF_RANGE` or `INVALID_REQUEST` for a version that no read has returned.
    pub async fn append(&self, append: Append<'_>, submit: &Submit<'_>) -> Result<Appended, Error> {
        append::append(&self.0, append, submit).await
    }

    /// Compares the whole index with the log, on any replica. Calls `progress` with the offset that is reached and the
    /// last one. An index with problems is rebuilt.
    pub fn verify<'a>(
        &'a self,
        progress: &'a (dyn Fn(Offset, Offset) + Sync),
    ) -> BoxFuture<'a, Result<Verified, Error>> {
        Box::pin(verify::verify(&self.0, progress))
    }

    /// Answers a request that another replica's index has passed to [`Remote::call`](crate::Remote::call).
    pub fn serve(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move { shared.serve(request).await })
    }
}
