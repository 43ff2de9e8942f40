//! Tests that internal log entries, such as Raft no-ops, do not cause a reader to get `OffsetOutOfRange`. In topics
//! without dense offsets, these entries use up offsets.

use flowstone_protocol::{ErrorCode, pb};

use crate::single::world::*;

#[tokio::test]
async fn log_ends_after_its_last_record_whatever_it_writes_for_itself() {
    let mut world = World::new().await;
    let topic = world.create("jobs", 1).await;
    for (offset, value) in ["1", "2", "3"].into_iter().enumerate() {
        assert_eq!(world.produce(&topic, 0, batch(&[value])).await, Ok(offset as i64));
        // After the restart, the new leader writes a no-op.
        world = world.restart().await;
        assert_eq!(world.offset(&topic, 0, End).await.expect("listed").offset, offset as i64 + 1);
    }
    assert_eq!(world.values(&topic, 0, 0).await, ["1", "2", "3"]);
    let request =
        pb::TrimPartitionRequest { topic: topic.name.clone(), partition: 0, offset: -1, ..Default::default() };
    world.admin.trim_partition(request).await.expect("trimmed");
    let mut world = world.restart().await;
    let ends = (world.offset(&topic, 0, Start).await, world.offset(&topic, 0, End).await);
    assert_eq!((ends.0.expect("listed").offset, ends.1.expect("listed").offset), (3, 3));
    assert!(world.try_values(&topic, 0, 3).await.expect("nothing is wrong").is_empty());
    assert_refused(world.try_values(&topic, 0, 2).await, ErrorCode::OffsetOutOfRange, "flowstone group seek");
    assert_eq!(world.produce(&topic, 0, batch(&["4"])).await, Ok(3));
    assert_eq!(world.values(&topic, 0, 3).await, ["4"]);
    world.stop().await;
}

#[tokio::test]
async fn reader_at_end_of_log_without_dense_offsets_continues_after_trims_and_restarts() {
    let mut world = World::with(&[("cluster.dense_offsets", "never")]).await;
    let topic = world.create("jobs", 1).await;
    // A no-op is at offset 0, the records are at 1 to 3.
    for value in ["1", "2", "3"] {
        world.produce(&topic, 0, batch(&[value])).await.expect("stored");
    }
    // After the restart, the new leader writes another no-op.
    let mut world = world.restart().await;
    let end = world.offset(&topic, 0, End).await.expect("listed").offset;
    assert!(end > 4, "a restart writes into the log: it ends at {end}");
    let request =
        pb::TrimPartitionRequest { topic: topic.name.clone(), partition: 0, offset: -1, ..Default::default() };
    world.admin.trim_partition(request).await.expect("trimmed");
    for restart in 0..3 {
        let log_start = world.offset(&topic, 0, Start).await.expect("listed").offset;
        assert!(log_start > 4, "restart {restart}: the log begins at {log_start}");
        let value = format!("after {restart}");
        if restart == 2 {
            world.produce(&topic, 0, batch(&[&value])).await.expect("stored");
            assert_eq!(world.values(&topic, 0, 4).await, [value]);
        } else {
            assert!(world.try_values(&topic, 0, 4).await.expect("nothing is wrong").is_empty());
        }
        let missed = world.try_values(&topic, 0, 3).await;
        assert_refused(missed, ErrorCode::OffsetOutOfRange, "flowstone group seek");
        world = world.restart().await;
    }
    world.stop().await;
}
