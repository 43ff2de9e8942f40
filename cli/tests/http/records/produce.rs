//! Tests writing: the forms of a body, refusals, and records that fail alone.

use serde_json::json;

use super::{read, topic, topic_with};
use crate::support::Cluster;

#[tokio::test]
async fn body_is_stored_as_a_value_with_key_and_chosen_headers() {
    let cluster = Cluster::open();
    let (api, topic) = (cluster.api(1), topic(&cluster.api(1), 2).await);
    let path = format!("{topic}/value?key=a%26b&partition=1&header=X-Event,X-Missing");
    let stored = api.header("x-event", "push").header("x-other", "no").send("POST", &path, &b"\xff\0"[..]).await.ok();
    assert_eq!(stored["partition"], 1);

    let record = read(&cluster.api(2), &topic, "").await["records"][0].take();
    assert_eq!((&record["offset"], &record["timestamp"]), (&stored["offset"], &stored["timestamp"]));
    assert_eq!((&record["key"], &record["value"]), (&json!("a&b"), &json!({"base64": "/wA="})));
    assert_eq!(record["headers"], json!([{"key": "X-Event", "value": "push"}]));
    api.send("POST", &format!("{topic}/value?header=Cookie"), "x").await.fails(400, "credentials");
}

#[tokio::test]
async fn numbers_keep_their_digits_and_an_export_can_be_written_again() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let (topic, copy) = (topic(&api, 1).await, topic(&api, 1).await);
    let json = r#"{"id":18446744073709551617,"total":249.90,"2":1,"1":1E2}"#;
    let body = format!(
        r#"{{"records":[{{"key":"a","value":{{"json":{json}}},"headers":{{"h":"1"}}}},{{"value":{{"base64":"/w=="}}}},
        {{"key":"","value":null}}]}}"#
    );
    let results = api.send("POST", &format!("{topic}/records"), body).await.ok()["results"].take();
    assert_eq!(results.as_array().map(Vec::len), Some(3));
    let page = api.get(&format!("{topic}/records?decode=json")).await.text();
    assert!(page.contains(&format!(r#""value":{{"json":{json}}}"#)), "{page}");

    let lines = api.get(&format!("{topic}/records?format=jsonl")).await.body;
    assert_eq!(lines, cluster.run(&["consume", super::name(&topic), "-e", "-o", "json"]).ok());
    api.header("content-type", "application/x-ndjson").send("POST", &format!("{copy}/records"), lines).await.ok();
    let [original, copied] = [read(&api, &topic, "").await, read(&api, &copy, "").await].map(|page| {
        let content = |at: usize| ["key", "value", "headers", "timestamp"].map(|it| page["records"][at][it].clone());
        [0, 1, 2].map(content)
    });
    assert_eq!(original, copied);
}

#[tokio::test]
async fn bad_request_says_where_and_writes_nothing() {
    let cluster = Cluster::open();
    let (api, topic) = (cluster.api(1), topic(&cluster.api(1), 1).await);
    let path = format!("{topic}/records");
    let too_many = format!(r#"{{"records":[{}{{"value":1}}]}}"#, r#"{"value":1},"#.repeat(10_000));
    for (body, status, says) in [
        (r#"{"records":[{"value":1},{"value":}]}"#, 400, "line 1 column 34"),
        (r#"{"records":[{"value":1},{"valu":2}]}"#, 400, "records[1]: unknown field `valu`"),
        (r#"{"records":[{"value":1},{"value":2,"timestamp":1700000000}]}"#, 400, "a time in seconds"),
        (r#"{"records":[{"value":1},{"value":2,"partition":1}]}"#, 404, "there is no partition 1"),
        (r#"{"records":[]}"#, 400, "no records"),
        (r#"[{"value":1}]"#, 400, "not a JSON object"),
        (&too_many, 413, "more than 10000 records"),
    ] {
        api.send("POST", &path, body.to_owned()).await.fails(status, says);
    }
    let lines = api.header("content-type", "application/x-ndjson");
    lines.send("POST", &path, "{\"value\":1}\n{\"value\"\n").await.fails(400, "line 2");
    api.send("POST", "topics/no-such-topic/value", "x").await.fails(404, "UNKNOWN_TOPIC");
    assert_eq!(read(&api, &topic, "").await["records"], json!([]));
}

#[tokio::test]
async fn records_that_fail_give_the_first_status_and_a_result_each() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let topic = topic_with(&api, 1, json!({"max.message.bytes": "2000", "cleanup.policy": "compact"})).await;
    let records = json!([
        {"key": "a", "value": "1"}, {"key": "b", "value": "x".repeat(3_000)}, {"value": "2"}, {"key": "d", "value": "3"},
    ]);
    let answer = api.post(&format!("{topic}/records"), json!({"records": records})).await;
    answer.fails(413, "max.message.bytes");
    let results = answer.json()["results"].take();
    assert_eq!([1, 2].map(|at| &results[at]["error"]["code"]), ["BATCH_TOO_LARGE", "INVALID_RECORD"]);

    let page = read(&api, &topic, "").await;
    assert_eq!(super::numbers(&page), [1, 3]);
    assert_eq!([0, 1].map(|at| &page["records"][at]["offset"]), [0, 3].map(|at| &results[at]["offset"]));
}
