//! Spaces, and what their owners see of them.

use serde_json::{Value, json};

use super::column;
use crate::support::{Cluster, unique};

#[tokio::test]
async fn space_keeps_what_a_change_leaves_out_and_its_owner_sees_it() {
    let cluster = Cluster::secure();
    let (api, name) = (cluster.api(2), unique("team"));
    let path = format!("spaces/{name}");
    api.post("users", json!({"user": name, "password": "secret"})).await.ok();
    let owner = cluster.anonymous(3).basic(&name, "secret");
    let space = json!({
        "name": name, "prefix": format!("{name}."), "owner": name, "limits": {"partitions": 2, "groups": 5},
        "rules": ["replicas>=3"],
    });
    assert_eq!(api.post("spaces?dry_run=true", space.clone()).await.ok()["dry_run"], true);
    api.get(&path).await.fails(404, "UNKNOWN_SPACE");
    assert_eq!(api.post("spaces", space.clone()).await.status, 201);
    api.post("spaces", space).await.fails(409, "SPACE_ALREADY_EXISTS");

    let topic = |partitions: u32| json!({"name": format!("{name}.t"), "partitions": partitions});
    owner.post("topics", topic(3)).await.fails(409, "POLICY_VIOLATION");
    owner.post("topics", topic(2)).await.ok();
    let listed = owner.get("spaces").await.ok();
    assert_eq!((column(&listed["items"], "name"), &listed["is_complete"]), (json!([name]), &json!(false)));
    assert_eq!(listed["items"][0]["reached"], json!(["partitions"]));
    owner.delete(&path).await.fails(403, "PERMISSION_DENIED");

    api.send_json("PATCH", &path, json!({"limits": {"disk": 1}})).await.fails(400, "`disk`");
    api.send_json("PATCH", &path, json!({"limits": {"groups": 1_u64 << 53}})).await.fails(400, "`groups` is above");
    let change = json!({"owner": null, "limits": {"groups": null, "bytes_in": 1000}, "add_rules": ["partitions<=1"]});
    let changed = api.send_json("PATCH", &path, change).await.ok();
    let limits = ["partitions", "groups", "bytes_in"].map(|limit| changed["limits"][limit].as_u64());
    assert_eq!((limits, &changed["owner"]), ([Some(2), None, Some(1000)], &Value::Null));
    assert_eq!(changed["rules"], json!(["partitions<=1", "replicas>=3"]));
    assert_eq!(column(&changed["breaches"], "value"), json!(["2"]));
    owner.get(&path).await.fails(404, "UNKNOWN_SPACE");

    api.delete(&format!("{path}?dry_run=true")).await.ok();
    api.delete(&path).await.ok();
    api.delete(&path).await.fails(404, "UNKNOWN_SPACE");
}
