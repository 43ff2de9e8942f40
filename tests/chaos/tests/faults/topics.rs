//! Tests with topics that are created or deleted while brokers are down or clients write.

use flowstone_chaos::{Setup, Workload};

#[test]
fn more_replicas_than_brokers_are_refused() {
    let cluster = Setup::new(3).start().expect("three brokers form a cluster");
    let refused = cluster.ok(&["topic", "create", "wide", "-r", "4"]).expect_err("there are three").to_string();
    assert!(refused.contains('4') && refused.contains('3'), "{refused}");
}

#[test]
fn topic_recreated_while_broker_is_down_has_no_old_records() {
    let mut cluster = Setup::new(3).start().expect("three brokers form a cluster");
    let mut before = Workload::start(&cluster, "again", 3, &[]).expect("records in, records out");
    cluster.broker(3).kill().expect("it runs");
    before.goes_on(&cluster).expect("two are a majority");
    drop(before);
    cluster.ok(&["topic", "delete", "again", "--yes"]).expect("deleted while a broker is down");
    let after = Workload::start(&cluster, "again", 3, &[]).expect("the recreated topic is empty");
    cluster.start_all().expect("the broker returns and removes the deleted topic");
    crate::all_is_well(&cluster, after);
}

#[test]
fn producer_to_deleted_topic_fails() {
    let cluster = Setup::new(3).start().expect("three brokers form a cluster");
    for _ in 0..3 {
        cluster.ok(&["topic", "create", "short-lived", "-p", "3", "-r", "3"]).expect("a topic, again");
        let arguments = ["bench", "produce", "--topic", "short-lived", "--records", "100000000", "--rate", "2000"];
        let produce = cluster.spawn(&arguments).expect("it starts");
        cluster.eventually(&["consume", "short-lived", "-n", "100", "--timeout", "5s"]).expect("it is written");
        cluster.ok(&["topic", "delete", "short-lived", "--yes"]).expect("deleted while it is written");
        // A client that writes must not create the deleted topic again.
        crate::fails(produce, 3, "there is no topic `short-lived`");
        let listed = cluster.ok(&["topic", "list", "-o", "name"]).expect("asked");
        assert!(!listed.contains("short-lived"), "{listed}");
        cluster.wait_healthy().expect("the cluster is healthy without the topic");
    }
}
