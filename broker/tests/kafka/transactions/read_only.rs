//! Tests what Kafka's producers and consumers find in mirrors, frozen topics and topics with a key index.

use flowstone_api::mirrors_client::MirrorsClient;
use flowstone_protocol::batch::stamped_prefix;
use flowstone_protocol::control::encode_marker;
use flowstone_protocol::murmur2::partition_for_key;
use flowstone_protocol::record::cleaning::empty_batch;
use flowstone_protocol::{LeaderEpoch, Marker, Offset, Timestamp, pb};

use super::*;
use crate::kafka::world::{channel, records};

/// Kafka's code for `TOPIC_READ_ONLY`.
const READ_ONLY: Code = Code::POLICY_VIOLATION;

#[tokio::test]
async fn mirror_and_frozen_topic_refuse_producers_and_show_all_copied_records() {
    let world = start(&[]).await;
    let mut mirrors = MirrorsClient::new(channel(&world.broker).await);
    let source = Some(pb::MirrorSource { cluster_id: "far".into(), topic: TOPIC.into(), topic_id: vec![7; 16].into() });
    let (mirror, name) = ("standby".to_owned(), TOPIC.to_owned());
    let creation = pb::CreateMirrorTopicRequest { mirror, source, name, partitions: 1, ..Default::default() };
    let topic = mirrors.create_mirror_topic(creation).await.expect("created").into_inner().topic.expect("described");
    let mut producer = Producer::new(Client::of(&world).await, TIMEOUT_MS).await;
    let plain = produce_request(TOPIC, 0, batch(&["x"]));
    assert_eq!(produce(&mut producer.client, 12, &plain).await, Err(READ_ONLY));
    assert_eq!(producer.add_all(TOPIC, vec![0]).await, [READ_ONLY]);
    assert_eq!(producer.write(12, 0).await, Err(READ_ONLY));

    // At the source, a producer with the same id has aborted offset 0 and committed offset 2.
    let (producer_id, producer_epoch, epoch) =
        (ProducerId::new(producer.id), ProducerEpoch::new(9), LeaderEpoch::new(9));
    let abort = Marker { producer_id, producer_epoch, number: None, commit: false, coordinator_epoch: epoch };
    let copy = RecordBatchBuilder::new(Compression::None).producer(producer_id, producer_epoch, Sequence::new(5));
    let batches = [
        empty_batch(Offset::ZERO, Offset::new(1), epoch),
        encode_marker(&abort, Timestamp::new(1)),
        build(copy.transactional(), &["copied"], now()),
    ];
    let placed = |(at, batch): (i64, Bytes)| [&stamped_prefix(&batch, Offset::new(at), epoch), &batch[16..]].concat();
    let batches = (0..).zip(batches).flat_map(placed).collect();
    let append =
        pb::AppendCopiedRequest { topic_id: topic.topic_id, previous_epoch: -1, batches, ..Default::default() };
    let mut results = mirrors.append_copied(futures::stream::iter([append])).await.expect("a stream").into_inner();
    assert_eq!(results.message().await.expect("a result").expect("a result").results[0].error, None);
    let read = read_at(&mut producer.client, 3).await;
    assert_eq!(records(read.records.as_ref().expect("records"), 0), [(2, "copied".to_owned())]);
    assert!(aborted(&read).is_empty());

    let topics = vec![TOPIC.to_owned()];
    let promotion = pb::EndMirrorRequest { mirror: "standby".into(), topics: topics.clone(), validate_only: false };
    mirrors.end_mirror(promotion).await.expect("promoted");
    producer.add().await;
    assert_eq!(producer.write(9, 0).await, Ok(3));
    mirrors.freeze_topics(pb::FreezeTopicsRequest { topics, ..Default::default() }).await.expect("frozen");
    assert_eq!(produce(&mut producer.client, 12, &plain).await, Err(READ_ONLY));
    assert_eq!((producer.write(9, 0).await, producer.write(9, 1).await), (Ok(3), Err(READ_ONLY)));
    assert_eq!(producer.end(3, false).await, Code::NONE);
    assert_eq!(aborted(&read_at(&mut producer.client, 5).await), [3]);
    assert_eq!(producer.add_all(TOPIC, vec![0]).await, [READ_ONLY]);
    world.stop().await;
}

#[tokio::test]
async fn topic_with_key_index_refuses_null_and_misplaced_keys() {
    let mut world = start(&[]).await;
    world.create_with(TOPIC, 2, &[("flowstone.key.index", "true"), ("retention.ms", "-1")]).await.expect("created");
    let mut client = Client::of(&world).await;
    let own = partition_for_key(b"ada", 2).get();
    // The large value is checked on another thread.
    for (value, offset) in [(vec![0; 10], 0), (vec![0; 100_000], 1)] {
        let refused = Err(Code::INVALID_RECORD);
        for (key, partition, result) in
            [(None, own, refused), (Some("ada"), 1 - own, refused), (Some("ada"), own, Ok(offset))]
        {
            let mut batch = RecordBatchBuilder::new(Compression::Lz4);
            batch.append(Timestamp::new(now()), key.map(str::as_bytes), Some(&value), []).expect("small");
            assert_eq!(produce(&mut client, 12, &produce_request(TOPIC, partition, batch.build())).await, result);
        }
    }
    world.stop().await;
}
