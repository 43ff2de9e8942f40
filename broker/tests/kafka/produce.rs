//! Tests of `Produce`: what is stored, what is refused, and in which order.

use bytes::Bytes;
use flowstone_kafka::messages::{
    MetadataRequest, MetadataResponse, PartitionProduceData, PartitionProduceResponse, ProduceRequest, ProduceResponse,
};
use flowstone_kafka::{ApiKey, ErrorCode};
use flowstone_protocol::batch::{crc_of, verify_crc};
use flowstone_protocol::{
    BatchHeader, Compression, HEADER_BYTES, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence, Timestamp,
    TimestampType,
};

use crate::kafka::client::{Client, produce_request, start, topic_id};
use crate::kafka::fetch::read;
use crate::kafka::world::{batch, batch_at, build, now, sequenced, until};

// Positions of fields in the header of a batch.
const MAGIC_AT: usize = 16;
const CRC_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const LAST_OFFSET_DELTA_AT: usize = 23;
const RECORD_COUNT_AT: usize = 57;

/// Sends a `Produce` request, and returns the response for its first partition.
pub(crate) async fn produce(client: &mut Client, version: i16, request: &ProduceRequest) -> PartitionProduceResponse {
    client.call(version, request).await.responses.remove(0).partition_responses.remove(0)
}

/// Returns a copy of the batch with `bytes` written at position `at`, and with its CRC recomputed.
fn changed(batch: &[u8], at: usize, bytes: &[u8]) -> Bytes {
    let mut batch = batch.to_vec();
    batch[at..at + bytes.len()].copy_from_slice(bytes);
    let crc = crc_of(&batch);
    batch[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
    batch.into()
}

#[tokio::test]
async fn records_of_every_version_are_read_over_grpc() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 1).await;
    let mut client = Client::of(&world).await;
    let mut sent = Vec::new();
    for version in ApiKey::Produce.versions().filter(|version| *version >= 3) {
        for acks in [1, -1] {
            let value = format!("{version} {acks}");
            let mut request = ProduceRequest { acks, ..produce_request("orders", 0, batch(&[&value])) };
            request.topic_data[0].topic_id = topic_id(&topic);
            let answer = produce(&mut client, version, &request).await;
            assert_eq!((answer.error_code, answer.base_offset), (ErrorCode::NONE, sent.len() as i64), "{value}");
            sent.push(value);
        }
    }
    assert_eq!(world.values(&topic, 0, 0).await, sent);
    world.stop().await;
}

#[tokio::test]
async fn append_changes_only_offset_and_epoch() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let mut client = Client::of(&world).await;
    let codecs = [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
    for (offset, codec) in (0..).step_by(2).zip(codecs) {
        let sent = build(RecordBatchBuilder::new(codec), &[&"a".repeat(2_000), "b"], now());
        let answer = produce(&mut client, 12, &produce_request("orders", 0, sent.clone())).await;
        assert_eq!((answer.base_offset, answer.log_append_time_ms), (offset, -1), "{answer:?}");
        let stored = read(&mut client, offset).await.records.expect("records");
        assert_eq!(stored[MAGIC_AT..], sent[MAGIC_AT..], "{codec:?}");
        let header = BatchHeader::parse(&stored).expect("a batch");
        assert_eq!(header.base_offset.get(), offset);
        assert!(header.leader_epoch.get() > 0);
    }
    world.stop().await;
}

#[tokio::test]
async fn log_append_time_is_stored_and_returned() {
    let mut world = start(&[]).await;
    world.create_with("orders", 1, &[("message.timestamp.type", "LogAppendTime")]).await.expect("created");
    let mut client = Client::of(&world).await;
    let (sent, before) = (batch_at(&["a"], 1_000), now());
    let time = produce(&mut client, 12, &produce_request("orders", 0, sent.clone())).await.log_append_time_ms;
    assert!((before..=now()).contains(&time), "{time}");
    let stored = read(&mut client, 0).await.records.expect("records");
    verify_crc(&stored).expect("a new CRC");
    let header = BatchHeader::parse(&stored).expect("a batch");
    assert_eq!((header.attributes.timestamp_type(), header.max_timestamp.get()), (TimestampType::LogAppendTime, time));
    assert_eq!(stored[HEADER_BYTES..], sent[HEADER_BYTES..]);
    world.stop().await;
}

#[tokio::test]
async fn bad_batch_is_refused_and_other_partitions_are_written() {
    let mut world = start(&[]).await;
    let topic = world.create_with("orders", 2, &[("max.message.bytes", "10000")]).await.expect("created");
    let mut client = Client::of(&world).await;
    let good = batch(&["a", "b"]);
    let mut flipped = good.to_vec();
    flipped[good.len() - 2] ^= 1;
    let counted = |count: i32| changed(&good, RECORD_COUNT_AT, &count.to_be_bytes());
    let with_offsets = |count: i32| changed(&counted(count), LAST_OFFSET_DELTA_AT, &(count - 1).to_be_bytes());
    let cases = [
        ("wrong CRC", flipped.into(), ErrorCode::CORRUPT_MESSAGE),
        ("cut off", good.slice(..good.len() - 1), ErrorCode::INVALID_RECORD),
        ("too large", batch(&[&"x".repeat(10_000)]), ErrorCode::MESSAGE_TOO_LARGE),
        ("control batch", changed(&good, ATTRIBUTES_AT, &[0, 0x20]), ErrorCode::INVALID_RECORD),
        ("two batches", good.repeat(2).into(), ErrorCode::INVALID_RECORD),
        ("format 1", changed(&good, MAGIC_AT, &[1]), ErrorCode::INVALID_RECORD),
        ("count below the offsets", counted(1), ErrorCode::INVALID_RECORD),
        ("count too low", with_offsets(1), ErrorCode::INVALID_RECORD),
        ("count too high", with_offsets(3), ErrorCode::INVALID_RECORD),
        ("count of two billion", with_offsets(i32::MAX), ErrorCode::MESSAGE_TOO_LARGE),
    ];
    let mut codes = Vec::new();
    for (what, bad, _) in cases.clone() {
        let mut request = produce_request("orders", 0, bad);
        request.topic_data[0].partition_data.push(PartitionProduceData { index: 1, records: Some(batch(&[what])) });
        codes.push((what, produce(&mut client, 12, &request).await.error_code));
    }
    assert_eq!(codes, cases.clone().map(|(what, _, code)| (what, code)));
    assert!(world.values(&topic, 0, 0).await.is_empty());
    assert_eq!(world.values(&topic, 1, 0).await, cases.map(|(what, ..)| what));
    world.stop().await;
}

#[tokio::test]
async fn batch_that_topic_or_version_does_not_allow_is_refused() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    world.create_with("table", 1, &[("cleanup.policy", "compact")]).await.expect("created");
    let mut client = Client::of(&world).await;
    let zstd = build(RecordBatchBuilder::new(Compression::Zstd), &[&"a".repeat(2_000)], now());
    let to = |topic, partition| produce_request(topic, partition, zstd.clone());
    for (version, request, code) in [
        (7, to("table", 0), ErrorCode::INVALID_RECORD),
        (7, to("orders", 1), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        (7, to("missing", 0), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        (7, ProduceRequest { acks: 2, ..to("orders", 0) }, ErrorCode::INVALID_REQUIRED_ACKS),
        (6, to("orders", 0), ErrorCode::UNSUPPORTED_COMPRESSION_TYPE),
    ] {
        assert_eq!(produce(&mut client, version, &request).await.error_code, code);
    }
    assert_eq!(produce(&mut client, 7, &to("orders", 0)).await.base_offset, 0);
    world.stop().await;
}

#[tokio::test]
async fn acks_0_gets_no_response_and_an_error_closes_the_connection() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 1).await;
    let unanswered = |partition| ProduceRequest { acks: 0, ..produce_request("orders", partition, batch(&["a"])) };
    let mut client = Client::of(&world).await;
    client.send(12, &unanswered(0)).await;
    assert_eq!(produce(&mut client, 12, &produce_request("orders", 0, batch(&["b"]))).await.base_offset, 1);
    client.send(12, &unanswered(7)).await;
    client.closed().await;

    let mut leaving = Client::of(&world).await;
    for _ in 0..200 {
        leaving.send(12, &unanswered(0)).await;
    }
    drop(leaving);
    until("the batches of a client that has left", async || {
        (world.values(&topic, 0, 2).await.len() == 200).then_some(())
    })
    .await;
    world.stop().await;
}

#[tokio::test]
async fn pipelined_requests_are_stored_and_answered_in_order() {
    let mut world = start(&[]).await;
    world.create("orders", 2).await;
    let mut client = Client::of(&world).await;
    // Large compressed batches are checked on other threads, so small ones could overtake them.
    let large = build(RecordBatchBuilder::new(Compression::Lz4), &[&"x".repeat(500_000)], now());
    let mut sent = Vec::new();
    for number in 0..200 {
        let records = if number % 7 == 0 { large.clone() } else { batch(&["small"]) };
        let acks = if number % 3 == 0 { -1 } else { 1 };
        let request = ProduceRequest { acks, ..produce_request("orders", number % 2, records) };
        sent.push((client.send(12, &request).await, i64::from(number / 2)));
    }
    for expected in sent {
        let (id, response) = client.receive::<ProduceResponse>(12).await;
        assert_eq!((id, response.responses[0].partition_responses[0].base_offset), expected);
    }
    world.stop().await;
}

#[tokio::test]
async fn metadata_requests_between_batches_are_answered_in_order() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let mut client = Client::of(&world).await;
    let mut sent = Vec::new();
    for offset in 0..100 {
        let produce_id = client.send(12, &produce_request("orders", 0, batch(&["a"]))).await;
        sent.push((offset, produce_id, client.send(12, &MetadataRequest::default()).await));
    }
    for (offset, produce_id, metadata_id) in sent {
        let (id, response) = client.receive::<ProduceResponse>(12).await;
        assert_eq!((id, response.responses[0].partition_responses[0].base_offset), (produce_id, offset));
        assert_eq!(client.receive::<MetadataResponse>(12).await.0, metadata_id);
    }
    world.stop().await;
}

#[tokio::test]
async fn batch_repeated_over_the_other_protocol_gets_its_first_offset() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 1).await;
    let mut client = Client::of(&world).await;
    let batches: Vec<Bytes> = (0..5).map(|sequence| sequenced(7, 0, sequence, &["a"])).collect();
    for batch in &batches {
        world.produce(&topic, 0, batch.clone()).await.expect("stored");
    }
    for (offset, batch) in (0..).zip(batches) {
        assert_eq!(produce(&mut client, 12, &produce_request("orders", 0, batch)).await.base_offset, offset);
    }
    assert_eq!(world.values(&topic, 0, 0).await.len(), 5);
    world.stop().await;
}

#[tokio::test]
async fn batch_that_overlaps_stored_sequence_numbers_is_not_acknowledged() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 1).await;
    let mut client = Client::of(&world).await;
    let (longer, shorter) = (sequenced(7, 0, 0, &["a", "b", "c", "d"]), sequenced(7, 0, 1, &["other"]));
    let stored = produce(&mut client, 9, &produce_request("orders", 0, sequenced(7, 0, 0, &["a", "b"]))).await;
    assert_eq!(stored.error_code, ErrorCode::NONE);
    for batch in [longer.clone(), shorter] {
        let refused = produce(&mut client, 9, &produce_request("orders", 0, batch)).await;
        assert_eq!(refused.error_code, ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
    }
    let over_grpc = world.produce(&topic, 0, longer).await.expect_err("c and d are new");
    assert_eq!(over_grpc.code, flowstone_protocol::ErrorCode::OutOfOrderSequence);
    assert_eq!(world.values(&topic, 0, 0).await, ["a", "b"]);
    world.stop().await;
}

#[tokio::test]
async fn refusal_names_every_bad_record() {
    let mut world = start(&[]).await;
    world.create_with("table", 2, &[("cleanup.policy", "compact")]).await.expect("created");
    let mut client = Client::of(&world).await;
    let of = |codec, records: &[(bool, i64)]| {
        let mut builder = RecordBatchBuilder::new(codec);
        for (has_key, time) in records {
            builder.append(Timestamp::new(*time), has_key.then_some(b"key"), Some(&[7; 100]), []).expect("fits");
        }
        builder.build()
    };
    let (good, keyless, early) = ((true, now()), (false, now()), (true, now() + 86_400_000));
    for (codec, records, code, named) in [
        (Compression::None, vec![good, keyless, good, keyless], ErrorCode::INVALID_RECORD, vec![1, 3]),
        (Compression::Lz4, vec![keyless, good, early], ErrorCode::INVALID_TIMESTAMP, vec![0, 2]),
        (Compression::Zstd, vec![keyless; 10_001], ErrorCode::INVALID_RECORD, (0..10_000).collect()),
    ] {
        let mut request = produce_request("table", 0, of(codec, &[good]));
        request.topic_data[0]
            .partition_data
            .push(PartitionProduceData { index: 1, records: Some(of(codec, &records)) });
        let answers = client.call(9, &request).await.responses.remove(0).partition_responses;
        assert_eq!((answers[0].error_code, answers[0].record_errors.len()), (ErrorCode::NONE, 0));
        let indexes: Vec<_> = answers[1].record_errors.iter().map(|error| error.batch_index).collect();
        assert_eq!((answers[1].error_code, indexes), (code, named));
    }
    world.stop().await;
}

#[tokio::test]
async fn zstd_frame_with_a_large_window_is_stored_with_a_small_one() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 1).await;
    let mut client = Client::of(&world).await;
    let plain = batch(&["ten bytes."]);
    // Like a stream at level 22: magic, no flags, a window of 128 MiB, and a last block that is not compressed.
    let frame = |window_log: u8, content: &[u8]| {
        let block = (content.len() << 3 | 1).to_le_bytes();
        [&[0x28, 0xb5, 0x2f, 0xfd, 0, (window_log - 10) << 3], &block[..3], content].concat()
    };
    let of = |frames: &[u8]| {
        let length = (HEADER_BYTES - 12 + frames.len()) as i32;
        let batch = changed(&[&plain[..HEADER_BYTES], frames].concat(), 8, &length.to_be_bytes());
        produce_request("orders", 0, changed(&batch, ATTRIBUTES_AT, &[0, Compression::Zstd.id()]))
    };
    let content = &plain[HEADER_BYTES..];
    let two_frames = [frame(20, &content[..5]), frame(25, &content[5..])].concat();
    for (frames, code) in [
        (frame(27, content), ErrorCode::NONE),
        (two_frames, ErrorCode::NONE),
        (frame(28, content), ErrorCode::CORRUPT_MESSAGE),
    ] {
        assert_eq!(produce(&mut client, 9, &of(&frames)).await.error_code, code);
    }
    assert_eq!(world.values(&topic, 0, 0).await, ["ten bytes."; 2]);
    let stored = read(&mut client, 0).await.records.expect("records");
    assert!(stored[HEADER_BYTES..].starts_with(&frame(23, content)), "only the window has changed");
    world.stop().await;
}

#[tokio::test]
async fn other_records_with_stored_sequence_numbers_are_not_acknowledged() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 1).await;
    let mut client = Client::of(&world).await;
    let producer =
        |codec| RecordBatchBuilder::new(codec).producer(ProducerId::new(7), ProducerEpoch::new(0), Sequence::new(0));
    let long = "a".repeat(500);
    for (codec, values, time, expected) in [
        (Compression::None, [long.as_str(), "b"], 1_000, (ErrorCode::NONE, 0)),
        (Compression::Lz4, [long.as_str(), "b"], 2_000, (ErrorCode::NONE, 0)),
        (Compression::None, [long.as_str(), "c"], 1_000, (ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, -1)),
    ] {
        let batch = build(producer(codec), &values, now() - time);
        let answer = produce(&mut client, 9, &produce_request("orders", 0, batch)).await;
        assert_eq!((answer.error_code, answer.base_offset), expected, "{codec}");
    }
    assert_eq!(world.values(&topic, 0, 0).await, [long.as_str(), "b"]);
    world.stop().await;
}
