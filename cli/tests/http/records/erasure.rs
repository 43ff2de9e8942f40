//! Tests the routes that erase a key.

use flowstone_test_support::until;
use serde_json::json;

use super::keys::indexed;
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
