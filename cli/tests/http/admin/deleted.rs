//! Deleted topics and queues that can still come back.

use serde_json::{Value, json};

use super::{column, once};
use crate::support::{Api, Cluster, encoded};

const HOUR_MS: i64 = 3_600_000;

/// Starts one broker that keeps deleted topics and queues for an hour.
async fn keeping_cluster() -> Cluster {
    let cluster = Cluster::start(&[]);
    cluster.api(1).send_json("PATCH", "cluster/config", json!({"set": {"undelete.window": "1h"}})).await.ok();
    cluster
}

/// Creates the topic `orders` with one record.
async fn create_orders(api: &Api, value: &'static str) {
    api.post("topics", json!({"name": "orders", "partitions": 1})).await.ok();
    api.send("POST", "topics/orders/value", value).await.ok();
}

async fn values(api: &Api, topic: &str) -> Value {
    column(&once(api, &format!("topics/{topic}/records"), |page| page["reason"] == "end").await["records"], "value")
}

fn time_ms(object: &Value, field: &str) -> i64 {
    object[field].as_i64().unwrap_or_else(|| panic!("{field} is no time in {object}"))
}

#[tokio::test]
async fn write_right_after_a_topic_is_created_again_reaches_the_new_one() {
    let cluster = Cluster::start(&[]);
    let api = cluster.api(1);
    for _ in 0..20 {
        create_orders(&api, "x").await;
        api.delete("topics/orders?now=true").await.ok();
    }
}

#[tokio::test]
async fn deleted_topics_of_one_name_are_listed_and_chosen_by_id() {
    let cluster = keeping_cluster().await;
    let api = cluster.api(1);
    create_orders(&api, "first").await;
    let plan = api.delete("topics/orders?dry_run=true").await.ok();
    assert_eq!(plan["can_be_undone"], true);
    assert_eq!(api.delete("topics/orders?dry_run=true&now=true").await.ok()["can_be_undone"], false);
    assert_eq!(api.get("deleted/topics").await.ok()["total"], 0);

    let first = api.delete("topics/orders").await.ok();
    assert_eq!(first["topic_id"], plan["topic_id"]);
    assert!(time_ms(&first, "kept_until_ms").abs_diff(time_ms(&plan, "kept_until_ms")) < 600_000, "{first} {plan}");
    api.get("topics/orders").await.fails(404, "UNKNOWN_TOPIC");
    create_orders(&api, "second").await;
    let second = api.delete("topics/orders").await.ok();
    create_orders(&api, "third").await;
    let third = api.delete("topics/orders?now=true").await.ok();
    assert_eq!((&third["can_be_undone"], &third["kept_until_ms"]), (&json!(false), &Value::Null));

    let page = once(&api, "deleted/topics?limit=1", |page| page["items"][0]["state"] == "whole").await;
    let newest = &page["items"][0];
    assert_eq!((&page["total"], &page["window_ms"]), (&json!(2), &json!(HOUR_MS)));
    assert_eq!((&newest["topic_id"], &newest["kept_until_ms"]), (&second["topic_id"], &second["kept_until_ms"]));
    assert_eq!(time_ms(newest, "kept_until_ms") - time_ms(newest, "deleted_at_ms"), HOUR_MS);
    let rest = api.get(&format!("deleted/topics?cursor={}", page["cursor"].as_str().expect("a cursor"))).await.ok();
    assert_eq!(column(&rest["items"], "topic_id"), json!([first["topic_id"]]));
    assert_eq!(api.get("deleted/topics?topic=order").await.ok()["total"], 0);
    assert_eq!(api.get("deleted/topics?match=order").await.ok()["total"], 2);

    create_orders(&api, "living").await;
    let undelete = "deleted/topics/orders/undelete";
    api.post(undelete, json!({})).await.fails(409, "TOPIC_ALREADY_EXISTS");
    for _repetition in 0..2 {
        let back = api.post(undelete, json!({"id": first["topic_id"], "as": "orders-old"})).await.ok();
        assert_eq!((&back["name"], &back["topic_id"]), (&json!("orders-old"), &first["topic_id"]));
    }
    assert_eq!(values(&api, "orders-old").await, json!(["first"]));

    assert_eq!(api.delete("deleted/topics/orders").await.ok()["ids"], json!([second["topic_id"]]));
    api.post(undelete, json!({"as": "too-late"})).await.fails(404, "UNKNOWN_TOPIC");
    assert_eq!(values(&api, "orders").await, json!(["living"]));

    api.delete("topics/orders").await.ok();
    api.send("POST", undelete, "").await.ok();
    api.send("POST", "topics/orders/value", "again").await.ok();
    assert_eq!(values(&api, "orders").await, json!(["living", "again"]));
}

#[tokio::test]
async fn deleted_queue_with_any_name_comes_back_with_its_progress() {
    const NAME: &str = "../<b>?&#%";
    let cluster = keeping_cluster().await;
    let api = cluster.api(1);
    let named = |path: &str| format!("{path}?name={}", encoded(NAME));
    let create = async || api.post("queues", json!({"name": NAME, "topics": ["orders"]})).await.ok();
    let delete = async |query: &str| api.delete(&format!("{}&force=true&{query}", named("queues/-"))).await.ok();
    create_orders(&api, "done").await;
    let created = create().await;
    let taken = api.send("POST", &format!("{}&wait=20s", named("queues/-/take")), "").await.ok();
    let accepted = json!({"jobs": [{"receipt": taken["jobs"][0]["receipt"], "outcome": "accept"}]});
    api.post(&named("queues/-/settle"), accepted).await.ok();
    api.send("POST", "topics/orders/value", "waiting").await.ok();

    assert_eq!(delete("dry_run=true").await["can_be_undone"], true);
    let deleted = delete("").await;
    let listed = api.get(&format!("deleted/queues?queue={}", encoded(NAME))).await.ok();
    assert_eq!(column(&listed["items"], "queue_id"), json!([created["queue_id"]]));
    assert_eq!(listed["items"][0]["kept_until_ms"], deleted["kept_until_ms"]);
    assert_eq!(listed["items"][0]["topics"], json!(["orders"]));
    assert_eq!(api.get("deleted/queues?queue=other").await.ok()["total"], 0);

    create().await;
    let undelete = named("deleted/queues/-/undelete");
    api.post(&undelete, json!({})).await.fails(409, "QUEUE_ALREADY_EXISTS");
    assert_eq!(delete("now=true").await["can_be_undone"], false);
    assert_eq!(api.post(&undelete, json!({"as": "mail"})).await.ok()["name"], "mail");
    let taken = api.send("POST", "queues/mail/take?wait=20s", "").await.ok();
    assert_eq!(column(&taken["jobs"], "value"), json!(["waiting"]));

    api.delete("queues/mail?force=true").await.ok();
    assert_eq!(api.delete("deleted/queues/mail").await.ok()["ids"], json!([created["queue_id"]]));
    assert_eq!(api.get("deleted/queues").await.ok()["total"], 0);
}
