//! Tests `flowstone key erase` with several topics, encoded keys and dead letters.

use crate::daemon::{Daemon, Setup};
use crate::running::flowstone;
use flowstone_test_support::blocking::until;
use serde_json::json;

/// Returns the values of a topic, without tombstones.
fn values(broker: &Daemon, topic: &str) -> String {
    broker.run(&["consume", topic, "-e", "-f", "%v"]).text()
}

#[test]
fn erasure_of_many_topics_removes_what_it_can_and_names_what_stays() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Setup::new(&folder.path().join("data")).start();
    frozen_topic_is_named_and_the_rest_is_erased(&broker);
    encoded_keys_are_found_and_a_missed_one_is_not_called_done(&broker);
    dead_letters_of_other_topics_stay_and_are_named(&broker);
    deleted_topics_are_marked_and_named_until_their_purge(&broker);
    pattern_reaches_the_dead_letters_of_a_deleted_topic(&broker);
    file_of_keys_accounts_for_its_lines_and_a_flag_reports_a_miss(&broker);
}

fn file_of_keys_accounts_for_its_lines_and_a_flag_reports_a_miss(broker: &Daemon) {
    broker.run(&["topic", "create", "members", "-p", "1"]).ok();
    broker.feed(&["produce", "members", "-k", ":"], b"ann:a\nbob:b\ncyd:c\n").ok();
    let erase = |file: &str, more: &[&str]| {
        let command = ["key", "erase", "members", "--keys-from", "-", "--column", "id"];
        broker.feed(&[&command[..], more].concat(), file.as_bytes())
    };

    erase("id,note\nann,\"urgent\nbob,x\n", &["--yes"]).fails(2, &["line 2: a double quote is not closed"]);
    assert_eq!(values(broker, "members"), "abc");

    let file = "Requests\nid\nann\n\neve\n";
    let said = ["read 2 keys from 5 lines", "line 4 (empty)", "warning: skipped line 1 of the file"];
    erase(file, &["--dry-run"]).fails(0, &said);
    for mode in [&["--dry-run"][..], &["--yes", "--wait"], &["--status"]] {
        erase(file, &[mode, &["--fail-if-not-found"]].concat()).fails(3, &["no record of 1 key was found"]);
    }
    erase("id\nbob\n", &["--yes", "--fail-if-not-found"]).ok();
    assert_eq!(values(broker, "members"), "c");

    let receipt = erase(file, &["--status", "-o", "json"]).json();
    assert_eq!(receipt["key_file"]["skipped"][0], json!({"first_line": 1, "last_line": 1, "reason": "above_headings"}));
    assert!(receipt["out_of_reach"].to_string().contains("finds keys, not values or headers"), "{receipt}");
}

fn deleted_topics_are_marked_and_named_until_their_purge(broker: &Daemon) {
    broker.run(&["cluster", "config", "set", "undelete.window=1d"]).ok();
    let deleted = ["crm-again", "crm-gone", "letters", "named"];
    for topic in deleted {
        broker.run(&["topic", "create", topic, "-p", "1"]).ok();
        broker.feed(&["produce", topic, "-k", ":"], b"ann:secret\n").ok();
    }
    broker.run(&["topic", "delete", "crm-again", "crm-gone", "named", "--yes"]).ok();
    broker.run(&["topic", "create", "crm-again", "-p", "1"]).ok();
    broker.feed(&["produce", "crm-again", "-k", ":"], b"ann:secret\n").ok();
    broker.run(&["queue", "create", "crm", "--topic", "crm-again", "--dead-letters", "letters"]).ok();
    broker.run(&["topic", "delete", "letters", "--yes"]).ok();
    let erase = |topics: &str, more: &[&str]| broker.run(&[&["key", "erase", topics, "ann"], more].concat());

    erase("crm-.*", &["--dry-run"]).fails(0, &["topic purge crm-again", "topic purge crm-gone", "topic purge letters"]);
    broker.run(&["topic", "undelete", "crm-gone"]).ok();
    broker.run(&["topic", "delete", "crm-gone", "--yes"]).ok();
    erase("crm-.*", &["--yes", "--wait"]).ok();
    let said = erase("named", &["--yes"]).fails(3, &["topic purge named"]);
    assert!(said.matches("topic purge named").count() == 1 && !said.contains("topic undelete"), "{said}");
    for topic in deleted {
        broker.run(&["topic", "undelete", topic, "--as", "back"]).fails(1, &["--without-erasures"]);
    }

    let listed = || {
        let receipt = erase("crm-.*", &["--status", "-o", "json"]).json();
        let places = receipt["places"].as_array().expect("a list").iter();
        places.filter(|place| place["kind"] == "deleted_topic" && place["all"] == "pending").count()
    };
    assert_eq!(listed(), 3);
    broker.run(&["topic", "undelete", "crm-again", "--as", "sibling", "--without-erasures"]).ok();
    for topic in ["crm-gone", "letters"] {
        broker.run(&["topic", "purge", topic, "--yes"]).ok();
    }
    erase("crm-.*", &["--status"]).fails(1, &["sibling has 1 record"]);
    erase("crm-.*", &["--yes", "--wait"]).fails(0, &["sibling was restored from crm-again, or had that name"]);
    assert_eq!((listed(), values(broker, "sibling").as_str()), (0, ""));
}

fn pattern_reaches_the_dead_letters_of_a_deleted_topic(broker: &Daemon) {
    broker.run(&["topic", "create", "web-orders", "web-carts"]).ok();
    broker.run(&["queue", "create", "pack", "--topic", "web-orders", "--dead-letters", "unpacked"]).ok();
    broker.feed(&["produce", "web-orders", "-k", ":"], b"ann:secret\n").ok();
    flowstone(&["queue", "work", "pack", "--server", &broker.server, "-n", "1", "--", "sh", "-c", "exit 65"]).ok();
    until("the dead letter", || (values(broker, "unpacked") == "secret").then_some(()));
    broker.run(&["topic", "delete", "web-orders", "--yes"]).ok();
    broker.run(&["key", "erase", "web-.*", "ann", "--yes", "--wait"]).ok();
    assert_eq!(values(broker, "unpacked"), "");
}

#[test]
fn erasure_reaches_a_restored_copy_and_one_of_the_copy_alone_is_not_done() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let archive = folder.path().join("archive");
    std::fs::create_dir(&archive).expect("created");
    let broker = Setup::new(&folder.path().join("data")).set(&format!("archive.url={}", archive.display())).start();
    broker.run(&["archive", "enable"]).ok();
    broker.run(&["topic", "create", "people", "-p", "1"]).ok();
    broker.feed(&["produce", "people", "-k", ":"], b"ann:a\nbob:b\n").ok();
    until("a complete backup", || broker.run(&["backup", "create"]).status.success());
    broker.run(&["topic", "restore", "people", "--as", "drill"]).ok();
    let both = || ["people", "drill"].map(|topic| values(&broker, topic));

    broker.run(&["key", "erase", "people", "ann", "--yes", "--wait"]).ok();
    assert_eq!(both(), ["b", "b"]);
    broker.run(&["key", "erase", "drill", "bob", "--yes", "--wait"]).fails(1, &["topic people", "name both topics"]);
    assert_eq!(both(), ["b", ""]);
}

fn dead_letters_of_other_topics_stay_and_are_named(broker: &Daemon) {
    broker.run(&["topic", "create", "failed", "-p", "1"]).ok();
    for (topic, jobs, letters) in [("customers", "2:a\n3:b\n", "ab"), ("bills", "1:C\n3:D\n", "abCD")] {
        broker.run(&["topic", "create", topic, "-p", "1"]).ok();
        broker.run(&["queue", "create", topic, "--topic", topic, "--dead-letters", "failed"]).ok();
        broker.feed(&["produce", topic, "-k", ":"], jobs.as_bytes()).ok();
        flowstone(&["queue", "work", topic, "--server", &broker.server, "-n", "2", "--", "sh", "-c", "exit 65"]).ok();
        until("the dead letters", || (values(broker, "failed") == letters).then_some(()));
    }
    // Only the letters still show that the topic was shared.
    broker.run(&["queue", "delete", "bills", "--force"]).ok();
    let erase = |topics: &str, keys: &str, mode: &str| {
        broker.feed(&["key", "erase", topics, "--keys-from", "-", "--wait", mode], keys.as_bytes())
    };

    for mode in ["--yes", "--status"] {
        erase("customers", "1\n2\n", mode).fails(0, &["failed/0 keeps 1 record(s) with the same key from bills"]);
        erase("customers", "3\n", mode).fails(1, &["dead letters stay in partition 0", "name failed as a topic"]);
    }
    assert_eq!(["customers", "failed"].map(|topic| values(broker, topic)), ["", "bCD"]);
    erase("customers,failed", "3\n", "--yes").ok();
    assert_eq!(values(broker, "failed"), "C");
}

fn frozen_topic_is_named_and_the_rest_is_erased(broker: &Daemon) {
    for topic in ["shop-frozen", "shop-orders"] {
        broker.run(&["topic", "create", topic, "-p", "2"]).ok();
    }
    broker.run(&["queue", "create", "ship", "--topic", "shop-orders", "--dead-letters", "dead"]).ok();
    broker.feed(&["produce", "shop-orders", "-k", ":", "-p", "0"], b"zoe:secret\nbob:kept\n").ok();
    broker.feed(&["produce", "shop-orders", "-k", ":", "-p", "1"], b"zoe:secret\n").ok();
    broker.feed(&["produce", "shop-frozen", "-k", ":"], b"zoe:secret\n").ok();
    let worker =
        flowstone(&["queue", "work", "ship", "--server", &broker.server, "-n", "3", "--", "sh", "-c", "exit 65"]);
    assert!(worker.stderr.contains("3 rejected"), "{}", worker.stderr);
    until("the dead letters", || (values(broker, "dead").len() == 16).then_some(()));
    broker.run(&["group", "seek", "tables.sales", "--topic", "shop-orders", "--to", "start"]).ok();
    let erase = |more: &[&str]| {
        broker.feed(&[&["key", "erase", "shop-.*", "--keys-from", "-"], more].concat(), b"zoe\r\neve\r\n")
    };

    let found = erase(&["--dry-run", "-o", "json"]).json();
    assert_eq!((&found["result"], &found["not_found"]), (&json!("found"), &json!(["eve"])));
    assert_eq!(found["topics"][2]["dead_letters_of"], json!(["shop-orders"]));
    broker.run(&["topic", "freeze", "shop-frozen"]).ok();
    erase(&["--yes"]).fails(1, &["erasing 4 records", "shop-frozen: the topic is frozen"]);
    assert_eq!(["shop-orders", "dead", "shop-frozen"].map(|topic| values(broker, topic)), ["kept", "kept", "secret"]);
    assert_eq!(broker.run(&["consume", "shop-orders", "-e", "-p", "1", "-f", "%h"]).text(), "flowstone-erased=true");
    erase(&["--status", "--wait"]).fails(1, &["shop-frozen has 1 record of the keys that no erasure covers"]);

    broker.run(&["topic", "unfreeze", "shop-frozen"]).ok();
    erase(&["--yes", "--wait"]).fails(1, &["table sales", "flowstone table erase sales"]);
    broker.run(&["group", "delete", "tables.sales"]).ok();
    erase(&["--status", "--wait"]).ok();
    broker.feed(&["produce", "shop-frozen", "-k", ":"], b"zoe:new\n").ok();
    let receipt = erase(&["--status", "--omit-keys", "-o", "json"]).json();
    assert_eq!((&receipt["records"], &receipt["all_copies"]), (&json!("done"), &json!("pending")));
    assert_eq!((&receipt["keys"][0]["erased_records"], &receipt["keys"][1]["had_records"]), (&json!(5), &json!(false)));
    assert_eq!(receipt["topics"][0]["newer_records"], 1);
    let text = receipt.to_string();
    assert!(!text.contains("zoe"), "{text}");
}

fn encoded_keys_are_found_and_a_missed_one_is_not_called_done(broker: &Daemon) {
    broker.run(&["topic", "create", "people", "-p", "1"]).ok();
    // Only the records lead to this subject.
    broker.feed(&["schema", "create", "names", "-", "--format", "avro"], b"\"string\"").ok();
    let header = json!([{"key": "__key_schema_id", "value": "\0\0\0\0\x01"}]);
    let records = [
        json!({"key": "ada", "value": "text "}),
        json!({"key": "\0\0\0\0\x01\x06ada", "value": "avro "}),
        json!({"key": "\x06ada", "value": "header ", "headers": header}),
        json!({"key": "{ \"shop\": 1, \"id\": \"eve\" }", "value": "json "}),
        json!({"key": "\0\0\0\0\x01\x06bob", "value": "kept"}),
    ];
    broker
        .feed(&["produce", "people", "--input", "json"], records.map(|it| format!("{it}\n")).concat().as_bytes())
        .ok();
    let erase = |more: &[&str]| broker.run(&[&["key", "erase", "people"], more].concat());

    erase(&["ADA", "--yes"]).fails(3, &["similar to `ADA`"]);
    erase(&["YWRh", "--base64", "--yes", "--wait"]).ok();
    erase(&["ada", "--status"]).fails(1, &["people has 2 records of key `ada` that no erasure covers"]);
    erase(&["ada", "--yes"]).ok();
    erase(&["eve", "--yes"]).fails(3, &["similar to `eve`", "nothing was erased"]);
    assert_eq!(values(broker, "people"), "json kept");
    erase(&[r#"{"id":"eve","shop":1}"#, "--yes"]).ok();
    assert_eq!(values(broker, "people"), "kept");
    erase(&[r#"{"shop": 1, "id": "eve"}"#, "--status", "--wait"]).ok();
    assert_eq!(erase(&["nobody", "--yes", "-o", "json"]).json()["result"], "not_found");
    broker.feed(&["produce", "people", "-k", ":"], b"\0\0\0\0\x09\x06cyd:of another registry\n").ok();
    erase(&["cyd", "--yes"]).fails(3, &["cannot be decoded"]);
}
