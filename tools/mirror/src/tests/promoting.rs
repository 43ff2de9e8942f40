//! Planned promotions, and what a running copier does after one.

use std::sync::Arc;

use super::world::{SECOND, World};
use crate::{Mode, Outcome};

fn only_t() -> Mode {
    Mode::Promote(Arc::new(|name| name == "t"))
}

fn promoted(moved: &[&str]) -> Outcome {
    let moved = moved.iter().map(|partition| (*partition).to_owned()).collect();
    Outcome::Promoted { topics: vec!["t".to_owned()], moved, unverified: None }
}

fn is_promoted(world: &World, topic: &str) -> bool {
    world.destination.topics.get(topic).is_some_and(|topic| topic.origin.promoted_at_ms != 0)
}

#[test]
fn promotion_catches_up_first_and_can_be_repeated() {
    let mut world = World::new(1);
    world.source.create("other", 1);
    (0..100).for_each(|_| world.log().write_sized(1, 10_000));
    world.source.offsets.insert(("g", "t"), 99);
    // Catching up takes much longer than the source has to stand still.
    world.job.bytes_per_second = Some(20_000);
    assert_eq!(world.finish(only_t()), promoted(&[]));
    assert_eq!((world.copy().end, Vec::from_iter(world.destination.offsets.values())), (100, vec![&99]));
    assert!(is_promoted(&world, "t") && !is_promoted(&world, "other"));
    assert_eq!(world.finish(only_t()), promoted(&[]));
}

#[test]
fn promotion_changes_nothing_while_the_source_is_in_use() {
    type Use = fn(&mut World);
    let uses: [(Use, &str); 4] = [
        (|world| world.log().write(1), "still gets records in t/0"),
        (|world| *world.source.offsets.entry(("g", "t")).or_default() += 1, "group g in t/0"),
        (|world| world.log().write_in_transaction(1, 1), "a transaction is open at the source in t/0"),
        (|world| world.to_source.failures = 1.0, "cannot be read"),
    ];
    for (in_use, cause) in uses {
        let mut world = World::new(2);
        let copier = world.start(only_t());
        while world.copiers[&copier].outcome().is_none() {
            world.pass(SECOND * 3);
            in_use(&mut world);
        }
        let outcome = world.copiers[&copier].outcome().unwrap();
        assert!(
            matches!(outcome, Outcome::NotPromoted(why) if why.contains(cause) && !why.contains("t/1")),
            "{outcome:?}"
        );
        assert!(!is_promoted(&world, "t") && world.now < SECOND * 20);
    }
}

#[test]
fn promotion_refuses_a_stopped_or_stuck_mirror() {
    let mut world = World::new(1);
    world.log().write_sized(1, 1 << 20);
    assert!(matches!(world.finish(only_t()), Outcome::NotPromoted(why) if why.contains("t/0 is stopped")));

    let mut world = World::new(1);
    world.start(Mode::Run);
    world.sync();
    world.source.create("z", 1);
    world.destination.refusals.insert("z".to_owned(), flowstone_protocol::ErrorCode::TopicAlreadyExists);
    let all = Mode::Promote(Arc::new(|_| true));
    assert!(matches!(world.finish(all), Outcome::NotPromoted(why) if why.contains("mirror topic z")));
    assert!(!is_promoted(&world, "t"));
}

#[test]
fn promotion_warns_of_groups_that_do_not_follow_and_of_topics_outside_the_job() {
    let mut world = World::new(1);
    world.source.create("other", 1);
    world.start(Mode::Run);
    world.sync();
    assert!(world.has_noted("no group of the source matches"));
    world.copiers.clear();
    world.source.topics.remove("other");
    world.job.wants_topic = Arc::new(|name| name == "t");
    world.source.offsets.insert(("g", "t"), 0);
    world.destination.kept = 1;
    assert_eq!(world.finish(only_t()), promoted(&[]));
    for warning in ["group g has members or offsets of its own", "topic other belongs to mirror m"] {
        assert_eq!(world.notes.iter().filter(|note| note.contains(warning)).count(), 1, "{:?}", world.notes);
    }
}

#[test]
fn offsets_that_are_refused_for_their_time_prevent_the_promotion() {
    let mut world = World::new(1);
    world.source.offsets.insert(("g", "t"), 0);
    world.destination.is_clock_behind = true;
    let outcome = world.finish(only_t());
    assert!(matches!(&outcome, Outcome::NotPromoted(why) if why.contains("compare the clocks")), "{outcome:?}");
    world.destination.is_clock_behind = false;
    assert_eq!(world.finish(only_t()), promoted(&[]));
}

#[test]
fn missing_schemas_hold_back_the_recovery_point_and_the_promotion_but_no_record_or_offset() {
    let mut world = World::new(1);
    world.job.has_registry = true;
    world.start(Mode::Run);
    world.sync();
    world.registry.0 = Some("schemas: a conflict");
    world.pass(SECOND * 6);
    let synced_at_ms = world.destination.topics["t"].synced_at_ms;
    world.log().write(1);
    world.source.offsets.insert(("g", "t"), 1);
    let outcome = world.finish(only_t());
    assert!(matches!(&outcome, Outcome::NotPromoted(why) if why.contains("schemas: a conflict")), "{outcome:?}");
    assert_eq!((world.copy().end, Vec::from_iter(world.destination.offsets.values())), (1, vec![&1]));
    assert_eq!(world.destination.topics["t"].synced_at_ms, synced_at_ms);

    world.registry.0 = None;
    assert_eq!(world.finish(only_t()), promoted(&[]));
    world.pass(SECOND * 20);
    let imports = world.registry.1;
    world.pass(SECOND * 20);
    assert_eq!(world.registry.1, imports, "a promoted registry gives out ids of its own");
}

#[test]
fn record_at_the_last_moment_is_reported() {
    let mut world = World::new(1);
    let copier = world.start(only_t());
    world.until("the promotion", |world| is_promoted(world, "t"));
    world.log().write(1);
    world.until("an outcome", |world| world.copiers[&copier].outcome().is_some());
    assert_eq!(world.copiers[&copier].outcome(), Some(&promoted(&["t/0"])));
}

#[test]
fn running_copier_drops_a_promoted_topic_and_goes_on_with_the_others() {
    let mut world = World::new(1);
    world.source.create("other", 1);
    world.start(Mode::Run);
    world.sync();
    assert_eq!(world.finish(only_t()), promoted(&[]));
    world.log().write(1);
    world.source.offsets.extend([(("g", "t"), 1), (("g", "other"), 0)]);
    let since = world.clock_ms();
    world.until("a round", |world| world.destination.topics["other"].synced_at_ms > since);
    assert!(world.has_noted("topic t is promoted") && world.copy().end == 0);
    assert_eq!(Vec::from_iter(world.destination.offsets.keys().map(|(_, topic)| topic)), ["other"]);
}
