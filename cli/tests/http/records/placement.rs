//! Tests what the routes and the commands say about a topic that librdkafka's partitioner has filled.

use flowstone_client::placement::KeyPartitioner;
use flowstone_test_support::until;
use serde_json::{Value, json};

use super::{name, read, topic};
use crate::support::Cluster;

fn partition_of(key: &str) -> i32 {
    KeyPartitioner::Crc32.partition(key.as_bytes(), 4)
}

#[track_caller]
fn assert_says(text: &Value, part: &str) {
    assert!(text.as_str().is_some_and(|text| text.contains(part)), "`{part}` is missing: {text}");
}

#[tokio::test]
async fn other_partitioner_is_recognized_and_no_key_moves_silently() {
    // `doctor` reads from every topic with keys, and other tests count what is read from theirs.
    let cluster = Cluster::start(&["-n", "3"]);
    let api = cluster.api(1);
    let (original, copy) = (topic(&api, 4).await, topic(&api, 4).await);
    let placement = async |topic: &str| api.get(&format!("{topic}/placement")).await.ok();
    assert_eq!(placement(&original).await["verdict"], "unknown");
    let record = |key: String| json!({"partition": partition_of(&key), "key": key, "value": "opened"});
    let records: Vec<_> = (0..20).map(|number| record(format!("acct-{number}"))).collect();
    api.post(&format!("{original}/records"), json!({"records": records})).await.ok();

    let command = format!("flowstone topic alter {} -c flowstone.key.partitioner=crc32", name(&original));
    let found = placement(&original).await;
    assert_eq!(
        (&found["verdict"], &found["sampled"], &found["command"]),
        (&json!("other"), &json!(20), &json!(command))
    );
    assert!(cluster.run(&["topic", "describe", name(&original)]).stderr.contains(&command));
    assert!(String::from_utf8_lossy(&cluster.run(&["doctor"]).stdout).contains(&command));
    let grown = cluster.run(&["topic", "alter", name(&original), "-p", "5", "--dry-run"]).stderr;
    assert!(grown.contains("of 20 sampled keys go to another partition"), "{grown}");

    let exported = json!({"records": read(&api, &original, "").await["records"]});
    let kept = api.post(&format!("{copy}/records?keep_partitions=true"), exported.clone()).await.ok();
    assert_eq!((&kept["warning"], &placement(&copy).await["follows"]), (&Value::Null, &json!(["crc32"])));
    assert_says(&api.post(&format!("{copy}/records"), exported).await.ok()["warning"], "keep_partitions");
    assert_eq!(placement(&copy).await["verdict"], "mixed");

    let indexed = api.send_json("PATCH", &original, json!({"set": {"flowstone.key.index": "true"}})).await.ok();
    assert_says(&indexed["warning"], &command);
    let key = format!("{original}/keys/acct-0");
    let history = api.get(&format!("{key}/history")).await.ok();
    assert_eq!(history["complete"], false);
    assert!(history["doubt"].is_string(), "{history}");
    api.get(&key).await.fails(400, "has records in partition");
    api.header("if-none-match", "*").send("PUT", &key, "opened").await.fails(400, "has records in partition");
    cluster.run(&["key", "get", name(&original), "acct-0"]).fails(2, &["has records in partition"]);
    let refused = json!({"records": [record("acct-0".to_owned())]});
    api.post(&format!("{original}/records"), refused).await.fails(400, "flowstone.key.partitioner");
    until("the line in the log", async || cluster.log().contains("the partitioner murmur2")).await;

    let set = api.send_json("PATCH", &original, json!({"set": {"flowstone.key.partitioner": "crc32"}})).await.ok();
    assert_eq!(set["warning"], Value::Null);
    let wanted = json!({"partitioner": "crc32", "partition": partition_of("acct-0")});
    until("the setting", async || api.get(&format!("{original}/placement?key=acct-0")).await.ok() == wanted).await;
    until("the record", async || api.get(&key).await.json()["value"] == "opened").await;
    let stored = api.send("POST", &format!("{original}/value?key=acct-0"), "paid").await.ok();
    assert_eq!(stored["partition"], wanted["partition"]);
}

#[tokio::test]
async fn every_route_that_deletes_a_key_reaches_its_values_in_other_partitions() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let topic = super::topic_with(&api, 4, json!({"cleanup.policy": "compact"})).await;
    let (path, keys) = (format!("{topic}/records"), ["plain", "once", "indexed"]);
    let values = keys.iter().flat_map(|key| (0..4).map(move |at| json!({"key": key, "value": "v", "partition": at})));
    api.post(&path, json!({"records": values.collect::<Vec<_>>()})).await.ok();

    let tombstone = |key: &str| json!({"records": [{"key": key, "value": null}]});
    api.post(&path, tombstone("plain")).await.ok();
    for broker in [1, 2] {
        cluster.api(broker).header("idempotency-key", "k").post(&path, tombstone("once")).await.ok();
    }
    cluster.run(&["topic", "alter", super::name(&topic), "-c", "flowstone.key.index=true"]).ok();
    let key = format!("{topic}/keys/indexed");
    flowstone_test_support::until("the index", async || api.get(&key).await.status == 200).await;
    api.delete(&key).await.ok();

    let page = super::read(&api, &topic, "").await;
    let records = page["records"].as_array().expect("records");
    for key in keys {
        let tombstones = records.iter().filter(|it| it["key"] == key && it["value"].is_null());
        let mut partitions: Vec<_> = tombstones.map(|it| it["partition"].as_i64()).collect();
        partitions.sort();
        assert_eq!(partitions, [0, 1, 2, 3].map(Some), "{key}");
    }
}
