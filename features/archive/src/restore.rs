//! Restores a cluster, a topic or a partition from a backup. No records are copied: the new replicas begin with the
//! backup's catalogs, and readers get the records from the archive.
//!
//! | module | job |
//! |---|---|
//! | `history` | finds a topic in the backups, and chooses the backup |
//! | `source` | holds a backup, and checks that the archive has its objects |
//! | `salvage`, `survey`, `mend` | replace what the archive has lost of a backup |
//! | `erasures` | adds the erasures that came after the backup |
//! | `plan` | decides what is created, and tries that on a copy of the metadata |
//! | `left_out` | names what the old cluster had and the restore does not bring |
//! | `cluster`, `topic`, `partition` | the steps of each kind of restore, on the controller |
//! | `mirrors` | remembers the mirrors of the old cluster's topics |
//! | `offsets` | brings the groups' offsets to their coordinators |
//! | `schemas` | brings the schemas to the registry's coordinator |
//! | `lost_schemas` | finds the schemas that a recovery of the registry has lost |
//! | `reached` | finds out how far a partition had come, so that new records get later offsets |
//! | `cuts` | gives each new replica its first state, on every broker |

mod cluster;
mod cuts;
mod erasures;
mod history;
mod left_out;
mod lost_schemas;
mod mend;
mod mirrors;
mod offsets;
mod partition;
mod plan;
mod reached;
mod salvage;
mod schemas;
mod source;
mod survey;
mod topic;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::metadata::change::PartitionEntry;
use flowstone_coordination::metadata::commands::{ArchiveCommand, MetadataCommand, MetadataReply, RestoreCommand};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{ClusterId, Error, ErrorCode, Offset, TopicId, TopicPartition, pb};
use futures::future::BoxFuture;
use parking_lot::Mutex;

pub use self::cuts::Cuts;
pub use self::lost_schemas::LostSchemas;
pub use self::offsets::group_command;
pub use self::partition::is_behind;
pub use self::schemas::{has_same_schemas, schema_entries};
pub use self::source::hold_and_check;
use crate::backup::{self, TimedStore, Timing};
use crate::{Env, Store};

/// Number of attempts to reach a coordinator, which may still be electing its leader, and the pause between them.
const ATTEMPTS: usize = 200;
const RETRY_AFTER: Duration = Duration::from_millis(25);

/// What a restore asks of the cluster. The methods are called on the controller.
pub trait Controller: Send + Sync {
    /// Returns the committed metadata.
    fn table(&self) -> MetadataTable;
    /// Submits a command, and waits until it is committed. Fails with a retriable error if that is not known.
    fn command(&self, command: MetadataCommand) -> BoxFuture<'_, Result<MetadataReply, Error>>;
    /// Tests the archive from every broker, and enables it if it is not enabled.
    fn enable(&self) -> BoxFuture<'_, Result<(), Error>>;
    /// Delivers `request` to the leader of `tp`, a partition of `__consumer_offsets`. That broker catches up with the
    /// metadata, and then submits the [`group_command`].
    fn restore_offsets(&self, tp: TopicPartition, request: Bytes) -> BoxFuture<'_, Result<(), Error>>;
    /// Asks the confirmed leader of `__schemas` whether the registry has stored anything.
    fn has_schemas(&self) -> BoxFuture<'_, Result<bool, Error>>;
    /// Delivers `request` to the leader of `__schemas`. That broker catches up with the metadata, and then stores the
    /// [`schema_entries`].
    fn restore_schemas(&self, request: Bytes) -> BoxFuture<'_, Result<(), Error>>;
    /// Asks the confirmed leader of `__schemas` whether it [`has_same_schemas`] as the [`schema_entries`] of `request`.
    fn has_same_schemas(&self, _request: Bytes) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async { Ok(false) })
    }
    /// Returns the highest offset that a group has committed in `tp`, as far as the running brokers know.
    fn furthest_group(&self, _tp: TopicPartition) -> BoxFuture<'_, Offset> {
        Box::pin(async { Offset::ZERO })
    }
    /// Returns whether a partition has a leader. The only broker of a cluster does not record that in the metadata.
    fn is_led(&self, _tp: TopicPartition, entry: &PartitionEntry) -> bool {
        entry.leader().is_some()
    }
    /// Returns the id for a new topic. Only a simulator needs another one than `random`.
    fn topic_id(&self, _name: &str, random: TopicId) -> TopicId {
        random
    }
}

/// Runs restores on the controller. Each broker process has one.
pub struct Restorer {
    store: Arc<dyn Store>,
    env: Arc<dyn Env>,
    controller: Arc<dyn Controller>,
    /// Held while the steps of a cluster's restore run.
    finishing: tokio::sync::Mutex<()>,
    /// The latest of those steps. The lock is never held across an `await`.
    progress: Mutex<pb::Progress>,
}

impl Restorer {
    /// Creates the restorer of a broker.
    pub fn new(store: Arc<dyn Store>, env: Arc<dyn Env>, controller: Arc<dyn Controller>) -> Self {
        let store = timed(store, &env);
        let progress = Mutex::new(step("reading the backup", 0, 0));
        Self { store, env, controller, finishing: tokio::sync::Mutex::default(), progress }
    }

    /// Returns how far the restore of the whole cluster is. It means something only while there is one.
    pub fn progress(&self) -> pb::Progress {
        self.progress.lock().clone()
    }

    /// Continues a restore of the whole cluster, and drops the holds that this cluster's backups have made needless. The
    /// controller calls this regularly. `newest_whole` is the number of a backup that misses no partition, or 0.
    pub async fn upkeep(&self, newest_whole: u64) -> Result<(), Error> {
        self.finish_cluster().await?;
        let table = self.controller.table();
        // The sweeps of another cluster do not know this cluster's backups, so a hold on its backup stays.
        let own = table.archive().holds().filter(|hold| Some(hold.id.backup.cluster) == table.cluster_id());
        let needless =
            own.filter(|hold| hold.after_backup < newest_whole && !backup::hold::is_awaited(&table, hold.id));
        for hold in needless.copied().collect::<Vec<_>>() {
            backup::delete_hold_in(&*self.store, hold.id.backup.cluster, hold.id).await?;
            self.controller.command(MetadataCommand::Archive(ArchiveCommand::ForgetHold(hold.id))).await?;
        }
        Ok(())
    }

    /// Returns a warning if partitions of `topic`, or of any topic, have no leader. A restore waits only so long for them.
    pub fn without_leader(&self, topic: Option<TopicId>) -> Option<String> {
        let table = self.controller.table();
        let restored = table.entries().filter(|(of, ..)| !of.internal && topic.is_none_or(|id| of.id == id));
        let count = restored.filter(|(_, tp, entry)| !self.controller.is_led(*tp, entry)).count();
        (count > 0).then(|| {
            format!(
                "{count} of the restored partitions cannot be read yet, since they have no leader; see `flowstone \
                 cluster health`"
            )
        })
    }

    async fn submit(&self, command: RestoreCommand) -> Result<MetadataReply, Error> {
        self.controller.command(MetadataCommand::Restore(command)).await
    }

    /// Repeats a call to a coordinator while its errors are retriable, up to [`ATTEMPTS`] times.
    async fn retried<'a, T>(&self, call: impl Fn() -> BoxFuture<'a, Result<T, Error>>) -> Result<T, Error> {
        for _ in 1..ATTEMPTS {
            match call().await {
                Err(error) if error.is_retriable() => {}
                answered => return answered,
            }
            self.env.sleep(RETRY_AFTER).await;
        }
        call().await
    }

    /// Submits the command that makes the cluster depend on `hold`. Deletes the hold only if the command is refused
    /// for certain.
    async fn submit_held(&self, command: RestoreCommand, hold: &backup::HoldFile) -> Result<MetadataReply, Error> {
        let decided = self.submit(command).await;
        if decided.as_ref().is_err_and(|error| !error.is_retriable()) {
            source::abandon(&*self.store, hold).await;
        }
        decided
    }

    /// Returns the random part of a new hold's name. Its upper half tells the request that it belongs to. The lower half
    /// differs for each attempt, so that a failed attempt never deletes the hold of another.
    fn hold_random(&self, request_id: &[u8]) -> u64 {
        (u64::from(request_mark(request_id)) << 32) | u64::from(self.env.random() as u32)
    }
}

fn timed(store: Arc<dyn Store>, env: &Arc<dyn Env>) -> Arc<dyn Store> {
    Arc::new(TimedStore::new(store, Arc::clone(env), Timing::default().store))
}

fn request_mark(request_id: &[u8]) -> u32 {
    request_id.iter().fold(0, |mark: u32, byte| mark.rotate_left(8) ^ u32::from(*byte))
}

/// Returns whether the hold with this random part was written for the request.
fn is_of_request(hold_random: u64, request_id: &[u8]) -> bool {
    hold_random >> 32 == u64::from(request_mark(request_id))
}

fn step(step: &str, done: usize, total: usize) -> pb::Progress {
    pb::Progress { step: step.to_owned(), done: done as u64, total: total as u64, in_bytes: false }
}

/// Parses the id of a cluster as a user has given it. An empty text means the cluster `own`.
///
/// # Errors
/// `INVALID_REQUEST` if the text is no id.
pub fn parse_cluster(text: &str, own: ClusterId) -> Result<ClusterId, Error> {
    let malformed = |_| {
        let shown: String = text.escape_debug().take(64).collect();
        let what =
            format!("`{shown}` is not the id of a cluster; `flowstone cluster restore` lists the archive's clusters");
        Error::new(ErrorCode::InvalidRequest, what)
    };
    if text.is_empty() { Ok(own) } else { text.trim().parse().map_err(malformed) }
}

fn own_cluster(table: &MetadataTable) -> Result<ClusterId, Error> {
    table.cluster_id().ok_or_else(|| Error::new(ErrorCode::LeaderNotReady, "the cluster is starting; try again"))
}
