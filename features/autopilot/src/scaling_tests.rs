//! Measures the time of planning for a large cluster, for the figures in `docs/internals/scaling.md`.
//!
//! Run it with `cargo test --profile dist -p flowstone-autopilot scaling -- --ignored --nocapture`.

use std::collections::HashMap;
use std::time::Duration;

use crate::tests::world::{GIB, World};

/// Runs `run`, prints the processor time of this thread, and checks that it is below a second.
fn timed<T>(what: &str, run: impl FnOnce() -> T) -> T {
    let on_processor = || {
        let schedstat = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux");
        Duration::from_nanos(schedstat.split(' ').next().and_then(|time| time.parse().ok()).expect("a number"))
    };
    let start = on_processor();
    let result = run();
    let took = on_processor() - start;
    eprintln!("{what}: {took:?}");
    assert!(took < Duration::from_secs(1) || cfg!(debug_assertions), "{what}");
    result
}

/// Lets `minutes` pass in one step, times the plan, and returns the number of its actions.
fn plan(world: &mut World, what: &str, minutes: u64) -> usize {
    world.now += Duration::from_secs(60 * minutes);
    world.elect();
    world.report();
    let usage = world.usage();
    timed(what, || world.autopilot.step(&world.table, &usage, world.now)).len()
}

#[test]
#[ignore = "measures, with an optimised build and alone; see the top of the file"]
fn measure_planning_for_500_brokers_and_200_000_partitions() {
    let rack = |broker: i32| format!("rack-{}", broker % 10);
    let racks: Vec<String> = (1..=480).map(rack).collect();
    let mut world = World::of_racks(&Vec::from_iter(racks.iter().map(String::as_str)));
    for topic in 0..2_000 {
        // The replicas of a partition are in three racks. Placing them here is quicker than by the controller.
        let mut place = |first: i32| [0, 1, 2].map(|nth| (first + nth) % 10 + 1 + 10 * world.random.below(48) as i32);
        let partitions: Vec<[i32; 3]> = (0..100).map(&mut place).collect();
        world.create_on(&format!("topic-{topic}"), &Vec::from_iter(partitions.iter().map(|it| &it[..])), 0, 0);
    }
    for truth in world.truth.values_mut() {
        let mut skewed = || (world.random.below(1_000) as f64 / 1_000.0).powi(3);
        (truth.bytes, truth.load) = ((skewed() * GIB as f64) as u64, (skewed() * 5_000.0) as u32);
    }
    plan(&mut world, "a new controller", 1);
    plan(&mut world, "a cluster near its balance", 40);

    (481..=500).for_each(|id| world.start(id, &rack(id), "1"));
    plan(&mut world, "20 brokers have just joined", 1);
    assert!(plan(&mut world, "20 empty brokers", 3) > 0);
    let sizes: HashMap<_, _> = world.truth.iter().map(|(tp, truth)| (*tp, truth.bytes)).collect();
    let usage = world.usage();
    let rebalance =
        timed("a rebalance", || world.autopilot.rebalance(&world.table, &usage, &sizes, 100, false, world.now));
    assert!(rebalance.more);

    (1..=50).for_each(|nth| world.kill(nth * 10));
    plan(&mut world, "a rack has just died", 1);
    assert!(plan(&mut world, "a dead rack", 20) > 0);
    world.foreign.extend((1..=500).map(|id| (id, 800 * GIB)));
    plan(&mut world, "a dead rack, and no space anywhere", 1);
}
