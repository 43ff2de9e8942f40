//! Tests of `ListOffsets` and `OffsetForLeaderEpoch`.

use flowstone_kafka::messages::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsTopic,
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use flowstone_kafka::{ApiKey, ErrorCode};
use flowstone_protocol::{Compression, RecordBatchBuilder, Timestamp, pb};

use crate::kafka::client::{Client, start};
use crate::kafka::world::{World, batch, batch_at, now, until};

pub(crate) const LATEST: i64 = -1;
pub(crate) const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;

/// Builds a `ListOffsets` request that looks up `timestamp` in partition 0 of the topic `orders`.
pub(crate) fn list_request(timestamp: i64) -> ListOffsetsRequest {
    let partitions = vec![ListOffsetsPartition { timestamp, max_num_offsets: 1, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: "orders".into(), partitions }];
    ListOffsetsRequest { replica_id: -1, topics, ..Default::default() }
}

/// Looks up the offset for `timestamp` in partition 0 of the topic `orders`. Retries on any error, because the broker
/// may not lead the partition yet.
pub(crate) async fn list(client: &mut Client, timestamp: i64) -> ListOffsetsPartitionResponse {
    until("an offset", async || {
        let found = client.call(11, &list_request(timestamp)).await.topics.remove(0).partitions.remove(0);
        (found.error_code == ErrorCode::NONE).then_some(found)
    })
    .await
}

pub(crate) async fn trim(world: &mut World, offset: i64) {
    let request = pb::TrimPartitionRequest { topic: "orders".to_owned(), partition: 0, offset, ..Default::default() };
    world.admin.trim_partition(request).await.expect("trimmed");
}

/// Starts a broker whose topic `orders` has offsets 0 and 1 from one leader epoch, and offset 2 from a later one.
/// Returns both epochs.
pub(crate) async fn two_epochs() -> (World, Client, i32, i32) {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 1).await;
    world.produce(&topic, 0, batch(&["a", "b"])).await.expect("stored");
    let old = list(&mut Client::of(&world).await, LATEST).await.leader_epoch;
    let mut world = world.restart().await;
    let mut client = Client::of(&world).await;
    let new = list(&mut client, LATEST).await.leader_epoch;
    assert!(0 < old && old < new, "{old}, {new}");
    world.produce(&topic, 0, batch(&["c"])).await.expect("stored");
    (world, client, old, new)
}

#[tokio::test]
async fn every_version_finds_start_end_and_timestamps() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 1).await;
    let time = now();
    for delta in [0, 10, 30, 20] {
        world.produce(&topic, 0, batch_at(&["a"], time + delta)).await.expect("stored");
    }
    trim(&mut world, 1).await;
    let mut client = Client::of(&world).await;
    for (asked, offset) in [(LATEST, 4), (EARLIEST, 1), (time + 11, 2), (time + 31, 4)] {
        let found = client.call(0, &list_request(asked)).await.topics.remove(0).partitions.remove(0);
        assert_eq!(
            (found.error_code, found.old_style_offsets),
            (ErrorCode::NONE, vec![offset]),
            "{asked} in version 0"
        );
    }
    for version in ApiKey::ListOffsets.versions().skip(1) {
        for (asked, first_version, offset, timestamp) in [
            (LATEST, 1, 4, -1),
            (EARLIEST, 1, 1, -1),
            (MAX_TIMESTAMP, 7, 2, time + 30),
            (-4, 8, 1, -1),
            (-5, 9, -1, -1),
            (-6, 11, -1, -1),
            (0, 1, 1, time + 10),
            (time + 11, 1, 2, time + 30),
            (time + 31, 1, -1, -1),
        ] {
            let found = client.call(version, &list_request(asked)).await.topics.remove(0).partitions.remove(0);
            let expected = match version < first_version {
                true => (ErrorCode::UNSUPPORTED_VERSION, -1, -1),
                false => (ErrorCode::NONE, offset, timestamp),
            };
            assert_eq!((found.error_code, found.offset, found.timestamp), expected, "{asked} in version {version}");
        }
    }
    world.stop().await;
}

#[tokio::test]
async fn max_timestamp_is_found_among_the_records_that_are_not_deleted() {
    let mut world = start(&[]).await;
    let configs = [("segment.bytes", "65536"), ("max.message.bytes", "65536")];
    let topic = world.create_with("orders", 1, &configs).await.expect("created");
    let mut client = Client::of(&world).await;
    // The timestamps fall on the whole, with jumps and repetitions. They fill several segments.
    let time = now();
    let timestamps: Vec<i64> = (0..45).map(|offset| time + offset * 7 % 11 - offset / 4).collect();
    for three in timestamps.chunks(3) {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        for timestamp in three {
            builder.append(Timestamp::new(*timestamp), None, Some(&[0; 5_000]), []).expect("fits");
        }
        world.produce(&topic, 0, builder.build()).await.expect("stored");
    }
    for log_start in 0..=timestamps.len() {
        trim(&mut world, log_start as i64).await;
        let left = (0..).zip(timestamps.iter().copied()).skip(log_start);
        let expected = left.min_by_key(|(_, timestamp)| -timestamp).unwrap_or((-1, -1));
        let found = list(&mut client, MAX_TIMESTAMP).await;
        assert_eq!((found.offset, found.timestamp), expected, "from {log_start}");
    }
    world.stop().await;
}

#[tokio::test]
async fn found_record_has_the_epoch_that_wrote_it() {
    let (world, mut client, old, new) = two_epochs().await;
    for (timestamp, epoch) in [(EARLIEST, old), (0, old), (MAX_TIMESTAMP, new)] {
        assert_eq!(list(&mut client, timestamp).await.leader_epoch, epoch, "{timestamp}");
    }
    world.stop().await;
}

#[tokio::test]
async fn each_partition_gets_its_own_error() {
    let (world, mut client, old, new) = two_epochs().await;
    let cases = [
        (old, ErrorCode::FENCED_LEADER_EPOCH),
        (-2, ErrorCode::FENCED_LEADER_EPOCH),
        (new + 1, ErrorCode::UNKNOWN_LEADER_EPOCH),
        (new, ErrorCode::NONE),
    ];
    let asked = |partition_index, current_leader_epoch| ListOffsetsPartition {
        partition_index,
        current_leader_epoch,
        timestamp: LATEST,
        max_num_offsets: 1,
    };
    let mut codes = async |partitions| {
        let mut request = list_request(LATEST);
        request.topics[0].partitions = partitions;
        let answers = client.call(11, &request).await.topics.remove(0).partitions;
        answers.iter().map(|answer| answer.error_code).collect::<Vec<_>>()
    };
    let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    for (epoch, code) in cases {
        assert_eq!(codes(vec![asked(0, epoch), asked(1, -1)]).await, [code, unknown], "epoch {epoch}");
    }
    assert_eq!(codes(vec![asked(0, -1), asked(1, -1), asked(0, -1)]).await, [ErrorCode::INVALID_REQUEST, unknown]);
    world.stop().await;
}

#[tokio::test]
async fn every_version_finds_the_end_of_an_epoch() {
    let (world, mut client, old, new) = two_epochs().await;
    let request = |current_leader_epoch, leader_epoch| {
        let partitions = vec![OffsetForLeaderPartition { partition: 0, current_leader_epoch, leader_epoch }];
        let topics = vec![OffsetForLeaderTopic { topic: "orders".into(), partitions }];
        OffsetForLeaderEpochRequest { replica_id: -1, topics }
    };
    for (version, epoch) in [(0, -1), (1, old)] {
        let end = client.call(version, &request(-1, old)).await.topics.remove(0).partitions.remove(0);
        assert_eq!((end.error_code, end.leader_epoch, end.end_offset), (ErrorCode::NONE, epoch, 2));
    }
    for version in ApiKey::OffsetForLeaderEpoch.versions().skip(2) {
        for (current_leader_epoch, leader_epoch, expected) in [
            (new, old, (ErrorCode::NONE, old, 2)),
            (-1, new, (ErrorCode::NONE, new, 3)),
            (new, 0, (ErrorCode::NONE, 0, 0)),
            (new, new + 1, (ErrorCode::NONE, -1, -1)),
            (new, -1, (ErrorCode::NONE, -1, -1)),
            (old, old, (ErrorCode::FENCED_LEADER_EPOCH, -1, -1)),
            (new + 1, old, (ErrorCode::UNKNOWN_LEADER_EPOCH, -1, -1)),
        ] {
            let request = request(current_leader_epoch, leader_epoch);
            let end = client.call(version, &request).await.topics.remove(0).partitions.remove(0);
            assert_eq!((end.error_code, end.leader_epoch, end.end_offset), expected, "{request:?}");
        }
    }
    world.stop().await;
}
