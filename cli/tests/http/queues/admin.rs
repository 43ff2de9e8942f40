//! Creates, lists, changes, moves and deletes queues.

use serde_json::{Value, json};

use super::{Queue, column, open_jobs, with};
use crate::support::{Cluster, encoded, unique};

const ATTEMPTS: &str = "share.delivery.count.limit";

fn setting<'a>(queue: &'a Value, key: &str) -> &'a Value {
    queue["configs"].as_array().expect("settings").iter().find(|it| it["key"] == key).expect(key)
}

#[tokio::test]
async fn queue_with_any_name_is_created_changed_and_deleted_but_not_by_a_dry_run() {
    let cluster = Cluster::open();
    let (api, name, first, second) = (cluster.api(2), unique("../<b>?&#%"), unique("first"), unique("second"));
    let path = format!("queues/-?name={}", encoded(&name));
    for topic in [&first, &second] {
        api.post("topics", json!({"name": topic})).await.ok();
    }
    let new = json!({"name": name, "topics": [first], "configs": {ATTEMPTS: "3"}});
    assert_eq!(api.post("queues?dry_run=true", new.clone()).await.status, 200);
    api.get(&path).await.fails(404, "UNKNOWN_QUEUE");
    let created = api.post("queues", new.clone()).await;
    assert_eq!((created.status, &setting(&created.json(), ATTEMPTS)["value"]), (201, &json!("3")));
    api.post("queues", new).await.fails(409, "QUEUE_ALREADY_EXISTS");

    let change = json!({"unset": [ATTEMPTS], "add_topics": [second], "remove_topics": [first]});
    api.send_json("PATCH", &format!("{path}&dry_run=true"), change.clone()).await.ok();
    assert_eq!(column(&api.get(&path).await.ok()["queue"]["topics"], "name"), json!([first]));
    let changed = api.send_json("PATCH", &path, change).await.ok();
    assert_eq!(column(&changed["topics"], "name"), json!([second]));
    assert_eq!(
        (&setting(&changed, ATTEMPTS)["value"], &setting(&changed, ATTEMPTS)["default"]),
        (&json!("5"), &json!("5"))
    );
    api.send_json("PATCH", &path, json!({"set": {ATTEMPTS: "0"}})).await.fails(400, "INVALID_CONFIG");

    api.delete(&format!("{path}&dry_run=true")).await.ok();
    api.delete(&path).await.ok();
    api.delete(&format!("{path}&dry_run=true")).await.fails(404, "UNKNOWN_QUEUE");
    api.send("POST", &path.replace('?', "/take?"), "").await.fails(404, "UNKNOWN_QUEUE");
}

#[tokio::test]
async fn list_and_description_have_lag_age_and_open_records() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let queue = Queue::create(&api, 2, json!({})).await;
    let other = unique("late");
    queue.fill(&["a", "b", "c"]).await;
    let configs = json!({"share.auto.offset.reset": "latest"});
    api.post("queues", json!({"name": other, "topics": [queue.topic], "configs": configs})).await.ok();
    let job = queue.take(1, "").await.remove(0);
    let described = queue.once(|it| it["figures"]["oldest_timestamp"] == job["timestamp"]).await;
    let first = &open_jobs(&described)[0];
    assert_eq!(
        (&first["offset"], &first["state"], &first["deliveries"]),
        (&job["offset"], &json!("locked"), &json!(1))
    );
    assert_eq!(open_jobs(&api.get(&queue.path).await.ok()), &json!([]));
    api.get(&format!("{}?open=1001", queue.path)).await.fails(400, "`open`");

    let list = async |query: &str| api.get(&format!("queues?topic={}&{query}", queue.topic)).await.ok()["items"].take();
    let names = |items: &Value| column(&column(items, "queue"), "name");
    let by_lag = list("sort=-lag").await;
    assert_eq!((names(&by_lag), &by_lag[0]["figures"]["lag"]), (json!([queue.name, other]), &json!(3)));
    assert_eq!(names(&list("sort=-age").await), json!([queue.name, other]));
    let plain = list("figures=false").await;
    assert_eq!((names(&plain), column(&plain, "figures")), (json!([other, queue.name]), json!([null, null])));
}

#[tokio::test]
async fn seek_delivers_again_and_a_waiting_worker_needs_force() {
    let cluster = Cluster::open();
    let api = cluster.api(3);
    let queue = Queue::create(&api, 2, json!({})).await;
    let seek = async |query: &str, body| api.post(&format!("{}/seek?{query}", queue.path), body).await;
    queue.fill(&["a", "b"]).await;
    let jobs = queue.take(2, "").await;
    queue.settle(json!([with(&jobs[0], "accept"), with(&jobs[1], "accept")])).await.ok();
    queue.once(|it| it["figures"]["workers"] == 0).await;
    let plan = seek("dry_run=true", json!({"to": "start", "partitions": [0]})).await.ok();
    assert_eq!((column(&plan["items"], "partition"), column(&plan["items"], "to")), (json!([0]), json!([0])));
    assert_eq!(api.get(&queue.path).await.ok()["figures"]["lag"], 0);

    let at = |offset: &Value| json!({"topic": queue.topic, "partition": 0, "offset": offset});
    seek("", json!({"offsets": [at(&json!(1_000))]})).await.fails(409, "OFFSET_OUT_OF_RANGE");
    for (body, says) in [
        (json!({}), "either"),
        (json!({"to": "+1"}), "`to`"),
        (json!({"to": "end", "topics": [""]}), "empty"),
        (json!({"offsets": [at(&json!(0)), at(&json!(1))]}), "twice"),
    ] {
        seek("", body).await.fails(400, says);
    }

    let (again, ()) = tokio::join!(queue.take(1, "worker=ann"), async {
        queue.once(|it| column(&it["workers"], "name") == json!(["ann"])).await;
        let second = json!({"offsets": [at(&jobs[1]["offset"])]});
        seek("", second.clone()).await.fails(409, "`force=true`");
        for query in ["", "dry_run=true"] {
            api.delete(&format!("{}?{query}", queue.path)).await.fails(409, "`force=true`");
        }
        seek("force=true", second).await.ok();
    });
    assert_eq!((&again[0]["value"], &again[0]["deliveries"]), (&json!("b"), &json!(1)));
}
