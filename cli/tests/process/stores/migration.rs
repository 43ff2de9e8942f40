//! Migrates the clusters of earlier releases, and kills their brokers in the middle of that.

use std::fs;
use std::ops::Range;

use flowstone_basics::levels::NEWEST;
use flowstone_test_support::blocking::{until, until_within};
use flowstone_test_support::stores::{Store, assert_records, compare, fields};

use super::Brokers;
use crate::running::HANG;

/// Position of the format version in a manifest. Its rise is the first write of a migration.
const VERSION: Range<usize> = 8..12;
const WAITING: &str = "waiting to migrate";
const MIGRATED: &str = "the cluster was migrated";

#[test]
fn migration_from_0_1_0_survives_kills() {
    survives_kills("0.1.0/cluster");
}

#[test]
fn migration_from_level_2_survives_kills() {
    survives_kills("level-2/dense-cluster");
}

#[test]
fn migration_from_0_2_0_survives_kills() {
    survives_kills("0.2.0/archived");
}

#[test]
fn migration_from_0_3_0_survives_kills() {
    survives_kills("0.3.0/features-archived");
}

#[test]
fn migration_from_0_4_0_survives_kills() {
    survives_kills("0.4.0/moves-killed");
}

#[test]
fn upgraded_cluster_keeps_deleted_topics() {
    let store = Store::unpack("0.1.0/one");
    let brokers = Brokers::start(&store.brokers());
    brokers.run("topic create later").ok();
    brokers.feed("produce later", "written later\n").ok();
    brokers.run("topic delete later --dry-run").fails(0, &["could be undone for up to 1d"]);
    brokers.run("topic delete later --yes").ok();
    brokers.run("topic undelete later").ok();
    assert_eq!(brokers.records("later").len(), 1);
}

fn survives_kills(name: &str) {
    let store = Store::unpack(name);
    let configs = store.brokers();
    assert_eq!(configs.len(), 3);
    let version = || fs::read(store.path("broker-1/manifest")).expect("a data directory has one")[VERSION].to_vec();
    let as_released = version();

    // One broker of three has begun to change its folder, and cannot finish without a majority.
    let mut alone = Brokers::launch(&configs[..1]);
    until(WAITING, || alone.processes[0].next_logged(|line| line.contains(WAITING).then_some(())));
    alone.processes[0].kill();
    assert_ne!(version(), as_released, "the migration has not begun");
    assert!(!alone.processes[0].log().contains(MIGRATED));

    // Two brokers commit the rise, and are killed before the third has any of it.
    let majority = Brokers::launch(&configs[..2]);
    until(MIGRATED, || majority.processes.iter().any(|process| process.log().contains(MIGRATED)));
    drop(majority);

    let brokers = Brokers::start(&configs);
    assert_eq!(brokers.run("cluster info -o json").json()["feature_level"], NEWEST);
    until_within(HANG, "a healthy cluster", || brokers.run("cluster health").status.success());
    let topics: Vec<_> = fields(&store.expected["records"]).map(|(topic, _)| topic).collect();
    let records = brokers.records(&topics.join(" "));
    for (topic, saved) in fields(&store.expected["records"]) {
        let found = records.iter().filter(|it| it["topic"] == topic).cloned().collect();
        assert_records(topic, saved, "read_committed", found);
    }
    for (group, offsets) in fields(&store.expected["read"]["offsets"]) {
        compare(group, offsets, &brokers.run(&format!("group describe {group} -o json")).json()["offsets"]).unwrap();
    }
    brokers.run("topic create later").ok();
    brokers.feed("produce later", "written later\n").ok();
    assert_eq!(brokers.records("later").len(), 1);
}
