//! Takes and settles jobs.

use flowstone_client::schemas::{Format, RegisterSchema, Source};
use serde_json::{Value, json};

use super::{Queue, column, open_jobs, with};
use crate::support::{Cluster, unique};

#[tokio::test]
async fn each_outcome_has_its_effect_at_any_broker() {
    let cluster = Cluster::open();
    let (api, dead) = (cluster.api(1), unique("dead"));
    api.post("topics", json!({"name": dead, "partitions": 1})).await.ok();
    let queue = Queue::create(&api, 3, json!({"errors.deadletterqueue.topic.name": dead})).await;
    assert_eq!(queue.try_take("").await.ok(), json!({"jobs": [], "deliveries_max": 5, "missing": []}));
    queue.fill(&["accept", "release", "later", "reject", "renew", "give_back"]).await;
    let mut jobs = queue.try_take("").await.ok()["jobs"].as_array().expect("jobs").clone();
    assert_eq!((jobs.len(), &jobs[0]["deliveries"], &jobs[0]["lock_ms"]), (1, &json!(1), &json!(3_600_000)));
    jobs.extend(queue.take(5, "").await);

    let outcome = |job: &Value| match job["value"].as_str().expect("text") {
        "later" => json!({"receipt": job["receipt"], "outcome": "release", "delay": "2h"}),
        "reject" => json!({"receipt": job["receipt"], "outcome": "reject", "reason": "no such customer"}),
        outcome => with(job, outcome),
    };
    let body = json!({"jobs": jobs.iter().map(outcome).collect::<Vec<_>>()});
    let settled = cluster.api(2).post(&format!("{}/settle", queue.path), body).await.ok();
    let results = json!(["accepted", "released", "released", "rejected", "renewed", "given_back"]);
    assert_eq!(column(&settled["results"], "result"), results);
    assert_eq!(column(&settled["results"], "receipt"), column(&json!(jobs), "receipt"));

    let again = json!(queue.take(2, "").await);
    assert_eq!(
        (column(&again, "value"), column(&again, "deliveries")),
        (json!(["release", "give_back"]), json!([2, 1]))
    );
    let described = queue.once(|it| it["figures"]["open"]["dying"] == 0).await;
    assert_eq!(column(open_jobs(&described), "state"), json!(["locked", "waiting", "locked", "locked"]));
    assert!(open_jobs(&described)[1]["remaining_ms"].as_u64() > Some(7_000_000), "{described}");
    let letters = api.get(&format!("topics/{dead}/records")).await.ok();
    assert_eq!(column(&letters["records"], "value"), json!(["reject"]));
    assert!(letters.to_string().contains("no such customer"), "{letters}");
}

#[tokio::test]
async fn lost_lock_gives_409_and_the_other_receipts_are_settled() {
    let cluster = Cluster::open();
    let queue = Queue::create(&cluster.api(2), 1, json!({})).await;
    queue.fill(&["a", "b"]).await;
    let jobs = queue.take(2, "").await;
    queue.settle(json!([with(&jobs[1], "release")])).await.ok();
    let newer = queue.take(1, "").await.remove(0);

    let answer = queue.settle(json!([with(&jobs[0], "accept"), with(&jobs[1], "accept")])).await;
    assert_eq!(answer.fails(409, "LOCK_LOST")["is_finished"], false);
    let results = &answer.json()["results"];
    assert_eq!((&results[0]["result"], &results[1]["error"]["code"]), (&json!("accepted"), &json!("LOCK_LOST")));
    assert_eq!(queue.settle(json!([with(&jobs[0], "accept")])).await.fails(409, "LOCK_LOST")["is_finished"], true);

    let other = Queue::create(&queue.api, 1, json!({})).await;
    other.settle(json!([with(&newer, "accept")])).await.fails(409, "LOCK_LOST");
    queue.settle(json!([with(&newer, "accept")])).await.ok();
}

#[tokio::test]
async fn job_that_is_not_settled_comes_again_after_its_lock_time() {
    let cluster = Cluster::open();
    let queue = Queue::create(&cluster.api(3), 1, json!({"share.record.lock.duration.ms": "1s"})).await;
    queue.fill(&["slow"]).await;
    let (first, second) = (queue.take(1, "").await.remove(0), queue.take(1, "").await.remove(0));
    assert_eq!((&second["value"], &second["deliveries"]), (&json!("slow"), &json!(2)));
    queue.settle(json!([with(&first, "renew")])).await.fails(409, "LOCK_LOST");
}

#[tokio::test]
async fn request_with_a_mistake_takes_and_settles_nothing() {
    let cluster = Cluster::open();
    let queue = Queue::create(&cluster.api(1), 1, json!({})).await;
    queue.fill(&["a"]).await;
    for query in ["count=0", "count=1001", "wait=61s", "wait=soon", "worker=", "decode=xml", "limit=1"] {
        queue.try_take(query).await.fails(400, &format!("`{}`", query.split('=').next().expect("a name")));
    }
    queue.api.post(&format!("{}/take", queue.path), json!({"count": 2})).await.fails(400, "no body");
    let foreign = queue.api.header("origin", "https://other.example");
    foreign.send("POST", &format!("{}/take", queue.path), "").await.fails(403, "`Origin`");
    queue.api.get(&format!("{}/take", queue.path)).await.fails(405, "POST");

    let job = queue.take(1, "").await.remove(0);
    let receipt = job["receipt"].as_str().expect("text");
    for (wrong, says) in [
        (json!({"receipt": receipt[1..], "outcome": "accept"}), "jobs[1]"),
        (json!({"receipt": receipt, "outcome": "done"}), "`accept`"),
        (json!({"receipt": receipt}), "`outcome`"),
        (json!({"receipt": receipt, "outcome": "accept", "delay": "1s"}), "only `release`"),
        (json!({"receipt": receipt, "outcome": "release", "reason": "why"}), "only `reject`"),
        (json!({"receipt": receipt, "outcome": "release", "delay": "8d"}), "7 days"),
    ] {
        queue.settle(json!([with(&job, "accept"), wrong])).await.fails(400, says);
    }
    for count in [0, 1_001] {
        queue.settle(json!(vec![with(&job, "accept"); count])).await.fails(400, "1 to 1000");
    }
    assert_eq!(job["deliveries"], 1);
    queue.settle(json!([with(&job, "accept")])).await.ok();
}

#[tokio::test]
async fn records_that_cannot_be_decoded_come_with_the_others() {
    let cluster = Cluster::open();
    let queue = Queue::create(&cluster.api(2), 1, json!({})).await;
    let schema = RegisterSchema::new(format!("{}-value", queue.topic), Source::new(Format::Avro, r#""long""#));
    cluster.client().await.schemas().register(schema).await.expect("a subject");
    let (binary, unknown_schema) = (json!({"base64": "/w=="}), json!({"base64": "AH////8C"}));
    let values =
        [json!("{"), binary, unknown_schema, Value::Null, json!({"json": [1]}), json!({"json": 7, "schema": 1})];
    let records: Vec<_> = values.iter().map(|value| json!({"value": value})).collect();
    queue.api.post(&format!("topics/{}/records", queue.topic), json!({"records": records})).await.ok();
    let jobs = queue.take(6, "decode=json").await;
    assert_eq!(column(&json!(jobs[..5]), "value"), json!(values[..5]));
    assert_eq!(jobs[2]["value_decoded"]["reason"], "unknown_schema");
    assert_eq!(jobs[5]["value_decoded"]["json"], 7);
}

#[tokio::test]
async fn delayed_records_wait_and_a_repeated_request_is_recognized() {
    let cluster = Cluster::open();
    let queue = Queue::create(&cluster.api(3), 1, json!({})).await;
    let (api, topic) = (&queue.api, format!("topics/{}", queue.topic));
    let body = json!({"records": [{"value": "later", "headers": {"flowstone-deliver-at": "0"}}]});
    api.post(&format!("{topic}/records?delay=8d"), body.clone()).await.fails(400, "7 days");
    for _ in 0..2 {
        api.header("idempotency-key", "once").post(&format!("{topic}/records?delay=1h"), body.clone()).await.ok();
    }
    let stored = api.get(&format!("{topic}/records")).await.ok();
    let due = stored["records"][0]["headers"][0]["value"].as_str().expect("the header");
    let webhook = api.header("flowstone-deliver-at", due);
    webhook.send("POST", &format!("{topic}/value?header=flowstone-deliver-at"), "later too").await.ok();
    queue.fill(&["now"]).await;
    assert_eq!(queue.take(1, "").await[0]["value"], "now");
    assert_eq!(column(open_jobs(&queue.once(|_| true).await), "state"), json!(["waiting", "waiting", "locked"]));
}
