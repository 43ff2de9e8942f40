//! Checks what every plan guarantees, whatever the state of the cluster.
//!
//! Every build checks the invariants that guard data. Only debug builds check the others: the controller refuses an
//! action that breaks one of them, or the action only places replicas badly.

use std::collections::HashSet;

use flowstone_coordination::metadata::change::Rule;
use flowstone_coordination::metadata::ranking::Ranking;
use flowstone_coordination::metadata::table::METADATA_PARTITION;
use flowstone_protocol::BrokerId;

use super::Facts;
use super::model::Model;
use crate::action::{Action, ActionKind, brokers};
use crate::watch::{is_lost, is_up};

/// Panics if the `actions` that were planned with `model` break an invariant. `copies_max` is the plan's limit on new
/// replicas.
pub(super) fn check(model: &Model<'_>, facts: &Facts<'_>, actions: &[Action], copies_max: usize) {
    let moves = || actions.iter().filter(|action| matches!(action.kind, ActionKind::Move | ActionKind::Lead));
    for action in moves() {
        assert_eq!(keeps_data(facts, action), Ok(()), "{action:?}");
        debug_assert_eq!(obeys_rules(model, facts, action), Ok(()), "{action:?}");
    }
    debug_assert!(moves().flat_map(added).count() <= copies_max, "more than {copies_max} copies: {actions:?}");
    debug_assert!(has_distinct_partitions(actions), "a partition has two actions: {actions:?}");
    debug_assert!(is_consistent(model), "the hosts and the partitions disagree on where the replicas are");
}

fn ensure(holds: bool, fault: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(fault) }
}

fn added(action: &Action) -> impl Iterator<Item = BrokerId> {
    action.to.iter().copied().filter(|broker| !action.from.contains(broker))
}

fn keeps_data(facts: &Facts<'_>, action: &Action) -> Result<(), &'static str> {
    let (table, unfit) = (facts.table, &facts.usage.unfit);
    let replicas = table.partition(action.tp).ok_or("the partition is unknown")?.replicas();
    ensure(action.to.len() == replicas.len(), "the number of replicas changes")?;
    let up = replicas.iter().filter(|place| is_up(table, unfit, place)).count();
    ensure(up > replicas.len() / 2, "the partition has no majority")
}

fn obeys_rules(model: &Model<'_>, facts: &Facts<'_>, action: &Action) -> Result<(), &'static str> {
    let (table, unfit) = (facts.table, &facts.usage.unfit);
    let Action { from, to, .. } = action;
    let entry = table.partition(action.tp).ok_or("the partition is unknown")?;
    ensure(*from == brokers(entry.replicas()), "the partition has other replicas")?;
    ensure(!entry.is_changing(), "the partition is being moved")?;

    let host = |broker: BrokerId| model.host(broker).map(|host| &model.hosts[host]);
    let ranking = if action.rule == Rule::Heal { Ranking::Heal } else { Ranking::Improve };
    let is_admitted = |broker: BrokerId| host(broker).is_some_and(|host| ranking.admits(host.condition));
    ensure(added(action).all(is_admitted), "a target may not get replicas")?;
    let is_once = |broker: BrokerId| to.iter().filter(|other| **other == broker).count() == 1;
    ensure(added(action).all(is_once), "a target gets two replicas")?;

    if action.rule == Rule::Heal {
        let is_dead = |broker: &BrokerId| table.broker(*broker).is_some_and(|known| is_lost(known, unfit));
        return ensure(from.iter().all(|broker| to.contains(broker) || is_dead(broker)), "a live broker is healed");
    }
    ensure(entry.replicas().iter().all(|place| is_up(table, unfit, place)), "a replica is down")?;
    ensure(model.is_manual || !entry.is_pinned(), "the partition is pinned")?;
    let fullest_rack = |brokers: &[BrokerId]| {
        let racks = || brokers.iter().map(|broker| host(*broker).map(|host| host.rack));
        racks().map(|rack| racks().filter(|other| *other == rack).count()).max()
    };
    ensure(fullest_rack(to) <= fullest_rack(from), "a rack gets more crowded")?;
    // The order of the metadata's voters follows the controller.
    let keeps_leader = to[0] == from[0] || action.tp == METADATA_PARTITION;
    ensure(keeps_leader || host(to[0]).is_some_and(|host| host.leads), "the preferred leader may not lead")
}

fn has_distinct_partitions(actions: &[Action]) -> bool {
    let mut seen = HashSet::new();
    actions.iter().all(|action| seen.insert(action.tp))
}

fn is_consistent(model: &Model<'_>) -> bool {
    let holds_its_own = model.hosts.ids().all(|host| {
        let held = &model.hosts[host].held;
        held.is_sorted() && held.iter().all(|part| model.places_of(&model.parts[*part]).contains(&host))
    });
    holds_its_own && model.hosts.iter().map(|host| host.held.len()).sum::<usize>() == model.places.len()
}

#[cfg(test)]
mod tests {
    use flowstone_coordination::metadata::commands::MetadataCommand;

    use super::super::build;
    use super::*;
    use crate::loads::Loads;
    use crate::tests::world::World;
    use crate::times::Times;
    use crate::watch::Watch;

    #[test]
    fn each_broken_invariant_is_named() {
        let mut world = World::of_racks(&["a", "b", "c", "c", "a", "c", "c", "c"]);
        world.create_on("t", &[&[1, 2, 3], &[1, 2, 6], &[1, 6, 7], &[1, 2, 3], &[1, 2, 8]], 0, 0);
        world.create_pinned("pinned", &[&[1, 2, 3]], 0, 0);
        let wanted = world.move_of("t", 3, &[1, 2, 4]);
        world.run(MetadataCommand::ShiftPartition(wanted));
        world.kill(6);
        world.kill(7);
        world.degraded.insert(8);
        let (table, usage, now) = (&world.table, world.usage(), world.now);
        let (loads, watch, settings) = (Loads::new(now), Watch::new(now), table.autopilot_settings());
        let facts =
            Facts { table, usage: &usage, loads: &loads, watch: &watch, settings, times: Times::of(table), now };
        let model = build::model(&facts, None, 0);

        let fault = |topic: &str, partition: i32, rule: Rule, to: &[i32]| {
            let action = Action {
                kind: ActionKind::Move,
                rule,
                topic: topic.to_owned(),
                tp: world.tp(topic, partition),
                from: world.replicas(topic, partition).into_iter().map(BrokerId::new).collect(),
                to: to.iter().copied().map(BrokerId::new).collect(),
                bytes: 0,
                reason: String::new(),
            };
            keeps_data(&facts, &action).and_then(|()| obeys_rules(&model, &facts, &action)).err()
        };
        assert_eq!(fault("t", 0, Rule::Replicas, &[1, 2, 4]), None);
        assert_eq!(fault("t", 1, Rule::Heal, &[1, 2, 8]), None);
        assert_eq!(fault("t", 0, Rule::Replicas, &[1, 2]), Some("the number of replicas changes"));
        assert_eq!(fault("t", 2, Rule::Heal, &[1, 2, 3]), Some("the partition has no majority"));
        assert_eq!(fault("t", 3, Rule::Replicas, &[5, 2, 4]), Some("the partition is being moved"));
        assert_eq!(fault("t", 0, Rule::Replicas, &[1, 2, 8]), Some("a target may not get replicas"));
        assert_eq!(fault("t", 0, Rule::Replicas, &[1, 4, 4]), Some("a target gets two replicas"));
        assert_eq!(fault("t", 0, Rule::Heal, &[1, 2, 4]), Some("a live broker is healed"));
        assert_eq!(fault("t", 1, Rule::Replicas, &[5, 2, 6]), Some("a replica is down"));
        assert_eq!(fault("pinned", 0, Rule::Replicas, &[1, 2, 4]), Some("the partition is pinned"));
        assert_eq!(fault("t", 0, Rule::Replicas, &[1, 2, 5]), Some("a rack gets more crowded"));
        assert_eq!(fault("t", 4, Rule::Leaders, &[8, 2, 1]), Some("the preferred leader may not lead"));
    }
}
