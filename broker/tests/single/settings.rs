//! Tests that a key of the broker's configuration has its effect, for keys that no other subject covers.

use std::time::Duration;

use flowstone_api::coordinators_client::CoordinatorsClient;
use flowstone_api::groups_client::GroupsClient;
use flowstone_api::keys_client::KeysClient;
use flowstone_api::transactions_client::TransactionsClient;
use flowstone_protocol::{Compression, ErrorCode, RecordBatchBuilder, Timestamp, pb};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::single::schemas::Registry;
use crate::single::world::*;

const PING: u8 = 6;
const GOAWAY: u8 = 7;

/// Opens an HTTP/2 connection and answers nothing. Returns the types of the broker's frames, up to a `GOAWAY` or the end.
async fn frames_to_silent_client(world: &World) -> Vec<u8> {
    let mut socket = TcpStream::connect(world.broker.client_addr).await.expect("connected");
    // The preface, and a `SETTINGS` frame without settings.
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.expect("sent");
    let (mut kinds, mut head) = (Vec::new(), [0; 9]);
    while kinds.last() != Some(&GOAWAY) && socket.read_exact(&mut head).await.is_ok() {
        let [a, b, c, kind, ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        socket.read_exact(&mut payload).await.expect("a whole frame");
        kinds.push(kind);
    }
    kinds
}

/// Starts a broker whose internal topics have one partition, and waits until it is the coordinator of this kind.
async fn coordinator(kind: pb::CoordinatorKind, set: (&str, &str)) -> World {
    let world = World::with(&[("cluster.internal_partitions", "1"), set]).await;
    let mut coordinators = CoordinatorsClient::new(channel(&world.broker).await);
    until("a coordinator", async || {
        let request = pb::FindCoordinatorsRequest { kind: kind.into(), keys: vec!["a".to_owned()] };
        let found = coordinators.find_coordinators(request).await.ok()?.into_inner();
        found.coordinators[0].broker.is_some().then_some(())
    })
    .await;
    world
}

#[tokio::test]
async fn advertised_admin_address_is_described() {
    let mut world = World::with(&[("advertise.admin", "b1.test:9")]).await;
    let cluster = soon("a description", world.admin.describe_cluster(pb::DescribeClusterRequest {})).await;
    assert_eq!(cluster.expect("described").into_inner().admin_address, "b1.test:9");
    world.stop().await;
}

#[tokio::test]
async fn client_is_asked_to_replace_a_connection_at_its_age() {
    // An unanswered ping would end the connection too.
    let world = World::with(&[("limits.connection_age", "200ms"), ("limits.keepalive_interval", "1h")]).await;
    let frames = soon("a GOAWAY", frames_to_silent_client(&world)).await;
    assert_eq!(frames.last(), Some(&GOAWAY), "{frames:?}");
    world.stop().await;
}

#[tokio::test]
async fn connection_with_unanswered_ping_is_closed() {
    let world = World::with(&[("limits.keepalive_interval", "50ms"), ("limits.keepalive_timeout", "200ms")]).await;
    let frames = tokio::time::timeout(Duration::from_secs(15), frames_to_silent_client(&world)).await;
    assert!(frames.expect("an end before the default of 20 s").contains(&PING));
    world.stop().await;
}

#[tokio::test]
async fn fetch_response_exceeds_its_size_only_with_a_single_batch() {
    let mut world = World::with(&[("limits.fetch_response_bytes", "4 KiB")]).await;
    let topic = world.create_with("orders", 1, &[("compression.type", "uncompressed")]).await.expect("created");
    let sizes = [1_500, 1_500, 1_500, 10_000, 1_500];
    for size in sizes {
        world.produce(&topic, 0, batch(&[&"x".repeat(size)])).await.expect("stored");
    }
    let (mut fetcher, mut read) = (world.fetcher().await, Vec::new());
    fetcher.set(0, &topic, 0, 0, 1 << 20).await;
    while read.len() < sizes.len() {
        let batches = fetcher.response().await.expect("batches").batches;
        let found = records(&batches, 0);
        assert!(batches.len() <= 4 << 10 || found.len() == 1, "{} records in {} bytes", found.len(), batches.len());
        read.extend(found.iter().map(|(_, value)| value.len()));
    }
    assert_eq!(read, sizes);
    drop(fetcher);
    world.stop().await;
}

#[tokio::test]
async fn schema_above_the_bytes_of_the_registry_is_refused() {
    let world = World::with(&[("limits.schema_bytes", "2 KiB")]).await;
    let mut registry = Registry::at(channel(&world.broker).await).await;
    let schema = |name: &str| format!(r#"{{"type":"enum","name":"{name}","symbols":["{}"]}}"#, "A".repeat(1_200));
    registry.add("a", &schema("First")).await.expect("it fits");
    assert_refused(registry.add("b", &schema("Second")).await, ErrorCode::SchemaTooLarge, "limits.schema_bytes");
    drop(registry);
    world.stop().await;
}

#[tokio::test]
async fn new_group_in_a_full_partition_is_refused() {
    let mut world = coordinator(pb::CoordinatorKind::Group, ("group.groups_per_partition", "1")).await;
    let topic = world.create("orders", 1).await;
    let groups = GroupsClient::new(channel(&world.broker).await);
    let reset = async |group: &str| {
        let offsets = vec![pb::CommitOffset { topic_id: topic.id.clone(), leader_epoch: -1, ..Default::default() }];
        let request = pb::ResetOffsetsRequest { group: group.to_owned(), offsets, dry_run: false };
        let answer = soon("an answer", groups.clone().reset_offsets(request)).await;
        answer.map(|answer| answer.into_inner().errors).map_err(|status| error_of(&status))
    };
    until("the first group", async || reset("a").await.ok().filter(Vec::is_empty).map(drop)).await;
    assert_refused(reset("b").await, ErrorCode::GroupFull, "group.groups_per_partition");
    assert!(reset("a").await.expect("a known group goes on").is_empty());
    drop(groups);
    world.stop().await;
}

#[tokio::test]
async fn new_transactional_id_in_a_full_partition_is_refused() {
    let world = coordinator(pb::CoordinatorKind::Transaction, ("transaction.ids_per_partition", "1")).await;
    let transactions = TransactionsClient::new(channel(&world.broker).await);
    let init = async |id: &str| {
        let request = pb::InitTransactionsRequest { transactional_id: id.to_owned(), timeout_ms: 60_000 };
        let answer = soon("an answer", transactions.clone().init_transactions(request)).await;
        answer.map(drop).map_err(|status| error_of(&status))
    };
    until("the first id", async || init("a").await.ok()).await;
    assert_refused(init("b").await, ErrorCode::Overloaded, "transaction.ids_per_partition");
    init("a").await.expect("a known id goes on");
    drop(transactions);
    world.stop().await;
}

#[tokio::test]
async fn erasure_reports_that_compaction_is_off() {
    let mut world = World::with(&[("limits.compaction_bytes_per_second", "0")]).await;
    let configs = [("flowstone.key.index", "true"), ("retention.ms", "-1")];
    let topic = world.create_with("people", 1, &configs).await.expect("created");
    let mut record = RecordBatchBuilder::new(Compression::None);
    record.append(Timestamp::new(now()), Some(&b"ada"[..]), Some(&b"1815"[..]), []).expect("fits");
    let record = record.build();
    until("the record", async || world.produce(&topic, 0, record.clone()).await.ok()).await;
    let mut keys = KeysClient::new(channel(&world.broker).await);
    let erase = pb::EraseKeyRequest { topic_id: topic.id.clone(), key: "ada".into(), ..Default::default() };
    until("the erasure", async || keys.erase_key(erase.clone()).await.map_err(|status| status.to_string())).await;
    let describe = pb::DescribeErasureRequest { topic_id: topic.id, key: erase.key };
    until("the problem", async || {
        let status = keys.describe_erasure(describe.clone()).await.expect("described").into_inner().replicas.remove(0);
        let is_named = status.problem.contains("`limits.compaction_bytes_per_second` is 0");
        if is_named && !status.is_disk_done { Ok(()) } else { Err(format!("{status:?}")) }
    })
    .await;
    drop(keys);
    world.stop().await;
}
