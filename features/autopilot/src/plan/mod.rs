//! The planner: a pure function from [`Facts`] to a [`Plan`].
//!
//! It builds a [`Model`] of the cluster as it will be once all moves have ended. The rules then change that model, one
//! after another. The difference is the plan, of which a part begins now.

mod balance;
mod brakes;
mod build;
mod cancels;
mod disks;
mod heal;
mod ids;
mod invariants;
mod leader_counts;
mod model;
mod pace;
mod racks;

use std::collections::HashMap;
use std::time::Instant;

use flowstone_coordination::config::autopilot::Settings;
use flowstone_coordination::metadata::change::Rule;
use flowstone_coordination::metadata::commands::PlannedMove;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::metadata::usage::Usage;
use flowstone_protocol::{BrokerId, TopicPartition};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use self::balance::Band;
use crate::action::{Action, ActionKind, Obstacle};
use crate::loads::Loads;
use crate::times::Times;
use crate::watch::Watch;
use crate::{BAND_START, BAND_STOP};

/// Number of new replicas that the autopilot plans ahead. It begins fewer. Looking further lets it move two replicas of
/// a partition at once, before the partition rests.
const LOOK_AHEAD: usize = 400;

/// The planner's input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts<'a> {
    pub(crate) table: &'a MetadataTable,
    pub(crate) usage: &'a Usage,
    pub(crate) loads: &'a Loads,
    pub(crate) watch: &'a Watch,
    pub(crate) settings: Settings,
    pub(crate) times: Times,
    pub(crate) now: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) actions: Vec<Action>,
    pub(crate) obstacles: Vec<Obstacle>,
    /// Whether balancing goes on; `None` if the balance was not examined.
    pub(crate) is_balancing: Option<bool>,
    /// Whether sizes have weight; `None` if they were not examined.
    pub(crate) weighs_bytes: Option<bool>,
}

/// The plan of `partition rebalance`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rebalance {
    /// First the moves that copy replicas, then those that only change the preferred leader. Begin them with
    /// `MetadataCommand::ShiftPartition`, which pins nothing.
    pub moves: Vec<PlannedMove>,
    /// The reason for each of `moves`, in the same order.
    pub reasons: Vec<String>,
    /// Partitions whose leader is not the planned preferred one, each with the broker that can take over now.
    pub transfers: Vec<(TopicPartition, BrokerId)>,
    /// Whether the plan has stopped at a limit, so that the next one will have more moves.
    pub more: bool,
}

/// Plans what the autopilot does now.
pub(crate) fn plan(facts: &Facts<'_>) -> Plan {
    let mut obstacles = brakes::of_everything(facts);
    if !obstacles.is_empty() {
        return Plan { obstacles, ..Plan::default() };
    }
    let overdue = facts.watch.until_overdue(facts.table, facts.now);
    let mut actions = cancels::due(facts, &overdue);
    let mut model = build::model(facts, None, LOOK_AHEAD);
    obstacles.extend(heal::apply(&mut model, facts, &overdue));
    obstacles.extend(disks::apply(&mut model, facts));
    if brakes::has_settled(facts) {
        obstacles.extend(racks::apply(&mut model, facts));
    }
    let running = pace::running(facts);
    let is_repairing =
        !model.drafts.is_empty() || running.iter().any(|run| run.rule.is_some_and(|it| it < Rule::Leaders));
    let mut is_balancing = None;
    match brakes::of_balancing(facts, &model, &overdue) {
        _ if is_repairing => {}
        Some(obstacle) => obstacles.push(obstacle),
        None => {
            let was_balancing = facts.watch.is_balancing;
            let band = match is_injected(Bug::BalanceWithoutBand) {
                true => Band::NONE,
                false => Band { start: if was_balancing { BAND_STOP } else { BAND_START }, stop: BAND_STOP },
            };
            let balanced = balance::apply(&mut model, band, true);
            let is_moving = !model.drafts.is_empty() || running.iter().any(|run| run.rule.is_some());
            // A partition that rests now may be the one that completes the balance.
            let rests = !facts.watch.moved.is_empty() || !facts.watch.led.is_empty();
            is_balancing = Some(is_moving || (was_balancing && !balanced.is_even && rests));
            obstacles.extend(balanced.hot);
            obstacles.extend(balanced.uneven.filter(|_| !is_moving));
        }
    }
    actions.extend(pace::admitted(&model, &running));
    invariants::check(&model, facts, &actions, LOOK_AHEAD);
    obstacles.sort_by_key(|obstacle| obstacle.kind);
    Plan { actions, obstacles, is_balancing, weighs_bytes: Some(model.weighs_bytes) }
}

/// Plans `partition rebalance`. With `copies_max` of `None`, only leaders change.
pub(crate) fn rebalance(
    facts: &Facts<'_>,
    sizes: &HashMap<TopicPartition, u64>,
    copies_max: Option<usize>,
) -> Rebalance {
    let mut model = build::model(facts, Some(sizes), copies_max.unwrap_or(0));
    if copies_max.is_some() {
        disks::apply(&mut model, facts);
        racks::apply(&mut model, facts);
    }
    balance::apply(&mut model, Band::NONE, copies_max.is_some());

    let mut actions: Vec<Action> = model.drafts.iter().filter_map(|draft| model.action(draft)).collect();
    actions.sort_by(|a, b| {
        (a.kind == ActionKind::Lead, &a.topic, a.tp).cmp(&(b.kind == ActionKind::Lead, &b.topic, b.tp))
    });
    invariants::check(&model, facts, &actions, copies_max.unwrap_or(0));
    let transfers = model.parts.iter().filter(|part| part.may_reorder).filter_map(|part| {
        let preferred = &model.hosts[model.places_of(part)[0]];
        let could_lead = preferred.leads && part.is_stored_on(preferred.id);
        (part.entry.leader()?.broker != preferred.id && could_lead).then_some((part.tp, preferred.id))
    });
    let reason = |action: &Action| match facts.table.partition(action.tp) {
        Some(entry) if entry.is_pinned() => format!("{}; it is pinned, and its pin moves with it", action.reason),
        _ => action.reason.clone(),
    };
    Rebalance {
        reasons: actions.iter().map(reason).collect(),
        moves: actions
            .into_iter()
            .map(|Action { topic, tp, from, to, .. }| PlannedMove { topic, tp, from, to })
            .collect(),
        transfers: transfers.collect(),
        more: model.is_cut_short,
    }
}
