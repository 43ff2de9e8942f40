//! The results of planning: what the autopilot does, and what it cannot do.

use flowstone_coordination::metadata::change::{ReplicaLocation, Rule};
use flowstone_coordination::metadata::commands::{AutopilotCommand, MetadataCommand};
use flowstone_coordination::metadata::past_actions::{Outcome, StoredAction};
use flowstone_protocol::{BrokerId, Timestamp, TopicPartition};

/// A change of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    /// What changes.
    pub kind: ActionKind,
    /// The rule that asks for the move. For a cancellation, the rule of the cancelled move.
    pub rule: Rule,
    /// Name of the topic.
    pub topic: String,
    /// The partition.
    pub tp: TopicPartition,
    /// Brokers of the target replicas before the action, the preferred leader first.
    pub from: Vec<BrokerId>,
    /// Brokers of the target replicas after the action.
    pub to: Vec<BrokerId>,
    /// Bytes that all new replicas together will copy.
    pub bytes: u64,
    /// The cause, for people: "broker 3 has been dead for 20m".
    pub reason: String,
}

/// The kinds of [`Action`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActionKind {
    /// Moves replicas to other brokers.
    Move,
    /// Changes only the preferred leader, to the first broker of [`Action::to`].
    Lead,
    /// Cancels the autopilot's own move, which is no longer needed or hinders healing.
    Cancel,
    /// Cancels the autopilot's own move, which makes no progress. The next plans avoid its target.
    GiveUp,
}

impl ActionKind {
    pub(crate) const ALL: [Self; 4] = [Self::Move, Self::Lead, Self::Cancel, Self::GiveUp];

    /// Returns the name that is stored, and that metrics and output have.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Move => "move",
            Self::Lead => "lead",
            Self::Cancel => "cancel",
            Self::GiveUp => "give_up",
        }
    }
}

impl Action {
    /// Returns the command that carries the action out. `seed` is the random seed for the ids of new replicas. The
    /// controller refuses the command if the partition has changed since the plan.
    pub fn command(&self, seed: u64) -> MetadataCommand {
        let (tp, from) = (self.tp, self.from.clone());
        let command = MetadataCommand::Autopilot(match self.kind {
            ActionKind::Move | ActionKind::Lead => {
                AutopilotCommand::Move { tp, from, to: self.to.clone(), rule: self.rule, seed }
            }
            ActionKind::Cancel | ActionKind::GiveUp => AutopilotCommand::Cancel { tp, to: from },
        });
        MetadataCommand::Acting { action: Box::new(self.to_stored()), command: Box::new(command) }
    }

    /// Returns the outcome at the moment at which the metadata accepts the action.
    fn first_outcome(&self) -> Outcome {
        if self.kind == ActionKind::Move { Outcome::UnderWay } else { Outcome::Done }
    }

    /// Returns the accepted action as the metadata stores it, without a time.
    pub(crate) fn to_stored(&self) -> StoredAction {
        let Self { kind, rule, topic, tp, from, to, bytes, reason } = self.clone();
        let (at, kind, outcome) = (Timestamp::new(0), kind.as_str().to_owned(), self.first_outcome());
        StoredAction { at, kind, rule, topic, tp, from, to, bytes, reason, outcome }
    }
}

/// Something that the autopilot cannot do, or does not do yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// What is held up.
    pub kind: ObstacleKind,
    /// The broker that it is about, if there is one.
    pub broker: Option<BrokerId>,
    /// What is held up, why, and what a person can do.
    pub text: String,
}

/// The kinds of [`Obstacle`], the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObstacleKind {
    /// A broker or its disk is lost for longer than `autopilot.dead_after`, and replicas stay there until a person acts.
    CannotHeal,
    /// A disk is too full, and no replica can leave it.
    DiskFull,
    /// Partitions have their majority in one rack, and cannot move.
    Racks,
    /// Nothing moves: too many brokers are dead, or the cluster is being upgraded or restored.
    Brake,
    /// One partition has more load than a broker's share.
    HotPartition,
    /// A broker is far above the mean, and no move would help.
    Unbalanced,
    /// The autopilot waits for something that comes by itself, such as the brokers' reports.
    Waiting,
}

impl ObstacleKind {
    /// Every kind.
    pub const ALL: [Self; 7] = [
        Self::CannotHeal,
        Self::DiskFull,
        Self::Racks,
        Self::Brake,
        Self::HotPartition,
        Self::Unbalanced,
        Self::Waiting,
    ];

    /// Returns the name for metrics and output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::CannotHeal => "cannot_heal",
            Self::DiskFull => "disk_full",
            Self::Racks => "racks",
            Self::Brake => "brake",
            Self::HotPartition => "hot_partition",
            Self::Unbalanced => "unbalanced",
            Self::Waiting => "waiting",
        }
    }
}

pub(crate) fn brokers(places: &[ReplicaLocation]) -> Vec<BrokerId> {
    places.iter().map(|place| place.broker).collect()
}
