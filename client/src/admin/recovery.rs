//! Forced recovery of partitions that have lost their majority or their only replica.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use flowstone_protocol::pb;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use serde::Serialize;

use super::{Admin, PartitionRecovery};
use crate::archive::Backup;
use crate::error::{Error, ErrorCode, Result};

/// Stands in a request for the surviving broker if there is none.
const NO_SURVIVOR: i32 = -1;
/// Stands in a request for the surviving broker if the controller chooses it.
const BEST_SURVIVOR: i32 = -2;
/// Stands in a request for the surviving broker if the partition starts empty.
const EMPTY_LOG: i32 = -3;
const METADATA_TOPIC: &str = "__cluster_metadata";
const GROUPS_TOPIC: &str = "__consumer_offsets";
/// Pause before a broker is asked again about work that is still under way.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// Maximum number of partitions that are planned or recovered at once.
const AT_ONCE: usize = 16;

/// State of a partition after a forced recovery from one replica. For a dry run, the state that would result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RecoveredPartition {
    /// Log end offset of the replica that the partition is recovered from. `None` if the offset is unknown, because the
    /// broker could not open that replica's log before the recovery.
    pub end_offset: Option<i64>,
    /// Leader epoch of the last record in the replica that the partition is recovered from. `None` if the epoch is
    /// unknown, because the broker could not open that replica's log before the recovery.
    pub last_epoch: Option<i32>,
    /// Human-readable summary of which data the recovery keeps and which may be lost.
    pub detail: String,
    /// The backup from which the partition continues, if it does. The other fields then describe the backup's records.
    pub backup: Option<Backup>,
    /// Id of the broker whose replica is kept; `None` if none is.
    pub broker: Option<i32>,
    /// Offsets below the end whose records cannot be read any more; at most 1000 ranges. Readers skip them.
    pub gaps: Vec<Range<i64>>,
    /// Number of batches that a damaged replica is known to have lost at its end; `None` if it is unknown.
    pub lost_batches: Option<u64>,
    /// Folder on the broker that keeps the damaged files, if there are any.
    pub set_aside: Option<String>,
}

/// The plan or the result for one of many partitions. Exactly one of `recovered` and `error` is set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RecoveryOutcome {
    /// Topic of the partition.
    pub topic: String,
    /// Number of the partition.
    pub partition: i32,
    /// What is kept and what is lost.
    pub recovered: Option<RecoveredPartition>,
    /// Why the partition cannot be recovered.
    pub error: Option<String>,
}

impl Admin {
    /// Restores a partition that has permanently lost its majority, using the replica on broker `from`. **Acknowledged
    /// records may be lost**: any record missing from that replica is gone. Of a damaged replica, all that can be read
    /// is kept. If the partition's newest backup is ahead of that replica, the backup is used instead.
    ///
    /// New records get offsets behind all that groups, queues and backups know of the partition.
    ///
    /// Returns once the partition takes writes. Reading a large damaged replica can take longer than the request timeout.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`; `INVALID_REQUEST` if the partition has a majority, or the broker `from`
    /// has no usable replica, or groups or the archive cannot be asked for their offsets; `QUARANTINED` if the recovery
    /// has begun, but the partition takes no writes.
    pub async fn recover_partition(&self, topic: &str, partition: i32, from: i32) -> Result<RecoveredPartition> {
        self.recover_partition_at(topic, partition, Some(from), None).await
    }

    /// Returns the state that [`recover_partition`](Self::recover_partition) would restore.
    ///
    /// # Errors
    /// As [`recover_partition`](Self::recover_partition).
    pub async fn plan_recovery(&self, topic: &str, partition: i32, from: i32) -> Result<RecoveredPartition> {
        self.plan_recovery_at(topic, partition, Some(from), None).await
    }

    /// Like [`recover_partition`](Self::recover_partition), or without `from` like
    /// [`recover_partition_from_backup`](Self::recover_partition_from_backup). New records get at least the offset
    /// `min_offset`. If that is given, the recovery goes on even if groups or the archive cannot be asked.
    ///
    /// # Errors
    /// As [`recover_partition`](Self::recover_partition).
    pub async fn recover_partition_at(
        &self,
        topic: &str,
        partition: i32,
        from: Option<i32>,
        min_offset: Option<i64>,
    ) -> Result<RecoveredPartition> {
        let request = pb::RecoverPartitionRequest { min_offset, ..request(topic, partition, survivor(from)?) };
        let planned = self.ask_until_done(request.clone()).await?;
        self.recover_once(request, planned).await
    }

    /// Returns the state that [`recover_partition_at`](Self::recover_partition_at) would restore.
    ///
    /// # Errors
    /// As [`recover_partition`](Self::recover_partition).
    pub async fn plan_recovery_at(
        &self,
        topic: &str,
        partition: i32,
        from: Option<i32>,
        min_offset: Option<i64>,
    ) -> Result<RecoveredPartition> {
        let request = pb::RecoverPartitionRequest { min_offset, ..request(topic, partition, survivor(from)?) };
        self.ask_until_done(request).await
    }

    /// Restores a partition that has permanently lost all its replicas, using its newest backup. **Records after that
    /// backup are lost.**
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`; `INVALID_REQUEST` if the partition has a majority, or no backup has it.
    pub async fn recover_partition_from_backup(&self, topic: &str, partition: i32) -> Result<RecoveredPartition> {
        self.recover_partition_at(topic, partition, None, None).await
    }

    /// Returns the state that [`recover_partition_from_backup`](Self::recover_partition_from_backup) would restore.
    ///
    /// # Errors
    /// As [`recover_partition_from_backup`](Self::recover_partition_from_backup).
    pub async fn plan_recovery_from_backup(&self, topic: &str, partition: i32) -> Result<RecoveredPartition> {
        self.plan_recovery_at(topic, partition, None, None).await
    }

    /// Lets a partition that has permanently lost all its replicas continue with an empty log. **All its records are
    /// lost**, also if their brokers are only down. Such a broker sets its replica aside when it returns.
    ///
    /// The log begins at the highest offset that the cluster still knows, and at least at `min_offset`. That is the
    /// result's `end_offset`.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`; `INVALID_REQUEST` if a running broker
    /// or a backup has records, or if groups or the archive cannot be asked and `min_offset` is `None`.
    pub async fn recover_partition_empty(
        &self,
        topic: &str,
        partition: i32,
        min_offset: Option<i64>,
    ) -> Result<RecoveredPartition> {
        let request = pb::RecoverPartitionRequest { min_offset, ..request(topic, partition, EMPTY_LOG) };
        let planned = self.ask_until_done(request.clone()).await?;
        self.recover_once(request, planned).await
    }

    /// Returns the state with which [`recover_partition_empty`](Self::recover_partition_empty) would continue.
    ///
    /// # Errors
    /// As [`recover_partition_empty`](Self::recover_partition_empty).
    pub async fn plan_empty_recovery(
        &self,
        topic: &str,
        partition: i32,
        min_offset: Option<i64>,
    ) -> Result<RecoveredPartition> {
        self.ask_until_done(pb::RecoverPartitionRequest { min_offset, ..request(topic, partition, EMPTY_LOG) }).await
    }

    /// Plans the recovery of each partition without a working leader, or whose leader has found damaged records: of
    /// `topic`, or else of all topics, the internal ones too.
    /// Each plan has the best replica on a running broker, or the newest backup if that has more. The list is
    /// sorted, and is the input of [`recover_partitions`](Self::recover_partitions).
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`; `NO_LEADER` if the metadata itself has no leader.
    pub async fn plan_recoveries(&self, topic: Option<&str>) -> Result<Vec<RecoveryOutcome>> {
        self.plan_recoveries_boxed(topic).await
    }

    /// Carries out the `plans` of [`plan_recoveries`](Self::plan_recoveries), and returns an outcome for each.
    /// **Acknowledged records may be lost.** A partition that fails does not stop the others. It is left alone if its
    /// plan has an error, or if its source or its end would now be another. The partitions of `__consumer_offsets` are
    /// recovered first, because the other recoveries ask them how far the groups have read.
    pub async fn recover_partitions(&self, plans: Vec<RecoveryOutcome>) -> Vec<RecoveryOutcome> {
        self.recover_partitions_boxed(plans).await
    }

    #[inline(never)]
    fn plan_recoveries_boxed<'a>(&'a self, only: Option<&'a str>) -> BoxFuture<'a, Result<Vec<RecoveryOutcome>>> {
        Box::pin(async move {
            if let Some(topic) = only {
                self.describe_topic(topic).await?;
            }
            let mut needy = self.needing_recovery().await?;
            if needy.iter().any(|(topic, _)| topic == METADATA_TOPIC) {
                let text = format!(
                    "the cluster has no controller; start the metadata's voters, or first run `flowstone partition \
                     recover {METADATA_TOPIC} 0 --from BROKER`"
                );
                return Err(Error::new(ErrorCode::NoLeader, text));
            }
            needy.retain(|(topic, _)| only.is_none_or(|only| only == topic));
            let plans = stream::iter(needy).map(|(topic, partition): (String, i32)| async move {
                let planned = self.ask_until_done(request(&topic, partition, BEST_SURVIVOR)).await;
                RecoveryOutcome::of(topic, partition, planned)
            });
            let mut plans: Vec<RecoveryOutcome> = plans.buffered(AT_ONCE).collect().await;
            // An election, or a recovery that had begun earlier, may have ended meanwhile.
            if plans.iter().any(|plan| plan.error.is_some())
                && let Ok(still) = self.needing_recovery().await
            {
                plans.retain(|plan| plan.error.is_none() || still.contains(&(plan.topic.clone(), plan.partition)));
            }
            Ok(plans)
        })
    }

    /// Returns the partitions that have no working leader, or whose leader has found damaged records.
    async fn needing_recovery(&self) -> Result<BTreeSet<(String, i32)>> {
        let listed = self.cluster.call_admin(&pb::ListPartitionsRequest { include_internal: true }).await?;
        let mut needy = BTreeSet::new();
        for topic in listed.topics {
            for partition in topic.partitions {
                let is_damaged = partition.unreadable_offset.is_some() && topic.name != METADATA_TOPIC;
                if is_damaged || has_no_leader(&partition) {
                    needy.insert((topic.name.clone(), partition.partition));
                }
            }
        }
        Ok(needy)
    }

    #[inline(never)]
    fn recover_partitions_boxed(&self, plans: Vec<RecoveryOutcome>) -> BoxFuture<'_, Vec<RecoveryOutcome>> {
        Box::pin(async move {
            let (groups, others): (Vec<_>, Vec<_>) =
                plans.into_iter().enumerate().partition(|(_, plan)| plan.topic == GROUPS_TOPIC);
            let mut outcomes = BTreeMap::new();
            for plans in [groups, others] {
                let (positions, plans): (Vec<usize>, Vec<_>) = plans.into_iter().unzip();
                outcomes.extend(positions.into_iter().zip(self.carry_out(plans).await));
            }
            outcomes.into_values().collect()
        })
    }

    fn carry_out(&self, plans: Vec<RecoveryOutcome>) -> BoxFuture<'_, Vec<RecoveryOutcome>> {
        let outcomes = stream::iter(plans).map(move |plan: RecoveryOutcome| async move {
            let Some(confirmed) = &plan.recovered else { return plan };
            let request = request(&plan.topic, plan.partition, BEST_SURVIVOR);
            let recovered = match self.ask_until_done(request.clone()).await {
                Ok(now) if (now.broker, now.end_offset) != (confirmed.broker, confirmed.end_offset) => {
                    let text = format!("the plan has changed, and nothing was done; now {}", now.detail);
                    Err(Error::new(ErrorCode::InvalidRequest, text))
                }
                Ok(now) => self.recover_once(request, now).await,
                Err(error) => Err(error),
            };
            RecoveryOutcome::of(plan.topic, plan.partition, recovered)
        });
        Box::pin(outcomes.buffered(AT_ONCE).collect())
    }

    /// Recovers a partition and waits until it takes writes. Recognizes an attempt that succeeded although its answer
    /// was lost. `planned` is the answer to the dry run `request`: the old replica's state is unknown afterwards.
    #[inline(never)]
    fn recover_once(
        &self,
        request: pb::RecoverPartitionRequest,
        planned: RecoveredPartition,
    ) -> BoxFuture<'_, Result<RecoveredPartition>> {
        Box::pin(async move {
            // If the metadata itself is lost, perhaps no broker can list earlier recoveries.
            let before = match self.cluster.is_reached() {
                true => Some(self.describe_cluster().await?.recoveries),
                false => None,
            };
            let (for_real, mut retried) =
                (pb::RecoverPartitionRequest { validate_only: false, ..request.clone() }, false);
            match self.ask_recovery(&for_real, &mut retried).await {
                Ok(answer) if !answer.is_pending => return Ok(RecoveredPartition::from_pb(answer)),
                Ok(_) => {}
                // The first attempt may have succeeded, and its answer was lost.
                Err(error) => {
                    let Some(before) = before.filter(|_| retried) else { return Err(error) };
                    let from = planned.broker.unwrap_or(request.from_broker_id);
                    let is_it = |known: &PartitionRecovery| {
                        (&known.topic, known.partition) == (&request.topic, request.partition)
                            && (known.survivor == from || known.backup.is_some() || from == EMPTY_LOG)
                    };
                    let now = self.describe_cluster().await?.recoveries;
                    if !now.iter().any(|known| is_it(known) && !before.contains(known)) {
                        return Err(error);
                    }
                }
            }
            let is_registry = request.topic == "__schemas";
            let done = self.ask_until_done(pb::RecoverPartitionRequest { only_wait: true, ..request }).await?;
            // The last answer tells which schemas were taken from a backup.
            if is_registry {
                return Ok(RecoveredPartition { detail: planned.detail.clone() + &done.detail, ..planned });
            }
            Ok(planned)
        })
    }

    /// Repeats a request that changes nothing until the broker's work is no longer pending.
    #[inline(never)]
    fn ask_until_done(&self, request: pb::RecoverPartitionRequest) -> BoxFuture<'_, Result<RecoveredPartition>> {
        Box::pin(async move {
            loop {
                let answer = self.ask_recovery(&request, &mut false).await?;
                if !answer.is_pending {
                    return Ok(RecoveredPartition::from_pb(answer));
                }
                tokio::time::sleep(ASK_EVERY).await;
            }
        })
    }

    async fn ask_recovery(
        &self,
        request: &pb::RecoverPartitionRequest,
        retried: &mut bool,
    ) -> Result<pb::RecoverPartitionResponse> {
        let answer = self.cluster.call_admin_once(request, retried).await;
        answer.map_err(|error| error.at(&request.topic, request.partition))
    }
}

/// Returns the request for a dry run.
fn request(topic: &str, partition: i32, from_broker_id: i32) -> pb::RecoverPartitionRequest {
    let topic = topic.to_owned();
    pb::RecoverPartitionRequest { topic, partition, from_broker_id, validate_only: true, ..Default::default() }
}

/// Returns the value of `from_broker_id` for the replica on broker `from`, or else for the newest backup.
fn survivor(from: Option<i32>) -> Result<i32> {
    match from {
        // With a negative id, the cluster would use a backup or choose a broker.
        Some(from @ ..0) => Err(Error::new(ErrorCode::InvalidRequest, format!("{from} is not the id of a broker"))),
        from => Ok(from.unwrap_or(NO_SURVIVOR)),
    }
}

/// Returns whether no leader serves the partition. One on a full disk does.
fn has_no_leader(partition: &pb::PartitionDescription) -> bool {
    let is_full = |error: &pb::ErrorDetail| error.code() == flowstone_protocol::ErrorCode::DiskFull;
    partition.leader_id < 0 || partition.error.as_ref().is_some_and(|error| !is_full(error))
}

impl RecoveredPartition {
    fn from_pb(answer: pb::RecoverPartitionResponse) -> Self {
        Self {
            end_offset: (answer.end_offset >= 0).then_some(answer.end_offset),
            last_epoch: (answer.last_epoch >= 0).then_some(answer.last_epoch),
            detail: answer.detail,
            backup: answer.backup.map(Backup::from_pb),
            broker: answer.broker_id,
            gaps: answer.gaps.iter().map(|gap| gap.first..gap.end).collect(),
            lost_batches: answer.lost_batches,
            set_aside: Some(answer.set_aside).filter(|path| !path.is_empty()),
        }
    }
}

impl RecoveryOutcome {
    fn of(topic: String, partition: i32, result: Result<RecoveredPartition>) -> Self {
        let error = result.as_ref().err().map(|error| error.message().to_owned());
        Self { topic, partition, recovered: result.ok(), error }
    }
}
