//! Tests of `flowstone consume`: at which offsets it stops, and which topics it reads.

use crate::daemon::{Daemon, Setup};
use crate::running::Running;
use rustix::process::Signal;
use std::io::{BufRead, BufReader};
use tempfile::TempDir;

fn start() -> (TempDir, Daemon) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    (folder, broker)
}

/// Produces one record for each number in `values` to the given partition, in order.
fn fill(broker: &Daemon, topic: &str, partition: &str, values: std::ops::Range<u32>) {
    let lines: String = values.map(|value| format!("{value}\n")).collect();
    broker.feed(&["produce", topic, "-p", partition], lines.as_bytes()).ok();
}

fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines
}

fn next_line(running: &mut Running) -> String {
    let stdout = running.child.stdout.as_mut().expect("stdout is piped");
    let mut line = String::new();
    // Read single bytes, so that the next reader gets the rest.
    BufReader::with_capacity(1, stdout).read_line(&mut line).expect("text");
    line.trim_end().to_owned()
}

#[test]
fn until_offset_stops_at_end_of_shorter_partitions() {
    let (_folder, broker) = start();
    broker.run(&["topic", "create", "t", "-p", "2"]).ok();
    fill(&broker, "t", "0", 0..9);
    fill(&broker, "t", "1", 20..22);
    // A log may begin with control records.
    let offsets = broker.run(&["consume", "t", "-p", "0", "-e", "-f", "%o\\n"]).text();
    let fifth = offsets.lines().nth(5).expect("nine offsets");
    let expected = ["0", "1", "2", "20", "21", "3", "4"];
    for more in [&[][..], &["-e"], &["-g", "a"], &["-e", "-g", "b"]] {
        let read = broker.run(&[&["consume", "t", "--until", fifth], more].concat()).text();
        assert_eq!(sorted(&read), expected, "{more:?}");
    }
    let read = broker.run(&["consume", "t", "-e", "--until", "1000"]).text();
    assert_eq!(read.lines().count(), 11, "-e ends where the topic does");
    for more in [&[][..], &["-g", "c"]] {
        let read = broker.run(&[&["consume", "t", "-e", "--from", fifth], more].concat()).text();
        assert_eq!(sorted(&read), ["5", "6", "7", "8"], "nothing of the shorter partition: {more:?}");
    }
}

#[test]
fn until_offset_beyond_all_partitions_waits() {
    let (_folder, broker) = start();
    broker.run(&["topic", "create", "t", "-p", "2"]).ok();
    fill(&broker, "t", "0", 0..2);
    let end = broker.run(&["consume", "t", "-p", "0", "-e", "-f", "%o\\n"]).text();
    let last: u32 = end.lines().last().expect("two offsets").parse().expect("a number");
    let mut waiting = broker.begin(&["consume", "t", "--until", &(last + 3).to_string()]);
    assert_eq!([next_line(&mut waiting), next_line(&mut waiting)], ["0", "1"]);
    fill(&broker, "t", "0", 2..9);
    assert_eq!(waiting.end().text(), "2\n3\n");
}

#[test]
fn group_reads_to_end_after_member_is_killed() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Setup::new(&folder.path().join("data"))
        .set("group.session_timeout_min=500 ms")
        .set("group.session_timeout=2 s")
        .start();
    broker.run(&["topic", "create", "t", "-p", "2"]).ok();
    let mut killed = broker.begin(&["consume", "t", "-g", "g", "-n", "3"]);
    fill(&broker, "t", "0", 0..1);
    assert_eq!(next_line(&mut killed), "0");
    killed.signal(Signal::KILL).expect("it runs");
    fill(&broker, "t", "1", 1..3);
    let read = broker.run(&["consume", "t", "-g", "g", "-e"]).text();
    // Records that were printed but not committed may be printed again.
    let read: Vec<&str> = sorted(&read).into_iter().filter(|line| *line != "0").collect();
    assert_eq!(read, ["1", "2"]);
}

#[test]
fn members_that_start_at_end_do_not_wait_for_each_other() {
    let (_folder, broker) = start();
    broker.run(&["topic", "create", "t", "-p", "2"]).ok();
    fill(&broker, "t", "0", 0..5);
    fill(&broker, "t", "1", 5..7);
    let offsets = broker.run(&["consume", "t", "-p", "0", "-e", "-f", "%o\\n"]).text();
    let last: i64 = offsets.lines().last().expect("five offsets").parse().expect("a number");
    let from = (last + 1).to_string();
    let consume = ["consume", "t", "-g", "g", "--from", &from, "-e"];
    let (first, second) = (broker.begin(&consume), broker.begin(&consume));
    assert_eq!((first.end().text(), second.end().text()), (String::new(), String::new()));
}

#[test]
fn pattern_selects_all_matching_topics() {
    let (_folder, broker) = start();
    for topic in ["orders", "orders.eu", "orders-us", "ordersXeu", "bills"] {
        broker.run(&["topic", "create", topic]).ok();
        broker.feed(&["produce", topic], format!("{topic}\n").as_bytes()).ok();
    }
    let read = |arguments: &[&str]| {
        let text = broker.run(&[&["consume", "-e"], arguments].concat()).text();
        sorted(&text).join(" ")
    };
    assert_eq!(read(&["orders.eu"]), "orders.eu", "a name is no pattern, although . is in it");
    assert_eq!(read(&["orders.*"]), "orders orders-us orders.eu ordersXeu");
    assert_eq!(read(&["orders-(us|eu)", "bills"]), "bills orders-us");
    assert_eq!(read(&["orders.*", "-g", "g"]), "orders orders-us orders.eu ordersXeu");
    assert_eq!(read(&["bills|orders", "orders-us", "-g", "h"]), "bills orders orders-us");
    broker.run(&["consume", "x.*", "-e"]).fails(3, &["x.*"]);
    broker.run(&["consume", "orders*", "-e"]).fails(2, &["'orders.*'"]);
    let moved = broker.run(&["group", "seek", "g", "--to", "start", "--topic", "orders.*", "-o", "name"]).text();
    assert_eq!(moved, "orders/0\norders-us/0\norders.eu/0\nordersXeu/0\n");
}

#[test]
fn pattern_includes_topics_created_later() {
    let (_folder, broker) = start();
    broker.run(&["topic", "create", "t1"]).ok();
    broker.feed(&["produce", "t1"], b"first\n").ok();
    let mut reading = broker.begin(&["consume", "t[0-9]"]);
    assert_eq!(next_line(&mut reading), "first");
    broker.run(&["topic", "create", "t2"]).ok();
    broker.feed(&["produce", "t2"], b"second\n").ok();
    assert_eq!(next_line(&mut reading), "second");
    // Deleting one topic does not end the reading of the others.
    broker.run(&["topic", "delete", "t1", "--yes"]).ok();
    broker.feed(&["produce", "t2"], b"third\n").ok();
    assert_eq!(next_line(&mut reading), "third");
    reading.signal(Signal::INT).expect("it runs");
    reading.end().ok();
}
