//! Runs seeds in which a zone fails during a move, and tests that they find each injected bug of moves.

use flowstone_simulator::{Plan, World, seeds};

use crate::panics;

/// Number of seeds that the test runs in an optimized build. `sim --with moves` runs more.
const SEEDS: u64 = 300;

#[test]
fn majority_of_old_and_new_replicas_takes_writes_at_every_step_of_a_move() {
    let _recording = panics::record();
    let mut joint_changes = 0;
    for seed in seeds(SEEDS) {
        let report = World::new(Plan::with_move(seed)).run();
        assert_eq!(report.broken, None);
        joint_changes += report.counts.joint_changes;
    }
    assert!(joint_changes >= seeds(SEEDS).end / 2, "only {joint_changes} joint changes");
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
#[test]
fn every_broken_rule_of_moves_is_found() {
    use flowstone_storage::injected_bugs::{Bug, inject};

    let _recording = panics::record();
    for bug in Bug::OF_MOVES {
        let what = match bug {
            Bug::SwapBeforeMayRemove => "a move keeps its majority",
            Bug::SwapWithoutProbe => "no writes without",
            _ => "",
        };
        inject(Some(bug));
        let found = crate::known_seeds::search(&format!("{bug:?}"), 2_000, |seed| {
            let run = std::panic::catch_unwind(|| World::new(Plan::with_move(seed)).run().broken);
            run.unwrap_or_else(|_| flowstone_simulator::take_panic()).filter(|broken| broken.contains(what))
        });
        inject(None);
        let (seed, found) = found.unwrap_or_else(|| panic!("{bug:?} is not found"));
        eprintln!("{bug:?}: {found}");
        assert_eq!(World::new(Plan::with_move(seed)).run().broken, None);
    }
}
