//! Runs seeds with the autopilot, and tests that the simulator finds each of its injected bugs.

use flowstone_simulator::{Counts, Plan, World, seeds};

use crate::panics;

/// Number of seeds that the test runs in an optimized build. `sim --with autopilot` runs more.
const SEEDS: u64 = 60;
/// Further seeds run, up to this number, while the autopilot has not healed, balanced and cancelled.
const SEEDS_MAX: u64 = 300;

#[test]
fn seeds_with_the_autopilot_hold_and_heal_balance_and_cancel() {
    let _recording = panics::record();
    let has_acted = |counts: &Counts| {
        [
            counts.autopilot_heals,
            counts.autopilot_leader_changes,
            counts.autopilot_balance_moves,
            counts.autopilot_cancels,
        ]
        .iter()
        .all(|count| *count > 0)
    };
    let mut counts = Counts::default();
    for seed in 0..SEEDS_MAX {
        if !seeds(SEEDS).contains(&seed) && has_acted(&counts) {
            return;
        }
        let run = || World::new(Plan::with_autopilot(seed)).run();
        let report = run();
        assert_eq!(report.broken, None);
        assert!(seed % 6 > 0 || report.hash == run().hash, "seed {seed}: two runs are not the same");
        counts.add(&report.counts);
    }
    panic!("{SEEDS_MAX} seeds prove too little: {counts:?}");
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
mod injected_bugs {
    use std::time::Duration;

    use flowstone_simulator::{AutopilotPlan, Fault, Plan, World};
    use flowstone_storage::injected_bugs::{Bug, inject};

    use crate::{known_seeds, panics};

    /// About ten times the number of seeds that the slowest search takes.
    const SEEDS_MAX: u64 = 500;

    /// Searches for a seed that fails with all parts of `what`, with these numbers of first brokers and of all brokers, and only
    /// these faults. The same run must hold without the bug.
    fn expect_found(
        bug: Bug,
        what: &[&str],
        brokers: (usize, usize),
        faults: &[Fault],
        change: fn(&mut AutopilotPlan),
    ) {
        let _recording = panics::record();
        let run = |seed| {
            let mut plan = Plan::with_autopilot(seed);
            let autopilot = plan.autopilot.as_mut().expect("the plan has the autopilot");
            (autopilot.first_brokers, plan.brokers, plan.faults) = (brokers.0, brokers.1, faults.to_vec());
            (autopilot.has_weights, autopilot.has_stuck_copy, autopilot.small_mean_load) = (true, false, None);
            change(autopilot);
            World::new(plan).run().broken
        };
        inject(Some(bug));
        let found = known_seeds::search(&format!("{bug:?}"), SEEDS_MAX, |seed| {
            run(seed).filter(|it| what.iter().all(|part| it.contains(part)))
        });
        inject(None);
        let (seed, found) = found.expect("not found, or told as something else");
        eprintln!("{bug:?}: {found}");
        assert_eq!(run(seed), None);
    }

    #[test]
    fn uncounted_moves_fill_a_disk() {
        expect_found(Bug::IgnoreMovesUnderWay, &["disk: moves fill"], (4, 4), &[Fault::LoseBroker], |plan| {
            (plan.disk_used_percent, plan.copy_gib_per_second) = (70, 2);
        });
    }

    #[test]
    fn balancing_without_a_band_moves_in_an_even_cluster() {
        expect_found(Bug::BalanceWithoutBand, &["no band"], (3, 3), &[], |plan| {
            (plan.idle_partitions, plan.noise_percent, plan.has_unequal_machines) = (8, 0, false);
        });
    }

    #[test]
    fn healing_during_a_split_passes_the_brake() {
        expect_found(
            Bug::HealDuringSplit,
            &["more than a third", "kind: Move, rule: Heal"],
            (5, 5),
            &[Fault::CutHalves],
            |plan| {
                (plan.disk_used_percent, plan.dead_after) = (20, Duration::from_secs(1));
            },
        );
    }

    #[test]
    fn new_controller_that_does_not_wait_plans_with_stale_loads() {
        expect_found(Bug::PlanWithoutLoads, &["stale loads"], (4, 4), &[Fault::DeposeController], |plan| {
            plan.lost_reports_permille = 700;
        });
    }
}
