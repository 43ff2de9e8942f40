//! Runs seeds in which files vanish under all brokers, and tests that they find each injected bug about such files.

use flowstone_simulator::{Plan, World, seeds};

use crate::panics;

/// Number of seeds that the test runs in an optimized build. `sim --with folders` runs more.
const SEEDS: u64 = 150;

#[test]
fn files_that_vanish_under_all_brokers_cost_no_record() {
    let _recording = panics::record();
    let mut vanished = 0;
    for seed in seeds(SEEDS) {
        let report = World::new(Plan::with_vanishing(seed)).run();
        assert_eq!(report.broken, None);
        vanished += report.counts.files_vanished;
    }
    assert!(vanished >= 2 * seeds(SEEDS).end, "only {vanished} deletions");
}

#[test]
fn deleted_data_directory_survives_a_power_failure_after_it_is_saved() {
    let _recording = panics::record();
    // In these runs, the folder exists again before the broker looks at it.
    for seed in [5_301, 6_058, 9_628, 9_815] {
        assert_eq!(World::new(Plan::with_vanishing(seed)).run().broken, None);
    }
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
#[test]
fn every_broken_rule_about_vanished_files_is_found() {
    use flowstone_storage::injected_bugs::{Bug, inject};

    let _recording = panics::record();
    let is_broken = |seed: &u64| World::new(Plan::with_vanishing(*seed)).run().broken.is_some();
    for bug in Bug::OF_FOLDERS {
        inject(Some(bug));
        let found = (0..SEEDS).find(is_broken);
        inject(None);
        assert!(!is_broken(&found.unwrap_or_else(|| panic!("{bug:?} is not found"))));
    }
}
