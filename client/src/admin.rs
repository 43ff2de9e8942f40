//! Administration of topics, offsets, groups, transactions and the cluster.

mod ask;
mod autopilot;
mod cancel;
mod cluster_config;
mod deleted;
pub(crate) mod fields;
mod groups;
mod health;
mod history;
mod limits;
mod lost_ranges;
mod operations;
mod placement;
mod protection;
mod queues;
mod recovery;
mod rehearsal;
mod retention;
mod survey;
mod transactions;
mod upgrade;
mod waiting;

use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::pb;
use futures::future::BoxFuture;
use serde::Serialize;

use crate::address::ServerAddress;
use crate::archive::TopicOrigin;
use crate::cluster::Cluster;
use crate::error::{Error, ErrorCode, Result};
use crate::mirror::MirrorOrigin;
use crate::offsets::{known_partition, list_offsets};

use self::fields::{if_not_empty, uuid};
pub use crate::offsets::{OffsetInfo, OffsetSpec};
pub use ask::BrokerAnswer;
pub use autopilot::{Autopilot, AutopilotAction, AutopilotBroker, AutopilotMode, AutopilotObstacle, AutopilotStep};
pub use cancel::{CancelOutcome, CancelledMove, CancelledMoves, WhichMoves};
pub use cluster_config::AlterClusterConfig;
pub use deleted::{
    DeleteTopic, DeletedTopic, DeletedTopicState, DeletedTopics, Deletion, Kept, UndeleteTopic, UndeletedTopic,
};
pub use groups::{
    Boundary, CommittedOffset, GroupDescription, GroupMember, GroupState, GroupSummary, MemberPartition, OffsetChange,
    PartitionLag, ResetTo, SeekPlan, SeekTo, TopicLag,
};
pub use health::{HealthNote, NotedTopic, StopCheck};
pub use history::{BrokerStart, History, HistoryItem, HistoryOf, HistorySpan};
pub use limits::{ForgottenIds, LimitUse, LimitUser};
pub use lost_ranges::LostRange;
pub use operations::{
    BrokerHealth, BrokerState, ClusterHealth, HealthCause, MoveDescription, MovePhase, PartitionHealth,
    PartitionProblem, PlannedMove, RebalancePlan,
};
pub use queues::{
    AlterQueue, ChangeJob, ChangedJob, DeleteQueue, DeletedQueue, NewQueue, OpenJob, OpenJobCounts, OpenJobState,
    QueueDefinition, QueueDescription, QueueFigures, QueueListing, QueueMove, QueuePartition, QueuePosition,
    QueueProgress, QueueTopic, QueueWorker, RefusedLetter, Retried, RetryPlan, SeekQueue, UndeleteQueue,
    UndeletedQueue,
};
pub use recovery::{RecoveredPartition, RecoveryOutcome};
pub use rehearsal::Rehearsed;
pub use retention::RetentionLoss;
pub use survey::Gathered;
pub use transactions::{TransactionDescription, TransactionState, TransactionSummary};
pub use upgrade::{BrokerRelease, Upgrade, UpgradeState};

/// The admin client, which manages topics, consumer groups, transactions and brokers. Created by
/// [`Client::admin`](crate::Client::admin).
///
/// Any broker accepts every request. Each call retries after retriable errors until the client's request timeout
/// expires, so it may fail with `TIMED_OUT`. If an attempt succeeds but its response is lost, the call repeats the
/// request and still returns success.
///
/// ```no_run
/// # async fn run(client: flowstone_client::Client) -> flowstone_client::Result<()> {
/// use flowstone_client::NewTopic;
/// let admin = client.admin();
/// admin.create_topic(NewTopic::new("orders").partitions(12).config("retention.ms", "604800000")).await?;
/// for topic in admin.list_topics().await? {
///     println!("{} with {} partitions", topic.name, topic.partitions);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Admin {
    cluster: Arc<Cluster>,
    /// Set by [`Admin::accepting_partial_usage`].
    pub(crate) accepts_partial_usage: bool,
}

/// Request to create a topic.
#[derive(Clone, Debug)]
pub struct NewTopic {
    request: pb::CreateTopicRequest,
}

/// Request to change a topic. All its changes are applied together.
#[derive(Clone, Debug)]
pub struct AlterTopic {
    request: pb::AlterTopicRequest,
}

/// A topic in the result of [`Admin::list_topics`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TopicSummary {
    /// Name of the topic.
    pub name: String,
    /// Id of the topic, as a UUID. A topic that is deleted and created again under the same name gets a new id.
    pub topic_id: String,
    /// Number of partitions of the topic.
    pub partitions: i32,
    /// Number of replicas that each partition has now; the lowest if they differ.
    pub replication_factor: i32,
    /// Whether the topic is an internal topic of the cluster.
    pub internal: bool,
    /// Name of the mirror that fills the topic; `None` for other topics, and after a promotion.
    pub mirror: Option<String>,
    /// Whether the topic is frozen, and so takes no records.
    pub frozen: bool,
    /// Whether the topic has `flowstone.key.index`.
    pub key_index: bool,
}

/// Full description of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TopicDescription {
    /// Name of the topic.
    pub name: String,
    /// Id of the topic, as a UUID.
    pub topic_id: String,
    /// Number of replicas with which the topic was created. `partitions` has the present ones.
    pub replication_factor: i32,
    /// Whether the topic is an internal topic of the cluster.
    pub internal: bool,
    /// All configuration keys with their effective values, sorted by key.
    pub configs: Vec<ConfigValue>,
    /// The topic's partitions, in order of their numbers.
    pub partitions: Vec<PartitionDescription>,
    /// If the topic was restored from a backup: the topics that it continues, the latest first.
    pub origins: Vec<TopicOrigin>,
    /// Set if the topic was created as a mirror topic, even after its promotion.
    pub mirror: Option<MirrorOrigin>,
    /// Whether the topic is frozen, and so takes no records.
    pub frozen: bool,
    /// Whether the topic has `flowstone.protected=true`. Set even if the user may not see `configs`.
    pub protected: bool,
    /// Whether the cluster has `delete.topic.enable=false`, so that no topic can be deleted.
    pub deletion_disabled: bool,
    /// Why the topic's `flowstone.replication=bucket` has no effect, as a sentence for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parcels_unused: Option<String>,
}

/// The effective value of a configuration key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ConfigValue {
    /// The configuration key, such as `retention.ms`.
    pub key: String,
    /// Effective value of the configuration key.
    pub value: String,
    /// Where the value comes from: the default, the cluster's configuration or the topic's.
    pub source: ConfigSource,
    /// The built-in value. Empty if there is none.
    #[serde(skip)]
    pub default_value: String,
    /// Description of the setting.
    #[serde(skip)]
    pub help: String,
}

/// Where the effective value of a configuration key comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ConfigSource {
    /// The value is the built-in default.
    Default,
    /// The cluster's configuration sets the value.
    Cluster,
    /// The topic's own configuration sets the value; for a key of a queue, the queue's.
    Topic,
}

/// Full description of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PartitionDescription {
    /// Number of the partition, from 0.
    pub partition: i32,
    /// Id of the broker that leads the partition; `None` if there is no leader.
    pub leader: Option<i32>,
    /// The partition's leader epoch.
    pub leader_epoch: i32,
    /// Ids of the brokers that have a replica, the preferred leader first.
    pub replicas: Vec<i32>,
    /// Ids of the brokers whose replica is a Raft voter and has every committed record, according to the leader.
    pub in_sync: Vec<i32>,
    /// Ids of the brokers whose replica is being removed.
    pub leaving: Vec<i32>,
    /// Whether the cluster's health counts the partition as under-replicated. A new replica that a move is still
    /// copying is not in `in_sync`, but does not make it so. False while the partition has an `error`.
    pub under_replicated: bool,
    /// Whether a person has placed the partition, so that the autopilot moves it only off a dead broker or disk.
    pub pinned: bool,
    /// First readable offset of the partition.
    pub log_start: i64,
    /// High watermark of the partition: the offset after the last readable record.
    pub high_watermark: i64,
    /// The offset after the last record in the log, committed or not.
    pub end_offset: i64,
    /// Size of the partition's log on disk, in bytes, on the broker that supplied this description.
    pub log_bytes: u64,
    /// Number of records that the partition stores, including those of aborted transactions, without control records.
    pub records: u64,
    /// First offset on the leader's disk; earlier records are read from the archive. `None` if the topic is not archived.
    pub local_start: Option<i64>,
    /// The offset after the last record in the partition's objects; `None` if it has none. Later records are in the
    /// archive only as parts of backups.
    pub archived_end: Option<i64>,
    /// Size of the partition's objects in the archive, in bytes.
    pub archived_bytes: u64,
    /// What the partition is known to have lost, by first offset.
    pub lost: Vec<LostRange>,
    /// The reason why the partition cannot serve requests now; `None` if it can.
    pub error: Option<String>,
}

/// Description of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ClusterDescription {
    /// Id of the cluster.
    pub cluster_id: String,
    /// The setting `cluster.name`; `None` if it is not set.
    pub cluster_name: Option<String>,
    /// Broker id of the controller; `None` if no controller is elected.
    pub controller: Option<i32>,
    /// The cluster's brokers.
    pub brokers: Vec<BrokerDescription>,
    /// Number of topics, excluding internal topics.
    pub topics: i32,
    /// Number of partitions in the cluster, excluding those of internal topics.
    pub partitions: i32,
    /// The cluster's feature level: a version number that all its brokers support. A new record or file format is used
    /// only once the cluster has reached that format's level.
    pub feature_level: i32,
    /// Id of the broker that supplied this cluster description.
    pub answered_by: i32,
    /// Uptime of the broker that supplied this description: milliseconds since it became ready.
    pub uptime_ms: i64,
    /// The latest cases (at most 256, oldest first) in which an operator restored a partition from a single replica
    /// after the partition had lost its majority.
    pub recoveries: Vec<PartitionRecovery>,
}

/// A forced recovery: an operator restored a partition from a single replica after the majority was lost. Acknowledged
/// records may have been lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PartitionRecovery {
    /// Name of the partition's topic, or the topic's id if the topic has been deleted since.
    pub topic: String,
    /// Number of the partition.
    pub partition: i32,
    /// Time of the recovery, in milliseconds since 1970.
    pub at: i64,
    /// Id of the broker whose replica the partition was recovered from, or that has begun again from a backup.
    pub survivor: i32,
    /// Number of the backup from which the partition continues; `None` if a replica was kept.
    pub backup: Option<u64>,
    /// Ids of the brokers whose replicas were abandoned in the forced recovery.
    pub given_up: Vec<i32>,
    /// Text that says who requested the forced recovery, and what reason they gave.
    pub reason: String,
}

/// A broker of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BrokerDescription {
    /// Id of the broker.
    pub id: i32,
    /// `HOST:PORT` of the broker's client listener.
    pub address: String,
    /// Rack of the broker; empty if not set.
    pub rack: String,
    /// Version of Flowstone that the broker runs.
    pub version: String,
}

impl NewTopic {
    /// Creates a request for a topic with the cluster's default size and settings.
    pub fn new(name: impl Into<String>) -> Self {
        Self { request: pb::CreateTopicRequest { name: name.into(), ..Default::default() } }
    }

    /// Sets the number of partitions; by default the cluster's `num.partitions`, or 1 if that is not set.
    #[must_use]
    pub fn partitions(mut self, partitions: i32) -> Self {
        // In the request, 0 means the default. An explicit 0 is an error, so it is sent as -1.
        self.request.partitions = if partitions == 0 { -1 } else { partitions };
        self
    }

    /// Sets the number of replicas of each partition; by default the cluster's `default.replication.factor`. If that
    /// is not set, the default is 3, or the number of brokers if that is smaller.
    #[must_use]
    pub fn replicas(mut self, replicas: i32) -> Self {
        self.request.replication_factor = if replicas == 0 { -1 } else { replicas };
        self
    }

    /// Sets a configuration key of the topic, such as `retention.ms`.
    #[must_use]
    pub fn config(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.request.configs.push(pb::ConfigEntry { key: key.into(), value: value.into() });
        self
    }

    /// Sets whether to only check the request, without creating the topic.
    #[must_use]
    pub fn validate_only(mut self, validate_only: bool) -> Self {
        self.request.validate_only = validate_only;
        self
    }
}

impl AlterTopic {
    /// Creates an empty request to alter the topic `name`.
    pub fn new(name: impl Into<String>) -> Self {
        Self { request: pb::AlterTopicRequest { name: name.into(), ..Default::default() } }
    }

    /// Sets the new total number of partitions. The number can only grow.
    #[must_use]
    pub fn partitions(mut self, total: i32) -> Self {
        self.request.partitions = if total == 0 { -1 } else { total };
        self
    }

    /// Sets a configuration key of the topic, such as `retention.ms`.
    #[must_use]
    pub fn set(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.request.set.push(pb::ConfigEntry { key: key.into(), value: value.into() });
        self
    }

    /// Marks the request as one of the copier of `mirror`, which may change the mirror's protected topics.
    #[doc(hidden)]
    #[must_use]
    pub fn by_copier_of(mut self, mirror: impl Into<String>) -> Self {
        self.request.mirror = mirror.into();
        self
    }

    /// Resets a configuration key of the topic to its default.
    #[must_use]
    pub fn unset(mut self, key: impl Into<String>) -> Self {
        self.request.unset.push(key.into());
        self
    }

    /// Sets whether to only check the request, without changing the topic.
    #[must_use]
    pub fn validate_only(mut self, validate_only: bool) -> Self {
        self.request.validate_only = validate_only;
        self
    }
}

impl Admin {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster, accepts_partial_usage: false }
    }

    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    /// Creates a topic. This client can use it as soon as this returns.
    ///
    /// # Errors
    /// `TOPIC_ALREADY_EXISTS`, `INVALID_TOPIC_NAME`, `INVALID_PARTITIONS`, `INVALID_REPLICATION_FACTOR`,
    /// `INVALID_CONFIG`, `INTERNAL_TOPIC`. After a timeout the client looks for the topic, for up to half the request
    /// timeout. The call succeeds if it was created; otherwise the error says what is known.
    pub async fn create_topic(&self, topic: NewTopic) -> Result<TopicDescription> {
        self.create_topic_boxed(topic).await
    }

    #[inline(never)]
    fn create_topic_boxed(&self, topic: NewTopic) -> BoxFuture<'_, Result<TopicDescription>> {
        Box::pin(async move {
            let mut request = topic.request;
            request.request_id = Bytes::copy_from_slice(&rand::random::<u128>().to_be_bytes());
            let name = request.name.clone();
            // Remember the id of an existing topic. A retry can then tell whether the topic was created by this call.
            let before = match request.validate_only {
                true => None,
                false => self.cluster.ask_for_topic(&name).await.ok().map(|known| known.id.clone()),
            };
            let mut retried = false;
            let created =
                self.cluster.call_admin_once(&request, &mut retried).await.map_err(|error| error.at_topic(&name));
            if request.validate_only {
                return description(created?.topic);
            }
            let topic = match created {
                Err(error) if retried && error.code() == ErrorCode::TopicAlreadyExists => {
                    self.created_before(&request, before).await.ok_or(error)?
                }
                Err(error) if retried && error.is_retriable() => Some(self.created_unanswered(&request, error).await?),
                created => created?.topic,
            };
            if let Some(topic) = &topic {
                // Other brokers may not have applied the creation yet. Without this, an immediate use could fail with
                // an unknown topic.
                self.cluster.know_created(topic);
            }
            description(topic)
        })
    }

    /// Creates a topic unless one with this name exists. An existing topic is returned unchanged.
    ///
    /// # Errors
    /// As [`create_topic`](Self::create_topic), without `TOPIC_ALREADY_EXISTS`.
    pub async fn create_topic_if_missing(&self, topic: NewTopic) -> Result<TopicDescription> {
        let name = topic.request.name.clone();
        match self.create_topic(topic).await {
            Err(error) if error.code() == ErrorCode::TopicAlreadyExists => self.describe_topic(&name).await,
            created => created,
        }
    }

    /// Returns the topic if `request` has created it although it failed with `error`, such as a timeout. Otherwise adds
    /// to `error` whether the topic exists.
    async fn created_unanswered(&self, request: &pb::CreateTopicRequest, error: Error) -> Result<pb::TopicDescription> {
        // A topic's id is the id of the request that created it.
        let is_ours = |id: &Bytes| *id == request.request_id;
        let described = tokio::time::timeout(self.cluster.request_timeout() / 2, self.described(&request.name)).await;
        let remark = match described {
            Ok(Ok(Some(topic))) if is_ours(&topic.topic_id) => return Ok(topic),
            Ok(Ok(Some(_))) => "a topic with this name exists, but this call did not create it",
            _ if self.cluster.snapshot().topic(&request.name).is_some_and(|topic| is_ours(&topic.id)) => {
                "the topic was created, but its partitions may not be ready yet"
            }
            Ok(Err(looked)) if looked.code() == ErrorCode::UnknownTopic => {
                "the topic does not exist so far; it is safe to create it again"
            }
            _ => "no broker could tell whether the topic was created; it is safe to create it again",
        };
        Err(error.adding(remark))
    }

    /// Checks whether an earlier attempt of `request` created the topic although its response was lost, and returns the
    /// topic if so. An existing topic counts as created by that attempt if it matches `request` and its id differs from
    /// `before`.
    ///
    /// `before` is the id of the topic that had this name before the first attempt, if there was one.
    async fn created_before(
        &self,
        request: &pb::CreateTopicRequest,
        before: Option<Bytes>,
    ) -> Option<Option<pb::TopicDescription>> {
        let topic = self.described(&request.name).await.ok()?;
        let there = topic.as_ref()?;
        let set = |wanted: &pb::ConfigEntry| {
            let known = there.configs.iter().find(|config| config.key == wanted.key);
            known.is_some_and(|config| config.source() == pb::ConfigSource::Topic && config.value == wanted.value)
        };
        let as_wanted = i32::try_from(there.partitions.len()) == Ok(request.partitions.max(1))
            && (request.replication_factor == 0 || there.replication_factor == request.replication_factor)
            && request.configs.iter().all(set);
        (before.as_ref() != Some(&there.topic_id) && as_wanted).then_some(topic)
    }

    /// Returns all topics except internal ones, sorted by name.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn list_topics(&self) -> Result<Vec<TopicSummary>> {
        self.list(false).await
    }

    /// Returns all topics, including internal ones (`__...`), sorted by name.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn list_all_topics(&self) -> Result<Vec<TopicSummary>> {
        self.list(true).await
    }

    #[inline(never)]
    fn list(&self, include_internal: bool) -> BoxFuture<'_, Result<Vec<TopicSummary>>> {
        Box::pin(async move {
            let response = self.cluster.call_admin(&pb::ListTopicsRequest { include_internal }).await?;
            let mut topics: Vec<TopicSummary> = response.topics.into_iter().map(TopicSummary::from_pb).collect();
            topics.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(topics)
        })
    }

    /// Returns the full description of a topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`.
    pub async fn describe_topic(&self, name: &str) -> Result<TopicDescription> {
        description(self.described(name).await?)
    }

    #[inline(never)]
    fn described<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<pb::TopicDescription>>> {
        Box::pin(async move {
            let response = self
                .cluster
                .call_admin(&pb::DescribeTopicRequest { name: name.to_owned() })
                .await
                .map_err(|error| error.at_topic(name))?;
            Ok(response.topic)
        })
    }

    /// Changes the configuration of a topic, adds partitions, or both.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `INVALID_CONFIG`, `INVALID_PARTITIONS`, `INTERNAL_TOPIC`.
    pub async fn alter_topic(&self, change: AlterTopic) -> Result<TopicDescription> {
        self.alter_topic_boxed(change).await
    }

    #[inline(never)]
    fn alter_topic_boxed(&self, change: AlterTopic) -> BoxFuture<'_, Result<TopicDescription>> {
        Box::pin(async move {
            let request = &change.request;
            let mut retried = false;
            let altered = self
                .cluster
                .call_admin_once(request, &mut retried)
                .await
                .map_err(|error| error.at_topic(&request.name));
            if altered.is_ok() {
                self.learn_partitioner(&change).await;
            }
            match altered {
                // The topic already has the requested number if the first attempt added the partitions but its answer
                // was lost.
                Err(error) if retried && error.code() == ErrorCode::InvalidPartitions && !request.validate_only => {
                    let described = self.describe_topic(&request.name).await?;
                    let done = i32::try_from(described.partitions.len()) == Ok(request.partitions)
                        && request.set.iter().all(|wanted| has_config(&described, wanted));
                    if done { Ok(described) } else { Err(error) }
                }
                altered => description(altered?.topic),
            }
        })
    }

    /// Deletes the records of a partition before `offset`, and returns the new log start.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`, `INTERNAL_TOPIC`, `TOPIC_PROTECTED`; `OFFSET_OUT_OF_RANGE` for an offset
    /// after the high watermark.
    pub async fn trim(&self, topic: &str, partition: i32, offset: i64) -> Result<i64> {
        if offset < 0 {
            let message =
                format!("cannot trim to offset {offset}, which is negative; use trim_to_end to delete all records");
            return Err(Error::new(ErrorCode::InvalidRequest, message).at(topic, partition));
        }
        self.trim_partition(topic, partition, offset, "").await
    }

    /// Deletes all readable records of a partition, and returns the new log start.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`, `INTERNAL_TOPIC`, `TOPIC_PROTECTED`.
    pub async fn trim_to_end(&self, topic: &str, partition: i32) -> Result<i64> {
        self.trim_partition(topic, partition, -1, "").await
    }

    /// Like [`Self::trim`], for the copier of `mirror`, which may trim the mirror's protected topics.
    #[doc(hidden)]
    pub async fn trim_as_copier(&self, mirror: &str, topic: &str, partition: i32, offset: i64) -> Result<i64> {
        self.trim_partition(topic, partition, offset.max(0), mirror).await
    }

    #[inline(never)]
    fn trim_partition<'a>(
        &'a self,
        topic: &'a str,
        partition: i32,
        offset: i64,
        mirror: &'a str,
    ) -> BoxFuture<'a, Result<i64>> {
        Box::pin(async move {
            let leader = self.leader(topic, partition).await?;
            let request =
                pb::TrimPartitionRequest { topic: topic.to_owned(), partition, offset, mirror: mirror.to_owned() };
            let response =
                self.cluster.call(leader.as_ref(), &request).await.map_err(|error| error.at(topic, partition))?;
            Ok(response.log_start)
        })
    }

    async fn leader(&self, topic: &str, partition: i32) -> Result<Option<ServerAddress>> {
        known_partition(&*self.cluster.topic(topic).await?, partition)?;
        let snapshot = self.cluster.snapshot();
        Ok(snapshot.leader(topic, partition).and_then(|leader| snapshot.address(leader)).cloned())
    }

    /// Returns the description of the cluster and its brokers.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription> {
        self.describe_cluster_boxed().await
    }

    #[inline(never)]
    fn describe_cluster_boxed(&self) -> BoxFuture<'_, Result<ClusterDescription>> {
        Box::pin(async move {
            let response = self.cluster.call_admin(&pb::DescribeClusterRequest {}).await?;
            Ok(ClusterDescription::from_pb(response))
        })
    }

    /// Looks up offsets in partitions. The results are in the order of the queries.
    ///
    /// Each leader answers from its own state. A deposed leader that does not know its successor yet may return old
    /// offsets. [`list_offsets_linearizable`](Self::list_offsets_linearizable) avoids that.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`: the first error fails the whole call.
    pub async fn list_offsets(&self, queries: &[(&str, i32, OffsetSpec)]) -> Result<Vec<OffsetInfo>> {
        list_offsets(&self.cluster, queries, false).await
    }

    /// Like [`list_offsets`](Self::list_offsets), but each leader first confirms its leadership with a majority. A
    /// returned end offset therefore covers every record acknowledged to any client before this call.
    ///
    /// # Errors
    /// As [`list_offsets`](Self::list_offsets); `TIMED_OUT` for a partition without a majority.
    pub async fn list_offsets_linearizable(&self, queries: &[(&str, i32, OffsetSpec)]) -> Result<Vec<OffsetInfo>> {
        list_offsets(&self.cluster, queries, true).await
    }

    /// Looks up the offset described by `at` in every partition of a topic. The results are in partition order.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`.
    pub async fn topic_offsets(&self, topic: &str, at: OffsetSpec) -> Result<Vec<OffsetInfo>> {
        let partitions = self.cluster.topic(topic).await?.partition_count();
        let queries: Vec<_> = (0..partitions).map(|partition| (topic, partition, at)).collect();
        list_offsets(&self.cluster, &queries, false).await
    }
}

impl ConfigValue {
    fn from_pb(config: pb::ConfigValue) -> Self {
        let source = match config.source() {
            pb::ConfigSource::Topic => ConfigSource::Topic,
            pb::ConfigSource::Cluster => ConfigSource::Cluster,
            pb::ConfigSource::Default | pb::ConfigSource::Unspecified => ConfigSource::Default,
        };
        Self { key: config.key, value: config.value, source, default_value: config.default_value, help: config.help }
    }
}

impl TopicSummary {
    fn from_pb(topic: pb::TopicSummary) -> Self {
        Self {
            topic_id: uuid(&topic.topic_id),
            name: topic.name,
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            internal: topic.internal,
            mirror: if_not_empty(topic.mirror),
            frozen: topic.frozen,
            key_index: topic.key_index,
        }
    }
}

/// Returns whether the topic's own configuration sets this key to this value.
fn has_config(topic: &TopicDescription, wanted: &pb::ConfigEntry) -> bool {
    let known = topic.configs.iter().find(|config| config.key == wanted.key);
    known.is_some_and(|config| config.source == ConfigSource::Topic && config.value == wanted.value)
}

fn description(topic: Option<pb::TopicDescription>) -> Result<TopicDescription> {
    let Some(topic) = topic else {
        return Err(Error::new(ErrorCode::Internal, "the broker answered without the topic; report this"));
    };
    let partitions = topic.partitions.into_iter().map(|partition| PartitionDescription {
        under_replicated: partition.leader_id >= 0 && partition.error.is_none() && partition.under_replicated(),
        partition: partition.partition,
        leader: (partition.leader_id >= 0).then_some(partition.leader_id),
        leader_epoch: partition.leader_epoch,
        replicas: partition.replicas,
        in_sync: partition.in_sync,
        leaving: partition.leaving,
        pinned: partition.pinned,
        log_start: partition.log_start,
        high_watermark: partition.high_watermark,
        end_offset: partition.end_offset,
        log_bytes: partition.log_bytes,
        records: partition.records,
        local_start: partition.local_start,
        archived_end: partition.archived_end,
        archived_bytes: partition.archived_bytes,
        lost: LostRange::from_pb(partition.partition, partition.lost, partition.log_start),
        error: partition.error.map(|detail| flowstone_protocol::Error::from_detail(&detail).message),
    });
    Ok(TopicDescription {
        topic_id: uuid(&topic.topic_id),
        configs: topic.configs.into_iter().map(ConfigValue::from_pb).collect(),
        partitions: partitions.collect(),
        origins: topic.origins.into_iter().map(TopicOrigin::from_pb).collect(),
        mirror: topic.mirror.map(MirrorOrigin::from_pb),
        frozen: topic.frozen,
        protected: topic.protected,
        deletion_disabled: topic.deletion_disabled,
        parcels_unused: Some(topic.parcels_unused).filter(|why| !why.is_empty()),
        name: topic.name,
        replication_factor: topic.replication_factor,
        internal: topic.internal,
    })
}
