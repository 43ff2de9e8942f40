//! Tests `flowstone cluster traffic`, and what `flowstone doctor` says of readers, with brokers in three racks.

use crate::dev_cluster::{DevCluster, until};
use crate::running::{Ended, Running, flowstone};
use rustix::process::Signal;
use serde_json::Value;

/// Starts brokers in the racks a, b and c.
fn in_racks() -> DevCluster {
    DevCluster::with_flags(3, None, &["--parcels"])
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn of_topic(traffic: Ended, topic: &str) -> Value {
    let traffic = traffic.json();
    traffic["topics"].as_array().expect("a list").iter().find(|it| it["topic"] == topic).cloned().unwrap_or_default()
}

#[test]
fn traffic_shows_causes_and_reasons_and_names_a_silent_broker() {
    let cluster = in_racks();
    let run = |line: &str| cluster.run(&words(line));
    run("topic create orders -p 1 -r 3 -c flowstone.replication=bucket").ok();
    cluster.healthy();
    cluster.feed(&["produce", "orders"], "x".repeat(10_000).as_bytes()).ok();

    // A reader's first answer comes from the leader, which is in one of the brokers' racks.
    let orders = until("both followers, and a reader in each kind of rack", || {
        for rack in ["a", "b", "c", "elsewhere"] {
            run(&format!("consume orders -n 1 --rack {rack}")).ok();
        }
        let orders = of_topic(run("cluster traffic -o json"), "orders");
        let has = |cause: &str, side: &str, bytes| orders[cause][side].as_u64() > Some(bytes);
        let is_read = has("readers", "same_rack_bytes", 10_000) && has("readers", "other_rack_bytes", 10_000);
        if is_read && has("replication", "other_rack_bytes", 20_000) { Ok(orders) } else { Err(orders.to_string()) }
    });
    let (readers, direct) = (&orders["readers"], &orders["direct"][0]);
    assert_eq!([&readers["unknown_rack_bytes"], &orders["parcel_bytes"]], [&Value::from(0); 2], "{orders}");
    assert!(direct["bytes"].as_u64() > Some(10_000) && direct["explanation"] != "", "{orders}");

    let table = run("cluster traffic").text();
    let lines = Vec::from_iter(table.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")));
    for begin in ["period: 20", "orders producers unknown 9.8 KiB unknown -", "(all) replication", "TOPIC DIRECTLY"] {
        assert!(lines.iter().any(|line| line.starts_with(begin)), "{begin}: {table}");
    }
    run("cluster traffic --since 91d").fails(1, &["90 days"]);
    run("cluster traffic --for 91d").fails(2, &["90 days"]);
    run("cluster traffic --since 1h --for 1s").fails(2, &["--for"]);

    cluster.signal(3, Signal::KILL);
    let asked = |flags| flowstone(&words(&format!("cluster traffic {flags} --server {}", cluster.broker(1).client)));
    asked("--since 1h").fails(1, &["broker 3 does not answer", "may be too low"]);
    flowstone(&words(&format!("space usage --server {}", cluster.broker(1).client))).fails(1, &["may be too low"]);
    until("a measurement", || {
        let measured = asked("--for 1ms -o json");
        if !measured.stderr.contains("may be too low") {
            return Err(measured.stderr);
        }
        let measured: Value = serde_json::from_slice(&measured.stdout).expect("the sums are printed");
        let has_no_reads = measured["topics"].as_array().expect("a list").iter().all(|it| it["readers"] != *readers);
        assert!(has_no_reads, "{measured}");
        if measured["coverage"]["silent_brokers"] == Value::from([3]) { Ok(()) } else { Err(measured.to_string()) }
    });
}

#[test]
fn groups_that_read_across_racks_are_named_until_they_name_theirs() {
    let cluster = in_racks();
    let run = |line: &str| cluster.run(&words(line));
    let warnings = || {
        let report: Value = serde_json::from_slice(&run("doctor -o json").stdout).expect("json");
        let found = report["checks"].as_array().expect("a list").iter().filter(|it| it["check"] == "readers");
        found.map(|it| format!("{} {}; {}\n", it["result"], it["what"], it["remedy"])).collect::<String>()
    };
    let member = |flags: &str| -> Running { cluster.begin(&words(&format!("consume orders --from end {flags}"))) };
    let joined = |group: &str, rack: &str| {
        until("the member", || {
            let described = run(&format!("group describe {group} -o json"));
            let members = serde_json::from_slice::<Value>(&described.stdout).unwrap_or_default()["members"].clone();
            let has_joined = members[0]["rack"] == rack && members[0]["owned"][0].is_object() && members[1].is_null();
            if has_joined { Ok(()) } else { Err(members.to_string()) }
        });
    };
    run("topic create orders -p 1 -r 3").ok();
    cluster.feed(&["produce", "orders"], ("x".repeat(1 << 19) + "\n").repeat(16).as_bytes()).ok();
    let members = [member("-g plain"), member("-g typo --rack A"), member("-g near --rack b")];
    [("plain", ""), ("typo", "A"), ("near", "b")].into_iter().for_each(|(group, rack)| joined(group, rack));
    until("no warning, since they have read too little", || warnings().is_empty());

    for _ in 0..8 {
        run("consume orders -e -f .").ok();
        run("consume orders -e -f . --rack A").ok();
    }
    until("both warnings", || {
        let found = warnings();
        let says =
            ["in any rack: plain\"", "give each consumer its rack", "theirs: typo (rack A)\"", "spell the rack as"];
        let is_named = says.iter().all(|part| found.contains(part)) && found.matches("\"warning\"").count() == 2;
        if is_named { Ok(()) } else { Err(found) }
    });

    for member in members {
        member.signal(Signal::TERM).expect("it runs");
        member.end();
    }
    let _members = [member("-g plain --rack a"), member("-g typo --rack a")];
    ["plain", "typo"].into_iter().for_each(|group| joined(group, "a"));
    until("no warning", || warnings().is_empty());
}
