//! Brokers that run, but cannot serve, and the disks that healing chooses.

use std::time::Duration;

use flowstone_coordination::metadata::unfit::Unfit;
use flowstone_protocol::BrokerId;

use super::world::{GIB, World};
use crate::{ActionKind, ObstacleKind, Rule};

fn set_unfit(world: &mut World, brokers: &[i32], reason: Unfit) {
    world.unfit = brokers.iter().map(|id| (BrokerId::new(*id), reason)).collect();
}

/// Returns `brokers` brokers with one partition on the first three.
fn with_partition(brokers: usize) -> World {
    let mut world = World::of(brokers);
    world.create_on("t", &[&[1, 2, 3]], 100 * GIB, 0);
    world.pass(1);
    world
}

#[test]
fn faulty_disk_of_the_controller_is_healed_after_dead_after() {
    for (fault, word) in [(Unfit::FailedDisk, "failing"), (Unfit::HungDisk, "hanging")] {
        let mut world = with_partition(4);
        set_unfit(&mut world, &[1], fault);
        assert_eq!(world.pass(15), []);
        assert_eq!(world.pass(1)[0].reason, format!("the disk of broker 1 has been {word} for 15m"));
        world.pass(3);
        assert_eq!(world.table.load(BrokerId::new(1)), Default::default());
    }
}

#[test]
fn disk_that_works_for_a_moment_neither_delays_nor_cancels_healing() {
    let mut world = with_partition(4);
    world.copy_rate = GIB;
    let mut kinds = |minutes: usize, failed: &[i32]| {
        set_unfit(&mut world, failed, Unfit::FailedDisk);
        Vec::from_iter(world.pass(minutes).into_iter().filter(|it| it.topic == "t").map(|it| it.kind))
    };
    assert_eq!([kinds(10, &[3]), kinds(1, &[]), kinds(4, &[3])], [[], [], []]);
    assert_eq!(kinds(1, &[3]), [ActionKind::Move]);
    assert_eq!(kinds(2, &[]), []);
    assert_eq!(kinds(1, &[]), [ActionKind::Cancel], "the disk is repaired");
}

#[test]
fn faulty_disks_that_are_not_healed_are_named() {
    let rows: [(usize, &[i32], &str); 2] =
        [(3, &[3], "no other broker can take them"), (5, &[2, 3], "2 of 5 brokers have a faulty disk")];
    for (brokers, failed, why) in rows {
        let mut world = with_partition(brokers);
        set_unfit(&mut world, failed, Unfit::FailedDisk);
        assert_eq!(world.pass(20), []);
        world.assert_obstacle(ObstacleKind::CannotHeal, "the disk of broker 3 has been failing");
        world.assert_obstacle(ObstacleKind::CannotHeal, why);
    }
}

#[test]
fn broker_on_trial_or_unreachable_gets_no_replica() {
    for reason in [Unfit::OnTrial, Unfit::Unreachable] {
        let mut world = with_partition(5);
        set_unfit(&mut world, &[4], reason);
        world.kill(3);
        world.pass(20);
        assert_eq!((world.replicas("t", 0), world.table.load(BrokerId::new(4)).replicas), (vec![1, 2, 5], 0));
    }
}

#[test]
fn healing_prefers_the_disk_that_fills_slowly_but_takes_any_that_has_space() {
    for (brokers, expected) in [(5, 5), (4, 4)] {
        let mut world = World::of(brokers);
        world.create_on("t", &[&[1, 2, 3]], 10 * GIB, 0);
        world.create_pinned("growing", &[&[4]], GIB, 0);
        world.create_pinned("still", &[&[brokers as i32]], 100 * GIB, 0);
        // Both disks are above the limit, and that of broker 5 is the fuller one.
        world.foreign.extend([(4, 700 * GIB), (5, 800 * GIB)]);
        world.kill(3);
        let healing = (0..20).find_map(|_| {
            world.truth_of("growing", 0).bytes += 4 * GIB;
            world.pass(1).into_iter().find(|action| action.rule == Rule::Heal && action.topic == "t")
        });
        assert_eq!(healing.map(|action| action.to[2].get()), Some(expected));
    }
}

#[test]
fn healing_waits_for_an_unreachable_replica_and_advises_no_recovery() {
    let mut world = with_partition(5);
    set_unfit(&mut world, &[2], Unfit::Unreachable);
    world.kill(3);
    world.pass(20);
    assert_eq!(world.replicas("t", 0), [1, 2, 3]);
    world.assert_obstacle(ObstacleKind::CannotHeal, "cannot reach broker 2");
    assert!(world.status().obstacles.iter().all(|it| !it.text.contains("recover")));
    set_unfit(&mut world, &[], Unfit::Unreachable);
    world.pass(5);
    assert!(!world.replicas("t", 0).contains(&3));
}

#[test]
fn plans_are_seconds_apart_while_a_lost_broker_has_replicas() {
    let mut world = with_partition(4);
    world.kill(3);
    world.pass(2);
    world.now += Duration::from_secs(5);
    let usage = world.usage();
    assert_eq!(world.autopilot.step(&world.table, &usage, world.now), []);
    assert_eq!(world.status().plan_age, Some(Duration::ZERO));
}
