//! Properties of the autopilot and of `rebalance` on random clusters under random events.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_coordination::metadata::commands::MetadataCommand;
use flowstone_coordination::metadata::table::METADATA_PARTITION;
use flowstone_protocol::BrokerId;

use super::world::{GIB, World};
use crate::{Action, ActionKind, ObstacleKind, Rule};

fn random_world(random: &mut Random) -> World {
    let racks = &["a", "b", "c", "d"][..random.within(1, 4) as usize];
    let brokers = random.within(3, 9) as usize;
    let mut world = World::of_racks(&Vec::from_iter((0..brokers).map(|_| random.one_of(racks))));
    (world.random, world.noise) = (Random::from_seed(random.bits()), 0.2);
    world.copy_rate = random.one_of(&[5 * GIB, u64::MAX]);
    world.set("autopilot.dead_after", "4m");
    world.set("autopilot.window", "10m");
    for topic in 0..random.within(1, 4) {
        let (bytes, load) = (random.one_of(&[1, GIB, 30 * GIB]), random.one_of(&[1, 50_000]));
        let (name, partitions) = (format!("t{topic}"), random.within(1, 10) as i32);
        world.create(&name, partitions as usize, random.one_of(&[1, 2, 3, 3, 3, 5]).min(brokers), 0, 0);
        for partition in 0..partitions {
            let truth = world.truth_of(&name, partition);
            (truth.bytes, truth.load) = (random.below(bytes), random.below(load) as u32);
        }
    }
    for (id, (_, bytes)) in (1..).zip(world.shares()) {
        world.disks.insert(id, (bytes + 20 * GIB) * random.within(11, 30) / 10);
        world.cores.insert(id, random.one_of(&[4, 4, 8]));
    }
    world
}

fn random_event(world: &mut World, random: &mut Random) {
    let brokers = world.table.brokers().count() as u64;
    let id = random.within(1, brokers) as i32;
    match random.below(24) {
        0..=2 => world.kill(id),
        3 | 4 => world.revive(id),
        5 => world.start(brokers as i32 + 1, random.one_of(&["a", "b", "c"]), "1"),
        6 => world.new_controller(),
        7 => world.maintain(id, random.one_in(2).then_some(Duration::from_secs(600))),
        8 => world.degraded = [id].into(),
        9 => world.stuck = [id].into(),
        10 => world.silent = [id].into(),
        11 => {
            // A person pins a partition where it is. That fails if it is being moved.
            let wanted = world.move_of("t0", 0, &world.replicas("t0", 0));
            drop(world.try_run(MetadataCommand::MovePartition(wanted)));
        }
        _ => {}
    }
}

/// Checks an action before it is carried out.
fn check(world: &World, action: &Action) -> Result<(), &'static str> {
    let table = &world.table;
    let entry = table.partition(action.tp).ok_or("unknown partition")?;
    let is_dead = |id: &BrokerId| table.broker(*id).is_none_or(|broker| broker.fenced);
    let holds = |id: &BrokerId| table.load(*id).replicas + table.load(*id).leaving > 0;
    let counted: Vec<BrokerId> = table.brokers().map(|it| it.id).filter(|id| !is_dead(id) || holds(id)).collect();
    let ensure = |is_true: bool, fault| is_true.then_some(()).ok_or(fault);
    ensure(counted.iter().filter(|id| is_dead(id)).count() * 3 <= counted.len(), "acts during a split")?;
    if matches!(action.kind, ActionKind::Cancel | ActionKind::GiveUp) {
        return ensure(entry.autopilot_rule().is_some(), "cancels somebody else's move");
    }
    ensure(action.to.len() == action.from.len() && !action.to.iter().any(is_dead), "loses a replica")?;
    ensure(action.from.iter().filter(|id| !is_dead(id)).count() > action.from.len() / 2, "has no majority")?;
    if action.rule == Rule::Heal {
        ensure(action.from.iter().all(|id| is_dead(id) || action.to.contains(id)), "heals a live broker")?;
    } else {
        let crowd = |brokers: &[BrokerId]| {
            let rack = |id: &BrokerId| table.broker(*id).map(|broker| broker.rack.as_str());
            brokers.iter().map(|id| brokers.iter().filter(|other| rack(other) == rack(id)).count()).max()
        };
        ensure(crowd(&action.to) <= crowd(&action.from), "crowds a rack")?;
        ensure(!entry.is_pinned() && !action.from.iter().any(is_dead), "moves what must stay")?;
        let is_to_degraded = action.to[0] != action.from[0] && world.degraded.contains(&action.to[0].get());
        ensure(!is_to_degraded || action.tp == METADATA_PARTITION, "lets a degraded broker lead")?;
    }
    let usage = world.usage();
    for target in action.to.iter().filter(|id| !action.from.contains(id)) {
        let arriving = table.changing().filter(|(_, entry)| entry.joining().any(|place| place.broker == *target));
        let bytes = |tp| world.truth.get(&tp).map_or(0, |truth| truth.bytes);
        let staying = table.entries().filter(|(_, _, entry)| entry.voters().iter().any(|it| it.broker == *target));
        let end: u64 = arriving.map(|(tp, _)| tp).chain(staying.map(|it| it.1)).chain([action.tp]).map(bytes).sum();
        let share_max = if action.rule == Rule::Heal { 0.95 } else { 0.75 };
        ensure(
            bytes(action.tp) == 0 || end as f64 <= share_max * usage.disks[target].total_bytes as f64,
            "fills a disk",
        )?;
    }
    Ok(())
}

/// Runs one seed, and counts its actions.
fn run(seed: u64, seen: &mut BTreeMap<String, usize>) -> Result<(), String> {
    let mut random = Random::from_seed(seed);
    let mut world = random_world(&mut random);
    for minute in 0..150 {
        if minute < 50 {
            random_event(&mut world, &mut random);
        } else if minute == 50 {
            (world.degraded, world.stuck, world.silent) = Default::default();
            // The last broker stays as it is, and may be lost for good.
            let brokers = world.table.brokers().count() as i32;
            (1..brokers).for_each(|id| world.revive(id));
            (1..=brokers).for_each(|id| world.maintain(id, None));
        } else if minute == 60 {
            // From here on, the means are exact. A late action is then one that the planner has caused itself.
            world.noise = 0.0;
            world.new_controller();
        }
        for action in world.plan_minute() {
            let is_late = if minute >= 130 { Err("does not come to rest") } else { Ok(()) };
            check(&world, &action)
                .and(is_late)
                .map_err(|fault| format!("seed {seed}, minute {minute}: {fault}: {action:?}"))?;
            world.carry_out(&action);
            let name = if action.kind == ActionKind::Move { action.rule.as_str() } else { action.kind.as_str() };
            *seen.entry(name.to_owned()).or_default() += 1;
        }
    }
    let status = world.status();
    for broker in world.table.brokers().filter(|it| it.fenced && world.table.load(it.id).replicas > 0) {
        let is_named =
            status.obstacles.iter().any(|it| it.kind == ObstacleKind::CannotHeal && it.broker == Some(broker.id));
        if !is_named {
            return Err(format!(
                "seed {seed}: broker {} is neither healed nor named: {:?}",
                broker.id, status.obstacles
            ));
        }
    }
    Ok(())
}

fn check_seeds(seeds: Range<u64>) {
    let mut seen = BTreeMap::new();
    let faults: Vec<String> = seeds.filter_map(|seed| run(seed, &mut seen).err()).collect();
    assert!(faults.is_empty(), "{faults:#?}");
    assert_eq!(seen.len(), 7, "some kind of action never came: {seen:?}");
}

#[test]
fn every_action_is_safe_and_the_cluster_comes_to_rest() {
    check_seeds(0..40);
}

#[test]
#[ignore = "long: more seeds"]
fn every_action_of_more_clusters_is_safe() {
    check_seeds(40..400);
}

#[test]
#[cfg(debug_assertions)]
fn injected_bugs_break_these_properties() {
    use flowstone_storage::injected_bugs::{Bug, inject};

    let rows = [
        (Bug::IgnoreMovesUnderWay, "fills a disk"),
        (Bug::HealDuringSplit, "during a split"),
        (Bug::PlanWithoutLoads, "fills a disk"),
    ];
    for (bug, part) in rows {
        inject([bug]);
        let is_found = (0..400).any(|seed| run(seed, &mut BTreeMap::new()).is_err_and(|fault| fault.contains(part)));
        assert!(is_found, "{bug:?}");
    }
}

#[test]
fn repeated_rebalance_ends() {
    for seed in 0..150 {
        let mut random = Random::from_seed(seed);
        let mut world = random_world(&mut random);
        world.set("autopilot.mode", "off");
        world.copy_rate = u64::MAX;
        world.add(world.table.brokers().count() as i32 + 1);
        world.pass(random.index(2));
        let ends = (0..10).any(|_| {
            let plan = world.rebalance(100, false);
            world.shift(&plan);
            plan.moves.is_empty()
        });
        assert!(ends, "seed {seed}: {:?}", world.rebalance(100, false));
    }
}
