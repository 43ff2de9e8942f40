//! Runs seeds in which members of both protocols share a group, and tests that the simulator notices two owners.

use flowstone_simulator::{Claims, Counts, Plan, World, seeds};

use crate::panics;

/// Number of seeds that the test runs in an optimized build. `sim --with mixed-groups` runs more.
const SEEDS: u64 = 20;
/// Further seeds run, up to this number, while a kind of event has not occurred or two owners are not found.
const SEEDS_MAX: u64 = 100;

#[test]
fn seeds_with_mixed_groups_hold_and_have_every_kind_of_event() {
    let _recording = panics::record();
    let mut counts = Counts::default();
    for seed in 0..SEEDS_MAX {
        if !seeds(SEEDS).contains(&seed) && counts.missing("mixed_").is_empty() {
            return;
        }
        let run = || World::new(Plan::with_mixed_groups(seed)).run();
        let report = run();
        assert_eq!(report.broken, None);
        assert!(seed % 10 > 0 || report.hash == run().hash, "seed {seed}: two runs are not the same");
        counts.add(&report.counts);
    }
    panic!("{SEEDS_MAX} seeds never saw {:?}", counts.missing("mixed_"));
}

#[test]
fn member_that_keeps_partitions_without_claiming_them_is_found() {
    let _recording = panics::record();
    let run = |seed| World::new(Plan { mixed_groups: Some(Claims::Hidden), ..Plan::with_mixed_groups(seed) }).run();
    let broken = (0..SEEDS_MAX).find_map(|seed| run(seed).broken).expect("a finding");
    assert!(broken.contains("two owners"), "{broken}");
}
