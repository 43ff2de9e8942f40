//! Tests of `Fetch`. All of them read the topic `orders`.

mod sessions;

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use flowstone_client::{StartAt, StopAt};
use flowstone_kafka::messages::{
    EndTxnRequest, FetchPartition, FetchRequest, FetchResponse, FetchTopic, FetchablePartitionResponse as Answer,
    FindCoordinatorRequest, InitProducerIdRequest, ListOffsetsRequest, ProduceRequest,
};
use flowstone_kafka::{ApiKey, ErrorCode};
use flowstone_protocol::batch::{split_batches, verify_crc};
use flowstone_protocol::{Compression, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence, Timestamp, pb};
use flowstone_test_worlds::QUICK_UPKEEP;
use uuid::Uuid;

use crate::kafka::client::{Client, prepare_cluster, produce_request, start, topic_id};
use crate::kafka::cluster;
use crate::kafka::list_offsets::{EARLIEST, LATEST, list, list_request, trim, two_epochs};
use crate::kafka::produce::produce;
use crate::kafka::world::{World, batch, batch_at, build, get, next_offset, now, records, until};

/// Last `Fetch` version that identifies topics by name instead of by id.
const VERSION: i16 = 12;
/// Deadline for a response that should arrive promptly. It is shorter than the broker's longest wait for records.
const PROMPTLY: Duration = Duration::from_secs(25);

fn at(partition: i32, fetch_offset: i64) -> FetchPartition {
    FetchPartition { partition, fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() }
}

/// Returns a `Fetch` request that the broker answers at once, even if there are no records.
fn request(partitions: impl IntoIterator<Item = FetchPartition>) -> FetchRequest {
    let topic = FetchTopic { topic: "orders".into(), topic_id: Uuid::nil(), partitions: Vec::from_iter(partitions) };
    FetchRequest { topics: vec![topic], min_bytes: 1, ..Default::default() }
}

/// Returns a `Fetch` request that waits for records as long as the broker allows.
fn waiting(partitions: impl IntoIterator<Item = FetchPartition>) -> FetchRequest {
    FetchRequest { max_wait_ms: i32::MAX, ..request(partitions) }
}

async fn receive(client: &mut Client, version: i16) -> Vec<Answer> {
    let received = tokio::time::timeout(PROMPTLY, client.receive::<FetchResponse>(version)).await;
    received.expect("the broker stops waiting").1.responses.remove(0).partitions
}

async fn fetch(client: &mut Client, version: i16, request: &FetchRequest) -> Vec<Answer> {
    client.send(version, request).await;
    receive(client, version).await
}

/// Reads partition 0 without waiting.
pub(crate) async fn read(client: &mut Client, offset: i64) -> Answer {
    fetch(client, VERSION, &request([at(0, offset)])).await.remove(0)
}

fn values(answer: &Answer) -> Vec<String> {
    assert_eq!(answer.error_code, ErrorCode::NONE);
    records(answer.records.as_ref().expect("never null"), 0).into_iter().map(|(_, value)| value).collect()
}

fn counts(answers: &[Answer]) -> Vec<usize> {
    answers.iter().map(|answer| values(answer).len()).collect()
}

/// Waits until exactly `count` fetch requests are waiting in the broker for new records.
async fn parked(world: &World, count: i64) {
    until("waiting requests", async || (world.metric("flowstone_reads_parked").await == count).then_some(())).await;
}

#[tokio::test]
async fn every_version_reads_whole_batches_written_over_grpc() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 3).await;
    for values in [["a", "b"], ["c", "d"], ["e", "f"]] {
        world.produce(&topic, 0, batch(&values)).await.expect("stored");
    }
    let mut client = Client::of(&world).await;
    let mut request = waiting([at(2, 0), at(9, 0), at(0, 3)]);
    request.topics[0].topic_id = topic_id(&topic);
    request.topics.push(FetchTopic { topic: "missing".into(), topic_id: Uuid::max(), partitions: vec![at(0, 0)] });
    for version in ApiKey::Fetch.versions() {
        let response = client.call(version, &request).await;
        assert_eq!((response.error_code, response.session_id), (ErrorCode::NONE, 0));
        let [empty, unknown, full] = &response.responses[0].partitions[..] else { panic!("{response:?}") };
        assert_eq!([empty, unknown, full].map(|answer| answer.partition_index), [2, 9, 0]);
        assert!(values(empty).is_empty());
        assert_eq!(unknown.error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        assert_eq!(values(full), ["c", "d", "e", "f"], "version {version}");
        assert_eq!((full.high_watermark, full.last_stable_offset), (6, 6));
        let missing = if version < 13 { ErrorCode::UNKNOWN_TOPIC_OR_PARTITION } else { ErrorCode::UNKNOWN_TOPIC_ID };
        assert_eq!(response.responses[1].partitions[0].error_code, missing);
    }
    world.stop().await;
}

#[tokio::test]
async fn traffic_and_errors_are_counted_in_the_metrics_of_both_protocols() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let mut client = Client::of(&world).await;
    let batch = batch(&["a"]);
    client.call(9, &produce_request("orders", 0, batch.clone())).await;
    client.call(12, &request([at(0, 0), at(0, 99)])).await;
    let (_, metrics) = get(world.broker.admin_addr, "/metrics").await;
    for line in [
        r#"flowstone_requests_total{api="Produce"} 1"#,
        r#"flowstone_requests_total{api="Fetch"} 1"#,
        &format!(r#"flowstone_received_bytes_total{{api="Produce"}} {}"#, batch.len()),
        &format!(r#"flowstone_sent_bytes_total{{api="Fetch"}} {}"#, batch.len()),
        r#"flowstone_request_errors_total{api="Fetch",code="OFFSET_OUT_OF_RANGE"} 1"#,
        r#"flowstone_topic_records_in_total{topic="orders"} 1.0"#,
        r#"flowstone_topic_records_out_total{topic="orders"} 1.0"#,
        &format!(r#"flowstone_topic_in_bytes_total{{topic="orders"}} {}.0"#, batch.len()),
        &format!(r#"flowstone_user_out_bytes_total{{user="User:ANONYMOUS"}} {}.0"#, batch.len()),
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} is not in\n{metrics}");
    }
}

#[tokio::test]
async fn offset_outside_the_log_is_refused_without_waiting() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 2).await;
    world.produce(&topic, 0, batch(&["a", "b", "c"])).await.expect("stored");
    trim(&mut world, 2).await;
    let mut client = Client::of(&world).await;
    for (partition, offset) in [(0, i64::MIN), (0, 1), (0, 4), (0, i64::MAX), (1, 1), (1, -1)] {
        let answers = fetch(&mut client, VERSION, &waiting([at(partition, offset), at(1, 0)])).await;
        assert_eq!(answers[0].error_code, ErrorCode::OFFSET_OUT_OF_RANGE, "{offset}");
    }
    let began = Instant::now();
    let end = fetch(&mut client, VERSION, &FetchRequest { max_wait_ms: 200, ..request([at(0, 3)]) }).await.remove(0);
    assert!(began.elapsed() >= Duration::from_millis(200));
    assert_eq!((values(&end).len(), end.log_start_offset, end.high_watermark), (0, 2, 3));
    world.stop().await;
}

#[tokio::test]
async fn request_waits_until_its_partitions_together_have_min_bytes() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 3).await;
    let mut client = Client::of(&world).await;
    let one = batch(&["a"]);
    let request = FetchRequest { min_bytes: 4 * one.len() as i32, ..waiting((0..3).map(|partition| at(partition, 0))) };
    client.send(VERSION, &request).await;
    for partition in [2, 0, 2, 2] {
        parked(&world, 1).await;
        world.produce(&topic, partition, one.clone()).await.expect("stored");
    }
    assert_eq!(counts(&receive(&mut client, VERSION).await), [1, 0, 3]);
    let too_much = FetchRequest { min_bytes: 1 << 20, max_wait_ms: 50, ..request };
    assert_eq!(counts(&fetch(&mut client, VERSION, &too_much).await), [1, 0, 3]);
    world.stop().await;
}

#[tokio::test]
async fn byte_limits_are_shared_in_the_order_of_the_request() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 4).await;
    let one = batch(&["a"]);
    for partition in [0, 1, 2].repeat(3) {
        world.produce(&topic, partition, one.clone()).await.expect("stored");
    }
    let mut client = Client::of(&world).await;
    let size = one.len() as i32;
    for (max_bytes, partition_max_bytes, expected) in [
        (i32::MAX, 2 * size + 1, [0, 2, 2, 2]),
        (5 * size, i32::MAX, [0, 3, 2, 0]),
        (5 * size - 1, 2 * size, [0, 2, 2, 0]),
        (2 * size, 1, [0, 1, 1, 0]),
        (1, i32::MAX, [0, 1, 0, 0]),
        (-1, -1, [0, 1, 0, 0]),
    ] {
        let partitions = [3, 2, 0, 1].map(|partition| FetchPartition { partition_max_bytes, ..at(partition, 0) });
        let request = FetchRequest { max_bytes, min_bytes: i32::MAX, ..waiting(partitions) };
        let answers = fetch(&mut client, VERSION, &request).await;
        assert_eq!(counts(&answers), expected, "{max_bytes}, {partition_max_bytes}");
    }
    world.stop().await;
}

#[tokio::test]
async fn broker_limits_bytes_and_partitions() {
    let mut world = start(&[("limits.fetch_partitions", "100")]).await;
    let topic = world.create("orders", 1).await;
    world.produce(&topic, 0, batch(&[&"x".repeat(1_000_000)])).await.expect("stored");
    let mut client = Client::of(&world).await;
    let answers = fetch(&mut client, VERSION, &request(vec![at(0, 0); 100])).await;
    assert_eq!(counts(&answers).iter().sum::<usize>(), 16);
    let answers = fetch(&mut client, VERSION, &request(vec![at(0, 0); 101])).await;
    assert_eq!(answers[100].error_code, ErrorCode::INVALID_REQUEST);
    assert!(fetch(&mut client, VERSION, &waiting([])).await.is_empty());
    world.stop().await;
}

#[tokio::test]
async fn wait_ends_with_the_connection_the_topic_or_the_broker() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let wait = async |world: &World| {
        let mut client = Client::of(world).await;
        client.send(VERSION, &waiting(vec![at(0, 0); 1_000])).await;
        parked(world, 1).await;
        client
    };
    drop(wait(&world).await);
    tokio::time::timeout(PROMPTLY, parked(&world, 0)).await.expect("the request is dropped");

    let mut client = wait(&world).await;
    world.admin.delete_topic(pb::DeleteTopicRequest { name: "orders".to_owned(), now: false }).await.expect("deleted");
    let answers = receive(&mut client, VERSION).await;
    assert!(answers.iter().any(|answer| answer.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER));

    world.create("orders", 1).await;
    let mut client = wait(&world).await;
    let (answers, _dir) = tokio::join!(receive(&mut client, VERSION), world.stop());
    assert_eq!(answers[0].error_code, ErrorCode::NOT_LEADER_OR_FOLLOWER);
}

#[tokio::test]
async fn leader_epoch_and_last_fetched_epoch_are_checked() {
    let (world, mut client, old, new) = two_epochs().await;
    let all = read(&mut client, 0).await;
    assert_eq!(values(&all), ["a", "b", "c"]);
    assert_eq!(split_batches(all.records.expect("records")).count(), 2, "the election's control batch is left out");
    for (current_leader_epoch, last_fetched_epoch, offset, code, diverging) in [
        (old, -1, 2, ErrorCode::FENCED_LEADER_EPOCH, (-1, -1)),
        (new + 1, -1, 2, ErrorCode::UNKNOWN_LEADER_EPOCH, (-1, -1)),
        (-1, new + 1, 2, ErrorCode::UNKNOWN_LEADER_EPOCH, (-1, -1)),
        (new, old, 2, ErrorCode::NONE, (-1, -1)),
        (new, old, 3, ErrorCode::NONE, (old, 2)),
        (new, new, 9, ErrorCode::NONE, (new, 3)),
    ] {
        let request = waiting([FetchPartition { current_leader_epoch, last_fetched_epoch, ..at(0, offset) }]);
        let Answer { error_code, diverging_epoch: end, .. } = fetch(&mut client, VERSION, &request).await.remove(0);
        assert_eq!((error_code, (end.epoch, end.end_offset)), (code, diverging), "{request:?}");
    }
    world.stop().await;
}

/// Writes one record in a new transaction, and returns the request that aborts it.
async fn open_transaction(client: &mut Client, id: &str) -> EndTxnRequest {
    let transactional_id = Some(id.into());
    let init = InitProducerIdRequest { transactional_id, transaction_timeout_ms: 600_000, ..Default::default() };
    let (producer_id, producer_epoch) = until("a producer id", async || {
        client.call(3, &FindCoordinatorRequest { key: id.into(), key_type: 1, ..Default::default() }).await;
        let given = client.call(5, &init).await;
        (given.error_code == ErrorCode::NONE).then_some((given.producer_id, given.producer_epoch))
    })
    .await;
    let builder = RecordBatchBuilder::new(Compression::None)
        .producer(ProducerId::new(producer_id), ProducerEpoch::new(producer_epoch), Sequence::new(0))
        .transactional();
    let request = produce_request("orders", 0, build(builder, &[id], now()));
    let request = ProduceRequest { transactional_id: init.transactional_id, ..request };
    assert_eq!(produce(client, 12, &request).await.error_code, ErrorCode::NONE);
    EndTxnRequest { transactional_id: id.into(), producer_id, producer_epoch, committed: false }
}

#[tokio::test]
async fn read_committed_ends_at_the_last_stable_offset_and_lists_aborted_transactions() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 1).await;
    let (mut writer, mut reader) = (Client::of(&world).await, Client::of(&world).await);
    let time = now();
    world.produce(&topic, 0, batch_at(&["plain"], time - 1)).await.expect("stored");
    let outer = open_transaction(&mut writer, "outer").await;
    let inner = open_transaction(&mut writer, "inner").await;
    assert_eq!(writer.call(5, &inner).await.error_code, ErrorCode::NONE);
    until("the marker", async || (list(&mut reader, LATEST).await.offset == 4).then_some(())).await;
    assert_eq!(values(&read(&mut reader, 0).await), ["plain", "outer", "inner"]);

    let committed = |offset| FetchRequest { isolation_level: 1, ..waiting([at(0, offset)]) };
    let stable = fetch(&mut reader, VERSION, &committed(0)).await.remove(0);
    assert_eq!((values(&stable).len(), stable.last_stable_offset, stable.high_watermark), (1, 1, 4));
    for (timestamp, offset) in [(LATEST, 1), (time, -1), (time - 1, 0)] {
        let request = ListOffsetsRequest { isolation_level: 1, ..list_request(timestamp) };
        assert_eq!(reader.call(11, &request).await.topics[0].partitions[0].offset, offset);
    }

    reader.send(VERSION, &committed(2)).await;
    parked(&world, 1).await;
    assert_eq!(writer.call(5, &outer).await.error_code, ErrorCode::NONE);
    let aborted = receive(&mut reader, VERSION).await.remove(0).aborted_transactions.expect("a list");
    let aborted: Vec<_> = aborted.iter().map(|it| (it.producer_id, it.first_offset)).collect();
    assert_eq!(aborted, [(outer.producer_id, 1), (inner.producer_id, 2)]);
    world.stop().await;
}

#[tokio::test]
async fn offsets_without_records_come_in_a_form_that_the_client_skips() {
    let mut world = start(&[("cluster.dense_offsets", "never"), QUICK_UPKEEP]).await;
    let configs = [("cleanup.policy", "compact"), ("segment.bytes", "65536"), ("max.message.bytes", "65536")];
    let topic = world.create_with("orders", 1, &configs).await.expect("created");
    for number in 1..=40 {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        let key = if number == 5 { "once" } else { "often" };
        builder.append(Timestamp::new(now()), Some(key.as_bytes()), Some(&[b'x'; 15_000]), []).expect("fits");
        assert!(world.produce(&topic, 0, builder.build()).await.expect("stored") >= number);
    }
    until("compaction", async || (world.metric("flowstone_compaction_freed_bytes_total").await > 0).then_some(()))
        .await;
    // The election puts a control batch at the last offset.
    let world = world.restart().await;
    let mut client = Client::of(&world).await;
    let end = list(&mut client, LATEST).await.offset;
    for (version, partition_max_bytes) in [(4, 1), (10, 1 << 20), (11, 1), (12, 1 << 20)] {
        let (mut offset, mut found) = (list(&mut client, EARLIEST).await.offset, Vec::new());
        while offset < end {
            let request = waiting([FetchPartition { partition_max_bytes, ..at(0, offset) }]);
            let batches = fetch(&mut client, version, &request).await.remove(0).records.expect("records");
            for (header, batch) in split_batches(batches.clone()).map(|batch| batch.expect("whole")) {
                verify_crc(&batch).expect("intact");
                let is_skipped = version >= 11 || header.base_offset.get() < offset;
                assert!(is_skipped || !header.attributes.is_control(), "a control record at {offset}");
                assert!(header.record_count > 0, "an empty batch at {offset}");
            }
            let new = records(&batches, offset);
            assert!(!new.is_empty() || next_offset(&batches) == end, "the gap at {offset} is not crossed at once");
            found.extend(new.into_iter().map(|(offset, _)| offset));
            assert!(next_offset(&batches) > offset);
            offset = next_offset(&batches);
        }
        assert!(found.len() < 40 && found.contains(&5) && found.last() == Some(&40) && end > 41, "{found:?} of {end}");
    }
    world.stop().await;
}

#[tokio::test]
async fn readers_behind_the_last_record_reach_the_end_of_an_emptied_log() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let mut client = Client::of(&world).await;
    let commit = EndTxnRequest { committed: true, ..open_transaction(&mut client, "last").await };
    assert_eq!(client.call(5, &commit).await.error_code, ErrorCode::NONE);
    until("the marker", async || (list(&mut client, LATEST).await.offset == 2).then_some(())).await;
    trim(&mut world, 2).await;

    assert_eq!(read(&mut client, 0).await.error_code, ErrorCode::OFFSET_OUT_OF_RANGE, "a record was missed");
    for (version, isolation_level) in [(4, 0), (10, 1), (11, 0), (12, 1)] {
        let request = FetchRequest { isolation_level, ..waiting([at(0, 1)]) };
        let batches = fetch(&mut client, version, &request).await.remove(0).records.expect("records");
        assert_eq!((records(&batches, 1), next_offset(&batches)), (vec![], 2), "version {version}");
    }

    let native = flowstone_client::Client::builder(world.broker.client_addr.to_string()).request_timeout(PROMPTLY);
    let consumer = native.connect().await.expect("connected").consumer().topic("orders");
    let mut consumer = consumer.start_at(StartAt::Offset(1)).stop_at(StopAt::End).build().await.expect("built");
    let next = tokio::time::timeout(PROMPTLY, consumer.next_record()).await.expect("the consumer reaches the end");
    assert!(next.is_none(), "{next:?}");
    world.stop().await;
}

/// Flips a bit of the byte at `position`.
fn damage_oldest_segment(dir: &Path, topic: Uuid, partition: i32, position: u64) {
    let files = std::fs::read_dir(dir.join(format!("data/topics/{topic}/{partition}"))).expect("readable");
    let paths = files.map(|file| file.expect("readable").path());
    let oldest = paths.filter(|path| path.extension().is_some_and(|it| it == "log")).min().expect("a segment");
    let file = File::options().read(true).write(true).open(oldest).expect("opened");
    let mut byte = [0];
    file.read_exact_at(&mut byte, position).expect("read");
    file.write_all_at(&[byte[0] ^ 1], position).expect("written");
}

#[tokio::test]
async fn damage_is_found_in_a_large_response() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 6).await;
    // More than `SHARED_BYTES_MIN` in total, so that a second thread may help to verify.
    let value = |partition: i32| partition.to_string().repeat(400_000);
    for partition in (0..6).chain(0..6) {
        world.produce(&topic, partition, batch(&[&value(partition)])).await.expect("stored");
    }
    // The files may change under the running broker, because nothing has read them yet.
    damage_oldest_segment(world.dir.path(), topic_id(&topic), 0, 1_000);
    damage_oldest_segment(world.dir.path(), topic_id(&topic), 5, 500_000);

    let mut client = Client::of(&world).await;
    let answers = fetch(&mut client, VERSION, &request((0..6).map(|partition| at(partition, 0)))).await;
    assert_eq!(answers[0].error_code, ErrorCode::CORRUPT_MESSAGE);
    assert_eq!(counts(&answers[1..]), [2, 2, 2, 2, 1]);
    assert!(answers[1..].iter().all(|answer| values(answer)[0] == value(answer.partition_index)));
    world.stop().await;
}

#[tokio::test]
async fn batches_before_damage_are_returned_and_then_an_error() {
    let mut world = start(&[]).await;
    let configs = [("segment.bytes", "65536"), ("max.message.bytes", "65536")];
    let topic = world.create_with("orders", 1, &configs).await.expect("created");
    for _ in 0..12 {
        world.produce(&topic, 0, batch(&[&"x".repeat(20_000)])).await.expect("stored");
    }
    let dir = world.stop().await;
    damage_oldest_segment(dir.path(), topic_id(&topic), 0, 30_000);

    let world = World::at(dir, &[("listen.kafka", "127.0.0.1:0")]).await;
    let mut client = Client::of(&world).await;
    list(&mut client, LATEST).await;
    assert_eq!(values(&read(&mut client, 0).await).len(), 1);
    assert_eq!(read(&mut client, 1).await.error_code, ErrorCode::CORRUPT_MESSAGE);
    assert!(!values(&read(&mut client, 2).await).is_empty());
    world.stop().await;
}

/// Repeats a fetch from `broker` until `is_expected` accepts the response. Before each attempt, makes broker 1 the
/// leader of partition 0 of `orders`, because an election on a busy machine may have moved the leadership.
async fn expect_from(
    world: &cluster::World,
    (broker, version): (i32, i16),
    request: &FetchRequest,
    is_expected: impl Fn(&Answer) -> bool,
) -> FetchResponse {
    cluster::until("the expected response", async || {
        world.hand_over("orders", 0, 1).await;
        let response = Client::of_broker(world, broker).await.call(version, request).await;
        if is_expected(&response.responses[0].partitions[0]) { Ok(response) } else { Err(format!("{response:?}")) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_are_sent_to_a_follower_in_their_rack_and_back_to_the_leader() {
    let mut world = prepare_cluster(3).await;
    for id in 1..=3 {
        world.set(id, "node.rack", &format!("rack-{id}"));
    }
    world.start_all(&[1, 2, 3]).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    world.produce(&topic, 0, "a").await;
    let from = |rack: &str, partition| {
        let mut request = FetchRequest { rack_id: rack.into(), max_wait_ms: 50, ..request([partition]) };
        request.topics[0].topic_id = Uuid::from_slice(&topic.id).expect("16 bytes");
        request
    };
    let is_served = |answer: &Answer| answer.error_code == ErrorCode::NONE && values(answer) == ["a"];
    let is_refused = |code| move |answer: &Answer| answer.error_code == code;
    let near = from("rack-2", at(0, 0));
    expect_from(&world, (1, 11), &near, |answer| answer.preferred_read_replica == 2 && values(answer).is_empty()).await;
    expect_from(&world, (2, 11), &near, is_served).await;
    expect_from(&world, (2, 10), &near, is_refused(ErrorCode::NOT_LEADER_OR_FOLLOWER)).await;
    expect_from(&world, (2, 11), &from("rack-2", at(0, 9)), is_refused(ErrorCode::OFFSET_NOT_AVAILABLE)).await;
    for rack in ["", "rack-1", "elsewhere"] {
        expect_from(&world, (1, 11), &from(rack, at(0, 0)), is_served).await;
    }

    let stale = FetchPartition { current_leader_epoch: 0, ..at(0, 0) };
    for (partition, code) in [(stale, ErrorCode::FENCED_LEADER_EPOCH), (at(0, 9), ErrorCode::NOT_LEADER_OR_FOLLOWER)] {
        let has_hint = |answer: &Answer| answer.error_code == code && answer.current_leader.leader_id == 1;
        let told = expect_from(&world, (3, 16), &from("", partition), has_hint).await.node_endpoints.remove(0);
        assert_eq!((told.node_id, told.port), (1, i32::from(world.running[&1].kafka_addrs[0].port())));
    }

    world.kill(2).await;
    expect_from(&world, (1, 11), &near, is_served).await;

    // A follower that has lost its leader gets no new records, so it sends its readers away.
    let mut client = Client::of_broker(&world, 3).await;
    client.send(VERSION, &waiting([at(0, 1)])).await;
    world.kill(1).await;
    assert_eq!(receive(&mut client, VERSION).await[0].error_code, ErrorCode::NOT_LEADER_OR_FOLLOWER);
}
