//! Tests pausing, changes of single jobs, retries, and what the console shows of a queue.

use flowstone_test_support::until;
use serde_json::{Value, json};

use super::{Queue, column};
use crate::support::{Cluster, unique};

#[tokio::test]
async fn paused_queue_has_its_jobs_changed_and_retried_and_its_history_shows_that() {
    let cluster = Cluster::open();
    let (api, dead) = (cluster.api(1), unique("dead"));
    api.post("topics", json!({"name": dead, "partitions": 2})).await.ok();
    let queue = Queue::create(&api, 3, json!({"errors.deadletterqueue.topic.name": dead})).await;
    let post = async |route: &str, body: Value| api.post(&format!("{}/{route}", queue.path), body).await;
    assert_eq!(api.get(&format!("topics?match={}", queue.topic)).await.ok()["items"][0]["queues"], json!([queue.name]));

    assert_eq!(api.send("POST", &format!("{}/pause", queue.path), "").await.ok()["is_paused"], true);
    queue.fill(&["dropped", "rejected"]).await;
    let job = |action: &str, offset: u32| json!({"action": action, "partition": 0, "offset": offset});
    post("job", job("drop", 0)).await.ok();
    post("job", job("drop", 0)).await.fails(404, "INVALID_REQUEST");
    post("job", job("drop", 2)).await.fails(404, "OFFSET_OUT_OF_RANGE");
    post("job", job("accept", 1)).await.fails(400, "INVALID_REQUEST");
    post("job", job("reject", 1)).await.ok();
    queue.once(|it| it["dead_letters"] == 1 && it["figures"]["lag"] == 0).await;

    post("retry", json!({"filter": "("})).await.fails(400, "INVALID_REQUEST");
    assert_eq!(column(&post("retry?dry_run=true", json!({})).await.ok()["sample"], "value"), json!(["rejected"]));
    for retried in [1, 0] {
        assert_eq!(post("retry", json!({})).await.ok()["retried"], retried);
    }
    assert_eq!(queue.try_take("").await.ok()["jobs"], json!([]));
    api.send("POST", &format!("{}/resume", queue.path), "").await.ok();
    assert_eq!(queue.take(1, "").await[0]["value"], "rejected");

    // The lag is a sum over the leaders.
    let records = [1, 2].map(|partition| json!({"value": "v", "partition": partition}));
    api.post(&format!("topics/{}/records", queue.topic), json!({"records": records})).await.ok();
    let series = async |span: &str| {
        api.get(&format!("history?queue={}&span={span}", queue.name)).await.ok()["items"][0]["series"].clone()
    };
    until("a sample", async || series("latest").await["lag"] == json!([3.0])).await;
    let has_letter =
        |hour: Value| hour["dead_letters"].as_array().expect("points").iter().any(|it| it.as_f64() > Some(0.0));
    until("the dead letter in the hour", async || has_letter(series("hour").await)).await;
}

#[tokio::test]
async fn ticket_of_a_preview_retries_no_later_letter() {
    let cluster = Cluster::open();
    let (api, dead) = (cluster.api(1), unique("dead"));
    api.post("topics", json!({"name": dead, "partitions": 2})).await.ok();
    let queue = Queue::create(&api, 1, json!({"errors.deadletterqueue.topic.name": dead})).await;
    let post = async |route: &str, body: Value| api.post(&format!("{}/{route}", queue.path), body).await;
    let reject = async |offset: u32| {
        post("job", json!({"action": "reject", "partition": 0, "offset": offset})).await.ok();
        queue.once(|it| it["figures"]["lag"] == 1 - offset).await;
    };
    queue.fill(&["previewed", "later"]).await;
    reject(0).await;
    let ticket = post("retry?dry_run=true", json!({})).await.ok()["ticket"].clone();
    reject(1).await;

    post("retry", json!({"ticket": "other"})).await.fails(400, "INVALID_REQUEST");
    post("retry", json!({"ticket": ticket, "filter": "later"})).await.fails(400, "INVALID_REQUEST");
    let done = post("retry", json!({"ticket": ticket})).await.ok();
    assert_eq!((&done["retried"], column(&done["sample"], "value")), (&json!(1), json!(["previewed"])));
}
