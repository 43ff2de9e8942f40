//! Uploads while the store fails, and while leaders change.

use crate::archive::support::{Fault, TIERED, TestArchive, backup, create, offloaded, status};
use crate::archive::world::until;

#[tokio::test(flavor = "multi_thread")]
async fn records_stay_local_while_store_fails_and_deposed_leader_proposes_no_object() {
    let archive = TestArchive::new();
    let (world, store) = archive.enabled(3).await;
    let topic = create(&world, "events", 1, &TIERED).await.unwrap();

    store.strike(Fault::Fail, "/objects/");
    world.produce(&topic, 0, "first").await;
    until("the cause in the status", async || {
        let brokers = status(&world).await.brokers;
        let is_named = brokers.iter().any(|it| it.error.contains("the test has failed") && it.pending_bytes > 0);
        if is_named { Ok(()) } else { Err(format!("{brokers:?}")) }
    })
    .await;
    world.produce(&topic, 0, "second").await;
    assert_eq!(world.values(&topic, 0).await, ["first", "second"]);
    assert_eq!(world.described(1, "events").await.partitions[0].local_start, Some(0));

    // The leader loses and regains its leadership after a put. A sweep may have deleted the object in between.
    let leader = world.leader(1, "events", 0).await;
    store.strike(Fault::HoldAnswer, "/objects/");
    let orphan = until("an object", async || {
        let mut files = archive.files("/objects/").into_iter();
        files.find(|file| file.extension().is_none()).ok_or("none".to_owned())
    })
    .await;
    world.hand_over("events", 0, leader % 3 + 1).await;
    world.hand_over("events", 0, leader).await;
    let end = world.produce(&topic, 0, "third").await + 1;
    store.heal();
    offloaded(&world, "events", 0, end).await;
    std::fs::remove_file(orphan).unwrap();
    assert_eq!(world.values(&topic, 0).await, ["first", "second", "third"]);

    // The batches with which leaders begin their terms wait for no upload.
    let quiet = create(&world, "quiet", 2, &[]).await.unwrap();
    world.produce(&quiet, 0, "only").await;
    let pending = async || status(&world).await.brokers.iter().map(|broker| broker.pending_bytes).sum::<u64>();
    until("a pending record", async || if pending().await > 0 { Ok(()) } else { Err("none".to_owned()) }).await;
    backup(&world).await;
    until("nothing pending", async || match pending().await {
        0 => Ok(()),
        bytes => Err(format!("{bytes} bytes")),
    })
    .await;
}
