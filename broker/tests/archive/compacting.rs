//! Compacted topics whose records are in the archive.

use flowstone_protocol::batch::split_batches;
use flowstone_protocol::{Compression, RecordBatchBuilder, pb, record};

use crate::archive::support::{TIERED, TestArchive, backup, calls, cluster_id, create, offloaded};
use crate::archive::world::{Topic, World, present, soon, until};

/// Produces one batch, and returns the offset after it. A retry may write it twice.
async fn write(world: &World, topic: &Topic, records: &[(&str, Option<&str>)]) -> i64 {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    for (key, value) in records {
        builder.append(present(), Some(key.as_bytes()), value.map(str::as_bytes), []).expect("small");
    }
    let batch = builder.build();
    let first = until("an acknowledgement", async || {
        let leader = world.any().leader(&topic.name, 0).await?;
        world.client(leader).produce(topic, 0, batch.clone()).await.map_err(|error| error.to_string())
    });
    first.await + records.len() as i64
}

/// Returns all records of the replica on `broker` as `key=value`, and tombstones as `key=`.
async fn records(world: &World, broker: i32, topic: &Topic) -> Result<Vec<String>, String> {
    let (end, _) = world.ends(topic, 0).await;
    let set = pb::FetchPartition {
        fetch_id: 1,
        session: 1,
        topic_id: topic.id.clone(),
        last_epoch: -1,
        from_any_replica: true,
        known_high_watermark: end,
        ..Default::default()
    };
    let (mut found, mut next) = (Vec::new(), 0);
    let text = |bytes: Option<bytes::Bytes>| String::from_utf8(bytes.unwrap_or_default().to_vec()).expect("text");
    let take = |answer: &pb::FetchResponse| {
        for (header, batch) in split_batches(answer.batches.clone()).map(Result::unwrap) {
            next = header.next_offset().get();
            if header.data_records() > 0 {
                let records = record::records(batch, 1 << 20).unwrap().map(Result::unwrap);
                found.extend(records.map(|record| format!("{}={}", text(record.key), text(record.value))));
            }
        }
        next
    };
    world.client(broker).fetch(set, end, take).await.map_err(|error| error.to_string())?;
    Ok(found)
}

/// Waits until the replica on `broker` has exactly `expected`. The key `gone` must never have a value at the end.
async fn shrinks_to(world: &World, broker: i32, topic: &Topic, expected: &[&str]) {
    until("compacted records", async || {
        let found = records(world, broker, topic).await?;
        let last = found.iter().rfind(|record| record.starts_with("gone="));
        assert!(last.is_none_or(|last| last == "gone="), "the key has returned on broker {broker}: {found:?}");
        if found == expected { Ok(()) } else { Err(format!("broker {broker}: {found:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_key_never_returns_after_elections_moves_and_restore() {
    let archive = TestArchive::new();
    let (mut world, store) = archive.enabled(3).await;
    let compacted = [("cleanup.policy", "compact"), ("delete.retention.ms", "1"), ("min.cleanable.dirty.ratio", "0")];
    let topic = create(&world, "table", 1, &[&TIERED[..], &compacted].concat()).await.unwrap();
    let end = write(&world, &topic, &[("gone", Some("1")), ("changed", Some("1")), ("kept", Some("1"))]).await;
    offloaded(&world, "table", 0, end).await;
    world.hand_over("table", 0, world.leader(1, "table", 0).await % 3 + 1).await;
    write(&world, &topic, &[("gone", None), ("changed", Some("2"))]).await;
    for broker in 1..=3 {
        shrinks_to(&world, broker, &topic, &["kept=1", "changed=2"]).await;
    }

    world.add_place(4).await;
    archive.give(&mut world, 4, &store);
    world.start(4).await;
    let request = pb::MovePartitionRequest { topic: "table".into(), brokers: vec![4, 1, 2], ..Default::default() };
    until("a move", async || world.any().admin.move_partition(request.clone()).await.map_err(|it| it.to_string()))
        .await;
    world.hand_over("table", 0, 4).await;
    shrinks_to(&world, 4, &topic, &["kept=1", "changed=2"]).await;

    write(&world, &topic, &[("late", Some("1"))]).await;
    backup(&world).await;
    let request = pb::RestoreClusterRequest { cluster_id: cluster_id(&world), ..Default::default() };
    drop(world);
    let (world, _store) = archive.fresh(1).await;
    soon("restore", calls(&world).restore_cluster(request)).await.expect("a restore");
    let topic = Topic { name: topic.name, id: world.described(1, "table").await.topic_id };
    shrinks_to(&world, 1, &topic, &["kept=1", "changed=2", "late=1"]).await;

    // The new cluster compacts the objects of the old one.
    write(&world, &topic, &[("kept", None)]).await;
    shrinks_to(&world, 1, &topic, &["changed=2", "late=1"]).await;
}
