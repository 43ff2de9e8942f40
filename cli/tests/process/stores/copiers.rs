//! Continues the mirrors of earlier releases, each with the copier's file and the source of that time.

use flowstone_test_support::Process;
use flowstone_test_support::blocking::until_within;
use flowstone_test_support::stores::{Store, compare, items};
use serde_json::json;

use super::Brokers;
use crate::running::{HANG, program};

#[test]
fn copier_of_0_2_0_goes_on() {
    goes_on("0.2.0/mirrored", "orders", "edge.orders");
}

#[test]
fn copier_of_0_3_0_goes_on() {
    goes_on("0.3.0/standby", "jobs", "jobs");
}

#[test]
fn copier_of_0_4_0_goes_on() {
    goes_on("0.4.0/whole-standby", "jobs", "jobs");
}

#[test]
fn copier_of_0_5_0_goes_on() {
    goes_on("0.5.0/lineage", "orders", "orders");
}

/// Checks that `copy` keeps its records, and gets a new record of `topic` at the source's offset.
fn goes_on(name: &str, topic: &str, copy: &str) {
    let store = Store::unpack(name);
    let (source, standby) = (Brokers::start(&[store.path("source/broker-1.toml")]), Brokers::start(&store.brokers()));
    source.feed(&format!("produce {topic} -p 0"), "written later\n").ok();
    let _copier = Process::logged(program().args(["mirror", "run"]).arg(store.path("copier.toml"))).expect("it starts");

    let mut expected = source.records(&format!("{topic} -p 0"));
    for record in &mut expected {
        record["topic"] = json!(copy);
    }
    let had = items(&store.expected["records"][copy]["read_committed"]).iter().filter(|it| it["partition"] == 0);
    compare("what the copy had", &json!(had.clone().collect::<Vec<_>>()), &json!(expected[..had.count()])).unwrap();
    until_within(HANG, "the copy to equal its source", || {
        compare(copy, &json!(expected), &json!(standby.records(&format!("{copy} -p 0"))))
    });
}
