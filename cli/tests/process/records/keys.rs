//! Tests `flowstone key` and `flowstone verify keys`. The test of docs/build/event-sourcing.md runs their plainest uses.

use crate::daemon::{Daemon, Setup};
use crate::running::flowstone;
use flowstone_test_support::blocking::until;
use serde_json::json;

#[test]
fn commands_of_keys_keep_bytes_conditions_and_exit_codes() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Setup::new(&folder.path().join("data")).start();
    broker.run(&["topic", "create", "t", "-p", "1", "-c", "flowstone.key.index=true", "-c", "retention.ms=-1"]).ok();
    broker.run(&["topic", "create", "plain"]).ok();
    text_and_json_are_appended_whole(&broker);
    bad_input_writes_nothing(&broker);
    history_has_pages_and_warns_of_removed_records(&broker);
    delete_checks_key_and_condition(&broker);
    erase_waits_and_shows_its_evidence(&broker);

    let checked = broker.run(&["verify", "keys", "t", "-o", "json"]).json();
    assert_eq!((&checked[0]["faults"], &checked[0]["error"]), (&json!([]), &json!(null)));
    assert!(checked[0]["entries"].as_u64() > Some(0), "{checked}");
    broker.feed(&["key", "append", "t", "file", "--whole"], b"{\r\n}\n").ok();
    assert_eq!(broker.run(&["key", "get", "t", "file", "-f", "%v"]).text(), "{\r\n}\n");
    broker.run(&["verify", "keys", "t", "-p", "1"]).fails(3, &["no partition 1"]);
    broker.run(&["verify", "keys", "plain"]).fails(2, &["flowstone.key.index"]);
    let described = broker.run(&["topic", "describe", "t"]).text();
    assert!(described.contains("KEY-INDEX") && described.contains(" ready\n"), "{described}");
    assert_eq!(broker.run(&["topic", "describe", "t", "-o", "json"]).json()["key_indexes"][0]["is_ready"], true);

    broker.feed(&["produce", "plain"], b"no key\n").ok();
    broker.run(&["topic", "alter", "plain", "-c", "flowstone.key.index=true", "-c", "retention.ms=-1"]).ok();
    until("the warning", || broker.run(&["key", "history", "plain", "k"]).stderr.contains("1 misplaced record"));
}

fn text_and_json_are_appended_whole(broker: &Daemon) {
    let append = ["key", "append", "t", "--base64", "/wA=", "--if-last", "None", "-H", "h=1"];
    assert_eq!(broker.feed(&append, "\u{feff}a\r\nb\r\n".as_bytes()).text(), "1\n");
    broker.feed(&append, b"c\n").fails(6, &["last offset is 1"]);
    let history = broker.run(&["key", "history", "t", "--base64", "/wA=", "-o", "json"]).ok();
    let copied = broker.feed(&["key", "append", "t", "--base64", "/wA=", "--input", "json", "-o", "json"], &history);
    assert_eq!(copied.json(), json!({"topic": "t", "offset": 3, "dry_run": false}));
    assert_eq!(broker.run(&["key", "history", "t", "--base64", "/wA="]).text(), "a\nb\na\nb\n");
    let newest = broker.run(&["key", "get", "t", "--base64", "/wA=", "-o", "json"]).json();
    assert_eq!((&newest["key"], &newest["headers"][0]["key"]), (&json!({"base64": "/wA="}), &json!("h")));
    assert_eq!(newest["headers"].as_array().map(Vec::len), Some(2), "one id of an append: {newest}");
}

fn bad_input_writes_nothing(broker: &Daemon) {
    let json = ["key", "append", "t", "k", "--input", "json"];
    broker.feed(&json, b"{\"value\":1}\n\n{\"key\":\"j\",\"value\":2}\n").fails(1, &["line 3", "another key"]);
    broker.feed(&json, b"{\"value\":1}\n{}\n").fails(1, &["nothing was written", "line 2", "`value`"]);
    broker.run(&["key", "append", "t", "k", "hello"]).fails(1, &["echo hello |", "cannot read hello"]);
    broker.feed(&["key", "append", "t", "k"], b"").fails(1, &["no lines"]);
    broker.feed(&["key", "append", "t", "k"], &vec![b'x'; 2 << 20]).fails(1, &["max.message.bytes"]);
    broker.run(&["key", "get", "t", "k"]).fails(3, &["key `k` has no record"]);
    broker.run(&["key", "get", "plain", "k"]).fails(2, &["flowstone.key.index"]);
    broker.run(&["key", "get", "plian", "k"]).fails(3, &["did you mean `plain`"]);
}

fn history_has_pages_and_warns_of_removed_records(broker: &Daemon) {
    for _ in 0..4 {
        broker.feed(&["key", "append", "t", "long"], &vec![b'x'; 600_000]).ok();
    }
    let offsets = |more: &[&str]| broker.run(&[&["key", "history", "t", "long", "-f", "%o "], more].concat());
    assert_eq!(offsets(&[]).text(), "4 5 6 7 ");
    assert_eq!(offsets(&["--reverse", "-n", "3"]).text(), "7 6 5 ");
    broker.run(&["topic", "trim", "t", "0", "5", "--yes"]).ok();
    assert!(offsets(&[]).stderr.contains("below offset 5"));
    let complete = offsets(&["--from", "6"]);
    assert!(!complete.stderr.contains("warning"), "{}", complete.stderr);
    assert_eq!(complete.text(), "6 7 ");
}

fn delete_checks_key_and_condition(broker: &Daemon) {
    broker.run(&["key", "delete", "t", "long", "--if-last", "6", "--dry-run"]).fails(6, &["at offset 7"]);
    assert_eq!(broker.run(&["key", "delete", "t", "long", "--dry-run"]).text(), "");
    assert_eq!(broker.run(&["key", "delete", "t", "long", "--if-last", "7"]).text(), "8\n");
    broker.run(&["key", "delete", "t", "long"]).fails(3, &["is deleted"]);
}

#[test]
fn mistakes_in_arguments_are_named_before_connecting() {
    flowstone(&["key", "append", "t", "k", "--if-last", "last"]).fails(2, &["offset", "none"]);
    flowstone(&["key", "get", "t", "k*", "--base64"]).fails(2, &["not base64"]);
    flowstone(&["key", "history", "t", "k", "-o", "yaml"]).fails(2, &["key history prints values"]);
    flowstone(&["verify", "--for", "1s", "keys", "t"]).fails(2, &["keys"]);
}

fn erase_waits_and_shows_its_evidence(broker: &Daemon) {
    broker.feed(&["key", "append", "t", "ada"], b"opened\n").ok();
    broker.run(&["key", "erase", "plian", "ada"]).fails(3, &["did you mean `plain`"]);
    assert!(broker.run(&["key", "erase", "t", "Ada", "--dry-run"]).stderr.contains("check its spelling"));
    broker.run(&["key", "erase", "t", "ada", "--dry-run"]).ok();
    broker.run(&["key", "erase", "t", "ada"]).fails(2, &["nothing was erased", "--yes"]);
    broker.run(&["key", "erase", "t", "ada", "--status"]).fails(3, &["never erased"]);
    let erased = broker.run(&["key", "erase", "t", "ada", "--yes", "--wait", "-o", "json"]).json();
    let states = (&erased["records"], &erased["tombstone"], &erased["replicas"][0]["archive"]);
    assert_eq!(states, (&json!("done"), &json!("pending"), &json!(null)), "{erased}");
    assert_eq!(broker.run(&["key", "erase", "t", "ada", "--status", "-o", "name"]).text(), "done\n");
    assert_eq!(broker.run(&["key", "history", "t", "ada"]).text(), "");
    let again = broker.run(&["key", "erase", "t", "ada", "--yes"]).stderr;
    assert!(again.contains("begun before") && !again.contains("spelling"), "{again}");
    // The log was trimmed, so it stores even an erasure that finds nothing.
    broker.run(&["key", "erase", "t", "nobody", "--yes"]).ok();
    assert_eq!(
        broker.run(&["key", "erase", "t", "nobody", "--status", "--wait", "-o", "json"]).json()["had_records"],
        false
    );

    let long = "AAAAAAABEfM=";
    broker.feed(&["key", "append", "t", long, "--base64"], b"opened\n").ok();
    assert!(broker.run(&["key", "history", "t", "70131"]).stderr.contains(long));
    broker.run(&["key", "erase", "t", "70131", "--yes"]).ok();
    assert_eq!(broker.run(&["key", "history", "t", long, "--base64"]).text(), "");
}
