//! Tests the commands of the autopilot, of maintenance and of pins.

use crate::dev_cluster::{DevCluster, until};
use serde_json::{Value, json};

fn column(rows: &Value, key: &str) -> Value {
    rows.as_array().expect("rows").iter().map(|row| row[key].clone()).collect()
}

#[test]
fn autopilot_is_paused_partitions_are_pinned_and_a_broker_is_maintained() {
    let cluster = DevCluster::start(3, None);
    let run = |line: &str| cluster.run(&line.split(' ').collect::<Vec<_>>());
    let pinned = || run("partition list --pinned -o name").text();

    assert_eq!(run("autopilot -o name").text(), "on\n");
    run("autopilot pause").fails(0, &["autopilot resume"]);
    assert_eq!(run("autopilot status -o name").text(), "paused\n");
    assert_eq!(column(&run("autopilot -o json").json()["brokers"], "id"), json!([1, 2, 3]));

    run("topic create t -p 3 -r 1").ok();
    run("partition move t 0 --to 2,1").fails(0, &["t/0 is pinned", "partition move t 0 --unpin"]);
    run("topic alter t -r 3").ok();
    assert_eq!(pinned(), "t/0\n", "a new replication factor neither pins nor unpins");
    run("partition move t 1 --to 2,3,1").ok();
    assert!(run("topic describe t").text().contains("partitions 0,1;"));
    assert!(run("autopilot").text().contains("2 partitions; `flowstone partition list --pinned`"));
    assert_eq!(column(&run("partition move t --unpin --dry-run -o json").json(), "name"), json!(["t/0", "t/1"]));
    run("partition move t 1 --unpin").ok();
    assert_eq!(pinned(), "t/0\n");
    run("partition move t --unpin").ok();
    assert_eq!(pinned(), "");
    run("partition move t 9 --unpin").fails(3, &["partition"]);
    run("partition move t --to 1").fails(2, &["PARTITION"]);

    run("broker-admin maintain 9").fails(3, &["no broker 9"]);
    run("broker-admin maintain 2 --for 2").fails(2, &["has no unit"]);
    run("broker-admin maintain 2 --for 31d").fails(1, &["30d"]);
    assert_eq!(run("broker-admin maintain 2 --dry-run -o json").json()[0]["maintenance_until_ms"], Value::Null);
    until("broker 2 to lead", || cluster.leader("t", 1) == 2);
    let maintained = run("broker-admin maintain 2 --for 2h -o json").json();
    assert!(maintained[0]["leaders"] == 0 && maintained[0]["maintenance_until_ms"].is_i64(), "{maintained}");
    assert!(run("broker-admin list").text().contains("alive,maintenance"));
    run("partition rebalance --dry-run").fails(0, &["broker 2 (in maintenance)"]);
    run("broker-admin maintain 2 --end").fails(0, &["has ended"]);
    until("broker 2 to lead again", || cluster.leader("t", 1) == 2);

    run("partition move t 1 --to 2").fails(2, &["nothing was changed", "t/1 from 3 to 1", "--yes"]);
    run("cluster config set default.replication.factor=9").fails(2, &["9 replicas", "the cluster has 3"]);
    run("partition move t 1 --to 2 --yes").ok();
    run("broker-admin maintain 2").fails(1, &["stays in maintenance", "without another replica", "t/1"]);

    run("cluster config set autopilot.mode=advise").ok();
    run("autopilot resume").fails(0, &["autopilot.mode=on"]);
    assert_eq!(run("autopilot -o json").json()["paused"], false);
}
