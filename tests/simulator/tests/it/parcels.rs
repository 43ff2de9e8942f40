//! Runs seeds with parcels, and tests that the simulator finds each of their injected bugs.

use std::time::Duration;

use flowstone_parcels::Settings;
use flowstone_simulator::{Counts, ParcelPlan, Plan, World, seeds};

use crate::panics;

/// Number of seeds that the test runs in an optimized build. `sim --with parcels` runs more.
const SEEDS: u64 = 60;
/// Further seeds run, up to this number, while a kind of event has not occurred or a bug is not found.
const SEEDS_MAX: u64 = 500;

#[test]
fn seeds_with_parcels_hold_and_have_every_kind_of_event() {
    let _recording = panics::record();
    let mut counts = Counts::default();
    for seed in 0..SEEDS_MAX {
        if !seeds(SEEDS).contains(&seed) && counts.missing("parcel_").is_empty() {
            return;
        }
        let run = || World::new(Plan::with_parcels(seed)).run();
        let report = run();
        assert_eq!(report.broken, None);
        assert!(seed % 10 > 0 || report.hash == run().hash, "seed {seed}: two runs are not the same");
        counts.add(&report.counts);
    }
    panic!("{SEEDS_MAX} seeds never saw {:?}", counts.missing("parcel_"));
}

#[test]
fn seeds_whose_network_stalls_the_producer_use_parcels_too() {
    let _recording = panics::record();
    for seed in [3750, 6597, 9817] {
        assert_eq!(World::new(Plan::with_parcels(seed)).run().broken, None, "seed {seed}");
    }
}

/// Returns a plan without faults, whose put costs as much as `put_bytes`.
fn calm(put_bytes: usize) -> Plan {
    let settings = Settings { gather: Duration::from_millis(50), put_bytes, get_bytes: 0, ..Settings::default() };
    let latency_max = Duration::from_millis(20);
    let parcels = Some(ParcelPlan { settings, latency_max, mishaps_permille: 0, loses_bucket: false });
    Plan { parcels, readers: 0, faulty_for: Duration::from_secs(3), ..Plan::calm(0) }
}

#[test]
fn both_followers_of_a_calm_cluster_take_most_batches_from_parcels() {
    let _recording = panics::record();
    let report = World::new(calm(1)).run();
    assert_eq!(report.broken, None);
    let Counts { acknowledged, parcel_references, parcel_references_lost, .. } = report.counts;
    assert!(parcel_references * 2 > acknowledged * 3, "{parcel_references} references for {acknowledged} batches");
    assert_eq!(parcel_references_lost, 0);
}

#[test]
fn run_in_which_no_parcel_pays_fails_for_lack_of_references() {
    let _recording = panics::record();
    let report = World::new(Plan { produce_gap: Duration::from_secs(5), ..calm(1 << 20) }).run();
    assert!(report.broken.as_ref().is_some_and(|it| it.contains("no reference is used")), "{:?}", report.broken);
    assert!(report.counts.acknowledged > 0);
    assert_eq!(report.counts.parcel_puts, 0);
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
mod injected_bugs {
    use flowstone_simulator::{Plan, World};
    use flowstone_storage::injected_bugs::{Bug, inject};

    use crate::{known_seeds, panics};

    #[test]
    fn every_broken_rule_of_parcels_is_found() {
        let _recording = panics::record();
        for bug in Bug::OF_PARCELS {
            let what = match bug {
                Bug::AcceptLostReference | Bug::TrustUnsealed | Bug::CountParcelNames => "to other bytes",
                Bug::OvertakeParcel => "is overtaken",
                Bug::RepeatReference => "for the second time",
                Bug::NoParcelDeadline => "too long",
                _ => panic!("{bug:?} has no expected finding"),
            };
            let run = |seed| World::new(Plan::with_parcels(seed)).run().broken;
            inject(Some(bug));
            let found = known_seeds::search(&format!("{bug:?}"), super::SEEDS_MAX, |seed| {
                run(seed).filter(|found| found.contains(what))
            });
            inject(None);
            let (seed, _) = found.unwrap_or_else(|| panic!("{bug:?} is not found"));
            assert_eq!(run(seed), None, "the same run holds without {bug:?}");
        }
    }
}
