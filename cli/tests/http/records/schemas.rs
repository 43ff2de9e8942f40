//! Tests records that name a schema: producing them from JSON, their added fields, and filters.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use flowstone_client::schemas::{Format, RegisterSchema, Source};
use serde_json::{Value, json};

use super::{name, next, read, topic, topic_with};
use crate::support::{Api, Cluster, encoded, unique};

const ORDER: &str = r#"{"type":"record","name":"NAME","fields":[{"name":"total","type":"long"}]}"#;
const LARGE: &str = r#"{"total":9007199254740993}"#;

/// Registers a schema that no other subject has, and returns its id.
async fn register_order(cluster: &Cluster, topic: &str) -> i32 {
    let schema = ORDER.replace("NAME", &name(topic).replace('-', "_"));
    register(cluster, &format!("{}-value", name(topic)), &schema).await
}

async fn register(cluster: &Cluster, subject: &str, schema: &str) -> i32 {
    let request = RegisterSchema::new(subject, Source::new(Format::Avro, schema));
    cluster.client().await.schemas().register(request).await.expect("registered").version.id
}

fn order(total: Value) -> Value {
    json!({"json": {"total": total}, "schema": "latest"})
}

async fn offsets(api: &Api, topic: &str, filter: &str) -> Value {
    let page = read(api, topic, &format!("filter={}", encoded(filter))).await;
    page["records"].as_array().expect("records").iter().map(|record| record["offset"].clone()).collect()
}

#[tokio::test]
async fn records_are_encoded_decoded_and_filtered() {
    let cluster = Cluster::open();
    let _turn = cluster.turn_to_search().await;
    let api = cluster.api(1);
    let topic = topic_with(&api, 1, json!({"flowstone.key.index": "true", "retention.ms": "-1"})).await;
    let (id, records) = (register_order(&cluster, &topic).await, format!("{topic}/records"));
    register(&cluster, &format!("{}-key", name(&topic)), r#""string""#).await;
    let example = api.get(&format!("subjects/{}-value/example", name(&topic))).await.ok();
    assert!(example["schema_id"] == id && example["text"].as_str().is_some_and(|it| it.contains("total")), "{example}");

    let misfit = json!({"records": [{"value": order(json!(1))}, {"value": order(json!(true))}]});
    api.post(&records, misfit).await.fails(400, "records[1]: `value`");
    api.post(&records, json!({"records": [{"value": {"json": 1, "schema": 9}}]})).await.fails(404, "version 9");
    let stale = json!([{"key": "__value_schema_id", "value": "\0\0\0\0\x7f"}]);
    let first = json!({"key": {"json": "ada", "schema": 1}, "value": order(json!(3)), "headers": stale});
    let unknown = json!({"key": "u", "value": "\0\0\x7f\0\0x"});
    api.post(&records, json!({"records": [first, {"key": "p", "value": "plain"}, unknown]})).await.ok();
    let large = json!({"records": [{"value": order(json!(9_007_199_254_740_993_i64))}]});
    api.post(&format!("{topic}/keys/k"), large).await.ok();

    let page = read(&api, &topic, "").await;
    let all = &page["records"];
    let record_name = name(&topic).replace('-', "_");
    let decoded = json!({"schema_id": id, "format": "AVRO", "record_name": record_name, "text": r#"{"total":3}"#});
    assert_eq!(all[0]["value_decoded"], decoded);
    assert_eq!((&all[0]["key_decoded"]["text"], all[1].get("value_decoded")), (&json!("\"ada\""), None));
    assert_eq!(
        (&all[2]["value"], &all[2]["value_decoded"]["reason"]),
        (&json!("\0\0\x7f\0\0x"), &json!("unknown_schema"))
    );
    let cut = &read(&api, &topic, "order=newest&limit=1&cut=9&decode=json").await["records"][0]["value_decoded"];
    assert_eq!((&cut["text"], &cut["size"], &cut["cut"]), (&json!(LARGE[..9]), &json!(LARGE.len()), &json!(true)));
    for path in ["keys/k?decode=json", "keys/k/history?decode=json", "records?format=jsonl&decode=schema"] {
        let text = api.get(&format!("{topic}/{path}")).await.text();
        assert!(text.contains(&format!("\"json\":{LARGE}")), "{path}: {text}");
    }
    assert!(!api.get(&format!("{records}?format=jsonl")).await.text().contains("_decoded"));
    assert!(api.get(&format!("{records}?format=csv&decode=schema")).await.text().contains(r#""{""total"":3}""#));

    for (filter, expected) in [
        ("value.total > 9007199254740992", json!([3])),
        ("total", json!([0, 3])),
        ("key = ada", json!([0])),
        ("key = k and value.total > 5", json!([3])),
    ] {
        assert_eq!(offsets(&api, &topic, filter).await, expected, "{filter}");
    }
    let selection = json!({"to": name(&topic), "filter": "value.total = 3"});
    let plan = api.post(&format!("{topic}/resend/preview"), selection).await.ok();
    let mut events = api.events(&format!("{records}?from=end&filter=value.total%3D3")).await;
    assert_eq!(api.post(&format!("{topic}/resend"), json!({"ticket": plan["ticket"]})).await.ok()["records"], 1);
    assert_eq!(next(&mut events).await.data["records"][0]["value_decoded"], all[0]["value_decoded"]);
    api.post(&records, json!({"records": all})).await.ok();
}

#[tokio::test]
async fn filter_compares_decoded_times_and_finds_wrapped_values() {
    let cluster = Cluster::open();
    let _turn = cluster.turn_to_search().await;
    let api = cluster.api(1);
    let topic = topic(&api, 1).await;
    let schema = r#"{"type":"record","name":"Timed","fields":[{"name":"u","type":["null","int","long"]},
        {"name":"t","type":{"type":"long","logicalType":"timestamp-millis"}}]}"#;
    register(&cluster, &format!("{}-value", name(&topic)), schema).await;
    let records = [(1, 1_723_542_120_000_i64), (5_000_000_000_i64, -1), (2, 32_503_680_000_000)]
        .map(|(u, t)| json!({"value": {"json": {"u": u, "t": t}, "schema": 1}}));
    api.post(&format!("{topic}/records"), json!({"records": records})).await.ok();
    for (filter, expected) in [
        ("value.t = 2024-08-13T09:42:00Z", json!([0])),
        ("value.t > 1700000000000", json!([0, 2])),
        ("value.t > -1h", json!([2])),
        ("not value.t > soon", json!([])),
        ("value.u = 1", json!([0])),
        ("value.u > 1", json!([1, 2])),
        ("value.u.int > 1", json!([2])),
    ] {
        assert_eq!(offsets(&api, &topic, filter).await, expected, "{filter}");
    }
}

#[tokio::test]
async fn protobuf_record_names_its_message_and_a_copy_keeps_it() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let topic = topic(&api, 1).await;
    let text = "syntax = 'proto3'; package p; message Created { int32 id = 1; } message Deleted { int32 id = 1; }";
    let (subject, records) = (format!("{}-value", name(&topic)), format!("{topic}/records"));
    let request = RegisterSchema::new(&subject, Source::new(Format::Protobuf, text));
    let id = cluster.client().await.schemas().register(request).await.expect("registered").version.id;
    let copy = |record_name: &str| {
        let value = json!({"json": {"id": 1}, "schema": 1});
        json!({"records": [{"value": value, "value_decoded": {"record_name": record_name}}]})
    };
    api.post(&records, copy("p.Deleted")).await.ok();
    api.post(&records, copy("p.Moved")).await.fails(400, "no message `p.Moved`");
    let with_field_3 = [&[0][..], &id.to_be_bytes()[..], &[0, 0x18, 1][..]].concat();
    api.post(&records, json!({"records": [{"value": {"base64": BASE64_STANDARD.encode(with_field_3)}}]})).await.ok();

    let page = read(&api, &topic, "").await;
    let [deleted, partial] = [0, 1].map(|offset: usize| &page["records"][offset]["value_decoded"]);
    assert_eq!((&deleted["record_name"], deleted.get("unknown_fields")), (&json!("p.Deleted"), None));
    assert_eq!((&partial["record_name"], &partial["unknown_fields"]), (&json!("p.Created"), &json!(true)));
}

#[tokio::test]
async fn schema_is_shown_only_to_its_readers() {
    let cluster = Cluster::secure();
    let admin = cluster.api(1);
    let (secret, open) = (topic(&admin, 1).await, topic(&admin, 1).await);
    register_order(&cluster, &secret).await;
    let value = json!({"json": {"total": 3}, "schema": 1, "subject": format!("{}-value", name(&secret))});
    let body = json!({"records": [{"value": value}]});
    admin.post(&format!("{open}/records"), body.clone()).await.ok();
    assert_eq!(offsets(&admin, &open, "value.total = 3").await, json!([0]));

    let user = unique("reader");
    let password = admin.post("users", json!({"user": user})).await.ok()["password"].clone();
    let acl = json!({"principal": user, "operation": "all", "resource": "topic", "name": name(&open)});
    admin.post("acls", json!({"acls": [acl]})).await.ok();
    let reader = cluster.anonymous(1).basic(&user, password.as_str().expect("a password"));
    super::until_status(&reader, &format!("{open}/records"), 200).await;
    let decoded = read(&reader, &open, "").await["records"][0]["value_decoded"].clone();
    assert!(decoded["reason"] == "denied" && !decoded.to_string().contains("total"), "{decoded}");
    assert_eq!(read(&reader, &open, "filter=total").await["progress"]["not_decoded"], 1);
    reader.post(&format!("{open}/records"), body).await.fails(403, "PERMISSION_DENIED");
}

#[tokio::test]
async fn short_body_that_stands_for_huge_records_is_refused() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let topic = topic_with(&api, 1, json!({})).await;
    let field = json!({"name": "note", "type": "string", "default": "x".repeat(100_000)});
    let schema = json!({"type": "record", "name": name(&topic).replace('-', "_"), "fields": [field]});
    register(&cluster, &format!("{}-value", name(&topic)), &schema.to_string()).await;

    let post = async |records: Vec<Value>| api.post(&format!("{topic}/records"), json!({"records": records})).await;
    post(vec![json!({"value": {"json": {}, "schema": 1}}); 1_000]).await.fails(413, "defaults add more than 64 MiB");
    let headers = serde_json::Map::from_iter([("a".repeat(20_000), json!(vec![""; 50_000]))]);
    post(vec![json!({"value": "a", "headers": headers})]).await.fails(413, "more than 32 MiB");
    assert_eq!(read(&api, &topic, "").await["records"], json!([]));
}
