//! Tests the commands for consumer groups and transactions.

use crate::daemon::{Daemon, Setup};
use crate::dev_cluster::until;
use crate::running::Running;
use flowstone_client::{Assignor, Client};
use rustix::process::Signal;
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::time::{SystemTime, UNIX_EPOCH};
use tempfile::TempDir;

/// Starts a broker whose internal topics have only two partitions each. Creates a topic `t` with `partitions`
/// partitions.
fn start(partitions: &str) -> (TempDir, Daemon) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Setup::new(&folder.path().join("data")).start();
    broker.run(&["topic", "create", "t", "-p", partitions]).ok();
    (folder, broker)
}

fn lag(broker: &Daemon) -> serde_json::Value {
    broker.run(&["group", "lag", "g", "-o", "json"]).json()
}

/// Repeats a command until `wanted` returns true for its JSON output. Returns that output.
#[track_caller]
fn wait_for(broker: &Daemon, command: &[&str], wanted: impl Fn(&serde_json::Value) -> bool) -> serde_json::Value {
    until(&format!("the expected output of {command:?}"), || {
        let ended = broker.run(&[command, &["-o", "json"]].concat());
        ended.status.success().then(|| ended.json()).filter(&wanted)
    })
}

/// Reads this number of lines from the output of a running command.
#[track_caller]
fn lines(running: &mut Running, count: usize) -> Vec<String> {
    let stdout = running.child.stdout.as_mut().expect("stdout is piped");
    // Read single bytes, so that the next reader gets the rest.
    BufReader::with_capacity(1, stdout).lines().take(count).map(|line| line.expect("text")).collect()
}

#[test]
fn group_continues_after_last_printed_record() {
    let (_folder, broker) = start("1");
    broker.feed(&["produce", "t"], b"1\n2\n3\n4\n5\n6\n").ok();
    let consume = |more: &[&str]| broker.run(&[&["consume", "t", "-g", "g"], more].concat());
    assert_eq!(consume(&["-n", "2"]).text(), "1\n2\n");
    let [behind] = lag(&broker).as_array().expect("an array")[..].to_vec().try_into().expect("one partition");
    let keys: Vec<&str> = behind.as_object().expect("an object").keys().map(String::as_str).collect();
    assert_eq!(keys, ["committed", "end", "lag", "lag_seconds", "partition", "topic"]);
    assert_eq!((&behind["topic"], &behind["partition"], &behind["lag"]), (&json!("t"), &json!(0), &json!(4)));
    // The end of a partition is shown only if the partition's leader answers in time.
    let described = wait_for(&broker, &["group", "describe", "g"], |group| !group["offsets"][0]["end"].is_null());
    for (key, same) in [("offset", "committed"), ("end", "end"), ("lag", "lag")] {
        assert_eq!(described["offsets"][0][key], behind[same], "{described}");
    }
    // `--from` applies only if the group has committed nothing.
    assert_eq!(consume(&["-n", "1", "--from", "start"]).text(), "3\n");
    let committed = behind["committed"].as_i64().expect("an offset");
    let until = (committed + 3).to_string();
    assert_eq!(consume(&["--until", &until]).text(), "4\n5\n");
    assert_eq!(consume(&["-e"]).text(), "6\n");
    assert_eq!(consume(&["-e"]).text(), "", "nothing is left");
    assert_eq!(lag(&broker)[0]["lag"], 0);
    // `--from` applies to a new group.
    assert_eq!(broker.run(&["consume", "t", "-g", "h", "--from", "-2", "-e"]).text(), "5\n6\n");
    assert_eq!(broker.run(&["consume", "t", "-g", "i", "--from", "end", "-e"]).text(), "");
    // These calls are refused: a flag that `-g` excludes, a topic that does not exist, and an empty group name.
    broker.run(&["consume", "t", "-g", "g", "-p", "0"]).fails(2, &["leave -p out"]);
    broker.run(&["consume", "nothing", "-g", "g"]).fails(3, &["nothing"]);
    broker.run(&["consume", "t", "-g", "", "-e"]).fails(2, &[]);
}

#[test]
fn signal_commits_printed_records_and_leaves_group() {
    let (_folder, broker) = start("2");
    for (signal, first) in [(Signal::INT, 1), (Signal::TERM, 11)] {
        let mut member = broker.begin(&["consume", "t", "-g", "g"]);
        let input: String = (first..first + 10).map(|number| format!("{number}\n")).collect();
        broker.feed(&["produce", "t"], input.as_bytes()).ok();
        let mut seen: Vec<u32> = lines(&mut member, 10).iter().map(|line| line.parse().expect("a number")).collect();
        seen.sort_unstable();
        assert_eq!(seen, (first..first + 10).collect::<Vec<_>>(), "from where the one before was");
        member.signal(signal).expect("it runs");
        assert_eq!(member.end().text(), "");
        let described = broker.run(&["group", "describe", "g", "-o", "json"]).json();
        assert_eq!((&described["state"], &described["members"]), (&json!("empty"), &json!([])));
        let behind: u64 = lag(&broker).as_array().expect("an array").iter().filter_map(|it| it["lag"].as_u64()).sum();
        assert_eq!(behind, 0);
    }
    // If a number of records was requested, a signal before the last record is a failure.
    let mut member = broker.begin(&["consume", "t", "-g", "g", "-n", "100"]);
    broker.feed(&["produce", "t"], b"21\n").ok();
    assert_eq!(lines(&mut member, 1), ["21"]);
    member.signal(Signal::TERM).expect("it runs");
    member.end().fails(1, &["before the end"]);
    // Records that were printed before the signal are still committed.
    assert_eq!(broker.run(&["consume", "t", "-g", "g", "-e"]).text(), "");
}

#[test]
fn two_members_share_partitions() {
    let (_folder, broker) = start("2");
    let mut first = broker.begin(&["consume", "t", "-g", "g", "-f", "%p %v\\n"]);
    wait_for(&broker, &["group", "describe", "g"], |group| {
        group["state"] == "stable" && group["members"][0]["owned"].as_array().is_some_and(|owned| owned.len() == 2)
    });
    broker.feed(&["produce", "t", "-p", "0"], b"a\n").ok();
    broker.feed(&["produce", "t", "-p", "1"], b"b\n").ok();
    let mut both = lines(&mut first, 2);
    both.sort();
    assert_eq!(both, ["0 a", "1 b"]);
    let mut second = broker.begin(&["consume", "t", "-g", "g", "-f", "%p %v\\n"]);
    let group = wait_for(&broker, &["group", "describe", "g"], |group| {
        let members = group["members"].as_array().cloned().unwrap_or_default();
        let one = |member: &serde_json::Value| member["owned"].as_array().is_some_and(|owned| owned.len() == 1);
        group["state"] == "stable" && members.len() == 2 && members.iter().all(one)
    });
    let group_keys: Vec<&str> = group.as_object().expect("an object").keys().map(String::as_str).collect();
    assert_eq!(group_keys, ["assignor", "coordinator", "group", "group_epoch", "members", "offsets", "state"]);
    broker.feed(&["produce", "t", "-p", "0"], b"c\n").ok();
    broker.feed(&["produce", "t", "-p", "1"], b"d\n").ok();
    // Each member reads one partition, and prints only new records.
    let mut each = [lines(&mut first, 1).remove(0), lines(&mut second, 1).remove(0)];
    each.sort();
    assert_eq!(each, ["0 c", "1 d"]);
    // Commands refuse to change a group that has members.
    broker.run(&["group", "seek", "g", "--to", "start"]).fails(1, &["member"]);
    let preview = broker.run(&["group", "seek", "g", "--to", "start", "--dry-run"]);
    assert!(!preview.stdout.is_empty(), "the move is shown");
    preview.fails(1, &["member"]);
    broker.run(&["group", "delete", "g"]).fails(1, &["members; stop them first"]);
    for member in [first, second] {
        member.signal(Signal::TERM).expect("it runs");
        assert_eq!(member.end().text(), "");
    }
}

#[test]
fn group_list_seek_and_delete_work() {
    let (_folder, broker) = start("1");
    assert_eq!(broker.run(&["group", "list", "-o", "json"]).json(), json!([]));
    for command in [&["describe", "g"][..], &["lag", "g"], &["seek", "g", "--to", "start"], &["delete", "g"]] {
        broker.run(&[&["group"], command].concat()).fails(3, &["g"]);
    }
    broker.feed(&["produce", "t"], b"1\n2\n3\n").ok();
    broker.run(&["consume", "t", "-g", "g", "-e"]).ok();
    assert_eq!(broker.run(&["group", "list", "-o", "name"]).text(), "g\n");
    let listed = broker.run(&["group", "list", "-o", "json"]).json();
    assert_eq!(
        (&listed[0]["group"], &listed[0]["state"], &listed[0]["members"]),
        (&json!("g"), &json!("empty"), &json!(0))
    );
    assert!(broker.run(&["group", "list"]).text().starts_with("GROUP"));
    assert!(broker.run(&["group", "lag", "g"]).text().starts_with("TOPIC"));
    assert!(broker.run(&["group", "describe", "g"]).text().contains("empty"));
    // A dry run changes nothing.
    let end = lag(&broker)[0]["end"].as_i64().expect("an offset");
    let told = broker.run(&["group", "seek", "g", "--to", "-1", "--dry-run", "-o", "json"]).json();
    assert_eq!((&told[0]["topic"], &told[0]["partition"], &told[0]["from"]), (&json!("t"), &json!(0), &json!(end)));
    assert_eq!(lag(&broker)[0]["lag"], 0);
    broker.run(&["group", "seek", "g", "--to", "-1"]).ok();
    assert_eq!(broker.run(&["consume", "t", "-g", "g", "-e"]).text(), "3\n");
    broker.run(&["group", "seek", "g", "--to", "start", "--topic", "t"]).ok();
    assert_eq!(lag(&broker)[0]["lag"], 3);
    broker.run(&["group", "seek", "g", "--to", "1000"]).fails(1, &["out of range"]);
    broker.run(&["group", "seek", "g", "--to", "end", "--topic", "nowhere"]).fails(3, &["nowhere"]);
    broker.run(&["group", "seek", "g", "--to", "end", "-p", "7"]).fails(3, &["7"]);
    broker.run(&["group", "seek", "g", "--to", "sideways"]).fails(2, &[]);
    broker.run(&["group", "seek", "g", "--to", "end"]).ok();
    assert_eq!(broker.run(&["consume", "t", "-g", "g", "-e"]).text(), "");
    // `seek` creates a group that does not exist.
    broker.run(&["group", "seek", "new", "--to", "-2", "--topic", "t"]).ok();
    assert_eq!(broker.run(&["consume", "t", "-g", "new", "-e"]).text(), "2\n3\n");
    broker.run(&["group", "delete", "g", "--dry-run"]).ok();
    broker.run(&["group", "delete", "g"]).ok();
    broker.run(&["group", "describe", "g"]).fails(3, &["g"]);
    assert_eq!(broker.run(&["group", "list", "-o", "name"]).text(), "new\n");
}

#[test]
fn partitions_without_a_commit_count_in_every_view_of_the_lag() {
    let (_folder, broker) = start("2");
    for partition in ["0", "1"] {
        broker.feed(&["produce", "t", "-p", partition], b"1\n2\n").ok();
    }
    broker.run(&["group", "seek", "g", "--to", "end", "--topic", "t", "-p", "0"]).ok();
    let described = broker.run(&["group", "describe", "g", "-o", "json"]).json();
    assert_eq!(
        (&described["uncommitted"][0]["partition"], &described["uncommitted"][0]["lag"]),
        (&json!(1), &json!(2))
    );
    wait_for(&broker, &["group", "list"], |groups| groups[0]["lag"] == 2);
    // Nothing is committed from here on.
    broker.run(&["topic", "alter", "t", "-p", "3"]).ok();
    broker.feed(&["produce", "t", "-p", "2"], b"1\n").ok();
    wait_for(&broker, &["group", "list"], |groups| groups[0]["lag"] == 3);
}

#[test]
fn seek_creates_no_group_by_a_slip_of_the_finger() {
    let (_folder, broker) = start("1");
    let seek = |words: &[&str]| broker.run(&[&["group", "seek", "--to", "start", "--topic", "t"], words].concat());
    for group in ["billing", "billing2", "billing-eu", "billing-es"] {
        seek(&[group]).ok();
    }
    for slip in ["biling", "billnig", "Billing"] {
        seek(&[slip]).fails(3, &["--create", "billing"]);
    }
    seek(&["filling", "--create"]).ok();
    seek(&["filling"]).ok();
}

#[test]
fn dead_member_and_one_topics_offsets_are_removed() {
    let (_folder, broker) = start("1");
    broker.run(&["topic", "create", "old"]).ok();
    broker.run(&["group", "seek", "g", "--to", "start", "--topic", "t", "--topic", "old"]).ok();
    let member = broker.begin(&["consume", "t", "-g", "g"]);
    let described = wait_for(&broker, &["group", "describe", "g"], |group| group["state"] == "stable");
    member.signal(Signal::KILL).expect("it runs");
    broker.run(&["group", "delete", "g", "--topic", "t"]).fails(1, &["remove-member g --all"]);
    broker.run(&["group", "delete", "g", "--topic", "old"]).ok();
    broker.run(&["group", "delete", "g", "--topic", "old"]).fails(3, &["no committed offset"]);
    broker.run(&["group", "seek", "g", "--to", "end"]).fails(1, &["remove-member g --all"]);
    broker.run(&["group", "remove-member", "g", "nobody"]).fails(3, &["nobody"]);
    broker.run(&["group", "remove-member", "g", described["members"][0]["member_id"].as_str().expect("an id")]).ok();
    assert_eq!(broker.run(&["group", "seek", "g", "--to", "end", "-o", "name"]).text(), "t/0\n");
}

#[test]
fn group_shows_its_offsets_in_a_deleted_topic() {
    let (_folder, broker) = start("1");
    broker.run(&["cluster", "config", "set", "undelete.window=1h"]).ok();
    broker.feed(&["produce", "t"], b"1\n").ok();
    broker.run(&["group", "seek", "g", "--to", "end", "--topic", "t"]).ok();
    broker.run(&["topic", "delete", "t", "--yes"]).ok();
    let described = wait_for(&broker, &["group", "describe", "g"], |group| group["offsets"] == json!([]));
    let kept = &described["offsets_in_deleted_topics"][0];
    assert_eq!((&kept["topic"], &kept["offset"]), (&json!("t"), &json!(1)));
    broker.run(&["group", "lag", "g"]).fails(0, &["deleted topics, which have no lag: t"]);
    broker.run(&["group", "delete", "g", "--dry-run"]).fails(0, &["an undelete of t would bring back"]);
}

#[test]
fn reading_to_the_end_reports_unread_records_that_were_all_deleted() {
    let (_folder, broker) = start("1");
    broker.feed(&["produce", "t"], b"1\n2\n3\n").ok();
    broker.run(&["consume", "t", "-g", "g", "-n", "1"]).ok();
    broker.run(&["topic", "trim", "t", "0", "end", "--yes"]).ok();
    // Only some of the members begin with an empty assignment.
    for _ in 0..5 {
        broker.run(&["consume", "t", "-g", "g", "-e"]).fails(1, &["offset 1 is out of range"]);
    }
    broker.run(&["group", "seek", "g", "--to", "start"]).ok();
    assert_eq!(broker.run(&["consume", "t", "-g", "g", "-e"]).text(), "");
}

#[test]
fn groups_are_listed_by_pattern_and_described_together() {
    let (_folder, broker) = start("1");
    for group in ["a", "a|b", "b", "test-1", "test-2"] {
        broker.run(&["group", "seek", group, "--to", "start", "--topic", "t"]).ok();
    }
    let listed = |arguments: &[&str]| broker.run(&[&["group", "list", "-o", "name"], arguments].concat());
    assert_eq!(listed(&["test-.*", "b", "missing"]).text(), "b\ntest-1\ntest-2\n");
    assert_eq!(listed(&["b|a"]).text(), "a\nb\n");
    assert_eq!(listed(&["a|b"]).text(), "a|b\n", "the name of a group is no pattern");
    listed(&["test*"]).fails(2, &["'test.*'"]);
    let both = broker.run(&["group", "describe", "b", "a", "-o", "json"]).json();
    assert_eq!((&both[0]["group"], &both[1]["group"]), (&json!("b"), &json!("a")));
}

#[test]
fn lag_of_unread_topic_is_not_shown() {
    let (_folder, broker) = start("1");
    broker.run(&["topic", "create", "other"]).ok();
    broker.feed(&["produce", "t"], b"0\n").ok();
    broker.run(&["consume", "t", "-g", "g", "-e"]).ok();
    broker.feed(&["produce", "t"], b"1\n").ok();
    assert_eq!((&lag(&broker)[0]["lag"], &lag(&broker)[0]["subscribed"]), (&json!(1), &json!(null)));
    let subscribed = |rows: &serde_json::Value| {
        let rows = rows.as_array().expect("an array");
        rows.iter().find(|row| row["topic"] == "t").expect("a row of t")["subscribed"].clone()
    };
    let member = broker.begin(&["consume", "other", "-g", "g"]);
    let described = wait_for(&broker, &["group", "describe", "g"], |group| {
        group["state"] == "stable" && group["members"][0]["owned"][0]["topic"] == "other"
    });
    assert_eq!(subscribed(&described["offsets"]), false, "{described}");
    assert_eq!(subscribed(&lag(&broker)), false);
    for command in ["lag", "describe"] {
        let shown = broker.run(&["group", command, "g"]);
        assert!(
            shown.stderr.contains("no member of the group subscribes to t any more"),
            "{command}: {}",
            shown.stderr
        );
        let table = shown.text();
        let row: Vec<&str> = table.lines().find(|line| line.starts_with("t ")).expect("a row").split(' ').collect();
        assert_eq!(row.last(), Some(&"-"), "{table}");
    }
    member.signal(Signal::TERM).expect("it runs");
    member.end().ok();
}

#[test]
fn seek_to_time_changes_watched_lag() {
    let (_folder, broker) = start("1");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("later than 1970").as_millis();
    let hours_ago = |hours: u128| now - hours * 3_600_000;
    let input: String =
        (1..=3).rev().map(|hours| format!("{{\"timestamp\":{},\"value\":\"{hours}\"}}\n", hours_ago(hours))).collect();
    broker.feed(&["produce", "t", "--input", "json"], input.as_bytes()).ok();
    let read_from = |moment: &str| {
        broker.run(&["group", "seek", "g", "--to", moment, "--topic", "t"]).ok();
        broker.run(&["consume", "t", "-g", "g", "-e"]).text()
    };
    assert_eq!(read_from(&format!("@{}", hours_ago(2))), "2\n1\n", "from the first record since that time");
    assert_eq!(read_from("@-90m"), "1\n");
    assert_eq!(read_from("@-1m"), "", "no record is that recent, so reading starts at the end");
    broker.run(&["group", "seek", "g", "--to", "@yesterday"]).fails(2, &["yesterday"]);
    // Each change of the lag prints a table and an empty line.
    let mut watching = broker.begin(&["group", "lag", "g", "--watch"]);
    for behind in ["0", "1"] {
        let table = lines(&mut watching, 3);
        let [heading, row, end] = &table[..] else { panic!("{table:?}") };
        assert!(heading.starts_with("TOPIC") && end.is_empty(), "{table:?}");
        assert_eq!(row.split_whitespace().nth(4), Some(behind), "{table:?}");
        broker.feed(&["produce", "t"], b"one more\n").ok();
    }
    watching.signal(Signal::INT).expect("it runs");
    watching.end().ok();
}

#[test]
fn whole_input_is_one_transaction() {
    let (_folder, broker) = start("4");
    assert_eq!(broker.run(&["txn", "list", "-o", "json"]).json(), json!([]));
    broker.run(&["txn", "describe", "a"]).fails(3, &["a"]);
    broker.run(&["txn", "abort", "a"]).fails(3, &["a"]);
    let produce = ["produce", "t", "--transactional-id", "a"];
    broker.feed(&produce, b"1\n2\n3\n").ok();
    let seen = |isolation: &str| {
        let text = broker.run(&["consume", "t", "-e", "--isolation", isolation]).text();
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    assert_eq!(seen("read_committed"), ["1", "2", "3"], "all records are readable once the command has ended");
    // If a line is not a valid record, the whole transaction is aborted.
    let json = [&produce[..], &["--input", "json"]].concat();
    broker.feed(&json, b"{\"value\":\"x\"}\nno record\n").fails(1, &["aborted", "line 2"]);
    broker.run(&[&produce[..], &["--acks", "leader"]].concat()).fails(2, &["quorum"]);
    broker.run(&[&produce[..], &["--transaction-timeout", "1d"]].concat()).fails(2, &[]);
    broker.run(&["consume", "t", "-e", "--isolation", "sideways"]).fails(2, &["read_committed"]);
    // A signal aborts the transaction, so that readers do not wait for its timeout.
    for signal in [Signal::INT, Signal::TERM] {
        let mut open = broker.begin(&produce);
        open.child.stdin.as_mut().expect("stdin is piped").write_all(b"thrown away\n").expect("it reads");
        wait_for(&broker, &["txn", "describe", "a"], |it| it["state"] == "ongoing");
        open.signal(signal).expect("it runs");
        // Keep the command's stdin open while it runs.
        let stdin = open.child.stdin.take();
        open.end().fails(1, &["interrupted", "none of its records count"]);
        drop(stdin);
        wait_for(&broker, &["txn", "describe", "a"], |it| {
            it["state"] == "complete_abort" && it["pending"] == json!([])
        });
        assert_eq!(seen("read_committed"), ["1", "2", "3"]);
    }
    assert!(seen("read_uncommitted").contains(&"thrown away".to_owned()));
    // A group member also skips aborted records.
    assert_eq!(broker.run(&["consume", "t", "-g", "g", "-e"]).text().lines().count(), 3);
    let behind: u64 = lag(&broker).as_array().expect("an array").iter().filter_map(|it| it["lag"].as_u64()).sum();
    assert_eq!(behind, 0);
}

#[test]
fn hanging_transaction_is_listed_and_aborted() {
    let (_folder, broker) = start("1");
    let mut open = broker.begin(&["produce", "t", "--transactional-id", "a"]);
    open.child.stdin.as_mut().expect("stdin is piped").write_all(b"hangs\n").expect("it reads");
    let described = wait_for(&broker, &["txn", "describe", "a"], |it| it["state"] == "ongoing");
    assert_eq!(described["written"], json!([{"topic": "t", "partition": 0}]));
    assert_eq!((&described["transactional_id"], &described["partitions"]), (&json!("a"), &json!(1)));
    let listed = broker.run(&["txn", "list", "-o", "json"]).json();
    assert_eq!((&listed[0]["transactional_id"], &listed[0]["state"]), (&json!("a"), &json!("ongoing")));
    assert!(broker.run(&["txn", "list"]).text().starts_with("ID"));
    assert_eq!(broker.run(&["txn", "list", "--hanging", "1h", "-o", "json"]).json(), json!([]));
    wait_for(&broker, &["txn", "list", "--hanging", "1ms"], |it| it.as_array().is_some_and(|all| all.len() == 1));
    let planned = broker.run(&["txn", "abort", "a", "--dry-run", "-o", "json"]).json();
    assert_eq!((&planned["written"], &planned["state"]), (&described["written"], &json!("ongoing")));
    assert_eq!(broker.run(&["txn", "describe", "a", "-o", "json"]).json()["state"], "ongoing", "nothing is done");
    broker.run(&["txn", "abort", "a"]).ok();
    // The transaction is shown as being aborted until all its partitions have its end marker. Aborting it again
    // meanwhile is not an error.
    wait_for(&broker, &["txn", "describe", "a"], |it| it["state"] == "complete_abort");
    broker.run(&["txn", "abort", "a", "--dry-run"]).fails(1, &["nothing to abort"]);
    // The producer of the aborted transaction is fenced.
    open.end().fails(1, &["not committed"]);
    assert_eq!(broker.run(&["consume", "t", "-e"]).text(), "");
}

#[test]
fn member_paused_beyond_session_reverts_no_commit() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Setup::new(&folder.path().join("data"))
        .set("group.session_timeout_min=500 ms")
        .set("group.session_timeout=5 s")
        .start();
    broker.run(&["topic", "create", "t", "-p", "1"]).ok();
    broker.feed(&["produce", "t"], b"1\n").ok();
    let mut first = broker.begin(&["consume", "t", "-g", "g"]);
    assert_eq!(lines(&mut first, 1), ["1"]);
    first.signal(Signal::STOP).expect("it runs");
    // The session of the first member ends, and the second member gets the partition. Records that the first member
    // printed but did not commit are printed again.
    let mut second = broker.begin(&["consume", "t", "-g", "g"]);
    broker.feed(&["produce", "t"], b"2\n").ok();
    while lines(&mut second, 1) != ["2"] {}
    let has_all = |member: &serde_json::Value| member["owned"].as_array().is_some_and(|owned| owned.len() == 1);
    let group = wait_for(&broker, &["group", "describe", "g"], |group| {
        group["state"] == "stable"
            && group["members"].as_array().is_some_and(|them| them.len() == 1 && has_all(&them[0]))
    });
    let owner = group["members"][0]["member_id"].clone();
    assert!(owner.is_string(), "{group}");
    let committed = wait_for(&broker, &["group", "lag", "g"], |lag| lag[0]["lag"] == 0);
    // The first member continues, notices that its session has ended, and waits without a partition.
    first.signal(Signal::CONT).expect("it runs");
    wait_for(&broker, &["group", "describe", "g"], |group| {
        let members = group["members"].as_array().cloned().unwrap_or_default();
        let keeps = members.iter().any(|member| member["member_id"] == owner && has_all(member));
        group["state"] == "stable" && members.len() == 2 && keeps
    });
    // Check this before the second member commits again, because that would hide a commit of the first member.
    assert_eq!(lag(&broker), committed, "no commit was taken back");
    broker.feed(&["produce", "t"], b"3\n").ok();
    assert_eq!(lines(&mut second, 1), ["3"]);
    let rest_of = |member: Running| {
        member.signal(Signal::TERM).expect("it runs");
        member.end().text()
    };
    // The first member may still print records that it received before it was stopped, because delivery is at least
    // once.
    let late = rest_of(first);
    assert!(["", "2\n"].contains(&late.as_str()), "{late}");
    assert_eq!(rest_of(second), "", "nothing twice");
    assert_eq!(broker.run(&["consume", "t", "-g", "g", "-e"]).text(), "", "all is committed");
}

#[test]
fn describe_shows_standby_tasks_only_if_there_are_any() {
    let (_folder, broker) = start("2");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let client = runtime.block_on(Client::connect(&broker.server)).expect("connected");
    let join = || {
        let builder = client.group("g").topic("t").assignor(Assignor::Tasks).standbys(1);
        runtime.block_on(builder.join_for_leases()).expect("joined")
    };
    let _owner = join();
    let alone = wait_for(&broker, &["group", "describe", "g"], |group| group["state"] == "stable");
    assert!(alone["members"][0].get("standby_tasks").is_none(), "{alone}");
    assert!(!broker.run(&["group", "describe", "g"]).text().contains("STANDBY"));
    let _standby = join();
    wait_for(&broker, &["group", "describe", "g"], |group| {
        (0..2).any(|member| group["members"][member]["standby_tasks"] == json!([0, 1]))
    });
    let text = broker.run(&["group", "describe", "g"]).text();
    assert!(text.contains("STANDBY-TASKS\n") && text.ends_with("  0,1\n"), "{text}");
}
