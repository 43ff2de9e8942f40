//! Versions, lists, levels of compatibility, deletions and modes.

use serde_json::{Value, json};

use super::{patiently, put, record, register, shared, with};
use crate::support::{Api, Cluster};

async fn get(api: &Api, path: &str) -> Value {
    api.get(path).await.ok()
}

#[tokio::test]
async fn subject_is_checked_listed_and_deleted_in_two_steps() {
    let (_cluster, api) = shared().await;
    let (id, total) = (json!({"name": "id", "type": "long"}), json!({"name": "total", "type": "int"}));
    let (first, bad) = (record("Life", json!([id])), record("Life", json!([id, total])));
    let second = record("Life", json!([id, with(&total, json!({"default": 0}))]));
    let check = async |rest: &str, body: &Value| {
        api.post(&format!("/compatibility/subjects/life/versions{rest}"), body.clone()).await
    };
    assert_eq!(check("/latest", &first).await.ok(), json!({"is_compatible": true}));
    api.post("/subjects/life", first.clone()).await.is_refused(40401, "life");

    let one = register(&api, "life", &first).await.ok();
    assert_eq!((&one["version"], &one["schema"]), (&json!(1), &Value::Null));
    register(&api, "life", &bad).await.is_refused(409, "`total`");
    assert_eq!(check("", &bad).await.ok(), json!({"is_compatible": false}));
    assert!(check("/1?verbose=True", &bad).await.ok()["messages"][0].to_string().contains("default"));
    check("/2", &bad).await.is_refused(40402, "");
    check("", &json!({"schema": "{"})).await.is_refused(42201, "");
    assert_eq!(check("?verbose=true", &json!({"schema": "{"})).await.ok()["is_compatible"], false);
    api.post("/subjects/life", second.clone()).await.is_refused(40403, "");
    let two = register(&api, "life", &second).await.ok();
    assert_eq!(register(&api, "life", &first).await.ok(), one);
    assert_eq!(register(&api, "life-copy", &first).await.ok()["id"], one["id"]);

    let (by_id, guid) = (format!("/schemas/ids/{}", one["id"]), one["guid"].as_str().expect("a GUID"));
    let schema = get(&api, &format!("{by_id}?subject=another")).await;
    assert_eq!(get(&api, &format!("/schemas/guids/{guid}")).await, with(&schema, json!({"id": one["id"]})));
    assert_eq!(get(&api, &format!("/schemas/guids/{guid}/ids")).await, json!([{"context": ".", "id": one["id"]}]));
    assert_eq!(schema["schema"], api.get(&format!("{by_id}/schema")).await.text());
    assert_eq!(schema["schema"], api.get("/subjects/life/versions/1/schema").await.text());
    assert!(get(&api, &format!("{by_id}?fetchMaxId=true")).await["maxId"].as_i64() >= two["id"].as_i64());
    assert_eq!(get(&api, &format!("{by_id}/subjects")).await, json!(["life", "life-copy"]));
    assert_eq!(get(&api, &format!("{by_id}/versions?limit=1")).await, json!([{"subject": "life", "version": 1}]));
    for latest in ["latest", "-1", "2"] {
        assert_eq!(get(&api, &format!("/subjects/life/versions/{latest}")).await["id"], two["id"]);
    }
    let listed = async |query: &str| -> Value {
        let all = get(&api, &format!("/schemas?subjectPrefix=life&{query}")).await;
        all.as_array().expect("a list").iter().map(|it| json!([it["subject"], it["version"]])).collect()
    };
    assert_eq!(listed("offset=0&limit=-1").await, json!([["life", 1], ["life", 2], ["life-copy", 1]]));
    assert_eq!(listed("offset=1&limit=1").await, json!([["life", 2]]));
    assert_eq!(listed("latestOnly=true").await, json!([["life", 2], ["life-copy", 1]]));

    api.get("/config/life").await.is_refused(40408, "defaultToGlobal");
    assert_eq!(get(&api, "/config/life?defaultToGlobal=true").await, json!({"compatibilityLevel": "BACKWARD"}));
    put(&api, "/config/life", json!({"compatibility": "SOME"})).await.is_refused(42203, "FULL_TRANSITIVE");
    assert_eq!(
        put(&api, "/config/life", json!({"compatibility": "none"})).await.ok(),
        json!({"compatibility": "NONE"})
    );
    put(&api, "/config/life", json!({"normalize": true, "alias": null})).await.ok();
    assert_eq!(check("/1", &bad).await.ok()["is_compatible"], true);
    assert_eq!(api.delete("/config/life").await.ok(), json!({"compatibilityLevel": "NONE", "normalize": true}));
    api.delete("/config/life").await.is_refused(40401, "");

    for version in ["0", "-2", "x", "2147483648"] {
        api.delete(&format!("/subjects/life/versions/{version}")).await.is_refused(42202, "`latest`");
    }
    api.delete("/subjects/life/versions/2?permanent=true").await.is_refused(40407, "");
    assert_eq!(api.delete("/subjects/life/versions/latest?permanent=False").await.ok(), 2);
    api.delete("/subjects/life/versions/2").await.is_refused(40406, "");
    api.get("/subjects/life/versions/2").await.is_refused(40402, "");
    assert_eq!(get(&api, "/subjects/life/versions/2?deleted=true").await["deleted"], true);
    assert_eq!(api.post("/subjects/life?deleted=True", second).await.ok()["version"], 2);
    for (query, wanted) in [("", json!([1])), ("deleted=true", json!([1, 2])), ("deletedOnly=true", json!([2]))] {
        assert_eq!(get(&api, &format!("/subjects/life/versions?{query}")).await, wanted);
    }
    assert_eq!(listed("deleted=true&latestOnly=true").await, json!([["life", 2], ["life-copy", 1]]));

    api.delete("/subjects/life?permanent=true").await.is_refused(40405, "");
    assert_eq!(api.delete("/subjects/life").await.ok(), json!([1]));
    api.delete("/subjects/life").await.is_refused(40404, "");
    assert_eq!(get(&api, "/subjects?subjectPrefix=:*:life").await, json!(["life-copy"]));
    assert_eq!(get(&api, "/subjects?subjectPrefix=life&deletedOnly=true").await, json!(["life"]));
    assert_eq!(get(&api, &format!("{by_id}/subjects")).await, json!(["life-copy"]));
    get(&api, &format!("/schemas/ids/{}", two["id"])).await;
    assert_eq!(api.delete("/subjects/life?permanent=true").await.ok(), json!([1, 2]));
    api.get(&format!("/schemas/ids/{}", two["id"])).await.is_refused(40403, "");
    assert_eq!(get(&api, &by_id).await, schema);
}

#[tokio::test]
async fn modes_refuse_changes_and_an_import_keeps_ids() {
    let cluster = Cluster::start(&[]);
    let api = cluster.api(1);
    let (old, new) = (record("Old", json!([])), record("New", json!([])));
    let mode = async |path: &str, mode: &str| put(&api, path, json!({"mode": mode})).await;
    assert_eq!(patiently(&api, "GET", "/mode", Value::Null).await.ok(), json!({"mode": "READWRITE"}));
    register(&api, "a", &with(&old, json!({"id": 70}))).await.is_refused(42205, "");
    assert_eq!(register(&api, "a", &with(&old, json!({"id": 0, "version": -1}))).await.ok()["id"], 1);
    mode("/mode", "ANY").await.is_refused(42204, "READONLY_OVERRIDE");
    mode("/mode", "IMPORT").await.is_refused(42205, "force");
    api.get("/mode/b").await.is_refused(40409, "defaultToGlobal");
    assert_eq!(mode("/mode/b", "import").await.ok(), json!({"mode": "IMPORT"}));

    let guid = "00000000-0000-4000-8000-000000000007";
    let unusual = record("a-b", json!([{"name": "n", "type": "int", "default": "none"}]));
    register(&api, "c", &unusual).await.is_refused(42201, "");
    let given = json!({"id": 70, "guid": guid, "version": 4});
    assert_eq!(register(&api, "b", &with(&unusual, given.clone())).await.ok(), given);
    assert_eq!(get(&api, &format!("/schemas/guids/{guid}")).await["id"], 70);
    register(&api, "b", &with(&new, json!({"id": 1, "version": 5}))).await.is_refused(42205, "another schema");
    assert_eq!(api.delete("/mode/b").await.ok(), json!({"mode": "IMPORT"}));
    assert_eq!(register(&api, "c", &new).await.ok()["id"], 71);

    put(&api, "/config/:.:", json!({"compatibilityLevel": "NONE"})).await.ok();
    mode("/mode/c", "READWRITE").await.ok();
    mode("/mode", "READONLY").await.ok();
    register(&api, "a", &new).await.is_refused(42205, "");
    api.delete("/subjects/a").await.is_refused(42205, "");
    register(&api, "c", &old).await.ok();
    mode("/mode", "READONLY_OVERRIDE").await.ok();
    api.delete("/subjects/c").await.is_refused(42205, "");
    assert_eq!(api.delete("/mode").await.ok(), json!({"mode": "READONLY_OVERRIDE"}));
    assert_eq!(api.delete("/config").await.ok(), json!({"compatibilityLevel": "NONE"}));
    assert_eq!(get(&api, "/config").await, json!({"compatibilityLevel": "BACKWARD"}));
    mode("/mode?force=True", "IMPORT").await.ok();
    assert_eq!(get(&api, "/mode/a?defaultToGlobal=true").await, json!({"mode": "IMPORT"}));
    get(&api, "/mode/c").await;
    api.delete("/mode?recursive=true").await.ok();
    api.get("/mode/c").await.is_refused(40409, "");
}
