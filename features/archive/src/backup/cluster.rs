//! [`Cluster`]: what backups and sweeps ask of the broker on which they run.

use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::commands::{MetadataCommand, MetadataReply};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::partition_machine::MachineView;
use flowstone_coordination::transactions::pause::Pause;
use flowstone_protocol::{BrokerId, Error, ErrorCode, Offset, ReplicaId, Term, TopicPartition, pb};
use futures::future::BoxFuture;

use crate::Leader;

/// One broker process, and its way to the others. A broker and the simulator implement this.
pub trait Cluster: Send + Sync {
    /// Returns the id of this broker.
    fn me(&self) -> BrokerId;
    /// Returns the committed metadata, as far as this broker has applied it.
    fn table(&self) -> Published<MetadataTable>;
    /// Returns whether this broker leads the metadata.
    fn is_controller(&self) -> bool;
    /// Submits a command to this broker's replica of the metadata, and waits until it is committed.
    fn command(&self, command: MetadataCommand) -> BoxFuture<'_, Result<MetadataReply, Error>>;
    /// Waits until a majority has confirmed that this broker leads `tp`, which may be the metadata's partition. Returns
    /// the replica's term after that.
    fn confirm(&self, tp: TopicPartition) -> BoxFuture<'_, Result<Term, Error>>;
    /// Returns the partitions that this broker leads, except the metadata's, in any order.
    fn led(&self) -> Vec<Led>;
    /// Returns the pause that this broker's transaction coordinators obey.
    fn pause(&self) -> &Pause;
    /// Returns the time of the clock by which they end a pause that lasts too long.
    fn now(&self) -> Instant;
    /// Makes the transaction coordinators look for markers to write.
    fn wake_transactions(&self);
    /// Succeeds if this broker has lately found the cluster's `id` in the store.
    fn check_store(&self) -> Result<(), Error>;
    /// Looks for the cluster's `id` in the store now. Files that are missing without it are not known to be lost.
    fn confirm_store(&self) -> BoxFuture<'_, Result<(), Error>>;
    /// Returns this broker's replica of `tp`, whether it leads or not.
    fn replica(&self, tp: TopicPartition) -> Option<Leader>;
    /// Returns the time that slow disks and links add to a call that waits for commits.
    fn slowness(&self) -> Duration;
    /// Delivers `request` to [`Backups::answer`](super::Backups::answer) on another broker. The request may be lost,
    /// delayed or repeated. The caller stops waiting after `limit`.
    fn call(&self, to: BrokerId, request: Bytes, limit: Duration) -> BoxFuture<'_, Result<Bytes, Error>>;
}

pub(crate) fn deposed() -> Error {
    Error::new(ErrorCode::NotLeader, "the controller has changed; try again")
}

/// A partition that this broker leads.
#[derive(Clone, Debug)]
pub struct Led {
    /// The partition.
    pub tp: TopicPartition,
    /// Id of this broker's replica.
    pub replica: ReplicaId,
    /// The term in which it leads.
    pub term: Term,
    /// Offset after the last committed record.
    pub high_watermark: Offset,
    /// Committed state of the replica's state machine.
    pub view: MachineView,
    /// Handle of the replica.
    pub leader: Leader,
}

/// Receives the progress of long work.
pub type Report = dyn Fn(pb::Progress) + Send + Sync;

/// Reports that `done` of `total` units of `step` are done. A total of 0 is unknown.
pub(super) fn report(progress: &Report, step: &str, done: usize, total: usize) {
    progress(pb::Progress { step: step.to_owned(), done: done as u64, total: total as u64, in_bytes: false });
}

/// The times by which backups run, apart from the cluster's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Longest time for which a backup holds back the markers of a commit.
    pub pause: Duration,
    /// Timeout of a call to a broker. Must be more than twice `pause`.
    pub call: Duration,
    /// Time in which a broker must upload its partitions' tails. The remaining partitions miss the backup.
    pub part: Duration,
    /// Timeout of a request to the store.
    pub store: Duration,
    /// Wait before a new controller's first backup, and after a failed or partial one. It doubles with each further
    /// failure, up to `backup.interval`.
    pub retry: Duration,
    /// Interval at which a broker looks whether a backup or a sweep is due.
    pub tick: Duration,
    /// Age up to which all backups are kept. Of older ones, one per such period is kept.
    pub recent: Duration,
}

impl Timing {
    /// Returns the times for a cluster with this [slowness](Cluster::slowness). A call stays more than twice as long as
    /// the pause.
    pub(super) fn prolonged(self, slowness: Duration) -> Self {
        Self { pause: self.pause + slowness, call: self.call + 3 * slowness, ..self }
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            pause: Duration::from_secs(1),
            call: Duration::from_secs(3),
            part: Duration::from_secs(120),
            store: Duration::from_secs(30),
            retry: Duration::from_secs(2),
            tick: Duration::from_millis(250),
            recent: Duration::from_secs(3_600),
        }
    }
}
