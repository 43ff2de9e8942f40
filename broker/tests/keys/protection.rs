//! A protected topic with other features: erasure, the archive and restores.

use flowstone_client::archive::RestoreTopic;
use flowstone_client::keys::ErasureState;
use flowstone_client::{AlterTopic, ErrorCode};

use crate::keys::support::*;
use crate::keys::world::until;

#[tokio::test(flavor = "multi_thread")]
async fn protected_topic_erases_keys_stays_archived_and_is_restored_protected() {
    let archive = tempfile::tempdir().expect("a temporary folder");
    let world = cluster(1, &[("archive.url", archive.path().to_str().expect("UTF-8"))]).await;
    let client = client(&world).await;
    client.archive().enable().await.expect("enabled");
    let keys = create(&client, indexed("people", 1).config("flowstone.protected", "true")).await;
    put(&keys, "ada", "secret").await;
    put(&keys, "bob", "stays").await;
    assert!(keys.erase("ada").await.expect("erased").had_records);
    until("the end of the erasure", async || match keys.erasure("ada").await {
        Ok(Some(erasure)) if erasure.records == ErasureState::Done => Ok(()),
        other => Err(format!("{other:#?}")),
    })
    .await;
    assert_eq!(value(&keys, "ada").await, None);
    assert_eq!(value(&keys, "bob").await.as_deref(), Some("stays"));

    let unarchived = AlterTopic::new("people").set("remote.storage.enable", "false");
    assert_refused(client.admin().alter_topic(unarchived).await, ErrorCode::TopicProtected, "remote.storage.enable");
    until("a complete backup", async || {
        client.archive().create_backup().await.map_err(|error| error.to_string())?.partial.map_or(Ok(()), Err)
    })
    .await;
    let restored = client.archive().restore_topic(RestoreTopic::new("people").new_name("beside")).await;
    let warnings = restored.expect("restored").warnings;
    assert!(warnings.iter().any(|warning| warning.contains("still protected")), "{warnings:?}");
    assert_refused(client.admin().delete_topic("beside").await, ErrorCode::TopicProtected, "deleted");
}
