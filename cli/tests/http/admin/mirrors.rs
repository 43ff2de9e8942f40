//! Tests the routes of mirrors with a real copier, and freezing.

use serde_json::{Value, json};

use super::{column, filled_topic, once};
use crate::support::{Cluster, unique};

#[tokio::test]
async fn mirror_is_listed_refuses_records_and_says_why_it_has_stopped() {
    let cluster = Cluster::open();
    let api = cluster.api(2);
    let (source, mirror) = (filled_topic(&api, 1, 2).await, unique("edge"));
    let (copy, path) = (format!("topics/{mirror}.{source}"), format!("mirrors/{mirror}"));
    api.get(&path).await.fails(404, "NOT_A_MIRROR");
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let (kafka, server) = (&cluster.broker(1)["kafka"], &cluster.ready["server"]);
    let text = format!(
        "name = '{mirror}'\ntopics = ['{source}']\nprefix = '{mirror}.'\nfrom.kafka = {kafka}\nto.server = {server}\n"
    );
    std::fs::write(&file, text).expect("written");
    let _copier = cluster.begin(&["mirror", "run", file.path().to_str().expect("text")]);

    let described = once(&api, &path, |it| it["synced_at_ms"].is_i64() && it["lag_offsets"] == 0).await;
    let origin = &described["topics"][0]["origin"];
    assert_eq!(
        (&origin["source_topic"], &described["topics"][0]["partitions"][0]["stopped"]),
        (&json!(source), &Value::Null)
    );
    let listed = api.get(&format!("mirrors?match={mirror}&sort=-lag_offsets")).await.ok();
    assert_eq!(column(&listed["items"], "name"), json!([mirror]));
    assert_eq!(&api.get(&copy).await.ok()["mirror"], origin);
    assert_eq!(api.get(&format!("topics?match={mirror}.")).await.ok()["items"][0]["mirror"], mirror);
    api.send("POST", &format!("{copy}/value"), "v").await.fails(409, "TOPIC_READ_ONLY");
    let shown = cluster.run(&["topic", "describe", &format!("{mirror}.{source}")]).text();
    assert!(shown.contains(&format!("{mirror}, from topic {source} of cluster")), "{shown}");

    api.delete(&format!("topics/{source}")).await.ok();
    let stopped = once(&api, &path, |it| it["partitions_stopped"] == 1).await;
    assert!(stopped["topics"][0]["partitions"][0]["stopped"].is_string(), "{stopped}");
    once(&api, "cluster/health", |health| health["mirror_problems"].to_string().contains(&mirror)).await;
    api.delete(&copy).await.ok();
}

#[tokio::test]
async fn frozen_topic_refuses_records_until_it_is_unfrozen() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let name = filled_topic(&api, 1, 0).await;
    let (topic, freeze) = (format!("topics/{name}"), format!("topics/{name}/freeze"));
    let write = async || api.send("POST", &format!("{topic}/value"), "v").await;
    api.post(&freeze, json!({"dry_run": true})).await.fails(400, "takes no body");
    assert_eq!(api.post(&format!("{freeze}?dry_run=true"), json!({})).await.ok()["dry_run"], true);
    assert_eq!(write().await.ok()["offset"], 0);

    assert_eq!(api.post(&freeze, json!({})).await.ok()["result"], "frozen");
    api.delete(&format!("{freeze}?dry_run=true")).await.ok();
    write().await.fails(409, "TOPIC_READ_ONLY");
    once(&api, &topic, |described| described["frozen"] == true).await;
    let is_frozen = |row: &Value| row["name"] == name && row["frozen"] == true;
    let has_row = |list: &Value| list["items"].as_array().is_some_and(|rows| rows.iter().any(is_frozen));
    once(&api, &format!("topics?match={name}"), has_row).await;
    assert!(cluster.run(&["topic", "describe", &name]).text().contains("flowstone topic unfreeze"));

    api.delete(&freeze).await.ok();
    assert_eq!(write().await.ok()["offset"], 1);
}
