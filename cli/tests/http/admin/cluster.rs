//! Brokers, moves, the cluster's settings, and reads while brokers are down.

use std::time::Duration;

use flowstone_test_support::within;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{column, filled_topic, once};
use crate::support::{Api, Cluster};

async fn move_to(api: &Api, topic: &str, brokers: &[u32]) {
    let is_there = |topic: &Value| {
        topic["partitions"][0]["in_sync"] == json!(brokers) && topic["partitions"][0]["leaving"] == json!([])
    };
    let path = format!("topics/{topic}");
    if api.get(&path).await.ok()["partitions"][0]["replicas"] != json!(brokers) {
        let body = json!({"topic": topic, "partition": 0, "brokers": brokers, "accept_fewer_replicas": true});
        let started = api.post("moves", body).await.ok();
        assert_eq!(started["moves"][0]["to"], json!(brokers));
    }
    once(api, &path, is_there).await;
}

#[tokio::test]
async fn leader_and_replicas_move() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let topic = filled_topic(&api, 1, 1).await;
    let map = format!("cluster/replicas?match={topic}&topic={topic}");
    let before = once(&api, &map, |map| map["items"][0]["under_replicated"] == 0).await;
    once(&api, "cluster/health?without=2", |health| health["without"]["broker"] == 2).await;
    api.get("cluster/health?without=9").await.fails(400, "there is no broker 9");
    assert_eq!((&before["by"], &before["brokers"]), (&json!("partition"), &json!([1, 2, 3])));
    let to = before["items"][0]["cells"][0]["leader"].as_u64().expect("a leader") % 3 + 1;
    assert_eq!(api.post("leaders", json!({"topic": topic, "partition": 0, "to": to})).await.ok()["leader"], to);

    let planned = api.post("moves?dry_run=true", json!({"topic": topic, "partition": 0, "brokers": [2]})).await.ok();
    assert_eq!(planned["moves"][0]["from"], before["items"][0]["cells"][0]["replicas"]);
    api.delete(&format!("moves/{topic}/0")).await.fails(400, "move");
    api.delete("moves").await.fails(400, "exactly one");
    api.post("moves", json!({"topic": topic, "partition": 0, "brokers": [2]})).await.fails(409, "from 3 to 1");
    api.delete("moves?to=1&from=2").await.fails(400, "exactly one");
    api.delete("moves?to=99&dry_run=true").await.fails(400, "no broker 99");
    assert_eq!(api.delete("moves?all=true&dry_run=true").await.ok()["dry_run"], true);
    move_to(&api, &topic, &[2]).await;
    let shares = json!([{"broker": 2, "replicas": 1, "leaders": 1, "behind": 0}]);
    assert_eq!(api.get(&map).await.ok()["items"][0]["brokers"], shares);
    assert_eq!(api.get(&format!("{map}&broker=3")).await.ok()["total"], 0);
}

#[tokio::test]
async fn setting_of_the_cluster_reaches_topics_and_a_large_map_is_by_topic() {
    let cluster = Cluster::start(&[]);
    let api = cluster.api(1);
    let change = json!({"set": {"topic.retention.ms": "1h", "num.partitions": "500"}});
    let is_changed = |it: &&Value| it["source"] == "cluster" && it["key"] != "cluster.name";
    let changed = |of: &Value| of["configs"].as_array().expect("a list").iter().filter(is_changed).count();
    let exported = String::from_utf8(cluster.run(&["export"]).stdout).expect("text");
    assert!(exported.contains("[topics]") && !exported.contains("dev"), "{exported}");
    let pruning = cluster.begin(&["apply", "-f", "-", "--prune", "topics,settings,roles,acls,quotas", "--yes"]);
    pruning.with_input(exported.as_bytes()).ok();
    assert_eq!(api.get("cluster").await.ok()["cluster_name"], "dev", "a file neither carries nor prunes the name");
    assert_eq!(changed(&api.send_json("PATCH", "cluster/config?dry_run=true", change.clone()).await.ok()), 2);
    let unchanged = api.get("cluster/config").await.ok();
    assert!(changed(&unchanged) == 0 && unchanged.to_string().contains("num.partitions"), "{unchanged}");
    api.send_json("PATCH", "cluster/config", change).await.ok();
    assert_eq!(changed(&api.post("topics", json!({"name": "wide"})).await.ok()), 1);
    assert_eq!(api.get("cluster/replicas").await.ok()["by"], "partition");

    api.post("topics", json!({"name": "one", "partitions": 1})).await.ok();
    let map = api.get("cluster/replicas").await.ok();
    assert_eq!((&map["by"], &map["partitions"]), (&json!("topic"), &json!(501)));
    assert_eq!(column(&map["items"], "cells"), json!([null, null]));
    assert_eq!(api.get("cluster/replicas?match=one").await.ok()["by"], "partition");
}

/// One cluster serves all of this, because each step waits for seconds.
#[tokio::test]
#[ignore = "long: moves the internal topics twice, and waits until killed brokers count as dead"]
async fn broker_is_drained_and_replaced_and_reads_outlive_the_controller() {
    let cluster = Cluster::start(&["-n", "4"]);
    let api = cluster.api(1);
    let topic = filled_topic(&api, 1, 2).await;
    api.post("groups/behind/reset", json!({"to": "1", "topics": [topic]})).await.ok();
    move_to(&api, &topic, &[2, 3, 4]).await;
    drain_and_undo(&api).await;
    move_to(&api, &topic, &[2, 3, 1]).await;

    cluster.signal(3, Signal::KILL);
    let health = once(&api, "cluster/health", |health| health["brokers"][2]["state"] == "dead").await;
    assert_eq!((&health["healthy"], &health["causes"][0]["broker"]), (&json!(false), &json!(3)));
    api.post("topics", json!({"name": "a-healthy", "replication_factor": 1})).await.ok();
    let map = api.get("cluster/replicas?sort=-problems").await.ok();
    assert_eq!(column(&map["items"], "under_replicated"), json!([1, 0]));
    assert_eq!(column(&map["items"][0]["brokers"], "behind"), json!([0, 0, 1]));
    assert!(api.get("history").await.ok()["missing"].to_string().contains("broker 3"));

    let planned = api.post("brokers/3/replace?dry_run=true", json!({"with": 4})).await.ok();
    api.delete("brokers/3").await.fails(400, "replicas");
    assert_eq!(
        column(&api.post("brokers/3/replace", json!({"with": 4})).await.ok()["moves"], "to"),
        column(&planned["moves"], "to")
    );
    once(&api, "moves", |moves| moves["total"] == 0 && moves["missing"] == json!([])).await;
    api.delete("brokers/3?dry_run=true").await.ok();
    api.delete("brokers/3").await.ok();
    once(&api, "brokers", |brokers| column(&brokers["items"], "id") == json!([1, 2, 4])).await;

    cluster.signal(2, Signal::KILL);
    cluster.signal(4, Signal::KILL);
    read_without_a_controller(&api).await;
}

async fn drain_and_undo(api: &Api) {
    let planned = api.post("brokers/4/drain?dry_run=true", json!({})).await.ok();
    assert!(planned["moves"].as_array().is_some_and(|moves| !moves.is_empty()), "{planned}");
    assert_eq!(api.get("brokers").await.ok()["items"][3]["draining"], false);
    api.post("brokers/4/drain", json!({})).await.ok();
    once(api, "brokers", |brokers| brokers["items"][3]["draining"] == true && brokers["items"][3]["replicas"] == 0)
        .await;
    api.delete("brokers/4/drain").await.ok();
    assert_eq!(api.get("brokers").await.ok()["items"][3]["draining"], false);
    let spread = api.post("cluster/rebalance?dry_run=true", json!({})).await.ok();
    let leaders = api.post("cluster/rebalance?dry_run=true&leaders_only=true", json!({})).await.ok();
    let fills_it = |plan: &Value| column(&plan["moves"], "to").to_string().contains('4');
    assert!(fills_it(&spread) && !fills_it(&leaders), "{spread} {leaders}");
}

async fn read_without_a_controller(api: &Api) {
    once(api, "cluster", |cluster| cluster["controller"].is_null()).await;
    let get = async |path| within(Duration::from_secs(10), path, api.get(path)).await.ok();
    for path in ["topics", "groups", "brokers", "moves", "cluster/health", "cluster/replicas", "history", "denials"] {
        assert_ne!(get(path).await["missing"], json!([]), "{path}");
    }
    for path in ["users", "roles", "acls", "quotas", "cluster/config", "transactions"] {
        get(path).await;
    }
    assert_eq!(get("topics?match=managed").await["items"][0]["leaderless"], 1);
    api.get("autopilot").await.fails(503, "no controller");
    let health = get("cluster/health").await;
    assert_eq!(column(&health["brokers"], "state"), json!(["unknown", "unknown", "unknown"]));
    assert!(health["causes"][0]["what"].as_str().is_some_and(|what| what.contains("no controller")), "{health}");
    let what = health["causes"][0]["what"].as_str().unwrap_or_default();
    assert!(health["surveyed"]["unavailable"].as_u64() > Some(0) && what.contains("cannot be written"), "{health}");
}
