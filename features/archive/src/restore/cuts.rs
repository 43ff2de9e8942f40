//! [`Cuts`]: reads the first state of restored replicas from the files of their backups.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::metadata::archive::BackupId;
use flowstone_coordination::metadata::wanted_replica::RestoredVoter;
use flowstone_protocol::{Error, ErrorCode, PartitionId, TopicPartition};
use flowstone_replication::Start;
use flowstone_storage::Checkpoint;

use crate::backup::{self, SavedCut};
use crate::{Env, Store};

/// Time for which the cuts of a backup stay in memory after their last use.
const KEPT: Duration = Duration::from_secs(10);
/// Time for which a failed read answers for all partitions, so that each of them does not try again.
const FAILURE_KEPT: Duration = Duration::from_secs(1);

struct Read {
    cuts: Result<BTreeMap<TopicPartition, SavedCut>, Error>,
    /// The value of [`Env::elapsed`] at which this is forgotten.
    until: Duration,
}

/// Gives restored replicas their first state. Each broker process has one, and reads a backup once for all replicas.
pub struct Cuts {
    store: Arc<dyn Store>,
    env: Arc<dyn Env>,
    /// Has the backups from which replicas were created lately. It stays locked while a backup is read.
    read: tokio::sync::Mutex<BTreeMap<BackupId, Read>>,
}

impl fmt::Debug for Cuts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cuts").finish_non_exhaustive()
    }
}

impl Cuts {
    /// Creates the reader of a broker.
    pub fn new(store: Arc<dyn Store>, env: Arc<dyn Env>) -> Self {
        Self { store: super::timed(store, &env), env, read: tokio::sync::Mutex::default() }
    }

    /// Returns how an initial voter of a restored partition starts, if it has no files yet.
    ///
    /// # Errors
    /// The backup cannot be read. The caller tries again later.
    pub async fn start(&self, partition: PartitionId, voter: &RestoredVoter) -> Result<Start, Error> {
        let cut = match self.cut(voter.cut.backup, TopicPartition::new(voter.cut.topic, partition)).await {
            // The voter comes so late that the backup is gone. It has promised nothing, so it may copy the leader's log.
            Err(error) if voter.was_led && !error.is_retriable() => return Ok(Start::Learner),
            cut => cut?,
        };
        let (term, end) = (cut.term, cut.end);
        let empty =
            || Checkpoint { term, log_start: end, end_offset_at_applied: end, ..Checkpoint::creation(Bytes::new()) };
        Ok(Start::Restored {
            voters: Arc::clone(&voter.voters),
            cut: cut.checkpoint.unwrap_or_else(|| Arc::new(empty())),
            after_term: voter.cut.after.term().unwrap_or_default(),
        })
    }

    /// Frees the memory of backups that are no longer used. Returns the time after which to call this again.
    pub async fn forget_unused(&self) -> Duration {
        self.read.lock().await.retain(|_, read| self.env.elapsed() < read.until);
        KEPT
    }

    async fn cut(&self, id: BackupId, tp: TopicPartition) -> Result<SavedCut, Error> {
        let mut known = self.read.lock().await;
        let read = match known.remove(&id).filter(|read| self.env.elapsed() < read.until) {
            Some(read) => read,
            None => self.read_backup(id).await,
        };
        let read = known.entry(id).or_insert(read);
        let cut = read.cuts.as_ref().map_err(Error::clone)?.get(&tp).cloned().ok_or_else(|| {
            let text = format!(
                "the archive lacks this partition's part of backup {} of cluster {}; check this broker's `archive.url`",
                id.number, id.cluster
            );
            Error::new(ErrorCode::CorruptLog, text)
        })?;
        read.until = self.env.elapsed() + KEPT;
        Ok(cut)
    }

    async fn read_backup(&self, id: BackupId) -> Read {
        let cuts = backup::cuts_of(&*self.store, id).await;
        if let Err(error) = &cuts {
            tracing::warn!(backup = id.number, %error, "cannot read the first state of restored replicas; trying again");
        }
        Read { cuts, until: self.env.elapsed() + FAILURE_KEPT }
    }
}
