//! Commands for the autopilot: its own moves, its pause, pins, and the maintenance of brokers.

use std::time::Duration;

use flowstone_protocol::{BrokerId, Error, ErrorCode, Timestamp, TopicPartition};

use super::super::autopilot::AutopilotState;
use super::super::change::{Assignment, Mover, PartitionEntry, Rule};
use super::super::records::show_reassigned;
use super::super::table::{MetadataTable, Topic};
use super::partitions::{cancel_move, find, move_to};
use super::{Decided, MetadataReply, MovePartition, unknown_broker, unknown_partition, unknown_topic_id};
use crate::config::autopilot::Mode;

/// Longest maintenance. A dead broker's replicas are not replaced while it lasts.
const MAINTENANCE_MAX: Duration = Duration::from_secs(30 * 86_400);

/// A change of the autopilot's state, or one of its moves. The reply is [`MetadataReply::Moves`] for `Move` and `Cancel`, and
/// [`MetadataReply::Done`] for the others, which may be repeated.
#[derive(Clone, Debug)]
pub enum AutopilotCommand {
    /// Pauses the autopilot, or resumes it. Moves that are under way continue.
    Pause { is_paused: bool },
    /// Begins the maintenance of a broker, or gives it another end: `duration` from now. With `None`, ends it.
    Maintain { broker: BrokerId, duration: Option<Duration>, validate_only: bool },
    /// Ends each maintenance whose end is not after `at`.
    EndMaintenance { at: Timestamp },
    /// Lets the autopilot move a partition again; every partition of the topic if `partition` is `None`.
    Unpin { topic: String, partition: Option<i32>, validate_only: bool },
    /// Begins a move that the autopilot has planned for replicas on the brokers `from`.
    Move { tp: TopicPartition, from: Vec<BrokerId>, to: Vec<BrokerId>, rule: Rule, seed: u64 },
    /// Cancels the autopilot's own move to the brokers `to`.
    Cancel { tp: TopicPartition, to: Vec<BrokerId> },
}

pub(super) fn decide(table: &MetadataTable, command: AutopilotCommand, now: Timestamp) -> Result<Decided, Error> {
    let mut state = AutopilotState::clone(table.autopilot());
    match command {
        AutopilotCommand::Pause { is_paused } => state.is_paused = is_paused,
        AutopilotCommand::Maintain { broker, duration, validate_only } => {
            check_maintenance(table, broker, duration)?;
            match duration {
                _ if validate_only => {}
                Some(duration) => _ = state.maintained.insert(broker, now.after(duration)),
                None => _ = state.maintained.remove(&broker),
            }
        }
        AutopilotCommand::EndMaintenance { at } => state.maintained.retain(|_, until| *until > at),
        AutopilotCommand::Unpin { topic, partition, validate_only } => {
            return unpin(table, &topic, partition, validate_only);
        }
        AutopilotCommand::Move { tp, from, to, rule, seed } => {
            let (topic, entry) = as_planned(table, tp, &from)?;
            let is_maintained = |broker: &BrokerId| table.is_maintained(*broker);
            if entry.is_pinned() && rule != Rule::Heal {
                return Err(outdated("the partition is pinned"));
            }
            if from.iter().chain(&to).filter(|it| from.contains(it) != to.contains(it)).any(is_maintained) {
                return Err(outdated("a broker is in maintenance"));
            }
            let (topic, partition) = (topic.name.clone(), tp.partition.get());
            let wanted = MovePartition { topic, partition, brokers: to, seed, validate_only: false };
            return move_to(table, &wanted, Mover::Autopilot(rule));
        }
        AutopilotCommand::Cancel { tp, to } => {
            let (topic, entry) = as_planned(table, tp, &to)?;
            if entry.autopilot_rule().is_none() {
                return Err(outdated("the autopilot is not moving the partition"));
            }
            return cancel_move(table, &topic.name, tp.partition.get());
        }
    }
    let record = (state != *table.autopilot()).then(|| state.show());
    Ok((Vec::from_iter(record), MetadataReply::Done))
}

fn check_maintenance(table: &MetadataTable, broker: BrokerId, duration: Option<Duration>) -> Result<(), Error> {
    table.broker(broker).ok_or_else(|| unknown_broker(table, broker))?;
    if duration.is_some_and(|duration| duration < Duration::from_secs(1) || duration > MAINTENANCE_MAX) {
        let text = "a maintenance lasts from 1s to 30d; give such a time, or drain the broker instead";
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    Ok(())
}

fn unpin(table: &MetadataTable, name: &str, partition: Option<i32>, validate_only: bool) -> Result<Decided, Error> {
    let (topic, named, _) = find(table, name, partition.unwrap_or(0))?;
    let pinned = topic.entries().filter(|(tp, entry)| entry.is_pinned() && (partition.is_none() || *tp == named));
    let records = pinned.map(|(tp, entry)| show_reassigned(tp, &Assignment { is_pinned: false, ..entry.assignment() }));
    Ok((if validate_only { Vec::new() } else { records.collect() }, MetadataReply::Done))
}

/// Returns the partition `tp` if the autopilot may act, and if its target replicas are on `brokers`. The autopilot plans
/// from a copy of the metadata, and a person's command may have come since.
fn as_planned<'a>(
    table: &'a MetadataTable,
    tp: TopicPartition,
    brokers: &[BrokerId],
) -> Result<(&'a Topic, &'a PartitionEntry), Error> {
    if table.autopilot_settings().mode != Mode::On || table.autopilot().is_paused {
        return Err(outdated("the autopilot is not on"));
    }
    let topic = table.topic(tp.topic).ok_or_else(|| unknown_topic_id(tp.topic))?;
    let entry = topic.partition(tp.partition).ok_or_else(|| unknown_partition(topic, tp.partition.get()))?;
    if !entry.replicas().iter().map(|place| &place.broker).eq(brokers) {
        return Err(outdated("the partition has other replicas"));
    }
    Ok((topic, entry))
}

fn outdated(why: &str) -> Error {
    Error::new(ErrorCode::InvalidRequest, format!("the plan is outdated: {why}"))
}
