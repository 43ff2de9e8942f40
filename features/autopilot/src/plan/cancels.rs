//! Decides which of its own moves the autopilot cancels.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_coordination::metadata::change::{PartitionEntry, ReplicaLocation, Rule};
use flowstone_coordination::metadata::commands::waits_for_archive;
use flowstone_protocol::{BrokerId, TopicPartition};

use super::Facts;
use crate::action::{Action, ActionKind, brokers};
use crate::times::roughly;
use crate::watch::{has_majority, is_up, kept};

pub(super) fn due(facts: &Facts<'_>, until_overdue: &BTreeMap<BrokerId, Duration>) -> Vec<Action> {
    // Without a majority, the Raft group could not carry out a cancellation either.
    let open = facts
        .table
        .changing()
        .filter(|(_, entry)| !entry.may_remove() && has_majority(facts.table, &facts.usage.unfit, entry));
    let cancels = open.filter_map(|(tp, entry)| {
        let rule = entry.autopilot_rule()?;
        let (kind, reason) = why(facts, until_overdue, tp, entry)?;
        let topic = facts.table.topic(tp.topic)?.name.clone();
        Some(Action {
            kind,
            rule,
            topic,
            tp,
            from: brokers(entry.replicas()),
            to: brokers(&entry.voters()),
            bytes: 0,
            reason,
        })
    });
    cancels.collect()
}

fn why(
    facts: &Facts<'_>,
    until_overdue: &BTreeMap<BrokerId, Duration>,
    tp: TopicPartition,
    entry: &PartitionEntry,
) -> Option<(ActionKind, String)> {
    let is_overdue = |place: &&ReplicaLocation| until_overdue.get(&place.broker).is_some_and(Duration::is_zero);
    if let Some(dead) = kept(entry).chain(entry.joining()).find(is_overdue) {
        let fault = facts.watch.disk_fault(dead.broker).map_or_else(|| "is dead".to_owned(), |fault| fault.to_string());
        return Some((ActionKind::Cancel, format!("the move cannot end, because broker {} {fault}", dead.broker)));
    }
    if entry.autopilot_rule() == Some(Rule::Heal) && is_needless(facts, tp, entry) {
        let back = entry.leaving().first()?.broker;
        return Some((ActionKind::Cancel, format!("broker {back} is back, and less than half was copied")));
    }
    // The new replica of a move that waits for the archive is complete.
    if facts.watch.is_stalled(tp, &facts.times, facts.now) && !waits_for_archive(facts.table, tp, entry) {
        return Some((ActionKind::GiveUp, format!("the move has made no progress for {}", roughly(facts.times.stall))));
    }
    None
}

/// Returns whether the dead brokers are back, and the new replicas have reported less than half of the bytes since.
fn is_needless(facts: &Facts<'_>, tp: TopicPartition, entry: &PartitionEntry) -> bool {
    let Facts { table, usage, loads, watch, .. } = *facts;
    let stays = |place: &ReplicaLocation| {
        table.broker(place.broker).is_some_and(|broker| !broker.draining) && !watch.doubts_disk(place.broker)
    };
    let is_below_half = |place: &ReplicaLocation| {
        loads.heard(place.broker).is_some_and(|heard| heard.at >= watch.live_since)
            && loads.bytes(tp).is_some_and(|bytes| loads.copied(place.broker, tp) < bytes.div_ceil(2))
    };
    entry.leaving().iter().all(|place| is_up(table, &usage.unfit, place) && stays(place))
        && entry.joining().all(is_below_half)
}
