//! Converts the autopilot's status to the messages for clients.

use std::collections::HashMap;

use flowstone_autopilot::{
    Action, ActionKind, BrokerStatus, MoveStatus, Obstacle, ObstacleKind, Outcome, Rule, Status,
};
use flowstone_broker_node::admin::moves::replicas_on;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::metadata::usage::Usage;
use flowstone_protocol::{BrokerId, Timestamp, pb};

/// Maximum length of the lists of moves, of advice and of obstacles.
const LISTED_MAX: usize = 1_000;

/// Returns the description that `controller` gives at the time `now`. Reads every partition.
pub(crate) fn response(
    status: &Status,
    table: &MetadataTable,
    usage: &Usage,
    controller: BrokerId,
    now: Timestamp,
) -> pb::DescribeAutopilotResponse {
    let (mut leaders, mut pinned_partitions) = (HashMap::<BrokerId, u32>::new(), 0);
    for (_, _, entry) in table.entries() {
        pinned_partitions += u32::from(entry.is_pinned());
        if let Some(leader) = entry.leader() {
            *leaders.entry(leader.broker).or_default() += 1;
        }
    }
    let brokers = status.brokers.iter().filter_map(|it| {
        let (known, disk) = (table.broker(it.broker)?, it.disk.filter(|disk| disk.total_bytes > 0));
        let disk = disk.filter(|_| !known.fenced);
        Some(pb::AutopilotBroker {
            broker_id: it.broker.get(),
            rack: known.rack.clone(),
            alive: !known.fenced,
            draining: known.draining,
            degraded: usage.degraded.contains(&it.broker),
            maintenance_until_ms: it.maintained_until.map(Timestamp::get),
            replicas: replicas_on(table, it.broker),
            leaders: leaders.get(&it.broker).copied().filter(|_| !known.fenced).unwrap_or(0),
            load: load_share(it),
            cores: it.cores.map(f64::from),
            stored_bytes: it.bytes,
            disk_used_bytes: disk.map(|disk| disk.total_bytes.saturating_sub(disk.free_bytes)),
            disk_total_bytes: disk.map(|disk| disk.total_bytes),
            disk_full: disk.is_some_and(|disk| disk.is_full),
        })
    });
    let actions = status.history.iter().map(|past| pb::AutopilotAction {
        at_ms: past.at.get(),
        step: Some(step(&past.action)),
        error: if let Outcome::Refused(why) = &past.outcome { why.clone() } else { String::new() },
        outcome: past.outcome.as_str().to_owned(),
    });
    let obstacles = status.obstacles.iter().filter_map(|it| {
        let (rule, broker_id) = (broken_rule(it)?.as_str().to_owned(), it.broker.map(BrokerId::get));
        Some(pb::AutopilotObstacle { rule, what: it.text.clone(), remedy: String::new(), broker_id })
    });
    pb::DescribeAutopilotResponse {
        mode: status.settings.mode.to_string(),
        paused: status.is_paused,
        controller_id: controller.get(),
        planned_at_ms: status.plan_age.map(|age| now.get() - age.as_millis() as i64),
        window_ms: status.settings.window.as_millis() as i64,
        dead_after_ms: status.settings.dead_after.as_millis() as i64,
        disk_max_percent: status.settings.disk_max_percent.into(),
        brokers: brokers.collect(),
        moves: status.moves.iter().take(LISTED_MAX).map(running).collect(),
        moves_total: status.moves.len() as u32,
        advice: status.advice.iter().take(LISTED_MAX).map(step).collect(),
        advice_total: status.advice.len() as u32,
        obstacles: obstacles.take(LISTED_MAX).collect(),
        brakes: status.obstacles.iter().filter(|it| broken_rule(it).is_none()).map(|it| it.text.clone()).collect(),
        actions: actions.collect(),
        pinned_partitions,
    }
}

/// Returns the share of its cores that a broker's load takes; `None` if that is unknown.
pub(crate) fn load_share(broker: &BrokerStatus) -> Option<f64> {
    Some(broker.load? as f64 / 1e6 / f64::from(broker.cores?))
}

/// Returns the rule that the autopilot cannot keep; `None` if it only holds back.
pub(crate) fn broken_rule(obstacle: &Obstacle) -> Option<Rule> {
    match obstacle.kind {
        ObstacleKind::CannotHeal => Some(Rule::Heal),
        ObstacleKind::DiskFull => Some(Rule::Disks),
        ObstacleKind::Racks => Some(Rule::Racks),
        ObstacleKind::HotPartition | ObstacleKind::Unbalanced => Some(Rule::Replicas),
        ObstacleKind::Brake | ObstacleKind::Waiting => None,
    }
}

/// Returns the kind of an action as clients and metrics name it. The reason says why a move was cancelled.
pub(crate) fn kind_name(kind: ActionKind) -> &'static str {
    if kind == ActionKind::GiveUp { ActionKind::Cancel } else { kind }.as_str()
}

fn step(action: &Action) -> pb::AutopilotStep {
    pb::AutopilotStep {
        kind: kind_name(action.kind).to_owned(),
        rule: action.rule.as_str().to_owned(),
        topic: action.topic.clone(),
        partition: action.tp.partition.get(),
        from: ids(&action.from),
        to: ids(&action.to),
        bytes: Some(action.bytes),
        reason: action.reason.clone(),
    }
}

fn running(moving: &MoveStatus) -> pb::AutopilotStep {
    pb::AutopilotStep {
        kind: kind_name(ActionKind::Move).to_owned(),
        rule: moving.rule.as_str().to_owned(),
        topic: moving.topic.clone(),
        partition: moving.tp.partition.get(),
        from: ids(&moving.from),
        to: ids(&moving.to),
        bytes: moving.bytes_total,
        reason: moving.reason.clone(),
    }
}

fn ids(brokers: &[BrokerId]) -> Vec<i32> {
    brokers.iter().map(|broker| broker.get()).collect()
}
