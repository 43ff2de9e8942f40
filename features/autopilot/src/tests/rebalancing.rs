//! The plans of `partition rebalance`.

use std::collections::HashSet;

use flowstone_protocol::BrokerId;

use super::world::{GIB, World};

fn spread(counts: impl Iterator<Item = usize> + Clone) -> usize {
    counts.clone().max().unwrap_or(0) - counts.min().unwrap_or(0)
}

#[test]
fn new_brokers_are_filled_a_few_moves_at_a_time() {
    let mut world = World::of(3);
    world.create("a", 40, 3, 0, 0);
    world.create("b", 7, 1, 0, 0);
    world.add(4);
    world.add(5);
    let mut rounds = 0;
    loop {
        let plan = world.rebalance(10, false);
        let data = plan.moves.iter().filter(|planned| planned.to.iter().any(|to| !planned.from.contains(to)));
        assert!(data.count() <= 10, "a few at a time");
        assert!(plan.more || rounds > 3);
        if plan.moves.is_empty() {
            break;
        }
        world.shift(&plan);
        rounds += 1;
        assert!(rounds < 50, "balancing does not terminate");
    }
    let counts = world.counts();
    assert!(rounds > 3, "{rounds} rounds");
    // The replicas of the metadata, on the first three brokers, count as well.
    assert!(spread(counts.iter().map(|(replicas, _)| *replicas)) <= 2, "{counts:?}");
    assert!(spread(counts.iter().map(|(_, preferred)| *preferred)) <= 1, "{counts:?}");
}

#[test]
fn replicas_stay_in_different_racks_while_evening_out() {
    let mut world = World::of_racks(&["a", "a"]);
    world.create("t", 12, 2, 0, 0);
    world.start(3, "b", "1");
    world.start(4, "b", "1");
    for _ in 0..10 {
        world.shift(&world.rebalance(5, false));
    }
    for partition in 0..12 {
        let racks: HashSet<bool> = world.replicas("t", partition).iter().map(|broker| *broker <= 2).collect();
        assert_eq!(racks.len(), 2, "{:?}", world.replicas("t", partition));
    }
    assert!(spread(world.counts().iter().map(|(replicas, _)| *replicas)) <= 2, "{:?}", world.counts());
}

#[test]
fn replicas_sharing_rack_are_separated_despite_equal_counts_and_pins() {
    let mut world = World::of_racks(&["a", "a", "b", "b"]);
    world.create_pinned("t", &[&[1, 2], &[4, 3]], 0, 0);
    assert_eq!(world.rebalance(0, false).moves, [], "the move limit holds");
    let plan = world.rebalance(9, false);
    assert_eq!(plan.moves.len(), 2);
    assert!(plan.reasons.iter().all(|reason| reason.ends_with("its pin moves with it")), "{plan:?}");
    for planned in &plan.moves {
        assert_eq!(planned.to[0], planned.from[0], "the preferred leader stays");
        assert_ne!(planned.to[0].get() <= 2, planned.to[1].get() <= 2, "{planned:?}");
    }
}

#[test]
fn small_rack_keeps_more_replicas_than_average() {
    let mut world = World::of_racks(&["a", "a", "b"]);
    world.create("t", 12, 2, 0, 0);
    assert_eq!(world.counts()[2].0, 12);
    let plan = world.rebalance(9, false);
    assert!(plan.moves.iter().all(|planned| planned.to.contains(&BrokerId::new(3))), "{:?}", plan.moves);
}

#[test]
fn smallest_of_nearly_empty_partitions_move_first() {
    let mut world = World::of(1);
    world.create("t", 4, 1, 0, 0);
    world.add(2);
    for (partition, bytes) in [(0, 50), (1, 10), (2, 40), (3, 20)] {
        world.truth_of("t", partition).bytes = bytes;
    }
    let moved: Vec<u64> =
        world.rebalance(9, false).moves.iter().map(|planned| world.truth[&planned.tp].bytes).collect();
    assert_eq!(moved, [10, 20]);
}

#[test]
fn large_partitions_move_despite_equal_counts_also_on_a_shared_full_disk() {
    let mut world = World::of(4);
    world.create_on("large", &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2], &[1, 2, 3]], 12 << 20, 0);
    world.create_on("empty", &[&[4, 1, 2][..], &[2, 3, 4], &[3, 4, 1]].repeat(4), 0, 0);
    world.foreign.extend((1..=4).map(|id| (id, 900 * GIB)));
    let plan = world.rebalance(100, false);
    assert!(plan.reasons.iter().any(|reason| reason.contains("% of the mean stored bytes")), "{plan:?}");
    world.shift(&plan);
    assert!(world.shares().iter().all(|(_, bytes)| *bytes == 36 << 20), "{:?}", world.shares());
    assert!(spread(world.counts().iter().map(|(replicas, _)| *replicas)) <= 2, "{:?}", world.counts());
    assert_eq!(world.rebalance(100, false).moves, []);
}

#[test]
fn full_or_fuller_disk_gets_nothing() {
    let mut world = World::of(3);
    world.create("t", 12, 3, GIB, 0);
    world.add(4);
    world.full.insert(4);
    assert_eq!(world.rebalance(100, false).moves, []);
    world.full.clear();
    world.foreign.insert(4, 748 * GIB);
    world.shift(&world.rebalance(100, false));
    assert_eq!(world.counts()[3].0, 2, "up to 75%");
}

#[test]
fn leaders_only_plan_moves_no_data() {
    let mut world = World::of(3);
    // One broker leads all partitions and is preferred everywhere.
    world.create_pinned("t", &[&[1, 2, 3][..]; 9], 0, 0);
    world.elect();
    let plan = world.rebalance(10, true);
    assert_eq!((plan.moves.len(), plan.transfers.len(), plan.more), (6, 6, false), "{plan:?}");
    world.shift(&plan);
    assert_eq!(world.counts(), [(9, 3); 3]);
    world.add(4);
    assert_eq!(world.rebalance(10, true).moves, []);
}

#[test]
fn leaders_are_evened_through_intermediate_broker() {
    // Brokers 1 and 3 share no partition: the surplus of broker 1 goes to broker 2, and that of broker 2 to broker 3.
    let mut world = World::of(3);
    world.create_on("t", &[&[1, 2][..], &[2, 3]].repeat(3), 0, 0);
    world.shift(&world.rebalance(0, true));
    assert_eq!(Vec::from_iter(world.counts().iter().map(|(_, preferred)| *preferred)), [2, 2, 2]);
}

#[test]
fn partitions_on_fenced_broker_are_not_moved() {
    let mut world = World::of(3);
    world.create("t", 12, 2, 0, 0);
    world.kill(3);
    world.add(4);
    let (plan, down) = (world.rebalance(100, false), BrokerId::new(3));
    assert!(plan.moves.iter().all(|planned| !planned.from.contains(&down) && !planned.to.contains(&down)));
    assert!(!plan.moves.is_empty());
}
