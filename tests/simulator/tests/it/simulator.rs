//! Runs each seed of the simulator twice. Tests that no guarantee is violated, that both runs are equal, and that every
//! kind of event has happened in some run.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use flowstone_simulator::{Counts, Plan, World, run, seeds};

use crate::panics;

/// Number of simulator seeds that the test runs in an optimized build. To run more, use
/// `cargo run -p flowstone-simulator --profile long-run --bin sim -- --seeds 100000`.
const SEEDS: u64 = 200;
/// Further seeds run, up to this number, while a kind of event has not occurred. The rarest kind occurs about once in
/// 150 seeds.
const SEEDS_MAX: u64 = 2_000;

#[test]
fn every_seed_holds_and_replays_exactly() {
    let (next, seeds) = (AtomicU64::new(0), seeds(SEEDS));
    let found = Mutex::new((Counts::default(), Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                let _recording = panics::record();
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if !seeds.contains(&seed) {
                        return;
                    }
                    let runs = [0, 1].map(|_| std::panic::catch_unwind(|| run(seed)));
                    let mut found = found.lock().unwrap();
                    match runs {
                        [Ok(first), Ok(second)] => {
                            found.0.add(&first.counts);
                            found.1.extend(first.broken);
                            if first.hash != second.hash {
                                found.1.push(format!("seed {seed}: two runs are not the same"));
                            }
                        }
                        _ => found.1.push(format!("seed {seed}: a panic")),
                    }
                }
            });
        }
    });
    let (mut counts, mut broken) = found.into_inner().unwrap();
    // The smaller number of seeds in other builds may miss rare events.
    let needs_all_kinds = seeds.end == SEEDS;
    let recording = panics::record();
    for seed in SEEDS..SEEDS_MAX {
        if !needs_all_kinds || missing(&counts).is_empty() {
            break;
        }
        // Only some seeds have mirrors and an index, whose counts are the last ones.
        let needs_features =
            counts.all().iter().take_while(|(name, _)| *name != "appends_copied").all(|(_, count)| *count > 0);
        let plan = if needs_features { Plan::with_features(seed, true, true) } else { Plan::drawn(seed) };
        match std::panic::catch_unwind(|| World::new(plan).run()) {
            Ok(report) => {
                counts.add(&report.counts);
                broken.extend(report.broken);
            }
            Err(_) => broken.push(format!("seed {seed}: a panic")),
        }
    }
    drop(recording);
    assert!(broken.is_empty(), "{}", broken.join("\n\n"));
    let missing = missing(&counts);
    assert!(
        !needs_all_kinds || missing.is_empty(),
        "{SEEDS_MAX} seeds never saw {missing:?}: they prove nothing about it"
    );
}

#[test]
fn relaxed_copy_that_ends_with_a_kill_after_a_power_failure_is_replaced() {
    let _recording = panics::record();
    for (seed, course) in [(1638, "the copy follows a recovery"), (3476, "the copy replaces a lost replica")] {
        assert_eq!(World::new(Plan::mixed(seed)).run().broken, None, "{course}");
    }
}

#[test]
fn emptied_mirror_reports_that_it_lacks_the_offsets_that_its_source_has_used_again() {
    let _recording = panics::record();
    assert_eq!(World::new(Plan::mixed(9001)).run().broken, None);
}

/// Returns the kinds of events that have not occurred.
fn missing(counts: &Counts) -> Vec<&'static str> {
    counts.missing("")
}
