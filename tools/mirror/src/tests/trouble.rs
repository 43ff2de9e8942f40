//! Trouble with one topic or group, which must not hold back the others.

use std::sync::Arc;

use flowstone_protocol::ErrorCode;

use super::world::{SECOND, World};
use crate::{Mode, Outcome};

fn offset(world: &World, group: &str, topic: &str) -> Option<i64> {
    world.destination.offsets.get(&(group.to_owned(), topic.to_owned())).copied()
}

/// Returns a world with the synced topics `t` and `z`.
fn synced() -> World {
    let mut world = World::new(1);
    world.log().write(9);
    world.source.create("z", 1).logs[0].write(9);
    world.start(Mode::Run);
    world.sync();
    world
}

#[test]
fn topic_with_trouble_holds_back_only_itself_and_is_marked_before_offsets_pass_it() {
    type Trouble = fn(&mut World);
    let troubles: [(Trouble, &str); 4] = [
        (|world| world.source.create("z", 1).logs[0].write(1), "created again"),
        (|world| world.source.topic("z").logs[0].write_sized(1, 1 << 20), "z/0 is stopped"),
        (|world| world.source.topic("z").logs[0].write_in_transaction(1, 1), "a transaction is open"),
        (
            |world| {
                world.destination.topics.remove("z");
                (0..50).for_each(|_| world.source.topic("z").logs[0].write_sized(1, 5_000));
                world.job.bytes_per_second = Some(2_000);
                world.restart();
            },
            "first copy",
        ),
    ];
    for (trouble, cause) in troubles {
        let mut world = synced();
        trouble(&mut world);
        world.source.offsets.extend([(("g", "t"), 4), (("h", "z"), 1)]);
        let since = world.clock_ms();
        world.until("the offset", |world| offset(world, "g", "t") == Some(4));
        let held = &world.destination.topics["z"];
        assert!(held.passed_at_ms > held.caught_up_at_ms, "{cause}");
        // If a stopped topic is deleted, the point of the other one must not count for the whole mirror.
        let is_stop = ["created again", "z/0 is stopped"].contains(&cause);
        world.until("a round", |world| {
            let other = &world.destination.topics["t"];
            since < if is_stop { other.synced_alone_at_ms } else { other.synced_at_ms }
        });
        assert!(!is_stop || world.destination.topics["t"].synced_at_ms <= since, "{cause}");
        assert!(world.has_noted(cause), "{:?}", world.notes);
        assert!(offset(&world, "h", "z").is_none() && world.destination.topics["z"].synced_at_ms <= since, "{cause}");

        let outcome = world.finish(Mode::Promote(Arc::new(|name| name == "t")));
        assert!(matches!(outcome, Outcome::Promoted { .. }), "{cause}: {outcome:?}");
    }
}

#[test]
fn topic_that_only_lags_is_not_passed() {
    let mut world = synced();
    world.job.bytes_per_second = Some(2_000);
    world.restart();
    (0..10).for_each(|_| world.source.topic("z").logs[0].write_sized(1, 5_000));
    world.source.offsets.insert(("g", "t"), 4);
    world.until("the offset", |world| offset(world, "g", "t") == Some(4));
    let lagging = &world.destination.topics["z"];
    assert_eq!((lagging.partitions[0].end, lagging.passed_at_ms), (19, 0));
}

#[test]
fn refused_group_holds_back_only_the_topics_that_it_reads() {
    let mut world = synced();
    world.source.offsets.extend([(("g", "t"), 4), (("odd\n", "z"), 1)]);
    let since = world.clock_ms();
    world.until("a round", |world| world.destination.topics["t"].synced_at_ms > since);
    assert!(offset(&world, "g", "t") == Some(4) && world.destination.topics["z"].synced_at_ms <= since);
    let outcome = world.finish(Mode::Promote(Arc::new(|_| true)));
    assert!(matches!(&outcome, Outcome::NotPromoted(why) if why.contains("group odd\\n")), "{outcome:?}");
    assert!(matches!(world.finish(Mode::Promote(Arc::new(|name| name == "t"))), Outcome::Promoted { .. }));
}

#[test]
fn refused_setting_holds_back_its_topic_and_the_recovery_point_of_the_whole_mirror() {
    let mut world = World::new(1);
    world.source.create("z", 1);
    world.destination.refusals.insert("z".to_owned(), ErrorCode::InvalidConfig);
    world.source.topic("t").settings.insert("max.message.bytes", "20971520".to_owned());
    world.source.offsets.insert(("g", "t"), 0);
    let copier = world.start(Mode::Run);
    world.pass(SECOND * 20);
    let topic = &world.destination.topics["t"];
    assert!(topic.synced_alone_at_ms > 0 && topic.synced_at_ms == 0 && offset(&world, "g", "t") == Some(0));
    assert_eq!(topic.settings["max.message.bytes"], "1048576");
    assert!(world.has_noted("`exclude_topics`") && !world.copiers[&copier].status().is_lag_known);
}

#[test]
fn lag_is_unknown_while_the_source_does_not_answer() {
    let mut world = synced();
    let is_known = |world: &World| world.copiers.values().all(|copier| copier.status().is_lag_known);
    assert!(is_known(&world));
    world.to_source.failures = 1.0;
    world.until("an unknown lag", |world| !is_known(world));
}

#[test]
fn group_with_the_empty_name_is_left_out_with_a_warning() {
    let mut world = synced();
    world.source.offsets.extend([(("g", "t"), 4), (("", "t"), 1)]);
    let outcome = world.finish(Mode::Promote(Arc::new(|_| true)));
    assert!(matches!(outcome, Outcome::Promoted { .. }), "{outcome:?}");
    assert!(offset(&world, "g", "t") == Some(4) && world.has_noted("empty name"), "{:?}", world.notes);
}

#[test]
fn missing_leader_is_a_problem_only_if_it_outlasts_an_election() {
    let mut world = World::new(1);
    world.start(Mode::Run);
    for (seconds, is_noted) in [(4, false), (4, false), (20, true)] {
        world.destination.lacks_leaders = true;
        world.log().write(9);
        world.pass(SECOND * seconds);
        assert_eq!(world.has_noted("no leader"), is_noted, "{:?}", world.notes);
        world.destination.lacks_leaders = false;
        world.sync();
    }
}
