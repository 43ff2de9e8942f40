//! Mirrors, tables and the export of a topic with parcels. The program `broker` tests the other features with such a topic.

use crate::dev_cluster::DevCluster;
use crate::running::{Running, flowstone};
use flowstone_test_support::blocking::until;

const BUCKET: &str = "flowstone.replication=bucket";
/// Number of records that one run of the benchmark writes.
const RECORDS: usize = 12;

fn traffic(cluster: &DevCluster) -> serde_json::Value {
    let topics = cluster.run(&["cluster", "traffic", "-o", "json"]).json()["topics"].take();
    let clicks = topics.as_array().expect("a list").iter().find(|row| row["topic"] == "clicks");
    clicks.cloned().unwrap_or_default()
}

/// Writes to `clicks` until a follower has taken a batch from a parcel. Returns the number of records.
fn write_parcels(cluster: &DevCluster) -> usize {
    cluster.run(&["cluster", "config", "set", "parcels.deadline=30s"]).ok();
    let (mut written, records) = (0, RECORDS.to_string());
    until("a batch in a parcel", || {
        let load = ["--topic", "clicks", "--size", "200000", "--records", &records, "--rate", "12"];
        cluster.run(&[&["bench", "produce"], &load[..]].concat()).ok();
        written += RECORDS;
        traffic(cluster)["parcel_bytes"].as_u64() > Some(0)
    });
    written
}

#[test]
fn table_and_mirror_get_all_records_and_the_mirror_uses_parcels_after_its_promotion() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name: &str| folder.path().join(name).to_str().expect("UTF-8").to_owned();
    let start = |name: &str| DevCluster::with_flags(3, Some(&folder.path().join(name)), &["--parcels"]);
    let source = start("source");
    source.run(&["topic", "create", "clicks", "-p", "1", "-c", BUCKET]).ok();
    let written = write_parcels(&source);
    let table = source.run(&["table", "run", "clicks", "--once", "--to", &path("lake"), "-o", "json"]);
    assert_eq!(table.json()["rows"], written);

    let (standby, file) = (start("standby"), path("mirror.toml"));
    let sides = format!("from.kafka = '{}'\nto.server = '{}'", source.kafka, standby.servers);
    let text = format!("name = 'm'\ntopics = 'clicks'\n{sides}\n[topic]\n'flowstone.replication' = 'bucket'");
    std::fs::write(&file, text).expect("written");
    let _copier = Running::start(&["mirror", "run", &file]);
    until("a recovery point", || standby.run(&["mirror", "list", "-o", "json"]).json()[0]["synced_at_ms"].is_i64());
    standby.run(&["topic", "describe", "clicks"]).fails(0, &["until its promotion"]);
    let records = |cluster: &DevCluster| cluster.run(&["consume", "clicks", "-e", "-f", "%o %v"]).ok();
    assert!(records(&standby) == records(&source), "the mirror differs");
    let copied = traffic(&standby);
    assert!(copied["parcel_bytes"] == 0 && copied["replication"]["other_rack_bytes"].as_u64() > Some(0), "{copied}");

    source.run(&["topic", "freeze", "clicks"]).ok();
    flowstone(&["mirror", "promote", &file]).ok();
    write_parcels(&standby);
}

#[test]
fn exported_file_has_the_setting_and_applying_it_turns_parcels_on() {
    let cluster = DevCluster::with_flags(3, None, &["--parcels"]);
    let export = || cluster.run(&["export", "--only", "topics"]).text();
    cluster.run(&["topic", "create", "clicks", "-p", "1", "-c", BUCKET]).ok();
    let exported = until("the topic", || Some(export()).filter(|file| file.contains("\"bucket\"")));
    cluster.run(&["topic", "alter", "clicks", "-c", "flowstone.replication=direct"]).ok();
    until("an `apply` that finds the difference", || {
        !cluster.feed(&["apply", "-f", "-"], exported.as_bytes()).text().is_empty()
    });
    write_parcels(&cluster);
    assert_eq!(export(), exported);
}
