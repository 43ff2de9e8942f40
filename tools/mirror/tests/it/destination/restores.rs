//! Mirror topics and frozen topics in backups and restores.

use flowstone_client::archive::{RestoreCluster, RestoreTopic};
use flowstone_client::{AlterTopic, Client, ErrorCode, NewTopic, Position};
use flowstone_protocol::pb;

use super::{MIRROR, committed, copy_offset, names, report, target};
use crate::support::{Target, assert_refused, client, cluster, records, send};
use crate::world::{present, until};

/// Waits until a restored topic, whose leader may not have written its writers yet, takes a record.
async fn write(client: &Client, topic: &str) {
    until("a write", async || send(client, topic, 0, &["own"]).await.map_err(|error| error.to_string())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_cluster_has_its_mirrors_promotions_and_frozen_topics() {
    let archive = tempfile::tempdir().expect("a temporary folder");
    let settings = [("archive.url", archive.path().to_str().expect("UTF-8"))];
    let mut old = cluster(1, &settings).await;
    let before = client(&old).await;
    before.archive().enable().await.expect("enabled");
    let synced_at = present().get();
    for name in ["live", "promoted", "unarchived"] {
        let topic = target(&before, name, 1).await;
        let request = pb::AppendCopiedRequest { source_epoch: 4, ..topic.request(0, 0, &["a", "b"]) };
        assert_eq!(topic.append(request).await.error, None);
        report(&topic, synced_at, Vec::new()).await;
    }
    let off = AlterTopic::new("unarchived").set("remote.storage.enable", "false");
    before.admin().alter_topic(off).await.expect("changed");
    before.mirrors().end(MIRROR, &names(&["promoted"]), false).await.expect("promoted");
    assert_eq!(copy_offset(&target(&before, "live", 1).await, "copied", 1).await, Ok(0));
    before.admin().reset_offsets("own", &[Position::new("live", 0, 1)], false).await.expect("committed");
    before.admin().create_topic(NewTopic::new("frozen")).await.expect("created");
    before.mirrors().freeze(&names(&["frozen"]), false).await.expect("frozen");
    until("a complete backup", async || {
        before.archive().create_backup().await.map_err(|error| error.to_string())?.partial.map_or(Ok(()), Err)
    })
    .await;

    let beside = before.archive().restore_topic(RestoreTopic::new("live").new_name("beside")).await.expect("restored");
    assert!(beside.warnings.iter().any(|it| it.contains("no longer part of a mirror")), "{:?}", beside.warnings);
    write(&before, "beside").await;
    assert_eq!(records(&before, "beside", 0).await.len(), 3);
    old.kill(1).await;

    let new = cluster(1, &settings).await;
    let after = client(&new).await;
    let done = after.archive().restore_cluster(RestoreCluster::new(before.cluster_id())).await.expect("restored");
    for warning in ["`frozen`: still frozen", "`live`, `unarchived`: still read-only"] {
        assert!(done.warnings.iter().any(|it| it.contains(warning)), "{warning}: {:?}", done.warnings);
    }
    assert_refused(send(&after, "frozen", 0, &["x"]).await, ErrorCode::TopicReadOnly, "frozen");
    assert_refused(send(&after, "live", 0, &["x"]).await, ErrorCode::TopicReadOnly, MIRROR);
    assert_refused(send(&after, "unarchived", 0, &["x"]).await, ErrorCode::TopicReadOnly, MIRROR);
    write(&after, "promoted").await;
    let mirror = after.mirrors().describe(MIRROR).await.expect("answered").expect("restored");
    assert_eq!((mirror.synced_at_ms, mirror.skipped_offsets), (Some(synced_at), 2));

    let live: Target = target(&after, "live", 1).await;
    let request = pb::AppendCopiedRequest { source_epoch: 4, previous_epoch: 4, ..live.request(0, 2, &["c"]) };
    assert_eq!(live.append(request).await.error, None);
    assert_eq!(records(&after, "live", 0).await, [(0, "a".to_owned()), (1, "b".to_owned()), (2, "c".to_owned())]);
    assert_eq!((copy_offset(&live, "copied", 3).await, copy_offset(&live, "own", 3).await), (Ok(0), Ok(1)));
    assert_eq!((committed(&after, "copied").await, committed(&after, "own").await), (vec![3], vec![1]));
}
