//! Topics, their list, and the history.

use serde_json::{Value, json};

use super::{FIRST_MS, column, filled_topic, once};
use crate::support::{Cluster, unique};

fn setting<'a>(of: &'a Value, key: &str) -> &'a Value {
    of["configs"].as_array().expect("settings").iter().find(|it| it["key"] == key).expect("the setting")
}

#[tokio::test]
async fn topic_is_created_altered_and_deleted_but_not_by_dry_runs() {
    let cluster = Cluster::open();
    let (api, name) = (cluster.api(1), unique("lifetime"));
    let (path, dry) = (format!("topics/{name}"), format!("topics/{name}?dry_run=true"));
    let new = json!({"name": name, "partitions": 2, "replication_factor": 1, "configs": {"retention.ms": "1h"}});
    assert_eq!(api.post("topics?dry_run=true", new.clone()).await.status, 200);
    api.get(&path).await.fails(404, "UNKNOWN_TOPIC");
    assert_eq!(api.post("topics", new.clone()).await.status, 201);
    api.post("topics", new).await.fails(409, "TOPIC_ALREADY_EXISTS");

    let change = json!({"partitions": 3, "set": {"cleanup.policy": "compact"}, "unset": ["retention.ms"]});
    api.send_json("PATCH", &dry, change.clone()).await.ok();
    let topic = api.get(&path).await.ok();
    assert_eq!((column(&topic["partitions"], "partition"), &topic["replication_factor"]), (json!([0, 1]), &json!(1)));
    let retention = setting(&topic, "retention.ms");
    assert_eq!((&retention["value"], &retention["source"]), (&json!("3600000"), &json!("topic")));
    assert_ne!(retention["help"], "");

    let altered = api.send_json("PATCH", &path, change).await.ok();
    assert_eq!(column(&altered["partitions"], "partition"), json!([0, 1, 2]));
    assert_eq!(setting(&altered, "cleanup.policy")["value"], "compact");
    assert_eq!(setting(&altered, "retention.ms")["value"], retention["default"]);

    api.send("POST", &format!("{path}/value?key=k"), "v").await.ok();
    let plan = json!({
        "name": name, "topic_id": topic["topic_id"], "partitions": 3, "records": 1,
        "can_be_undone": false, "kept_until_ms": null, "dry_run": true,
    });
    assert_eq!(api.delete(&dry).await.ok(), plan);
    assert_eq!(api.delete(&path).await.ok()["dry_run"], false);
    once(&api, &format!("topics?match={name}"), |list| list["total"] == 0).await;
}

#[tokio::test]
async fn topic_that_asks_for_parcels_without_a_bucket_says_so() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let path = format!("topics/{}", filled_topic(&api, 1, 1).await);
    api.send_json("PATCH", &path, json!({"set": {"flowstone.replication": "bucket"}})).await.ok();
    once(&api, &path, |topic| topic["parcels_unused"].as_str().is_some_and(|why| why.contains("parcels.url"))).await;
    api.send_json("PATCH", &path, json!({"unset": ["flowstone.replication"]})).await.ok();
    once(&api, &path, |topic| topic["parcels_unused"].is_null()).await;
}

#[tokio::test]
async fn protected_topic_refuses_losses_and_their_dry_runs_with_409() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let path = format!("topics/{}", filled_topic(&api, 1, 1).await);
    let protect = async |value: &str| {
        api.send_json("PATCH", &path, json!({"set": {"flowstone.protected": value}})).await.ok();
        once(&api, &path, |topic| topic["protected"] == (value == "true")).await;
    };
    protect("true").await;
    for query in ["", "?dry_run=true"] {
        let shorter = json!({"set": {"retention.ms": "1"}});
        api.delete(&format!("{path}{query}")).await.fails(409, "TOPIC_PROTECTED");
        api.post(&format!("{path}/trim{query}"), json!({"to": "end"})).await.fails(409, "TOPIC_PROTECTED");
        api.send_json("PATCH", &format!("{path}{query}"), shorter).await.fails(409, "TOPIC_PROTECTED");
    }
    protect("false").await;
    assert_eq!(api.delete(&path).await.ok()["records"], 1);
}

#[tokio::test]
async fn mistakes_are_refused_by_name_and_change_nothing() {
    let cluster = Cluster::open();
    let api = cluster.api(2);
    let topic = filled_topic(&api, 1, 1).await;
    for (method, path, body, status, named) in [
        ("DELETE", "topics/T?dryrun=true", "", 400, "`dryrun`"),
        ("DELETE", "topics/T?dry_run=1", "", 400, "`dry_run`"),
        ("DELETE", "topics/T", r#"{"dry_run":true}"#, 400, "body"),
        ("DELETE", "topics/T?now=yes", "", 400, "`now`"),
        ("DELETE", "deleted/topics/T", "", 404, "UNKNOWN_TOPIC"),
        ("DELETE", "deleted/topics/T?id=", "", 400, "not the id of a topic"),
        ("DELETE", "deleted/topics/T?dry_run=true", "", 400, "`dry_run`"),
        ("DELETE", "deleted/topics/-?name=", "", 400, "empty"),
        ("DELETE", "deleted/queues/q?id=", "", 400, "not the id of a queue"),
        ("GET", "deleted/topics?topic=", "", 400, "`topic`"),
        ("POST", "deleted/topics/T/undelete", r#"{"as":""}"#, 400, "`as`"),
        ("POST", "deleted/queues/q/undelete", r#"{"accept_loss":true}"#, 400, "`accept_loss`"),
        ("DELETE", "topics/__consumer_offsets", "", 403, "INTERNAL_TOPIC"),
        ("POST", "topics", r#"{"name":"x","partition":3}"#, 400, "`partition`"),
        ("POST", "topics", r#"{"name":"x","#, 400, "column 12"),
        ("POST", "topics", r#"{"name":"a b"}"#, 400, "INVALID_TOPIC_NAME"),
        ("POST", "topics", r#"{"name":"x","partitions":0}"#, 400, "INVALID_PARTITIONS"),
        ("PATCH", "topics/T", r#"{"set":{"retension.ms":"1"}}"#, 400, "`retention.ms`"),
        ("POST", "topics/T/trim", "{}", 400, "`to`"),
        ("POST", "topics/T/trim", r#"{"to":"-1"}"#, 400, "`to`"),
        ("POST", "topics/T/trim", r#"{"to":"end","dry_run":true}"#, 400, "`dry_run`"),
        ("POST", "topics/T/trim", r#"{"to":"end","partitions":[]}"#, 400, "`partitions`"),
        ("POST", "topics/T/trim", r#"{"to":"end","partitions":null}"#, 400, "null"),
        ("POST", "topics/T/trim", r#"{"to":"end","partitions":[0,7]}"#, 404, "UNKNOWN_PARTITION"),
        ("POST", "leaders", r#"{"topic":"x","partition":0,"to":-1}"#, 400, "-1"),
        ("POST", "cluster/rebalance", r#"{"dry_run":true}"#, 400, "body"),
        ("DELETE", "brokers/one", "", 400, "broker"),
        ("GET", "topics?cursor=x", "", 400, "`cursor`"),
        ("GET", "history?topic=a&group=b", "", 400, "`group`"),
        ("GET", "history?span=week", "", 400, "`span`"),
    ] {
        api.send(method, &path.replace('T', &topic), body).await.fails(status, named);
    }
    assert_eq!(api.get(&format!("topics/{topic}")).await.ok()["partitions"][0]["log_start"], 0);
}

#[tokio::test]
async fn trim_removes_what_its_dry_run_showed_and_nothing_if_one_offset_is_wrong() {
    let cluster = Cluster::open();
    let api = cluster.api(3);
    let topic = filled_topic(&api, 2, 4).await;
    let (trim, dry) = (format!("topics/{topic}/trim"), format!("topics/{topic}/trim?dry_run=true"));
    let starts = async || api.get(&format!("topics/{topic}/offsets?at=start")).await.ok()["items"][0]["offsets"].take();
    assert_eq!(column(&api.post(&dry, json!({"to": "end"})).await.ok()["items"], "to"), json!([4, 4]));
    let exact = |last| json!({"offsets": [{"partition": 0, "offset": 1}, {"partition": 1, "offset": last}]});
    api.post(&trim, exact(5)).await.fails(409, "choose 0 to 4");
    assert_eq!(starts().await, json!([0, 0]));
    api.post(&trim, exact(3)).await.ok();
    let trimmed = api.post(&trim, json!({"to": format!("@{}", FIRST_MS + 2000)})).await.ok();
    assert_eq!((column(&trimmed["items"], "from"), column(&trimmed["items"], "to")), (json!([1, 3]), json!([2, 3])));
    api.post(&trim, json!({"to": "end", "partitions": [1]})).await.ok();
    assert_eq!(starts().await, json!([2, 4]));
}

#[tokio::test]
async fn list_is_sorted_and_continues_on_another_broker() {
    let cluster = Cluster::open();
    let (api, stem) = (cluster.api(1), unique("paged"));
    for (end, partitions) in [("a", 1), ("b", 3), ("c", 2)] {
        let topic = json!({"name": format!("{stem}-{end}"), "partitions": partitions, "replication_factor": 1});
        api.post("topics", topic).await.ok();
    }
    let path = format!("topics?match={}-&sort=-partitions&limit=2", stem.to_uppercase());
    let first = once(&api, &path, |list| list["total"] == 3).await;
    assert_eq!(column(&first["items"], "partitions"), json!([3, 2]));
    let next = format!("{path}&cursor={}", first["cursor"].as_str().expect("more"));
    let last = once(&cluster.api(2), &next, |list| list["total"] == 3).await;
    assert_eq!((column(&last["items"], "name"), &last["cursor"]), (json!([format!("{stem}-a")]), &Value::Null));
    assert_eq!(api.get("topics?match=__cluster").await.ok()["total"], 0);
    assert_eq!(api.get("topics?match=__cluster&internal=true").await.ok()["total"], 1);
}

#[tokio::test]
async fn lists_and_history_show_size_traffic_and_lag() {
    let cluster = Cluster::open();
    let (api, group) = (cluster.api(1), unique("slow"));
    let (topic, other) = (filled_topic(&api, 2, 3).await, filled_topic(&api, 1, 3).await);
    api.post(&format!("groups/{group}/reset"), json!({"to": "1", "topics": [topic, other]})).await.ok();
    let row =
        |list: &Value| list["items"].as_array().and_then(|all| all.iter().find(|it| it["name"] == topic).cloned());
    let path = format!("topics?match={topic}");
    let list = once(&api, &path, |list| row(list).is_some_and(|row| row["groups"][0]["lag"] == 4)).await;
    let row = row(&list).expect("the topic");
    assert_eq!(
        (&row["records"], &row["group_count"], &row["groups"][0]["group"]),
        (&json!(6), &json!(1), &json!(group))
    );
    assert!(row["bytes"].as_u64() > Some(0) && row["groups"][0]["lag_seconds"].as_u64() > Some(86_400), "{row}");

    once(&api, &format!("groups?match={group}"), |list| list["items"][0]["lag"] == 6).await;
    let readers = api.get(&format!("groups?topic={topic}")).await.ok();
    assert_eq!(column(&readers["items"], "lag"), json!([4]));
    assert_eq!(column(&readers["items"][0]["offsets"], "offset"), json!([1, 1]));

    let has_traffic = |history: &Value| {
        let points = history["items"][0]["series"]["records_in"].as_array();
        points.is_some_and(|points| points.iter().any(|point| point.as_f64() > Some(0.0)))
    };
    once(&api, &format!("history?topic={topic}"), has_traffic).await;
    once(&api, "history", has_traffic).await;
    assert_eq!(column(&api.get("history?brokers=true&span=day").await.ok()["items"], "name"), json!(["1", "2", "3"]));
}
