//! Tests how much memory the broker needs for clients that do not read its responses. These tests are a separate
//! program, because they measure the memory of the whole process.

use flowstone_protocol::{ErrorCode, pb};
use flowstone_test_worlds::single::*;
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
        let mut log = pb::log_client::LogClient::new(channel);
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
