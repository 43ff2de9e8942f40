//! Rules 2 and 3: disks and racks.

use super::world::{GIB, World, numbers};
use crate::{ObstacleKind, Rule};

/// Returns each broker's used share of its disk, in per cent.
fn percents(world: &World) -> Vec<u64> {
    world.usage().disks.values().map(|disk| 100 - disk.free_bytes * 100 / disk.total_bytes).collect()
}

#[test]
fn full_disk_sheds_to_disks_that_stay_five_points_below_with_all_moves_under_way() {
    let mut world = World::of(3);
    world.create_on("t", &[&[1][..]; 19], 50 * GIB, 0);
    world.foreign.extend([(2, 690 * GIB), (3, 690 * GIB)]);
    world.copy_rate = 5 * GIB;
    let actions = world.pass(20);
    assert_eq!(actions[0].reason, "the disk of broker 1 is 95% full, which is above 80%");
    assert_eq!(percents(&world), [85, 74, 74]);
    world.assert_obstacle(ObstacleKind::DiskFull, "the disk of broker 1 is 85% full");
}

#[test]
fn disk_sheds_the_smallest_partition_that_is_enough_once() {
    let mut world = World::of(2);
    world.create_on("t", &[&[1][..]; 4], 0, 0);
    for (partition, gib) in [(0, 400), (1, 10), (2, 60), (3, 380)] {
        world.truth_of("t", partition).bytes = gib * GIB;
    }
    world.copy_rate = 10 * GIB;
    let moved: Vec<_> = world.pass(20).iter().map(|action| (action.rule, action.tp.partition.get())).collect();
    assert_eq!(moved, [(Rule::Disks, 2)]);
}

#[test]
fn growing_disk_sheds_before_it_passes_the_limit() {
    let mut world = World::of(2);
    world.create_on("t", &[&[1][..]; 4], 150 * GIB, 0);
    let first = (0..25).find_map(|_| {
        world.truth.values_mut().for_each(|truth| truth.bytes += GIB);
        world.pass(1).pop()
    });
    assert!(first.is_some_and(|it| it.reason.ends_with("and will pass 80% within 1h")));
    assert!(percents(&world)[0] <= 70, "{:?}", percents(&world));
}

#[test]
fn disk_that_its_broker_calls_full_sheds_until_it_is_not() {
    let mut world = World::of(2);
    world.create_on("t", &[&[1][..]; 4], 20 * GIB, 0);
    world.full.insert(1);
    assert_eq!(world.pass(1).len(), 1);
    world.full.clear();
    assert_eq!(world.pass(10), []);
}

#[test]
fn disk_that_is_called_full_below_the_limit_sheds_a_hundredth_of_its_size_at_a_time() {
    let mut world = World::of(2);
    world.create_on("t", &[&[1][..]; 3], 0, 0);
    for (partition, gib) in [(0, 1), (1, 12), (2, 50)] {
        world.truth_of("t", partition).bytes = gib * GIB;
    }
    world.full.insert(1);
    let moved: Vec<_> = world.pass(1).iter().map(|action| (action.rule, action.tp.partition.get())).collect();
    assert_eq!(moved, [(Rule::Disks, 1)]);
}

#[test]
fn majority_in_one_rack_loses_a_follower_and_the_metadata_a_vote() {
    let mut world = World::of_racks(&["a", "a", "b", "c"]);
    world.create_on("t", &[&[2, 1, 3], &[1, 3, 4]], GIB, 0);
    world.create_on("pair", &[&[1, 2]], GIB, 0);
    world.create_pinned("pinned", &[&[1, 2, 4]], GIB, 0);
    assert_eq!(world.pass(2), [], "more brokers may be about to start");
    let actions = world.pass(5);
    let moved: Vec<_> = actions.iter().map(|action| (action.topic.as_str(), numbers(&action.to))).collect();
    assert_eq!(moved, [("__cluster_metadata", vec![1, 3, 4]), ("t", vec![2, 4, 3])]);
    assert_eq!((actions[1].rule, actions[1].reason.as_str()), (Rule::Racks, "2 of its 3 replicas are in rack `a`"));
    world.assert_obstacle(
        ObstacleKind::Racks,
        "1 partition(s) would lose their majority with one rack; they are pinned",
    );
    world.assert_obstacle(ObstacleKind::Racks, "`flowstone partition move pinned 0 --unpin`");
}

#[test]
fn rack_whose_disk_is_too_full_gets_no_replica() {
    let mut world = World::of_racks(&["a", "b", "c", "a"]);
    world.create_on("t", &[&[1, 2, 4]], 100 * GIB, 0);
    world.foreign.insert(3, 700 * GIB);
    assert_eq!(world.pass(5), []);
    world.assert_obstacle(ObstacleKind::Racks, "no broker in another rack can take a replica");
}
