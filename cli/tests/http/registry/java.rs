//! Replays what Confluent's Java serializers and Connect converters 8.3.1 have sent for schemas of our own.
//!
//! Each run in `java.json` has the calls that set its subject up and those of the serializer, then the record without
//! its id. `messages` are those of the text with which Java's deserializer read that record correctly. One run has
//! Python as the writer.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::patiently;
use crate::support::Cluster;

#[tokio::test]
async fn records_of_java_keep_their_versions_and_messages() {
    let cluster = Cluster::start(&[]);
    let api = cluster.api(1);
    cluster.run(&["topic", "create", "java"]).ok();
    let text = |value: &Value| value.as_str().expect("text").to_owned();
    for run in serde_json::from_str::<Vec<Value>>(include_str!("java.json")).expect("JSON") {
        let (name, mut id) = (&run["name"], None);
        for call in run["calls"].as_array().expect("calls") {
            let answer = patiently(&api, &text(&call["method"]), &text(&call["path"]), call["body"].clone()).await;
            assert_eq!(
                (&json!(answer.status), &answer.json()["version"]),
                (&call["status"], &call["version"]),
                "{call}"
            );
            id = answer.json()["id"].as_u64();
        }
        let Some(payload) = run["payload"].as_str() else { continue };
        let id = id.expect("an id");
        let path = format!("/schemas/ids/{id}/schema");
        let schema = api.get(&path).await.text();
        let messages: Value = schema.split("message ").skip(1).filter_map(|rest| rest.split(' ').next()).collect();
        assert_eq!(messages, run["messages"], "{name}");
        let for_go = api.header("confluent-client-version", "go/2.14.1").get(&path).await;
        assert!(for_go.status == 200 && !for_go.text().contains("map_entry"), "{name}");

        let record = [&id.to_be_bytes()[3..], &BASE64_STANDARD.decode(payload).expect("base64")].concat();
        api.post("topics/java/records", json!({"records": [{"value": {"base64": BASE64_STANDARD.encode(record)}}]}))
            .await
            .ok();
        let page = api.get("topics/java/records?decode=json").await.ok();
        let decoded = &page["records"].as_array().and_then(|all| all.last()).expect("a record")["value_decoded"];
        assert_eq!(
            (&decoded["json"], &decoded["other_record_name"]),
            (&run["json"], &run["other_record_name"]),
            "{name}"
        );
    }
}
