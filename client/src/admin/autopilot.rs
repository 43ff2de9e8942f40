//! Shows and pauses the autopilot, takes brokers into maintenance, and unpins partitions.

use std::time::Duration;

use flowstone_protocol::pb;
use serde::Serialize;

use super::Admin;
use super::fields::if_not_empty;
use crate::error::{Error, ErrorCode, Result};

/// Whether the autopilot acts. The cluster's setting `autopilot.mode` chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AutopilotMode {
    /// It moves replicas and leaders.
    On,
    /// It shows what it would move.
    Advise,
    /// It neither moves nor advises.
    Off,
    /// A mode that this client does not know.
    Unknown,
}

/// What the autopilot sees, does, and cannot do.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Autopilot {
    /// The mode in effect.
    pub mode: AutopilotMode,
    /// Whether the autopilot is paused. It then only advises.
    pub paused: bool,
    /// Id of the broker that runs the autopilot.
    pub controller: i32,
    /// When the autopilot last planned, in milliseconds since 1970. `None` if it has not planned on this controller;
    /// the advice, the obstacles and the brakes are then unknown.
    pub planned_at_ms: Option<i64>,
    /// The setting `autopilot.window`, in milliseconds.
    pub window_ms: i64,
    /// The setting `autopilot.dead_after`, in milliseconds.
    pub dead_after_ms: i64,
    /// The setting `autopilot.disk_max`.
    pub disk_max_percent: u32,
    /// Load of all brokers that are alive and not draining, as a share of their cores. `None` if one is not known.
    pub mean_load: Option<f64>,
    /// Used share of the disks of these brokers. `None` if one is not known.
    pub mean_disk: Option<f64>,
    /// All brokers, sorted by id.
    pub brokers: Vec<AutopilotBroker>,
    /// The autopilot's moves that are under way; at most 1000. [`Admin::list_moves`] has their progress.
    pub moves: Vec<AutopilotStep>,
    /// Number of the autopilot's moves that are under way.
    pub moves_total: u32,
    /// What the autopilot would do if it were on and not paused; at most 1000 steps.
    pub advice: Vec<AutopilotStep>,
    /// Number of steps that it advises.
    pub advice_total: u32,
    /// What the autopilot should do and cannot.
    pub obstacles: Vec<AutopilotObstacle>,
    /// For people: why the autopilot holds back at the moment.
    pub brakes: Vec<String>,
    /// The last 200 actions, the latest first.
    pub actions: Vec<AutopilotAction>,
    /// Number of partitions that the autopilot moves only off a dead broker or a faulty disk.
    pub pinned_partitions: u32,
}

/// A broker, as the autopilot sees it. A figure is `None` while the controller does not know it.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct AutopilotBroker {
    /// Id of the broker.
    pub id: i32,
    /// Rack of the broker; empty if not set.
    pub rack: String,
    /// Whether the controller receives the broker's heartbeats.
    pub alive: bool,
    /// Whether the broker is being drained.
    pub draining: bool,
    /// Whether the broker is much slower than its peers.
    pub degraded: bool,
    /// End of the broker's maintenance, in milliseconds since 1970; `None` if it is in none.
    pub maintenance_until_ms: Option<i64>,
    /// Number of replicas on the broker.
    pub replicas: u32,
    /// Number of partitions that the broker leads.
    pub leaders: u32,
    /// Estimated processor time of its replicas, averaged over the window, as a share of its cores: 1 is all of them.
    pub load: Option<f64>,
    /// Number of cores that the broker may use.
    pub cores: Option<f64>,
    /// Size of its replicas on its disk, in bytes.
    pub stored_bytes: Option<u64>,
    /// Used space of the file system with its data directory, including the files of other programs, in bytes.
    pub disk_used_bytes: Option<u64>,
    /// Size of that file system, in bytes.
    pub disk_total_bytes: Option<u64>,
    /// Whether the broker has reported that it refuses writes for lack of disk space.
    pub disk_full: bool,
}

/// One change of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct AutopilotStep {
    /// `move` (replicas), `lead` (a leadership; nothing is copied) or `cancel` (a move). Later releases may add more.
    pub kind: String,
    /// `heal`, `disks`, `racks`, `leaders` or `replicas`. Later releases may add more.
    pub rule: String,
    /// Topic of the partition.
    pub topic: String,
    /// Number of the partition.
    pub partition: i32,
    /// Ids of the brokers with a replica before the step, the preferred leader first.
    pub from: Vec<i32>,
    /// Ids of the brokers with a replica after the step, the preferred leader first.
    pub to: Vec<i32>,
    /// Number of bytes to copy; `None` if the partition's size is unknown.
    pub bytes: Option<u64>,
    /// For people: why the step is taken.
    pub reason: String,
}

/// A step that the autopilot has begun, or has tried to begin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct AutopilotAction {
    /// When it was tried, in milliseconds since 1970.
    pub at_ms: i64,
    /// The step.
    pub step: AutopilotStep,
    /// Why the step could not be begun; `None` if it was.
    pub error: Option<String>,
    /// `under_way`, `done`, `cancelled` (a move that has ended without its new replicas) or `refused` (see `error`).
    /// Later releases may add more.
    pub outcome: String,
}

/// Something that the autopilot should do and cannot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct AutopilotObstacle {
    /// The rule that cannot be kept, as in [`AutopilotStep::rule`].
    pub rule: String,
    /// For people: what is in the way.
    pub what: String,
    /// For people: what to do; `None` if `what` includes it.
    pub remedy: Option<String>,
    /// Id of the broker that it is about, if it is about one.
    pub broker: Option<i32>,
}

impl AutopilotBroker {
    /// Returns the used share of the broker's disk, from 0 to 1; `None` if it is not known.
    pub fn disk_share(&self) -> Option<f64> {
        Some(self.disk_used_bytes? as f64 / self.disk_total_bytes.filter(|total| *total > 0)? as f64)
    }
}

impl Admin {
    /// Returns the state of the autopilot.
    ///
    /// # Errors
    /// `NO_LEADER` while the cluster has no controller.
    pub async fn describe_autopilot(&self) -> Result<Autopilot> {
        Ok(Autopilot::from_pb(self.cluster.call_admin(&pb::DescribeAutopilotRequest {}).await?))
    }

    /// Keeps the autopilot from beginning anything, also for a dead broker. Moves that are under way continue.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `PERMISSION_DENIED`.
    pub async fn pause_autopilot(&self) -> Result<()> {
        self.cluster.call_admin(&pb::PauseAutopilotRequest { paused: true }).await.map(drop)
    }

    /// Ends a pause. It does not change the mode.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `PERMISSION_DENIED`.
    pub async fn resume_autopilot(&self) -> Result<()> {
        self.cluster.call_admin(&pb::PauseAutopilotRequest { paused: false }).await.map(drop)
    }

    /// Takes a broker into maintenance for `duration` from now on, and returns the end in milliseconds since 1970. The
    /// broker begins to hand over its leaderships. The autopilot begins no move from or to it, even while it is dead.
    /// Changes nothing with `validate_only`.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for an unknown broker, or a duration outside of 1 s to 30 days.
    pub async fn maintain_broker(&self, broker: i32, duration: Duration, validate_only: bool) -> Result<i64> {
        let duration_ms = i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        let request = pb::MaintainBrokerRequest { broker_id: broker, duration_ms, end: false, validate_only };
        let until_ms = self.cluster.call_admin(&request).await?.until_ms;
        until_ms.ok_or_else(|| Error::new(ErrorCode::Internal, "the broker answered without the end; report this"))
    }

    /// Ends the maintenance of a broker, if it is in one. Changes nothing with `validate_only`.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for an unknown broker.
    pub async fn end_maintenance(&self, broker: i32, validate_only: bool) -> Result<()> {
        let request = pb::MaintainBrokerRequest { broker_id: broker, duration_ms: 0, end: true, validate_only };
        self.cluster.call_admin(&request).await.map(drop)
    }

    /// Lets the autopilot move a partition again that [`move_partition`](Self::move_partition) has pinned; every
    /// partition of the topic if `partition` is `None`. Returns the partitions that were pinned. Changes nothing with
    /// `validate_only`.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`.
    pub async fn unpin(&self, topic: &str, partition: Option<i32>, validate_only: bool) -> Result<Vec<i32>> {
        let request = pb::UnpinPartitionsRequest { topic: topic.to_owned(), partition, validate_only };
        Ok(self.cluster.call_admin(&request).await?.partitions)
    }
}

impl Autopilot {
    fn from_pb(answer: pb::DescribeAutopilotResponse) -> Self {
        let brokers: Vec<_> = answer.brokers.into_iter().map(AutopilotBroker::from_pb).collect();
        let obstacle = |it: pb::AutopilotObstacle| AutopilotObstacle {
            rule: it.rule,
            what: it.what,
            remedy: if_not_empty(it.remedy),
            broker: it.broker_id,
        };
        let action = |it: pb::AutopilotAction| AutopilotAction {
            at_ms: it.at_ms,
            step: it.step.map(AutopilotStep::from_pb).unwrap_or_default(),
            error: if_not_empty(it.error),
            outcome: it.outcome,
        };
        Self {
            mode: match answer.mode.as_str() {
                "on" => AutopilotMode::On,
                "advise" => AutopilotMode::Advise,
                "off" => AutopilotMode::Off,
                _ => AutopilotMode::Unknown,
            },
            paused: answer.paused,
            controller: answer.controller_id,
            planned_at_ms: answer.planned_at_ms,
            window_ms: answer.window_ms,
            dead_after_ms: answer.dead_after_ms,
            disk_max_percent: answer.disk_max_percent,
            mean_load: mean(&brokers, |it| Some((it.load?, it.cores?))),
            mean_disk: mean(&brokers, |it| Some((it.disk_share()?, it.disk_total_bytes? as f64))),
            brokers,
            moves: answer.moves.into_iter().map(AutopilotStep::from_pb).collect(),
            moves_total: answer.moves_total,
            advice: answer.advice.into_iter().map(AutopilotStep::from_pb).collect(),
            advice_total: answer.advice_total,
            obstacles: answer.obstacles.into_iter().map(obstacle).collect(),
            brakes: answer.brakes,
            actions: answer.actions.into_iter().map(action).collect(),
            pinned_partitions: answer.pinned_partitions,
        }
    }
}

/// Returns the weighted mean over the brokers that take replicas. `figure` returns a broker's share and its weight.
fn mean(brokers: &[AutopilotBroker], figure: fn(&AutopilotBroker) -> Option<(f64, f64)>) -> Option<f64> {
    let (mut sum, mut weights) = (0.0, 0.0);
    for broker in brokers.iter().filter(|broker| broker.alive && !broker.draining) {
        let (share, weight) = figure(broker)?;
        sum += share * weight;
        weights += weight;
    }
    (weights > 0.0).then(|| sum / weights)
}

impl AutopilotBroker {
    fn from_pb(broker: pb::AutopilotBroker) -> Self {
        Self {
            id: broker.broker_id,
            rack: broker.rack,
            alive: broker.alive,
            draining: broker.draining,
            degraded: broker.degraded,
            maintenance_until_ms: broker.maintenance_until_ms,
            replicas: broker.replicas,
            leaders: broker.leaders,
            load: broker.load,
            cores: broker.cores,
            stored_bytes: broker.stored_bytes,
            disk_used_bytes: broker.disk_used_bytes,
            disk_total_bytes: broker.disk_total_bytes,
            disk_full: broker.disk_full,
        }
    }
}

impl AutopilotStep {
    fn from_pb(step: pb::AutopilotStep) -> Self {
        let pb::AutopilotStep { kind, rule, topic, partition, from, to, bytes, reason } = step;
        Self { kind, rule, topic, partition, from, to, bytes, reason }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mean_is_weighted_and_unknown_while_a_live_broker_is() {
        let broker = |alive, load, cores| pb::AutopilotBroker { alive, load, cores: Some(cores), ..Default::default() };
        let mean_load =
            |brokers| Autopilot::from_pb(pb::DescribeAutopilotResponse { brokers, ..Default::default() }).mean_load;
        let (small, large) = (broker(true, Some(1.0), 1.0), broker(true, Some(0.0), 3.0));
        assert_eq!(mean_load(vec![small.clone(), large, broker(false, None, 1.0)]), Some(0.25));
        assert_eq!(mean_load(vec![small, broker(true, None, 1.0)]), None);
        assert_eq!(mean_load(Vec::new()), None);
    }
}
