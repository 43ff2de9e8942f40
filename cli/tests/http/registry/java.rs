//! Replays what Confluent's Java serializers and Connect converters 8.3.1 have sent for schemas of our own.
//!
//! Each run in `java.json` has the calls that set its subject up and those of the serializer, then the record without
//! its id. `messages` are those of the text with which Java's deserializer read that record correctly. One run has
//! Python as the writer. `paid-lookup` has the record and messages of `paid-defaults`, which sends the same schema.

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

#[tokio::test]
async fn javas_form_of_a_file_gets_one_id_and_leaves_the_listed_versions_alone() {
    let cluster = Cluster::start(&[]);
    let api = cluster.api(1);
    let with = |map: &str| {
        let text = format!("syntax = 'proto3'; message A {{ {map} message B {{ int64 n = 1; }} }}");
        json!({"schemaType": "PROTOBUF", "schema": text})
    };
    let file = with("map<string, string> tags = 1;");
    let java = with(
        "repeated TagsEntry tags = 1;
        message TagsEntry { option map_entry = true; string key = 1; string value = 2; }",
    );
    let post = async |path: &str, body: &Value| patiently(&api, "POST", path, body.clone()).await.json();
    let set_mode = async |mode: &str| patiently(&api, "PUT", "/mode/t-value", json!({"mode": mode})).await.status;
    let file_id = post("/subjects/t-value/versions", &file).await["id"].clone();

    assert_eq!(set_mode("READONLY").await, 200);
    let refused = post("/subjects/t-value", &java).await;
    assert!(refused["error_code"] == 40403 && refused.to_string().contains("normalize.schemas"), "{refused}");
    assert_eq!(set_mode("READWRITE").await, 200);
    let found = post("/subjects/t-value", &java).await;
    assert!(found["version"] == 1 && found["id"] != file_id, "{found}");
    assert_eq!(post("/subjects/t-value?deleted=true", &java).await, found, "Java asks so for an import's version");
    assert_eq!(post("/subjects/t-value", &file).await["id"], file_id);
    assert_eq!(api.get("/subjects/t-value/versions").await.json(), json!([1]));
    assert_eq!(api.get("/subjects/t-value/versions?deleted=true").await.json(), json!([1, 2]));

    cluster.run(&["topic", "create", "t", "-c", "flowstone.schema.value=full"]).ok();
    let id = found["id"].as_u64().expect("an id");
    let record = BASE64_STANDARD.encode([&id.to_be_bytes()[3..], &[4, 0, 2, 8, 5]].concat());
    api.post("topics/t/records", json!({"records": [{"value": {"base64": record}}]})).await.ok();

    assert_eq!(set_mode("READONLY").await, 200);
    assert_eq!(post("/subjects/t-value/versions", &java).await["id"], id, "a refused registration finds it too");
    assert_eq!(set_mode("READWRITE").await, 200);
    cluster.run(&["schema", "delete", "t-value", "--yes"]).ok();
    post("/subjects/t-value/versions", &with("")).await;
    assert_eq!(post("/subjects/t-value", &java).await["error_code"], 40403, "the file is deleted");
}
