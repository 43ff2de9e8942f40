//! Tests that the cluster's health shows the connections that any broker has refused.

use tokio::net::TcpStream;

use super::world::{World, until};

#[tokio::test(flavor = "multi_thread")]
async fn refusals_of_every_broker_are_notes_and_no_causes() {
    let mut world = World::places(3).await;
    for id in 1..=3 {
        world.set(id, "limits.connections", &format!("1{id}"));
    }
    world.start_all(&[1, 2, 3]).await;
    world.healthy().await;
    let mut client = world.client(1);
    assert_eq!(client.health().await.expect("answered").notes, []);
    let mut held = Vec::new();
    for broker in world.running.values() {
        for _ in 0..14 {
            held.push(TcpStream::connect(broker.client_addr).await.expect("the system accepts"));
        }
    }
    let health = until("a note of each broker", async || {
        let health = client.health().await.map_err(|error| error.to_string())?;
        let is_noted = health.notes.len() == 3 && health.notes.iter().all(|note| note.kind != "limits");
        if is_noted && health.causes.is_empty() { Ok(health) } else { Err(format!("{health:?}")) }
    })
    .await;
    for (id, note) in (1..).zip(health.notes) {
        assert_eq!((note.kind.as_str(), note.broker_id), ("connections", id));
        assert!(note.what.starts_with(&format!("broker {id} has refused ")), "{note:?}");
        assert!(note.what.ends_with(&format!("`limits.connections` is reached, which is 1{id} (set)")), "{note:?}");
    }
}
