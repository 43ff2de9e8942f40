//! `flowstone table erase`.

use super::{Site, until_logged};
use crate::running::{Ended, Running};
use flowstone_test_support::blocking::until;
use rustix::process::Signal;
use serde_json::json;
use std::io::Write;

#[test]
fn erased_key_leaves_all_files_and_a_late_writer_does_not_bring_it_back() {
    let site = Site::new("-p 1 -c flowstone.key.index=true -c retention.ms=-1");
    site.produce(3);
    let mut writer = site.writer("--commit-every 1h");
    until_logged(&mut writer, "committed 3 rows");
    // The writer holds these in memory.
    site.produce(3);
    let old = site.data_files().remove(0);
    let foreign = site.path("lake/t/data/00000-0-spark.parquet");
    std::fs::copy(&old, &foreign).expect("copied");
    site.run("table erase t k1").fails(2, &["--yes"]);
    site.run("table erase t k1 typo --dry-run").fails(1, &["would erase 1 row", "key `typo`", "writers will add"]);

    // A running writer would erase the row itself.
    writer.signal(Signal::STOP).expect("sent");
    site.run("key erase t k1 --yes --wait").fails(1, &["table t: run its writer"]);
    site.run("table verify t").fails(1, &["first at offset 1"]);
    site.edit_metadata(|it| it["refs"]["audit"] = json!({ "type": "tag", "snapshot-id": it["current-snapshot-id"] }));
    site.run("table erase t k1 --yes").fails(1, &["erased 1 row", "the tag `audit`", "spark.parquet has the keys"]);
    assert!(old.exists());
    std::fs::remove_file(foreign).expect("a file that another table may use stays");
    site.edit_metadata(|it| it["refs"] = json!({ "main": it["refs"]["main"] }));
    site.run("table erase t k1 --yes").ok();

    writer.signal(Signal::TERM).expect("sent");
    writer.signal(Signal::CONT).expect("sent");
    Ended::of(writer).fails(0, &["`table erase`"]);
    assert!(!old.exists() && site.data_files().len() == 1);
    // Neither the erased record nor the erasure's tombstone is among these.
    assert_eq!(site.copy(), 2);
    site.expect_rows("", 4);

    let lost = site.data_files().remove(0);
    site.feed("schema create t-key - --format avro", "\"string\"").ok();
    site.feed("produce t -k = --key-schema latest", "\"ada\"=1\n\"bob\"=2\n").ok();
    site.copy();
    assert_eq!(site.run("table erase t ada --yes -o json").json()["rows"], json!([1]));
    std::fs::remove_file(lost).expect("removed");
    site.run("table erase t bob --dry-run").fails(1, &["would erase 1 row", "restore the file"]);
    site.run("table erase t bob --yes").fails(1, &["erased 1 row", "restore the file"]);
}

#[test]
fn writer_repeats_the_erasures_of_its_topic_also_of_trimmed_keys_and_keeps_newer_rows() {
    let site = Site::new("-p 1");
    site.produce(4);
    site.copy();
    let old = site.data_files().remove(0);

    // `k0` has no record left, and so gets no tombstone.
    site.run("topic trim t 0 1 --yes").ok();
    site.run("key erase t k0 --yes --wait").fails(1, &["table t: run its writer"]);
    site.run("key erase t k1 --yes").ok();
    site.feed("produce t -k =", "k1=again\n").ok();
    site.copy();
    let rows =
        |key: &str| site.run(&format!("table erase t {key} --dry-run --offline -o json")).json()["rows"][0].take();
    assert_eq!([rows("k0"), rows("k1"), rows("k2")], [0, 1, 1]);
    assert!(!old.exists());
    site.run("key erase t k0 --status").ok();

    let mut writer = site.writer("--commit-every 1s");
    site.feed("produce t -k =", "k4=v\n").ok();
    until_logged(&mut writer, "committed 1 row");
    site.run("key erase t k2 --yes --wait").ok();
    assert_eq!([rows("k2"), rows("k3")], [0, 1]);
}

#[test]
fn key_in_or_behind_an_open_transaction_leaves_the_erasure_incomplete() {
    let site = Site::new("-p 1");
    site.produce(3);
    site.copy();
    let mut open = Running::spawn(site.command("produce t -k = --transactional-id job"));
    open.child.stdin.as_mut().expect("piped").write_all(b"k1=open\n").expect("sent");
    until("the open record", || site.run("consume t -e --isolation read_uncommitted").text().contains("open"));
    site.feed("produce t -k =", "k2=behind\n").ok();

    site.run("table erase t k0 --yes").ok();
    for key in ["k1", "k2"] {
        site.run(&format!("table erase t {key} --yes")).fails(1, &["erased 1 row", "an open transaction"]);
    }

    // The next producer with this id aborts the transaction, and an aborted record becomes no row.
    site.feed("produce t -k = --transactional-id job", "k3=last\n").ok();
    until("the end of the transaction", || site.run("consume t -e").text().contains("last"));
    site.run("table erase t k1 --yes").ok();
    site.run("table erase t k2 --yes").fails(1, &["writers will add"]);
}

#[test]
fn erasure_names_copies_passes_a_lost_snapshot_and_stops_at_a_lost_version() {
    let site = Site::new("-p 1");
    for _ in 0..2 {
        site.produce(2);
        site.copy();
    }
    let newest = site.path("lake/t/metadata/v3.metadata.json");
    std::fs::rename(&newest, site.path("aside")).expect("moved");
    for command in ["table erase t k1 --yes", "table run t --once"] {
        site.run(command).fails(1, &["restore metadata/v3.metadata.json"]);
    }
    std::fs::rename(site.path("aside"), newest).expect("moved");

    site.edit_metadata(|it| {
        let list = it["snapshots"][0]["manifest-list"].as_str().expect("a URL");
        std::fs::remove_file(list.replace("file://", "")).expect("removed");
    });
    let file = site.data_files().remove(0);
    let name = file.file_name().expect("a name").display();
    let copies = [format!("backup/data/{name}"), format!("data/old/{name}"), format!("data/{name}.bak")];
    let paths = copies.each_ref().map(|copy| site.path("lake/t").join(copy));
    for path in &paths {
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("created");
        std::fs::copy(&file, path).expect("copied");
    }
    site.run("table erase t k1 --yes").fails(1, &["erased 2 rows", &copies[0], &copies[1], &copies[2]]);
    assert!(!file.exists() && paths.iter().all(|path| path.exists()));
}
