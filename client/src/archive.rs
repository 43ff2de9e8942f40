//! Administration of the archive, a directory or a bucket that holds old records and backups.
//!
//! ```no_run
//! # async fn run(client: flowstone_client::Client) -> flowstone_client::Result<()> {
//! use flowstone_client::archive::RestoreTopic;
//!
//! let archive = client.archive().on_progress(|progress| eprintln!("{}", progress.step));
//! let backup = archive.create_backup().await?;
//! archive.restore_topic(RestoreTopic::new("orders").backup(backup.number).new_name("orders-before")).await?;
//! # Ok(())
//! # }
//! ```

mod backups;
mod holds;
mod restores;
mod status;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_api::unary::Unary;
use flowstone_protocol::pb;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::error::{Error, ErrorCode, Result};

pub use backups::{
    ArchivedCluster, BackedUpTopic, Backup, BackupExpiry, BackupList, LackingTopics, ListBackups, ObjectFault,
    Verification, VerifyBackup,
};
pub use holds::{Adoption, Hold, ReleaseHold, ReleasedHold};
pub use restores::{BackedUpOffset, LostOffsets, Restore, RestoreCluster, RestoreTopic, RestoredTopic, TopicOrigin};
pub use status::{ArchiveProblem, ArchiveStatus, BrokerArchive, EnabledArchive, FreshArchive, RecordsAtRisk};

/// Pause between two requests about the same work. A broker also waits before it answers with progress.
const POLL_PAUSE: Duration = Duration::from_millis(20);

type ProgressListener = dyn Fn(&Progress) + Send + Sync;

/// Takes, lists and restores a cluster's backups; made by [`Client::archive`](crate::Client::archive).
///
/// A call waits as long as its work takes. The request timeout only limits how long the cluster may be silent. The work
/// goes on if the call is dropped.
///
/// All calls but [`status`](Self::status) fail with `INVALID_CONFIG` if the brokers have no `archive.url`, and with
/// `STORAGE_FAILED` if the archive does not answer.
#[derive(Clone)]
pub struct Archive {
    cluster: Arc<Cluster>,
    on_progress: Option<Arc<ProgressListener>>,
}

/// State of work that is not done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Progress {
    /// The current step, for people, such as `checking objects`.
    pub step: String,
    /// Units of this step that are done.
    pub done: u64,
    /// Units of this step in all; `None` if that is not known.
    pub total: Option<u64>,
    /// Whether the units are bytes.
    pub in_bytes: bool,
}

impl Archive {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster, on_progress: None }
    }

    /// Sets a function that is called about twice a second while a call's work goes on.
    #[must_use]
    pub fn on_progress(mut self, tell: impl Fn(&Progress) + Send + Sync + 'static) -> Self {
        self.on_progress = Some(Arc::new(tell));
        self
    }

    /// Repeats a call until `progress` finds none in the response.
    async fn call_until_done<R: Unary>(
        &self,
        request: R,
        progress: fn(&mut R::Response) -> Option<pb::Progress>,
    ) -> Result<R::Response> {
        self.cluster.reached().await?;
        let mut has_begun = false;
        loop {
            let mut response = self.cluster.call_admin(&request).await.map_err(|error| {
                let is_open = has_begun && error.is_retriable() && error.code() != ErrorCode::StorageFailed;
                if is_open { error.adding("the work had begun, and may go on") } else { error }
            })?;
            let Some(progress) = progress(&mut response) else { return Ok(response) };
            has_begun = true;
            if let Some(tell) = &self.on_progress {
                tell(&Progress::from_pb(progress));
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archive").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl Progress {
    fn from_pb(pb::Progress { step, done, total, in_bytes }: pb::Progress) -> Self {
        Self { step, done, total: (total > 0).then_some(total), in_bytes }
    }
}

/// Returns the id by which the controller recognizes the repeated requests of one call.
fn request_id() -> Bytes {
    Bytes::copy_from_slice(&rand::random::<u128>().to_be_bytes())
}

/// Returns a part that every finished response has.
fn present<T>(part: Option<T>, what: &str) -> Result<T> {
    part.ok_or_else(|| Error::new(ErrorCode::Internal, format!("the broker answered without {what}; report this")))
}

fn converted<P, T>(list: Vec<P>, from_pb: fn(P) -> T) -> Vec<T> {
    list.into_iter().map(from_pb).collect()
}
