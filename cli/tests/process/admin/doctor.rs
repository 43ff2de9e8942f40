//! Tests `flowstone doctor` with healthy brokers, wrong advertised addresses, and dead brokers.

use crate::daemon::{Daemon, Setup};
use crate::dev_cluster::{DevCluster, until};
use crate::running::flowstone;
use flowstone_test_support::free_address;
use rustix::process::Signal;
use serde_json::Value;

/// Runs `flowstone doctor` against `server`, and checks that it exits with `code`. Returns each finding as the check's
/// name, its result, and its description followed by the remedy.
fn examined(server: &str, code: i32) -> Vec<(String, String, String)> {
    let ended = flowstone(&["doctor", "--server", server, "-o", "json"]);
    assert_eq!(ended.status.code(), Some(code), "{}{}", String::from_utf8_lossy(&ended.stdout), ended.stderr);
    let report: Value = serde_json::from_slice(&ended.stdout).expect("json");
    assert_eq!(report["ok"], code == 0, "{report}");
    let text = |value: &Value| value.as_str().expect("text").to_owned();
    let checks = report["checks"].as_array().expect("a list").iter();
    checks
        .map(|it| (text(&it["check"]), text(&it["result"]), format!("{}; {}", text(&it["what"]), text(&it["remedy"]))))
        .collect()
}

#[test]
fn healthy_broker_has_no_problem() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let found = examined(&broker.server, 0);
    for check in ["addresses", "clocks", "versions", "readiness", "open files", "partitions"] {
        assert!(found.iter().any(|it| it.0 == check && it.1 == "ok"), "{check}: {found:?}");
    }
    assert!(broker.run(&["doctor"]).text().starts_with("RESULT"));
}

#[test]
fn wrong_advertised_address_is_problem() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let other = Daemon::start(&folder.path().join("other"));
    let problem = |advertised: &str, name: &str| {
        let setup = Setup::new(&folder.path().join(name)).set(&format!("advertise.client={advertised}"));
        let broker = setup.start();
        let found = examined(&broker.server, 1);
        found.into_iter().find(|it| it.0 == "addresses" && it.1 == "problem").expect("a problem").2
    };
    let found = problem(&other.server, "a");
    assert!(found.contains("another cluster") && found.contains("advertise.client"), "{found}");
    // This port is reserved, but nothing listens there.
    let closed = free_address().to_string();
    let found = problem(&closed, "b");
    assert!(found.contains(&closed) && found.contains("refused"), "{found}");
}

#[test]
fn unreachable_server_is_exit_code_4() {
    let closed = free_address().to_string();
    let found = examined(&closed, 4);
    assert!(matches!(&found[..], [(check, result, _)] if check == "server" && result == "problem"), "{found:?}");
}

#[test]
fn lost_majority_is_reported() {
    let cluster = DevCluster::start(3, None);
    for broker in &cluster.brokers[1..] {
        cluster.signal(broker.id, Signal::KILL);
    }
    // The former leader may consider itself the leader for a moment longer.
    until("the lost majority to be noticed", || {
        let found = examined(&cluster.brokers[0].client, 1);
        let silent = found.iter().filter(|it| it.0 == "addresses" && it.1 == "problem").count();
        let is_named = found.iter().any(|it| it.0 == "controller" && it.1 == "problem" && it.2.contains("(2, 3)"));
        if silent == 2 && is_named { Ok(()) } else { Err(format!("{found:?}")) }
    });
}

#[test]
fn two_replicas_are_warned_of_at_creation_and_by_doctor() {
    let cluster = DevCluster::start(3, None);
    for (name, replicas, is_warned) in [("three", "3", false), ("two", "2", true)] {
        let created = cluster.run(&["topic", "create", name, "-r", replicas]);
        assert_eq!(created.stderr.contains("a majority of 2 is both"), is_warned, "{}", created.stderr);
        cluster.healthy();
        let found = examined(&cluster.brokers[0].client, 0);
        let warns = found.iter().any(|it| it.0 == "replicas" && it.1 == "warning" && it.2.contains("(two)"));
        assert_eq!(warns, is_warned, "{found:?}");
    }
}

#[test]
fn one_replica_is_warned_of_on_three_brokers_and_not_on_one() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let alone = Daemon::start(&folder.path().join("data"));
    let created = alone.run(&["topic", "create", "solo", "-r", "1"]);
    assert!(created.status.success() && !created.stderr.contains("1 replica"), "{}", created.stderr);
    assert!(examined(&alone.server, 0).iter().all(|(check, ..)| check != "replicas"));

    let cluster = DevCluster::start(3, None);
    cluster.healthy();
    cluster.run(&["topic", "create", "usual"]).ok();
    let warning = ["has 1 replica:"];
    cluster.run(&["topic", "create", "solo", "-r", "1"]).fails(0, &warning);
    cluster.healthy();
    cluster.run(&["topic", "alter", "usual", "-r", "1", "--dry-run"]).fails(0, &warning);
    cluster.feed(&["apply", "-f", "-", "--dry-run"], b"[topics.new]\nreplicas = 1").fails(0, &warning);
    let found = examined(&cluster.brokers[0].client, 0);
    assert!(
        found.iter().any(|(_, result, what)| result == "warning" && what.contains("1 replica (solo)")),
        "{found:?}"
    );
}
