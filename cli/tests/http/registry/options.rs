//! The fields and parameters that change what a registration does.

use serde_json::{Value, json};

use super::{put, record, register, shared, with};

fn json_schema(schema: Value) -> Value {
    json!({"schemaType": "JSON", "schema": schema.to_string()})
}

#[tokio::test]
async fn rollback_becomes_the_latest_version_if_it_is_compatible_or_forced() {
    let (_cluster, api) = shared().await;
    let [int, long] = ["int", "long"].map(|kind| record("Back", json!([{"name": "n", "type": kind}])));
    let id = register(&api, "back", &int).await.ok()["id"].take();
    register(&api, "back", &long).await.ok();
    let rollback = with(&int, json!({"version": -1}));
    register(&api, "back", &rollback).await.is_refused(409, "incompatible");
    let forced = api.post("/subjects/back/versions?force=true", rollback.clone()).await.ok();
    assert_eq!((&forced["id"], &forced["version"]), (&id, &json!(3)));
    assert_eq!(register(&api, "back", &rollback).await.ok()["version"], 3);
    assert_eq!(register(&api, "back", &with(&long, json!({"version": -1}))).await.ok()["version"], 4);
}

#[tokio::test]
async fn policy_and_validation_can_be_relaxed_and_reset() {
    let (_cluster, api) = shared().await;
    let hyphen = record("a-b", json!([]));
    put(&api, "/config/lax", json!({"validateNewSchemas": false})).await.ok();
    put(&api, "/config/lax", json!({"validateNewSchemas": null, "normalize": true})).await.ok();
    register(&api, "lax", &hyphen).await.ok();
    assert_eq!(api.get("/config/lax").await.ok(), json!({"validateNewSchemas": false, "normalize": true}));
    put(&api, "/config/lax", json!({"validateNewSchemas": null})).await.ok();
    register(&api, "lax", &record("a-c", json!([]))).await.is_refused(42201, "valid name");

    register(&api, "open", &json_schema(json!({"type": "object"}))).await.ok();
    let grown = json_schema(json!({"type": "object", "properties": {"a": {"pattern": r"\p{Elvish}"}}}));
    register(&api, "open", &grown).await.is_refused(409, "`compatibilityPolicy` to LENIENT");
    put(&api, "/config/open", json!({"compatibilityPolicy": "LOGICAL"})).await.is_refused(42205, "LENIENT");
    put(&api, "/config/open", json!({"compatibilityPolicy": "LENIENT"})).await.ok();
    assert!(register(&api, "open", &grown).await.ok()["warnings"][0].to_string().contains("Elvish"));
    assert_eq!(api.delete("/config/open").await.ok()["compatibilityPolicy"], "LENIENT");
    api.get("/config/open").await.is_refused(40408, "");

    api.get("/schemas?ruleType=CEL").await.is_refused(42205, "`ruleType`");
    register(&api, "open", &json!({"schema": "x".repeat(3 << 20)})).await.is_refused(42209, "into references");
}

#[tokio::test]
async fn number_in_the_metadata_is_neither_compared_nor_inherited() {
    let (_cluster, api) = shared().await;
    let first = record("Numbered", json!([{"name": "n", "type": "int"}]));
    let numbered = with(&first, json!({"metadata": {"properties": {"confluent:version": "1"}}}));
    register(&api, "numbered", &numbered).await.ok();
    register(&api, "numbered", &record("Numbered", json!([]))).await.ok();
    assert_eq!(api.get("/subjects/numbered/metadata?key=confluent:version&value=1").await.ok()["version"], 1);
    assert_eq!(api.post("/subjects/numbered", first).await.ok()["version"], 1);
}

#[tokio::test]
async fn schema_with_many_imports_is_a_referrer_also_when_deleted() {
    let (_cluster, api) = shared().await;
    let proto = |text: &str| json!({"schemaType": "PROTOBUF", "schema": format!("syntax = 'proto3'; {text}")});
    register(&api, "part", &proto("")).await.ok();
    let imports: String = (0..101).map(|it| format!("import '{it}';")).collect();
    let references: Value =
        (0..101).map(|it| json!({"name": it.to_string(), "subject": "part", "version": 1})).collect();
    let id =
        register(&api, "whole", &with(&proto(&imports), json!({"references": references}))).await.ok()["id"].take();
    api.delete("/subjects/whole").await.ok();
    assert_eq!(api.get("/subjects/part/versions/1/referencedby").await.ok(), json!([]));
    assert_eq!(api.get("/subjects/part/versions/1/referencedby?deleted=true").await.ok(), json!([id]));
}
