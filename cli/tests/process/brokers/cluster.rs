//! Tests a cluster through the `flowstone` command: producing and consuming while brokers die, and the admin commands.

use crate::daemon::Daemon;
use crate::dev_cluster::{DevCluster, runs, until};
use crate::running::{Running, flowstone};
use flowstone_test_support::free_block;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};

const LINES: usize = 60_000;

fn line(number: usize) -> String {
    format!("{number:08} {}\n", "abcdefghijklmnopqrstuvwxyz".repeat(number % 4))
}

/// Produces numbered lines to the topic `lines`, and calls `hit` to inject a fault when a tenth of the lines have been
/// acknowledged. Checks that every line is acknowledged in the end.
fn produce_while(cluster: &DevCluster, hit: impl FnOnce()) {
    let mut produce = cluster.begin(&["produce", "lines", "-o", "json", "--timeout", "100s"]);
    let mut stdin = produce.child.stdin.take().expect("stdin is piped");
    let mut acknowledged = BufReader::new(produce.child.stdout.take().expect("stdout is piped")).lines();
    let feeding = std::thread::spawn(move || {
        for number in 0..LINES {
            stdin.write_all(line(number).as_bytes()).expect("produce reads");
        }
    });
    let mut told = 0;
    while told < LINES / 10 {
        acknowledged.next().expect("acknowledgements come").expect("text");
        told += 1;
    }
    hit();
    told += acknowledged.map_while(Result::ok).count();
    feeding.join().expect("produce reads all");
    produce.end().ok();
    assert_eq!(told, LINES);
}

/// Checks that each numbered line that `produce_while` sent is stored exactly once in the topic `lines`, and that each
/// partition has its lines in the order in which they were sent.
fn all_there(cluster: &DevCluster) {
    let read = cluster.run(&["consume", "lines", "-e", "-f", r"%p %v\n", "--timeout", "60s"]).text();
    let mut last: BTreeMap<&str, usize> = BTreeMap::new();
    let mut there = vec![false; LINES];
    for text in read.lines() {
        let (partition, value) = text.split_once(' ').expect("partition and value");
        let number: usize = value.split(' ').next().and_then(|number| number.parse().ok()).expect("a number");
        assert_eq!(format!("{value}\n"), line(number));
        assert!(!std::mem::replace(&mut there[number], true), "line {number} is there twice");
        let before = last.insert(partition, number);
        assert!(before.is_none_or(|before| before < number), "{number} after {before:?} in partition {partition}");
    }
    let missing = there.iter().filter(|there| !**there).count();
    assert_eq!(missing, 0, "lines are missing");
}

#[test]
fn killed_leader_loses_no_lines() {
    let cluster = DevCluster::start(3, None);
    cluster.run(&["topic", "create", "lines", "-p", "3"]).ok();
    let leader = cluster.leader("lines", 0);
    produce_while(&cluster, || cluster.signal(leader, Signal::KILL));
    all_there(&cluster);
    // `cluster health` names the problem, and its exit code is an error.
    let health = cluster.run(&["cluster", "health", "-o", "json"]);
    assert_eq!(health.status.code(), Some(1));
    let (ended, messages) = cluster.end(Signal::TERM);
    ended.ok();
    assert!(messages.contains(&format!("broker {leader} (process")), "{messages}");
    assert!(messages.contains("starts it again"), "{messages}");
}

#[test]
fn paused_leader_loses_no_lines() {
    let cluster = DevCluster::start(3, None);
    cluster.run(&["topic", "create", "lines", "-p", "3"]).ok();
    let leader = cluster.leader("lines", 0);
    produce_while(&cluster, || cluster.signal(leader, Signal::STOP));
    cluster.signal(leader, Signal::CONT);
    all_there(&cluster);
    cluster.healthy();
}

#[test]
fn killed_cluster_restarts_with_all_lines() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = folder.path().join("data");
    let cluster = DevCluster::start(3, Some(&data));
    cluster.run(&["topic", "create", "lines", "-p", "3"]).ok();
    produce_while(&cluster, || {});
    for broker in &cluster.brokers {
        cluster.signal(broker.id, Signal::KILL);
    }
    // After the last broker has died, `flowstone dev` ends too.
    let (ended, messages) = cluster.ends();
    ended.fails(1, &[]);
    assert!(messages.contains("all brokers ended") && messages.contains("--data-dir"), "{messages}");
    let cluster = DevCluster::start(3, Some(&data));
    all_there(&cluster);
    cluster.healthy();
    // A fourth broker can join the cluster later.
    drop(cluster);
    let cluster = DevCluster::start(4, Some(&data));
    let info = cluster.run(&["cluster", "info", "-o", "json"]).json();
    assert_eq!(info["brokers"].as_array().map(Vec::len), Some(4), "{info}");
    all_there(&cluster);
}

#[test]
fn brokers_end_with_their_dev_process() {
    // Kill the `dev` process with SIGKILL, so that it cannot stop its brokers.
    let cluster = DevCluster::start(3, None);
    let brokers = cluster.brokers.clone();
    let data = cluster.data.clone();
    assert!(brokers.iter().all(|broker| runs(broker.pid)));
    let (ended, _) = cluster.end(Signal::KILL);
    assert!(!ended.status.success());
    until("the brokers to end", || !brokers.iter().any(|broker| runs(broker.pid)));
    // The killed process could not remove its data directory.
    let _ = std::fs::remove_dir_all(data);
    // End the `dev` process with SIGINT, as Ctrl-C does.
    let cluster = DevCluster::start(2, None);
    let brokers = cluster.brokers.clone();
    let data = cluster.data.clone();
    cluster.run(&["topic", "create", "t"]).ok();
    let (ended, _) = cluster.end(Signal::INT);
    ended.ok();
    assert!(!brokers.iter().any(|broker| runs(broker.pid)));
    assert!(!std::fs::exists(data).expect("a path"));
}

#[test]
fn dev_for_tests_prints_one_line_and_cleans_up_when_stdin_closes() {
    for count in ["1", "2"] {
        let mut dev = Running::start(&["dev", "--for-tests", "-n", count]);
        let mut lines = BufReader::new(dev.child.stdout.take().expect("stdout is piped")).lines();
        let ready: serde_json::Value =
            serde_json::from_str(&lines.next().expect("a line").expect("text")).expect("JSON");
        let [server, data] = ["server", "data_dir"].map(|field| ready[field].as_str().expect("text"));
        flowstone(&["topic", "create", "t", "--server", server]).ok();
        drop(dev.child.stdin.take());
        dev.end().ok();
        assert!(lines.next().is_none() && !std::fs::exists(data).expect("a path"));
    }
}

#[test]
fn dev_refuses_wrong_folders_and_ports() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let one = folder.path().join("one");
    Daemon::start(&one).stop();
    let one = one.to_str().expect("text");
    flowstone(&["dev", "-n", "2", "--port", "0", "--data-dir", one]).fails(1, &[one, "one broker", "--data-dir"]);
    let several = folder.path().join("several");
    drop(DevCluster::start(2, Some(&several)));
    let several = several.to_str().expect("text");
    flowstone(&["dev", "--port", "0", "--data-dir", several]).fails(1, &[several, "several brokers", "-n"]);
    flowstone(&["dev", "-n", "3", "--port", "65400"]).fails(2, &["65400", "lower"]);
    // The peer port of the first broker is taken.
    let port = free_block() + 1;
    let _taken = std::net::TcpListener::bind(("127.0.0.1", port)).expect("a free port");
    let first = (port - 1).to_string();
    flowstone(&["dev", "-n", "2", "--port", &first]).fails(1, &[&port.to_string(), "in use", "--port"]);
}

#[test]
fn operator_commands_move_partitions_and_report_health() {
    let cluster = DevCluster::start(3, None);
    cluster.run(&["topic", "create", "t", "-p", "2"]).ok();
    cluster.feed(&["produce", "t"], b"one\ntwo\nthree\n").ok();
    cluster.healthy();
    // On a slow machine, a leader whose followers do not answer in time is reported as the only replica in sync.
    until("health for programs", || {
        let ended = cluster.run(&["cluster", "health", "-o", "json"]);
        let health: serde_json::Value = serde_json::from_slice(&ended.stdout).map_err(|_| ended.stderr.clone())?;
        let counts = ["under_replicated", "leaderless"].map(|count| health[count].as_i64());
        let is_whole = counts == [Some(0), Some(0)] && health["brokers"].as_array().map(Vec::len) == Some(3);
        if is_whole && ended.status.success() { Ok(()) } else { Err(format!("{health} {}", ended.stderr)) }
    });
    let brokers = cluster.run(&["broker-admin", "list", "-o", "json"]).json();
    for broker in brokers.as_array().expect("a list") {
        assert_eq!((broker["state"].as_str(), broker["draining"].as_bool()), (Some("alive"), Some(false)), "{broker}");
    }
    let table = cluster.run(&["broker-admin", "list"]).text();
    assert!(table.starts_with("BROKER  STATE"), "{table}");
    until("three replicas in sync", || {
        let partitions = cluster.run(&["partition", "list", "t", "-o", "json"]).json();
        let mut in_sync = true;
        for partition in partitions.as_array().expect("a list") {
            assert_eq!(partition["replicas"].as_array().map(Vec::len), Some(3), "{partition}");
            in_sync &= partition["in_sync"].as_array().map(Vec::len) == Some(3);
        }
        if in_sync { Ok(()) } else { Err(partitions.to_string()) }
    });
    assert_eq!(cluster.run(&["partition", "list", "-o", "name"]).text(), "t/0\nt/1\n");
    // The leadership moves to the named broker. The cluster may soon move it back.
    let leader = cluster.leader("t", 0);
    let other = leader % 3 + 1;
    let led = cluster.run(&["partition", "transfer-leader", "t", "0", "--to", &other.to_string(), "-o", "json"]).json();
    assert_eq!(led[0]["leader"], other, "{led}");
    // Reduce the number of replicas first, then restore it.
    let to = format!("{leader},{other}");
    let moved = cluster.run(&["partition", "move", "t", "1", "--to", &to, "--yes", "-o", "json"]).json();
    assert_eq!(moved[0]["to"].as_array().map(Vec::len), Some(2), "{moved}");
    assert_eq!(cluster.run(&["partition", "list", "--moving", "-o", "json"]).json(), serde_json::json!([]));
    let listed = cluster.run(&["partition", "list", "t", "-o", "json"]).json();
    assert_eq!(listed[1]["replicas"], serde_json::json!([leader, other]));
    cluster.run(&["partition", "move", "t", "1", "--to", "1,2,3"]).ok();
    let health = cluster.run(&["cluster", "health"]);
    let health = String::from_utf8_lossy(&health.stdout);
    assert!(!health.contains("learner"), "what was moved is told before the new replica votes: {health}");
    // Adding replicas is also a move.
    cluster.run(&["topic", "create", "wider", "-r", "1"]).ok();
    let begun = cluster.run(&["partition", "move", "wider", "0", "--to", "1,2,3", "--no-wait"]);
    assert!(begun.status.success() && begun.stderr.contains("`flowstone partition list --moving`"), "{}", begun.stderr);
    // Until the new replicas vote, the partition depends on the one broker that had its replica.
    cluster.healthy();
    cluster.run(&["partition", "rebalance", "--dry-run"]).ok();
    cluster.run(&["partition", "rebalance", "--yes"]).ok();
    let mut read: Vec<String> = cluster.run(&["consume", "t", "-e"]).text().lines().map(str::to_owned).collect();
    read.sort();
    assert_eq!(read, ["one", "three", "two"]);
    // Each of these mistakes has an exit code, and a message that says what to do.
    cluster.run(&["broker-admin", "drain", "9"]).fails(3, &["no broker 9", "1,2,3"]);
    cluster.run(&["broker-admin", "drain", "1"]).fails(1, &["no other broker"]);
    cluster.run(&["broker-admin", "decommission", "1"]).fails(1, &["drain 1"]);
    cluster.run(&["broker-admin", "replace", "1", "2"]).fails(1, &["alive"]);
    cluster.run(&["partition", "move", "t", "0", "--to", "1,9"]).fails(1, &["no broker 9"]);
    cluster.run(&["partition", "move", "t", "7", "--to", "1"]).fails(3, &["partition"]);
    cluster.run(&["partition", "move", "nowhere", "0", "--to", "1"]).fails(3, &["nowhere"]);
    cluster.run(&["partition", "cancel-move", "t", "0"]).fails(1, &["not being moved"]);
    cluster.run(&["partition", "cancel-move", "--to", "9"]).fails(1, &["no broker 9"]);
    cluster.run(&["partition", "cancel-move", "--all", "--to", "1"]).fails(2, &["--all"]);
    cluster.run(&["partition", "recover", "t", "0", "--from", "1"]).fails(1, &["majority", "cluster health"]);
    cluster.run(&["topic", "create", "u", "-r", "4"]).fails(2, &["4"]);
    // The address of any single broker is enough for all commands.
    for broker in &cluster.brokers {
        let server = broker.client.as_str();
        let described = Running::start(&["topic", "describe", "t", "-o", "json", "--server", server]).end().json();
        assert_eq!(described["partitions"].as_array().map(Vec::len), Some(2));
        let read = Running::start(&["consume", "t", "-e", "--server", server]).end().text();
        assert_eq!(read.lines().count(), 3);
    }
    // If a group reads a partition without a leader, its positions in the other partitions are still shown.
    cluster.run(&["topic", "create", "alone", "-r", "1"]).ok();
    for topic in ["t", "alone"] {
        cluster.feed(&["produce", topic], b"four\n").ok();
        cluster.run(&["consume", topic, "-g", "g", "-e"]).ok();
    }
    let lost = cluster.leader("alone", 0);
    cluster.signal(lost, Signal::KILL);
    until("a report after the kill", || {
        let health = cluster.run(&["cluster", "health"]);
        let table = String::from_utf8_lossy(&health.stdout);
        assert!(!(table.contains("3 of 3 alive") && table.contains("does not answer")), "{table}");
        if table.contains("2 of 3 alive") { Ok(()) } else { Err(format!("{table} {}", health.stderr)) }
    });
    until("where all but one end", || {
        let described = cluster.run(&["group", "describe", "g", "-o", "json"]);
        if !described.status.success() {
            return Err(described.stderr);
        }
        let said = described.stderr.clone();
        let told = described.json();
        let offsets = told["offsets"].as_array().expect("a list");
        assert!(offsets.iter().any(|offset| offset["topic"] == "alone"), "{told}");
        let as_wanted = offsets.iter().all(|offset| offset["end"].is_null() == (offset["topic"] == "alone"));
        if as_wanted { Ok(()) } else { Err(format!("{told} {said}")) }
    });
    // Once the controller considers the broker dead, the message names the partition and the missing broker.
    let waits_for = format!("broker {lost} is down");
    until("one partition without a leader", || {
        let ended = cluster.run(&["cluster", "health", "-o", "json"]);
        let health: serde_json::Value = serde_json::from_slice(&ended.stdout).map_err(|_| ended.stderr.clone())?;
        let of_alone = |partition: &&serde_json::Value| partition["topic"] == "alone";
        let alone = health["partitions"].as_array().expect("a list").iter().find(of_alone);
        let is_told = alone.is_some_and(|it| it["problem"] == "leaderless" && it["detail"] == waits_for.as_str());
        if is_told && health["leaderless"] == 1 { Ok(()) } else { Err(health.to_string()) }
    });
    let health = cluster.run(&["cluster", "health"]);
    let table = String::from_utf8_lossy(&health.stdout).into_owned();
    let row = table.lines().find(|line| line.starts_with("alone ")).expect("a row of its own");
    assert!(table.contains("  DETAIL\n") && row.contains(" leaderless ") && row.ends_with(&waits_for), "{table}");
    health.fails(1, &["1 without a leader"]);
}

#[test]
fn groups_and_transactions_of_all_coordinators_are_listed() {
    let cluster = DevCluster::start(3, None);
    cluster.run(&["topic", "create", "t"]).ok();
    let coordinator =
        |command: &[&str]| cluster.run(&[command, &["-o", "json"]].concat()).json()["coordinator"].clone();
    // The name of a group or transactional id determines its partition in the coordinators' topic. The cluster decides
    // which broker leads that partition.
    let (mut groups, mut ids) = (BTreeMap::new(), BTreeMap::new());
    until("groups of several coordinators", || {
        let group = format!("group-{:03}", groups.len());
        cluster.run(&["group", "seek", &group, "--to", "start", "--topic", "t"]).ok();
        groups.insert(group.clone(), coordinator(&["group", "describe", &group]));
        groups.values().any(|one| groups.values().any(|other| one != other))
    });
    until("transactional ids of several coordinators", || {
        let id = format!("id-{:03}", ids.len());
        cluster.feed(&["produce", "t", "--transactional-id", &id], b"a line\n").ok();
        ids.insert(id.clone(), coordinator(&["txn", "describe", &id]));
        ids.values().any(|one| ids.values().any(|other| one != other))
    });
    for (kind, all) in [("group", &groups), ("txn", &ids)] {
        let listed = cluster.run(&[kind, "list", "-o", "name"]).text();
        assert_eq!(listed.lines().collect::<Vec<_>>(), all.keys().collect::<Vec<_>>(), "{all:?}");
    }
}

#[test]
fn broker_is_drained_and_removed_while_lines_are_written() {
    let cluster = DevCluster::start(4, None);
    cluster.run(&["topic", "create", "lines", "-p", "6"]).ok();
    cluster.healthy();
    let planned = cluster.run(&["broker-admin", "drain", "1", "--dry-run", "-o", "json"]).json();
    assert!(!planned.as_array().expect("a list").is_empty());
    produce_while(&cluster, || {
        cluster.run(&["broker-admin", "drain", "1", "--yes"]).ok();
    });
    let listed = cluster.run(&["partition", "list", "--internal", "-o", "json"]).json();
    for partition in listed.as_array().expect("a list") {
        let replicas = partition["replicas"].as_array().expect("a list");
        assert!(
            !replicas.contains(&serde_json::json!(1)) && partition["leaving"] == serde_json::json!([]),
            "{partition}"
        );
    }
    cluster.run(&["broker-admin", "decommission", "1", "--yes"]).ok();
    let brokers = cluster.run(&["broker-admin", "list", "-o", "name"]).text();
    assert_eq!(brokers, "2\n3\n4\n");
    all_there(&cluster);
    cluster.healthy();
}
