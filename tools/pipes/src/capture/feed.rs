//! A task that reads the replication, and tells the slot what is committed.
//!
//! It reports every second, also while the decoder waits for the cluster or for a copy. So PostgreSQL ends only the
//! session of a runner that is dead or frozen, and another runner can take over.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use flowstone_postgres::{Connection, Lsn, replication};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::error::{Error, Result};

const STATUS_EVERY: Duration = Duration::from_secs(1);
/// Number of reads that may wait for the decoder. After that, the socket fills, and PostgreSQL waits.
const BATCHES_MAX: usize = 4;
/// PostgreSQL sends each change alone, and waking up for each costs both sides more than the change does. So in a
/// backlog, a pause follows each read that was smaller than this.
const READ_BYTES_MIN: usize = 64 << 10;
/// In a pause of this length, the server's TCP gathers the changes into large segments.
const TCP_PAUSE: Duration = Duration::from_millis(10);
/// A Unix socket is full after a few hundred changes.
const UNIX_PAUSE: Duration = Duration::from_millis(1);

/// What the decoder, the feed and the writer tell each other.
#[derive(Debug)]
pub(super) struct Progress {
    /// The position that the cluster has committed. The slot is never told more.
    pub(super) committed: AtomicU64,
    pub(super) is_in_backlog: AtomicBool,
}

pub(super) struct Feed {
    batches: mpsc::Receiver<Vec<Bytes>>,
    /// Dropping it ends the task.
    task: JoinSet<Result<()>>,
}

impl Progress {
    pub(super) fn committed(&self) -> Lsn {
        Lsn(self.committed.load(Ordering::Relaxed))
    }
}

impl Feed {
    /// `replication` has started to stream.
    pub(super) fn start(replication: Connection, progress: Arc<Progress>) -> Self {
        let ((sender, batches), mut task) = (mpsc::channel(BATCHES_MAX), JoinSet::new());
        task.spawn(read(replication, sender, progress));
        Self { batches, task }
    }

    /// Returns the next frames. It is safe to cancel.
    pub(super) async fn next(&mut self) -> Result<Vec<Bytes>> {
        match self.batches.recv().await {
            Some(batch) => Ok(batch),
            None => Err(failure(&mut self.task).await),
        }
    }

    /// Returns why the replication has ended, after the server has said that it has. Its last words name the cause.
    pub(super) async fn ending(&mut self) -> Error {
        let last_words = async {
            loop {
                if let Err(error) = self.next().await {
                    return error;
                }
            }
        };
        let lost = |_| Error::passing("lost the replication's connection to PostgreSQL");
        tokio::time::timeout(STATUS_EVERY, last_words).await.unwrap_or_else(lost)
    }

    /// Confirms the last commit, and ends the session.
    pub(super) async fn finish(mut self) {
        self.batches.close();
        // If this fails, the slot only keeps some WAL for longer.
        let _ = self.task.join_next().await;
    }
}

/// Returns why a task that runs until it is told to end has ended.
pub(super) async fn failure(task: &mut JoinSet<Result<()>>) -> Error {
    match task.join_next().await {
        Some(Ok(Err(error))) => error,
        Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        _ => Error::passing("a task of the pipe has ended"),
    }
}

/// Returns the time since 1970.
pub(super) fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

async fn read(mut connection: Connection, batches: mpsc::Sender<Vec<Bytes>>, progress: Arc<Progress>) -> Result<()> {
    let status = || replication::status(progress.committed(), now().as_micros() as i64, true);
    let mut statuses = tokio::time::interval(STATUS_EVERY);
    statuses.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let pause = if connection.is_over_tcp() { TCP_PAUSE } else { UNIX_PAUSE };
    let mut batch: Vec<Bytes> = Vec::new();
    loop {
        tokio::select! {
            biased;
            () = batches.closed() => break,
            _ = statuses.tick() => connection.send_copied(&status()).await?,
            Ok(room) = batches.reserve(), if !batch.is_empty() => {
                let is_small = batch.iter().map(Bytes::len).sum::<usize>() < READ_BYTES_MIN;
                room.send(std::mem::take(&mut batch));
                if is_small && progress.is_in_backlog.load(Ordering::Relaxed) {
                    tokio::time::sleep(pause).await;
                }
            }
            frame = connection.next_copied(), if batch.is_empty() => {
                batch.push(frame?.ok_or_else(|| Error::passing("PostgreSQL has ended the replication"))?);
                while let Some(frame) = connection.buffered_copied()? {
                    batch.push(frame);
                }
            }
        }
    }
    connection.send_copied(&status()).await?;
    connection.close().await;
    Ok(())
}
