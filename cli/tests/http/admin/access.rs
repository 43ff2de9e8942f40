//! Users, roles, ACLs, denials and quotas.

use serde_json::{Value, json};

use super::{column, filled_topic};
use crate::support::{Cluster, encoded, unique};

#[tokio::test]
async fn user_logs_in_with_the_latest_password_until_disabled_or_deleted() {
    let cluster = Cluster::secure();
    let (api, user) = (cluster.api(1), unique("passing"));
    let path = format!("users/{user}");
    let status = async |password: &str| cluster.anonymous(2).basic(&user, password).get("cluster").await.status;
    let created = api.post("users", json!({"user": user, "roles": ["viewer"]})).await.ok();
    let generated = created["password"].as_str().expect("a password");
    assert_eq!(status(generated).await, 200);
    api.post("users", json!({"user": user})).await.fails(409, "exists already");
    let listed = api.get(&format!("users?match={user}")).await;
    assert!(listed.ok()["items"][0]["roles"] == json!(["viewer"]) && !listed.text().contains(generated));

    let new = format!("{path}/password");
    api.post(&new, json!({"password": "chosen", "no_password": true})).await.fails(400, "`no_password`");
    assert_eq!(api.post(&new, json!({"password": "chosen"})).await.ok()["password"], Value::Null);
    assert_eq!((status("chosen").await, status(generated).await), (200, 401));
    for (disabled, expected) in [(true, 401), (false, 200)] {
        api.send_json("PATCH", &path, json!({"disabled": disabled})).await.ok();
        assert_eq!(status("chosen").await, expected);
    }
    api.post("roles/viewer/revoke", json!({"principals": [user]})).await.ok();
    assert_eq!(status("chosen").await, 403);
    api.delete(&path).await.ok();
    api.delete(&path).await.fails(404, "does not exist");
}

#[tokio::test]
async fn denial_has_the_acl_that_ends_it() {
    let cluster = Cluster::secure();
    let (api, user) = (cluster.api(1), unique("denied"));
    let topic = filled_topic(&api, 1, 1).await;
    api.post("users", json!({"user": user, "password": "secret"})).await.ok();
    let (as_user, records) = (cluster.anonymous(3).basic(&user, "secret"), format!("topics/{topic}/records"));
    as_user.get(&records).await.fails(403, "PERMISSION_DENIED");
    let denials = format!("denials?match={user}");
    let denial = api.get(&denials).await.ok()["items"][0].take();
    assert_eq!((&denial["state"], &denial["host"]), (&json!("lacking"), &json!("127.0.0.1")));

    let remedy = json!({"acls": [denial["remedy"]]});
    api.post("acls", remedy.clone()).await.ok();
    as_user.get(&records).await.ok();
    assert_eq!(api.get(&format!("acls?principal={user}")).await.ok()["items"], remedy["acls"]);
    assert_eq!(column(&api.get(&denials).await.ok()["items"], "state"), json!(["allowed"]));
    let test = format!("acls/test?principal={user}&operation=read&resource=topic&name={topic}");
    assert_eq!(api.get(&test).await.ok()["acl"], denial["remedy"]);
    api.post("acls/remove", remedy).await.ok();
    assert_eq!(api.get(&test).await.ok()["allowed"], false);

    let deny = json!({"principal": user, "permission": "deny", "operation": "all", "resource": "topic", "name": "*"});
    api.post("acls", json!({"acls": [deny]})).await.ok();
    // An ACL with this name would allow all groups.
    as_user.get(&format!("groups/{}", encoded("*"))).await.fails(403, "PERMISSION_DENIED");
    let items = api.get(&format!("{denials}&sort=principal")).await.ok()["items"].take();
    assert_eq!(
        (column(&items, "state"), column(&items, "remedy")),
        (json!(["lacking", "forbidden"]), json!([null, null]))
    );
    assert_eq!(api.get(&format!("{denials}&lacking=true")).await.ok()["total"], 1);
}

#[tokio::test]
async fn role_of_a_group_allows_by_prefix() {
    let cluster = Cluster::secure();
    let (api, name) = (cluster.api(2), unique("analysts"));
    let (role, group) = (format!("Role:{name}"), format!("Group:{name}"));
    api.post(&format!("roles/{name}/grant"), json!({"principals": [group]})).await.ok();
    let roles = api.get(&format!("roles?match={name}")).await.ok();
    assert_eq!(roles["items"], json!([{"role": name, "built_in": false, "members": [group]}]));
    let acl = |operation, resource, prefix| {
        json!({
            "principal": role, "operation": operation, "resource": resource, "name": prefix, "prefix": true,
        })
    };
    api.post("acls", json!({"acls": [acl("read", "topic", "x"), acl("write", "group", "x")]}))
        .await
        .fails(400, "`write`");
    api.post("acls", json!({"acls": [acl("read", "topic", "__"), acl("read", "group", "g")]})).await.ok();

    let test = "acls/test?principal=ann&operation=read&resource=topic&name=__a.b";
    assert_eq!(api.get(test).await.ok()["allowed"], false);
    assert_eq!(api.get(&format!("{test}&member_of={name}")).await.ok()["allowed"], true);
    for (covered, names) in [
        ("", json!(["g", "__"])),
        ("&topic=__a.b", json!(["__"])),
        ("&topic=__audit", json!([])),
        ("&topic=g", json!([])),
    ] {
        assert_eq!(column(&api.get(&format!("acls?principal={role}{covered}")).await.ok()["items"], "name"), names);
    }
}

#[tokio::test]
async fn quota_keeps_the_limits_that_a_change_leaves_out() {
    let cluster = Cluster::secure();
    let (api, user) = (cluster.api(3), unique("limited"));
    let (path, list) = (format!("quotas/{user}"), format!("quotas?match={user}"));
    api.send_json("PATCH", &path, json!({"bytes_in": 1000, "requests": 5})).await.ok();
    api.send_json("PATCH", &path, json!({"requests": null, "connections": 7})).await.ok();
    api.send_json("PATCH", &path, json!({"bytes_in": 1, "bytes": 1})).await.fails(400, "`bytes`");
    let quota = api.get(&list).await.ok()["items"][0].take();
    assert_eq!(
        [&quota["bytes_in"], &quota["requests"], &quota["connections"]],
        [&json!(1000), &Value::Null, &json!(7)]
    );
    api.delete(&path).await.ok();
    assert_eq!(api.get(&list).await.ok()["total"], 0);
}
