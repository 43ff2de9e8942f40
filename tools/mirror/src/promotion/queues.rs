//! Decides whether the source's queues stand still. A frozen topic takes no records, but its queues go on delivering.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_protocol::pb::{self, OpenJobState};

use crate::problems::some_of;
use crate::snapshot::Snapshot;
use crate::source::{ExactQueue, Group, GroupOffset};

/// What the exactly copied queues have in the selected topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Contents(BTreeMap<String, Stored>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Stored {
    settings: Vec<(String, String)>,
    /// By partition, written as `topic/0`.
    checksums: BTreeMap<String, u64>,
}

impl Contents {
    pub(super) fn of(snapshot: &Snapshot, is_selected: &dyn Fn(&str) -> bool) -> Self {
        let stored = |group: &Group| {
            let queue = group.queue.as_ref()?;
            let checksums: BTreeMap<_, _> = selected(group, queue.exact.as_ref()?, is_selected)
                .map(|(at, progress)| (format!("{}/{}", at.topic, at.partition), progress.checksum))
                .collect();
            let name = group.name.escape_debug().to_string();
            (!checksums.is_empty()).then(|| (name, Stored { settings: queue.settings.clone(), checksums }))
        };
        Self(snapshot.groups.read.iter().filter_map(stored).collect())
    }

    /// Describes the queues that have changed, if any have.
    pub(super) fn difference(&self, later: &Self) -> Option<String> {
        let names: BTreeSet<&String> = self.0.keys().chain(later.0.keys()).collect();
        let changed: Vec<_> =
            names.into_iter().filter(|name| self.0.get(*name) != later.0.get(*name)).cloned().collect();
        let text = || format!("queues still change at the source: {}; stop their workers", some_of(&changed, ", "));
        (!changed.is_empty()).then(text)
    }

    /// Names the queues whose progress is known to differ in `later`.
    pub(super) fn worked_until(&self, later: &Self) -> Vec<String> {
        let worked = self.0.iter().filter_map(|(name, before)| {
            let after = &later.0.get(name)?.checksums;
            let differs = before.checksums.iter().any(|(at, old)| after.get(at).is_some_and(|new| new != old));
            differs.then(|| format!("queue {name}"))
        });
        worked.collect()
    }
}

/// Describes a queue whose jobs in the selected topics would run in both clusters after a promotion.
pub(super) fn work(snapshot: &Snapshot, is_selected: &dyn Fn(&str) -> bool) -> Option<String> {
    let has_jobs = |(at, progress): (&GroupOffset, &pb::CopiedProgress)| {
        let end = snapshot.topic(&at.topic).and_then(|(_, ends)| *ends.get(at.partition.get() as usize)?);
        end.is_some_and(|end| progress.next < end.offset.get())
            || progress.jobs.iter().any(|job| job.state() != OpenJobState::Dying)
    };
    snapshot.groups.read.iter().find_map(|group| {
        let exact = group.queue.as_ref()?.exact.as_ref()?;
        let name = group.name.escape_debug();
        if exact.is_working && selected(group, exact, is_selected).any(has_jobs) {
            return Some(format!(
                "queue {name} has workers and unfinished jobs at the source, which would run in both clusters; stop \
                 those workers"
            ));
        }
        // A worker over HTTP has no connection while it runs a job.
        let jobs = selected(group, exact, is_selected).flat_map(|(_, progress)| &progress.jobs);
        let locked = jobs.filter(|job| job.state() == OpenJobState::Locked).count();
        (locked > 0).then(|| {
            format!(
                "queue {name} has {locked} locked job(s) at the source, which may still run; wait until they are \
                 settled or their locks have expired, or let `--force` run them again"
            )
        })
    })
}

fn selected<'a>(
    group: &'a Group,
    exact: &'a ExactQueue,
    is_selected: &'a dyn Fn(&str) -> bool,
) -> impl Iterator<Item = (&'a GroupOffset, &'a pb::CopiedProgress)> {
    group.offsets.iter().zip(&exact.progress).filter(move |(at, _)| is_selected(&at.topic))
}
