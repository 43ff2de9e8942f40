//! Plays each fault of all brokers at its promised limit, and tests that such runs find the injected bugs of slowness.

use std::time::Duration;

use flowstone_simulator::{CommonFault, Plan, SlownessPlan, Victim, World};

use crate::panics;

const SLOWEST_DISKS: CommonFault = CommonFault::SlowDisks(Duration::from_secs(3));
const SLOWEST_LINKS: CommonFault = CommonFault::SlowLinks(Duration::from_secs(1));

/// Returns the guarantee that three brokers violate under `fault`, if any.
fn broken(fault: CommonFault, victim: Victim, cuts_power: bool) -> Option<String> {
    let _recording = panics::record();
    let slowness = Some(SlownessPlan { fault, victim, cuts_power });
    World::new(Plan { brokers: 3, replicas: 3, scripted: true, slowness, ..Plan::with_slowness(0) }).run().broken
}

fn expect_progress_after_each_crash(fault: CommonFault) {
    assert_eq!(broken(fault, Victim::Leader, false), None);
    assert_eq!(broken(fault, Victim::Controller, true), None);
    assert_eq!(broken(fault, Victim::All, true), None);
}

#[test]
fn cluster_with_flushes_of_three_seconds_elects_and_takes_writes() {
    expect_progress_after_each_crash(SLOWEST_DISKS);
}

#[test]
fn cluster_with_round_trips_of_one_second_elects_and_takes_writes() {
    expect_progress_after_each_crash(SLOWEST_LINKS);
}

#[test]
fn cluster_is_at_full_speed_soon_after_all_disks_were_full() {
    assert_eq!(broken(CommonFault::FullDisks, Victim::Leader, false), None);
}

#[test]
fn cluster_is_at_full_speed_soon_after_all_brokers_were_paused() {
    assert_eq!(broken(CommonFault::Pause, Victim::Leader, false), None);
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
#[test]
fn every_broken_rule_of_slowness_is_found() {
    use flowstone_storage::injected_bugs::{Bug, inject};

    for bug in Bug::OF_SLOWNESS {
        let what = if bug == Bug::FixedElectionTimeout { "no progress after a crash" } else { "is deposed" };
        inject(Some(bug));
        let found = broken(SLOWEST_DISKS, Victim::Leader, false);
        inject(None);
        assert!(found.as_ref().is_some_and(|found| found.contains(what)), "{bug:?}: {found:?}");
    }
}
