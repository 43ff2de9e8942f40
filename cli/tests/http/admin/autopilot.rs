//! The autopilot, pins and maintenance.

use serde_json::{Value, json};

use super::once;
use crate::support::Cluster;

#[tokio::test]
async fn pause_pin_and_maintenance_are_set_shown_and_ended() {
    let cluster = Cluster::start(&[]);
    let api = cluster.api(1);
    api.post("topics", json!({"name": "t", "partitions": 2})).await.ok();
    api.post("autopilot/pause", json!({})).await.ok();
    api.post("moves", json!({"topic": "t", "partition": 1, "brokers": [1], "accept_fewer_replicas": true})).await.ok();
    api.post("brokers/1/maintenance", json!({"duration": "soon"})).await.fails(400, "`duration`");
    api.post("brokers/1/maintenance", json!({"duration": "2"})).await.fails(400, "has no unit");
    api.post("brokers/9/maintenance", json!({"duration": "1h"})).await.fails(404, "no broker 9");
    let until = api.post("brokers/1/maintenance", json!({"duration": "1h"})).await.ok()["until_ms"].clone();
    let shown = once(&api, "autopilot", |it| it["brokers"][0]["maintenance_until_ms"] == until).await;
    assert_eq!((&shown["paused"], &shown["pinned_partitions"]), (&json!(true), &json!(1)), "{shown}");
    assert_eq!(api.get("brokers").await.ok()["items"][0]["maintenance_until_ms"], until);

    api.delete("topics/t/pins?partition=").await.fails(400, "empty");
    assert_eq!(api.delete("topics/t/pins?partition=0").await.ok()["partitions"], json!([]));
    assert_eq!(api.delete("topics/t/pins?dry_run=true").await.ok()["partitions"], json!([1]));
    assert_eq!(api.get("topics/t").await.ok()["partitions"][1]["pinned"], true);
    for path in ["topics/t/pins", "brokers/1/maintenance", "autopilot/pause"] {
        api.delete(path).await.ok();
    }
    let shown = api.get("autopilot").await.ok();
    assert_eq!((&shown["paused"], &shown["pinned_partitions"]), (&json!(false), &json!(0)), "{shown}");
    assert_eq!(shown["brokers"][0]["maintenance_until_ms"], Value::Null);
}
