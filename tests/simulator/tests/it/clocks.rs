//! Runs seeds with clocks that are far off, and tests that they find each injected bug of clocks.

use flowstone_simulator::{Plan, World, WrongClocks, seeds};

use crate::panics;

fn plan(seed: u64, kind: WrongClocks) -> Plan {
    Plan { wrong_clocks: Some(kind), ..Plan::with_wrong_clocks(seed) }
}

#[test]
fn records_expire_but_not_before_their_true_time() {
    let _recording = panics::record();
    for kind in [WrongClocks::Ahead, WrongClocks::Mixed, WrongClocks::AllLeap] {
        let mut retained = 0;
        for seed in seeds(25) {
            let report = World::new(plan(seed, kind)).run();
            assert_eq!(report.broken, None, "{kind:?}");
            retained += report.counts.retained;
        }
        assert!(retained > 0 || kind == WrongClocks::AllLeap, "{kind:?}: retention has stopped");
    }
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
#[test]
fn every_broken_rule_of_clocks_is_found() {
    use flowstone_storage::injected_bugs::{Bug, inject};

    let _recording = panics::record();
    for bug in Bug::OF_CLOCKS {
        let kind = if bug == Bug::RestartEndsClockWait { WrongClocks::AllLeap } else { WrongClocks::Ahead };
        let run = |seed: u64| World::new(plan(seed, kind)).run().broken;
        inject(Some(bug));
        let found = (0..200).find(|seed| run(*seed).is_some_and(|broken| broken.contains("deleted before its time")));
        inject(None);
        assert_eq!(run(found.unwrap_or_else(|| panic!("{bug:?} is not found"))), None);
    }
}
