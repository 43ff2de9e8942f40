//! Which topics get mirrors, and with which settings.

use flowstone_protocol::{ErrorCode, Timestamp};

use super::world::{SECOND, World};
use crate::{Action, Mode, Outcome, Refusal, Start};

fn settings(world: &World) -> Vec<String> {
    world.destination.topics["t"].settings.iter().map(|(key, value)| format!("{key}={value}")).collect()
}

#[test]
fn new_topics_partitions_and_settings_are_followed() {
    let mut world = World::new(1);
    let own = [("retention.ms", "5"), ("segment.ms", "600"), ("min.insync.replicas", "3"), ("unknown", "x")];
    world.source.topic("t").settings.extend(own.map(|(key, value)| (key, value.to_owned())));
    world.start(Mode::Run);
    world.sync();
    assert_eq!(settings(&world), ["retention.ms=5", "segment.ms=600"]);

    let topic = world.source.topic("t");
    topic.settings.remove("segment.ms");
    topic.settings.insert("retention.ms", "7".to_owned());
    topic.logs.push(Default::default());
    topic.logs[1].write(2);
    world.source.create("u", 1).logs[0].write(3);
    world.sync();
    assert_eq!(settings(&world), ["retention.ms=7"]);
    assert_eq!(
        (world.destination.topics["t"].partitions[1].end, world.destination.topics["u"].partitions[0].end),
        (2, 3)
    );
}

#[test]
fn copier_without_work_rests_until_the_next_round_and_asks_only_for_records_meanwhile() {
    let mut world = World::new(3);
    world.log().write(2);
    let copier = world.start(Mode::Run);
    world.sync();
    world.until("a rest", |world| world.copiers[&copier].rests_until().is_some_and(|end| end > world.now + SECOND));
    let end = world.copiers[&copier].rests_until().unwrap();
    assert!(end <= world.now + world.settings.round_interval);

    world.until("work", |world| world.copiers[&copier].rests_until().is_none());
    assert!((end..end + world.settings.tick).contains(&world.now), "{:?} and {end:?}", world.now);
}

#[test]
fn restarted_copier_lists_the_settings_only_once() {
    let mut world = World::new(1);
    world.start(Mode::Run);
    world.sync();
    world.restart();
    world.looks = 0;
    world.pass(world.settings.follow_interval / 2);
    assert_eq!(world.looks, 1);
}

#[test]
fn own_retention_keeps_what_the_source_deletes() {
    let mut world = World::new(1);
    world.job.topic_settings.insert("retention.ms".to_owned(), "-1".to_owned());
    world.source.topic("t").settings.insert("retention.bytes", "1000".to_owned());
    (0..3).for_each(|_| world.log().write(5));
    world.log().trim(5);
    world.start(Mode::Run);
    world.sync();
    world.log().trim(15);
    world.pass(SECOND * 25);
    assert_eq!((settings(&world), world.copy().start), (vec!["retention.ms=-1".to_owned()], 5));
}

#[test]
fn mistake_is_refused_before_any_change() {
    for (code, expected, hint) in [
        (ErrorCode::TopicAlreadyExists, Refusal::Invalid, "`prefix`"),
        (ErrorCode::InvalidConfig, Refusal::Invalid, "under `topic`"),
        (ErrorCode::Unsupported, Refusal::Invalid, "mirror topic z"),
        (ErrorCode::PermissionDenied, Refusal::Denied, "mirror topic z"),
    ] {
        let mut world = World::new(1);
        world.source.create("z", 1);
        world.destination.refusals.insert("z".to_owned(), code);
        // A setting refuses the mirror only if it leaves no topic.
        world.destination.refusals.extend((code == ErrorCode::InvalidConfig).then(|| ("t".to_owned(), code)));
        let outcome = world.finish(Mode::Run);
        assert!(
            matches!(&outcome, Outcome::Refused { cause, message } if *cause == expected && message.contains(hint)),
            "{outcome:?}"
        );
        assert!(world.destination.topics.is_empty());
    }
}

#[test]
fn topic_that_cannot_be_created_is_named_in_a_dry_run_and_a_bad_name_holds_back_no_other() {
    for (code, is_refused) in [(ErrorCode::InvalidTopicName, false), (ErrorCode::TopicAlreadyExists, true)] {
        let mut world = World::new(1);
        world.source.create("z", 1);
        world.destination.refusals.insert("z".to_owned(), code);
        let Outcome::Planned { topics, refusal } = world.finish(Mode::DryRun) else { panic!("{code:?}") };
        assert!(matches!((&topics[0].action, &topics[1].action), (Action::Create, Action::Stop(_))), "{topics:?}");
        assert_eq!(refusal.is_some(), is_refused);
        if !is_refused {
            world.start(Mode::Run);
            world.until("a problem", |world| world.destination.problems.concat().contains("`exclude_topics`"));
            assert_eq!(Vec::from_iter(world.destination.topics.keys()), ["t"]);
        }
    }
}

#[test]
fn cluster_that_is_too_old_is_refused_before_any_change() {
    for (is_source, cause) in [(true, "Unsupported"), (false, "`to` is a Flowstone cluster of a release before 0.5.0")]
    {
        let mut world = World::new(1);
        (world.source.is_too_old, world.destination.is_too_old) = (is_source, !is_source);
        let outcome = world.finish(Mode::Run);
        assert!(
            matches!(&outcome, Outcome::Refused { cause: Refusal::Invalid, message } if message.contains(cause)),
            "{outcome:?}"
        );
        assert!(world.destination.topics.is_empty());
    }
}

#[test]
fn source_that_turns_out_to_be_too_old_gives_no_record_until_it_is_upgraded() {
    let mut world = World::new(1);
    world.start(Mode::Run);
    world.sync();
    world.source.is_too_old = true;
    world.pass(SECOND * 25);
    world.log().write(1);
    world.pass(SECOND * 25);
    assert!(world.copy().end == 0 && world.destination.problems.concat().contains("Unsupported"));

    world.source.is_too_old = false;
    world.sync();
    assert_eq!(world.copy().end, 1);
}

#[test]
fn start_in_the_future_of_the_destination_is_refused() {
    for (ahead_ms, is_refused) in [(1_000, false), (3_600_000, true)] {
        let mut world = World::new(1);
        world.job.start = Start::Time(Timestamp::new(world.clock_ms() + ahead_ms));
        let outcome = world.finish(Mode::DryRun);
        assert_eq!(matches!(&outcome, Outcome::Refused { message, .. } if message.contains("future")), is_refused);
    }
}

#[test]
fn offsets_that_were_trimmed_only_in_the_mirror_are_reported() {
    let mut world = World::new(1);
    (0..3).for_each(|_| world.log().write(1));
    world.start(Mode::Run);
    world.sync();
    assert_eq!(world.copy().reported.offsets_before_start, Some(0));
    world.destination.topics.get_mut("t").unwrap().partitions[0].start = 2;
    world.until("two offsets", |world| world.copy().reported.offsets_before_start == Some(2));
    world.log().trim(2);
    world.until("none", |world| world.copy().reported.offsets_before_start == Some(0));
}

#[test]
fn partitions_that_the_source_lacks_are_a_problem() {
    let mut world = World::new(1);
    world.start(Mode::Run);
    world.sync();
    world.destination.topics.get_mut("t").unwrap().partitions.push(Default::default());
    world.until("a problem", |world| world.destination.problems.concat().contains("has 2 partitions and its source 1"));
}

#[test]
fn taken_name_holds_a_running_mirror_back_but_does_not_end_it() {
    let mut world = World::new(1);
    world.start(Mode::Run);
    world.sync();
    world.source.create("z", 1);
    world.destination.refusals.insert("z".to_owned(), ErrorCode::TopicAlreadyExists);
    let refused_at = world.clock_ms();
    world.restart();
    world.log().write(1);
    world.pass(SECOND * 60);
    assert!(world.copy().end == 1 && world.destination.topics["t"].synced_at_ms <= refused_at);
    assert!(matches!(&world.destination.problems[..], [problem] if problem.contains("`prefix`")));
    assert_eq!(world.notes.iter().filter(|note| note.contains("`prefix`")).count(), 1, "it is logged once");

    world.destination.refusals.clear();
    (0..2).for_each(|_| world.sync());
    assert_eq!(world.destination.problems, [""; 0]);
}

#[test]
fn same_cluster_needs_a_prefix_and_leaves_its_own_output_out() {
    let mut world = World::new(1);
    world.source.cluster = "near".to_owned();
    assert!(matches!(world.finish(Mode::Run), Outcome::Refused { cause: Refusal::Invalid, .. }));
    assert!(world.destination.topics.is_empty());

    world.job.prefix = "p.".to_owned();
    world.source.create("p.t", 1);
    world.start(Mode::Run);
    world.sync();
    assert_eq!(Vec::from_iter(world.destination.topics.keys()), ["p.t"]);
}

#[test]
fn mirrors_of_the_destinations_topics_are_left_out() {
    let mut world = World::new(1);
    world.source.create("back", 1).settings.insert("flowstone.mirror.of", "near".to_owned());
    world.source.create("chained", 1).settings.insert("flowstone.mirror.of", "third".to_owned());
    let Outcome::Planned { topics: planned, .. } = world.finish(Mode::DryRun) else { panic!("{:?}", world.notes) };
    assert!(matches!(
        Vec::from_iter(planned.iter().map(|it| &it.action))[..],
        [Action::LeaveOut(_), Action::Create, Action::Create]
    ));
    assert!(world.destination.topics.is_empty());
    world.start(Mode::Run);
    world.sync();
    assert_eq!(Vec::from_iter(world.destination.topics.keys()), ["chained", "t"]);
}

#[test]
fn copier_waits_for_a_cluster_that_is_down_and_a_dry_run_does_not() {
    let mut world = World::new(1);
    world.to_destination.failures = 1.0;
    assert!(matches!(world.finish(Mode::DryRun), Outcome::Refused { cause: Refusal::Unreachable, .. }));
    let copier = world.start(Mode::Run);
    world.log().write(1);
    world.pass(SECOND * 100);
    assert!(
        world.copiers[&copier].status().is_source_connected
            && !world.copiers[&copier].status().is_destination_connected
    );
    world.to_destination.failures = 0.0;
    world.pass(SECOND * 11);
    assert_eq!(world.copy().end, 1);

    // Once it has begun, it is back within the longest backoff.
    world.to_destination.failures = 1.0;
    world.log().write(1);
    world.pass(SECOND * 100);
    assert_eq!(world.copiers[&copier].status().lag_offsets, 1);
    world.to_destination.failures = 0.0;
    world.pass(SECOND * 21 / 4);
    assert_eq!(world.copy().end, 2);
}

#[test]
fn reports_and_offsets_of_a_large_mirror_are_split() {
    let mut world = World::new(1200);
    let groups = (0..1500).map(|group| ((&*format!("g{group}").leak(), "t"), 1));
    world.source.offsets.extend(groups);
    world.source.topic("t").logs[1199].write(1);
    world.settings.round_interval = SECOND / 10;
    world.start(Mode::Run);
    world.sync();
    assert_eq!((world.destination.offsets.len(), world.destination.topics["t"].partitions[1199].end), (1500, 1));
    world.source.create("t", 1);
    world.until("all stops", |world| {
        world.destination.topics["t"].partitions.iter().all(|it| !it.reported.stopped.is_empty())
    });
}

#[test]
fn guard_is_copied_once_it_has_an_effect_at_the_source() {
    const GUARD: &str = "message.timestamp.before.max.ms";
    let mut world = World::new(1);
    world.source.topic("t").settings.insert(GUARD, "5".to_owned());
    world.start(Mode::Run);
    world.sync();
    world.pass(SECOND * 25);
    assert_eq!(settings(&world), [format!("{GUARD}=5")], "Kafka honours it");
    world.source.topic("t").settings.insert("flowstone.flush", "quorum".to_owned());
    world.pass(SECOND * 25);
    assert!(settings(&world).is_empty(), "Flowstone has only stored it");
    world.source.topic("t").settings.insert("flowstone.guards.in.effect", GUARD.to_owned());
    world.pass(SECOND * 25);
    assert_eq!(settings(&world), [format!("{GUARD}=5")]);
}
