//! The autopilot's history of actions, as the metadata stores it.
//!
//! An action is stored together with the change that it makes. The end of a move costs no record: the record that ends
//! the move also sets the outcome, so it does not matter which controller has begun it.

use std::collections::VecDeque;

use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{AutopilotActed, PastAutopilotAction};
use flowstone_protocol::{BrokerId, Timestamp, TopicPartition};

use super::change::{PartitionEntry, Rule};

/// Number of actions that are remembered.
pub const HISTORY_MAX: usize = 200;
/// Maximum number of characters of a stored reason or error.
const TEXT_CHARS_MAX: usize = 500;

/// What has become of an action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The move has not ended yet.
    UnderWay,
    /// The move has reached its target, or the metadata has accepted another kind of action.
    Done,
    /// The move was cancelled, or its topic deleted.
    Cancelled,
    /// The command has failed with this message.
    Refused(String),
}

impl Outcome {
    /// Returns the name that is stored, and that metrics and output have.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::UnderWay => "under_way",
            Self::Done => "done",
            Self::Cancelled => "cancelled",
            Self::Refused(_) => "refused",
        }
    }
}

/// An action of the autopilot on one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredAction {
    pub at: Timestamp,
    /// The autopilot's name for the kind of action.
    pub kind: String,
    pub rule: Rule,
    /// Name of the topic, which may have been deleted since.
    pub topic: String,
    pub tp: TopicPartition,
    pub from: Vec<BrokerId>,
    pub to: Vec<BrokerId>,
    pub bytes: u64,
    pub reason: String,
    pub outcome: Outcome,
}

impl StoredAction {
    /// Returns the outcome of a move under way, if it has ended. `entry` is the partition now.
    fn end(&self, entry: Option<&PartitionEntry>) -> Option<Outcome> {
        let Some(entry) = entry else { return Some(Outcome::Cancelled) };
        let mut added = self.to.iter().filter(|broker| !self.from.contains(broker));
        if !added.all(|broker| entry.replicas().iter().any(|place| place.broker == *broker)) {
            return Some(Outcome::Cancelled);
        }
        (!entry.is_changing()).then_some(Outcome::Done)
    }

    fn show(&self) -> PastAutopilotAction {
        let ids = |brokers: &[BrokerId]| brokers.iter().map(|broker| broker.get()).collect();
        let bounded = |text: &str| text.chars().take(TEXT_CHARS_MAX).collect::<String>();
        PastAutopilotAction {
            at: self.at.get(),
            kind: self.kind.clone(),
            rule: self.rule.as_str().to_owned(),
            topic: self.topic.clone(),
            topic_id: self.tp.topic.to_bytes().to_vec().into(),
            partition: self.tp.partition.get(),
            from: ids(&self.from),
            to: ids(&self.to),
            bytes: self.bytes,
            reason: bounded(&self.reason),
            outcome: self.outcome.as_str().to_owned(),
            error: if let Outcome::Refused(why) = &self.outcome { bounded(why) } else { String::new() },
        }
    }

    /// Returns the name of the malformed field as the error.
    fn parse(shown: PastAutopilotAction) -> Result<Self, &'static str> {
        let ids = |ids: Vec<i32>| ids.into_iter().map(BrokerId::new).collect();
        let outcomes = [Outcome::UnderWay, Outcome::Done, Outcome::Cancelled, Outcome::Refused(shown.error)];
        Ok(Self {
            at: Timestamp::new(shown.at),
            kind: shown.kind,
            rule: Rule::ALL.into_iter().find(|rule| rule.as_str() == shown.rule).ok_or("rule")?,
            topic: shown.topic,
            tp: TopicPartition::from_fields(&shown.topic_id, shown.partition).ok_or("topic_id")?,
            from: ids(shown.from),
            to: ids(shown.to),
            bytes: shown.bytes,
            reason: shown.reason,
            outcome: outcomes.into_iter().find(|outcome| outcome.as_str() == shown.outcome).ok_or("outcome")?,
        })
    }
}

/// Returns the record that adds `actions` to the history; `None` if there are none.
pub(super) fn show_acted<'a>(actions: impl IntoIterator<Item = &'a StoredAction>) -> Option<Kind> {
    let actions: Vec<_> = actions.into_iter().map(StoredAction::show).collect();
    (!actions.is_empty()).then_some(Kind::AutopilotActed(AutopilotActed { actions }))
}

/// The last [`HISTORY_MAX`] actions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PastActions(VecDeque<StoredAction>);

impl PastActions {
    /// Returns the actions, the oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &StoredAction> {
        self.0.iter()
    }

    /// Returns the name of a malformed field as the error.
    pub(super) fn add(&mut self, record: AutopilotActed) -> Result<(), &'static str> {
        for action in record.actions {
            self.0.push_back(StoredAction::parse(action)?);
            if self.0.len() > HISTORY_MAX {
                self.0.pop_front();
            }
        }
        Ok(())
    }

    /// Returns the moves under way that have ended, each as its position and its outcome. `partition` looks a partition
    /// up in the present metadata.
    pub(super) fn ended<'a>(
        &self,
        partition: impl Fn(TopicPartition) -> Option<&'a PartitionEntry>,
    ) -> Vec<(usize, Outcome)> {
        let under_way = self.0.iter().enumerate().filter(|(_, action)| action.outcome == Outcome::UnderWay);
        under_way.filter_map(|(position, action)| Some((position, action.end(partition(action.tp))?))).collect()
    }

    pub(super) fn set_outcome(&mut self, position: usize, outcome: Outcome) {
        self.0[position].outcome = outcome;
    }
}
