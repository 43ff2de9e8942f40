//! The first run, schemas, bad records and upkeep.

use super::{Site, until_logged};
use flowstone_test_support::blocking::until;

#[test]
fn topic_is_copied_once_with_its_schemas_and_bad_records() {
    let site = Site::new("-p 1");
    site.run("table run absent --once").fails(3, &["absent"]);
    site.run("table run t --once --table ../t").fails(2, &["cannot name a table"]);
    site.run("table describe t").fails(3, &["has no table t"]);
    for fields in
        [r#"{"name":"n","type":"int"}"#, r#"{"name":"n","type":"long"},{"name":"s","type":"string","default":""}"#]
    {
        site.feed(
            "schema create t-value - --format avro",
            &format!(r#"{{"type":"record","name":"R","fields":[{fields}]}}"#),
        )
        .ok();
        site.feed("produce t --schema latest", "{\"n\":1}\n").ok();
    }
    site.feed("produce t", "\0\0\0\0\x01\n\0\0\0\0\x63x\nplain\n").ok();
    site.run("table run t --once --bad stop").fails(1, &["committed 2 rows", "try: duckdb", "offset 2 of partition 0"]);
    site.run("table run t --once").fails(0, &["bad records: 2", "added 3 rows"]);
    site.expect_rows("", 5);
    let described = site.describe();
    let columns =
        described["columns"].as_array().expect("a list")[9..].iter().map(|it| format!("{} {}", it["name"], it["type"]));
    assert_eq!(Vec::from_iter(columns), [r#""n" "long""#, r#""s" "string""#, r#""value" "string""#]);
    assert_eq!(site.run("group lag tables.t -o json").json()[0]["lag"], 0);

    // Without new records there is no commit, but a hint that a crash has left behind is corrected.
    let hint = site.path("lake/t/metadata/version-hint.text");
    std::fs::write(&hint, "1").expect("written");
    assert_eq!((site.copy(), site.describe()), (0.into(), described));
    assert_eq!(std::fs::read_to_string(hint).expect("read"), "3");

    // The summary of the second commit, with the files of the first.
    site.edit_metadata(|it| it["snapshots"][1]["manifest-list"] = it["snapshots"][0]["manifest-list"].clone());
    site.run("table verify t").fails(1, &["first at offset 2 of partition 0"]);
}

#[test]
fn upkeep_drops_old_files_merges_small_ones_and_deletes_both() {
    let site = Site::new("-p 1 -c retention.ms=-1");
    site.feed("produce t --input json", r#"{"value":"old","timestamp":1000000000000}"#).ok();
    site.copy();
    let old = site.data_files().remove(0);
    for mistake in ["4000", "120m", "1s"] {
        site.run(&format!("table run t --once --keep {mistake}")).fails(2, &["400d for 400 days"]);
    }
    let mut writer = site.writer("--commit-every 20ms --keep 400d --keep-snapshots 0s");
    let mut count = 0;
    until("merged files to be deleted", || {
        site.produce(1);
        until_logged(&mut writer, "committed");
        count += 1;
        site.data_files().len() + 10 < count
    });
    site.expect_rows("", count as u64);
    assert!(!old.exists() && site.describe()["snapshots"] == 10, "{}", writer.log());
}

#[test]
fn new_lake_and_table_are_closed_to_others_and_existing_folders_keep_their_modes() {
    use std::os::unix::fs::PermissionsExt;

    let site = Site::new("-p 1");
    let mode = |folder: &str| site.path(folder).metadata().expect("a folder").permissions().mode() & 0o777;
    site.produce(1);
    site.copy();
    assert_eq!(["lake", "lake/t"].map(mode), [0o700; 2]);

    for folder in ["lake", "lake/t"] {
        std::fs::set_permissions(site.path(folder), PermissionsExt::from_mode(0o750)).expect("changed");
    }
    site.produce(1);
    site.copy();
    site.run("table run t --table u --once").ok();
    assert_eq!(["lake", "lake/t", "lake/u"].map(mode), [0o750, 0o750, 0o700]);
}
