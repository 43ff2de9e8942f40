//! Tests of adding replicas to partitions, and of how the list of replica moves and the cluster's health report show
//! the progress.

use flowstone_protocol::pb;

use super::world::{Topic, World, error_of, soon, until};

/// Begins a move of the only replica of `orders` to a dead broker. With `keeps_holder`, it only adds that broker.
/// Returns the cluster, the topic, the broker with the replica, and the dead broker.
async fn moving_to_dead_broker(keeps_holder: bool) -> (World, Topic, i32, i32) {
    let mut world = World::places(3).await;
    for id in 1..=3 {
        // The session timeout is so long that the controller does not notice the broker's death during the test.
        world.set(id, "limits.broker_session_timeout", "10m");
    }
    world.start_all(&[1, 2, 3]).await;
    let topic = world.any().create("orders", 1, 1).await.expect("created");
    world.produce(&topic, 0, "record").await;
    let holder = world.leader(1, "orders", 0).await;
    let target = if holder == 3 { 2 } else { 3 };
    world.kill(target).await;
    let brokers = if keeps_holder { vec![holder, target] } else { vec![target] };
    let request = pb::MovePartitionRequest { topic: "orders".to_owned(), brokers, ..Default::default() };
    until("the move", async || {
        let asked = soon("move", world.client(holder).admin.move_partition(request.clone())).await;
        asked.map(drop).map_err(|status| error_of(status).to_string())
    })
    .await;
    (world, topic, holder, target)
}

#[tokio::test(flavor = "multi_thread")]
async fn move_that_only_adds_a_replica_is_cancelled() {
    let (world, topic, holder, _) = moving_to_dead_broker(true).await;
    let until_phases = async |expected: &[&str]| {
        until("the moves", async || {
            let moves = world.client(holder).moves().await.map_err(|error| error.to_string())?;
            let phases: Vec<&str> = moves.iter().map(|it| it.phase.as_str()).collect();
            if phases == expected { Ok(()) } else { Err(format!("{moves:?}")) }
        })
        .await;
    };
    until_phases(&["copying"]).await;
    let request = pb::CancelMoveRequest { topic: "orders".to_owned(), partition: 0 };
    until("the cancellation", async || {
        let asked = soon("cancel", world.client(holder).admin.cancel_move(request.clone())).await;
        asked.map(drop).map_err(|status| error_of(status).to_string())
    })
    .await;
    until_phases(&[]).await;
    world.produce(&topic, 0, "later").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn added_replica_is_listed_as_a_move_until_it_votes() {
    let (mut world, topic, holder, added) = moving_to_dead_broker(true).await;
    until("the move is listed", async || {
        let moves = world.client(holder).moves().await.map_err(|error| error.to_string())?;
        let [growing] = &moves[..] else { return Err(format!("{moves:?}")) };
        assert_eq!((&growing.adding[..], &growing.removing[..]), (&[added][..], &[][..]), "{growing:?}");
        Ok(())
    })
    .await;
    world.start(added).await;
    until("the new replica votes", async || {
        let moves = world.any().moves().await.map_err(|error| error.to_string())?;
        if moves.is_empty() { Ok(()) } else { Err(format!("{moves:?}")) }
    })
    .await;
    world.healthy().await;
    assert_eq!(world.copy(added, &topic, 0).await, ["record"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_is_healthy_while_its_move_waits_for_the_target() {
    let (world, _, holder, target) = moving_to_dead_broker(false).await;
    until("a move that is no problem", async || {
        let health = world.client(holder).health().await.map_err(|error| error.to_string())?;
        let is_healthy = health.partitions.iter().all(|partition| partition.topic != "orders");
        let is_noted = health.notes.iter().any(|note| note.kind == "moves" && note.broker_id == target);
        // The holder has the metadata, and still has the partition.
        let is_counted = health.brokers.iter().any(|broker| broker.broker_id == holder && broker.replicas == 2);
        if is_healthy && is_noted && is_counted && health.moving == Some(1) {
            Ok(())
        } else {
            Err(format!("{health:?}"))
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_broker_is_one_cause_however_many_partitions_it_holds() {
    let mut world = World::of(3).await;
    world.any().create("orders", 20, 3).await.expect("created");
    world.healthy().await;
    until("no cause", async || match world.any().health().await {
        Ok(health) if health.causes.is_empty() => Ok(()),
        Ok(health) => Err(format!("{:?}", health.causes)),
        Err(error) => Err(error.to_string()),
    })
    .await;
    world.kill(3).await;
    until("the cause", async || {
        let health = world.any().health().await.map_err(|error| error.to_string())?;
        match &health.causes[..] {
            // All 21 partitions lack a replica, including the metadata log.
            [cause]
                if cause.what == "broker 3 is down"
                    && cause.partitions == 21
                    && health.under_replicated == 21
                    && health.leaderless == 0 =>
            {
                assert_eq!(cause.broker_id, 3);
                assert!(cause.remedy.contains("broker-admin replace 3"), "{cause:?}");
                Ok(())
            }
            causes => Err(format!("{} under-replicated, {causes:?}", health.under_replicated)),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_whose_folder_is_gone_is_not_in_sync() {
    let world = World::of(3).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    world.produce(&topic, 0, "record").await;
    world.healthy().await;
    let leader = world.leader(1, "orders", 0).await;
    let id = uuid::Uuid::from_slice(&topic.id).expect("16 bytes").to_string();
    let dir = world.places[&leader].dir.clone();
    // Unlike a deletion, this takes one step, in which the replica cannot add a file.
    // The link leads nowhere, and keeps the broker from saving the replica.
    let folder = dir.join("topics").join(id).join("0");
    std::os::unix::fs::symlink("nowhere", dir.join("taken")).expect("a link");
    let here = rustix::fs::CWD;
    rustix::fs::renameat_with(here, &folder, here, dir.join("taken"), rustix::fs::RenameFlags::EXCHANGE)
        .expect("renamed");
    until("the failed replica", async || {
        let health = world.any().health().await.map_err(|error| error.to_string())?;
        let is_listed = health.partitions.iter().any(|it| {
            it.topic == "orders" && it.detail.contains("do not stop the broker") && !it.in_sync.contains(&leader)
        });
        if is_listed { Ok(()) } else { Err(format!("{health:?}")) }
    })
    .await;
    until("the failed replica in the list", async || {
        let listed = soon("list", world.any().admin.list_partitions(pb::ListPartitionsRequest::default())).await;
        let listed = listed.map_err(|status| error_of(status).to_string())?.into_inner();
        let partition = &listed.topics[0].partitions[0];
        if partition.under_replicated == Some(true) { Ok(()) } else { Err(format!("{partition:?}")) }
    })
    .await;
    std::fs::remove_file(folder).expect("removed");
    world.healthy().await;
    assert_eq!(world.copy(leader, &topic, 0).await, ["record"]);
}
