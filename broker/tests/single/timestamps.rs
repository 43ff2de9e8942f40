//! Tests which record timestamps the broker accepts from producers.

use flowstone_protocol::batch::crc_of;
use flowstone_protocol::{Compression, ErrorCode, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence, pb};

use crate::single::world::*;

const DAY_MS: i64 = 24 * 60 * 60 * 1000;

#[tokio::test]
async fn log_append_time_topic_takes_any_timestamp() {
    let mut world = World::new().await;
    let replaced = world.create_with("devices", 1, &[("message.timestamp.type", "LogAppendTime")]).await.expect("made");
    let kept = world.create("orders", 1).await;
    let at = |timestamp| build(RecordBatchBuilder::new(Compression::None), &["21.5"], timestamp);
    for timestamp in [now() + 365 * DAY_MS, 0, -1] {
        world.produce(&replaced, 0, at(timestamp)).await.expect("the topic replaces it");
    }
    let ahead = world.produce(&kept, 0, at(now() + 365 * DAY_MS)).await;
    assert_refused(ahead, ErrorCode::InvalidTimestamp, "check the producer's clock");
    world.stop().await;
}

#[tokio::test]
async fn record_without_timestamp_and_batch_with_wrong_maximum_are_stored() {
    let mut world = World::new().await;
    let topic = world.create("orders", 1).await;
    let without = build(RecordBatchBuilder::new(Compression::None), &["a"], -1);
    assert_eq!(world.produce(&topic, 0, without).await, Ok(0));
    let mut wrong = build(RecordBatchBuilder::new(Compression::None), &["b"], now()).to_vec();
    wrong[35..43].copy_from_slice(&7_i64.to_be_bytes());
    let crc = crc_of(&wrong);
    wrong[17..21].copy_from_slice(&crc.to_be_bytes());
    assert_eq!(world.produce(&topic, 0, wrong.into()).await, Ok(1));
    assert_eq!(world.values(&topic, 0, 0).await, ["a", "b"]);
    // The broker has corrected the batch's maximum timestamp, which lookups by time need.
    assert_eq!(world.offset(&topic, 0, Time(now() - DAY_MS)).await.expect("listed").offset, 1);
    world.stop().await;
}

#[tokio::test]
async fn timestamp_in_seconds_is_taken_as_it_is() {
    let mut world = World::new().await;
    let topic = world.create("orders", 1).await;
    let seconds = now() / 1000;
    let batch = build(RecordBatchBuilder::new(Compression::None), &["a"], seconds);
    let offset = world.produce(&topic, 0, batch).await.expect("a program's own business, as in Kafka");
    assert_eq!(world.offset(&topic, 0, Time(0)).await.expect("listed").offset, offset);
    world.stop().await;
}

#[tokio::test]
async fn retry_of_a_stored_batch_gets_its_offset_although_it_is_now_too_old() {
    let mut world = World::new().await;
    let topic = world.create("orders", 1).await;
    let sent = now() - DAY_MS;
    let old = |sequence: i32| {
        let builder = RecordBatchBuilder::new(Compression::None);
        build(builder.producer(ProducerId::new(7), ProducerEpoch::new(0), Sequence::new(sequence)), &["a"], sent)
    };
    assert_eq!(world.produce(&topic, 0, old(0)).await, Ok(0));
    let set = entries(&[("message.timestamp.before.max.ms", "1h")]);
    let request = pb::AlterTopicRequest { name: "orders".into(), set, ..Default::default() };
    world.admin.alter_topic(request).await.expect("changed");
    let mut world = world.restart().await;
    assert_eq!(world.produce(&topic, 0, old(0)).await, Ok(0));
    assert_refused(world.produce(&topic, 0, old(1)).await, ErrorCode::InvalidTimestamp, "too old for the topic");
    world.stop().await;
}
