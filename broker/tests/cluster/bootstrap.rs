//! Tests of brokers that form a new cluster, or join one.

use std::time::Duration;

use super::world::{World, free_address, soon, until};

#[tokio::test(flavor = "multi_thread")]
async fn same_seeds_in_any_start_order_form_one_cluster() {
    for order in [[1, 2, 3], [3, 2, 1]] {
        let mut world = World::places(3).await;
        let mut starting = Vec::new();
        for id in order {
            let future = world.starting(id);
            starting.push((id, tokio::spawn(future)));
            // Lets the next broker start a little later. The order must not matter.
            tokio::task::yield_now().await;
        }
        for (id, broker) in starting {
            let broker = soon("start", broker).await.expect("no panic").expect("it starts");
            world.running.insert(id, broker);
        }
        let clusters: Vec<_> = world.running.values().map(|broker| broker.cluster_id).collect();
        assert!(clusters.iter().all(|cluster| *cluster == clusters[0]), "{clusters:?}");
        for id in world.ids() {
            until("all brokers know each other", async || {
                let cluster = world.client(id).cluster().await.map_err(|error| error.to_string())?;
                let known: Vec<i32> = cluster.brokers.iter().map(|broker| broker.id).collect();
                if known == [1, 2, 3] && cluster.controller_id > 0 { Ok(()) } else { Err(format!("{cluster:?}")) }
            })
            .await;
        }
        world.healthy().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn first_seed_killed_before_others_join_restores_same_cluster() {
    let mut world = World::places(3).await;
    // Broker 1 can connect to the others, but they cannot connect to it, because nothing listens at its advertised
    // address.
    let (told, elsewhere) = (world.places[&1].peer.clone(), free_address());
    world.set(1, "advertise.peer", &told);
    world.set(1, "listen.peer", &elsewhere);
    let initial_voter = tokio::spawn(world.starting(1));
    let others = [2, 3].map(|id| (id, tokio::spawn(world.starting(id))));
    let bootstrap_record = world.places[&1].dir.join("founding");
    let bootstrap_record =
        until("a founding", async || std::fs::read(&bootstrap_record).map_err(|error| error.to_string())).await;
    initial_voter.abort();
    drop(initial_voter.await);
    world.ended(1).await;
    for (id, starting) in &others {
        let has_heard = world.places[id].dir.join("founding").exists();
        assert!(!has_heard && !starting.is_finished(), "broker {id} waits for the first seed");
    }
    world.set(1, "listen.peer", &told);
    world.start(1).await;
    for (id, starting) in others {
        let broker = soon("start", starting).await.expect("no panic").expect("it starts");
        world.running.insert(id, broker);
    }
    for (id, broker) in &world.running {
        let cluster = broker.cluster_id.to_bytes();
        let is_the_first = bootstrap_record.windows(cluster.len()).any(|bytes| bytes == cluster);
        assert!(is_the_first, "broker {id} is not in the bootstrapped cluster: {}", broker.cluster_id);
    }
    world.healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_written_to_leader_are_readable_on_all_brokers() {
    let world = World::of(3).await;
    let topic = world.client(2).create("orders", 3, 3).await.expect("created");
    for number in 0..30 {
        world.produce(&topic, number % 3, &number.to_string()).await;
    }
    for partition in 0..3 {
        let written: Vec<String> = (0..30).filter(|number| number % 3 == partition).map(|n| n.to_string()).collect();
        for id in world.ids() {
            assert_eq!(world.copy(id, &topic, partition).await, written, "broker {id}");
        }
    }
    let description = world.described(3, "orders").await;
    assert_eq!(description.replication_factor, 3);
    for partition in &description.partitions {
        assert!(partition.leader_id > 0, "{partition:?}");
        assert_eq!(partition.records, 10, "{partition:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn differing_seed_lists_block_cluster_formation() {
    let mut world = World::places(3).await;
    let seeds = world.seeds.clone();
    let other = [&seeds[2], &seeds[0], &seeds[1]].map(String::as_str).join(",");
    world.set(3, "cluster.seeds", &other);
    let mut first = tokio::spawn(world.starting(1));
    let mut second = tokio::spawn(world.starting(2));
    let third = tokio::spawn(world.starting(3));
    for starting in [&mut first, &mut second] {
        // Nothing signals that a broker keeps waiting, so the test waits for a second.
        assert!(tokio::time::timeout(Duration::from_secs(1), starting).await.is_err(), "it must wait");
    }
    assert!(!third.is_finished());
    third.abort();
    drop(third.await);
    world.set(3, "cluster.seeds", &seeds.join(","));
    world.start(3).await;
    for (id, starting) in [(1, first), (2, second)] {
        let broker = soon("start", starting).await.expect("no panic").expect("it starts");
        world.running.insert(id, broker);
    }
    world.healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn foreign_directory_and_taken_broker_id_are_refused() {
    let mut world = World::of(1).await;
    let mut other = World::of(1).await;
    other.stop(1).await;
    // The data directory belongs to the other cluster, but its broker is configured with a seed of the first cluster.
    let mut stranger = other.config(1);
    stranger.set_key("node.id", "7").expect("a key");
    stranger.set_key("cluster.seeds", &world.seeds[0]).expect("a key");
    let error = soon("refusal", flowstone_broker::Broker::start(stranger)).await.expect_err("of another cluster");
    assert!(error.to_string().contains("belongs to cluster"), "{error}");
    // An empty data directory with the first broker's id.
    world.add_place(9).await;
    world.set(9, "node.id", "1");
    let error = soon("refusal", world.starting(9)).await.expect_err("the id is taken");
    assert!(error.to_string().contains("node.id 1"), "{error}");
    assert!(world.any().cluster().await.is_ok(), "the cluster is unaffected");
}
