//! Tests requests as other programs send them: compressed, with their own parameters, repeated, or meant for
//! Confluent's REST proxy.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use futures::future::join_all;
use serde_json::{Value, json};

use super::keys::indexed;
use super::{name, read, topic, topic_with};
use crate::support::{Api, Cluster};

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).expect("in memory");
    encoder.finish().expect("in memory")
}

async fn values(api: &Api, topic: &str) -> Value {
    let page = read(api, topic, "").await;
    page["records"].as_array().expect("records").iter().map(|record| record["value"].clone()).collect()
}

#[tokio::test]
async fn gzip_is_inflated_up_to_the_limit_and_other_encodings_are_named() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let (topic, compressed) = (topic(&api, 1).await, api.header("content-encoding", "gzip"));
    let (value, large) = (format!("{topic}/value"), "x".repeat(200_000));
    compressed.send("POST", &value, gzip(large.as_bytes())).await.ok();
    compressed.send("POST", &format!("{topic}/records"), gzip(br#"{"records":[{"value":"a"}]}"#)).await.ok();
    compressed.send("POST", &value, gzip(&[0; 1 << 16]).repeat(257)).await.fails(413, "inflated body");
    compressed.send("POST", &value, "plain").await.fails(400, "not valid gzip");
    let refused = api.header("content-encoding", "zstd").send("POST", &value, "x").await;
    refused.fails(415, "`zstd`");
    assert_eq!(refused.header("accept-encoding"), Some("gzip"));
    assert_eq!(values(&api, &topic).await, json!([large, "a"]));
}

#[tokio::test]
async fn parameters_and_times_of_other_programs_are_understood() {
    let cluster = Cluster::open();
    let (api, topic) = (cluster.api(1), topic(&cluster.api(1), 1).await);
    let old = json!({"records": [{"value": "old", "timestamp": "2024-01-01T00:00:00.000+0000"}]});
    api.post(&format!("{topic}/records"), old).await.ok();
    let path = format!("{topic}/value?key=k&parameter=data.id&data.id=17&token=secret");
    assert_eq!(api.send("POST", &path, "new").await.ok()["ignored_parameters"], json!(["token"]));
    api.send("POST", &format!("{topic}/value?kye=k"), "no").await.fails(400, "did you mean `key`");
    api.send("POST", &format!("{topic}/value?dry_run=true"), "no").await.fails(400, "has no `dry_run`");

    assert_eq!(values(&api, &topic).await, json!(["old", "new"]));
    let since = async |time: &str| read(&api, &topic, &format!("from=@{time}")).await["records"][0].take();
    assert_eq!(since("2024-01-01T01:00:00+0100").await["value"], "old");
    assert_eq!(since("2024-01-01T01:00:01+01:00").await["headers"], json!([{"key": "data.id", "value": "17"}]));
    let stream = api.header("accept", "text/event-stream").get(&format!("{topic}/records?limit=1")).await;
    assert_eq!(stream.header("content-type"), Some("text/event-stream; charset=utf-8"));
}

#[tokio::test]
async fn repeated_webhook_is_stored_once_by_any_broker() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let brokers = [1, 2, 3];
    for topic in [indexed(&api, 3).await, topic(&api, 3).await] {
        let path = format!("{topic}/value?key=k&header=X-Signature");
        let send = async |broker: usize, id: &str, body: &str| {
            let api = cluster.api(broker).header("idempotency-key", id).header("x-signature", &body.len().to_string());
            api.send("POST", &path, body.to_owned()).await
        };
        let answers = join_all(brokers.map(|broker| send(broker, "a", r#"{"a":1,"b":2}"#))).await;
        send(2, "b", "second").await.ok();
        let later = send(brokers[2], "a", r#"{"b": 2, "a": 1}"#).await;
        let first = read(&api, &topic, "").await["records"][0].take();
        let wanted =
            json!({"partition": first["partition"], "offset": first["offset"], "timestamp": first["timestamp"]});
        for answer in answers.iter().chain([&later]) {
            assert_eq!((answer.ok(), answer.header("idempotency-scope")), (wanted.clone(), Some("cluster")));
        }
        send(brokers[0], "a", "other").await.fails(422, "offset 0");
        assert_eq!(values(&api, &topic).await, json!([r#"{"a":1,"b":2}"#, "second"]));

        let changed =
            api.header("idempotency-key", "a").send_json("PATCH", &topic, json!({"unset": ["segment.ms"]})).await;
        assert_eq!((changed.status, changed.header("idempotency-scope")), (200, Some("none")));
    }
}

#[tokio::test]
async fn request_for_several_partitions_gets_its_first_answer_from_other_brokers() {
    let cluster = Cluster::open();
    // The records of a partition do not fit one batch.
    let topic = topic_with(&cluster.api(1), 3, json!({"max.message.bytes": "2000"})).await;
    let record = |number: usize| json!({"key": (number > 5).then(|| number.to_string()), "value": "x".repeat(300)});
    let (path, body) = (format!("{topic}/records"), json!({"records": (0..40).map(record).collect::<Vec<_>>()}));
    let post =
        async |broker, body: &Value| cluster.api(broker).header("idempotency-key", "k").post(&path, body.clone()).await;
    let first = post(1, &body).await.ok();
    post(2, &json!({"records": [record(0)]})).await.fails(422, "other records");
    assert_eq!(post(2, &body).await.ok(), first);
    assert_eq!(values(&cluster.api(3), &topic).await.as_array().map(Vec::len), Some(40));
}

#[tokio::test]
async fn retry_at_another_broker_stores_nothing_after_the_topic_was_rearranged() {
    let cluster = Cluster::open();
    let (api, other) = (cluster.api(1), cluster.api(2));
    let records: Vec<_> = (0..20).map(|number| json!({"key": number.to_string(), "value": "v"})).collect();
    let body = json!({"records": records});
    for change in [json!({"partitions": 5}), json!({"set": {"flowstone.key.partitioner": "crc32"}})] {
        let topic = topic(&api, 2).await;
        let path = format!("{topic}/records");
        let post = async |api: &Api, id: &str| api.header("idempotency-key", id).post(&path, body.clone()).await;
        let before = post(&api, "old").await.ok();
        api.send_json("PATCH", &topic, change).await.ok();
        // A broker would remember an attempt that it has got before it has heard of the change.
        let partitions = |answer: &Value| Vec::from_iter((0..20).map(|at| answer["results"][at]["partition"].clone()));
        let fresh = std::cell::Cell::new(0_usize);
        flowstone_test_support::until("the new placement", async || {
            fresh.set(fresh.get() + 1);
            partitions(&post(&other, &fresh.get().to_string()).await.ok()) != partitions(&before)
        })
        .await;
        post(&other, "old").await.fails(409, "more partitions or another partitioner");
        let page = read(&other, &topic, "limit=1000").await;
        assert_eq!(page["records"].as_array().map(Vec::len), Some(20 * (1 + fresh.get())));
    }
}

#[tokio::test]
async fn retry_at_another_broker_gets_its_first_answer_after_the_index_was_turned_on() {
    let cluster = Cluster::open();
    let (api, other) = (cluster.api(1), cluster.api(2));
    let topic = topic_with(&api, 2, json!({"retention.ms": "-1"})).await;
    let path = format!("{topic}/value?key=k");
    let post = async |api: &Api| api.header("idempotency-key", "k").send("POST", &path, "paid").await.ok();
    let first = post(&api).await;
    api.send_json("PATCH", &topic, json!({"set": {"flowstone.key.index": "true"}})).await.ok();
    let key = format!("{topic}/keys/k");
    flowstone_test_support::until("the index", async || other.get(&key).await.status == 200).await;
    assert_eq!(post(&other).await, first);
    assert_eq!(values(&other, &topic).await, json!(["paid"]));
}

#[tokio::test]
async fn repetition_sends_only_the_records_that_failed() {
    let cluster = Cluster::open();
    let api = cluster.api(1).header("idempotency-key", "batch");
    let topic = topic_with(&api, 1, json!({"max.message.bytes": "2000"})).await;
    let (path, large) = (format!("{topic}/records"), "x".repeat(3_000));
    // A request that has stored nothing leaves its key free.
    api.post(&path, json!({"records": [{"value": large}]})).await.fails(413, "max.message.bytes");
    let body = json!({"records": [{"value": "a"}, {"value": large}, {"value": "b"}]});
    for _ in 0..2 {
        api.post(&path, body.clone()).await.fails(413, "max.message.bytes");
    }
    cluster.run(&["topic", "alter", name(&topic), "-c", "max.message.bytes=9000"]).ok();
    // This broker knows nothing of the earlier attempts.
    let api = cluster.api(2).header("idempotency-key", "batch");
    flowstone_test_support::until("the new limit", async || api.post(&path, body.clone()).await.status == 200).await;
    assert_eq!(values(&api, &topic).await, json!(["a", "b", large]));
}

#[tokio::test]
async fn body_for_the_rest_proxy_is_decoded_or_refused_on_every_route() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let topic = indexed(&api, 1).await;
    let [records, key, value] = ["records", "keys/k", "value?key=k"].map(|route| format!("{topic}/{route}"));
    let routes = [("POST", &records), ("POST", &key), ("POST", &value), ("PUT", &key)];
    let typed =
        |format: &str| api.header("content-type", &format!("application/vnd.kafka{format}+json; charset=UTF-8"));
    let body = r#"{"records":[{"key":"aw==","value":"cGFpZA=="}]}"#;
    assert_eq!(typed(".binary.v2").send("POST", &records, body).await.ok()["offsets"][0]["offset"], 0);
    typed(".binary.v1").send("POST", &key, body).await.ok();
    typed(".json.v2").send("POST", &key, r#"{"records":[{"value":"text"},{"value":{"a": 1}}]}"#).await.ok();

    let v3 = r#"{"key":{"type":"BINARY","data":"aw=="},"value":{"type":"BINARY","data":"cGFpZA=="}}"#;
    for (method, path) in routes {
        for format in [".avro.v2", ".jsonschema.v2", ".protobuf.v2"] {
            typed(format).send(method, path, body).await.fails(415, "schema registry");
        }
        for format in [".v2", ""] {
            typed(format).send(method, path, body).await.fails(415, "base64 or JSON");
        }
        for media_type in ["application/json", "application/x-ndjson"] {
            api.header("content-type", media_type).send(method, path, v3).await.fails(400, "version 3");
        }
    }
    for (method, path) in &routes[2..] {
        typed(".binary.v2").send(method, path, body).await.fails(415, "list of records");
    }
    api.header("content-type", "application/octet-stream").send("POST", &value, v3).await.ok();
    assert_eq!(values(&api, &topic).await, json!(["paid", "paid", "\"text\"", "{\"a\":1}", v3]));
}
