//! Finds out whether the keys of a store lie in other tasks than the partitioner of its source says.
//!
//! A stage that reads one source alone keeps each key where its producer has put it. Other stages refuse such a record.

use super::Queried;
use crate::engine::tag;
use crate::error::{Error, ErrorKind, Result};
use crate::key;
use crate::layout::TaskId;
use crate::manifest::placement::key_of;
use crate::store::Store;

/// Most entries of each tag that are looked at in one task. Another partitioner misplaces at least every second key.
const SAMPLE_ENTRIES: usize = 16;

impl Queried {
    /// Returns the tasks besides `home` that may have a key.
    pub(crate) fn other_places(&self, home: TaskId) -> Vec<TaskId> {
        let inputs = &self.layout.stages[self.stage].inputs;
        let is_unchecked = matches!(inputs[..], [input] if !self.layout.plan.inputs[input].is_shuffle());
        if is_unchecked { self.tasks().filter(|task| *task != home).collect() } else { Vec::new() }
    }

    /// Returns whether a sample of a task's keys has one that belongs into another task.
    pub(crate) fn has_strays(&self, task: TaskId, local: &dyn Store) -> Result<bool> {
        let mut is_found = false;
        for tag in [tag::VALUE, tag::OWN] {
            let mut seen = 0;
            local.scan(&[tag], &[tag + 1], &mut |entry, _| {
                is_found |= key_of(&self.plan().kind, entry).is_some_and(|key| self.task_of(key) != task);
                seen += 1;
                !is_found && seen < SAMPLE_ENTRIES
            })?;
        }
        Ok(is_found)
    }

    /// Returns the error for a key that may be in any task of another process.
    pub(crate) fn cannot_locate(&self, key: &[u8]) -> Error {
        let input = self.layout.stages[self.stage].inputs[0];
        let message = format!(
            "cannot tell which process has key {} of store `{}`: the producers of topic `{}` do not partition by {}. Set \
             the topic's `flowstone.key.partitioner`, or read it through `.shuffle()`",
            key::shown(key),
            self.plan().name,
            self.layout.plan.inputs[input].topic,
            self.layout.partitioners[input]
        );
        Error::new(ErrorKind::Setup, message)
    }
}
