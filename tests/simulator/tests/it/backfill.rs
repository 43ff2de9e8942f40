//! Tests that records with old timestamps are kept for the whole retention time, and that this finds its injected bug.

use std::time::Duration;

use flowstone_simulator::{Plan, World, seeds};

const RECORDS: u64 = 20;

/// Writes records that are a day old into several segments, with a retention of 20 seconds, and replaces the leader.
fn backfill_is_kept(seed: u64) -> Result<(), String> {
    let keeps_for = Some(Duration::from_secs(20));
    let mut world =
        World::new(Plan { producers: 0, readers: 0, segment_bytes: 4 << 10, keeps_for, ..Plan::calm(seed) });
    (0..RECORDS).for_each(|_| world.backfill(0, Duration::from_secs(24 * 60 * 60)));
    world.run_for(Duration::from_secs(5));
    let leader = world.wait_for_leader(0);
    world.kill_process(leader);
    world.wait_for_another_leader(0, leader);
    world.run_for(Duration::from_secs(5));
    let left = world.records(0).expect("a leader");
    if left < RECORDS {
        return Err(format!("deleted before their time: {left} records are left"));
    }
    world.wait_until("the records expire", |world| world.records(0) == Some(0));
    Ok(())
}

#[test]
fn age_of_a_backfill_counts_from_its_arrival() {
    for seed in seeds(10) {
        assert_eq!(backfill_is_kept(seed), Ok(()), "seed {seed}");
    }
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
#[test]
fn age_that_counts_from_the_timestamp_is_found() {
    use flowstone_storage::injected_bugs::{Bug, inject};

    inject(Some(Bug::AgeByTimestamp));
    let found = backfill_is_kept(0);
    inject(None);
    assert!(found.as_ref().is_err_and(|found| found.contains("before their time")), "{found:?}");
}
