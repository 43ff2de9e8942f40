//! What the autopilot shows to people.

use std::time::Duration;

use flowstone_coordination::config::autopilot::Settings;
use flowstone_coordination::metadata::change::Rule;
use flowstone_coordination::metadata::past_actions::{Outcome, StoredAction};
use flowstone_coordination::metadata::usage::DiskUsage;
use flowstone_protocol::{BrokerId, Timestamp, TopicPartition};

use crate::action::{Action, ActionKind, Obstacle};

/// The state of the autopilot.
#[derive(Clone, Debug)]
pub struct Status {
    /// The settings in effect, with the mode.
    pub settings: Settings,
    /// Whether a person has paused it.
    pub is_paused: bool,
    /// Time since the last plan; `None` before the first one, when the advice and the obstacles are unknown.
    pub plan_age: Option<Duration>,
    /// All registered brokers, by id.
    pub brokers: Vec<BrokerStatus>,
    /// The autopilot's own moves that are under way.
    pub moves: Vec<MoveStatus>,
    /// The actions that it would begin next, in the mode `advise` or while it is paused. Empty otherwise.
    pub advice: Vec<Action>,
    /// What the last plan could not do, the most urgent first. Empty in the mode `off`.
    pub obstacles: Vec<Obstacle>,
    /// The last 200 actions, the newest first.
    pub history: Vec<PastAction>,
}

/// One broker as the autopilot sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerStatus {
    /// Id of the broker.
    pub broker: BrokerId,
    /// Number of cores; `None` before its first report.
    pub cores: Option<u32>,
    /// Mean load over the window, in microseconds of processor time per second. `None` if the broker is dead, or if any
    /// live broker has sent no recent report.
    pub load: Option<u64>,
    /// Size of its replicas. `None` when `load` is.
    pub bytes: Option<u64>,
    /// Its disk, from its last heartbeat.
    pub disk: Option<DiskUsage>,
    /// How long this controller has known it to be dead, or its disk to be faulty.
    pub dead_for: Option<Duration>,
    /// End of its maintenance.
    pub maintained_until: Option<Timestamp>,
}

/// A move of the autopilot that is under way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveStatus {
    /// Name of the topic.
    pub topic: String,
    /// The partition.
    pub tp: TopicPartition,
    /// The rule that asked for the move.
    pub rule: Rule,
    /// Brokers before the move, the preferred leader first.
    pub from: Vec<BrokerId>,
    /// Brokers after the move.
    pub to: Vec<BrokerId>,
    /// Bytes that all new replicas have reported.
    pub bytes_done: u64,
    /// Bytes that all new replicas need; `None` if the partition's size is not known yet.
    pub bytes_total: Option<u64>,
    /// As [`Action::reason`]. It is a general one if the history lacks the move.
    pub reason: String,
}

/// An action that the autopilot has carried out or tried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastAction {
    /// When it began.
    pub at: Timestamp,
    /// The action.
    pub action: Action,
    /// What has become of it.
    pub outcome: Outcome,
}

impl PastAction {
    pub(crate) fn to_stored(&self) -> StoredAction {
        StoredAction { at: self.at, outcome: self.outcome.clone(), ..self.action.to_stored() }
    }

    /// Returns `None` for a kind of action that this release does not know.
    pub(crate) fn from_stored(stored: &StoredAction) -> Option<Self> {
        let StoredAction { at, kind, rule, topic, tp, from, to, bytes, reason, outcome } = stored.clone();
        let kind = ActionKind::ALL.into_iter().find(|known| known.as_str() == kind)?;
        Some(Self { at, action: Action { kind, rule, topic, tp, from, to, bytes, reason }, outcome })
    }
}
