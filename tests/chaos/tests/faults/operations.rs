//! Tests with clusters that grow, shrink and are repaired while clients write and read.

use crate::{all_is_well, fails, three};
use flowstone_chaos::{Cluster, HANG, Setup, Workload};
use flowstone_test_support::Process;
use serde_json::json;
use std::path::Path;
use std::time::{Duration, Instant};

#[test]
fn added_broker_takes_over_from_decommissioned_one() {
    let (mut cluster, mut workload) = three();
    cluster.ok(&["topic", "create", "held", "-p", "6", "-r", "3"]).expect("a topic");
    cluster
        .ok(&["bench", "produce", "--topic", "held", "--records", "20000", "--size", "1000"])
        .expect("some megabytes to move");
    let began = Instant::now();
    cluster.add(4).expect("a folder");
    cluster.start_all().expect("it joins");
    let mut rounds = 0;
    while !plan_of(&cluster).is_empty() {
        cluster.eventually(&["partition", "rebalance", "--yes", "--timeout", "60s"]).expect("partitions move to it");
        rounds += 1;
        assert!(rounds < 20, "the moves do not finish: {:?}", plan_of(&cluster));
    }
    assert!(rounds > 0, "there was something to move");
    cluster
        .ok(&["broker-admin", "drain", "1", "--yes", "--timeout", "60s"])
        .expect("the fourth broker can take its replicas");
    cluster.ok(&["broker-admin", "decommission", "1", "--yes"]).expect("it holds nothing any more");
    let pulled: f64 = (2..=4).map(|id| cluster.broker(id).metric("flowstone_pulled_bytes_total").expect("asked")).sum();
    eprintln!("a fourth broker took over from the first in {:?}, {:.1} MB copied", began.elapsed(), pulled / 1e6);
    workload.goes_on(&cluster).expect("the copy resumes");
    cluster.broker(1).kill().expect("it runs");
    cluster.remove(1);
    // The remaining three brokers must survive the loss of another one. For that, broker 4 must have taken over the
    // metadata vote of broker 1.
    cluster.broker(2).kill().expect("it runs");
    workload.goes_on(&cluster).expect("two are a majority");
    cluster.ok(&["topic", "create", "decided", "-r", "2", "--timeout", "60s"]).expect("two voters are a majority");
    cluster.start_all().expect("it comes back");
    all_is_well(&cluster, workload);
}

/// Returns the moves that `partition rebalance` would make.
fn plan_of(cluster: &Cluster) -> Vec<serde_json::Value> {
    let plan = cluster.json(&["partition", "rebalance", "--dry-run"]).expect("asked");
    plan["moves"].as_array().cloned().unwrap_or_default()
}

#[test]
fn dead_broker_is_replaced_by_new_one() {
    let (mut cluster, mut workload) = three();
    cluster.broker(3).kill().expect("it runs");
    cluster.remove(3);
    cluster.add(4).expect("a folder");
    cluster.start_all().expect("it joins");
    workload.goes_on(&cluster).expect("the copy resumes");
    cluster.eventually(&["broker-admin", "replace", "3", "4", "--yes", "--timeout", "60s"]).expect("it gets all of it");
    cluster.ok(&["broker-admin", "decommission", "3", "--yes"]).expect("it holds nothing any more");
    all_is_well(&cluster, workload);
}

#[test]
fn drain_without_other_broker_is_refused() {
    let cluster = Setup::new(3).start().expect("three brokers form a cluster");
    cluster.ok(&["topic", "create", "everywhere", "-r", "3"]).expect("a topic");
    let refused = cluster.ok(&["broker-admin", "drain", "2", "--yes"]).expect_err("there is no fourth").to_string();
    assert!(refused.contains("exit status: 1") && refused.contains("no other broker"), "{refused}");
}

#[test]
fn cancelled_move_ends_waiting_command_with_error() {
    let setup = Setup::new(4).set("limits.broker_session_timeout=10m");
    let mut cluster = setup.start().expect("four brokers form a cluster");
    cluster.ok(&["topic", "create", "t", "-r", "3"]).expect("a topic");
    cluster.ok(&["partition", "move", "t", "0", "--to", "1,2,3"]).expect("three of them have it");
    // Broker 4 is dead, but its session lasts long. So a move to it begins and makes no progress.
    cluster.broker(4).kill().expect("it runs");
    let moving = waiting(&cluster, &["partition", "move", "t", "0", "--to", "4,2,3"]);
    let back = cluster.json(&["partition", "cancel-move", "t", "0"]).expect("the move can be cancelled");
    assert_eq!((&back[0]["from"], &back[0]["to"]), (&json!([4, 2, 3]), &json!([1, 2, 3])), "{back}");
    fails(moving, 1, "t/0 is on brokers 1,2,3 and not on 4,2,3");
    let draining = waiting(&cluster, &["broker-admin", "drain", "1", "--yes"]);
    cluster.ok(&["broker-admin", "drain", "1", "--undo"]).expect("it may have replicas again");
    fails(draining, 1, "the drain of broker 1 was undone");
}

/// Spawns a `flowstone` command that moves partitions, and returns the running process once a move is in progress.
fn waiting(cluster: &Cluster, arguments: &[&str]) -> Process {
    let command = cluster.spawn(&[arguments, &["--timeout", "60s"]].concat()).expect("the binary starts");
    let began = Instant::now();
    while cluster.json(&["partition", "list", "--moving"]).expect("asked") == json!([]) {
        assert!(began.elapsed() < HANG, "nothing moves");
        std::thread::sleep(Duration::from_millis(5));
    }
    command
}

#[test]
fn running_move_reports_its_progress() {
    let setup = Setup::new(2).set("limits.pull_bytes_per_second=1 MiB");
    let mut cluster = setup.start().expect("two brokers form a cluster");
    cluster.ok(&["topic", "create", "t", "-r", "1"]).expect("a topic");
    cluster.ok(&["bench", "produce", "--topic", "t", "--records", "20000", "--size", "1000"]).expect("some megabytes");
    let (old, new) = if cluster.leader("t", 0).expect("asked") == Some(1) { (1, 2) } else { (2, 1) };
    // After a clean stop, there is a checkpoint at the end of the log. So the whole log is copied as files, at the
    // configured rate.
    assert!(cluster.broker(old).terminate(Duration::from_secs(30)).expect("it stops").success());
    cluster.start_all().expect("it comes back");
    cluster.wait_healthy().expect("it leads again");
    let begun = cluster.run(&["partition", "move", "t", "0", "--to", &new.to_string(), "--no-wait"]);
    let begun = begun.expect("the command runs");
    let said = String::from_utf8_lossy(&begun.stderr);
    assert!(begun.status.success() && said.contains("`flowstone partition list --moving`"), "{said}");
    let began = Instant::now();
    loop {
        let moving = cluster.json(&["partition", "list", "--moving"]).expect("asked")[0].take();
        assert_eq!((&moving["adding"], &moving["removing"]), (&json!([new]), &json!([old])), "it is not half done yet");
        let bytes = |key: &str| moving[key].as_u64().expect("a number");
        let (done, total) = (bytes("bytes_done"), bytes("bytes_total"));
        assert!(done <= total && total > 8_000_000 && began.elapsed() < HANG, "{moving}");
        if done > 0 && done < total && moving["left_ms"].is_i64() {
            assert!(bytes("bytes_per_second") > 0 && moving["order"] == "move", "{moving}");
            break;
        }
    }
    let cancel = |which: &[&str]| cluster.json(&[&["partition", "cancel-move"], which].concat()).expect("asked");
    let of_t = |result: serde_json::Value| {
        let moves = result["moves"].as_array().expect("a list").iter().filter(|it| it["topic"] == "t");
        moves.map(|it| it["outcome"].clone()).collect::<Vec<_>>()
    };
    assert!(of_t(cancel(&["--from", &new.to_string()])).is_empty());
    assert_eq!(of_t(cancel(&["--all", "--dry-run"])), ["cancelled"]);
    assert_eq!(of_t(cancel(&["--to", &new.to_string()])), ["cancelled"]);
    assert!(of_t(cancel(&["--all"])).is_empty(), "the way back is no move to cancel");
}

#[test]
fn broker_with_new_address_rejoins() {
    let (mut cluster, mut workload) = three();
    cluster.broker(3).kill().expect("it runs");
    cluster.broker(3).change_addresses().expect("ports");
    cluster.start_all().expect("the others learn where it is");
    cluster.wait_healthy().expect("it catches up");
    cluster.broker(1).kill().expect("it runs");
    workload.goes_on(&cluster).expect("two are a majority");
    cluster.start_all().expect("it comes back");
    all_is_well(&cluster, workload);
}

#[test]
fn killed_broker_continues_interrupted_copy() {
    let mut cluster = Setup::new(3).prepare().expect("three brokers");
    cluster.broker(2).set("limits.pull_bytes_per_second=1 MiB");
    cluster.start_all().expect("three brokers form a cluster");
    cluster.ok(&["topic", "create", "checked", "-p", "3"]).expect("a topic");
    cluster
        .ok(&["bench", "produce", "--topic", "checked", "--records", "60000", "--size", "200"])
        .expect("some megabytes to copy");
    let workload = Workload::start(&cluster, "checked", 3, &[]).expect("records in, records out");
    cluster.broker(2).kill().expect("it runs");
    cluster.broker(2).wipe().expect("it is killed");
    for _ in 0..2 {
        cluster.start(2).expect("the binary starts");
        wait_until_copying(&mut cluster, 2);
        cluster.broker(2).kill().expect("it runs");
    }
    cluster.start_all().expect("the copy resumes");
    all_is_well(&cluster, workload);
}

/// Waits until broker `id` has begun to receive a snapshot transfer.
fn wait_until_copying(cluster: &mut Cluster, id: i32) {
    let began = Instant::now();
    while !holds_incoming(cluster.broker(id).data_dir()) {
        assert!(cluster.broker(id).is_running() && began.elapsed() < HANG, "broker {id} copies nothing");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn holds_incoming(folder: &Path) -> bool {
    let Ok(entries) = std::fs::read_dir(folder) else { return false };
    entries.flatten().map(|entry| entry.path()).any(|path| {
        path.is_dir() && (path.extension().is_some_and(|extension| extension == "incoming") || holds_incoming(&path))
    })
}

/// Waits until the command `flowstone cluster health` fails with a message that contains all strings in `reason`.
fn until_told(cluster: &Cluster, reason: &[&str]) {
    let began = Instant::now();
    loop {
        let told = cluster.ok(&["cluster", "health"]).expect_err("nobody knows").to_string();
        if reason.iter().all(|part| told.contains(part)) {
            return;
        }
        assert!(began.elapsed() < HANG, "{told}");
    }
}

fn recovery(topic: &str) -> [&str; 7] {
    ["partition", "recover", topic, "0", "--from", "3", "--yes"]
}

#[test]
fn last_metadata_voter_recovers_after_restart() {
    let mut cluster = Setup::new(3).start().expect("three brokers form a cluster");
    cluster.ok(&["topic", "create", "kept", "-p", "1"]).expect("a topic");
    cluster.ok(&["produce", "kept", "/etc/hosts"]).expect("some lines");
    cluster.wait_healthy().expect("all replicas are in sync");
    for id in [1, 2, 3] {
        cluster.broker(id).kill().expect("it runs");
    }
    cluster.start(3).expect("it starts");
    for lost in [1, 2] {
        cluster.remove(lost);
    }
    // The broker cannot finish its start without the other voters.
    until_told(&cluster, &["this broker is starting"]);
    for topic in ["__cluster_metadata", "kept"] {
        cluster.eventually(&recovery(topic)).expect("the recovery succeeds");
    }
    let lines = cluster.eventually(&["consume", "kept", "-e"]).expect("it can be read");
    assert_eq!(lines.lines().count(), std::fs::read_to_string("/etc/hosts").expect("it is there").lines().count());
}

#[test]
fn last_metadata_voter_recovers_while_running() {
    let mut cluster = Setup::new(3).start().expect("three brokers form a cluster");
    cluster.ok(&["topic", "create", "kept", "-p", "1"]).expect("a topic");
    cluster.ok(&["produce", "kept", "/etc/hosts"]).expect("some lines");
    cluster.wait_healthy().expect("all replicas are in sync");
    // Broker 4 follows the metadata without a vote. It must not report a dead broker as the controller.
    cluster.add(4).expect("one more");
    cluster.start(4).expect("it starts");
    cluster.wait_ready(4).expect("the broker joins");
    for lost in [1, 2] {
        cluster.broker(lost).kill().expect("it runs");
        cluster.remove(lost);
    }
    until_told(&cluster, &["no controller", "(1, 2, 3)"]);
    for topic in ["__cluster_metadata", "kept"] {
        cluster.eventually(&recovery(topic)).expect("the recovery succeeds");
    }
    let lines = cluster.eventually(&["consume", "kept", "-e"]).expect("it can be read");
    let hosts = std::fs::read_to_string("/etc/hosts").expect("every machine has it");
    assert_eq!(lines.trim_end(), hosts.trim_end());
    cluster.eventually(&["produce", "kept", "/etc/hosts", "--timeout", "2s"]).expect("it can be written");
}
