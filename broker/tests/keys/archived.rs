//! Indexed topics whose old records are only in the archive: backups, restores and moves.

use flowstone_client::archive::RestoreTopic;
use flowstone_client::{Client, ErrorCode, Event, NewTopic, Record};
use tempfile::TempDir;

use crate::keys::support::*;
use crate::keys::world::{World, soon, until};

async fn with_archive(brokers: i32) -> (TempDir, World, Client) {
    let archive = tempfile::tempdir().expect("a temporary folder");
    let world = cluster(brokers, &[("archive.url", &archive.path().to_string_lossy())]).await;
    let client = client(&world).await;
    client.archive().enable().await.expect("the archive works");
    (archive, world, client)
}

/// Makes `topic` offload its segments as soon as they are full.
fn tiered(topic: NewTopic) -> NewTopic {
    topic.replicas(1).config("segment.bytes", "65536").config("local.retention.bytes", "1")
}

/// Produces large records until the records that partition 0 has now are only in the archive.
async fn push_out(world: &World, client: &Client, topic: &str) {
    let describe = async || world.described(1, topic).await.partitions.remove(0);
    let end = describe().await.high_watermark;
    until("offloaded segments", async || {
        let partition = describe().await;
        if partition.local_start >= Some(end) {
            return Ok(());
        }
        if partition.high_watermark < partition.archived_end.unwrap_or(0).max(end) + 4 {
            produce(client, Record::to(topic).key("filler").value(vec![b'-'; 40_000])).await.expect("stored");
        }
        Err(format!("{partition:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offloaded_keys_are_found_after_a_move_and_after_a_restore() {
    let (_archive, mut world, client) = with_archive(2).await;
    let keys = create(&client, tiered(indexed("accounts", 1))).await;
    put(&keys, "ada", "opened").await;
    let version = put(&keys, "ada", "paid").await;
    push_out(&world, &client, "accounts").await;
    assert_eq!(values(&keys, "ada").await, ["opened", "paid"]);

    // A stop writes the run that the new replica copies.
    let first = world.leader(1, "accounts", 0).await;
    world.stop(first).await;
    world.start(first).await;
    let other = 3 - first;
    for brokers in [&[first, other][..], &[other]] {
        caught_up(&keys).await;
        client.admin().move_partition("accounts", 0, brokers).await.expect("planned");
        until("the end of the move", async || {
            let moves = client.admin().list_moves().await.map_err(|error| error.to_string())?;
            if moves.is_empty() { Ok(()) } else { Err(format!("{moves:?}")) }
        })
        .await;
    }
    keys.append("ada", version, [Event::new("moved")]).await.expect("the version still holds");
    assert_eq!(values(&keys, "ada").await, ["opened", "paid", "moved"]);
    assert_eq!(metric(&world, other, "key_index_copies_total").await, 1);
    assert_verified(&keys).await;

    until("a complete backup", async || {
        let backup = client.archive().create_backup().await.map_err(|error| error.to_string())?;
        backup.partial.map_or(Ok(()), Err)
    })
    .await;
    let after = put(&keys, "ada", "after the backup").await;
    let restore = RestoreTopic::new("accounts").new_name("restored");
    soon("the restore", client.archive().restore_topic(restore)).await.expect("restored");
    let restored = client.keys("restored");
    assert_eq!(values(&restored, "ada").await, ["opened", "paid", "moved"]);
    assert_refused(restored.append("ada", after, [Event::new("late")]).await, ErrorCode::KeyChanged, "another topic");
    restored.update("ada", |history| Ok([Event::json(&history.records().len())?])).await.expect("stored");
    assert_eq!(value(&restored, "ada").await.as_deref(), Some("3"));
    assert_verified(&restored).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits until calls give up, and until the index tries the archive again"]
async fn index_that_is_being_built_says_so_while_plain_writes_go_on() {
    let (archive, world, client) = with_archive(1).await;
    let keys = create(&client, tiered(plain("old", 1))).await;
    produce(&client, Record::to("old").key("ada").value("offloaded")).await.expect("stored");
    push_out(&world, &client, "old").await;
    let away = world.home.path().join("away");
    std::fs::rename(archive.path(), &away).expect("the archive is gone");

    set_index(&client, "old", true).await;
    assert_refused(keys.clone().timeout(BRIEFLY).get("ada").await, ErrorCode::IndexNotReady, "");
    assert!(!keys.status().await.expect("described")[0].is_ready);
    assert_eq!(metric(&world, 1, "key_indexes_not_ready").await, 1);
    produce(&client, Record::to("old").key("ada").value("meanwhile")).await.expect("stored");

    std::fs::rename(&away, archive.path()).expect("the archive is back");
    assert_eq!(values(&keys, "ada").await, ["offloaded", "meanwhile"]);
}
