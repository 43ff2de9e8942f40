//! Runs seeds in which a topic is deleted and comes back, and tests that the simulator finds each of their injected bugs.

use flowstone_simulator::{Counts, Plan, World, seeds};

use crate::panics;

/// Number of seeds that the test runs in an optimized build. `sim --with undelete` runs more.
const SEEDS: u64 = 20;
/// Further seeds run, up to this number, while a kind of event has not occurred or a bug is not found.
const SEEDS_MAX: u64 = 500;

#[test]
fn seeds_with_undelete_hold_and_have_every_kind_of_event() {
    let _recording = panics::record();
    let mut counts = Counts::default();
    for seed in 0..SEEDS_MAX {
        if !seeds(SEEDS).contains(&seed) && counts.missing("undelete_").is_empty() {
            return;
        }
        let run = || World::new(Plan::with_undelete(seed)).run();
        let report = run();
        assert_eq!(report.broken, None);
        assert!(seed % 10 > 0 || report.hash == run().hash, "seed {seed}: two runs are not the same");
        counts.add(&report.counts);
    }
    panic!("{SEEDS_MAX} seeds never saw {:?}", counts.missing("undelete_"));
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
mod injected_bugs {
    use flowstone_simulator::{Plan, World};
    use flowstone_storage::injected_bugs::{Bug, inject};

    use crate::{known_seeds, panics};

    #[test]
    fn every_broken_rule_of_undelete_is_found() {
        let _recording = panics::record();
        for bug in Bug::OF_UNDELETE {
            let run = |seed| World::new(Plan::with_undelete(seed)).run().broken;
            inject(Some(bug));
            let found = known_seeds::search(&format!("{bug:?}"), super::SEEDS_MAX, run);
            inject(None);
            let (seed, _) = found.unwrap_or_else(|| panic!("{bug:?} is not found"));
            assert_eq!(run(seed), None, "the same run holds without {bug:?}");
        }
    }
}
