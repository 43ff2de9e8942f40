//! A topic with offloaded records must answer like a twin that has the same batches on its disk.

use std::time::Duration;

use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest, ListOffsetsPartition, ListOffsetsRequest,
    ListOffsetsTopic, PartitionProduceData, ProduceRequest, TopicProduceData,
};
use flowstone_protocol::pb::offset_query::At;
use flowstone_protocol::{Compression, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence, Timestamp, pb};
use flowstone_test_worlds::single::{build, next_offset, now, records};

use super::{SMALL_SEGMENTS, cache_bytes, kafka, kafka_fetch, push_out, start};
use crate::archive::support::{Fault, TestArchive, create};
use crate::archive::world::{Topic, World, until};

/// Returns the offset, timestamp and leader epoch with which Kafka's `ListOffsets` answers.
async fn listed(world: &World, topic: &Topic, timestamp: i64) -> (i64, i64, i32) {
    let partitions = vec![ListOffsetsPartition { timestamp, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: topic.name.as_str().into(), partitions }];
    let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
    until("an offset", async || {
        let found = kafka(world, 1, 11, &request).await.topics.remove(0).partitions.remove(0);
        let is_found = found.error_code == ErrorCode::NONE;
        is_found.then_some((found.offset, found.timestamp, found.leader_epoch)).ok_or_else(|| format!("{found:?}"))
    })
    .await
}

async fn look_up(world: &World, topic: &Topic, queries: &[At], isolation: pb::IsolationLevel) -> Vec<pb::OffsetAnswer> {
    let query = |at: &At| pb::OffsetQuery { topic_id: topic.id.clone(), partition: 0, at: Some(*at) };
    let (queries, isolation) = (queries.iter().map(query).collect(), isolation.into());
    let request = pb::ListOffsetsRequest { queries, isolation, with_first_timestamps: true, ..Default::default() };
    let answers = world.any().log.list_offsets(request).await.expect("answered").into_inner().answers;
    assert!(answers.iter().all(|answer| answer.error.is_none()), "{answers:?}");
    answers
}

/// Writes two records to both topics in a transaction, and aborts it.
async fn abort_in(world: &World, topics: [&Topic; 2], id: &str, time: i64) {
    let transactional_id = Some(id.into());
    let init = InitProducerIdRequest { transactional_id, transaction_timeout_ms: 600_000, ..Default::default() };
    let given = until("a producer id", async || {
        kafka(world, 1, 3, &FindCoordinatorRequest { key: id.into(), key_type: 1, ..Default::default() }).await;
        let given = kafka(world, 1, 5, &init).await;
        if given.error_code == ErrorCode::NONE { Ok(given) } else { Err(format!("{given:?}")) }
    })
    .await;
    let (producer_id, producer_epoch) = (given.producer_id, given.producer_epoch);
    let builder = RecordBatchBuilder::new(Compression::None)
        .producer(ProducerId::new(producer_id), ProducerEpoch::new(producer_epoch), Sequence::new(0))
        .transactional();
    let partition_data = vec![PartitionProduceData { index: 0, records: Some(build(builder, &[id, id], time)) }];
    let data = |topic: &Topic| TopicProduceData {
        name: topic.name.as_str().into(),
        partition_data: partition_data.clone(),
        ..Default::default()
    };
    let (transactional_id, topic_data) = (init.transactional_id, topics.map(data).into());
    kafka(world, 1, 12, &ProduceRequest { transactional_id, acks: -1, timeout_ms: 60_000, topic_data }).await;
    let abort = EndTxnRequest { transactional_id: id.into(), producer_id, producer_epoch, committed: false };
    assert_eq!(kafka(world, 1, 5, &abort).await.error_code, ErrorCode::NONE);
    for topic in topics {
        until("the marker", async || {
            let (end, stable) = world.ends(topic, 0).await;
            if end == stable { Ok(()) } else { Err(format!("stable up to {stable}")) }
        })
        .await;
    }
}

/// Returns the records from `offset` on, and the first offsets of the aborted transactions that came with them.
async fn kafka_records(world: &World, topic: &Topic, mut offset: i64) -> (Vec<(i64, String)>, Vec<i64>) {
    let (mut found, mut aborted, (end, _)) = (Vec::new(), Vec::new(), world.ends(topic, 0).await);
    while offset < end {
        let answer = kafka_fetch((world, 1), topic, &[(0, offset)], Duration::from_secs(30)).await.remove(0);
        let batches = answer.records.expect("never null");
        assert!(!batches.is_empty(), "at offset {offset}: {:?}", answer.error_code);
        found.extend(records(&batches, offset));
        aborted.extend(answer.aborted_transactions.iter().flatten().map(|it| it.first_offset));
        offset = next_offset(&batches);
    }
    aborted.dedup();
    (found, aborted)
}

#[tokio::test]
async fn offloaded_topic_answers_like_a_local_one() {
    let archive = TestArchive::new();
    let (world, store) = start(&archive, 1).await;
    let tiered = create(&world, "tiered", 1, &SMALL_SEGMENTS).await.expect("created");
    let plain = create(&world, "plain", 1, &[("remote.storage.enable", "false")]).await.expect("created");
    let epoch = listed(&world, &tiered, -2).await.2;
    assert_eq!(listed(&world, &tiered, -5).await, (-1, -1, -1));
    assert_eq!(listed(&world, &tiered, -6).await, (0, -1, epoch));
    assert_eq!(listed(&world, &plain, -6).await, (-1, -1, -1));

    // The timestamps are out of order, and the highest is in the first batch.
    let past = now() - 100_000;
    for number in 0..16 {
        let mut builder = RecordBatchBuilder::new(if number % 4 == 3 { Compression::Lz4 } else { Compression::None });
        for record in 0..3 {
            let time =
                if (number, record) == (0, 1) { now() + 60_000 } else { past + number * 10 + (record * 37) % 50 };
            let value = format!("{number}.{record}{:9000}", "");
            builder.append(Timestamp::new(time), None, Some(value.as_bytes()), []).expect("fits");
        }
        let batch = builder.build();
        for topic in [&tiered, &plain] {
            world.any().produce(topic, 0, batch.clone()).await.expect("stored");
        }
        if number % 6 == 5 {
            abort_in(&world, [&tiered, &plain], &format!("aborted-{number}"), past).await;
        }
    }
    let written = world.ends(&tiered, 0).await.0;
    push_out(&world, &[&tiered, &plain], 0, written).await;
    let end = world.ends(&tiered, 0).await.0;

    let [local, last, pending] = [-4, -5, -6].map(|special| listed(&world, &tiered, special));
    let (local, last, pending) = (local.await, last.await, pending.await);
    assert!(written <= local.0 && local.0 <= last.0 + 1 && last.0 < pending.0 && pending.0 <= end);
    assert_eq!([local.2, last.2, pending.2], [epoch; 3]);

    store.strike(Fault::Hang, "/objects/");
    let lag = look_up(&world, &tiered, &[At::RecordsFrom(30)], pb::IsolationLevel::Unspecified).await.remove(0);
    assert!(lag.records.abs_diff((end - 30) as u64) < 10 && (past..past + 200).contains(&lag.timestamp), "{lag:?}");
    assert_eq!(cache_bytes(&world, 1).await, 0, "lag needs only the catalog");
    store.heal();

    for log_start in [0, 2, 22] {
        for topic in [&tiered, &plain] {
            let request = pb::TrimPartitionRequest {
                topic: topic.name.clone(),
                partition: 0,
                offset: log_start,
                ..Default::default()
            };
            world.any().admin.trim_partition(request).await.expect("trimmed");
        }
        let times = (0..42).map(|step| At::Timestamp(past + step * 5)).chain([At::Timestamp(now() + 90_000)]);
        let queries: Vec<_> = times.chain((0..end as u64 + 2).map(At::RecordsFromEnd)).collect();
        for isolation in [pb::IsolationLevel::ReadCommitted, pb::IsolationLevel::ReadUncommitted] {
            let found = look_up(&world, &tiered, &queries, isolation).await;
            let expected = look_up(&world, &plain, &queries, isolation).await;
            for ((query, found), expected) in queries.iter().zip(found).zip(expected) {
                let [found, expected] = [found, expected].map(|answer| (answer.offset, answer.timestamp));
                assert_eq!(found, expected, "{query:?} from {log_start}, {isolation:?}");
            }
        }
        for asked in [-2, -3, past + 77] {
            assert_eq!(listed(&world, &tiered, asked).await, listed(&world, &plain, asked).await, "{asked}");
        }
        let found = kafka_records(&world, &tiered, log_start).await;
        assert!(!found.1.is_empty() && found == kafka_records(&world, &plain, log_start).await);
    }
    assert!(cache_bytes(&world, 1).await > 0);
}
