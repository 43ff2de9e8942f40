//! Tests that the audit events of all brokers reach the topic `__audit`.

use std::collections::BTreeSet;

use flowstone_api::security_client::SecurityClient;
use flowstone_protocol::pb;
use serde_json::Value;

use crate::cluster::secured::{change_of, local_channel};
use crate::cluster::world::{Topic, World, until};

/// Creates one user through each running broker, and waits until the topic `__audit` has an event for each creation.
/// Each user is named `<round>-<broker id>`.
async fn create_users_everywhere(world: &World, round: &str) {
    for (id, broker) in &world.running {
        let mut security = SecurityClient::new(local_channel(broker.local_socket.clone().expect("a socket")).await);
        until("a new user", async || {
            let changes = vec![change_of(&format!("{round}-{id}"))];
            security.alter_principals(pb::AlterPrincipalsRequest { changes }).await.map_err(|it| it.to_string())
        })
        .await;
    }
    let described = until("the topic", async || world.any().describe("__audit").await.map_err(|it| it.message)).await;
    let topic = Topic { name: described.name, id: described.topic_id };
    until("an event of each broker", async || {
        let values = world.values(&topic, 0).await;
        let events = values.iter().filter(|value| value.contains(&format!("User:{round}-")));
        let brokers = events.map(|value| serde_json::from_str::<Value>(value).expect("JSON")["broker"].to_string());
        let brokers: BTreeSet<String> = brokers.collect();
        if brokers == world.ids().iter().map(i32::to_string).collect() { Ok(()) } else { Err(format!("{values:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_of_all_brokers_reach_the_topic_also_after_its_leader_dies() {
    let mut world = World::of(3).await;
    world.healthy().await;
    create_users_everywhere(&world, "first").await;
    world.healthy().await;
    let leader = world.leader(1, "__audit", 0).await;
    world.kill(leader).await;
    create_users_everywhere(&world, "second").await;
}
