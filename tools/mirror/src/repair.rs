//! Decides when a copier in [`Mode::Repair`](crate::Mode::Repair) has done its work.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::context::Context;
use crate::requests::Outcome;
use crate::settings::Selection;
use crate::topics::{Standing, Topics};

pub(crate) struct Repair {
    selection: Selection,
    /// The partitions that have caught up once, with their removed keys.
    done: BTreeMap<String, Vec<Bytes>>,
    /// Set once all selected partitions are done or stopped.
    outcome: Option<Outcome>,
}

impl Repair {
    pub(crate) fn new(selection: Selection) -> Self {
        Self { selection, done: BTreeMap::new(), outcome: None }
    }

    /// Returns whether the work has just been done.
    pub(crate) fn poll(&mut self, cx: &Context, topics: &mut Topics) -> bool {
        if self.outcome.is_some() {
            return false;
        }
        let mut stops = Vec::new();
        let mut is_over = true;
        let is_dry = cx.mode.is_dry();
        let live = topics.mirrored.values_mut().filter(|topic| topic.standing != Standing::Promoted);
        for topic in live.filter(|topic| (self.selection)(&topic.source.topic)) {
            topic.partitions.iter_mut().for_each(|partition| partition.copy.allow_removals(is_dry));
            for (index, partition) in topic.partitions.iter().enumerate() {
                let name = format!("{}/{index}", topic.name);
                let is_unused = matches!(topic.standing, Standing::Copied(_)) && partition.source.is_none();
                if let Some(why) = topic.stop_of(partition) {
                    stops.push(format!("{name} is stopped: {why}"));
                } else if is_dry && matches!(topic.standing, Standing::Restored { .. }) {
                    stops.push(format!(
                        "{name} is not compared, because no copier has accepted its restored source yet"
                    ));
                } else if let Some(removed) = partition.copy.repaired() {
                    self.done.insert(name, removed.iter().cloned().collect());
                } else {
                    is_over &= is_unused || self.done.contains_key(&name);
                }
            }
        }
        if is_over {
            let removed = std::mem::take(&mut self.done).into_iter().filter(|(_, keys)| !keys.is_empty()).collect();
            self.outcome = Some(Outcome::Repaired { removed, stops });
        }
        is_over
    }

    /// Ends the copier's work if that is done.
    pub(crate) fn conclude(&mut self, cx: &mut Context) {
        if let Some(outcome) = self.outcome.take() {
            cx.finish(outcome);
        }
    }
}
