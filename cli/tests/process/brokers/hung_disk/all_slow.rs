//! Tests a cluster whose disks all become slow at once.

use std::time::Duration;

use flowstone_client::Client;
use serde_json::Value;

use super::Brokers;
use crate::dev_cluster::until;

fn health(brokers: &Brokers) -> Result<Value, String> {
    let ended = brokers.run(1, "cluster health -o json");
    serde_json::from_slice(&ended.stdout).map_err(|_| ended.stderr.clone())
}

fn note<'a>(health: &'a Value, kind: &str) -> Option<&'a Value> {
    health["notes"].as_array()?.iter().find(|note| note["kind"] == kind)
}

fn until_written(brokers: &Brokers, partition: usize) {
    until("a write", || {
        let ended = brokers.running[0].feed(&["produce", "t", "-p", &partition.to_string()], b"x\n");
        if ended.status.success() { Ok(()) } else { Err(ended.stderr) }
    });
}

#[test]
fn take_without_a_wait_gets_the_job_whose_lock_is_being_flushed() {
    let brokers = Brokers::start(&["a"]);
    brokers.run(1, "topic create t -p 1").ok();
    brokers.run(1, "queue create q --topic t").ok();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let client = runtime.block_on(Client::connect(&brokers.running[0].server)).expect("a client");
    let take = |wait| runtime.block_on(client.queue("q").take(1, wait)).expect("an answer").jobs.len();
    until_written(&brokers, 0);
    assert_eq!(take(flowstone_test_support::PATIENCE), 1);

    std::fs::write(brokers.slow_switch(), "").expect("the folder is writable");
    until_written(&brokers, 0);
    assert_eq!(take(Duration::ZERO), 1);
    std::fs::remove_file(brokers.slow_switch()).expect("it exists");
}

#[test]
#[ignore = "long: writes for longer than a leadership takes to return"]
fn leadership_returns_to_the_preferred_leader_only_after_the_slowness() {
    let brokers = Brokers::start(&["a", "b", "c"]);
    brokers.run(1, "topic create t -p 1 -r 3").ok();
    brokers.run(1, "partition move t 0 --to 1,2,3").ok();
    let is_led_by = |broker: u64| {
        let ended = brokers.run(1, "partition list -o json");
        let listed: Value = serde_json::from_slice(&ended.stdout).map_err(|_| ended.stderr.clone())?;
        if listed[0]["leader"] == broker { Ok(()) } else { Err(listed.to_string()) }
    };
    until("the first leader", || is_led_by(1));

    std::fs::write(brokers.slow_switch(), "").expect("the folder is writable");
    until("the note", || note(&health(&brokers)?, "slow_disks").map(drop).ok_or_else(|| "no note".to_owned()));
    brokers.run(1, "partition move t 0 --to 2,1,3 --no-wait --timeout 1m").ok();
    (0..9).for_each(|_| until_written(&brokers, 0));
    assert_eq!(is_led_by(1), Ok(()));

    std::fs::remove_file(brokers.slow_switch()).expect("it exists");
    until("the preferred leader", || is_led_by(2));
}

#[test]
fn backup_is_complete_although_each_commit_takes_longer_than_a_call_may() {
    let brokers = Brokers::start_with(&["a"], |setup, folder| {
        let archive = folder.join("archive");
        std::fs::create_dir(&archive).expect("the folder is writable");
        setup.set(&format!("archive.url={}", archive.display()))
    });
    brokers.run(1, "archive enable").ok();
    brokers.run(1, "topic create t -p 1").ok();
    brokers.running[0].feed(&["produce", "t", "--transactional-id", "app"], b"x\n").ok();
    brokers.run(1, "backup create").ok();

    std::fs::write(brokers.slow_switch(), "twice").expect("the folder is writable");
    until("the note", || note(&health(&brokers)?, "slow_disks").map(drop).ok_or_else(|| "no note".to_owned()));
    brokers.run(1, "backup create").fails(0, &["is complete"]);
    std::fs::remove_file(brokers.slow_switch()).expect("it exists");
}

#[test]
fn slow_disks_are_named_blame_no_broker_and_elect_leaders() {
    let mut brokers = Brokers::start(&["a", "b", "c"]);
    brokers.run(1, "topic create t -p 3 -r 3").ok();
    brokers.run(1, "cluster health --wait 2m").ok();

    std::fs::write(brokers.slow_switch(), "").expect("the folder is writable");
    until_written(&brokers, 0);
    let slow = until("the health to name all three disks", || {
        let health = health(&brokers)?;
        let what = note(&health, "slow_disks").map(|note| note["what"].to_string()).unwrap_or_default();
        if what.matches(" s on broker ").count() == 3 { Ok(health) } else { Err(health.to_string()) }
    });
    assert!(slow.to_string().contains("lift the limits of the volumes"), "{slow}");
    assert!(!slow.to_string().contains("leadership moves"), "{slow}");
    assert_eq!((note(&slow, "degraded"), note(&slow, "trial")), (None, None));

    // The controller also leads one of the partitions.
    let controller = slow["controller"].as_u64().expect("a controller") as usize;
    brokers.running.remove(controller - 1).kill();
    (0..3).for_each(|partition| until_written(&brokers, partition));
    until("a new controller", || health(&brokers));

    std::fs::remove_file(brokers.slow_switch()).expect("it exists");
    until("the note to go", || match note(&health(&brokers)?, "slow_disks") {
        Some(note) => Err(note.to_string()),
        None => Ok(()),
    });
}
