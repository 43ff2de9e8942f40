//! `flowstone table erase`.

use super::{Site, until_logged};
use crate::running::Ended;
use rustix::process::Signal;
use serde_json::json;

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

    site.run("key erase t k1 --yes --wait").ok();
    site.run("table verify t").fails(1, &["first at offset 1"]);
    site.edit_metadata(|it| it["refs"]["audit"] = json!({ "type": "tag", "snapshot-id": it["current-snapshot-id"] }));
    site.run("table erase t k1 --yes").fails(1, &["erased 1 row", "the tag `audit`", "spark.parquet has the keys"]);
    assert!(old.exists());
    std::fs::remove_file(foreign).expect("a file that another table may use stays");
    site.edit_metadata(|it| it["refs"] = json!({ "main": it["refs"]["main"] }));
    site.run("table erase t k1 --yes").ok();

    writer.signal(Signal::TERM).expect("sent");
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
    site.run("table erase t bob --yes").fails(1, &["erased 1 row", "restore the file"]);
}
