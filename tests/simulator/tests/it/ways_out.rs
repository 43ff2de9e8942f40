//! Scenarios in which an operator ends a bad state. Each returns the guarantee that was violated, if any, so that it
//! can also run with its rule broken.

use std::time::Duration;

use flowstone_protocol::ErrorCode;
use flowstone_simulator::{Plan, World, seeds};

fn cluster(seed: u64) -> World {
    let produce_gap = Duration::from_millis(200);
    let mut world = World::new(Plan { scripted: true, producers: 1, produce_gap, ..Plan::calm(seed) });
    world.wait_for_acknowledgements(30);
    world.wait_until("all replicas are in sync", |world| (0..world.metadata()).all(|group| world.is_settled(group)));
    world
}

/// A partition loses all replicas after a group has read a part of it. Its first new leader soon loses power.
fn all_replicas_are_lost(seed: u64) -> Option<String> {
    let mut world = cluster(seed);
    world.commit_offset("readers", 20, None).expect("a plain commit");
    world.lose_all_replicas();
    world.recover_as_empty("readers");
    if world.broken().is_none() {
        let leader = world.wait_for_leader(0);
        world.run_for(Duration::from_millis(seed * 150));
        world.cut_power(leader);
        world.start_broker(leader);
        world.wait_for_acknowledgements(30);
    }
    world.finish().broken
}

/// One client takes a new transactional id for each job. An operator raises the limit, and later frees the ids while
/// another client's transaction is open.
fn one_client_uses_up_the_ids(seed: u64) -> Option<String> {
    let mut world = cluster(seed);
    world.limit_transactional_ids(10);
    for used in 1..=10 {
        world.begin_once(&format!("job-{used}")).expect("an id within the limit");
        assert_eq!(world.transactional_ids_used().is_nearly_used_up(), used >= 8, "with {used} of 10 ids");
    }
    world.change_coordinator();
    assert_eq!(world.transactional_ids_used().used, 10);
    assert_eq!(world.begin_once("payments"), Err(ErrorCode::Overloaded));

    world.limit_transactional_ids(11);
    let payments = world.begin_once("payments").expect("an id within the raised limit");
    world.write_with("payments", payments, 0).expect("a write");
    assert_eq!(world.begin_once("mail"), Err(ErrorCode::Overloaded));

    world.free_transactional_ids();
    world.begin_once("mail").expect("a freed place");
    if let Err(code) = world.end_with("payments", payments, true) {
        return Some(format!("an open transaction has lost its id: {code:?}"));
    }
    assert_eq!(world.transactional_ids_used().used, 2);
    world.wait_until_stable();
    world.finish().broken
}

#[test]
fn partition_without_replicas_continues_empty_at_the_known_offset() {
    for seed in seeds(10) {
        assert_eq!(all_replicas_are_lost(seed), None);
    }
}

#[test]
fn used_up_transactional_ids_are_reported_raised_and_freed() {
    for seed in seeds(5) {
        assert_eq!(one_client_uses_up_the_ids(seed), None);
    }
}

#[cfg(any(debug_assertions, feature = "injected_bugs"))]
#[test]
fn every_broken_rule_of_the_ways_out_is_found() {
    use flowstone_storage::injected_bugs::{Bug, inject};

    let check = |bug: Bug, scenario: fn(u64) -> Option<String>, what: &str| {
        inject(Some(bug));
        let found = scenario(0);
        inject(None);
        assert!(found.as_ref().is_some_and(|found| found.contains(what)), "{bug:?}: {found:?}");
    };
    check(Bug::EmptyRecoveryForgetsOffsets, all_replicas_are_lost, "offsets go back");
    check(Bug::FreeIdsInUse, one_client_uses_up_the_ids, "has lost its id");
}
