//! Tests how much memory the broker needs for clients that do not read its responses, or wait for them. These tests
//! are a separate program, because they measure the memory of the whole process.

use bytes::Bytes;
use flowstone_kafka::encode_request;
use flowstone_kafka::messages::{PartitionProduceData, ProduceRequest, TopicProduceData};
use flowstone_protocol::{ErrorCode, pb};
use flowstone_test_support::until_within;
use flowstone_test_worlds::cluster;
use flowstone_test_worlds::single::*;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Mutex;

/// Locked by each test during its measurement, so that the tests run one after another.
static MEASURING: Mutex<()> = Mutex::const_new(());

fn resident_bytes() -> i64 {
    let pages = std::fs::read_to_string("/proc/self/statm").expect("readable");
    // The third field is the number of shared pages. They are mapped log files in the page cache, and do not count.
    let fields: Vec<i64> = pages.split_whitespace().map(|field| field.parse().expect("a number")).collect();
    (fields[1] - fields[2]) * rustix::param::page_size() as i64
}

#[tokio::test]
async fn stalled_readers_use_bounded_memory() {
    let _alone = MEASURING.lock().await;
    let mut world = World::with(&[("limits.connections_per_address", "100")]).await;
    let topic = world.create("orders", 4).await;
    let value = "x".repeat(500_000);
    for number in 0..80 {
        world.produce(&topic, number % 4, batch(&[&value])).await.expect("stored");
    }
    let before = resident_bytes();
    // Each reader requests all records and reads none. If the broker kept the records in memory, that would be 40 MB
    // for each reader.
    let mut stalled = Vec::new();
    for _ in 0..16 {
        let channel = channel(&world.broker).await;
        let mut log = flowstone_api::log_client::LogClient::new(channel);
        let (requests, receiver) = tokio::sync::mpsc::channel(1);
        let set = (0..4).map(|partition| position(partition as u32, &topic, partition, 0)).collect();
        requests.send(pb::FetchRequest { set, credit_bytes: 64 << 20, ..Default::default() }).await.expect("room");
        let stream = tokio_stream::wrappers::ReceiverStream::new(receiver);
        stalled.push((log.fetch(stream).await.expect("a stream"), requests));
    }
    // Other clients continue to work. This takes long enough to fill the buffers of the stalled readers.
    for number in 0..80 {
        world.produce(&topic, number % 4, batch(&[&value])).await.expect("stored");
    }
    assert_eq!(world.values(&topic, 0, 0).await.len(), 40);
    let grown = resident_bytes() - before;
    assert!(grown < 16 * (4 << 20), "16 stalled readers cost {grown} bytes");
    // For the stalled readers, the broker reads only records that wait to be sent: about 1 MiB for each reader, plus
    // the bytes on their way.
    let (_, metrics) = get(world.broker.admin_addr, "/metrics").await;
    let line =
        metrics.lines().find(|line| line.starts_with("flowstone_sent_bytes_total{api=\"Fetch\"}")).expect("counted");
    let read: usize = line.rsplit(' ').next().and_then(|value| value.parse().ok()).expect("a number");
    assert!(read < 16 * (4 << 20) + 40 * 600_000, "{read} bytes were read for 16 stalled readers and one that reads");
    drop(stalled);
    world.stop().await;
}

#[tokio::test]
async fn unread_errors_of_positions_use_bounded_memory() {
    let _alone = MEASURING.lock().await;
    let mut world = World::with(&[("limits.fetch_partitions", "1000")]).await;
    let topic = world.create("orders", 1).await;
    let mut fetcher = world.fetcher().await;
    let nowhere = |fetch_id: u32| position(fetch_id, &topic, 1_000, 0);
    let before = resident_bytes();
    // The client reads none of these errors. For each fetch id, the broker keeps only the newest error.
    for _ in 0..200 {
        let set = (0..1_000).map(nowhere).collect();
        fetcher.send(pb::FetchRequest { set, ..Default::default() }).await;
    }
    world.produce(&topic, 0, batch(&["x"])).await.expect("others are served meanwhile");
    let grown = resident_bytes() - before;
    assert!(grown < 32 << 20, "errors that nobody reads cost {grown} bytes");
    let set = (0..1_001).map(nowhere).collect();
    fetcher.send(pb::FetchRequest { set, ..Default::default() }).await;
    let end = loop {
        if let Err(error) = fetcher.response().await {
            break error;
        }
    };
    assert_eq!(end.code, ErrorCode::InvalidRequest, "{end:?}");
    assert!(end.message.contains("limits.fetch_partitions"), "{}", end.message);
    world.stop().await;
}

/// Returns the value of a series at broker 1, or 0. `name` has no prefix, and includes the labels.
async fn metric(world: &cluster::World, name: &str) -> usize {
    let ((_, text), start) = (get(world.running[&1].admin_addr, "/metrics").await, format!("flowstone_{name} "));
    text.lines().find_map(|line| line.strip_prefix(&start)).map_or(0, |value| value.parse().expect("a number"))
}

/// Starts three racks. Broker 1 leads the returned topic, and its next parcel stays open for 30 seconds.
async fn gathering_for_long(bucket: &str) -> (cluster::World, cluster::Topic) {
    let mut world = cluster::World::places(3).await;
    world.set_all(&[("parcels.url", bucket), ("listen.kafka", "127.0.0.1:0"), ("cluster.internal_partitions", "1")]);
    world.set_all(&[cluster::NOBODY_DIES, cluster::LEADERS_STAY]);
    (1..=3).for_each(|id| world.set(id, "node.rack", &format!("rack-{id}")));
    world.start_all(&[1, 2, 3]).await;
    let entry = |key: &str, value: &str| vec![pb::ConfigEntry { key: key.into(), value: value.into() }];
    let configure = async |key: &str, value: &str| {
        let request = pb::AlterClusterConfigRequest { set: entry(key, value), ..Default::default() };
        world.client(1).admin.alter_cluster_config(request).await.expect("set");
    };
    configure("parcels.deadline", "60s").await;
    let configs = entry("flowstone.replication", "bucket");
    let creation = pb::CreateTopicRequest { name: "slow".into(), partitions: 1, configs, ..Default::default() };
    let created = world.client(1).admin.create_topic(creation).await.expect("created").into_inner();
    let topic = cluster::Topic { name: "slow".into(), id: created.topic.expect("described").topic_id };
    world.hand_over("slow", 0, 1).await;
    world.healthy().await;
    until_within(cluster::PATIENCE, "a parcel", async || {
        world.produce(&topic, 0, &"x".repeat(900_000)).await;
        metric(&world, "parcel_bytes_total{operation=\"put\"}").await > 0
    })
    .await;
    configure("parcels.gather", "30s").await;
    world.healthy().await;
    (world, topic)
}

#[tokio::test(flavor = "multi_thread")]
async fn small_batch_that_waits_for_a_parcel_does_not_keep_its_kafka_request() {
    const CONNECTIONS: usize = 40;
    const REFUSED_BYTES: usize = 4 << 20;
    let _alone = MEASURING.lock().await;
    let bucket = tempfile::tempdir().expect("a temporary folder");
    let (world, topic) = gathering_for_long(&bucket.path().to_string_lossy()).await;
    let data = |name: &str, batch: Bytes| TopicProduceData {
        name: name.into(),
        partition_data: vec![PartitionProduceData { index: 0, records: Some(batch) }],
        ..Default::default()
    };
    let topic_data = vec![data("slow", cluster::batch(&["small"])), data("unknown", vec![1; REFUSED_BYTES].into())];
    let request = ProduceRequest { acks: -1, timeout_ms: 600_000, topic_data, ..Default::default() };
    let received = async || metric(&world, "received_bytes_total{api=\"Produce\"}").await;

    let (before, (end, _), mut sockets) = (resident_bytes(), world.ends(&topic, 0).await, Vec::new());
    for _ in 0..CONNECTIONS {
        let mut socket = TcpStream::connect(world.running[&1].kafka_addrs[0]).await.expect("connected");
        let (goal, mut frame) =
            (received().await + REFUSED_BYTES, encode_request(12, 1, None, &request).expect("valid"));
        socket.write_all_buf(&mut frame).await.expect("sent");
        until_within(cluster::PATIENCE, "the request", async || received().await >= goal).await;
        sockets.push(socket);
    }
    let grown = resident_bytes() - before;
    assert!(grown < (CONNECTIONS * REFUSED_BYTES / 2) as i64, "{CONNECTIONS} small batches cost {grown} bytes");
    assert!(world.ends(&topic, 0).await.0 < end + CONNECTIONS as i64 / 4, "the batches must still wait");
}
