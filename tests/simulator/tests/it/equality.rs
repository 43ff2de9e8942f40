//! Tests what becomes of a replica with other records, and that this finds the injected bugs about it.

use std::time::Duration;

use flowstone_simulator::{Plan, World, seeds};

use crate::panics;

/// Time for a few rounds of comparisons, and for a copy.
const ROUNDS: Duration = Duration::from_secs(12);

fn world(seed: u64, replicas: usize) -> World {
    let mut world = World::new(Plan { compares: true, replicas, ..Plan::calm(seed) });
    world.wait_for_acknowledgements(30);
    world
}

/// Gives one replica of three a batch of its own. Even seeds choose the leader.
fn one_of_three_differs(seed: u64) -> Result<(), String> {
    let mut world = world(seed, 3);
    let broker = (world.wait_for_leader(0) + seed as usize % 2) % 3;
    let forged = world.forge_a_batch(broker, 0);
    world.run_for(ROUNDS);
    let is_set_aside = world.has_batch(broker, &forged, true);
    world.finish().broken.map_or(Ok(()), Err)?;
    if is_set_aside { Ok(()) } else { Err("the replica's own bytes are destroyed".to_owned()) }
}

/// Gives one replica of two a batch of its own. Nobody can know which is right.
fn one_of_two_differs(seed: u64) -> Result<(), String> {
    let mut world = world(seed, 2);
    let brokers = world.brokers_of(0);
    let forged = world.forge_a_batch(brokers[0], 0);
    world.run_for(ROUNDS);
    if world.disputed_replicas(0) != 2 || !world.has_batch(brokers[0], &forged, false) {
        return Err("a replica was given up without a majority".to_owned());
    }
    world.broken().map_or(Ok(()), |broken| Err(broken.to_owned()))
}

#[test]
fn replica_with_other_records_is_set_aside_and_copied_again() {
    for seed in seeds(10) {
        assert_eq!(one_of_three_differs(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn replicas_without_a_majority_keep_their_records() {
    assert_eq!(one_of_two_differs(0), Ok(()));
}

#[test]
fn compaction_erasures_and_faults_cause_no_verdict() {
    let _recording = panics::record();
    let mut compared_bytes = 0;
    for seed in seeds(15) {
        for plan in [Plan::with_erasures(seed), Plan::with_features(seed, false, true), Plan::archived(seed)] {
            let report = World::new(Plan { compares: true, ..plan }).run();
            assert_eq!(report.broken, None);
            compared_bytes += report.counts.compared_bytes;
        }
    }
    assert!(compared_bytes > 0);
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
#[test]
fn every_broken_rule_of_comparing_replicas_is_found() {
    use flowstone_storage::injected_bugs::{Bug, inject};

    let of_three: fn(u64) -> _ = one_of_three_differs;
    let of_two: fn(u64) -> _ = one_of_two_differs;
    for (bug, scenario, expected) in [
        (Bug::CompareOnlyOffsets, of_three, "are not equal"),
        (Bug::DeleteOutvotedFiles, of_three, "are destroyed"),
        (Bug::OutvoteWithoutMajority, of_two, "without a majority"),
    ] {
        inject(Some(bug));
        let found = scenario(1);
        inject(None);
        assert!(found.as_ref().is_err_and(|found| found.contains(expected)), "{bug:?}: {found:?}");
    }
}
