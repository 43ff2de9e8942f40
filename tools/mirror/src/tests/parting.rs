//! Sources that go back in time, and the verdict for the whole mirror.

use std::sync::Arc;

use flowstone_coordination::metadata::lineage::Lineage;
use flowstone_protocol::{Offset, pb};
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::world::{SECOND, World};
use crate::history::point_of;
use crate::{Mode, Outcome};

/// Returns a synced world with a Flowstone source. It has the topics `t` and `u`, and a group that reads `u`.
fn synced() -> World {
    let mut world = World::new(1);
    world.source.create("u", 1);
    for topic in world.source.topics.values_mut() {
        topic.settings.insert("flowstone.flush", "quorum".to_owned());
        (0..2).for_each(|_| topic.logs[0].write(5));
    }
    world.source.offsets.insert(("g", "u"), 8);
    world.source.lineage = Some(Lineage::default());
    lineage(&mut world).broker_started(1);
    world.start(Mode::Run);
    world.sync();
    world
}

fn lineage(world: &mut World) -> &mut Lineage {
    world.source.lineage.as_mut().unwrap()
}

/// Revokes a right at the source, and lets the standby follow. Returns the lineage from before.
fn revoke(world: &mut World) -> Lineage {
    let before = lineage(world).clone();
    lineage(world).changed(Offset::new(20));
    world.sync();
    before
}

/// Gives the source an older state, in which the group has read less and `u` has another setting.
fn go_back(world: &mut World) {
    world.source.offsets.insert(("g", "u"), 3);
    world.source.topic("u").settings.insert("retention.ms", "1".to_owned());
    world.source.create("new", 1);
    world.source.topics.values_mut().for_each(|topic| topic.logs[0].elect());
    world.source.topic("u").logs[0].write(1);
}

/// Like [`go_back`], and the source has the revoked right again. It loses no record.
fn return_from_disk(world: &mut World, disk: Lineage) {
    *lineage(world) = disk;
    lineage(world).broker_started(2);
    lineage(world).changed(Offset::new(20));
    world.source.differences.returning = vec!["the revoked right".to_owned()];
    go_back(world);
}

fn stored_verdict(world: &World) -> Option<&pb::MirrorVerdict> {
    world.destination.history.as_ref()?.verdict.as_ref()
}

fn verdict(world: &mut World) -> pb::MirrorVerdict {
    world.until("a verdict", |world| stored_verdict(world).is_some());
    stored_verdict(world).unwrap().clone()
}

fn copied_offset(world: &World) -> i64 {
    world.destination.offsets[&("g".to_owned(), "u".to_owned())]
}

/// Returns whether a task beside the copier may write what it has just read.
fn clearance(world: &mut World) -> bool {
    // Time passes in steps here, so the present moment may have a listing from before the test's last change.
    world.step();
    let now = world.now;
    world.copiers.values_mut().for_each(|copier| copier.ask_for_clearance(now));
    let answer = move |world: &World| world.copiers.values().next().unwrap().clearance(now);
    world.until("a clearance", |world| answer(world).is_some());
    answer(world).unwrap()
}

/// Checks that nothing of [`go_back`] arrives but, at most, the record.
#[track_caller]
fn assert_unchanged(world: &mut World) {
    assert!(!clearance(world));
    world.pass(SECOND * 25);
    assert_eq!(copied_offset(world), 8);
    assert_eq!(world.destination.topics["u"].settings.get("retention.ms"), None);
}

#[test]
fn source_whose_metadata_went_back_changes_nothing_whatever_the_copiers_do() {
    for seed in 0..6 {
        let mut world = synced();
        world.rng = StdRng::seed_from_u64(seed);
        let disk = revoke(&mut world);
        match seed % 3 {
            0 => {}
            1 => world.restart(),
            _ => drop(world.start(Mode::Run)),
        }
        if seed >= 3 {
            world.to_source.failures = 0.1;
            world.to_destination.failures = 0.1;
        }
        return_from_disk(&mut world, disk);
        assert_unchanged(&mut world);
        assert!(verdict(&mut world).cause.contains("older disk"), "{seed}");
        assert_eq!(world.destination.topics["u"].partitions[0].end, 10, "{seed}");
        assert!(!world.destination.topics.contains_key("new"), "{seed}");
        assert!(world.stopped().contains("mirror choose"), "{seed}");
    }
}

#[test]
fn verdict_names_both_sides_and_holds_until_the_source_is_chosen() {
    let mut world = synced();
    let disk = revoke(&mut world);
    return_from_disk(&mut world, disk);
    world.source.differences.ends.insert(("u".to_owned(), 0), Offset::new(11));
    let found = verdict(&mut world);
    assert_eq!(found.only_source, ["the revoked right", "records of u/0 at the offsets 10 to 10", "topic new"]);
    world.restart();
    assert_unchanged(&mut world);
    assert!(world.has_noted("--keep standby") && world.has_noted("only the source has: the revoked right"));
    assert_eq!(world.finish(Mode::Judge), Outcome::Judged(Some(found)));
    let refused = world.finish(Mode::Promote(Arc::new(|_| true)));
    assert!(matches!(&refused, Outcome::NotPromoted(why) if why.contains("another history")), "{refused:?}");

    let followed = Some(point_of("far", lineage(&mut world)));
    let stored = world.destination.history.as_mut().unwrap();
    *stored = pb::MirrorHistory { revision: stored.revision + 1, followed, verdict: None };
    world.sync();
    assert!(clearance(&mut world));
    assert_eq!(copied_offset(&world), 3);
    assert_eq!(world.finish(Mode::Judge), Outcome::Judged(None));
}

#[test]
fn nothing_is_cleared_before_the_destination_knows_how_far_the_history_goes() {
    let mut world = synced();
    lineage(&mut world).changed(Offset::new(20));
    let followed = Some(point_of("far", lineage(&mut world)));
    assert!(clearance(&mut world));
    assert_eq!(world.destination.history.as_ref().unwrap().followed, followed);

    world.to_destination.failures = 1.0;
    lineage(&mut world).changed(Offset::new(21));
    assert!(!clearance(&mut world));
}

#[test]
fn source_that_went_back_is_followed_if_the_standby_loses_nothing() {
    let mut world = synced();
    let disk = revoke(&mut world);
    *lineage(&mut world) = disk;
    lineage(&mut world).broker_started(2);
    world.log().write(1);
    world.sync();
    assert!(world.has_noted("has all that the standby has") && !world.has_noted("choose"));
    assert_eq!(world.copy().end, 11);
}

#[test]
fn lost_records_of_one_topic_hold_the_others_although_the_lineage_is_unchanged() {
    let mut world = synced();
    world.copiers.clear();
    world.log().lose_from(5);
    go_back(&mut world);
    for _ in 0..2 {
        world.restart();
        assert_unchanged(&mut world);
    }
    assert!(world.has_noted("only the standby has: records of t/0 at the offsets 5 to 9"));
    assert_eq!(verdict(&mut world).topics_ahead, ["t"]);
}

#[test]
fn restored_cluster_that_is_behind_in_one_topic_is_followed_in_none() {
    let mut world = synced();
    world.source.cluster = "restored".to_owned();
    for (name, end) in [("t", 5), ("u", 10)] {
        let old = world.source.topics[name].clone();
        let restored = world.source.create(name, 1);
        restored.settings = old.settings;
        restored.settings.insert("flowstone.restored.from", format!("far/{}/{end}", old.id));
        (0..end / 5).for_each(|_| restored.logs[0].write(5));
    }
    go_back(&mut world);
    assert_unchanged(&mut world);
    let found = verdict(&mut world);
    assert!(found.cause.contains("restored"), "{found:?}");
    assert_eq!(found.only_standby, ["records of t/0 at the offsets 5 to 9"]);
    assert_eq!(world.destination.topics["u"].origin.source.as_ref().unwrap().cluster_id, "far");
}

#[test]
fn topic_that_is_deleted_created_again_or_recovered_stops_only_itself() {
    type Mishap = fn(&mut World);
    let mishaps: [Mishap; 3] = [
        |world| drop(world.source.topics.remove("t")),
        |world| drop(world.source.create("t", 1).settings.insert("flowstone.flush", "quorum".to_owned())),
        |world| {
            world.log().epoch += 1 << 20;
            world.log().lose_from(5);
        },
    ];
    for mishap in mishaps {
        let mut world = synced();
        mishap(&mut world);
        lineage(&mut world).changed(Offset::new(20));
        assert!(!world.stopped().contains("mirror choose"));
        world.source.offsets.insert(("g", "u"), 9);
        world.until("the group's offset", |world| copied_offset(world) == 9);
        assert!(clearance(&mut world) && stored_verdict(&world).is_none());
    }
}

#[test]
fn source_that_does_not_tell_its_lineage_gives_only_records_and_only_after_a_while() {
    let mut world = synced();
    world.source.lacks_controller = true;
    go_back(&mut world);
    world.pass(SECOND * 5);
    assert_eq!(world.destination.topics["u"].partitions[0].end, 10);
    assert_unchanged(&mut world);
    assert_eq!(world.destination.topics["u"].partitions[0].end, 11);

    world.source.lacks_controller = false;
    world.sync();
    assert_eq!(copied_offset(&world), 3);
}

#[test]
fn verdict_does_not_wait_for_a_leader_that_lacks_the_mirrors_epoch() {
    let mut world = synced();
    let older_log = world.log().clone();
    world.log().elect();
    world.log().write(5);
    let disk = revoke(&mut world);
    *world.log() = older_log;
    *lineage(&mut world) = disk;
    let returned_at = world.now;
    assert_eq!(verdict(&mut world).topics_ahead, ["t"]);
    assert!(world.now < returned_at + SECOND * 20);
}

#[test]
fn partitions_that_the_older_disk_lacks_are_ahead() {
    let mut world = synced();
    let added = world.log().clone();
    world.source.topic("t").logs.push(added);
    let disk = revoke(&mut world);
    world.until("the new partition", |world| world.destination.topics["t"].partitions.len() == 2);
    world.sync();

    world.source.topic("t").logs.pop();
    *lineage(&mut world) = disk;
    lineage(&mut world).broker_started(2);
    let found = verdict(&mut world);
    assert_eq!(found.only_standby, ["the partitions 1 to 1 of t, with their records"]);
    assert_eq!(found.topics_ahead, ["t"]);
}
