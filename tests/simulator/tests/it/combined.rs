//! Runs seeds with all features, and tests that the simulator finds the injected bugs between features.

use flowstone_simulator::{Focus, Plan, World, seeds};

use crate::panics;

/// Number of seeds that the test runs for each focus in an optimized build. `sim --with all` runs more.
const SEEDS: u64 = 10;

#[test]
fn seeds_with_all_features_hold() {
    let _recording = panics::record();
    for focus in [Focus::Circle, Focus::Transactions, Focus::LostJobs, Focus::LostKeys] {
        for seed in seeds(SEEDS) {
            let run = || World::new(Plan::combined_with(seed, focus)).run();
            let report = run();
            assert_eq!(report.broken, None, "{focus:?}");
            assert!(seed > 0 || report.hash == run().hash, "{focus:?}: two runs are not the same");
        }
    }
}

#[test]
fn rare_courses_hold() {
    let _recording = panics::record();
    for (seed, course) in [
        (1475, "a survivor's log begins with entries that were never committed"),
        (1871, "a follower's index is ahead of a recovered log"),
        (4237, "a mirror's source gets a leader that has compacted less"),
        (6611, "a follower without local records copies the index of a lost log"),
        (7659, "the first queue finishes a job between two cuts of a backup"),
        (8268, "a transaction with an accept begins by a clock that is far ahead"),
    ] {
        assert_eq!(World::new(Plan::combined(seed)).run().broken, None, "{course}");
    }
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
mod injected_bugs {
    use flowstone_simulator::{Plan, World};
    use flowstone_storage::injected_bugs::{Bug, inject};

    use crate::{known_seeds, panics};

    /// About ten times the number of seeds that the slowest search takes.
    const SEEDS_MAX: u64 = 1_000;

    /// A bug, and a substring of its error.
    const FOUND: [(Bug, &str); 9] = [
        (Bug::ProgressAtCut, "missing effect"),
        (Bug::ProgressAfterPause, "missing effect"),
        (Bug::ProgressOfNewLeader, "missing effect: job"),
        (Bug::PlainOffsetsAfterPause, "missing effect: the consumer"),
        (Bug::RecoverWithoutLoss, "has lost its end"),
        (Bug::CheckpointForgetsLosses, "unknown loss"),
        (Bug::RestoreForgetsLosses, "restore: unknown loss"),
        (Bug::MirrorIgnoresLosses, "unknown loss: the mirror"),
        (Bug::AbsentDespiteLoss, "its index claims"),
    ];

    #[test]
    fn every_broken_rule_between_features_is_found() {
        let _recording = panics::record();
        for bug in Bug::OF_COMBINATIONS {
            let (_, what) = FOUND.into_iter().find(|row| row.0 == bug).expect("each bug has a row");
            let run = |seed| World::new(Plan::combined(seed)).run().broken;
            inject(Some(bug));
            let found =
                known_seeds::search(&format!("{bug:?}"), SEEDS_MAX, |seed| run(seed).filter(|it| it.contains(what)));
            inject(None);
            let (seed, found) = found.unwrap_or_else(|| panic!("{bug:?} is not found, or told as something else"));
            eprintln!("{bug:?}: {found}");
            assert_eq!(run(seed), None, "the same run holds without {bug:?}");
        }
    }
}
