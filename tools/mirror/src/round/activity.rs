//! [`Activity`]: notices the groups that read on at the source.
//!
//! An offset that a group has committed at the destination may mean two things. If the group has moved there, it stands
//! still at the source. If the commit was only a trial, the group reads on at the source, whose offsets then count again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flowstone_protocol::Timestamp;

use crate::snapshot::Snapshot;
use crate::time::Clock;

#[derive(Debug, Default)]
pub(super) struct Activity {
    last: Option<Arc<Snapshot>>,
    /// By group, then by the source's topic: a time after which one of the offsets has risen.
    active_after: BTreeMap<String, BTreeMap<String, Timestamp>>,
}

impl Activity {
    /// Compares `snapshot` with the one before it.
    pub(super) fn observe(&mut self, clock: &Clock, snapshot: &Arc<Snapshot>) {
        let Some(last) = self.last.replace(Arc::clone(snapshot)) else { return };
        let mut earlier = BTreeMap::new();
        for group in &last.groups.read {
            earlier.extend(group.offsets.iter().map(|at| ((&group.name, &at.topic, at.partition), at.offset)));
        }

        for group in &snapshot.groups.read {
            for at in &group.offsets {
                // An offset that is new or lower may come from a new permission or a restore, and not from a consumer.
                if earlier.get(&(&group.name, &at.topic, at.partition)).is_some_and(|offset| *offset < at.offset) {
                    let topics = self.active_after.entry(group.name.clone()).or_default();
                    topics.insert(at.topic.clone(), clock.at_least(last.at));
                }
            }
        }
        let present: BTreeSet<&String> = snapshot.groups.read.iter().map(|group| &group.name).collect();
        self.active_after.retain(|group, _| present.contains(group));
    }

    /// Returns a time after which `group` has read on in `topic`, in milliseconds since 1970; 0 if none is known.
    pub(super) fn active_after_ms(&self, group: &str, topic: &str) -> i64 {
        self.active_after.get(group).and_then(|topics| topics.get(topic)).map_or(0, |at| at.get())
    }
}
