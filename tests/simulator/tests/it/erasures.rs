//! Runs seeds with erasures, and tests that the simulator finds each of their injected bugs.

use flowstone_simulator::{Counts, Plan, World, seeds};

use crate::panics;

/// Number of seeds that the test runs in an optimized build. `sim --with erasures` runs more.
const SEEDS: u64 = 50;
/// Further seeds run, up to this number, while a kind of event has not occurred or a bug is not found.
const SEEDS_MAX: u64 = 300;

#[test]
fn seeds_with_erasures_hold_and_have_every_kind_of_event() {
    let _recording = panics::record();
    let mut counts = Counts::default();
    for seed in 0..SEEDS_MAX {
        if !seeds(SEEDS).contains(&seed) && counts.missing("erasure_").is_empty() {
            return;
        }
        let run = || World::new(Plan::with_erasures(seed)).run();
        let report = run();
        assert_eq!(report.broken, None);
        assert!(seed % 10 > 0 || report.hash == run().hash, "seed {seed}: two runs are not the same");
        counts.add(&report.counts);
    }
    panic!("{SEEDS_MAX} seeds never saw {:?}", counts.missing("erasure_"));
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
mod injected_bugs {
    use flowstone_simulator::{Plan, World};
    use flowstone_storage::injected_bugs::{Bug, inject};

    use crate::{known_seeds, panics};

    #[test]
    fn every_broken_rule_of_erasure_is_found() {
        let _recording = panics::record();
        let errors: [&str; Bug::OF_ERASURES.len()] = ["is missing", "in a read", "an erased record", "journal"];
        for (bug, what) in Bug::OF_ERASURES.into_iter().zip(errors) {
            let run = |seed| World::new(Plan::with_erasures(seed)).run().broken;
            inject(Some(bug));
            let found = known_seeds::search(&format!("{bug:?}"), super::SEEDS_MAX, |seed| {
                run(seed).filter(|it| it.contains(what))
            });
            inject(None);
            let (seed, _) = found.unwrap_or_else(|| panic!("{bug:?} is not found, or told as something else"));
            assert_eq!(run(seed), None, "the same run holds without {bug:?}");
        }
    }
}
