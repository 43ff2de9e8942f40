//! Tests of the consumer lag that group coordinators report in their metrics.

use std::net::SocketAddr;

use flowstone_api::coordinators_client::CoordinatorsClient;
use flowstone_api::groups_client::GroupsClient;
use flowstone_protocol::pb;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::cluster::world::*;

const GROUP: &str = "readers";
const PARTITIONS: i32 = 6;

pub(super) async fn metrics(admin: SocketAddr) -> String {
    let mut socket = soon("the admin listener", tokio::net::TcpStream::connect(admin)).await.expect("connected");
    socket.write_all(b"GET /metrics HTTP/1.1\r\nhost: broker\r\nconnection: close\r\n\r\n").await.expect("sent");
    let mut text = String::new();
    soon("the metrics", socket.read_to_string(&mut text)).await.expect("text");
    text
}

/// Waits until exactly one broker reports the group's lag in its metrics, and that lag equals `records`.
async fn until_lag(world: &World, records: i32) {
    let wanted = format!("flowstone_group_lag{{group=\"{GROUP}\",topic=\"orders\"}} {records}");
    until("the lag", async || {
        let mut shown = Vec::new();
        for broker in world.running.values() {
            let text = metrics(broker.admin_addr).await;
            shown.extend(text.lines().filter(|line| line.starts_with("flowstone_group_lag{")).map(str::to_owned));
        }
        if shown == [wanted.as_str()] { Ok(()) } else { Err(format!("{shown:?}")) }
    })
    .await;
}

/// Commits offsets of the group at its coordinator.
async fn commit(world: &World, commit: &pb::CommitOffsetsRequest) {
    until("the commit", async || {
        let address = format!("http://{}", world.running[&1].client_addr);
        let mut client = CoordinatorsClient::connect(address).await.map_err(|error| error.to_string())?;
        let request =
            pb::FindCoordinatorsRequest { kind: pb::CoordinatorKind::Group.into(), keys: vec![GROUP.to_owned()] };
        let found = client.find_coordinators(request).await.map_err(|status| status.to_string())?;
        let found = found.into_inner().coordinators.remove(0);
        let coordinator = found.broker.ok_or_else(|| format!("{:?}", found.error))?;
        let address = format!("http://{}", coordinator.address);
        let mut client = GroupsClient::connect(address).await.map_err(|error| error.to_string())?;
        let committed = client.commit_offsets(commit.clone()).await.map_err(|status| status.to_string())?;
        let errors = committed.into_inner().errors;
        if errors.is_empty() { Ok(()) } else { Err(format!("{errors:?}")) }
    })
    .await;
}

/// Checks the consumer lag that a cluster of three brokers reports for a topic with the replication factor `replicas`.
/// The group's coordinator leads some of the partitions, and must ask other brokers for the end offsets of the rest.
async fn check_lag(replicas: i32) {
    let mut world = World::places(3).await;
    for id in 1..=3 {
        world.set(id, "cluster.internal_partitions", "1");
        // This limit applies to clients only. Brokers may send each other larger requests.
        world.set(id, "limits.queries_per_request", "1");
    }
    world.start_all(&[1, 2, 3]).await;
    let topic = world.any().create("orders", PARTITIONS, replicas).await.expect("created");
    let produce = async |value: &str| {
        let mut offsets = Vec::new();
        for partition in 0..PARTITIONS {
            offsets.push(world.produce(&topic, partition, value).await);
        }
        offsets
    };
    let read = produce("read").await;
    produce("not read").await;
    let offset = |(partition, read): (i32, i64)| pb::CommitOffset {
        topic_id: topic.id.clone(),
        partition,
        offset: read + 1,
        leader_epoch: -1,
        metadata: String::new(),
    };
    let offsets = (0..PARTITIONS).zip(read).map(offset).collect();
    commit(&world, &pb::CommitOffsetsRequest { group: GROUP.to_owned(), offsets, ..Default::default() }).await;
    until_lag(&world, PARTITIONS).await;
    // Nothing is committed now: the lag grows because the partitions' leaders report new records.
    produce("new").await;
    until_lag(&world, 2 * PARTITIONS).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lag_counts_records_of_partitions_that_other_brokers_have() {
    check_lag(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lag_counts_records_of_partitions_that_coordinator_follows() {
    check_lag(3).await;
}
