//! Tests `flowstone topic` with several names and with patterns, and its JSON output.

use crate::daemon::Daemon;
use serde_json::json;

#[test]
fn topics_are_selected_by_names_and_patterns() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let run = |arguments: &[&str]| broker.run(arguments);
    run(&["topic", "create", "orders.eu", "orders.us", "bills", "-p", "2"]).ok();
    // If one of the topics cannot be created, none is created.
    run(&["topic", "create", "new", "bills"]).fails(1, &["bills"]);
    run(&["topic", "create", "new", "bills", "--if-not-exists"]).ok();
    assert_eq!(run(&["topic", "ls", "orders.*", "-o", "name"]).text(), "orders.eu\norders.us\n");
    assert_eq!(run(&["topic", "list", "nothing.*", "-o", "json"]).json(), json!([]));
    run(&["topic", "list", "nothing"]).fails(3, &["nothing"]);

    // For one name the output is an object, for several names a list.
    assert_eq!(run(&["topic", "describe", "bills", "-o", "json"]).json()["name"], "bills");
    let described = run(&["topic", "describe", "bills", "new", "-o", "json"]).json();
    assert_eq!((&described[0]["name"], &described[1]["name"]), (&json!("bills"), &json!("new")));
    assert_eq!(run(&["topic", "describe", "bill[s]", "-o", "json"]).json()[0]["name"], "bills");
    run(&["topic", "describe", "bills", "nothing"]).fails(3, &["nothing"]);

    run(&["topic", "alter", "orders.*", "-c", "retention.ms=7d"]).ok();
    let config = run(&["topic", "describe", "orders.us", "-o", "json"]).json()["configs"].clone();
    assert!(config.as_array().expect("a list").iter().any(|it| it["key"] == "retention.ms" && it["source"] == "topic"));

    let planned = run(&["topic", "delete", "bills", "new", "--dry-run", "-o", "json"]).json();
    assert_eq!(planned[0], json!({"name": "bills", "partitions": 2, "records": 0, "dry_run": true}));
    run(&["topic", "delete", "bills", "nothing", "--yes"]).fails(3, &["nothing"]);
    // Without a terminal the user cannot confirm that the pattern matches the right topics, so the command needs
    // `--yes`.
    run(&["topic", "delete", "orders.*"]).fails(2, &["orders.eu, orders.us", "--yes"]);
    assert_eq!(run(&["topic", "delete", "orders.*", "--yes", "-o", "name"]).text(), "orders.eu\norders.us\n");
    run(&["topic", "delete", "bills", "nothing", "--if-exists"]).ok();
    assert_eq!(run(&["topic", "list", "-o", "name"]).text(), "new\n");
}

#[test]
fn trim_of_all_partitions_lists_each() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    broker.run(&["topic", "create", "t", "-p", "2"]).ok();
    for partition in ["0", "1"] {
        broker.feed(&["produce", "t", "-p", partition], b"a\nb\n").ok();
    }
    let trim = |arguments: &[&str]| broker.run(&[&["topic", "trim", "t"], arguments, &["-o", "json"]].concat()).json();
    trim(&["all", "end", "--dry-run"]);
    // No record is older than an hour, so no record is removed.
    trim(&["all", "@-1h", "--yes"]);
    assert_eq!(broker.run(&["consume", "t", "-e"]).text().lines().count(), 4);
    let trimmed = trim(&["0,1", "end", "--yes"]);
    assert_eq!((&trimmed[0]["partition"], &trimmed[1]["partition"]), (&json!(0), &json!(1)), "{trimmed}");
    assert_eq!(broker.run(&["consume", "t", "-e"]).text(), "");
}

#[test]
fn common_kafka_flags_are_accepted() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let settings = ["--partitions", "3", "--replication-factor", "1", "--config", "segment.bytes=1048576"];
    broker.run(&[&["topic", "create", "t"], &settings[..]].concat()).ok();
    broker.run(&["topic", "alter", "t", "--add-config", "retention.ms=-1"]).ok();
    broker.run(&["topic", "alter", "t", "--delete-config", "retention.ms"]).ok();
}
