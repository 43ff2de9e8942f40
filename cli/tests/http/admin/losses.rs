//! Follows a lost record from a restore into a mirror, and through the routes and commands that show and acknowledge it.

use std::fs;
use std::path::Path;

use serde_json::json;

use super::once;
use crate::support::Api;
use crate::support::Cluster;

/// Removes the files below `folder` that contain `value`.
fn remove_files_with(folder: &Path, value: &[u8]) {
    for path in fs::read_dir(folder).expect("a folder").flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            remove_files_with(&path, value);
        } else if fs::read(&path).is_ok_and(|bytes| bytes.windows(value.len()).any(|part| part == value)) {
            fs::remove_file(path).expect("removed");
        }
    }
}

#[tokio::test]
async fn lost_key_is_not_absent_in_a_restored_topic_and_its_mirror_until_acknowledged() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let cluster = Cluster::start(&["--archive", folder.path().to_str().expect("text")]);
    let api = cluster.api(1);
    cluster.run(&["topic", "create", "t", "-c", "flowstone.key.index=true", "-c", "retention.ms=-1"]).ok();
    for (key, value) in [("ada", "kept"), ("bob", "soon to be lost")] {
        api.send("PUT", &format!("topics/t/keys/{key}"), value).await.ok();
        api.post("backups", json!({})).await.ok();
    }
    api.delete("topics/t").await.ok();
    remove_files_with(folder.path(), b"soon to be lost");
    api.post("topics/t/restore", json!({"skip_lost": true})).await.ok();
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let (kafka, server) = (&cluster.broker(1)["kafka"], &cluster.ready["server"]);
    let text = format!("name = 'm'\ntopics = ['t']\nprefix = 'm.'\nfrom.kafka = {kafka}\nto.server = {server}\n");
    fs::write(&file, text).expect("written");
    let copier = cluster.begin(&["mirror", "run", file.path().to_str().expect("text")]);

    for (topic, cause) in [("topics/t", "restore"), ("topics/m.t", "source")] {
        let described = once(&api, topic, |it| it["partitions"][0]["high_watermark"] == 2).await;
        assert_eq!(described["partitions"][0]["lost"][0]["cause"], cause);
        api.get(&format!("{topic}/keys/bob")).await.fails(409, "RECORDS_LOST");
        api.get(&format!("{topic}/keys/ada")).await.fails(409, "RECORDS_LOST");
        let stale = api.get(&format!("{topic}/keys/ada?ignore_losses=true")).await;
        assert_eq!(stale.header("flowstone-may-be-stale"), Some("true"));
    }
    drop(copier);
    cluster.run(&["key", "get", "t", "ada"]).fails(1, &["is its newest"]);
    cluster.run(&["key", "get", "t", "ada", "--ignore-losses"]).fails(0, &["may be lost"]);
    let create = async || api.header("if-none-match", "*").send("PUT", "topics/t/keys/bob", "new").await;
    let planned = api.post("topics/t/acknowledge-loss?dry_run=true", json!({})).await.ok();
    assert_eq!(planned["lost"][0]["text"], "offset 1");
    create().await.fails(409, "RECORDS_LOST");
    api.header("idempotency-key", "once").send("PUT", "topics/t/keys/eve", "without a condition").await.ok();
    assert!(cluster.run(&["topic", "describe", "t"]).text().contains("not acknowledged"));

    let health = || cluster.run(&["cluster", "health", "--wait", "1m"]).text();
    let admin = Api::at(cluster.broker(1)["admin"].as_str().expect("an address"));
    let advice = "run `flowstone topic acknowledge-loss";
    assert!(health().contains(&format!("{advice} t`")), "{}", health());
    assert!(admin.get("/metrics").await.text().contains("\nflowstone_lost_ranges_unacknowledged 2\n"));
    cluster.run(&["topic", "acknowledge-loss", "t"]).ok();
    create().await.ok();
    let history = api.get("topics/t/keys/bob/history").await.ok();
    assert_eq!(json!([history["complete"], history["usable"], history["lost_to"]]), json!([false, true, 2]));
    api.post("topics/m.t/acknowledge-loss?partition=0", json!({})).await.ok();
    api.get("topics/m.t/keys/bob").await.fails(404, "UNKNOWN_KEY");
    assert!(!health().contains("records were lost in"), "{}", health());
    assert!(admin.get("/metrics").await.text().contains("\nflowstone_lost_ranges_unacknowledged 0\n"));
}
