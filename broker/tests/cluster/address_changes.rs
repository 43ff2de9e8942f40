//! Tests of a cluster that restarts at new addresses while another cluster uses its old addresses.

use std::collections::BTreeMap;

use super::world::{World, free_address};

#[tokio::test(flavor = "multi_thread")]
async fn cluster_starts_at_new_addresses_while_another_one_has_its_old_ones() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 3, 3).await.expect("created");
    for partition in 0..3 {
        world.produce(&topic, partition, "before").await;
    }
    let old: BTreeMap<i32, String> = world.places.iter().map(|(id, place)| (*id, place.peer.clone())).collect();
    for id in 1..=3 {
        world.stop(id).await;
    }
    // Broker 1 of the other cluster uses the old address of broker 1. Its broker 2 uses the old address of broker 3,
    // and its broker 3 that of broker 2.
    let mut other = World::places(3).await;
    for (id, before) in [(1, 1), (2, 3), (3, 2)] {
        other.places.get_mut(&id).expect("a place").peer = old[&before].clone();
    }
    other.seeds = [1, 2, 3].map(|id| other.places[&id].peer.clone()).to_vec();
    other.start_all(&[1, 2, 3]).await;
    let theirs = other.any().create("theirs", 3, 3).await.expect("created");

    for id in 1..=3 {
        world.places.get_mut(&id).expect("a place").peer = free_address();
    }
    world.seeds = [1, 2, 3].map(|id| world.places[&id].peer.clone()).to_vec();
    world.start_all(&[1, 2, 3]).await;
    world.healthy().await;
    for partition in 0..3 {
        world.produce(&topic, partition, "after").await;
        assert_eq!(world.values(&topic, partition).await, ["before", "after"]);
    }
    // The other cluster still works.
    other.produce(&theirs, 0, "undisturbed").await;
    other.healthy().await;
    for cluster in [&world, &other] {
        assert_eq!(cluster.any().cluster().await.expect("described").brokers.len(), 3);
    }
}
