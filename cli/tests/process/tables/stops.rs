//! What stops a writer, and how the table goes on.

use super::{Site, until_logged};
use crate::running::Ended;
use rustix::process::Signal;
use std::process::Command;

#[test]
fn retention_and_another_topic_id_stop_until_resume() {
    let site = Site::new("-p 1");
    site.produce(2);
    site.copy();
    site.produce(5);
    site.run("topic trim t 0 5").ok();
    site.run("table run t --once").fails(1, &["offsets 2 to 4 of partition 0", "--skip"]);
    site.run("table resume t --skip --dry-run").ok();
    site.run("table verify t").fails(1, &["offsets 2 to 4"]);
    site.run("table resume t --skip").ok();
    assert_eq!(site.copy(), 2);
    assert!(site.run("table describe t").text().contains("offsets 2 to 4 are missing"));

    site.run("topic delete t --yes").ok();
    site.run("topic create t -p 1").ok();
    site.produce(9);
    site.run("table run t --once").fails(1, &["has the id", "--at"]);
    for (choice, code, says) in
        [("", 2, "--at"), ("--skip", 1, "--at"), ("--at backup", 1, "not restored"), ("--at 0=10", 1, "0 to 9")]
    {
        site.run(&format!("table resume t {choice}")).fails(code, &[says]);
    }
    site.run("table resume t --at start").fails(2, &["--yes"]);
    site.run("table resume t --at start --yes").ok();
    assert_eq!((site.copy(), site.describe()["rows"].take()), (9.into(), 13.into()));
    site.run("table describe t --sql").fails(0, &["has gone back", "has gaps"]);
}

#[test]
fn table_goes_on_with_an_undeleted_topic_also_under_another_name() {
    let site = Site::new("-p 1");
    site.run("cluster config set undelete.window=1d").ok();
    site.produce(2);
    site.copy();
    site.produce(3);
    site.run("topic delete t --yes").ok();
    site.run("table run t --once").fails(3, &["topic undelete"]);
    site.run("topic undelete t").ok();
    assert_eq!(site.copy(), 3);

    site.produce(4);
    site.run("topic delete t --yes").ok();
    site.run("topic undelete t --as u").ok();
    site.run("table run u --table t --once").fails(1, &["--topic u --at same"]);
    site.run("table resume t --topic u --at same --yes").ok();
    site.run("table run u --table t --once").ok();
    assert_eq!(site.describe()["rows"], 9);
}

#[test]
fn log_that_has_lost_copied_records_stops_until_resume() {
    let mut site = Site::new("-p 1");
    let shell = |site: &mut Site, script: &str| {
        site.broker.process.kill();
        assert!(Command::new("sh").args(["-c", script]).current_dir(&site.folder).status().expect("sh").success());
        site.restart();
    };
    site.produce(2);
    shell(&mut site, "cp -a data before");
    site.produce(3);
    site.copy();
    // Without that file the broker cannot tell that it has gone back, as after a reboot.
    shell(&mut site, "rm -r data/* before/progress && cp -a before/* data");
    site.produce(1);
    site.run("table run t --once").fails(1, &["ends at offset 3", "--at"]);
    // Now only the leader epoch shows that the offsets have other records.
    site.restart();
    site.produce(5);
    site.run("table run t --once").fails(1, &["rows that the topic has lost"]);
    assert_eq!(site.run("table resume t --at same --dry-run -o json").json()[0]["to"], 3, "where the epoch ends");
    site.run("table resume t --at 0=2 --yes").ok();
    assert_eq!(site.copy(), 6);
}

#[test]
fn table_that_is_dropped_replaced_or_of_another_topic_stops() {
    let site = Site::new("-p 1");
    site.produce(1);
    let mut writer = site.writer("--commit-every 100ms");
    until_logged(&mut writer, "committed");
    site.run("topic create other").ok();
    site.run("table run other --table t --once").fails(1, &["has the records of t"]);
    site.run("table run t --to second --once").fails(1, &["tables.t", "--table"]);
    site.run("table run other --to lake/t/data --once").fails(2, &["lake/t is a table"]);
    std::fs::rename(site.path("lake/t"), site.path("dropped")).expect("moved");
    Ended::of(writer).fails(1, &["was dropped"]);

    let mut writer = site.writer("--commit-every 100ms");
    until_logged(&mut writer, "committed");
    std::fs::rename(site.path("dropped/metadata/v2.metadata.json"), site.path("lake/t/metadata/v3.metadata.json"))
        .expect("moved");
    Ended::of(writer).fails(1, &["was replaced"]);

    std::fs::remove_dir_all(site.path("lake/t/metadata")).expect("removed");
    site.run("table run t --once").fails(1, &["data files, but no metadata"]);
}

#[test]
fn record_whose_schema_the_writer_may_not_read_is_named_by_its_offset() {
    let site = Site::new("-p 1");
    let register =
        |subject: &str, schema: &str| site.feed(&format!("schema create {subject} - --format avro"), schema).ok();
    register("secret-value", r#""string""#);
    site.run("topic create u -p 1").ok();
    register("u-value", r#""int""#);
    for topic in ["t", "u"] {
        site.feed(&format!("produce {topic}"), "before\n\0\0\0\0\x01\x02x\nafter\n").ok();
        site.run(&format!("acl allow User:ANONYMOUS read --topic {topic}")).ok();
        site.run(&format!("acl allow User:ANONYMOUS read --group tables.{topic}")).ok();
    }
    site.run("user create ann --role admin").ok();
    site.run("cluster config set security.access=enforce").ok();

    let mut waiting = site.writer("--commit-every 1h");
    until_logged(&mut waiting, "may not decode the record at offset 1 of partition 0");
    assert_eq!(site.describe()["rows"], 1);
    waiting.signal(Signal::TERM).expect("sent");
    Ended::of(waiting).ok();
    assert_eq!(site.run("table run t --once --denied keep -o json").json()["bad_records"], 1);

    // The writer may read this topic's own subject, so the schema is not the topic's.
    site.run("table run u --once").fails(0, &["the first at offset 1 of partition 0", "added 3 rows"]);
}
