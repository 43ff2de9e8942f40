//! Tests of damaged files. The error must name the position of the damage, and all other data must stay readable.

use std::path::PathBuf;

use flowstone_protocol::{ErrorCode, pb};

use crate::single::world::*;

/// Returns the paths of a partition's segments, the oldest first.
fn segments(world_data: &std::path::Path, topic: &Topic, partition: i32) -> Vec<PathBuf> {
    let id = uuid::Uuid::from_slice(&topic.id).expect("16 bytes");
    let folder = world_data.join("data/topics").join(id.to_string()).join(partition.to_string());
    let mut found: Vec<PathBuf> = std::fs::read_dir(folder)
        .expect("readable")
        .map(|entry| entry.expect("readable").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
        .collect();
    found.sort();
    found
}

#[tokio::test]
async fn flipped_bit_in_sealed_segment_is_reported_with_its_position() {
    let mut world = World::new().await;
    let configs = [("segment.bytes", "300000"), ("max.message.bytes", "100000")];
    let topic = world.create_with("orders", 2, &configs).await.expect("created");
    let value = "x".repeat(40_000);
    for partition in [0, 1] {
        for _ in 0..20 {
            world.produce(&topic, partition, batch(&[&value])).await.expect("stored");
        }
    }
    let dir = world.stop().await;
    let sealed = segments(dir.path(), &topic, 0);
    assert!(sealed.len() >= 3, "{sealed:?}");
    let mut bytes = std::fs::read(&sealed[1]).expect("readable");
    // The damage is in the middle of one disk read, and some whole batches precede it in the same segment.
    let at = bytes.len() * 5 / 8;
    bytes[at] ^= 1;
    std::fs::write(&sealed[1], bytes).expect("written");

    let mut world = World::at(dir, &[]).await;
    let mut fetcher = world.fetcher().await;
    fetcher.set(0, &topic, 0, 0, 64 << 20).await;
    fetcher.set(1, &topic, 1, 0, 0).await;
    let (mut before, mut other) = (Vec::new(), Vec::new());
    let mut error = None;
    while other.len() < 20 || error.is_none() {
        let response = fetcher.response().await.expect("the stream goes on");
        match (response.fetch_id, response.error) {
            (0, Some(detail)) => error = Some(flowstone_protocol::Error::from_detail(&detail)),
            (0, None) => before.extend(records(&response.batches, 0)),
            (_, None) => other.extend(records(&response.batches, 0)),
            (_, Some(detail)) => panic!("{detail:?}"),
        }
    }
    let error = error.expect("told");
    assert_eq!(error.code, ErrorCode::CorruptLog);
    let segment = sealed[1].file_name().expect("a name").to_string_lossy().into_owned();
    assert!(error.message.contains(&segment), "{} names {segment}", error.message);
    assert!(error.message.contains("position") && error.message.contains("offset"), "{}", error.message);
    // The reader has received all records before the damage.
    let last = before.last().expect("some").0;
    assert!(error.message.contains(&format!("(offset {})", last + 1)), "read to {last}, and: {}", error.message);
    // Records after the damage are still readable, and the partition accepts writes.
    let last = world.produce(&topic, 0, batch(&["after"])).await.expect("stored");
    assert_eq!(world.values(&topic, 0, last).await, ["after"]);
    world.stop().await;
}

#[tokio::test]
async fn garbage_after_last_batch_is_cut_off() {
    let mut world = World::new().await;
    let topic = world.create("orders", 1).await;
    for value in ["a", "b"] {
        world.produce(&topic, 0, batch(&[value])).await.expect("stored");
    }
    let dir = world.stop().await;
    let last = segments(dir.path(), &topic, 0).pop().expect("a segment");
    let mut bytes = std::fs::read(&last).expect("readable");
    bytes.extend_from_slice(b"no batch at all, but some bytes that lie behind the last one");
    std::fs::write(&last, bytes).expect("written");
    std::fs::remove_file(last.with_extension("index")).ok();
    let mut world = World::at(dir, &[]).await;
    assert_eq!(world.values(&topic, 0, 0).await, ["a", "b"]);
    world.produce(&topic, 0, batch(&["c"])).await.expect("stored");
    assert_eq!(world.values(&topic, 0, 0).await, ["a", "b", "c"]);
    world.stop().await;
}

#[tokio::test]
async fn unreadable_partition_does_not_block_others() {
    let mut world = World::new().await;
    let topic = world.create("orders", 2).await;
    for partition in [0, 1] {
        world.produce(&topic, partition, batch(&["before"])).await.expect("stored");
    }
    let dir = world.stop().await;
    // Replaces a segment by something that cannot be opened, as after an I/O error or with missing permissions.
    let segment = segments(dir.path(), &topic, 0).pop().expect("a segment");
    let aside = segment.with_extension("aside");
    std::fs::rename(&segment, &aside).expect("moved");
    std::fs::create_dir(&segment).expect("made");

    let mut world = World::at(dir, &[]).await;
    world.produce(&topic, 1, batch(&["after"])).await.expect("the other partition is served");
    // Each change of the topic, such as the other partition's leader, makes the broker try to open it again.
    let error = until("an attempt to open it has ended", async || {
        let error = world.produce(&topic, 0, batch(&["x"])).await.expect_err("it failed");
        (error.code != ErrorCode::LeaderNotReady).then_some(error)
    })
    .await;
    assert_eq!(error.code, ErrorCode::StorageFailed, "{error:?}");
    let described = world.describe("orders").await;
    assert!(described.partitions[0].error.is_some() && described.partitions[1].error.is_none());
    let (status, text) = crate::single::http::get(world.broker.admin_addr, "/readyz").await;
    assert_eq!(status, 503, "{text}");
    assert!(text.contains("partition orders-0: ") && !text.contains("orders-1"), "{text}");

    // Clients that watch the metadata learn that the partition has no leader, and later that it has one again.
    let mut watch = world.log.watch_metadata(pb::WatchMetadataRequest::default()).await.expect("told").into_inner();
    let mut leaders = async || {
        let update = soon("an update", watch.message()).await.expect("the stream goes on").expect("an update");
        let topics = update.metadata.expect("metadata").topics;
        topics.first().map(|topic| topic.partitions.iter().map(|partition| partition.leader_id).collect::<Vec<_>>())
    };
    assert_eq!(leaders().await, Some(vec![-1, 1]));

    // The partition recovers without a restart as soon as its segment is readable.
    // It returns in one step, since an attempt that finds no segment at all takes its records for lost.
    let here = rustix::fs::CWD;
    rustix::fs::renameat_with(here, &aside, here, &segment, rustix::fs::RenameFlags::EXCHANGE).expect("moved back");
    while leaders().await != Some(vec![1, 1]) {}
    until("it is opened again", async || world.produce(&topic, 0, batch(&["after"])).await.ok()).await;
    assert_eq!(world.values(&topic, 0, 0).await, ["before", "after"]);
    let (status, text) = crate::single::http::get(world.broker.admin_addr, "/readyz").await;
    assert_eq!(status, 200, "{text}");
    world.stop().await;
}
