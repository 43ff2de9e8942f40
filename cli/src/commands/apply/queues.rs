//! The queues of `flowstone apply`: fetches them, has the cluster check their changes, and makes those.

use super::document::Mistake;
use crate::commands::queue::settings::{DEAD_LETTERS, OF_NEW_QUEUE};
use crate::failure::{Exit, Failure, Outcome};
use flowstone_client::admin::{QueueDefinition, Rehearsed};
use flowstone_client::{Admin, AlterQueue, ErrorCode, NewQueue};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const PAUSED: &str = "flowstone.paused";

/// A queue of a cluster or of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Queue {
    pub(super) topics: BTreeSet<String>,
    /// A cluster's queue has those in which it differs from a new one. So an export creates an equal queue.
    pub(super) settings: BTreeMap<String, String>,
    /// Whether the queue has further topics, which the user may not describe. Such a queue is not exported or pruned.
    pub(super) has_hidden_topics: bool,
}

impl Queue {
    pub(super) fn has_dead_letters(&self) -> bool {
        self.value(DEAD_LETTERS).is_some_and(|topic| !topic.is_empty())
    }

    /// Returns the value of a setting; `None` if it has the broker's default.
    fn value(&self, key: &str) -> Option<&str> {
        let of_new_queue = || OF_NEW_QUEUE.iter().find(|(known, _)| *known == key).map(|(_, value)| *value);
        self.settings.get(key).map(String::as_str).or_else(of_new_queue)
    }
}

/// A queue that is created or changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct QueueChange {
    pub(super) name: String,
    /// Line of the queue in the file.
    pub(super) line: Option<usize>,
    /// `None` if the queue is created.
    pub(super) before: Option<Queue>,
    pub(super) after: Queue,
}

impl QueueChange {
    /// Returns the topics that the queue gets, and those that it loses.
    pub(super) fn topics(&self) -> (Vec<&String>, Vec<&String>) {
        let had = |topic: &&String| self.before.as_ref().is_some_and(|before| before.topics.contains(*topic));
        let lost = self.before.iter().flat_map(|before| before.topics.difference(&self.after.topics));
        (self.after.topics.iter().filter(|topic| !had(topic)).collect(), lost.collect())
    }

    /// Returns each setting that changes, with its old and its new value.
    pub(super) fn settings(&self) -> Vec<(&String, Option<&str>, Option<&str>)> {
        let keys: BTreeSet<&String> =
            self.before.iter().chain([&self.after]).flat_map(|it| it.settings.keys()).collect();
        let old = |key: &str| self.before.as_ref().and_then(|before| before.value(key));
        keys.into_iter().map(|key| (key, old(key), self.after.value(key))).filter(|(_, old, new)| old != new).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.before.as_ref().is_some_and(|before| before.topics == self.after.topics) && self.settings().is_empty()
    }

    fn creation(&self) -> NewQueue {
        let queue = self.after.topics.iter().fold(NewQueue::new(&self.name), NewQueue::topic);
        self.settings().into_iter().fold(queue, |queue, (key, _, new)| queue.config(key, new.unwrap_or_default()))
    }

    fn alteration(&self) -> AlterQueue {
        let ((added, removed), settings) = (self.topics(), self.settings().into_iter());
        let change = added.into_iter().fold(AlterQueue::new(&self.name), AlterQueue::add_topic);
        let change = removed.into_iter().fold(change, AlterQueue::remove_topic);
        settings.fold(change, |change, (key, _, new)| match new {
            Some(value) => change.set(key, value),
            None => change.unset(key),
        })
    }

    pub(super) fn rehearsed(&self) -> Rehearsed {
        if self.before.is_none() { self.creation().into() } else { self.alteration().into() }
    }

    /// Creates or changes the queue.
    pub(super) async fn send(&self, admin: &Admin, validate_only: bool) -> flowstone_client::Result<QueueDefinition> {
        match self.before {
            None => admin.create_queue(self.creation().validate_only(validate_only)).await,
            Some(_) => admin.alter_queue(self.alteration().validate_only(validate_only)).await,
        }
    }

    /// Asks the cluster whether it would accept the change, and spells its values as the cluster stores them. The check
    /// leaves out the topics for which `is_new` holds, because they do not exist yet. Adds the cluster's `warnings`.
    pub(super) async fn check(
        &mut self,
        admin: &Admin,
        is_new: impl Fn(&str) -> bool,
        warnings: &mut Vec<String>,
    ) -> Outcome<Option<Mistake>> {
        let mut trial = self.clone();
        let has_new_dead_letters = self.after.value(DEAD_LETTERS).is_some_and(&is_new);
        trial.after.settings.retain(|key, _| key != DEAD_LETTERS || !has_new_dead_letters);
        // A new queue needs a topic. The broker checks its settings first.
        let has_only_new = self.before.is_none() && self.after.topics.iter().all(|topic| is_new(topic));
        trial.after.topics.retain(|topic| has_only_new || !is_new(topic));
        let what = match trial.send(admin, true).await {
            Ok(checked) => {
                let said = warnings_of(&checked);
                for config in checked.configs.into_iter().filter(|it| it.key != DEAD_LETTERS || !has_new_dead_letters) {
                    self.after.settings.entry(config.key).and_modify(|value| *value = config.value);
                }
                warnings.extend(said.into_iter().filter(|_| !self.is_empty()));
                return Ok(None);
            }
            Err(error) if has_only_new && error.code() == ErrorCode::UnknownTopic => return Ok(None),
            Err(error) => match Failure::from(error) {
                Failure::Error { exit: Exit::Usage | Exit::Failed | Exit::NotFound, message } => message,
                other => return Err(other.context(format_args!("line {}", self.line.unwrap_or(1)))),
            },
        };
        Ok(Some(Mistake { line: self.line, what }))
    }
}

/// Returns the cluster's warnings about a queue that was created or changed, each with the queue's name.
pub(super) fn warnings_of(queue: &QueueDefinition) -> Vec<String> {
    queue.warnings.iter().map(|warning| format!("queue {}: {warning}", queue.name)).collect()
}

/// Returns the queues of the cluster.
pub(super) async fn fetch(admin: &Admin, is_wanted: impl Fn(&str) -> bool) -> Outcome<BTreeMap<String, Queue>> {
    let listed = admin.list_queues(false).await?;
    let mut queues = BTreeMap::new();
    for QueueDefinition { name, topics, hidden_topics, configs, .. } in listed.into_iter().map(|listing| listing.queue)
    {
        if configs.is_empty() && !is_wanted(&name) {
            continue;
        }
        if configs.is_empty() {
            let message =
                format!("you may not read the settings of queue {name}; ask for `describe-configs` on its group");
            return Err(Failure::new(Exit::Denied, message));
        }
        let differs = |config: &flowstone_client::ConfigValue| match OF_NEW_QUEUE.iter().find(|it| it.0 == config.key) {
            Some((_, of_new_queue)) => config.value != *of_new_queue,
            None => config.source == flowstone_client::ConfigSource::Topic,
        };
        let settings = configs.into_iter().filter(differs).map(|config| (config.key, config.value)).collect();
        queues.insert(
            name,
            Queue {
                topics: topics.into_iter().map(|topic| topic.name).collect(),
                settings,
                has_hidden_topics: hidden_topics > 0,
            },
        );
    }
    Ok(queues)
}

/// Returns a mistake if the queue `name` has workers, which would keep it from being deleted.
pub(super) async fn check_deletion(admin: &Admin, name: &str) -> Outcome<Option<Mistake>> {
    let what = format!("queue {name} has workers, so it is not pruned; stop them first, or add the queue to the file");
    Ok((admin.describe_queue(name, 0).await?.figures.workers > 0).then_some(Mistake { line: None, what }))
}
