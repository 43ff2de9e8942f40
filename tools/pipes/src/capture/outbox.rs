//! Passes records to a task that sends and commits them, while the decoder goes on.
//!
//! There are two chunks. The decoder fills one while the task has the other, so memory is bounded, and a commit takes
//! all that has arrived during the one before. In a backlog, many small chunks share a commit.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use flowstone_client::{Record, Transaction};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::chunk::{Chunk, Commit};
use super::feed::{Progress, failure};
use super::state::Committer;
use crate::error::{Error, Result};
use crate::pipe::Pipe;

/// Size from which the decoder waits for the task at the next point where it can commit.
pub(super) const COMMIT_BYTES: usize = 6 << 20;
/// Size from which a chunk is sent without a commit.
pub(super) const SPILL_BYTES: usize = 8 << 20;
/// While commits follow each other within this time, each begins the next transaction, which saves a round trip. A
/// longer pause ends that transaction, and one whose commit is put off.
const BUSY_GAP: Duration = Duration::from_millis(100);
/// A commit costs each of its partitions a batch and a marker. One that may wait is put off until the transaction has
/// this size or age. The producer may hold all these records.
const PUT_OFF_BYTES: usize = 32 << 20;
const PUT_OFF_MAX: Duration = Duration::from_secs(1);

pub(super) struct Outbox {
    /// The chunk that is being filled.
    pub(super) chunk: Chunk,
    /// Number of its entries at the last point where a commit was possible; `None` if an earlier chunk has that point.
    whole: Option<usize>,
    /// `None` while the task has the other chunk.
    spare: Option<Chunk>,
    full: mpsc::Sender<Chunk>,
    empty: mpsc::Receiver<Chunk>,
    /// Dropping it ends the task.
    task: JoinSet<Result<()>>,
}

struct Writer {
    pipe: Pipe,
    progress: Arc<Progress>,
    full: mpsc::Receiver<Chunk>,
    empty: mpsc::Sender<Chunk>,
    /// When the open transaction got its first record.
    began: Option<Instant>,
    /// Number and size of the records in the open transaction.
    records: u64,
    bytes: usize,
    /// A chunk that has arrived, and belongs to the next transaction.
    early: Option<Chunk>,
}

/// What ends a transaction.
#[derive(Default)]
struct Due {
    /// `None` for a transaction without records.
    commit: Option<Commit>,
    /// It goes back only after the commit, so that the decoder can wait for that.
    chunk: Option<Chunk>,
}

impl Outbox {
    pub(super) fn start(pipe: &Pipe, committer: Committer, progress: Arc<Progress>) -> Self {
        let ((full, to_send), (sent, empty)) = (mpsc::channel(1), mpsc::channel(1));
        let writer = Writer {
            pipe: pipe.clone(),
            progress,
            full: to_send,
            empty: sent,
            began: None,
            records: 0,
            bytes: 0,
            early: None,
        };
        let mut task = JoinSet::new();
        task.spawn(writer.run(committer));
        Self { chunk: Chunk::default(), whole: Some(0), spare: Some(Chunk::default()), full, empty, task }
    }

    /// Notes that the records so far may be committed.
    pub(super) fn mark(&mut self) {
        self.whole = Some(self.chunk.entries.len());
    }

    /// Returns whether the task can take a chunk.
    pub(super) fn is_ready(&mut self) -> bool {
        if self.spare.is_none() {
            self.spare = self.empty.try_recv().ok();
        }
        self.spare.is_some()
    }

    /// Waits until the task can take a chunk. It is safe to cancel.
    pub(super) async fn ready(&mut self) -> Result<()> {
        if self.spare.is_none() {
            self.spare = self.empty.recv().await;
        }
        if self.spare.is_some() { Ok(()) } else { Err(failure(&mut self.task).await) }
    }

    /// Passes the chunk to the task, which must be ready.
    pub(super) fn hand_over(&mut self, commit: Option<Commit>) {
        let mut chunk = std::mem::replace(&mut self.chunk, self.spare.take().expect("the task is ready"));
        assert!(commit.is_none() || self.whole == Some(chunk.entries.len()), "a commit within a transaction");
        self.whole = commit.as_ref().map(|_| 0);
        chunk.commit = commit;
        // If the task has failed, `ready` tells why.
        let _ = self.full.try_send(chunk);
    }

    /// Sends a chunk that is full, without a commit.
    pub(super) async fn spill(&mut self) -> Result<()> {
        self.ready().await?;
        self.hand_over(None);
        Ok(())
    }

    /// Commits the records up to the last mark with `commit`, drops the others, and ends the task.
    pub(super) async fn finish(mut self, commit: Commit) -> Result<()> {
        self.ready().await?;
        if let Some(whole) = self.whole {
            self.chunk.entries.truncate(whole);
            self.hand_over(Some(commit));
            self.ready().await?;
        }
        drop(self.full);
        self.task.join_next().await.and_then(Result::ok).unwrap_or(Ok(()))
    }
}

impl Writer {
    async fn run(mut self, mut committer: Committer) -> Result<()> {
        let Err(error) = self.write(&mut committer).await else { return Ok(()) };
        let is_overdue = self.began.is_some_and(|began| began.elapsed() >= committer.timeout);
        // Readers wait behind an open transaction. If the abort fails too, the next runner ends it.
        drop(timeout(Duration::from_secs(2), committer.producer.begin()).await);
        if is_overdue {
            return Err(Error::stop(format!(
                "a transaction of the database, or the copy of a table without a key, has taken more than {:?} to pass; \
                 raise the brokers' `transaction.max_timeout` ({error})",
                committer.timeout
            )));
        }
        Err(error)
    }

    async fn write(&mut self, committer: &mut Committer) -> Result<()> {
        let mut transaction = committer.producer.begin().await?;
        let (mut is_inherited, mut last_commit) = (false, None::<Instant>);
        while let Some(Due { commit, chunk }) = self.fill(&transaction, is_inherited).await? {
            if let Some(commit) = &commit {
                for (key, value) in &commit.state {
                    transaction.send(Record::to(&committer.topic).key(*key).value(value)).await?;
                }
            }
            is_inherited =
                self.records > 0 && self.began.zip(last_commit).is_some_and(|(began, last)| began - last < BUSY_GAP);
            if is_inherited {
                transaction = transaction.commit_and_begin().await?;
            } else {
                transaction.commit().await?;
                transaction = committer.producer.begin().await?;
            }
            if let Some(commit) = commit {
                self.progress.committed.store(commit.lsn.0, Ordering::Relaxed);
                let records = std::mem::take(&mut self.records);
                self.pipe.update(|status| status.records += records);
                (self.began, self.bytes, last_commit) = (None, 0, Some(Instant::now()));
            }
            if let Some(chunk) = chunk {
                self.give_back(chunk);
            }
        }
        Ok(transaction.abort().await?)
    }

    /// Sends chunks until a commit is due. Returns `None` once the decoder has ended.
    async fn fill(&mut self, transaction: &Transaction<'_>, is_inherited: bool) -> Result<Option<Due>> {
        // What a pause commits, since an open transaction would time out in it.
        let mut at_pause = is_inherited.then(Due::default);
        loop {
            let next = match self.early.take() {
                None if at_pause.is_some() => timeout(BUSY_GAP, self.full.recv()).await,
                None => Ok(self.full.recv().await),
                early => Ok(early),
            };
            let Ok(next) = next else { return Ok(at_pause) };
            let Some(mut chunk) = next else { return Ok(None) };
            // Whole transactions of the database neither wait for a large one, nor are they aborted with it.
            if chunk.commit.is_none() && at_pause.as_ref().is_some_and(|due| due.commit.is_some()) {
                self.early = Some(chunk);
                return Ok(at_pause);
            }
            let began = *self.began.get_or_insert_with(Instant::now);
            self.send(transaction, &chunk).await?;
            let has_room = self.bytes < PUT_OFF_BYTES && began.elapsed() < PUT_OFF_MAX;
            let commit = chunk.commit.take();
            if commit.as_ref().is_some_and(|commit| !(commit.may_wait && has_room)) {
                return Ok(Some(Due { commit, chunk: Some(chunk) }));
            }
            at_pause = commit.map(|commit| Due { commit: Some(commit), chunk: None });
            self.give_back(chunk);
        }
    }

    fn give_back(&self, mut chunk: Chunk) {
        chunk.clear(2 * SPILL_BYTES);
        // The decoder may have ended.
        let _ = self.empty.try_send(chunk);
    }

    async fn send(&mut self, transaction: &Transaction<'_>, chunk: &Chunk) -> Result<()> {
        for entry in &chunk.entries {
            transaction.send(chunk.record(entry)).await?;
        }
        self.records += chunk.entries.len() as u64;
        self.bytes += chunk.bytes.len();
        Ok(())
    }
}
