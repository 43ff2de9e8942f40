//! Rule 1, and the cancelling of moves.

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::commands::MetadataCommand;
use flowstone_protocol::{BrokerId, TopicId};

use super::world::{GIB, World, numbers};
use crate::{ActionKind, ObstacleKind, Outcome, Report, Rule};

/// Returns four brokers, of which the third has been dead for just under 15 minutes.
fn with_dead_broker(prepare: impl FnOnce(&mut World)) -> World {
    let mut world = World::of(4);
    prepare(&mut world);
    world.pass(1);
    world.kill(3);
    assert_eq!(world.pass(15), []);
    world
}

#[test]
fn dead_broker_is_healed_after_dead_after_with_the_internal_topics_first() {
    let mut world = with_dead_broker(|world| {
        world.create("A", 40, 3, GIB, 0);
        world.create_pinned("pinned", &[&[3, 1, 2]], GIB, 0);
        let topic_id = TopicId::new(70);
        world.run(MetadataCommand::EnsureInternalTopic { topic: InternalTopic::Groups, topic_id, seed: 5 });
    });
    world.assert_obstacle(
        ObstacleKind::Waiting,
        "broker 3 has been dead for 14m; its replicas go to other brokers in 1m",
    );
    let first = world.pass(1);
    let topics: Vec<&str> = first.iter().map(|action| action.topic.as_str()).take(5).collect();
    assert_eq!(topics, ["__cluster_metadata", "__consumer_offsets", "__consumer_offsets", "__consumer_offsets", "A"]);
    assert_eq!((numbers(&first[0].to), first[0].reason.as_str()), (vec![1, 2, 4], "broker 3 has been dead for 15m"));
    assert!(first.len() <= 12, "a few at a time: {}", first.len());
    assert_eq!(world.status().moves.len(), first.len());

    assert!(world.pass(10).iter().all(|action| action.rule == Rule::Heal));
    assert_eq!(world.table.load(BrokerId::new(3)), Default::default());
    assert_eq!(world.replicas("pinned", 0), [4, 1, 2]);
    assert!(world.table.partition(world.tp("pinned", 0)).expect("there").is_pinned());
    assert!(world.status().history.iter().all(|past| past.outcome == Outcome::Done));
}

#[test]
fn returning_broker_cancels_only_own_moves_below_half() {
    let mut world = with_dead_broker(|world| {
        world.create_on("large", &[&[1, 2, 3]], 10 * GIB, 0);
        world.create_on("small", &[&[1, 2, 3]], 3 * GIB, 0);
        world.create_on("theirs", &[&[1, 2, 3]], 10 * GIB, 0);
    });
    world.copy_rate = GIB;
    let theirs = world.move_of("theirs", 0, &[1, 2, 4]);
    world.run(MetadataCommand::MovePartition(theirs));
    world.pass(2);
    // The marks of the moves are in the metadata.
    world.new_controller();
    world.revive(3);
    let cancels = world.pass(1);
    assert_eq!(Vec::from_iter(cancels.iter().map(|it| (it.kind, it.topic.as_str()))), [(ActionKind::Cancel, "large")]);
    world.pass(10);
    let replicas = ["large", "small", "theirs"].map(|name| world.replicas(name, 0));
    assert_eq!(replicas, [[1, 2, 3], [1, 2, 4], [1, 2, 4]]);
}

#[test]
fn second_move_to_a_broker_gets_no_credit_for_the_cancelled_copy() {
    let mut world = with_dead_broker(|world| world.create_on("t", &[&[1, 2, 3]], 10 * GIB, 0));
    let progress = |world: &World| world.status().moves.iter().find(|it| it.topic == "t").map(|it| it.bytes_done);
    world.copy_rate = GIB;
    world.pass(3);
    assert_eq!(progress(&world), Some(2 * GIB));
    world.silent.insert(4);
    world.run(MetadataCommand::CancelMove { topic: "t".to_owned(), partition: 0 });
    world.pass(1);
    assert_eq!(progress(&world), Some(0));
}

#[test]
fn new_controller_waits_again_unless_healing_has_begun() {
    let mut world = with_dead_broker(|world| world.create_on("t", &[&[1, 2, 3][..]; 12], GIB, 0));
    world.new_controller();
    assert_eq!(world.pass(15), []);
    world.copy_rate = GIB / 2;
    assert!(!world.pass(1).is_empty());
    world.new_controller();
    world.pass(10);
    assert_eq!(world.table.load(BrokerId::new(3)).replicas, 0);
}

#[test]
fn partition_of_unknown_size_is_not_healed() {
    let mut world = World::of(4);
    world.create_on("t", &[&[1, 2, 3]], GIB, 0);
    world.silent.insert(1);
    world.kill(3);
    assert!(world.pass(20).iter().all(|action| action.topic == "__cluster_metadata"));
    world.assert_obstacle(ObstacleKind::Waiting, "1 of its replicas stay, because the controller waits");
    assert!(world.status().brokers.iter().all(|broker| broker.load.is_none() && broker.bytes.is_none()));
    let changes = Report { cores: 4, ..Report::default() };
    assert!(!world.autopilot.report(&world.table, BrokerId::new(1), changes, world.now), "the first must be complete");
    world.silent.clear();
    assert_eq!(world.pass(1).len(), 1);
    assert_eq!(world.status().brokers[0].bytes, Some(GIB));
}

#[test]
fn what_cannot_be_healed_is_named_with_its_cause() {
    let mut world = with_dead_broker(|world| {
        world.create_on("pair", &[&[1, 3]], GIB, 0);
        world.create_on("everywhere", &[&[1, 2, 3, 4]], GIB, 0);
        world.create_on("huge", &[&[1, 2, 3]], 300 * GIB, 0);
        world.create_on("tight", &[&[1, 2, 3]], 200 * GIB, 0);
        world.create_on("theirs", &[&[1, 2, 3]], GIB, 0);
        world.foreign.insert(4, 700 * GIB);
    });
    world.stuck.insert(4);
    let theirs = world.move_of("theirs", 0, &[4, 2, 3]);
    world.run(MetadataCommand::MovePartition(theirs));
    let moved: Vec<String> = world.pass(1).into_iter().map(|action| action.topic).collect();
    assert_eq!(moved, ["__cluster_metadata", "tight"], "healing may pass the limit, but fills no disk");
    for cause in ["have no majority", "no other broker can take them", "has disk space", "somebody is moving"] {
        world.assert_obstacle(ObstacleKind::CannotHeal, cause);
    }
}

#[test]
fn dead_rack_is_healed_only_below_disk_max() {
    let mut world = World::of_racks(&["a", "b", "c", "a"]);
    world.create_on("t", &[&[1, 2, 3][..]; 4], 100 * GIB, 0);
    world.foreign.insert(4, 550 * GIB);
    world.copy_rate = 40 * GIB;
    world.kill(3);
    world.pass(30);
    assert_eq!(world.counts()[3].0, 2, "a third would fill it to 85%");
    world.assert_obstacle(ObstacleKind::CannotHeal, "2 of its replicas stay, because its whole rack is dead");
}

#[test]
fn move_without_progress_is_given_up_and_tried_elsewhere() {
    let mut world = World::of(5);
    world.create_on("t", &[&[1, 2, 3]], 20 * GIB, 0);
    world.copy_rate = GIB;
    world.kill(3);
    let mut of_t = |minutes: usize, stuck: Option<i32>| {
        world.stuck.extend(stuck);
        let actions = world.pass(minutes).into_iter().filter(|action| action.topic == "t");
        actions.map(|action| (action.kind, action.to[2].get())).collect::<Vec<_>>()
    };
    let [(ActionKind::Move, first)] = of_t(16, None)[..] else { panic!("one move") };
    assert_eq!(of_t(12, None), [], "a slow move goes on");
    assert_eq!(of_t(9, Some(first)), []);
    assert_eq!(of_t(2, None), [(ActionKind::GiveUp, 3), (ActionKind::Move, 9 - first)]);
    let outcomes = world.status().history.into_iter().map(|past| past.outcome).take(3);
    assert_eq!(Vec::from_iter(outcomes), [Outcome::UnderWay, Outcome::Done, Outcome::Cancelled]);
}

#[test]
fn move_that_a_low_limit_on_copying_may_hold_is_given_up_later() {
    let mut world = World::of(5);
    world.create_on("t", &[&[1, 2, 3]], 20 * GIB, 0);
    // 64 MiB take 68 minutes.
    world.set("limits.pull_bytes_per_second", "16KiB");
    world.stuck.extend([4, 5]);
    world.kill(3);
    let mut gives_up = |minutes: usize| world.pass(minutes).iter().any(|action| action.kind == ActionKind::GiveUp);
    assert_eq!([gives_up(80), gives_up(10)], [false, true]);
}

#[test]
fn own_move_that_waits_for_a_dead_replica_makes_way_for_healing() {
    let mut world = World::of(5);
    world.create_on("t", &[&[1, 2, 3]], 100 * GIB, 0);
    world.foreign.insert(1, 750 * GIB);
    world.copy_rate = 50 * GIB;
    assert_eq!(world.pass(1)[0].rule, Rule::Disks);
    world.kill(3);
    assert_eq!(world.pass(15), [], "another target would not help");
    world.pass(10);
    assert!(!world.replicas("t", 0).contains(&3));
    assert_eq!(world.table.changing().count(), 0);
}

#[test]
fn two_dead_replicas_are_replaced_together() {
    let mut world = World::of(7);
    world.create_on("t", &[&[1, 2, 3, 4, 5]], GIB, 0);
    world.kill(4);
    world.pass(5);
    world.kill(5);
    assert_eq!(world.pass(15), []);
    world.assert_obstacle(ObstacleKind::Waiting, "wait for another replica");
    assert_eq!(numbers(&world.pass(1)[0].to), [1, 2, 3, 6, 7]);
}

#[test]
fn history_keeps_the_last_200_actions() {
    let mut world = with_dead_broker(|world| world.create_on("t", &[&[1, 2, 3][..]; 250], 0, 0));
    let actions = world.pass(9);
    let history = world.status().history;
    assert_eq!((actions.len(), history.len(), Some(&history[0].action)), (251, 200, actions.last()));
}

#[test]
fn no_healing_is_promised_if_every_broker_has_the_partitions() {
    let mut world = World::of(3);
    world.create("A", 2, 3, GIB, 0);
    world.pass(1);
    world.kill(3);
    world.pass(3);
    world.assert_obstacle(ObstacleKind::Waiting, "no other broker can take its replicas");
}
