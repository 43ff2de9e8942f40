//! Tests changes of a topic's replication factor, and the leaders after a broker is removed.

use crate::dev_cluster::{DevCluster, until};
use serde_json::{Value, json};

/// Returns the length of the list `key` of each row.
fn lengths(rows: &Value, key: &str) -> Vec<usize> {
    rows.as_array().expect("rows").iter().map(|row| row[key].as_array().expect("a list").len()).collect()
}

#[test]
fn topic_gains_and_loses_replicas_and_leaders_stay_even_without_a_broker() {
    let cluster = DevCluster::start(4, None);
    let run = |line: &str| cluster.run(&line.split(' ').collect::<Vec<_>>());
    let partitions = || run("partition list t -o json").json();
    run("topic create t -p 4 -r 1").ok();
    cluster.feed(&["produce", "t"], "a\n".repeat(20).as_bytes()).ok();

    run("topic alter t -r 5").fails(2, &["at most 4"]);
    let planned = run("topic alter t -r 3 --dry-run -o json").json();
    assert_eq!((lengths(&planned, "to"), lengths(&partitions(), "replicas")), (vec![3; 4], vec![1; 4]));
    run("topic alter t -r 3 -p 6 -c min.insync.replicas=2").ok();
    assert_eq!(lengths(&partitions(), "in_sync")[..4], [3; 4]);
    assert_eq!(lengths(&partitions(), "replicas"), [3; 6], "new partitions have the new factor");
    assert_eq!(run("topic list -o json").json()[0]["replication_factor"], 3, "not that at creation");
    assert_eq!(run("topic alter t -r 3 -o json").json(), json!([]));

    // Each partition that broker 4 leads can only go to broker 3, so the drain leaves 1, 1 and 4 preferred leaders.
    for (partition, to) in ["1,2,3", "2,1,3", "3,1,2", "3,2,1", "4,1,2", "4,2,1"].iter().enumerate() {
        run(&format!("partition move t {partition} --to {to} --no-wait")).ok();
    }
    run("broker-admin drain 4").ok();
    cluster.healthy();
    run("broker-admin decommission 4").fails(0, &["cluster.seeds"]);
    until("two preferred leaders on each broker", || {
        let listed = partitions();
        let led_by = |id: i32| {
            listed
                .as_array()
                .expect("rows")
                .iter()
                .filter(|row| row["leader"] == id && row["replicas"][0] == id)
                .count()
        };
        if [1, 2, 3].map(led_by) == [2; 3] { Ok(()) } else { Err(listed.to_string()) }
    });

    run("topic alter t -r 1").fails(2, &["min.insync.replicas (2)"]);
    cluster.feed(&["apply", "-f", "-", "--prune", "settings"], b"[topics.t]\nreplicas = 1").ok();
    assert_eq!(lengths(&partitions(), "replicas"), [1; 6]);
    assert_eq!(run("consume t -e").text(), "a\n".repeat(20));
}

#[test]
fn health_waits_for_an_ordered_move_of_the_only_copy() {
    let cluster = DevCluster::start(2, None);
    let run = |line: &str| cluster.run(&line.split(' ').collect::<Vec<_>>());
    run("topic create t -p 1 -r 1").ok();
    run("partition move t 0 --to 1").ok();
    let records = format!("{}\n", "x".repeat(10_000)).repeat(600);
    cluster.feed(&["produce", "t", "--compression", "none"], records.as_bytes()).ok();
    run("cluster config set limits.pull_bytes_per_second=20KiB").ok();
    run("partition move t 0 --to 2 --no-wait").ok();
    until("a wait that only the move fails", || {
        let waited = run("cluster health --wait 1s");
        assert!(!waited.status.success(), "the only copy is still on broker 1");
        if waited.stderr.contains("healthy, but t/0 is still being moved") { Ok(()) } else { Err(waited.stderr) }
    });
    run("cluster health").ok();

    run("cluster config set limits.pull_bytes_per_second=1GiB").ok();
    run("cluster health --wait 2m").ok();
    assert_eq!(run("partition list --moving -o json").json(), json!([]));
}
