//! Operations on a cluster: health checks, draining and replacing brokers, moving partitions and leaders.

use flowstone_protocol::pb;
use futures::future::BoxFuture;
use serde::Serialize;

use super::fields::if_not_empty;
use super::health::{HealthNote, StopCheck};
use super::{Admin, PartitionDescription};
use crate::archive::ArchiveStatus;
use crate::error::{Error, ErrorCode, Result};

/// Health of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ClusterHealth {
    /// Whether all partitions have a leader, are fully replicated and accept records.
    pub healthy: bool,
    /// Reasons why the cluster is unhealthy, most serious first.
    pub causes: Vec<HealthCause>,
    /// Broker id of the controller; `None` if no controller is elected.
    pub controller: Option<i32>,
    /// All brokers, sorted by id.
    pub brokers: Vec<BrokerHealth>,
    /// Total number of partitions in the cluster.
    pub partitions_total: i32,
    /// Number of partitions with a missing or lagging replica.
    pub under_replicated: i32,
    /// Number of partitions without a leader, which accept no records.
    pub leaderless: i32,
    /// Number of partitions that are being moved, which alone is no problem; `None` if the cluster did not say.
    pub moving: Option<i32>,
    /// Time in milliseconds within which all replicas were scanned for damage and compared; `None` if that is unknown,
    /// as after the start of a broker.
    pub checked_age_ms: Option<i64>,
    /// Partitions with a problem, sorted by topic and partition; at most 1000.
    pub partitions: Vec<PartitionHealth>,
    /// State of the backups; `None` if the archive is not enabled. Its problems do not make the cluster unhealthy.
    pub archive: Option<ArchiveStatus>,
    /// Mirrors that have stopped partitions, or were not synced for 5 minutes. They do not make the cluster unhealthy.
    pub mirror_problems: Vec<HealthCause>,
    /// What an operator should know, such as a majority in one rack. Notes do not make the cluster unhealthy.
    pub notes: Vec<HealthNote>,
    /// Whether a broker can be stopped; set only by [`Admin::cluster_health_without`].
    pub without: Option<StopCheck>,
}

impl ClusterHealth {
    /// Returns whether every partition has a leader and all its replicas, and accepts records.
    pub fn is_healthy(&self) -> bool {
        self.healthy
    }
}

/// One reason why a cluster is not healthy. It may affect many partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HealthCause {
    /// Human-readable description of the problem.
    pub what: String,
    /// Human-readable advice on how to fix the problem.
    pub remedy: String,
    /// Id of the broker that causes the problem; `None` if no single broker is responsible.
    pub broker: Option<i32>,
    /// Number of partitions that this problem leaves under-replicated or leaderless.
    pub partitions: i32,
}

/// Whether the controller receives heartbeats from a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum BrokerState {
    /// The controller receives heartbeats from the broker.
    Alive,
    /// The controller has not received a heartbeat from the broker for some time.
    Dead,
}

/// Health of a broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BrokerHealth {
    /// Id of the broker.
    pub id: i32,
    /// Whether the controller receives heartbeats from the broker.
    pub state: BrokerState,
    /// Whether the broker has not answered this check, although it still counts as alive, as just after a crash.
    pub unreachable: bool,
    /// Whether the broker's replicas are being moved to other brokers.
    pub draining: bool,
    /// Whether the broker is much slower than its peers. A [note](ClusterHealth::notes) has the measured times.
    pub degraded: bool,
    /// End of the broker's maintenance, in milliseconds since 1970; `None` if it is in none.
    pub maintenance_until_ms: Option<i64>,
    /// `HOST:PORT` of the broker's client listener.
    pub address: String,
    /// `HOST:PORT` of the broker's peer listener.
    pub peer_address: String,
    /// Rack of the broker; empty if not set.
    pub rack: String,
    /// Version of the broker.
    pub version: String,
    /// Number of replicas on the broker.
    pub replicas: i32,
    /// Number of partitions that the broker leads.
    pub leaders: i32,
    /// Free space on the disk with the broker's data directory, in bytes.
    pub disk_free_bytes: u64,
    /// Used and free bytes of the disk with the broker's data directory, without those that it reserves for others.
    pub disk_total_bytes: u64,
    /// URL of the broker's HTTP port. `None` if it has none, or has not answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http_url: Option<String>,
    /// Milliseconds since the broker's last heartbeat; `None` if the controller never received one.
    pub silent_ms: Option<i64>,
    /// Human-readable description of any further problems on the broker; empty if there are none.
    pub detail: String,
}

/// What is wrong with a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PartitionProblem {
    /// A replica of the partition is missing or behind.
    UnderReplicated,
    /// The partition has no leader.
    Leaderless,
}

/// A partition with a problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PartitionHealth {
    /// Topic of the partition.
    pub topic: String,
    /// Number of the partition.
    pub partition: i32,
    /// Kind of the partition's problem.
    pub problem: PartitionProblem,
    /// Id of the broker that leads the partition; `None` if there is no leader.
    pub leader: Option<i32>,
    /// Ids of the brokers that should have a replica.
    pub replicas: Vec<i32>,
    /// Ids of the brokers whose replica has every committed record.
    pub in_sync: Vec<i32>,
    /// Human-readable description of which replica is missing or lagging, including the cause if known.
    pub detail: String,
}

/// A change of a partition's replicas that is planned or in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PlannedMove {
    /// Topic of the partition.
    pub topic: String,
    /// Number of the partition.
    pub partition: i32,
    /// Ids of the brokers that have the replicas now, the preferred leader first.
    pub from: Vec<i32>,
    /// Ids of the brokers that will have the replicas, the preferred leader first.
    pub to: Vec<i32>,
    /// Number of bytes that all new replicas together copy at most.
    pub bytes: u64,
    /// For people: why the partition moves. Only a rebalance gives reasons.
    pub reason: Option<String>,
}

/// Progress of an ongoing partition reassignment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MoveDescription {
    /// Topic of the partition.
    pub topic: String,
    /// Number of the partition.
    pub partition: i32,
    /// Ids of the brokers that gain a replica through this partition reassignment.
    pub adding: Vec<i32>,
    /// Ids of the brokers that lose their replica.
    pub removing: Vec<i32>,
    /// Number of bytes that the slowest new replica has received.
    pub bytes_done: u64,
    /// Size of the leader's log of the partition that is being moved, in bytes.
    pub bytes_total: u64,
    /// Human-readable state of the partition move.
    pub state: String,
    /// The [rule](super::AutopilotStep::rule) by which the autopilot moves the partition; `None` if somebody else does.
    pub autopilot_rule: Option<String>,
    /// How far the move is, and so whether it can be cancelled.
    pub phase: MovePhase,
    /// Bytes that the slowest new replica has lately received per second; `None` if that is not known.
    pub bytes_per_second: Option<u64>,
    /// Milliseconds that the copy still takes at this rate, without what is written meanwhile. `None` if that is not
    /// known, or if the move is stalled.
    pub left_ms: Option<i64>,
    /// Whether the move waits for a leader, a broker or disk space, or a new replica has received nothing for a while.
    pub stalled: bool,
    /// What has begun the move: `autopilot`, `move`, `kafka_reassignment`, `drain`, `replace`, `rebalance`,
    /// `replication_factor`, `lost_replica`, or `cancel` for the way back. Later releases may add others.
    /// `None` if it is unknown.
    pub order: Option<String>,
    /// The principal that has given the order; `None` if it is unknown, or the cluster has acted by itself.
    pub user: Option<String>,
}

/// How far a move is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MovePhase {
    /// The move can be cancelled.
    Copying,
    /// The move only adds replicas. It cannot be cancelled; another move takes them away again.
    Adding,
    /// The move only goes forward: its new replicas have caught up, or replace lost ones.
    PastReturn,
    /// The move was cancelled, and the replicas that it had added are being removed.
    Cancelled,
    /// The broker runs an older or a newer release.
    Unknown,
}

/// The replica moves and leader transfers that balance the load across brokers, either started or just planned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RebalancePlan {
    /// Partition reassignments in this rebalance plan, which move replicas to other brokers.
    pub moves: Vec<PlannedMove>,
    /// Number of partitions that get a different leader in this rebalance plan.
    pub leader_transfers: i32,
}

/// What a request to move a partition does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Move {
    Pins,
    KeepsPin,
    DryRun,
}

impl Admin {
    /// Returns the health of the cluster, with its problems.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn cluster_health(&self) -> Result<ClusterHealth> {
        self.cluster_health_boxed(None).await
    }

    /// Returns the health of the cluster. Its field `without` says whether `broker` can be stopped now without stopping
    /// writes.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for an unknown broker.
    pub async fn cluster_health_without(&self, broker: i32) -> Result<ClusterHealth> {
        self.cluster.reached().await?;
        self.cluster_health_boxed(Some(broker)).await
    }

    #[inline(never)]
    fn cluster_health_boxed(&self, without: Option<i32>) -> BoxFuture<'_, Result<ClusterHealth>> {
        Box::pin(async move {
            let health = self.cluster.call_admin(&pb::ClusterHealthRequest { without_broker_id: without }).await?;
            let mut brokers: Vec<BrokerHealth> =
                health.brokers.into_iter().map(|broker| BrokerHealth::from_pb(broker, &health.notes)).collect();
            brokers.sort_by_key(|broker| broker.id);
            let causes: Vec<HealthCause> = health.causes.into_iter().map(HealthCause::from_pb).collect();
            Ok(ClusterHealth {
                healthy: causes.is_empty() && health.under_replicated == 0 && health.leaderless == 0,
                causes,
                controller: broker_id(health.controller_id),
                brokers,
                partitions_total: health.partitions_total,
                under_replicated: health.under_replicated,
                leaderless: health.leaderless,
                moving: health.moving,
                checked_age_ms: health.checked_age_ms,
                partitions: health.partitions.into_iter().map(PartitionHealth::from_pb).collect(),
                notes: health.notes.into_iter().map(HealthNote::from_pb).collect(),
                without: health.without.map(StopCheck::from_pb),
                archive: health.archive.map(ArchiveStatus::from_pb),
                mirror_problems: health.mirror_problems.into_iter().map(HealthCause::from_pb).collect(),
            })
        })
    }

    /// Starts to move all replicas away from a broker, and assigns no new replicas to it. The broker serves its
    /// remaining replicas meanwhile. [`list_moves`](Self::list_moves) shows the progress.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for an unknown broker, or if no other broker can take its replicas.
    pub async fn drain_broker(&self, broker: i32) -> Result<Vec<PlannedMove>> {
        self.drain(pb::DrainBrokerRequest { broker_id: broker, ..Default::default() }).await
    }

    /// Returns the moves that [`drain_broker`](Self::drain_broker) would start.
    ///
    /// # Errors
    /// As [`drain_broker`](Self::drain_broker).
    pub async fn plan_drain(&self, broker: i32) -> Result<Vec<PlannedMove>> {
        self.drain(pb::DrainBrokerRequest { broker_id: broker, validate_only: true, ..Default::default() }).await
    }

    /// Stops draining a broker, so that it can be assigned replicas again. Replicas that have already moved away do not
    /// return.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for an unknown broker.
    pub async fn undo_drain(&self, broker: i32) -> Result<()> {
        self.drain(pb::DrainBrokerRequest { broker_id: broker, undo: true, ..Default::default() }).await.map(drop)
    }

    #[inline(never)]
    fn drain(&self, request: pb::DrainBrokerRequest) -> BoxFuture<'_, Result<Vec<PlannedMove>>> {
        Box::pin(async move {
            let answer = self.cluster.call_admin_moving(request.validate_only, &request);
            Ok(planned(answer.await?.moves))
        })
    }

    /// Permanently removes a broker from the cluster. The broker must hold no replicas. Once removed, it can never
    /// rejoin with its old data directory.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the broker is unknown, still has replicas, or is alive and not drained.
    pub async fn decommission_broker(&self, broker: i32) -> Result<()> {
        let mut retried = false;
        match self.decommission(broker, false, &mut retried).await {
            // The first attempt removed the broker, but its answer was lost.
            Err(error) if retried && !error.is_retriable() => {
                let there = self.describe_cluster().await?.brokers.iter().any(|known| known.id == broker);
                if there { Err(error) } else { Ok(()) }
            }
            done => done,
        }
    }

    /// Checks whether [`decommission_broker`](Self::decommission_broker) would remove the broker.
    ///
    /// # Errors
    /// As [`decommission_broker`](Self::decommission_broker).
    pub async fn plan_decommission(&self, broker: i32) -> Result<()> {
        self.decommission(broker, true, &mut false).await
    }

    #[inline(never)]
    fn decommission<'a>(
        &'a self,
        broker: i32,
        validate_only: bool,
        retried: &'a mut bool,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let request = pb::DecommissionBrokerRequest { broker_id: broker, validate_only };
            let done = self.cluster.call_admin_once(&request, retried);
            done.await.map(drop)
        })
    }

    /// Reassigns all replicas of the dead broker `old` to the broker `new`.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if a broker is unknown, the old broker is alive, or the new one is not.
    pub async fn replace_broker(&self, old: i32, new: i32) -> Result<Vec<PlannedMove>> {
        self.replace(pb::ReplaceBrokerRequest { old_broker_id: old, new_broker_id: new, validate_only: false }).await
    }

    /// Returns the moves that [`replace_broker`](Self::replace_broker) would start.
    ///
    /// # Errors
    /// As [`replace_broker`](Self::replace_broker).
    pub async fn plan_replace(&self, old: i32, new: i32) -> Result<Vec<PlannedMove>> {
        self.replace(pb::ReplaceBrokerRequest { old_broker_id: old, new_broker_id: new, validate_only: true }).await
    }

    #[inline(never)]
    fn replace(&self, request: pb::ReplaceBrokerRequest) -> BoxFuture<'_, Result<Vec<PlannedMove>>> {
        Box::pin(async move {
            let answer = self.cluster.call_admin_moving(request.validate_only, &request);
            Ok(planned(answer.await?.moves))
        })
    }

    /// Starts to move a partition to these brokers, the preferred leader first. The length of `brokers` becomes the
    /// partition's number of replicas. This pins the partition: see [`unpin`](Self::unpin).
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`; `INVALID_REQUEST` if a broker is unknown or dead, or another move of the
    /// partition is in progress.
    pub async fn move_partition(&self, topic: &str, partition: i32, brokers: &[i32]) -> Result<PlannedMove> {
        self.begin_move(topic, partition, brokers, Move::Pins).await
    }

    /// Like [`move_partition`](Self::move_partition), but the partition stays pinned only if it was before. For tools
    /// that choose the brokers themselves.
    ///
    /// # Errors
    /// As [`move_partition`](Self::move_partition).
    pub async fn shift_partition(&self, topic: &str, partition: i32, brokers: &[i32]) -> Result<PlannedMove> {
        self.begin_move(topic, partition, brokers, Move::KeepsPin).await
    }

    async fn begin_move(&self, topic: &str, partition: i32, brokers: &[i32], kind: Move) -> Result<PlannedMove> {
        let mut retried = false;
        match self.move_to(topic, partition, brokers, kind, &mut retried).await {
            // The first attempt started the move, but its answer was lost.
            Err(error) if retried && !error.is_retriable() => {
                let begun = self.describe_partition(topic, partition).await?.filter(|known| known.replicas == brokers);
                let Some(begun) = begun else { return Err(error) };
                let to = begun.replicas;
                Ok(PlannedMove {
                    topic: topic.to_owned(),
                    partition,
                    from: begun.leaving,
                    to,
                    bytes: begun.log_bytes,
                    reason: None,
                })
            }
            answer => answer,
        }
    }

    /// Returns the move that [`move_partition`](Self::move_partition) would start.
    ///
    /// # Errors
    /// As [`move_partition`](Self::move_partition).
    pub async fn plan_move(&self, topic: &str, partition: i32, brokers: &[i32]) -> Result<PlannedMove> {
        self.move_to(topic, partition, brokers, Move::DryRun, &mut false).await
    }

    #[inline(never)]
    fn move_to<'a>(
        &'a self,
        topic: &'a str,
        partition: i32,
        brokers: &'a [i32],
        kind: Move,
        retried: &'a mut bool,
    ) -> BoxFuture<'a, Result<PlannedMove>> {
        Box::pin(async move {
            let (name, brokers) = (topic.to_owned(), brokers.to_vec());
            let (validate_only, keep_pin) = (kind == Move::DryRun, kind == Move::KeepsPin);
            let request = pb::MovePartitionRequest { topic: name, partition, brokers, validate_only, keep_pin };
            let answer = self.cluster.call_admin_once(&request, retried);
            told(answer.await.map_err(|error| error.at(topic, partition))?.r#move)
        })
    }

    /// Cancels the move of a partition and restores its old replicas. This is possible until the removal of the old
    /// replicas starts. Returns the reverse move, from the cancelled target back to the old brokers.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`; `INVALID_REQUEST` if no move is in progress, or the old replicas are being
    /// removed.
    pub async fn cancel_move(&self, topic: &str, partition: i32) -> Result<PlannedMove> {
        self.cancel_move_boxed(topic, partition).await
    }

    #[inline(never)]
    fn cancel_move_boxed<'a>(&'a self, topic: &'a str, partition: i32) -> BoxFuture<'a, Result<PlannedMove>> {
        Box::pin(async move {
            // Read the target of the move first: it is no longer known after the cancellation.
            let before = self.describe_partition(topic, partition).await?;
            let request = pb::CancelMoveRequest { topic: topic.to_owned(), partition };
            let mut retried = false;
            let cancelled = self.cluster.call_admin_once(&request, &mut retried);
            match cancelled.await.map_err(|error| error.at(topic, partition)) {
                // The first attempt cancelled the move, but its answer was lost. The partition has other replicas by
                // now.
                Err(error) if retried && !error.is_retriable() => {
                    let now = self.describe_partition(topic, partition).await?;
                    match (before.map(|known| known.replicas), now.map(|known| known.replicas)) {
                        (Some(from), Some(to)) if from != to => {
                            Ok(PlannedMove { topic: topic.to_owned(), partition, from, to, bytes: 0, reason: None })
                        }
                        _ => Err(error),
                    }
                }
                answer => told(answer?.r#move),
            }
        })
    }

    async fn describe_partition(&self, topic: &str, partition: i32) -> Result<Option<PartitionDescription>> {
        let described = self.describe_topic(topic).await?;
        Ok(described.partitions.into_iter().find(|known| known.partition == partition))
    }

    /// Returns the partitions whose replicas are being changed, with their progress.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn list_moves(&self) -> Result<Vec<MoveDescription>> {
        self.list_moves_boxed().await
    }

    #[inline(never)]
    fn list_moves_boxed(&self) -> BoxFuture<'_, Result<Vec<MoveDescription>>> {
        Box::pin(async move {
            let answer = self.cluster.call_admin(&pb::ListMovesRequest {}).await?;
            Ok(answer.moves.into_iter().map(MoveDescription::from_pb).collect())
        })
    }

    /// Moves the leadership of a partition to the broker `to`. If `to` is `None`, the active follower with the longest
    /// log takes over. Returns the new leader's broker id, or `None` if the broker that answered does not know it yet.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`; `INVALID_REQUEST` if the broker `to` has no replica; `TIMED_OUT` if its
    /// replica does not catch up.
    pub async fn transfer_leader(&self, topic: &str, partition: i32, to: Option<i32>) -> Result<Option<i32>> {
        self.transfer_leader_boxed(topic, partition, to).await
    }

    #[inline(never)]
    fn transfer_leader_boxed<'a>(
        &'a self,
        topic: &'a str,
        partition: i32,
        to: Option<i32>,
    ) -> BoxFuture<'a, Result<Option<i32>>> {
        Box::pin(async move {
            let to_broker_id = to.unwrap_or(-1);
            let request = pb::TransferLeaderRequest { topic: topic.to_owned(), partition, to_broker_id };
            let answer = self.cluster.call_admin_moving(false, &request);
            Ok(broker_id(answer.await.map_err(|error| error.at(topic, partition))?.leader_id))
        })
    }

    /// Distributes replicas and leaders evenly over the brokers. With `leaders_only`, only leaders change and no data
    /// is moved.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`. Moves may have begun then: see
    /// [`list_moves`](Self::list_moves).
    pub async fn rebalance(&self, leaders_only: bool) -> Result<RebalancePlan> {
        self.rebalance_as(pb::RebalanceRequest { validate_only: false, leaders_only }).await
    }

    /// Returns the changes that [`rebalance`](Self::rebalance) would start.
    ///
    /// # Errors
    /// As [`rebalance`](Self::rebalance).
    pub async fn plan_rebalance(&self, leaders_only: bool) -> Result<RebalancePlan> {
        self.rebalance_as(pb::RebalanceRequest { validate_only: true, leaders_only }).await
    }

    #[inline(never)]
    fn rebalance_as(&self, request: pb::RebalanceRequest) -> BoxFuture<'_, Result<RebalancePlan>> {
        Box::pin(async move {
            let answer = self.cluster.call_admin_moving(request.validate_only, &request).await?;
            Ok(RebalancePlan { moves: planned(answer.moves), leader_transfers: answer.leader_transfers })
        })
    }
}

fn broker_id(id: i32) -> Option<i32> {
    (id >= 0).then_some(id)
}

/// Extracts the partition move from a broker's response. Fails if the broker left it out.
fn told(planned: Option<pb::PlannedMove>) -> Result<PlannedMove> {
    let planned = planned.map(PlannedMove::from_pb);
    planned.ok_or_else(|| Error::new(ErrorCode::Internal, "the broker answered without the move; report this"))
}

fn planned(moves: Vec<pb::PlannedMove>) -> Vec<PlannedMove> {
    moves.into_iter().map(PlannedMove::from_pb).collect()
}

impl BrokerHealth {
    fn from_pb(broker: pb::BrokerHealth, notes: &[pb::HealthNote]) -> Self {
        Self {
            state: match broker.state() {
                pb::BrokerState::Alive => BrokerState::Alive,
                pb::BrokerState::Dead | pb::BrokerState::Unspecified => BrokerState::Dead,
            },
            id: broker.broker_id,
            unreachable: broker.unreachable,
            draining: broker.draining,
            degraded: notes.iter().any(|note| note.kind == "degraded" && note.broker_id == broker.broker_id),
            maintenance_until_ms: broker.maintenance_until_ms,
            address: broker.address,
            peer_address: broker.peer_address,
            rack: broker.rack,
            version: broker.version,
            replicas: broker.replicas,
            leaders: broker.leaders,
            disk_free_bytes: broker.disk_free_bytes,
            disk_total_bytes: broker.disk_total_bytes,
            http_url: (!broker.http_url.is_empty()).then_some(broker.http_url),
            silent_ms: (broker.silent_ms >= 0).then_some(broker.silent_ms),
            detail: broker.detail,
        }
    }
}

impl HealthCause {
    fn from_pb(cause: pb::HealthCause) -> Self {
        let pb::HealthCause { what, remedy, broker_id: about, partitions } = cause;
        Self { what, remedy, broker: broker_id(about), partitions }
    }
}

impl PartitionHealth {
    fn from_pb(partition: pb::PartitionHealth) -> Self {
        Self {
            problem: match partition.problem() {
                pb::PartitionProblem::Leaderless => PartitionProblem::Leaderless,
                pb::PartitionProblem::UnderReplicated | pb::PartitionProblem::Unspecified => {
                    PartitionProblem::UnderReplicated
                }
            },
            topic: partition.topic,
            partition: partition.partition,
            leader: broker_id(partition.leader_id),
            replicas: partition.replicas,
            in_sync: partition.in_sync,
            detail: partition.detail,
        }
    }
}

impl PlannedMove {
    fn from_pb(planned: pb::PlannedMove) -> Self {
        let pb::PlannedMove { topic, partition, from, to, bytes, reason } = planned;
        Self { topic, partition, from, to, bytes, reason: if_not_empty(reason) }
    }
}

impl MoveDescription {
    pub(super) fn from_pb(described: pb::MoveDescription) -> Self {
        let phase = match described.phase.as_str() {
            "copying" => MovePhase::Copying,
            "past_return" => MovePhase::PastReturn,
            "cancelled" => MovePhase::Cancelled,
            _ if described.removing.is_empty() => MovePhase::Adding,
            _ => MovePhase::Unknown,
        };
        let autopilot_rule = if_not_empty(described.autopilot_rule);
        Self {
            topic: described.topic,
            partition: described.partition,
            adding: described.adding,
            removing: described.removing,
            bytes_done: described.bytes_done,
            bytes_total: described.bytes_total,
            state: described.state,
            phase,
            bytes_per_second: described.bytes_per_second,
            left_ms: described.left_ms,
            stalled: described.stalled,
            order: if_not_empty(described.order).or_else(|| autopilot_rule.as_ref().map(|_| "autopilot".to_owned())),
            user: if_not_empty(described.user),
            autopilot_rule,
        }
    }
}
