//! One process that writes the tables of all topics of a pattern.

use super::{Site, until_logged};
use crate::running::Ended;
use flowstone_test_support::Process;
use flowstone_test_support::blocking::until;
use rustix::process::Signal;

fn fill(site: &Site, topic: &str, count: usize) {
    site.feed(&format!("produce {topic}"), &"v\n".repeat(count)).ok();
}

fn create(site: &Site, topic: &str, count: usize) {
    site.run(&format!("topic create {topic} -p 1")).ok();
    fill(site, topic, count);
}

#[test]
fn each_matching_topic_gets_its_table_although_one_of_them_stops() {
    let site = Site::new("-p 2");
    site.produce(3);
    for topic in ["t.bad", "t.good", "t.left", "other"] {
        create(&site, topic, 2);
    }
    site.run("table run other --table t.bad --once").ok();

    // The memory has room for one turn at a time.
    let line = "table run t.* --except t.left --memory 64MiB --partition-by day --once";
    site.run(line).fails(1, &["table t.bad: stopped: ", "added 5 rows to 3 tables", "1 of 3 tables stopped: t.bad"]);
    site.expect_rows("", 3);
    assert!(!site.path("lake/t.left").exists());

    fill(&site, "t.good", 4);
    let added = site.run(&format!("{line} --except t.bad -o json")).json();
    assert_eq!([&added[0]["rows"], &added[1]["rows"]], [0, 4]);
    site.run("table verify t.good").ok();
}

#[test]
fn process_writes_more_tables_than_a_connection_has_open_calls() {
    let site = Site::with_settings("-p 1", &["limits.streams_per_connection=10"]);
    let topics = Vec::from_iter((0..10).map(|number| format!("t.{number}")));
    site.run(&format!("topic create {} -p 1", topics.join(" "))).ok();
    site.produce(1);
    // Without `--once`, each writer stays in its group.
    let writer = Process::logged(&mut site.command("table run t.*")).expect("it starts");
    until("each writer to join its group", || {
        let groups = site.run("group list -o json").json();
        let members = groups.as_array()?.iter().filter(|group| group["members"] == 1).count();
        (members == 11).then_some(())
    });
    writer.signal(Signal::TERM).expect("sent");
    Ended::of(writer).ok();
}

#[test]
fn pattern_is_refused_with_a_name_for_the_table_or_without_a_match() {
    let site = Site::new("-p 1");
    site.run("table run t.* --table one").fails(2, &["--table"]);
    site.run("table run t --memory 1GiB").fails(2, &["need a pattern"]);
    site.run("table run none.* --once").fails(3, &["no topic matches"]);
}

#[test]
fn new_topic_is_taken_up_and_a_resumed_table_goes_on_but_a_dropped_one_stays_away() {
    let site = Site::new("-p 1");
    site.produce(1);
    site.copy();
    site.produce(3);
    site.run("topic trim t 0 2").ok();
    let mut writer = Process::logged(&mut site.command("table run t.* --commit-every 100ms")).expect("it starts");
    until_logged(&mut writer, "table t: stopped: ");

    create(&site, "t.new", 2);
    until_logged(&mut writer, "table t.new: committed");
    std::fs::rename(site.path("lake/t.new"), site.path("dropped")).expect("moved");
    until_logged(&mut writer, "has no table t.new");
    assert!(!site.path("lake/t.new").exists());

    site.run("table resume t --skip").ok();
    until_logged(&mut writer, "table t: committed 2 rows");
    writer.signal(Signal::TERM).expect("sent");
    Ended::of(writer).ok();
}
