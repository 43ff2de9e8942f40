//! What keeps the autopilot from acting.

use std::time::Duration;

use flowstone_coordination::metadata::archive::{BackupId, HoldId};
use flowstone_coordination::metadata::commands::{ArchiveCommand, AutopilotCommand, MetadataCommand, RestoreCommand};
use flowstone_protocol::{BrokerId, ClusterId};

use super::world::{GIB, World};
use crate::{Mode, ObstacleKind, report_interval};

#[test]
fn split_of_the_network_heals_nothing_and_starts_the_wait_anew() {
    let mut world = World::of(7);
    world.create("t", 21, 3, GIB, 0);
    (5..=7).for_each(|id| world.kill(id));
    assert_eq!(world.pass(60), []);
    world.assert_obstacle(ObstacleKind::Brake, "3 of 7 brokers are dead");
    world.assert_obstacle(ObstacleKind::CannotHeal, "broker 6 has been dead for 59m");
    world.revive(5);
    assert_eq!(world.pass(14), [], "the others may be about to return");
    assert!(!world.pass(1).is_empty());
}

#[test]
fn healed_brokers_do_not_count_as_a_split() {
    let mut world = World::of(5);
    world.create("t", 10, 3, GIB, 0);
    for id in [5, 4] {
        world.kill(id);
        world.pass(20);
        assert_eq!(world.table.load(BrokerId::new(id)).replicas, 0);
    }
}

#[test]
fn upgrade_and_restore_hold_everything() {
    let mut world = World::of(4);
    world.kill(3);
    world.start(1, "", "2");
    assert_eq!(world.pass(20), []);
    world.assert_obstacle(ObstacleKind::Brake, "different releases");

    world.run(MetadataCommand::Archive(ArchiveCommand::Enable { id: 3, validate_only: false }));
    let hold = HoldId { backup: BackupId { cluster: ClusterId::new(5), number: 7, random: 8 }, random: 9 };
    world.run(MetadataCommand::Restore(RestoreCommand::Begin { hold }));
    for id in [2, 4] {
        world.start(id, "", "2");
    }
    assert_eq!(world.pass(5), []);
    world.assert_obstacle(ObstacleKind::Brake, "being restored");

    world.run(MetadataCommand::Restore(RestoreCommand::End { access: flowstone_coordination::access::Mode::Open }));
    assert_eq!(world.pass(1).len(), 1, "the dead broker's old release does not count");
}

#[test]
fn broker_in_maintenance_neither_loses_nor_gets_replicas() {
    let mut world = World::of(3);
    world.create("t", 12, 3, GIB, 10_000);
    world.add(4);
    world.maintain(4, Some(Duration::from_secs(7_200)));
    assert_eq!(world.pass(40), []);
    world.maintain(3, Some(Duration::from_secs(7_200)));
    world.maintain(4, None);
    assert_eq!(world.pass(10), [], "each partition has a replica that may stop at any moment");
    world.kill(3);
    assert_eq!(world.pass(30), []);
    world.maintain(3, None);
    assert!(!world.pass(1).is_empty());
}

#[test]
fn end_of_a_pause_is_followed_by_a_plan_before_the_next_report() {
    let pause = |is_paused| MetadataCommand::Autopilot(AutopilotCommand::Pause { is_paused });
    let mut world = World::of(4);
    world.run(pause(true));
    world.kill(3);
    assert_eq!(world.pass(16), []);
    world.run(pause(false));
    let (usage, soon) = (world.usage(), world.now + Duration::from_secs(1));
    assert_eq!(world.autopilot.step(&world.table, &usage, soon).len(), 1);
}

#[test]
fn only_the_mode_on_acts_and_only_off_gives_no_advice() {
    let pause = |is_paused| MetadataCommand::Autopilot(AutopilotCommand::Pause { is_paused });
    let mut world = World::of(4);
    world.set("autopilot.mode", "advise");
    world.kill(3);
    let seen = |world: &mut World| {
        let actions = world.pass(16).len();
        (world.status().settings.mode, actions, world.status().advice.len())
    };
    assert_eq!(seen(&mut world), (Mode::Advise, 0, 1));
    world.set("autopilot.mode", "off");
    assert_eq!(seen(&mut world), (Mode::Off, 0, 0));
    world.set("autopilot.mode", "on");
    world.run(pause(true));
    assert_eq!(seen(&mut world), (Mode::On, 0, 1));
    world.run(pause(false));
    assert_eq!(seen(&mut world), (Mode::On, 1, 0));
}

#[test]
fn window_scales_the_reports_and_the_wait_for_loads() {
    let mut world = World::of(2);
    world.create_on("t", &[&[1, 2][..]; 4], GIB, 100_000);
    assert_eq!(report_interval(&world.table), Duration::from_secs(60));
    assert_eq!(world.pass(5), []);
    world.assert_obstacle(ObstacleKind::Waiting, "watched the loads for 25m more");
    world.set("autopilot.window", "6m");
    assert_eq!(report_interval(&world.table), Duration::from_secs(12));
    assert_eq!(world.pass(1).len(), 2);
}

#[test]
fn balancing_waits_for_a_silent_broker_and_for_a_drain() {
    let mut world = World::of(4);
    world.create_on("t", &[&[1, 2][..]; 4], GIB, 100_000);
    world.silent.insert(3);
    assert_eq!(world.pass(40), []);
    world.assert_obstacle(ObstacleKind::Waiting, "broker 3 has reported its loads");
    world.silent.clear();
    world.run(MetadataCommand::DrainBroker { broker: BrokerId::new(2), undo: false, seed: 1, validate_only: false });
    assert_eq!(world.pass(5), []);
    world.assert_obstacle(ObstacleKind::Waiting, "broker 2 is drained");
}

#[test]
fn pinned_partitions_stay_until_they_are_unpinned() {
    let mut world = World::of(2);
    world.create_pinned("t", &[&[1][..]; 9], 100 * GIB, 100_000);
    assert_eq!(world.pass(40), []);
    world.assert_obstacle(ObstacleKind::DiskFull, "pinned");
    world.assert_obstacle(ObstacleKind::Unbalanced, "broker 1 has 200% of the mean");
    world.unpin("t");
    world.pass(10);
    assert_eq!(world.counts(), [(5, 5), (4, 4)]);
}
