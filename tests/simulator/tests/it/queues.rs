//! Runs seeds with a queue, and tests that the simulator finds each of its injected bugs.

use flowstone_simulator::{Counts, Plan, World, seeds};

use crate::panics;

/// Number of seeds that the test runs in an optimized build. `sim --with queues` runs more.
const SEEDS: u64 = 100;
/// Further seeds run, up to this number, while a kind of event has not occurred.
const SEEDS_MAX: u64 = 1_000;

#[test]
fn seeds_with_a_queue_hold_and_have_every_kind_of_event() {
    let _recording = panics::record();
    let mut counts = Counts::default();
    for seed in 0..SEEDS_MAX {
        if !seeds(SEEDS).contains(&seed) && counts.missing("queue_").is_empty() {
            return;
        }
        let run = || World::new(Plan::with_queue(seed)).run();
        let report = run();
        assert_eq!(report.broken, None);
        assert!(seed % 6 > 0 || report.hash == run().hash, "seed {seed}: two runs are not the same");
        counts.add(&report.counts);
    }
    panic!("{SEEDS_MAX} seeds never saw {:?}", counts.missing("queue_"));
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
mod injected_bugs {
    use std::time::Duration;

    use flowstone_simulator::{Fault, Plan, QueuePlan, World};
    use flowstone_storage::injected_bugs::{Bug, inject};

    use crate::{known_seeds, panics};

    /// At least ten times the number of seeds that the slowest search takes.
    const SEEDS_MAX: u64 = 500;

    /// A bug, a substring of its error, the only fault of its runs, and a change of their settings.
    type Row = (Bug, &'static str, Fault, fn(&mut QueuePlan));

    const FOUND: [Row; 11] = [
        (Bug::KeepLocksInMemory, "a record is with two workers", Fault::Transfer, |_| {}),
        (Bug::DeliverBeforeCommit, "a record is with two workers", Fault::Transfer, |it| it.rules.is_ordered = false),
        (Bug::ConfirmBeforeCommit, "delivered again", Fault::Transfer, |_| {}),
        (Bug::CountAsLockId, "has touched a newer lock", Fault::Transfer, |it| it.has_seeks = true),
        (Bug::DropDeadLetters, "it has no dead letter", Fault::CutClients, |_| {}),
        (Bug::ForgetOpenKeys, "a key is with two workers", Fault::Transfer, |it| it.rules.is_ordered = true),
        (Bug::GiveUpInCompany, "a healthy job is given up", Fault::Transfer, |it| it.rules.deliveries_max = 2),
        (Bug::AcceptWithoutLock, "has touched a newer lock", Fault::Transfer, transact),
        (Bug::ForgetPendingAccepts, "not exactly once", Fault::Transfer, transact),
        (Bug::FinishAbortedAccepts, "a record is skipped", Fault::Transfer, transact),
        (Bug::ForgetReturned, "is sent back twice", Fault::Transfer, |it| {
            (it.has_operator, it.has_seeks) = (true, false)
        }),
    ];

    fn transact(plan: &mut QueuePlan) {
        (plan.accepts_in_transactions, plan.has_operator) = (true, false);
    }

    #[test]
    fn record_that_crashes_workers_takes_others_with_it_only_if_they_are_given_up_in_company() {
        let _recording = panics::record();
        let run = |seed| {
            let mut plan = Plan::with_queue(seed);
            plan.queue.as_mut().filter(|it| it.is_calm)?.rules.deliveries_max = 2;
            World::new(plan).run().broken
        };
        inject(Some(Bug::GiveUpInCompany));
        let found = (0..SEEDS_MAX).find(|seed| run(*seed).is_some_and(|it| it.contains("has taken another with it")));
        inject(None);
        assert_eq!(run(found.expect("the check of the rule can fail")), None);
    }

    #[test]
    fn every_broken_rule_of_queues_is_found() {
        let _recording = panics::record();
        for bug in Bug::OF_QUEUES {
            let (_, what, fault, change) = FOUND.into_iter().find(|row| row.0 == bug).expect("each bug has a row");
            let run = |seed| {
                let mut plan = Plan::with_queue(seed);
                (plan.faults, plan.fault_gap, plan.relaxed) = (vec![fault], Duration::from_millis(200), false);
                let queue = plan.queue.as_mut().expect("the plan has a queue");
                (queue.is_calm, queue.may_lose_entries, queue.kafka_permille) = (false, false, 0);
                change(queue);
                plan.plain_groups |= usize::from(queue.accepts_in_transactions);
                World::new(plan).run().broken
            };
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
