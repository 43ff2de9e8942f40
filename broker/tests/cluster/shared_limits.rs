//! Tests that the health has the shared limits of every broker, and that the cluster's settings reach them all.

use flowstone_protocol::pb;
use tokio::net::TcpStream;

use super::world::{World, until};

/// Waits for a note about `limit` whose text has `user`, and runs the `cluster config set` of its remedy.
pub(crate) async fn raise_as_advised(world: &World, limit: &str, user: &str) -> Result<(), tonic::Status> {
    let note = until("a note about the limit", async || {
        let notes = world.any().health().await.map_err(|error| error.to_string())?.notes;
        let note = notes.iter().find(|note| note.kind == "limits" && note.what.contains(limit));
        note.filter(|note| note.what.contains(user)).cloned().ok_or_else(|| format!("{notes:?}"))
    })
    .await;
    let setting = note.remedy.split('`').find_map(|part| part.strip_prefix("flowstone cluster config set "));
    let (key, value) = setting.and_then(|setting| setting.split_once('=')).expect("a setting");
    let set = vec![pb::ConfigEntry { key: key.to_owned(), value: value.to_owned() }];
    world.any().admin.alter_cluster_config(pb::AlterClusterConfigRequest { set, ..Default::default() }).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_of_another_broker_than_the_controller_is_noted_and_raised() {
    let mut world = World::places(3).await;
    for id in 1..=3 {
        world.set(id, "limits.connections", "50");
        world.set(id, "limits.handshake_timeout", "1h");
    }
    world.start_all(&[1, 2, 3]).await;
    world.healthy().await;
    let full = if world.any().health().await.expect("answered").controller_id == 3 { 2 } else { 3 };
    let mut held = Vec::new();
    for _ in 0..40 {
        held.push(TcpStream::connect(world.running[&full].client_addr).await.expect("the system accepts"));
    }
    raise_as_advised(&world, "limits.connections", &format!("broker {full} counts")).await.expect("raised");
    until("the new limit", async || {
        let health = world.any().health().await.map_err(|error| error.to_string())?;
        let is_raised = health.limits.iter().any(|limit| limit.broker_id == full && limit.max == 100);
        if is_raised && health.limits_missing.is_empty() { Ok(()) } else { Err(format!("{health:?}")) }
    })
    .await;
}
