//! Tests that reads fetch each batch about once, and that the batches which they keep change no result.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use flowstone_test_support::soon;
use http_body_util::BodyExt;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{BASE_MS, cursor, name, numbers, read, topic, write_numbers};
use crate::support::{Api, Cluster};

/// Returns the bytes of a topic that the brokers have read for clients.
async fn fetched(cluster: &Cluster, topic: &str) -> f64 {
    let (series, mut bytes) = (format!("flowstone_topic_out_bytes_total{{topic=\"{}\"}} ", name(topic)), 0.0);
    for broker in 1..=3 {
        let text = Api::at(cluster.broker(broker)["admin"].as_str().expect("an address")).get("/metrics").await.text();
        bytes += text.lines().find_map(|line| line.strip_prefix(&series)?.parse::<f64>().ok()).unwrap_or(0.0);
    }
    bytes
}

/// Follows the cursor from `page` to the end, and returns all pages.
async fn pages_from(api: &Api, topic: &str, query: &str, page: Value) -> Vec<Value> {
    let mut pages = vec![page];
    while let Some(last) = pages.last().filter(|last| last["reason"] != "end") {
        let next = read(api, topic, &format!("{query}&cursor={}", cursor(last))).await;
        pages.push(next);
    }
    pages
}

#[tokio::test]
async fn pages_and_exports_fetch_each_byte_at_most_twice() {
    const RECORDS: i64 = 1_800;
    let cluster = Cluster::open();
    let (api, topic) = (cluster.api(1), topic(&cluster.api(1), 3).await);
    // A batch is larger than a page, and than the first window of a merge.
    for numbers in [0..900, 900..RECORDS] {
        write_numbers(&api, &topic, numbers, 3).await;
    }
    let export = async |order: &str| api.get(&format!("{topic}/records?format=jsonl&order={order}")).await.text();
    export("any").await;
    let stored = fetched(&cluster, &topic).await;
    assert!(stored > 0.0);

    for order in ["oldest", "newest", "any"] {
        let (query, before) = (format!("order={order}&limit=100"), fetched(&cluster, &topic).await);
        let pages = pages_from(&api, &topic, &query, read(&api, &topic, &query).await).await;
        let mut taken: Vec<_> = pages.iter().flat_map(numbers).collect();
        match order {
            "newest" => taken.reverse(),
            "any" => taken.sort_unstable(),
            _ => {}
        }
        assert_eq!(taken, Vec::from_iter(0..RECORDS), "{order}");
        let paged = fetched(&cluster, &topic).await;
        assert!(paged - before <= 2.0 * stored, "{order}: {} bytes of {stored}", paged - before);

        assert_eq!(export(order).await.lines().count() as i64, RECORDS);
        assert_eq!(fetched(&cluster, &topic).await - paged, stored, "{order}");
    }
}

#[tokio::test]
async fn pages_of_many_partitions_fetch_each_byte_at_most_twice() {
    let cluster = Cluster::open();
    let (api, topic) = (cluster.api(1), topic(&cluster.api(1), 70).await);
    write_numbers(&api, &topic, 0..420, 70).await;
    api.get(&format!("{topic}/records?format=jsonl&order=any")).await.text();
    let stored = fetched(&cluster, &topic).await;

    let pages = pages_from(&api, &topic, "limit=10", read(&api, &topic, "limit=10").await).await;
    assert_eq!(Vec::from_iter(pages.iter().flat_map(numbers)), Vec::from_iter(0..420));
    let paged = fetched(&cluster, &topic).await - stored;
    assert!(stored > 0.0 && paged <= 2.0 * stored, "{paged} bytes of {stored}");
}

#[tokio::test]
async fn short_page_fetches_no_batch_far_behind_its_records() {
    let cluster = Cluster::open();
    let (api, topic) = (cluster.api(2), topic(&cluster.api(2), 1).await);
    for first in (0..100).step_by(20) {
        write_numbers(&api, &topic, first..first + 20, 1).await;
    }
    assert_eq!(numbers(&read(&api, &topic, "limit=1").await), [0]);
    let one = fetched(&cluster, &topic).await;
    read(&api, &topic, "limit=100").await;
    assert!(one > 0.0 && fetched(&cluster, &topic).await >= 5.0 * one, "{one}");
}

#[tokio::test]
async fn next_page_lacks_what_was_erased_and_has_what_was_written_since() {
    let cluster = Cluster::open();
    let (api, topic) = (cluster.api(1), topic(&cluster.api(1), 1).await);
    let record = |number: i64| json!({"key": format!("k{number}"), "value": number, "timestamp": BASE_MS + number});
    api.post(&format!("{topic}/records"), json!({"records": (0..6).map(record).collect::<Vec<_>>()})).await.ok();
    let (forwards, backwards) = ("limit=2", "limit=2&order=newest");
    let firsts = [read(&api, &topic, forwards).await, read(&api, &topic, backwards).await];
    api.post("erasures", json!({"topics": [name(&topic)], "keys": ["k3"]})).await.ok();
    api.post(&format!("{topic}/records"), json!({"records": [record(6)]})).await.ok();

    let expected = [&["0", "1", "2", "4", "5", "6"][..], &["5", "4", "2", "1", "0"]];
    for ((query, first), expected) in [forwards, backwards].into_iter().zip(firsts).zip(expected) {
        let pages = pages_from(&api, &topic, query, first).await;
        let records = pages.iter().flat_map(|page| page["records"].as_array().expect("records"));
        assert_eq!(Vec::from_iter(records.filter_map(|record| record["value"].as_str())), expected);
    }
}

/// Begins an export in which `ada` and `bob` wait in partition 1, erases `ada`, calls `meanwhile`, and reads on.
/// Returns the keys, and whether the export was complete.
async fn export_during_erasure(api: &Api, topic: &str, meanwhile: impl FnOnce()) -> (Vec<String>, bool) {
    let write = async |records: Value| api.post(&format!("{topic}/records"), json!({"records": records})).await.ok();
    // These come first, and are more than the connection holds.
    for _ in 0..20 {
        write(json!([{"partition": 0, "value": "x".repeat(900_000), "timestamp": BASE_MS}])).await;
    }
    let later = ["ada", "bob"].map(|key| json!({"partition": 1, "key": key, "value": key, "timestamp": BASE_MS + 1}));
    write(json!(later)).await;

    let mut body = api.begin("GET", &format!("{topic}/records?format=jsonl"), Bytes::new()).await.into_body();
    let mut frame = soon("the first record", body.frame()).await;
    api.post("erasures", json!({"topics": [name(topic)], "keys": ["ada"]})).await.ok();
    meanwhile();
    // The promise is about time: a read looks for erasures once a second.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut text = Vec::new();
    while let Some(Ok(data)) = frame {
        text.extend(data.into_data().expect("data"));
        frame = soon("the next records", body.frame()).await;
    }
    let records = serde_json::Deserializer::from_slice(&text).into_iter::<Value>().map_while(Result::ok);
    (records.filter_map(|record| record["key"].as_str().map(str::to_owned)).collect(), frame.is_none())
}

/// Starts three brokers that each have one partition of a topic. Returns the topic's path, and each partition's broker.
async fn spread_topic() -> (Cluster, &'static str, [usize; 3]) {
    let cluster = Cluster::start(&["-n", "3"]);
    let topic = json!({"name": "spread", "partitions": 3, "replication_factor": 1, "configs": {"retention.ms": "-1"}});
    cluster.api(1).post("topics", topic).await.ok();
    let described = cluster.api(1).get("topics/spread").await.ok();
    let broker = |partition: usize| described["partitions"][partition]["replicas"][0].as_u64();
    let brokers = [0, 1, 2].map(|partition| broker(partition).expect("a broker") as usize);
    assert_eq!(BTreeSet::from(brokers).len(), 3);
    (cluster, "topics/spread", brokers)
}

#[tokio::test]
async fn export_under_way_lacks_what_was_erased_before_its_turn() {
    let cluster = Cluster::open();
    let (api, topic) = (cluster.api(1), topic(&cluster.api(1), 2).await);
    assert_eq!(export_during_erasure(&api, &topic, || ()).await, (vec!["bob".to_owned()], true));
}

#[tokio::test]
async fn export_notices_an_erasure_while_a_partition_without_records_is_down() {
    let (cluster, topic, [first, _, empty]) = spread_topic().await;
    let exported = export_during_erasure(&cluster.api(first), topic, || cluster.signal(empty, Signal::KILL)).await;
    assert_eq!(exported, (vec!["bob".to_owned()], true));
}

#[tokio::test]
#[ignore = "long: waits for the 15 s after which fetching is given up"]
async fn export_sends_nothing_that_it_holds_of_a_silent_partition() {
    let (cluster, topic, [first, erasing, _]) = spread_topic().await;
    let exported = export_during_erasure(&cluster.api(first), topic, || cluster.signal(erasing, Signal::KILL)).await;
    assert_eq!(exported, (vec![], false));
}
