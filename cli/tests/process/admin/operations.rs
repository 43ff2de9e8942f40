//! Tests the commands that move partitions and remove brokers: their JSON output, and that their dry runs refuse
//! impossible changes.

use crate::dev_cluster::DevCluster;
use serde_json::json;

#[test]
fn operator_commands_print_json() {
    let cluster = DevCluster::start(4, None);
    let run = |arguments: &[&str]| cluster.run(&[arguments, &["-o", "json"]].concat()).json();
    cluster.run(&["topic", "create", "t", "-r", "3"]).ok();
    cluster.run(&["partition", "move", "t", "0", "--to", "1,2,3"]).ok();
    let to_the_fourth = ["partition", "move", "t", "0", "--to", "4,2,3"];
    let planned = run(&[&to_the_fourth[..], &["--dry-run"]].concat());
    assert_eq!((&planned[0]["from"], &planned[0]["to"]), (&json!([1, 2, 3]), &json!([4, 2, 3])), "{planned}");
    assert_eq!(run(&["partition", "list", "t"])[0]["replicas"], json!([1, 2, 3]), "nothing is done in a dry run");
    cluster.run(&["partition", "move", "t", "0", "--to", "1,9", "--dry-run"]).fails(1, &["no broker 9"]);
    assert_eq!(run(&to_the_fourth)[0]["to"], json!([4, 2, 3]));
    let led = run(&["partition", "transfer-leader", "t", "0", "--to", "2"]);
    assert_eq!(led, json!([{"topic": "t", "partition": 0, "leader": 2}]));
    // Only broker 1 has no replica of the partition yet, so it gets the replica of broker 4.
    let drained = run(&["broker-admin", "drain", "4", "--yes"]);
    assert_eq!((&drained[0]["topic"], &drained[0]["to"]), (&json!("t"), &json!([1, 2, 3])), "{drained}");
    assert_eq!(run(&["broker-admin", "decommission", "4", "--dry-run"])[0]["id"], 4);
    let undone = run(&["broker-admin", "drain", "4", "--undo"]);
    assert_eq!((&undone[0]["id"], &undone[0]["draining"]), (&json!(4), &json!(false)), "{undone}");
    let plan = cluster.run(&["partition", "rebalance", "--dry-run"]).text();
    assert!(plan.contains("bytes to copy:") && plan.contains("REASON"), "{plan}");
    let rebalanced = run(&["partition", "rebalance", "--yes"]);
    assert!(rebalanced["moves"].is_array() && rebalanced["leader_transfers"].is_number(), "{rebalanced}");
    cluster.run(&["broker-admin", "drain", "4", "--yes"]).ok();
    assert_eq!(cluster.run(&["broker-admin", "decommission", "4", "--yes", "-o", "name"]).text(), "4\n");
}

#[test]
fn decommission_of_usable_broker_is_refused() {
    let cluster = DevCluster::start(4, None);
    for how in ["--dry-run", "--yes"] {
        cluster.run(&["broker-admin", "decommission", "1", how]).fails(1, &["still holds", "drain 1"]);
        // Broker 4 has no replicas yet, but it may get some because it is not drained.
        cluster.run(&["broker-admin", "decommission", "4", how]).fails(1, &["may be assigned some", "drain 4"]);
    }
    assert_eq!(cluster.run(&["broker-admin", "list", "-o", "name"]).text(), "1\n2\n3\n4\n");
}
