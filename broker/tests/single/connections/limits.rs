//! Tests of limits: too many, slow or idle connections, oversized requests, and full disks.

use flowstone_protocol::{ErrorCode, pb};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::single::world::*;

/// Waits until the broker closes this connection, and panics on a timeout. Always returns true, for use in `assert!`.
async fn closed(socket: &mut TcpStream) -> bool {
    let mut buffer = [0; 1 << 10];
    loop {
        match soon("bytes or an end", socket.read(&mut buffer)).await {
            Ok(0) | Err(_) => return true,
            Ok(_) => {}
        }
    }
}

#[tokio::test]
async fn connections_above_limit_are_closed() {
    let mut world = World::with(&[("limits.connections_per_address", "2")]).await;
    // The first connection is that of the test's own client.
    let second = TcpStream::connect(world.broker.client_addr).await.expect("connected");
    until("the second is counted", async || (world.metric("flowstone_connections").await == 2).then_some(())).await;
    let mut third = TcpStream::connect(world.broker.client_addr).await.expect("the system accepts");
    assert!(closed(&mut third).await);
    assert_eq!(world.metric("flowstone_connections_refused_total").await, 1);
    world.create("orders", 1).await;
    drop(second);
    until("one connection is left", async || (world.metric("flowstone_connections").await == 1).then_some(())).await;
    let mut again = flowstone_api::log_client::LogClient::new(channel(&world.broker).await);
    soon("served", again.metadata(pb::MetadataRequest::default())).await.expect("served");
    drop(again);
    world.stop().await;
}

#[tokio::test]
async fn connection_without_handshake_is_closed() {
    // The test's own client and its request for the metrics must meet this timeout too.
    let world = World::with(&[("limits.handshake_timeout", "3s"), ("limits.idle_timeout", "1h")]).await;
    let mut sockets = Vec::new();
    for bytes in [&b""[..], b"PRI * HTTP/2.0\r\n"] {
        let mut silent = TcpStream::connect(world.broker.client_addr).await.expect("connected");
        silent.write_all(bytes).await.expect("sent");
        sockets.push(silent);
    }
    for silent in &mut sockets {
        assert!(closed(silent).await);
    }
    assert_eq!(world.metric("flowstone_connections_timed_out_total").await, 2);
    world.stop().await;
}

#[tokio::test]
async fn idle_connection_is_closed_unless_a_call_is_open() {
    let mut world = World::with(&[("limits.idle_timeout", "2s"), ("limits.keepalive_interval", "50ms")]).await;
    let topic = world.create("orders", 1).await;
    // The fetch waits for new records. So this connection has an open call, although nothing is sent on it.
    let mut fetcher = world.fetcher().await;
    fetcher.set(0, &topic, 0, 0, 1 << 20).await;
    // On a busy machine, the first connection may have been idle for too long before the fetch.
    let earlier = world.metric("flowstone_connections_timed_out_total").await;
    let idle = channel(&world.broker).await;
    flowstone_api::log_client::LogClient::new(idle.clone())
        .metadata(pb::MetadataRequest::default())
        .await
        .expect("told");
    until("the idle one is closed", async || {
        let timed_out = world.metric("flowstone_connections_timed_out_total").await - earlier;
        (timed_out, world.metric("flowstone_connections").await) == (1, 1)
    })
    .await;
    world.produce(&topic, 0, batch(&["x"])).await.expect("stored");
    assert!(!fetcher.response().await.expect("pushed").batches.is_empty());
    world.stop().await;
}

#[tokio::test]
async fn http1_request_to_client_port_is_refused() {
    let mut world = World::new().await;
    let mut stranger = TcpStream::connect(world.broker.client_addr).await.expect("connected");
    stranger.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n and so on, and on, and on").await.expect("sent");
    assert!(closed(&mut stranger).await);
    world.create("orders", 1).await;
    world.stop().await;
}

#[tokio::test]
async fn topics_and_partitions_above_limits_are_refused() {
    let mut world =
        World::with(&[("limits.topics", "2"), ("limits.partitions_per_topic", "3"), ("limits.partitions", "5")]).await;
    assert_refused(world.create_with("a", 4, &[]).await, ErrorCode::InvalidPartitions, "limits.partitions_per_topic");
    world.create("a", 3).await;
    assert_refused(world.create_with("b", 3, &[]).await, ErrorCode::InvalidPartitions, "limits.partitions");
    world.create("b", 1).await;
    assert_refused(world.create_with("c", 1, &[]).await, ErrorCode::InvalidRequest, "limits.topics");
    world.stop().await;
}

#[tokio::test]
async fn fetch_stream_above_partition_limit_is_ended() {
    let mut world = World::with(&[("limits.fetch_partitions", "2")]).await;
    let topic = world.create("orders", 3).await;
    let at = |partition: i32| position(partition as u32, &topic, partition, 0);
    // Exceeds the limit in three ways: by several requests, by one request, and by repeating one partition.
    for requests in [vec![vec![at(0), at(1)], vec![at(2)]], vec![vec![at(0), at(1), at(2)]], vec![vec![at(0); 3]]] {
        let mut fetcher = world.fetcher().await;
        for set in requests {
            fetcher.send(pb::FetchRequest { set, ..Default::default() }).await;
        }
        let error = fetcher.response().await.expect_err("the stream ends");
        assert_eq!(error.code, ErrorCode::InvalidRequest);
        assert!(error.message.contains("limits.fetch_partitions"), "{}", error.message);
    }
    world.stop().await;
}

#[tokio::test]
async fn full_disk_refuses_writes_and_serves_reads() {
    // Below, the broker restarts with a minimum of free disk space that no disk has, so that its disk counts as full.
    let dir = World::new().await.stop().await;
    let mut world = World::at(dir, &[]).await;
    let topic = world.create("orders", 1).await;
    world.produce(&topic, 0, batch(&["before"])).await.expect("stored");
    let dir = world.stop().await;
    let mut world = World::at(dir, &[("storage.free_bytes_min", "1000 TiB")]).await;
    let refused = until("the disk is looked at", async || world.produce(&topic, 0, batch(&["x"])).await.err()).await;
    assert_eq!(refused.code, ErrorCode::DiskFull);
    assert!(refused.message.contains("storage.free_bytes_min"), "{}", refused.message);
    assert_eq!(world.values(&topic, 0, 0).await[0], "before");
    let mut world = World::at(world.stop().await, &[]).await;
    world.produce(&topic, 0, batch(&["after"])).await.expect("room again");
    world.stop().await;
}

#[tokio::test]
async fn queries_and_batches_above_limits_are_refused() {
    let mut world = World::with(&[("limits.queries_per_request", "3"), ("limits.records_per_batch", "10")]).await;
    let topic = world.create_with("orders", 1, &[("compression.type", "uncompressed")]).await.expect("created");
    let query = pb::OffsetQuery { topic_id: topic.id.clone(), partition: 0, at: None };
    let request = pb::ListOffsetsRequest { queries: vec![query; 4], linearizable: false, ..Default::default() };
    let listed = world.log.list_offsets(request).await.map_err(|status| error_of(&status));
    assert_refused(listed, ErrorCode::InvalidRequest, "limits.queries_per_request");
    let request = pb::MetadataRequest { topics: vec!["orders".to_owned(); 4], include_internal: false };
    let told = world.log.metadata(request).await.map_err(|status| error_of(&status));
    assert_refused(told, ErrorCode::InvalidRequest, "limits.queries_per_request");
    let eleven = world.produce(&topic, 0, batch(&["x"; 11])).await;
    assert_refused(eleven, ErrorCode::BatchTooLarge, "10");
    // The batch is small when sent, but too large in the form in which the topic stores it.
    let compressed = flowstone_protocol::RecordBatchBuilder::new(flowstone_protocol::Compression::Zstd);
    let unfolds = build(compressed, &[&"x".repeat(2_000_000)], now());
    assert_refused(world.produce(&topic, 0, unfolds).await, ErrorCode::BatchTooLarge, "max");
    world.stop().await;
}
