//! Tests `flowstone verify`: it reports nothing for a correct cluster, and finds the anomalies of a faulty one.

use crate::daemon::{Daemon, Setup};
use crate::dev_cluster::{DevCluster, until};
use crate::running::{Running, flowstone};
use rustix::process::Signal;
use std::path::Path;
use std::time::{Duration, Instant};

/// Time after which a step of a test counts as hanging, even on a slow machine.
const HANG: Duration = Duration::from_secs(120);

/// Polls `server` until the high watermark of the topic's partition 0 reaches `at_least`. Returns the high watermark.
#[track_caller]
fn wait_for_end(server: &str, topic: &str, at_least: i64) -> i64 {
    until(&format!("{topic} grows to {at_least}"), || {
        let described = flowstone(&["topic", "describe", topic, "-o", "json", "--server", server]);
        let described = described.status.success().then(|| described.json())?;
        Some(described["partitions"][0]["high_watermark"].as_i64().expect("an offset")).filter(|end| *end >= at_least)
    })
}

/// Starts `flowstone verify` with a duration so long that it runs until the test interrupts it.
fn endless(broker: &Daemon, topic: &str) -> Running {
    broker.begin(&["verify", "--for", "1h", "--topic", topic, "--partitions", "1", "-o", "json"])
}

fn interrupt(verify: &Running) {
    verify.signal(Signal::INT).expect("it runs");
}

#[test]
fn healthy_cluster_has_no_anomalies_and_no_leftovers() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let report = broker.run(&["verify", "--for", "1s", "-o", "json"]).json();
    let keys: Vec<&str> = report.as_object().expect("an object").keys().map(String::as_str).collect();
    assert_eq!(keys, ["acknowledged", "anomalies", "failed", "longest_gap_ms", "operations", "unknown"]);
    let number = |name: &str| report[name].as_u64().expect("a number");
    assert!(number("acknowledged") > 0, "{report}");
    assert_eq!(number("operations"), number("acknowledged") + number("failed") + number("unknown"));
    assert_eq!(report["anomalies"], serde_json::json!([]));
    assert_eq!(broker.run(&["topic", "list", "-o", "name"]).text(), "");
    // Print the report for people, and keep the topic.
    let told = broker.run(&["verify", "--for", "200ms", "--keep", "--partitions", "2"]).text();
    assert!(told.contains("longest gap:") && told.contains("anomalies:"), "{told}");
    let kept = broker.run(&["topic", "list", "-o", "name"]).text();
    assert!(kept.starts_with("verify-"), "{kept}");
}

#[test]
fn killed_broker_causes_no_anomalies() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = folder.path().join("data");
    let setup = Setup::new(&data).at_one_address();
    let mut broker = setup.start();
    let verify = endless(&broker, "checked");
    for _ in 0..2 {
        let end = wait_for_end(&broker.server, "checked", 1);
        wait_for_end(&broker.server, "checked", end + 300);
        broker.kill();
        broker = setup.start();
    }
    let end = wait_for_end(&broker.server, "checked", 1);
    wait_for_end(&broker.server, "checked", end + 300);
    interrupt(&verify);
    let report = verify.end().json();
    assert_eq!(report["anomalies"], serde_json::json!([]));
    assert!(report["longest_gap_ms"].as_u64().expect("a number") > 0, "{report}");
}

#[test]
fn groups_and_transactions_have_no_anomalies_while_broker_dies() {
    let cluster = DevCluster::start(3, None);
    let began = ["group", "transaction"].map(|workload| {
        let what = ["verify", "--for", "1h", "--workload", workload, "--topic", workload, "--heal", "120s"];
        let how = ["--partitions", "2", "--producers", "2", "--rate", "200", "-o", "json"];
        (workload, cluster.begin(&[&what[..], &how].concat()))
    });
    let grow = |by: i64| {
        for (topic, _) in &began {
            let end = wait_for_end(&cluster.servers, topic, 1);
            wait_for_end(&cluster.servers, topic, end + by);
        }
    };
    grow(200);
    cluster.signal(cluster.leader("group", 0), Signal::KILL);
    grow(200);
    for (_, verify) in &began {
        interrupt(verify);
    }
    for (workload, verify) in began {
        let report = verify.end().json();
        assert_eq!(report["anomalies"], serde_json::json!([]), "{workload}");
        assert!(report["operations"].as_u64() > Some(0), "{workload}: {report}");
    }
}

#[test]
fn restored_old_log_is_anomaly() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (data, before) = (folder.path().join("data"), folder.path().join("before"));
    let setup = Setup::new(&data).at_one_address();
    let mut broker = setup.start();
    let verify = endless(&broker, "checked");
    wait_for_end(&broker.server, "checked", 300);
    broker.kill();
    copy(&data, &before);
    broker = setup.start();
    let end = wait_for_end(&broker.server, "checked", 1);
    wait_for_end(&broker.server, "checked", end + 500);
    broker.kill();
    std::fs::remove_dir_all(&data).expect("it is ours");
    std::fs::rename(&before, &data).expect("it is ours");
    // Without that file the broker cannot tell that it has gone back, as after a reboot.
    std::fs::remove_file(data.join("progress")).expect("it is ours");
    broker = setup.start();
    // New records get the offsets of records that were acknowledged after the copy of the log was made.
    wait_for_end(&broker.server, "checked", end + 300);
    interrupt(&verify);
    let ended = verify.end();
    let report: serde_json::Value = serde_json::from_slice(&ended.stdout).expect("json");
    let kinds: Vec<&str> =
        report["anomalies"].as_array().expect("a list").iter().filter_map(|found| found["kind"].as_str()).collect();
    for kind in ["inconsistent offsets", "regression"] {
        assert!(kinds.contains(&kind), "no {kind}: {report}");
    }
    let first = &report["anomalies"][0];
    assert_eq!((first["topic"].as_str(), first["partition"].as_i64()), (Some("checked"), Some(0)));
    assert!(first["offset"].is_i64() && first["detail"].is_string(), "{first}");
    ended.fails(1, &["violated its guarantees", "inconsistent offsets"]);
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a folder");
    for entry in std::fs::read_dir(from).expect("a folder") {
        let path = entry.expect("an entry").path();
        let name = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy(&path, &name);
        } else if path.is_file() {
            // The broker's socket cannot be copied.
            std::fs::copy(&path, &name).expect("copied");
        }
    }
}

#[test]
fn records_of_other_producers_are_ignored() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    broker.run(&["topic", "create", "shared", "-p", "2"]).ok();
    broker.feed(&["produce", "shared"], b"before\n").ok();
    let verify = broker.begin(&["verify", "--for", "1h", "--topic", "shared", "-o", "json"]);
    wait_for_end(&broker.server, "shared", 100);
    broker.feed(&["produce", "shared"], b"meanwhile\n").ok();
    interrupt(&verify);
    assert_eq!(verify.end().json()["anomalies"], serde_json::json!([]));
    assert_eq!(broker.run(&["topic", "list", "-o", "name"]).text(), "shared\n");
}

#[test]
fn second_interrupt_ends_without_last_reading() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let mut verify = endless(&broker, "checked");
    wait_for_end(&broker.server, "checked", 100);
    // The cluster cannot recover any more.
    broker.kill();
    interrupt(&verify);
    // Repeat the signal until the command ends. A signal has no effect if the first one is still pending.
    let began = Instant::now();
    while verify.child.try_wait().expect("it is our child").is_none() {
        assert!(began.elapsed() < HANG, "it goes on");
        std::thread::sleep(Duration::from_millis(200));
        let _ = verify.signal(Signal::INT);
    }
    let report = verify.end().json();
    assert_eq!(report["anomalies"], serde_json::json!([]));
}

#[test]
fn unreachable_cluster_or_invalid_output_is_error() {
    let nowhere = ["--server", "127.0.0.1:1", "--timeout", "300ms"];
    for workload in ["log", "group", "transaction"] {
        let verify = ["verify", "--for", "1s", "--workload", workload];
        flowstone(&[&verify, &nowhere[..]].concat()).fails(4, &["flowstone dev"]);
    }
    flowstone(&[&["verify", "-o", "name"], &nowhere[..]].concat()).fails(2, &["-o table"]);
}

#[test]
fn external_program_that_misbehaves_is_reported() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let with =
        |span, command| broker.run(&["verify", "--for", span, "--heal", "2s", "--rate", "30", "--with", command]);
    with("1h", "true").fails(1, &["ended too early"]);
    with("1h", "echo hello; cat >/dev/null").fails(1, &["printed `hello`"]);
    // This program acknowledges records that it never writes.
    let lying = with("1s", "while read order id rest; do [ $order = send ] && echo stored $id $id; done");
    assert_eq!(lying.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&lying.stdout).contains("was not written and read to its end"));
}
