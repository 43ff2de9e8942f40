//! Groups and transactions.

use std::time::Duration;

use flowstone_client::Record;
use serde_json::{Value, json};

use super::{FIRST_MS, column, filled_topic, once};
use crate::support::{Cluster, encoded, unique};

#[tokio::test]
async fn reset_stores_the_offsets_of_its_plan_although_records_arrive() {
    let cluster = Cluster::open();
    let (api, group) = (cluster.api(2), format!("groups/{}", unique("moved")));
    let topic = filled_topic(&api, 2, 4).await;
    let (reset, dry) = (format!("{group}/reset"), format!("{group}/reset?dry_run=true"));
    api.post(&reset, json!({"to": "start"})).await.fails(404, "UNKNOWN_GROUP");
    api.post(&reset, json!({"to": format!("@{}", FIRST_MS + 3000), "topics": [topic]})).await.ok();
    let back = api.post(&dry, json!({"to": "start", "partitions": [1]})).await.ok();
    assert_eq!(back["items"], json!([{"topic": topic, "partition": 1, "from": 3, "to": 0, "records": -3}]));
    let plan = api.post(&dry, json!({"to": "end"})).await.ok();
    assert_eq!(column(&plan["items"], "records"), json!([1, 1]));
    assert_eq!(column(&api.get(&group).await.ok()["offsets"], "offset"), json!([3, 3]));

    api.post(&format!("topics/{topic}/records"), json!({"records": [{"partition": 0, "value": "late"}]})).await.ok();
    let exact = |it: &Value| json!({"topic": it["topic"], "partition": it["partition"], "offset": it["to"]});
    let offsets: Vec<_> = plan["items"].as_array().expect("a list").iter().map(exact).collect();
    assert_eq!(column(&api.post(&reset, json!({"offsets": offsets})).await.ok()["items"], "from"), json!([3, 3]));
    let at = |partition, offset| json!({"topic": topic, "partition": partition, "offset": offset});
    let beyond = json!({"offsets": [at(0, 0), at(1, 9)]});
    api.post(&reset, beyond).await.fails(409, "OFFSET_OUT_OF_RANGE");
    let offsets = &api.get(&group).await.ok()["offsets"];
    assert_eq!((column(offsets, "offset"), column(offsets, "lag")), (json!([4, 4]), json!([1, 0])));
    assert_eq!(offsets[1]["lag_seconds"], 0);
}

#[tokio::test]
async fn group_with_members_is_not_changed_and_the_refusal_names_them() {
    let cluster = Cluster::open();
    let (api, name) = (cluster.api(1), unique("busy"));
    let (topic, group) = (filled_topic(&api, 1, 2).await, format!("groups/{name}"));
    let consumer = cluster.client().await.group(&name).topic(&topic).commit_manually().join().await.expect("it joins");
    let member = consumer.member_id();
    let described = once(&api, &group, |group| group["offsets"][0]["end"] == 2).await;
    assert_eq!((&described["offsets"][0]["offset"], &described["offsets"][0]["lag"]), (&Value::Null, &json!(2)));
    assert_eq!(column(&described["members"], "member_id"), json!([member]));

    for (members, total) in [(true, 1), (false, 0)] {
        assert_eq!(api.get(&format!("groups?match={name}&members={members}")).await.ok()["total"], total);
    }

    let to_end = json!({"to": "end", "topics": [topic]});
    assert_eq!(api.post(&format!("{group}/reset?dry_run=true"), to_end.clone()).await.ok()["members"], json!([member]));
    for refused in [
        api.post(&format!("{group}/reset"), to_end.clone()).await,
        api.delete(&format!("{group}?dry_run=true")).await,
        api.delete(&group).await,
    ] {
        assert_eq!(refused.fails(409, &member)["members"], json!([member]));
    }
    consumer.leave(Duration::from_secs(30)).await.expect("it leaves");
    assert_eq!(api.post(&format!("{group}/reset"), to_end).await.ok()["members"], json!([]));
}

#[tokio::test]
async fn member_is_removed_and_then_the_offsets_of_its_topic() {
    let cluster = Cluster::open();
    let (api, name) = (cluster.api(1), unique("stuck"));
    let (topic, group) = (filled_topic(&api, 1, 2).await, format!("groups/{name}"));
    let to_end = json!({"to": "end", "topics": [topic, filled_topic(&api, 1, 0).await]});
    api.post(&format!("{group}/reset"), to_end.clone()).await.ok();
    // The lists of groups may lag behind.
    once(&api, &format!("groups?topic={topic}"), |groups| groups["total"] == 1).await;
    let slip = format!("{}/reset", group.replace("stuck", "stukc"));
    api.post(&slip, to_end.clone()).await.fails(404, &format!("did you mean `{name}`"));
    api.post(&format!("{slip}?create=true"), to_end).await.ok();

    let client = cluster.client().await;
    let member = client.group(&name).topic(&topic).instance_id("host-7").join().await.expect("it joins");
    let offsets = format!("{group}/offsets/{topic}");
    api.delete(&offsets).await.fails(409, "GROUP_NOT_EMPTY");
    member.close(Duration::from_secs(30)).await.expect("it keeps its place");
    api.delete(&format!("{group}/members?member=host-8")).await.fails(404, "host-8");
    api.delete(&format!("{group}/members?member=host-7")).await.ok();
    api.delete(&offsets).await.ok();
    let left = api.get(&group).await.ok();
    assert_eq!((&left["members"], column(&left["offsets"], "offset")), (&json!([]), json!([0])));
}

#[tokio::test]
async fn group_with_any_name_is_listed_opened_and_deleted() {
    let cluster = Cluster::open();
    let api = cluster.api(3);
    let topic = filled_topic(&api, 1, 0).await;
    for name in ["..", "a/b", "-", "<b>\u{202e}?&#%"] {
        let named = format!("name={}", encoded(name));
        api.post(&format!("groups/-/reset?{named}"), json!({"to": "start", "topics": [topic]})).await.ok();
        assert_eq!(column(&api.get(&format!("groups?topic={topic}")).await.ok()["items"], "group"), json!([name]));
        api.delete(&format!("groups/-?{named}&dry_run=true")).await.ok();
        assert_eq!(api.get(&format!("groups/-?{named}")).await.ok()["group"], name);
        api.delete(&format!("groups/-?{named}")).await.ok();
        api.get(&format!("groups/-?{named}")).await.fails(404, "UNKNOWN_GROUP");
    }
}

#[tokio::test]
async fn open_transaction_is_listed_and_aborted() {
    let cluster = Cluster::open();
    let (api, id) = (cluster.api(2), unique("hanging"));
    let (topic, path) = (filled_topic(&api, 1, 0).await, format!("transactions/{id}"));
    let mut producer = cluster.client().await.producer().transactional_id(&id).build().await.expect("an id");
    api.get("transactions/never-used").await.fails(404, "UNKNOWN_TRANSACTION");
    let count = async |only: &str| api.get(&format!("transactions?match={id}{only}")).await.ok()["total"].clone();
    assert_eq!((count("").await, count("&open=true").await), (json!(1), json!(0)));
    api.post(&format!("{path}/abort?dry_run=true"), json!({})).await.fails(409, "nothing to abort");

    let transaction = producer.begin().await.expect("it begins");
    drop(transaction.send(Record::to(&topic).value("v")).await.expect("it is taken"));
    transaction.flush().await.expect("it is written");
    api.post(&format!("{path}/abort?dry_run=true"), json!({})).await.ok();
    assert_eq!((count("&open=true").await, count("&hanging=1h").await), (json!(1), json!(0)));
    assert_eq!(api.get(&path).await.ok()["written"], json!([{"topic": topic, "partition": 0}]));
    api.post(&format!("{path}/abort"), json!({})).await.ok();
    assert!(transaction.commit().await.is_err());
}
