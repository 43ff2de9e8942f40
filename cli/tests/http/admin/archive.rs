//! Tests the routes for backups and restores.

use serde_json::{Value, json};

use super::{column, filled_topic, once};
use crate::support::Cluster;

#[tokio::test]
async fn topic_and_cluster_are_restored_from_a_backup() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let flags = ["--archive", folder.path().to_str().expect("text")];
    let (old, new) = (Cluster::start(&flags), Cluster::start(&flags));
    let api = old.api(1);
    assert_eq!(api.post("archive/enable?dry_run=true", json!({})).await.ok()["was_enabled"], true);
    // The next regular backup is then five minutes away.
    api.post("backups", json!({})).await.ok();
    let topic = filled_topic(&api, 2, 3).await;
    let backup = api.post("backups", json!({})).await.ok();
    let status = api.get("archive").await.ok();
    assert_eq!((&status["newest_complete"], &status["problems"]), (&backup, &json!([])));
    assert_eq!(api.get("cluster/health").await.ok()["archive"]["newest"], backup);
    let verified = api.post("backups/verify", json!({"backup": backup["number"], "read": true})).await.ok();
    assert_eq!((&verified["objects"], &verified["faults"]), (&json!(2), &json!([])));

    let restore = format!("topics/{topic}/restore");
    api.post(&restore, json!({})).await.fails(409, "TOPIC_ALREADY_EXISTS");
    assert_eq!(api.post(&format!("{restore}?dry_run=true"), json!({"as": "copy"})).await.ok()["dry_run"], true);
    api.get("topics/copy").await.fails(404, "UNKNOWN_TOPIC");
    assert_eq!(api.post(&restore, json!({"as": "copy"})).await.ok()["topics"][0]["records"], 6);
    let listed = api.get(&format!("backups?topic={topic}&retention=0s")).await.ok();
    assert_eq!(
        (&listed["backups"][0]["topic"]["partitions"], &listed["expiry"]["deleted_topics"]),
        (&json!(2), &json!([]))
    );
    let all = json!({"as": "all", "at": backup["at"], "with_groups": true, "read": true, "skip_lost": true});
    let planned = api.post(&format!("{restore}?dry_run=true"), all).await.ok();
    assert_eq!((&planned["backup"], &planned["topics"][0]["lost"]), (&backup, &json!([])));
    api.post(&restore, json!({"as": "early", "at": 1})).await.fails(404, "no backup from that time");
    let copy = once(&api, "topics/copy", |it| column(&it["partitions"], "local_start") == json!([3, 3])).await;
    assert_eq!(copy["origins"][0]["end_offsets"], json!([3, 3]));

    let (drill, id) = (new.api(1), status["cluster_id"].as_str().expect("text"));
    assert_eq!(drill.get(&format!("backups?cluster={id}")).await.ok()["backups"][0], backup);
    drill.post("cluster/restore", json!({"cluster": id, "at": 1})).await.fails(404, "no backup from that time");
    let other = "00000000-0000-0000-0000-000000000009";
    for missing in [
        api.post("backups/verify", json!({"backup": 999})).await,
        api.post(&restore, json!({"as": "none", "backup": 999})).await,
        api.get(&format!("backups?cluster={other}")).await,
        api.post("archive/adopt", json!({"cluster": other})).await,
        api.delete("holds/nothing").await,
        drill.post("cluster/restore", json!({"cluster": id, "backup": 999})).await,
    ] {
        missing.fails(404, "UNKNOWN_BACKUP");
    }
    let restored = drill.post("cluster/restore", json!({"cluster": id, "backup": backup["number"]})).await.ok();
    assert_eq!(column(&restored["topics"], "name"), json!([topic]));
    assert_eq!(
        column(&drill.get(&format!("topics/{topic}/records")).await.ok()["records"], "value"),
        json!(vec!["v"; 6])
    );
    drill.post("archive/adopt?dry_run=true", json!({"cluster": id})).await.fails(400, "INVALID_REQUEST");
    let own = api.post("archive/adopt?dry_run=true", json!({"cluster": id})).await.ok();
    assert_eq!(own["cluster"]["cluster_id"], id);
    drop(new);

    let release = format!("holds/{}?force=true", restored["hold"].as_str().expect("text"));
    let is_held = async || {
        let holds = column(&api.get("backups").await.ok()["holds"], "name");
        holds.as_array().expect("a list").contains(&restored["hold"])
    };
    api.delete(&format!("{release}&dry_run=true")).await.ok();
    assert!(is_held().await);
    assert_eq!(api.delete(&release).await.ok()["hold"]["topic"], Value::Null);
    assert!(!is_held().await);
}

#[tokio::test]
async fn empty_names_and_backup_0_are_not_taken_for_defaults() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    api.get("backups?cluster=").await.fails(400, "is empty");
    api.post("archive/adopt", json!({"cluster": ""})).await.fails(400, "is empty");
    api.post("cluster/restore", json!({"cluster": "a", "backup": 0})).await.fails(400, "nonzero");
    api.post("topics/t/restore", json!({"as": ""})).await.fails(400, "is empty");
    api.post("topics/t/restore", json!({"dry_run": true})).await.fails(400, "unknown field");
}

#[tokio::test]
async fn emptied_directory_is_started_afresh_only_with_a_confirmation() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let cluster = Cluster::start(&["--archive", folder.path().to_str().expect("text")]);
    let api = cluster.api(1);
    let id = folder.path().join(api.get("archive").await.ok()["cluster_id"].as_str().expect("text")).join("id");
    std::fs::remove_file(&id).expect("removed");
    let planned = api.post("archive/afresh?dry_run=true", json!({"confirmed": true})).await.ok();
    assert_eq!((&planned["needs_confirmation"], &planned["only_in_old"]), (&json!(true), &json!([])));
    api.post("archive/afresh", json!({})).await.fails(400, "INVALID_REQUEST");
    assert!(!id.exists());
    assert_eq!(api.post("archive/afresh", json!({"confirmed": true})).await.ok()["is_afresh"], true);
    assert!(id.exists());
}
