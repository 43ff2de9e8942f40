//! What rows have of their records, and how `verify` compares that.

use super::{Site, until_logged};
use crate::daemon::Setup;
use crate::running::{Running, program};
use flowstone_test_support::blocking::until;
use flowstone_test_support::free_address;
use serde_json::json;

fn column_names(site: &Site) -> Vec<String> {
    let described = site.describe();
    let columns = &described["columns"].as_array().expect("a list")[9..];
    columns.iter().map(|column| column["name"].as_str().expect("a name").to_owned()).collect()
}

#[test]
fn verify_with_values_finds_rows_of_other_records() {
    let site = Site::new("-p 1");
    site.run("topic create other -p 1").ok();
    for (topic, second) in [("t", "b"), ("other", "B")] {
        let records =
            ["a", second].map(|value| json!({"key": "k", "value": value, "timestamp": 4_000_000_000_000_i64 / 3}));
        site.run(&format!("topic alter {topic} -c retention.ms=-1")).ok();
        site.feed(&format!("produce {topic} --input json"), &format!("{}\n{}\n", records[0], records[1])).ok();
        site.run(&format!("table run {topic} --once")).ok();
    }
    site.run("table verify t --values").fails(0, &["compared 2 records, and each is one row with its values"]);

    let foreign = site.path("lake/other/data").read_dir().expect("a folder").next().expect("a file").expect("its name");
    std::fs::copy(foreign.path(), site.data_files().remove(0)).expect("copied");
    site.run("table verify t").ok();
    site.run("table verify t --values").fails(1, &["the values of 1 row", "offset 1 of partition 0"]);
}

#[test]
fn verify_with_values_takes_the_schemas_from_another_registry() {
    let site = Site::new("-p 1");
    let http = free_address();
    let other = Setup::new(&site.path("other")).set(&format!("listen.http={http}")).start();
    let schema = |field| json!({"type": "record", "name": "R", "fields": [{"name": field, "type": "int"}]}).to_string();
    // Both registries give their first schema the same id.
    site.feed("schema create unrelated - --format avro", &schema("x")).ok();
    let mut create = program();
    create.args([
        "schema",
        "create",
        "t-value",
        "-",
        "--format",
        "avro",
        "--server",
        &other.server,
        "--timeout",
        "60s",
    ]);
    Running::spawn(create).with_input(schema("total").as_bytes()).ok();

    let registry = format!("--registry http://{http}");
    site.feed(&format!("produce t --schema latest {registry}"), "{\"total\":5}\n").ok();
    site.run(&format!("table run t --once {registry}")).ok();
    site.run(&format!("table verify t --values {registry}")).fails(0, &["each is one row with its values"]);
}

#[test]
fn newest_schema_counts_from_its_first_record_and_a_dropped_column_stays_dropped() {
    let site = Site::new("-p 1");
    let register = |properties| {
        let schema = json!({"type": "object", "properties": properties, "additionalProperties": false});
        site.feed("schema create t-value - --format json", &schema.to_string()).ok();
    };
    register(json!({"card": {"type": "string"}}));
    site.feed(
        "schema create t-key - --format avro",
        r#"{"type":"record","name":"K","fields":[{"name":"id","type":"int"}]}"#,
    )
    .ok();
    site.feed("produce t -k = --key-schema latest", "{\"id\":1}={\"card\":\"a\"}\n").ok();

    // After its first commit, this writer commits only for the size of its rows.
    let mut writer = site.writer("--schema latest --commit-every 1h --commit-size 1MiB");
    until_logged(&mut writer, "committed");
    register(json!({"card": {"type": "string"}, "n": {"type": "integer"}}));
    site.feed("produce t", &format!("{{\"card\":\"{}\",\"n\":1}}\n", "x".repeat(1000)).repeat(5000)).ok();
    until_logged(&mut writer, "committed");
    writer.kill();
    assert_eq!(column_names(&site), ["card", "_key_id", "n"]);

    site.edit_metadata(|metadata| {
        let schemas = metadata["schemas"].as_array_mut().expect("a list");
        let fields = schemas.last_mut().expect("a schema")["fields"].as_array_mut().expect("a list");
        fields.retain(|field| field["name"] != "card");
    });
    site.feed("produce t", "{\"card\":\"b\",\"more\":1}\n{\"card\":\"c\",\"n\":\"bad\"}\n").ok();
    site.run("table run t --once --schema latest").fails(0, &["undeclared fields", "bad records: 1"]);
    assert_eq!(column_names(&site), ["_key_id", "n"]);
    let values = site.run("table verify t --values -o json").json()[0]["values"].take();
    assert_eq!(values, json!({"different": 0, "first_different": null, "incomplete": 0, "unchecked": 0}));
}

#[test]
#[ignore = "long: waits for two compactions, which run every 15 seconds"]
fn deletion_that_compaction_has_removed_stops_the_writer_and_is_reported_until_it_is_repeated() {
    let site = Site::new(
        "-p 1 -c cleanup.policy=compact -c delete.retention.ms=1 -c segment.ms=100 -c min.cleanable.dirty.ratio=0.01 \
         -c flowstone.hold.overdue.bytes=0",
    );
    site.feed("produce t -k =", "gone=1\nkept=1\n").ok();
    site.copy();
    site.feed("produce t -k = -Z", "gone=\n").ok();
    for left in [1, 0] {
        until("a compaction", || {
            // Each look starts two processes.
            std::thread::sleep(std::time::Duration::from_millis(500));
            site.feed("produce t -k =", "later=1\n").ok();
            site.run("consume t -e -f %k,").text().matches("gone").count() <= left
        });
    }

    site.run("table run t --once").fails(1, &["removed tombstones", "--skip"]);
    site.run("table run t --once --table fresh").ok();
    site.run("table resume t --skip --dry-run").fails(0, &["without the tombstones"]);
    site.run("table run t --once").fails(1, &["removed tombstones"]);
    assert_eq!(site.describe()["rows"], 2);

    site.run("table resume t --skip").ok();
    site.run("table run t --once").ok();
    site.run("table describe t").fails(0, &["may show deleted keys"]);
    site.run("table describe t --sql").fails(0, &["may show deleted keys"]);
    site.run("table verify t").fails(1, &["lacks the deletion of 1 key", "offset 0 of partition 0"]);

    site.run("topic alter t -c delete.retention.ms=1d").ok();
    site.feed("produce t -k = -Z", "gone=\n").ok();
    site.copy();
    site.run("table verify t").ok();
}
