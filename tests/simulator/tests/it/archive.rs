//! Scenarios of the archive whose steps must come in one order, which random seeds rarely find. Each returns the
//! guarantee that was violated, if any, so that `injected_bugs` can run it with its rule broken.

use std::time::Duration;

use flowstone_simulator::{ArchivePlan, Plan, World};

const SECOND: Duration = Duration::from_secs(1);
/// The partition of the main topic, and that of the compacted one.
const MAIN: usize = 0;
const KEYED: usize = 1;

fn start(change: impl FnOnce(&mut Plan, &mut ArchivePlan)) -> World {
    let mut plan = Plan { producers: 1, readers: 0, segment_bytes: 1 << 10, ..Plan::calm(1) };
    let mut archive = ArchivePlan::calm();
    plan.produce_gap = SECOND / 4;
    change(&mut plan, &mut archive);
    World::new(Plan { archive: Some(archive), ..plan })
}

/// Starts a cluster, and takes its first backup.
fn cluster(change: impl FnOnce(&mut Plan, &mut ArchivePlan)) -> World {
    let mut world = start(change);
    world.wait_until("an object is uploaded", |world| world.counts().objects_cataloged > 0);
    world.run_for(SECOND);
    let backup = world.begin_backup();
    world.wait_for(backup).expect("an answer").expect("a backup");
    world
}

/// Starts a cluster in which an object is put and not proposed yet. So much waits behind it that backups do not.
fn cluster_with_backlog() -> World {
    let mut world = cluster(|_, archive| archive.uploads.backlog_bytes_max = 1_500);
    world.stall_if(|request| request.contains(" get ") && request.contains("/objects/"));
    world.wait_for_stalled(1);
    world.wait_for_acknowledgements(10);
    world
}

fn sweep_twice(world: &mut World) {
    for _ in 0..2 {
        let sweep = world.begin_sweep();
        world.wait_for(sweep);
    }
}

/// Makes a broker other than the controller lead a partition. Returns it, and a third broker with a replica.
fn led_by_other_than_controller(world: &mut World, group: usize) -> (usize, usize) {
    let controller = world.wait_for_leader(world.metadata());
    let others: Vec<usize> = world.brokers_of(group).into_iter().filter(|broker| *broker != controller).collect();
    world.hand_over_to(group, others[0]);
    (others[0], others[1])
}

/// Holds back one call to `broker`. Without coordinators, a backup's calls are: progress, offsets, cuts, tails.
fn stall_call(world: &mut World, broker: usize, number: usize) {
    let mut calls = 0;
    world.stall_if(move |request| {
        calls += usize::from(request == format!("call {broker}"));
        calls == number && request == format!("call {broker}")
    });
}

/// Waits until a backup of the compacted topic would need a tail, and no object is due.
fn wait_for_tail(world: &mut World) {
    world.wait_until("some records wait", |world| (250..600).contains(&world.pending_bytes(KEYED)));
}

fn finish(mut world: World) -> Option<String> {
    world.stall_if(|_| false);
    world.run_for(SECOND / 2);
    world.finish().broken
}

/// A leader puts an object, is deposed, and leads again after two sweeps have deleted the object.
pub(crate) fn upload_outlasts_its_term() -> Option<String> {
    let mut world = cluster_with_backlog();
    let first = world.wait_for_leader(MAIN);
    world.hand_over_to(MAIN, (first + 1) % 3);
    sweep_twice(&mut world);
    assert!(world.counts().objects_swept > 0);
    world.hand_over_to(MAIN, first);
    finish(world)
}

/// A hold is written only after its backup has expired and was swept.
pub(crate) fn hold_comes_after_the_sweep() -> Option<String> {
    let mut world = cluster(|_, _| {});
    world.stall_if(|request| request.contains(" put ") && request.contains("/holds/"));
    world.begin_drill();
    world.wait_for_stalled(1);
    sweep_twice(&mut world);
    finish(world)
}

/// A hold is written and confirmed just before a sweep deletes the manifest of its backup.
pub(crate) fn hold_comes_during_the_sweep() -> Option<String> {
    let mut world = cluster(|_, _| {});
    let is_expiry = |request: &str| request.contains(" delete ") && request.ends_with("/manifest");
    world.stall_if(move |request| is_expiry(request) || (request.contains(" put ") && request.contains("/holds/")));
    world.begin_drill();
    world.wait_for_stalled(1);
    world.begin_sweep();
    world.wait_for_stalled(2);
    world.stall_if(is_expiry);
    world.wait_until("the backup is held", |world| world.counts().drills == 1);
    finish(world)
}

/// Only a deposed leader, which does not know that yet, offers a partition for a backup.
pub(crate) fn deposed_leader_is_asked_for_its_cut() -> Option<String> {
    // The successor must happen to commit a record before the deposed leader wakes up.
    (1..=6).find_map(|seed| cut_of_deposed_leader(seed, SECOND * if seed % 2 == 0 { 35 } else { 22 } / 10))
}

fn cut_of_deposed_leader(seed: u64, pause: Duration) -> Option<String> {
    let mut world = cluster(|plan, _| (plan.seed, plan.brokers, plan.keyed) = (seed, 4, true));
    let (replicas, metadata) = (world.brokers_of(KEYED), world.metadata());
    let controller = (0..4).find(|broker| !replicas.contains(broker)).expect("a broker without a replica");
    world.hand_over_to(metadata, controller);
    let deposed = world.wait_for_leader(KEYED);
    world.hand_over_to(MAIN, *world.brokers_of(MAIN).iter().find(|it| **it != deposed).expect("three replicas"));
    world.cut_from(deposed, &replicas);
    world.pause_broker(deposed, pause);
    world.run_for(pause);
    let successor = world.wait_for_another_leader(KEYED, deposed);
    // The other partition must not miss the backup.
    if world.brokers_of(MAIN).contains(&controller) {
        world.hand_over_to(MAIN, controller);
    }
    world.refuse_calls(Some(successor));
    let backup = world.begin_backup();
    world.wait_for(backup);
    world.refuse_calls(None);
    finish(world)
}

/// The manifest of a deposed controller arrives after its successor has taken a backup.
pub(crate) fn manifest_comes_late() -> Option<String> {
    // The random parts of the two backups' names decide their order if their numbers are equal.
    (0..5).find_map(|seed| {
        let mut world = cluster(|plan, _| plan.seed = seed);
        let (metadata, deposed) = (world.metadata(), world.wait_for_leader(world.metadata()));
        world.stall_if(move |request| request.starts_with(&format!("{deposed} put")) && request.ends_with("/manifest"));
        world.begin_backup();
        world.wait_for_stalled(1);
        world.hand_over_to(metadata, (deposed + 1) % 3);
        world.wait_for_acknowledgements(2);
        let backup = world.begin_backup();
        world.wait_for(backup);
        finish(world)
    })
}

/// An object is listed by a sweep, and enters the catalog just after the cut of the sweep's backup.
pub(crate) fn upload_ends_during_a_sweep() -> Option<String> {
    let mut world = cluster_with_backlog();
    let sweep = world.begin_sweep();
    world.run_for(SECOND / 10);
    world.stall_if(|_| false);
    world.wait_for(sweep);
    finish(world)
}

/// A consumer group goes on committing offsets between the steps of a backup.
pub(crate) fn offsets_are_committed_during_a_backup() -> Option<String> {
    // The member may happen to pause.
    (0..5).find_map(|seed| {
        let mut world = cluster(|plan, _| (plan.seed, plan.members) = (seed, 1));
        let groups = world.metadata() - 1;
        let (coordinator, leader) = led_by_other_than_controller(&mut world, groups);
        world.hand_over_to(MAIN, leader);
        world.wait_until("an offset is committed", |world| world.counts().offset_commits > 0);
        stall_call(&mut world, coordinator, 2);
        world.begin_backup();
        world.run_for(2 * SECOND);
        finish(world)
    })
}

/// Followers have dropped tombstones before the log was archived, and its leader has not. The leader then uploads only
/// the start of the log, which has older records of the deleted keys.
pub(crate) fn replica_is_cleaner_than_the_archive() -> Option<String> {
    // The seed decides the topic's local limit, and which replicas are read.
    (0..10).find_map(|seed| {
        let mut world = start(|plan, archive| {
            (plan.seed, plan.keyed) = (seed + 3, true);
            (archive.enabled_at, archive.has_local_limits, archive.has_aborts) = (9 * SECOND / 2, true, false);
            archive.uploads.request_timeout = 6 * SECOND;
        });
        // This broker compacts least often.
        world.wait_for_leader(KEYED);
        world.hand_over_to(KEYED, 2);
        let mut puts = 0;
        world.stall_if(move |request| {
            let is_put = request.starts_with("2 put") && request.contains("08/0/");
            puts += u64::from(is_put);
            is_put && (3..=7).contains(&puts)
        });
        // The last scans of all replicas come before these puts time out.
        world.run_for(7 * SECOND);
        world.finish().broken
    })
}

/// Objects and compaction passes become due between a cut and its tail. The backup must still be complete.
pub(crate) fn writes_go_on_during_a_backup() -> Option<String> {
    let mut world = cluster(|plan, _| plan.keyed = true);
    let (leader, _) = led_by_other_than_controller(&mut world, KEYED);
    wait_for_tail(&mut world);
    stall_call(&mut world, leader, 4);
    let backup = world.begin_backup();
    world.run_for(2 * SECOND);
    world.stall_if(|_| false);
    match world.wait_for(backup) {
        Some(Ok(partial)) if partial.is_empty() => finish(world),
        other => Some(format!("the backup is not complete: {other:?}")),
    }
}

/// A leader stops in the middle of its tail, at each of several points. Another leader then compacts the log with
/// records above the cut, and the first one leads again.
pub(crate) fn tail_outlasts_its_term() -> Option<String> {
    (0..10).find_map(|polls| {
        let mut world = cluster(|plan, _| plan.keyed = true);
        let (first, second) = led_by_other_than_controller(&mut world, KEYED);
        wait_for_tail(&mut world);
        stall_call(&mut world, first, 4);
        let backup = world.begin_backup();
        world.wait_for_stalled(1);
        world.starve_tasks(first, Some(polls));
        world.stall_if(|_| false);
        world.run_for(SECOND / 10);
        world.hand_over_to(KEYED, second);
        world.run_for(4 * SECOND);
        world.hand_over_to(KEYED, first);
        world.starve_tasks(first, None);
        world.wait_for(backup);
        finish(world)
    })
}

/// An object is lost, and that is known. The topic gets a local limit, and the controller changes. Only then is the
/// object repaired.
pub(crate) fn known_loss_waits_for_its_repair() -> Option<String> {
    let mut world = cluster(|_, _| {});
    let loss = world.lose_newest_object(MAIN);
    let (repair, backup) = (format!("put {}", loss.key), world.begin_backup());
    world.stall_if(move |request| request.ends_with(&repair));
    world.wait_for(backup);
    let found = world.find_loss(&loss).expect("a controller");
    world.wait_for(found).expect("an answer").expect("a check");
    world.run_for(SECOND / 10);
    world.keep_nothing_local();
    world.run_for(8 * SECOND);
    if let Some(broken) = world.broken() {
        return Some(broken.to_owned());
    }
    assert!(world.lasts(&loss) && world.counts().backups_after_losses > 0);
    let (metadata, controller) = (world.metadata(), world.wait_for_leader(world.metadata()));
    world.hand_over_to(metadata, (controller + 1) % 3);
    let backup = world.begin_backup();
    let partial = world.wait_for(backup).expect("an answer").expect("a backup");
    assert!(partial.contains("the archive has lost"), "{partial}");
    world.stall_if(|_| false);
    world.wait_until("the object is put again", |world| !world.lasts(&loss));
    finish(world)
}

macro_rules! hold {
    ($($scenario:ident),+) => {
        mod no_guarantee_is_violated_if {
            $(#[test]
            fn $scenario() {
                assert_eq!(super::$scenario(), None);
            })+
        }
    };
}

hold!(
    upload_outlasts_its_term,
    hold_comes_after_the_sweep,
    hold_comes_during_the_sweep,
    deposed_leader_is_asked_for_its_cut,
    manifest_comes_late,
    replica_is_cleaner_than_the_archive,
    upload_ends_during_a_sweep,
    offsets_are_committed_during_a_backup,
    writes_go_on_during_a_backup,
    tail_outlasts_its_term,
    known_loss_waits_for_its_repair
);
