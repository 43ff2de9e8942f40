//! Queries in SQL.

use serde_json::{Value, json};

use crate::support::{Api, Cluster, unique};

async fn topic_with(api: &Api, values: &[&str]) -> String {
    let topic = unique("asked");
    api.post("topics", json!({"name": topic, "partitions": 1})).await.ok();
    let records = Vec::from_iter(values.iter().map(|value| json!({"value": value})));
    api.post(&format!("topics/{topic}/records"), json!({"records": records})).await.ok();
    topic
}

#[tokio::test]
async fn query_gives_columns_and_rows_and_says_when_they_are_cut() {
    let cluster = Cluster::open();
    let (api, _turn) = (cluster.api(1), cluster.turn_to_search().await);
    let topic = topic_with(&api, &[r#"{"tag":"a"}"#, r#"{"tag":"a"}"#, "{}"]).await;
    let sql = format!("SELECT tag, count(*) AS n FROM \"{topic}\" GROUP BY tag ORDER BY n");
    let columns = json!([{"name": "tag", "type": "TEXT"}, {"name": "n", "type": "BIGINT"}]);
    let answer = |rows: Value, is_cut| json!({"columns": columns, "rows": rows, "is_cut": is_cut});
    for (request, expected) in [
        (json!({"sql": sql, "limit": 2}), answer(json!([[null, 1], ["a", 2]]), false)),
        (json!({"sql": sql, "limit": 1, "as_text": true}), answer(json!([[null, "1"]]), true)),
    ] {
        assert_eq!(api.post("sql", request).await.ok(), expected);
    }
}

#[tokio::test]
async fn mistakes_have_their_status_and_leave_the_broker_running() {
    let cluster = Cluster::open();
    let (api, _turn) = (cluster.api(1), cluster.turn_to_search().await);
    let topic = topic_with(&api, &[r#"{"id":"one"}"#]).await;
    let ask = async |sql: String| api.post("sql", json!({"sql": sql})).await;

    let error = ask(format!("SELECT id,\n nope FROM \"{topic}\"")).await.fails(400, "nope");
    assert_eq!([&error["place"]["line"], &error["place"]["column"]], [2, 2]);
    ask(format!("SELECT 1{} FROM \"{topic}\"", "+1".repeat(30_000))).await.fails(400, "INVALID_REQUEST");
    ask(format!("SELECT {}1{} FROM \"{topic}\"", "(".repeat(20_000), ")".repeat(20_000)))
        .await
        .fails(400, "INVALID_REQUEST");
    ask(format!("SELECT * FROM \"{}\"", unique("missing"))).await.fails(404, "missing");
    ask(format!("CREATE TABLE \"{topic}\" (id BIGINT); SELECT id FROM \"{topic}\"")).await.fails(422, "offset 0");
    api.post("sql", json!({"sql": "SELECT 1", "limit": 10_001})).await.fails(400, "from 1 to 10000");
}

#[tokio::test]
async fn answer_and_what_a_record_makes_have_8_mib_at_most() {
    let cluster = Cluster::open();
    let (api, _turn) = (cluster.api(1), cluster.turn_to_search().await);
    let record = json!({"x": "a".repeat(1000), "control": "\u{1}".repeat(1500)}).to_string();
    let topic = topic_with(&api, &[&record, &record]).await;
    let ask = async |columns: &str| api.post("sql", json!({"sql": format!("SELECT {columns} FROM \"{topic}\"")})).await;
    let megabytes = |count: usize| vec!["replace(x, 'a', x)"; count].join(", ");

    let cut = ask(&megabytes(5)).await.ok();
    assert_eq!((cut["rows"].as_array().map(Vec::len), &cut["is_cut"]), (Some(1), &json!(true)));
    ask(&megabytes(9)).await.fails(422, "makes more than 8 MiB");
    ask("replace(x, 'a', control)").await.fails(422, "the first row has more than 8 MiB");
}
