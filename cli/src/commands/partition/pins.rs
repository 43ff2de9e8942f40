//! Pins, which keep the autopilot from moving a partition that a person has placed.

use crate::failure::Outcome;
use crate::output::stdio::say;
use crate::output::{self, Done, Format, List, moves};
use flowstone_client::{Admin, PlannedMove};
use std::collections::BTreeSet;

/// Unpins one partition, or all of the topic.
pub(super) async fn unpin(
    admin: &Admin,
    topic: &str,
    partition: Option<i32>,
    dry_run: bool,
    format: Format,
) -> Outcome {
    let unpinned = admin.unpin(topic, partition, dry_run).await?;
    let what = match partition {
        Some(partition) => format!("{topic}/{partition}"),
        None => format!("{} of {topic}", moves::counted(unpinned.len())),
    };
    match (unpinned.is_empty(), partition) {
        (true, Some(_)) => say(format_args!("{what} is not pinned")),
        (true, None) => say(format_args!("no partition of {topic} is pinned")),
        (false, _) if dry_run => say(format_args!("dry run: {what} would be unpinned")),
        (false, _) => say(format_args!("the autopilot may move {what} again")),
    }
    let done = unpinned.iter().map(|partition| Done::new(&format!("{topic}/{partition}"), "unpinned", dry_run));
    output::print_done(format, &List(done.collect()))
}

/// Prints a note if a move has pinned the partition.
pub(super) async fn tell(admin: &Admin, topic: &str, partition: i32) {
    if admin.unpin(topic, Some(partition), true).await.is_ok_and(|pinned| !pinned.is_empty()) {
        say(format_args!(
            "note: {topic}/{partition} is pinned: the autopilot moves it only off a dead broker or a faulty disk, \
             until `flowstone partition move {topic} {partition} --unpin`"
        ));
    }
}

/// Prints a note if the moves of a rebalance include pinned partitions. Skips topics that cannot be described.
pub(super) async fn tell_moving(admin: &Admin, planned: &[PlannedMove]) {
    let mut pinned = Vec::new();
    let topics: BTreeSet<&str> = planned.iter().map(|it| it.topic.as_str()).collect();
    for name in topics {
        let Ok(topic) = admin.describe_topic(name).await else { continue };
        let is_moved = |partition: i32| planned.iter().any(|it| it.topic == name && it.partition == partition);
        let moved = topic.partitions.iter().filter(|it| it.pinned && is_moved(it.partition));
        pinned.extend(moved.map(|it| format!("{name}/{}", it.partition)));
    }
    if !pinned.is_empty() {
        say(format_args!(
            "note: the plan changes pinned partitions, which stay pinned on their new brokers: {}",
            pinned.join(", ")
        ));
    }
}
