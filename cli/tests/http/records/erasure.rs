//! Tests the routes that erase a key.

use flowstone_test_support::until;
use serde_json::json;

use super::keys::indexed;
use super::{name, topic};
use crate::support::Cluster;

#[tokio::test]
async fn erased_key_is_hidden_and_its_replicas_report() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let key = format!("{}/keys/a%2Fb", indexed(&api, 2).await);
    let (erase, erasure) = (format!("{key}/erase"), format!("{key}/erasure"));
    let stored = api.send("PUT", &key, "secret").await;
    assert_eq!(
        api.send("POST", &format!("{erase}?dry_run=true"), "").await.ok(),
        json!({"had_records": true, "dry_run": true})
    );
    api.header("if-match", "*").send("POST", &erase, "").await.fails(400, "no condition");
    api.get(&erasure).await.fails(404, "never erased");
    cluster.api(2).get(&erasure).await.fails(404, "never erased");

    assert_eq!(api.send("POST", &erase, "").await.ok(), json!({"had_records": true, "dry_run": false}));
    assert_eq!(api.get(&format!("{key}/history")).await.ok()["records"], json!([]));
    let old = stored.header("etag").expect("a tag");
    api.header("if-match", old).send("PUT", &key, "late").await.fails(412, "erased");
    until("the end of the erasure", async || Some(api.get(&erasure).await.ok()).filter(|it| it["records"] == "done"))
        .await;
    api.header("if-none-match", "*").send("PUT", &key, "new").await.ok();

    let keys = key.trim_end_matches("/a%2Fb");
    api.send("PUT", &format!("{keys}/-?key_base64=AAAAAAABEfM"), "a long").await.ok();
    let text = api.send("POST", &format!("{keys}/70131/erase"), "").await.ok();
    assert!(text["warning"].as_str().is_some_and(|warning| warning.contains("key_base64=AAAAAAABEfM")), "{text}");
}

#[tokio::test]
async fn keys_of_several_topics_are_erased_with_a_receipt() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let path = indexed(&api, 2).await;
    let long = format!("{path}/keys/-?key_base64=AAAAAAABEfM");
    api.send("PUT", &long, "a long").await.ok();
    let topic = path.trim_start_matches("topics/");
    let body = json!({"topics": [topic], "keys": ["70131", {"base64": "/w=="}]});
    assert_eq!(api.post("erasures?dry_run=true", body.clone()).await.ok()["topics"][0]["found"][0]["form"], "binary");
    api.post("erasures", json!({"topics": [topic], "keys": ["70131"], "dry_run": true})).await.fails(400, "dry_run");
    api.post("erasures", json!({"topics": ["absent-.*"], "keys": ["k"]})).await.fails(404, "no topic matches");
    api.post("erasures/status", body.clone()).await.fails(404, "never erased");

    let report = api.post("erasures", json!({"topics": ["absent", topic], "file_base64": "NzAxMzENCg=="})).await.ok();
    assert_eq!((&report["result"], &report["had_records"]), (&json!("incomplete"), &json!(true)));
    assert_eq!(api.get(&long).await.status, 404);
    assert_eq!(report["key_file"], json!({"lines": 1, "keys": 1, "repeated_keys": 0, "skipped": []}));
    let receipt = until("the end of the erasure", async || {
        Some(api.post("erasures/status?omit_keys=true", body.clone()).await.ok()).filter(|it| it["records"] == "done")
    });
    let key = receipt.await["keys"][0].clone();
    assert_eq!((&key["key"], &key["erased_records"]), (&json!(null), &json!(1)));

    let listed = until("the erasure in the list", async || {
        let list = api.get("erasures").await.ok();
        list["items"].as_array()?.iter().find(|item| item["topic"] == topic && item["records"] == "done").cloned()
    });
    assert_eq!(listed.await["has_tombstones"], true);
}

#[tokio::test]
async fn single_key_is_refused_until_its_dead_letter_is_erased() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let (path, letters) = (indexed(&api, 1).await, topic(&api, 2).await);
    let (jobs, dead) = (name(&path), name(&letters));
    let configs = json!({"errors.deadletterqueue.topic.name": dead});
    api.post("queues", json!({"name": jobs, "topics": [jobs], "configs": configs})).await.ok();
    api.post(&format!("{letters}/records"), json!({"records": [{"key": "ann", "value": "secret"}]})).await.ok();
    for key in ["ann", "bob"] {
        api.send("PUT", &format!("{path}/keys/{key}"), "secret").await.ok();
    }

    let erase = format!("{path}/keys/ann/erase");
    api.send("POST", &erase, "").await.fails(400, dead);
    api.send("POST", &format!("{path}/keys/bob/erase"), "").await.ok();
    api.post("erasures", json!({"topics": [dead], "keys": ["ann"]})).await.ok();
    assert_eq!(api.send("POST", &erase, "").await.ok()["had_records"], true);
}
