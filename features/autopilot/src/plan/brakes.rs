//! The conditions under which nothing moves, and those under which only balancing waits.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_coordination::metadata::upgrade;
use flowstone_protocol::BrokerId;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::Facts;
use super::model::Model;
use crate::action::{Obstacle, ObstacleKind};
use crate::times::roughly;
use crate::watch::split;

/// Returns why nothing may move; nothing if the autopilot may act.
pub(super) fn of_everything(facts: &Facts<'_>) -> Vec<Obstacle> {
    let table = facts.table;
    let why = if let Some((dead, all)) = split(table, &facts.usage.unfit) {
        let (what, remedy) = match table.brokers().any(|broker| facts.usage.unfit.cannot_store(broker.id)) {
            true => ("have a faulty disk or are down, which may have one cause", "repair them, or stop them and"),
            false => ("are dead, which may be a split of the network", "start them, or"),
        };
        format!("{dead} of {all} brokers {what}; {remedy} use `flowstone broker-admin replace`")
    } else if table.archive().is_restoring() {
        "the cluster is being restored from a backup; `flowstone archive status` shows the progress".to_owned()
    } else if upgrade::is_under_way(table) {
        "the brokers run different releases; upgrade the remaining ones".to_owned()
    } else {
        return Vec::new();
    };
    let holders =
        table.brokers().map(|it| it.id).filter(|it| table.load(*it).replicas > 0 && !table.is_maintained(*it));
    let unhealed = holders.filter_map(|broker| {
        facts.watch.dead_for(broker, facts.now).filter(|time| *time >= facts.settings.dead_after)?;
        let text = format!("{}, and is not healed: {why}", facts.watch.describe_loss(broker, facts.now));
        Some(Obstacle { kind: ObstacleKind::CannotHeal, broker: Some(broker), text })
    });
    let brake = Obstacle { kind: ObstacleKind::Brake, broker: None, text: format!("nothing moves: {why}") };
    unhealed.chain([brake]).collect()
}

/// Returns whether no broker has come, gone or restarted for a while. Brokers that are added together, and a rolling
/// restart, then count as one event.
pub(super) fn has_settled(facts: &Facts<'_>) -> bool {
    facts.now.saturating_duration_since(facts.watch.live_since) >= facts.times.settle
        || is_injected(Bug::PlanWithoutLoads)
}

/// Returns what balancing waits for, if anything.
pub(super) fn of_balancing(
    facts: &Facts<'_>,
    model: &Model<'_>,
    until_overdue: &BTreeMap<BrokerId, Duration>,
) -> Option<Obstacle> {
    let Facts { table, watch, times, now, .. } = *facts;
    let waits = |broker: Option<BrokerId>, until: String| {
        Some(Obstacle { kind: ObstacleKind::Waiting, broker, text: format!("balancing waits until {until}") })
    };
    let holds = |broker: BrokerId| table.load(broker).replicas > 0;
    if let Some((broker, _)) = until_overdue.iter().find(|(broker, left)| !left.is_zero() && holds(**broker)) {
        return waits(Some(*broker), format!("broker {broker} is back or healed"));
    }
    if let Some(broker) = table.brokers().find(|broker| broker.draining && !broker.fenced && holds(broker.id)) {
        return waits(Some(broker.id), format!("broker {} is drained", broker.id));
    }
    if is_injected(Bug::PlanWithoutLoads) {
        return None;
    }
    if let Some(broker) = facts.loads.silent(table, &times, now) {
        return waits(Some(broker), format!("broker {broker} has reported its loads"));
    }
    if !has_settled(facts) {
        return waits(None, format!("the same brokers have been running for {}", roughly(times.settle)));
    }
    // Whatever the loads turn out to be, a new broker needs its share.
    let has_new_broker = watch.has_new_broker || model.hosts.iter().any(|host| host.receives && host.held.is_empty());
    let left = times.window.saturating_sub(now.saturating_duration_since(watch.began));
    if !left.is_zero() && !has_new_broker && !watch.is_balancing {
        return waits(None, format!("this controller has watched the loads for {} more", roughly(left)));
    }
    None
}
