//! Reads and offset lookups of offloaded records, in both protocols.

mod faults;
mod lookups;

use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use flowstone_kafka::messages::{FetchPartition, FetchRequest, FetchTopic, FetchablePartitionResponse};
use flowstone_kafka::{Request, decode_response, encode_request};
use flowstone_protocol::pb;
use flowstone_test_worlds::single::{Fetcher, batch, get};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::archive::support::{FaultyStore, TestArchive, enable};
use crate::archive::world::{Client, Topic, World, soon, until};

/// Settings of a topic that uploads and offloads its segments as soon as they are full.
const SMALL_SEGMENTS: [(&str, &str); 2] = [("segment.bytes", "65536"), ("local.retention.bytes", "1")];

/// Starts brokers with an archive, the smallest cache and a listener for Kafka's protocol.
async fn start(archive: &TestArchive, brokers: i32) -> (World, Arc<FaultyStore>) {
    let (mut world, store) = archive.places(brokers).await;
    for id in 1..=brokers {
        world.set(id, "listen.kafka", "127.0.0.1:0");
        world.set(id, "limits.archive_cache_bytes", "32MiB");
    }
    world.start_all(&(1..=brokers).collect::<Vec<_>>()).await;
    enable(&world).await.expect("the archive works");
    (world, store)
}

/// Appends the same large records to a partition of all `topics`, until the leader of the first has offloaded the
/// offsets below `end`. Returns its local start.
async fn push_out(world: &World, topics: &[&Topic], partition: i32, end: i64) -> i64 {
    let filler = "-".repeat(40_000);
    until("offloaded segments", async || {
        let described = world.any().describe(&topics[0].name).await.map_err(|error| error.to_string())?;
        let described = &described.partitions[partition as usize];
        if let Some(start) = described.local_start.filter(|start| *start >= end) {
            return Ok(start);
        }
        // More is of no use while the archive has not caught up.
        if described.high_watermark < described.archived_end.unwrap_or(0).max(end) + 4 {
            let records = batch(&[&filler]);
            for topic in topics {
                let leader = world.leader(1, &topic.name, partition).await;
                world.client(leader).produce(topic, partition, records.clone()).await.expect("stored");
            }
        }
        Err(format!("{described:?}"))
    })
    .await
}

/// Sends a request in Kafka's protocol to a broker, on a connection of its own.
pub(crate) async fn kafka<R: Request>(world: &World, broker: i32, version: i16, request: &R) -> R::Response {
    let mut socket = TcpStream::connect(world.running[&broker].kafka_addrs[0]).await.expect("the broker listens");
    let mut frame = encode_request(version, 1, None, request).expect("a valid request");
    socket.write_all(&frame.copy_to_bytes(frame.remaining())).await.expect("sent");
    let mut response = vec![0; soon("a response", socket.read_u32()).await.expect("a response") as usize];
    socket.read_exact(&mut response).await.expect("the whole response");
    decode_response(version, response.into()).expect("a valid response").1
}

/// Fetches committed records from each `(partition, offset)` in Kafka's protocol.
pub(crate) async fn kafka_fetch(
    (world, broker): (&World, i32),
    topic: &Topic,
    positions: &[(i32, i64)],
    wait: Duration,
) -> Vec<FetchablePartitionResponse> {
    let at = |&(partition, fetch_offset): &(i32, i64)| FetchPartition {
        partition,
        fetch_offset,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let partitions = positions.iter().map(at).collect();
    let topics = vec![FetchTopic { topic: topic.name.as_str().into(), partitions, ..Default::default() }];
    let max_wait_ms = wait.as_millis() as i32;
    let request = FetchRequest { topics, min_bytes: 1, max_wait_ms, isolation_level: 1, ..Default::default() };
    kafka(world, broker, 12, &request).await.responses.remove(0).partitions
}

/// Opens a gRPC stream that reads from each `(partition, offset)`. The fetch id is the partition.
async fn fetcher(client: &Client, topic: &Topic, positions: &[(i32, i64)], credit: u64) -> Fetcher {
    let at = |&(partition, offset): &(i32, i64)| pb::FetchPartition {
        fetch_id: partition as u32,
        topic_id: topic.id.clone(),
        partition,
        offset,
        last_epoch: -1,
        from_any_replica: true,
        ..Default::default()
    };
    let (requests, receiver) = mpsc::channel(1);
    let request =
        pb::FetchRequest { set: positions.iter().map(at).collect(), remove: Vec::new(), credit_bytes: credit };
    requests.send(request).await.expect("space");
    let answers = soon("fetch", client.log.clone().fetch(ReceiverStream::new(receiver))).await;
    Fetcher { requests, answers: answers.expect("a stream").into_inner() }
}

async fn cache_bytes(world: &World, broker: i32) -> usize {
    let (_, metrics) = get(world.running[&broker].admin_addr, "/metrics").await;
    let value = metrics.lines().find_map(|line| line.strip_prefix("flowstone_archive_cache_bytes "));
    value.expect("the metric").parse().expect("a number")
}
