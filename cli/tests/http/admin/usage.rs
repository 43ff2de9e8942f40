//! The clients of a topic.

use serde_json::json;

use crate::support::Cluster;

#[tokio::test]
async fn writer_over_http_is_a_client_of_the_topic() {
    let cluster = Cluster::start(&[]);
    let api = cluster.api(1);
    api.post("topics", json!({"name": "orders", "partitions": 1})).await.ok();
    api.send("POST", "topics/orders/value", "apples").await.ok();
    let listed = api.get("topics/orders/clients?days=1").await.ok();
    let clients = listed["clients"].as_array().expect("a list");
    assert!(clients.iter().any(|it| it["activity"] == "writes" && it["bytes"] != 0), "{listed}");
    api.get("topics/orders/clients?days=0").await.fails(400, "from 1 to 90");
    api.get("topics/missing/clients").await.fails(404, "missing");
}
