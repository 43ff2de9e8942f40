//! Runs seeds in which the disk of a broker is put back, and tests that they find each injected bug about such disks.

use flowstone_simulator::{World, seeds};

use crate::panics;

/// Number of seeds that the test runs in an optimized build.
const SEEDS: u64 = 100;

#[test]
fn disk_that_is_put_back_costs_no_record() {
    let _recording = panics::record();
    for seed in seeds(SEEDS) {
        assert_eq!(World::run_with_snapshot(seed).broken, None);
    }
}

#[test]
#[ignore = "long: runs many seeds"]
fn disk_that_is_put_back_costs_no_record_in_many_seeds() {
    let _recording = panics::record();
    for seed in seeds(20 * SEEDS).skip(seeds(SEEDS).count()) {
        assert_eq!(World::run_with_snapshot(seed).broken, None);
    }
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
#[test]
fn every_trust_in_a_disk_that_is_put_back_is_found() {
    use flowstone_storage::injected_bugs::{Bug, inject};

    let _recording = panics::record();
    let is_broken = |seed: &u64| World::run_with_snapshot(*seed).broken.is_some();
    for bug in Bug::OF_SNAPSHOTS {
        inject(Some(bug));
        let found = (0..SEEDS).find(is_broken);
        inject(None);
        assert!(!is_broken(&found.unwrap_or_else(|| panic!("{bug:?} is not found"))));
    }
}
