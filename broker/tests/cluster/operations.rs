//! Tests of admin requests, which may be sent to any broker.

use flowstone_protocol::pb;

use super::world::{World, error_of, soon, until};

/// Builds a request to move the replicas of partition 0 of a topic to `brokers`.
fn move_request(topic: &str, brokers: &[i32]) -> pb::MovePartitionRequest {
    let brokers = brokers.to_vec();
    pb::MovePartitionRequest { topic: topic.to_owned(), partition: 0, brokers, ..Default::default() }
}

async fn no_moves(world: &World) {
    until("all moves are done", async || {
        let moves = world.any().moves().await.map_err(|error| error.to_string())?;
        if moves.is_empty() { Ok(()) } else { Err(format!("{moves:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fourth_broker_replaces_drained_first_broker() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 4, 3).await.expect("created");
    for number in 0..20 {
        world.produce(&topic, number % 4, &number.to_string()).await;
    }
    world.add_place(4).await;
    world.start(4).await;
    // Moves one partition by an explicit request to the new broker.
    let request = move_request("orders", &[4, 2, 3]);
    let moved = soon("move", world.client(4).admin.move_partition(request)).await.map_err(error_of).expect("begun");
    assert_eq!(moved.into_inner().r#move.expect("told").to, [4, 2, 3]);
    no_moves(&world).await;
    let description = world.client(4).describe("orders").await.expect("described");
    assert_eq!(description.partitions[0].replicas, [4, 2, 3]);
    // Draining broker 1 moves its remaining replicas, including its replica of the metadata log.
    let drain = pb::DrainBrokerRequest { broker_id: 1, ..Default::default() };
    soon("drain", world.client(2).admin.drain_broker(drain)).await.map_err(error_of).expect("begun");
    until("broker 1 is empty", async || {
        let health = world.client(3).health().await.map_err(|error| error.to_string())?;
        let first = health.brokers.iter().find(|broker| broker.broker_id == 1).ok_or("gone")?;
        if first.replicas == 0 && world.any().moves().await.is_ok_and(|moves| moves.is_empty()) {
            Ok(())
        } else {
            Err(format!("{first:?}"))
        }
    })
    .await;
    world.stop(1).await;
    until("broker 1 is decommissioned", async || {
        let request = pb::DecommissionBrokerRequest { broker_id: 1, validate_only: false };
        let answered = soon("decommission", world.client(4).admin.decommission_broker(request)).await;
        answered.map(|_| ()).map_err(|status| error_of(status).to_string())
    })
    .await;
    world.healthy().await;
    for partition in 0..4 {
        let written: Vec<String> = (0..20).filter(|n| n % 4 == partition).map(|n| n.to_string()).collect();
        assert_eq!(world.values(&topic, partition).await, written);
    }
    until("broker 2 knows who is left", async || {
        let cluster = world.client(2).cluster().await.map_err(|error| error.to_string())?;
        let known: Vec<i32> = cluster.brokers.iter().map(|broker| broker.id).collect();
        if known == [2, 3, 4] { Ok(()) } else { Err(format!("{known:?}")) }
    })
    .await;
    // The remaining three brokers must tolerate the loss of any one of them.
    world.kill(2).await;
    world.produce(&topic, 1, "after").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leaderships_are_transferred_and_balanced() {
    let world = World::of(3).await;
    world.any().create("orders", 3, 3).await.expect("created");
    world.healthy().await;
    for to in [2, 3, 1] {
        let request = pb::TransferLeaderRequest { topic: "orders".to_owned(), partition: 0, to_broker_id: to };
        until("everyone knows", async || {
            // The transfer is repeated in each attempt, because the leadership returns to the preferred broker after a
            // while.
            let answered = soon("transfer", world.client(1).admin.transfer_leader(request.clone())).await;
            let leader = answered.map_err(|status| error_of(status).to_string())?.into_inner().leader_id;
            if leader != to {
                return Err(format!("broker {leader} leads"));
            }
            for id in world.ids() {
                let leader = world.client(id).leader("orders", 0).await?;
                if leader != to {
                    return Err(format!("broker {id} says {leader}"));
                }
            }
            Ok(())
        })
        .await;
    }
    let request = pb::RebalanceRequest { validate_only: true, leaders_only: true };
    soon("rebalance", world.client(3).admin.rebalance(request)).await.map_err(error_of).expect("planned");
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_returns_to_restarted_preferred_broker() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    let preferred = world.any().describe("orders").await.expect("described").partitions[0].replicas[0];
    let is_led_by_it = async |world: &World| {
        for id in world.ids() {
            let leader = world.client(id).leader("orders", 0).await?;
            if leader != preferred {
                return Err(format!("broker {id} says {leader}"));
            }
        }
        Ok(())
    };
    until("the preferred broker leads", async || is_led_by_it(&world).await).await;
    world.kill(preferred).await;
    world.produce(&topic, 0, "meanwhile").await;
    world.start(preferred).await;
    until("the preferred broker leads again", async || is_led_by_it(&world).await).await;
    world.produce(&topic, 0, "after").await;
    assert_eq!(world.values(&topic, 0).await, ["meanwhile", "after"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_broker_is_replaced_by_new_one() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 2, 3).await.expect("created");
    world.produce(&topic, 0, "kept").await;
    world.add_place(4).await;
    world.start(4).await;
    world.kill(3).await;
    until("replaced", async || {
        let request = pb::ReplaceBrokerRequest { old_broker_id: 3, new_broker_id: 4, validate_only: false };
        let answered = soon("replace", world.client(1).admin.replace_broker(request)).await;
        answered.map(|_| ()).map_err(|status| error_of(status).to_string())
    })
    .await;
    no_moves(&world).await;
    world.healthy().await;
    let description = world.client(4).describe("orders").await.expect("described");
    for partition in &description.partitions {
        assert!(partition.replicas.contains(&4) && !partition.replicas.contains(&3), "{partition:?}");
    }
    world.kill(1).await;
    assert_eq!(world.values(&topic, 0).await, ["kept"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_without_majority_recovers_from_survivor() {
    let mut world = World::of(3).await;
    // The topic has two replicas. If one is lost, the partition has no majority, while the cluster still has one.
    let topic = world.any().create("orders", 1, 2).await.expect("created");
    world.produce(&topic, 0, "kept").await;
    let replicas = world.any().describe("orders").await.expect("described").partitions[0].replicas.clone();
    let (gone, survivor) = (replicas[0], replicas[1]);
    world.kill(gone).await;
    let recovered = until("recovered", async || {
        let request = pb::RecoverPartitionRequest {
            topic: "orders".to_owned(),
            partition: 0,
            from_broker_id: survivor,
            ..Default::default()
        };
        let answered = soon("recover", world.any().admin.recover_partition(request)).await;
        answered.map_err(|status| error_of(status).to_string())
    })
    .await;
    assert!(recovered.into_inner().detail.contains("is kept"));
    assert_eq!(world.values(&topic, 0).await, ["kept"]);
    world.produce(&topic, 0, "after").await;
    let recoveries = world.client(survivor).cluster().await.expect("described").recoveries;
    let told = recoveries.last().map(|told| (told.topic.as_str(), told.survivor_id, told.given_up.as_slice()));
    assert_eq!(told, Some(("orders", survivor, &[gone][..])), "{recoveries:?}");
    world.start(gone).await;
    world.healthy().await;
    assert_eq!(world.values(&topic, 0).await, ["kept", "after"]);
    // The replica that was given up might have had more than the survivor.
    let set_aside = |id: i32| std::fs::read_dir(world.places[&id].dir.join("set-aside")).into_iter().flatten().count();
    until("the old files are set aside", async || if set_aside(gone) == 1 { Ok(()) } else { Err(String::new()) }).await;
    assert_eq!(set_aside(survivor), 0);
}

/// Starts three brokers with a session timeout so long that the controller does not notice the death of a broker, even
/// on a slow machine.
async fn that_notices_no_death() -> World {
    let mut world = World::places(3).await;
    for id in 1..=3 {
        world.set(id, "limits.broker_session_timeout", "10m");
    }
    world.start_all(&[1, 2, 3]).await;
    world
}

#[tokio::test(flavor = "multi_thread")]
async fn stuck_move_is_cancelled() {
    let mut world = that_notices_no_death().await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    world.produce(&topic, 0, "kept").await;
    let before = world.any().describe("orders").await.expect("described").partitions[0].replicas.clone();
    world.add_place(4).await;
    world.start(4).await;
    // The move starts but cannot finish, because broker 4 is down.
    world.kill(4).await;
    let mut wanted = before.clone();
    wanted[2] = 4;
    let request = move_request("orders", &wanted);
    soon("move", world.client(1).admin.move_partition(request)).await.map_err(error_of).expect("begun");
    let moves = world.client(2).moves().await.expect("told");
    assert_eq!(moves.len(), 1, "{moves:?}");
    assert_eq!((moves[0].adding.as_slice(), moves[0].removing.as_slice()), (&[4][..], &before[2..]), "{moves:?}");
    assert_eq!((moves[0].phase.as_str(), moves[0].order.as_str(), moves[0].left_ms), ("copying", "move", None));
    assert!(moves[0].user.starts_with("User:"), "{moves:?}");
    until("the verdict that a move is no fault", async || {
        let partition = world.any().describe("orders").await.map_err(|error| error.to_string())?.partitions.remove(0);
        if partition.under_replicated == Some(false) { Ok(()) } else { Err(format!("{partition:?}")) }
    })
    .await;
    world.produce(&topic, 0, "meanwhile").await;
    let request = pb::CancelMoveRequest { topic: "orders".to_owned(), partition: 0 };
    soon("cancel", world.client(3).admin.cancel_move(request)).await.map_err(error_of).expect("there is a way back");
    no_moves(&world).await;
    world.healthy().await;
    let after = world.any().describe("orders").await.expect("described").partitions[0].replicas.clone();
    assert_eq!(after, before);
    assert_eq!(world.values(&topic, 0).await, ["kept", "meanwhile"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn stuck_move_does_not_block_other_moves() {
    let mut world = that_notices_no_death().await;
    let move_to = async |world: &World, name: &str, brokers: &[i32]| {
        let request = move_request(name, brokers);
        soon("move", world.client(1).admin.move_partition(request)).await.map_err(error_of).expect("begun");
    };
    let mut topics = Vec::new();
    for name in ["stuck", "moved"] {
        topics.push(world.any().create(name, 1, 2).await.expect("created"));
        move_to(&world, name, &[1, 2]).await;
    }
    no_moves(&world).await;
    world.healthy().await;
    world.add_place(4).await;
    world.start(4).await;
    // Moves to broker 4 cannot finish, because it is down.
    world.kill(4).await;
    move_to(&world, "stuck", &[1, 4]).await;
    // One broker leads both partitions, on its only shard.
    for topic in &topics {
        world.hand_over(&topic.name, 0, 1).await;
    }
    move_to(&world, "moved", &[1, 3]).await;
    until("the other one is moved", async || {
        let moves = world.client(2).moves().await.map_err(|error| error.to_string())?;
        if moves.iter().any(|it| it.topic == "moved") { Err(format!("{moves:?}")) } else { Ok(()) }
    })
    .await;
    let replicas = world.any().describe("moved").await.expect("described").partitions[0].replicas.clone();
    assert_eq!(replicas, [1, 3]);
    let moves = world.client(1).moves().await.expect("told");
    assert_eq!(moves.iter().map(|it| it.topic.as_str()).collect::<Vec<_>>(), ["stuck"], "{moves:?}");
    for topic in &topics {
        world.produce(topic, 0, "served").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn impossible_requests_are_refused_by_every_broker() {
    let world = World::of(3).await;
    world.any().create("orders", 1, 3).await.expect("created");
    for id in world.ids() {
        let mut client = world.client(id);
        let error = client.create("more", 1, 4).await.expect_err("four replicas on three brokers");
        assert!(error.message.contains('3'), "{error}");
        let drain = pb::DrainBrokerRequest { broker_id: 2, ..Default::default() };
        let error =
            error_of(soon("drain", client.admin.drain_broker(drain)).await.expect_err("no broker is available"));
        assert!(error.message.contains("cannot be drained"), "{error}");
        let request = pb::DecommissionBrokerRequest { broker_id: 3, validate_only: false };
        let answered = soon("decommission", client.admin.decommission_broker(request)).await;
        assert!(answered.is_err(), "it holds replicas");
        let request = pb::TransferLeaderRequest { topic: "orders".to_owned(), partition: 0, to_broker_id: 9 };
        let error =
            error_of(soon("transfer", client.admin.transfer_leader(request)).await.expect_err("no such broker"));
        assert!(error.message.contains("broker 9"), "{error}");
        let error = client.describe("nothing").await.expect_err("no such topic");
        assert_eq!(error.code, flowstone_protocol::ErrorCode::UnknownTopic);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_full_disk_hands_over() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    world.produce(&topic, 0, "before").await;
    let full = world.leader(1, "orders", 0).await;
    world.stop(full).await;
    // Requires more free disk space than any disk has, so that the disk counts as full.
    world.set(full, "storage.free_bytes_min", "1000000000000000000");
    world.start(full).await;
    world.healthy().await;
    // A broker with a full disk transfers a leadership that it gets to another broker, so that writes succeed.
    let request = pb::TransferLeaderRequest { topic: "orders".to_owned(), partition: 0, to_broker_id: full };
    until("transferred", async || {
        let answered = soon("transfer", world.client(full).admin.transfer_leader(request.clone())).await;
        answered.map(|_| ()).map_err(|status| error_of(status).to_string())
    })
    .await;
    world.produce(&topic, 0, "after").await;
    until("another one leads", async || {
        let leader = world.client(full).leader("orders", 0).await?;
        if leader == full { Err("it leads still".to_owned()) } else { Ok(()) }
    })
    .await;
    assert_eq!(world.values(&topic, 0).await, ["before", "after"]);
    until("the cluster's health says why", async || {
        let health = world.any().health().await.map_err(|error| error.to_string())?;
        let told = health.brokers.iter().find(|broker| broker.broker_id == full).ok_or("unknown")?;
        if told.detail.contains("disk is full") { Ok(()) } else { Err(format!("{told:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_broker_gets_no_replicas_once_the_health_calls_its_disk_full() {
    let mut world = World::of(3).await;
    world.add_place(4).await;
    world.set(4, "storage.free_bytes_min", "1000 TiB");
    world.start(4).await;
    until("the health names the disk", async || {
        let health = world.client(1).health().await.map_err(|error| error.to_string())?;
        let is_named = health.causes.iter().any(|cause| cause.what == "the disk of broker 4 is full");
        is_named.then_some(()).ok_or_else(|| format!("{health:?}"))
    })
    .await;
    world.client(1).create("orders", 8, 3).await.expect("created");
    let partitions = world.described(1, "orders").await.partitions;
    assert!(partitions.iter().all(|partition| !partition.replicas.contains(&4)), "{partitions:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_broker_marks_its_description_as_old() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    world.produce(&topic, 0, "x").await;
    for id in world.ids() {
        assert_eq!(world.copy(id, &topic, 0).await, ["x"]);
        world.described(id, "orders").await;
    }
    let leader = world.leader(1, "orders", 0).await;
    let asked = if leader == 1 { 2 } else { 1 };
    // The leader is killed last. Otherwise the two remaining brokers could elect the broker that the test asks.
    for other in [6 - leader - asked, leader] {
        world.kill(other).await;
    }
    let described = world.client(asked).describe("orders").await.expect("described");
    let partition = &described.partitions[0];
    let error = partition.error.as_ref().expect("the broker reports that its data may be stale");
    assert!(error.message.contains("may be old"), "{error:?}");
    assert_eq!(partition.records, 1, "the broker still reports its record count");
}
