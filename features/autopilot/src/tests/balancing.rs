//! Rules 4 and 5, and the goal of a cluster that grows.

use flowstone_basics::random::Random;
use flowstone_protocol::BrokerId;

use super::world::{GIB, World};
use crate::{ActionKind, ObstacleKind, Rule};

/// Returns the highest of `values` as a multiple of their mean.
fn peak(values: impl Iterator<Item = f64> + Clone) -> f64 {
    values.clone().fold(0.0, f64::max) * values.clone().count() as f64 / values.sum::<f64>()
}

#[test]
fn three_skewed_brokers_grow_to_five_with_few_bytes_and_then_rest() {
    for seed in 0..12 {
        let mut world = World::of(3);
        (world.random, world.noise, world.copy_rate) = (Random::from_seed(seed), 0.5, 4 * GIB);
        world.create("t", if seed % 2 == 0 { 60 } else { 24 }, 3, 0, 0);
        let mut random = Random::from_seed(seed);
        let mut skewed = || 1.0 + 30.0 * (random.below(1_000) as f64 / 1_000.0).powi(3);
        for truth in world.truth.values_mut() {
            let load = skewed();
            truth.load = (load * 2_000.0) as u32;
            truth.bytes = (if seed % 3 == 0 { load } else { skewed() } * GIB as f64 / 2.0) as u64;
        }
        world.pass(40);
        let least = world.shares().iter().map(|share| share.1).sum::<u64>() * 2 / 5;
        world.add(4);
        world.add(5);
        assert_eq!(world.pass(2), []);
        let first = world.pass(1);
        assert!(!first.is_empty(), "seed {seed}: a new broker needs no window");
        let copied: u64 = first.iter().chain(&world.pass(90)).map(|action| action.bytes).sum();

        let shares = world.shares();
        let peaks = (peak(shares.iter().map(|share| share.0)), peak(shares.iter().map(|share| share.1 as f64)));
        assert!(peaks.0 <= 1.15 && peaks.1 <= 1.15, "seed {seed}: {peaks:?}");
        assert!(copied as f64 <= 1.3 * least as f64, "seed {seed}: {copied} bytes for {least}");
        assert_eq!(world.pass(300), [], "seed {seed}");
    }
}

/// Returns two brokers with 20 partitions of equal load on both. The first leads `led` of them.
fn leading(led: usize) -> World {
    let mut world = World::of(2);
    let partitions: Vec<&[i32]> =
        (0..20).map(|partition| if partition < led { &[1, 2][..] } else { &[2, 1] }).collect();
    world.create_on("t", &partitions, GIB, 10_000);
    world
}

#[test]
fn balancing_starts_at_twenty_per_cent_and_stops_at_ten() {
    // Each leadership beyond ten puts the first broker 4.3 % above the mean.
    assert_eq!(leading(14).pass(60), []);
    let mut world = leading(15);
    let actions = world.pass(60);
    assert!(actions.iter().all(|action| (action.kind, action.rule) == (ActionKind::Lead, Rule::Leaders)));
    assert_eq!(actions[0].reason, "broker 1 has 121% of the mean load, and broker 2 has 79%");
    assert_eq!(world.counts(), [(20, 12), (20, 8)]);
}

#[test]
#[cfg(debug_assertions)]
fn injected_lack_of_a_band_moves_a_cluster_that_is_within_it() {
    use flowstone_storage::injected_bugs::{Bug, inject};

    inject([Bug::BalanceWithoutBand]);
    assert!(!leading(14).pass(60).is_empty());
}

#[test]
fn burst_of_load_moves_nothing_and_lasting_load_does() {
    let mut world = leading(10);
    world.pass(40);
    let set = |world: &mut World, load| (0..10).for_each(|partition| world.truth_of("t", partition).load = load);
    set(&mut world, 50_000);
    assert_eq!(world.pass(3), []);
    set(&mut world, 10_000);
    assert_eq!(world.pass(40), []);
    set(&mut world, 50_000);
    assert!(!world.pass(30).is_empty());
}

#[test]
fn new_controller_waits_a_window_for_the_loads() {
    let mut world = leading(20);
    world.pass(20);
    world.new_controller();
    assert_eq!(world.pass(29), []);
    assert!(!world.pass(1).is_empty());
}

#[test]
fn leaderships_move_instead_of_replicas_if_they_are_enough() {
    let mut world = World::of(4);
    let partitions: Vec<&[i32]> = [&[1, 2][..], &[3, 4]].repeat(10);
    world.create_on("t", &partitions, GIB, 10_000);
    let actions = world.pass(60);
    assert!(!actions.is_empty() && actions.iter().all(|action| action.kind == ActionKind::Lead), "{actions:?}");
}

#[test]
fn degraded_broker_gets_no_leadership() {
    let mut world = leading(20);
    world.degraded.insert(2);
    assert_eq!(world.pass(60), []);
    assert_eq!(world.rebalance(100, false).moves, []);
    world.degraded.clear();
    assert!(!world.pass(1).is_empty());
}

#[test]
fn partition_rests_after_a_move_and_after_a_leader_transfer() {
    let mut world = leading(20);
    world.pass(29);
    for partition in 0..20 {
        let tp = world.tp("t", partition);
        world.autopilot.leader_transferred(tp, world.now);
    }
    assert_eq!(world.pass(29), []);
    assert!(!world.pass(1).is_empty());

    let mut world = World::of(1);
    world.create("t", 4, 1, GIB, 0);
    world.add(2);
    let moved = world.pass(5);
    assert_eq!(moved.len(), 2);
    moved.iter().for_each(|action| world.truth.entry(action.tp).or_default().bytes *= 20);
    assert_eq!(world.pass(28), []);
    assert!(!world.pass(2).is_empty());
}

#[test]
fn load_is_shared_by_cores_and_bytes_by_disks() {
    let mut world = World::of(1);
    world.create("busy", 40, 1, 0, 10_000);
    world.create("large", 40, 1, GIB, 0);
    world.cores.insert(2, 12);
    world.disks.insert(2, 250 * GIB);
    world.add(2);
    world.pass(30);
    let (load, bytes) = world.shares()[1];
    assert!((290_000.0..=310_000.0).contains(&load) && (7..=8).contains(&(bytes / GIB)), "{load} {bytes}");
    assert!(world.autopilot.measured().busy.contains(&BrokerId::new(1)), "it has most of the bytes");
}

#[test]
fn idle_cluster_evens_out_counts_and_spreads_each_topic() {
    let mut world = World::of(3);
    for name in ["a", "b", "c"] {
        world.create(name, 12, 2, 100, 10);
    }
    world.add(4);
    world.pass(10);
    assert!(
        world.counts().iter().all(|(replicas, leads)| (17..=20).contains(replicas) && *leads == 9),
        "{:?}",
        world.counts()
    );
    for name in ["a", "b", "c"] {
        let here = (0..12).filter(|partition| world.replicas(name, *partition).contains(&4)).count();
        assert!((5..=7).contains(&here), "{name}: {here}");
    }
    assert_eq!(world.pass(100), []);
}

#[test]
fn small_loads_and_nearly_empty_disks_move_nothing() {
    let moves = |bytes: u64, load: u32| {
        let mut world = World::of(2);
        world.create_on("used", &[&[1][..]; 8], bytes, load);
        world.create_on("unused", &[&[2][..]; 8], 0, 0);
        world.pass(40).len()
    };
    assert_eq!(moves(10 << 20, 1_000), 0);
    assert!(moves(20 << 20, 1_000) > 0 && moves(10 << 20, 2_000) > 0);
}

#[test]
fn counts_do_not_undo_a_balance_when_load_or_size_wanders_across_its_floor() {
    // Each row has the load and the bytes of the light partitions, as they follow each other for three hours each.
    let rows = [[(1_000, 0), (400, 0), (700, 0), (0, 0)], [(0, 12 << 20), (0, 4 << 20), (0, 9 << 20), (0, 1 << 20)]];
    for row in rows {
        // Two heavy partitions weigh as much as eight light ones.
        let mut world = World::of(2);
        world.create_on("heavy", &[&[1][..]; 2], 0, 0);
        world.create_on("light", &[&[2][..]; 8], 0, 0);
        let heavy = world.tp("heavy", 0).topic;
        for (load, bytes) in row.repeat(2) {
            for (tp, truth) in &mut world.truth {
                let factor = if tp.topic == heavy { 4 } else { 1 };
                (truth.load, truth.bytes) = (load * factor, bytes * u64::from(factor));
            }
            assert_eq!(world.pass(180), [], "{load} {bytes}");
        }
        world.add(3);
        assert!(!world.pass(5).is_empty(), "a new broker gets its share below the floor too");
    }
}

#[test]
fn partitions_that_are_idle_for_a_night_do_not_even_out_counts() {
    let mut world = World::of(2);
    world.create_on("always", &[&[1], &[2]], 0, 100_000);
    world.create_on("few", &[&[1][..]; 2], 0, 40_000);
    world.create_on("many", &[&[2][..]; 8], 0, 10_000);
    assert_eq!(world.pass(40), []);
    world.truth.values_mut().filter(|truth| truth.load < 100_000).for_each(|truth| truth.load = 0);
    assert_eq!(world.pass(600), []);
}

#[test]
fn too_hot_partition_is_named_and_stays() {
    let mut world = World::of(3);
    world.create_on("hot", &[&[1]], 0, 900_000);
    world.create_on("others", &[&[1][..]; 12], 0, 70_000);
    world.noise = 0.3;
    world.pass(60);
    assert_eq!((world.replicas("hot", 0), world.counts()), (vec![1], vec![(1, 1), (6, 6), (6, 6)]));
    world.assert_obstacle(ObstacleKind::HotPartition, "topic `hot` partition 0 alone has 1");
    assert_eq!(world.pass(300), []);
}
