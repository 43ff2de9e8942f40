//! Shifting and copying offsets, sending records again, and the preview of a shorter retention.

use flowstone_client::{Client, Record, TransactionalProducer};
use serde_json::{Value, json};

use super::{column, filled_topic, once};
use crate::support::{Api, Cluster, unique};

async fn topic(api: &Api, partitions: u32, configs: Value) -> String {
    let name = unique("repaired");
    api.post("topics", json!({"name": name, "partitions": partitions, "configs": configs})).await.ok();
    name
}

async fn write(api: &Api, topic: &str, records: Value) {
    api.post(&format!("topics/{topic}/records"), json!({"records": records})).await.ok();
}

/// Returns the partition, key, value and headers of a topic's committed records, by partition and offset.
async fn contents(api: &Api, topic: &str) -> Vec<Value> {
    let page = api.get(&format!("topics/{topic}/records?limit=10000")).await.ok();
    let mut records = page["records"].as_array().expect("records").clone();
    records.sort_by_key(|it| (it["partition"].as_i64(), it["offset"].as_i64()));
    records.iter().map(|it| json!([it["partition"], it["key"], it["value"], it["headers"]])).collect()
}

/// Writes `a . x . b . c` to partition 0, where `.` is a marker and `x` is aborted. Then writes `d`, and leaves its
/// transaction open.
async fn write_transactions(client: &Client, topic: &str) -> TransactionalProducer {
    let mut producer = client.producer().transactional_id(topic).build().await.expect("an id");
    for value in ["a", "x", "b", "d"] {
        if value == "d" {
            let plain = client.producer().build().await.expect("a producer");
            // A commit is answered before its marker is written.
            let has_marker = async || {
                client.admin().describe_topic(topic).await.is_ok_and(|it| it.partitions[0].high_watermark == 6)
            };
            flowstone_test_support::until("the third marker", has_marker).await;
            plain.send(Record::to(topic).partition(0).value("c")).await.expect("taken").await.expect("stored");
        }
        let transaction = producer.begin().await.expect("it begins");
        drop(transaction.send(Record::to(topic).partition(0).value(value)).await.expect("taken"));
        transaction.flush().await.expect("written");
        match value {
            "x" => transaction.abort().await.expect("aborted"),
            "d" => drop(transaction),
            _ => transaction.commit().await.expect("committed"),
        }
    }
    producer
}

#[tokio::test]
async fn shift_and_resend_count_only_what_a_committed_reader_gets() {
    let cluster = Cluster::open();
    let _turn = cluster.turn_to_search().await;
    let (api, group) = (cluster.api(1), unique("shifted"));
    let topic = topic(&api, 2, json!({})).await;
    let _open = write_transactions(&cluster.client().await, &topic).await;
    let (reset, dry) = (format!("groups/{group}/reset"), format!("groups/{group}/reset?dry_run=true"));
    api.post(&reset, json!({"to": "+1", "topics": [topic]})).await.fails(404, "UNKNOWN_GROUP");
    for (from, by, to, records, stopped_at, skipped) in [
        (1, 1, 5, 1, None, json!(["b"])),
        (0, 3, 7, 3, None, json!(["a", "b", "c"])),
        (5, 2, 7, 1, Some("open_transaction"), json!(["c"])),
        (3, 0, 3, 0, None, json!([])),
        (4, -1, 0, -1, None, json!([])),
        (8, -2, 4, -2, None, json!([])),
        (6, -3, 0, -2, Some("start"), json!([])),
    ] {
        api.post(&reset, json!({"offsets": [{"topic": topic, "partition": 0, "offset": from}]})).await.ok();
        let plan = api.post(&dry, json!({"shift_by": by})).await.ok();
        let item = &plan["items"][0];
        assert_eq!(
            json!([item["to"], item["records"], item["stopped_at"]]),
            json!([to, records, stopped_at]),
            "{plan}"
        );
        assert_eq!(column(&plan["skipped"], "value"), skipped);
        assert_eq!(plan["untouched"], json!([{"topic": topic, "partition": 1}]));
        assert_eq!(plan["notes"].as_array().map(Vec::len), Some(1 + usize::from(stopped_at.is_some())));
    }
    assert_eq!(column(&api.post(&reset, json!({"to": "+1"})).await.ok()["items"], "to"), json!([7]));
    api.post(&dry, json!({"shift_by": 1_000_001})).await.fails(400, "1000000 records at most");
    api.post(&dry, json!({"shift_by": 1, "to": "+1"})).await.fails(400, "either");
    api.post(&dry, json!({"to": "+1", "partitions": [1]})).await.fails(404, "no committed offset");
    for (range, values) in [("from=%2B1", json!(["b", "c"])), ("until=%2B1", json!(["a"]))] {
        let read = api.get(&format!("topics/{topic}/records?partition=0&{range}")).await.ok();
        assert_eq!(column(&read["records"], "value"), values, "{range}");
    }
    for (to, note) in [("end", "skips records of an open transaction"), ("@20261231", "in 1970")] {
        let plan = api.post(&dry, json!({"to": to})).await.ok();
        assert!(plan["notes"].to_string().contains(note), "{plan}");
    }
    assert_eq!(api.post(&dry, json!({"to": "7", "partitions": [0]})).await.ok()["notes"], json!([]));

    let plan = api.post(&format!("topics/{topic}/resend/preview"), json!({"to": topic})).await.ok();
    assert_eq!(column(&plan["sample"], "value"), json!(["a", "b", "c"]));
    assert!(plan["warnings"][0].as_str().is_some_and(|it| it.contains("open transaction")), "{plan}");
}

#[tokio::test]
async fn offsets_are_copied_from_a_group_that_exists() {
    let cluster = Cluster::open();
    let _turn = cluster.turn_to_search().await;
    let (api, old, new) = (cluster.api(2), unique("old"), unique("new"));
    let topic = filled_topic(&api, 3, 4).await;
    let at = |partition, offset| json!({"topic": topic, "partition": partition, "offset": offset});
    api.post(&format!("groups/{old}/reset"), json!({"offsets": [at(0, 3), at(1, 1)]})).await.ok();
    api.post(&format!("topics/{topic}/trim"), json!({"to": "2", "partitions": [1]})).await.ok();
    let from = format!("group:{old}");
    api.get(&format!("topics/{topic}/records?from={from}")).await.fails(410, "flowstone group seek");
    let plan = api.post(&format!("topics/{topic}/resend/preview"), json!({"from": from, "to": topic})).await.ok();
    for warning in ["no offset in 1 partition", "in 1 partition, the first records of the range were deleted"] {
        assert!(plan["warnings"].to_string().contains(warning), "{plan}");
    }
    let reset = format!("groups/{new}/reset");
    api.post(&reset, json!({"to": format!("group:{old}x"), "topics": [topic]})).await.fails(404, "UNKNOWN_GROUP");
    api.post(&reset, json!({"to": format!("group:{new}")})).await.fails(400, "another group");
    let plan = api.post(&reset, json!({"to": format!("group:{old}")})).await.ok();
    assert_eq!(column(&plan["items"], "stopped_at"), json!([null, "start"]));
    assert_eq!(column(&plan["untouched"], "partition"), json!([2]));
    assert_eq!(column(&api.get(&format!("groups/{new}")).await.ok()["offsets"], "offset"), json!([3, 2, null]));
    let end = api.post(&reset, json!({"shift_by": 2})).await.ok();
    assert_eq!(column(&end["items"], "stopped_at"), json!(["end", null]));
}

#[tokio::test]
async fn dead_letters_return_once_with_their_bytes_to_their_partitions() {
    let cluster = Cluster::open();
    let _turn = cluster.turn_to_search().await;
    let (api, other) = (cluster.api(1), cluster.api(2));
    let (orders, dead) = (topic(&api, 3, json!({})).await, topic(&api, 1, json!({})).await);
    let (preview, send) = (format!("topics/{dead}/resend/preview"), format!("topics/{dead}/resend"));
    let header = |key: &str, value: Value| json!({"key": key, "value": value});
    let spring = json!([
        header("kafka_dlt-original-topic", json!(orders)),
        header("kafka_dlt-original-partition", json!("\0\0\0\u{2}")),
        header("twice", Value::Null),
        header("twice", json!("")),
    ]);
    let connect =
        json!([header("__connect.errors.topic", json!(orders)), header("__connect.errors.partition", json!("1"))]);
    let binary = json!({"base64": "/wD+"});
    let letters = json!([
        {"key": "ada", "value": binary, "headers": spring},
        {"key": "stays", "value": "v"},
        {"key": null, "value": "", "headers": connect},
        {"key": "ada", "value": null, "headers": spring},
    ]);
    write(&api, &dead, letters).await;
    api.post(&preview, json!({})).await.fails(400, "no original topic is in the headers of 1 record");
    assert_eq!(api.post(&preview, json!({"filter": "nothing"})).await.ok()["ticket"], Value::Null);
    let plan = api.post(&preview, json!({"filter": "key != stays"})).await.ok();
    assert_eq!((&plan["to"], column(&plan["partitions"], "records")), (&json!(orders), json!([1, 2])));
    assert_eq!(contents(&api, &orders).await, [] as [Value; 0]);

    write(&api, &dead, json!([{"key": "late", "value": "v", "headers": spring}])).await;
    let ticket = json!({"ticket": plan["ticket"]});
    let (first, second) = tokio::join!(api.post(&send, ticket.clone()), other.post(&send, ticket.clone()));
    assert_eq!((&first.ok()["records"], &second.ok()["records"]), (&json!(3), &json!(3)));
    assert_eq!(api.post(&send, ticket.clone()).await.ok()["already_stored"], 3);
    let expected = [json!([1, null, "", connect]), json!([2, "ada", binary, spring]), json!([2, "ada", null, spring])];
    assert_eq!(contents(&api, &orders).await, expected);

    let at = |hour: i64| json!({"value": hour, "timestamp": 1_700_000_000_000 + hour * 3_600_000});
    let readings = topic(&api, 1, json!({"retention.ms": "-1"})).await;
    write(&api, &readings, [0, 2, 9, 3, 1].map(at).into_iter().collect()).await;
    for (late, expected, warnings) in
        [(Some(false), json!(["2"]), 1), (Some(true), json!(["2", "3"]), 0), (None, json!(["2", "3"]), 0)]
    {
        let mut range = json!({"to": orders, "from": "@2023-11-15T00:00:00Z", "until": "@2023-11-15T03:00:00Z"});
        if let Some(late) = late {
            range["late"] = late.into();
        }
        let plan = api.post(&format!("topics/{readings}/resend/preview"), range).await.ok();
        assert_eq!(column(&plan["sample"], "value"), expected);
        assert_eq!(plan["warnings"].as_array().map(Vec::len), Some(warnings));
    }

    api.post(&format!("topics/{orders}/resend"), ticket.clone()).await.fails(400, "belongs to topic");
    api.post(&send, json!({"ticket": "cut"})).await.fails(400, "damaged");
    api.post(&format!("topics/{dead}/trim"), json!({"to": "1"})).await.ok();
    api.post(&send, ticket).await.fails(409, "records were deleted");
}

#[tokio::test]
async fn ticket_goes_on_after_a_failure_without_duplicates() {
    let cluster = Cluster::open();
    let _turn = cluster.turn_to_search().await;
    let api = cluster.api(3);
    let limit = |bytes: &str| json!({"set": {"max.message.bytes": bytes}});
    let (source, target) = (topic(&api, 1, json!({})).await, topic(&api, 1, limit("2000")["set"].clone()).await);
    // Each record is a batch of its own. There are more before the large one than a partition remembers.
    let record = |number: usize| json!({"key": number, "value": "v".repeat(if number == 8 { 1800 } else { 1000 })});
    write(&api, &source, (0..10).map(record).collect()).await;
    let (preview, send) = (format!("topics/{source}/resend/preview"), format!("topics/{source}/resend"));
    let ticket = json!({"ticket": api.post(&preview, json!({"to": target})).await.ok()["ticket"]});

    let large = json!({"records": [{"value": "v".repeat(1800)}]});
    let set_limit = async |bytes: &str| {
        api.send_json("PATCH", &format!("topics/{target}"), limit(bytes)).await.ok();
        for broker in 1..=3 {
            let has_it = |topic: &Value| {
                column(&topic["configs"], "value").as_array().is_some_and(|it| it.contains(&json!(bytes)))
            };
            once(&cluster.api(broker), &format!("topics/{target}"), has_it).await;
        }
    };
    set_limit("1500").await;
    api.post(&format!("topics/{target}/records"), large).await.fails(413, "TOO_LARGE");
    api.post(&preview, json!({"to": target})).await.fails(400, "offset 8 of partition 0");
    api.post(&send, ticket.clone()).await.fails(413, "at least 8 of 10 records are stored");
    set_limit("2000").await;
    assert_eq!(api.post(&send, ticket).await.ok(), json!({"to": target, "records": 10, "already_stored": 8}));
    assert_eq!(contents(&api, &target).await, contents(&api, &source).await);
}

#[tokio::test]
async fn no_key_moves_silently_when_it_is_sent_again() {
    let cluster = Cluster::open();
    let _turn = cluster.turn_to_search().await;
    let api = cluster.api(2);
    let crc32 = json!({"flowstone.key.partitioner": "crc32"});
    let (single, python) = (topic(&api, 1, json!({})).await, topic(&api, 4, crc32).await);
    let records: Value = (0..40).map(|number| json!({"key": format!("k{number}"), "value": "v"})).collect();
    write(&api, &single, records.clone()).await;
    write(&api, &python, records).await;
    let twice = |once: &[Value], times: usize| -> Vec<Value> {
        once.chunk_by(|a, b| a[0] == b[0]).flat_map(|all| vec![all.to_vec(); times].concat()).collect()
    };
    let placed = contents(&api, &python).await;
    let preview = async |from: &str, body| api.post(&format!("topics/{from}/resend/preview"), body).await;
    let send = async |from: &str, plan: &Value| {
        api.post(&format!("topics/{from}/resend"), json!({"ticket": plan["ticket"]})).await.ok()
    };
    let by_key = preview(&single, json!({"to": python})).await.ok();
    assert_eq!((&by_key["warnings"], &send(&single, &by_key).await["records"]), (&json!([]), &json!(40)));
    assert_eq!(contents(&api, &python).await, twice(&placed, 2));

    // Now the topic's setting is not the one that its records follow.
    api.send_json("PATCH", &format!("topics/{python}"), json!({"unset": ["flowstone.key.partitioner"]})).await.ok();
    preview(&single, json!({"to": python})).await.fails(400, "keys would move");
    preview(&python, json!({"to": single, "placement": "keep"})).await.fails(400, "has no partition");
    let itself = preview(&python, json!({"to": python})).await.ok();
    assert!(itself["warnings"].to_string().contains("crc32"), "{itself}");
    send(&python, &itself).await;
    assert_eq!(contents(&api, &python).await, twice(&placed, 4));

    // A few records follow the setting.
    write(&api, &python, (0..4).map(|number| json!({"key": format!("k{number}"), "value": "v"})).collect()).await;
    preview(&single, json!({"to": python})).await.fails(400, "follow crc32");
    preview(&single, json!({"to": python, "placement": "key"})).await.ok();
}

#[tokio::test]
async fn dry_run_of_a_shorter_retention_counts_the_lost_records() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let topic = filled_topic(&api, 2, 2).await;
    let path = format!("topics/{topic}?dry_run=true");
    let lost = async |change| column(&api.send_json("PATCH", &path, change).await.ok()["losses"], "lost");
    assert_eq!(lost(json!({"set": {"retention.ms": "6m"}})).await, json!([4]));
    assert_eq!(lost(json!({"set": {"retention.bytes": "0"}})).await, json!([4]));
    // The records have old timestamps, but have just arrived.
    assert_eq!(lost(json!({"unset": ["retention.ms"]})).await, json!([]));
    assert_eq!(lost(json!({"set": {"retention.bytes": "1GiB"}})).await, json!([]));
    let compacted = json!({"set": {"cleanup.policy": "compact", "retention.ms": "6m"}});
    let real = format!("topics/{topic}");
    api.send_json("PATCH", &real, compacted.clone()).await.fails(409, "only the last record of each key");
    api.send_json("PATCH", &real, json!({"set": {"retention.ms": "6m"}})).await.fails(409, "about 4 of its 4 records");
    api.send_json("PATCH", &real, json!({"set": compacted["set"], "accept_loss": true})).await.ok();
    assert_eq!(lost(json!({"set": {"cleanup.policy": "compact,delete"}})).await, json!([4]));

    let heir = filled_topic(&api, 1, 3).await;
    let all =
        api.send_json("PATCH", "cluster/config?dry_run=true", json!({"set": {"topic.retention.bytes": "0"}})).await;
    let message = json!(format!("topic {heir} would lose about 3 of its 3 records"));
    assert!(column(&all.ok()["losses"], "message").as_array().is_some_and(|it| it.contains(&message)), "{all:?}");
}
