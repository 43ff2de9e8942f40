//! Tests of a cluster whose brokers run different releases.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use flowstone_protocol::pb;
use flowstone_storage::{Disk, RealDisk, ReplicaIdentity};

use super::lag::metrics;
use super::transactor::{Transactor, at_coordinator};
use super::world::{World, error_of, soon, until};

/// Returns the feature levels (versions of the storage formats) at which the replicas in the broker's data directory
/// were created.
fn made_under(world: &World, id: i32) -> BTreeSet<u32> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::with_process_limit());
    let mut levels = BTreeSet::new();
    let mut folders: Vec<PathBuf> = vec![world.config(id).node.data_dir];
    while let Some(folder) = folders.pop() {
        // A replica that is being created has no manifest yet.
        levels.extend(ReplicaIdentity::read(&disk, &folder).map(|identity| identity.feature_level));
        let inside = std::fs::read_dir(&folder).into_iter().flatten().filter_map(Result::ok);
        folders.extend(inside.map(|entry| entry.path()).filter(|path| path.is_dir()));
    }
    levels
}

async fn level_is(world: &World, wanted: i32) {
    for id in world.ids() {
        until("the cluster's feature level", async || {
            let level = world.client(id).cluster().await.map_err(|error| error.to_string())?.feature_level;
            if level == wanted { Ok(()) } else { Err(format!("broker {id} says {level}")) }
        })
        .await;
    }
}

async fn refused(world: &World, id: i32) {
    let error = soon("refusal", world.starting(id)).await.expect_err("it cannot read what the others write");
    assert!(error.to_string().contains("start it with a newer release"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_upgrade_raises_level_and_refuses_older_release() {
    let mut world = World::places(3).await;
    for id in 1..=3 {
        world.install(id, 1);
    }
    world.start_all(&[1, 2, 3]).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    for (upgraded, written) in [(1, "first"), (2, "second"), (3, "third")] {
        level_is(&world, 1).await;
        world.kill(upgraded).await;
        world.install(upgraded, 2);
        world.start(upgraded).await;
        world.produce(&topic, 0, written).await;
        world.healthy().await;
    }
    level_is(&world, 2).await;
    assert_eq!(world.values(&topic, 0).await, ["first", "second", "third"]);
    // In the topic from the older release, control batches still take offsets. In a new topic, they take none.
    world.any().create("__debezium-heartbeat.orders", 1, 3).await.expect("created");
    let new = world.any().create("invoices", 1, 3).await.expect("created");
    for (offset, leader) in [(0, 2), (1, 3), (2, 1)] {
        assert_eq!(world.produce(&new, 0, "an invoice").await, offset);
        world.hand_over("invoices", 0, leader).await;
    }
    assert_eq!(world.ends(&new, 0).await, (3, 3));
    assert!(world.produce(&topic, 0, "fourth").await > 4);
    // A broker of the older release is refused, whether or not it was in the cluster before.
    world.kill(2).await;
    world.install(2, 1);
    refused(&world, 2).await;
    world.add_place(4).await;
    world.install(4, 1);
    refused(&world, 4).await;
    // The cluster keeps its feature level when all brokers restart.
    for id in [1, 3] {
        world.kill(id).await;
    }
    let starting = [1, 3].map(|id| world.starting(id));
    let started = soon("start of two", futures::future::join_all(starting)).await;
    for (id, broker) in [1, 3].into_iter().zip(started) {
        world.running.insert(id, broker.expect("it starts"));
    }
    level_is(&world, 2).await;
    world.install(2, 2);
    world.start(2).await;
    world.healthy().await;
}

/// Returns a cluster of three brokers at feature level 3, which would wait this long for the next one.
async fn at_level_3(wait: &str) -> World {
    let mut world = World::places(3).await;
    for id in 1..=3 {
        world.install(id, 3);
        world.set(id, "cluster.upgrade_wait", wait);
    }
    world.start_all(&[1, 2, 3]).await;
    world
}

async fn restart_as(world: &mut World, id: i32, release: i32) {
    world.stop(id).await;
    world.install(id, release);
    world.start(id).await;
}

async fn state_is(world: &World, wanted: pb::UpgradeState) -> pb::UpgradeStatus {
    until("the upgrade's state", async || {
        let answer = world.any().admin.describe_upgrade(pb::DescribeUpgradeRequest {}).await;
        let status = answer.map_err(|status| status.to_string())?.into_inner().upgrade.expect("described");
        if status.state() == wanted { Ok(status) } else { Err(format!("{status:?}")) }
    })
    .await
}

async fn hold(world: &World, undo: bool) {
    until("the hold", async || {
        let answer = world.any().admin.hold_upgrade(pb::HoldUpgradeRequest { undo }).await;
        let status = answer.map_err(|status| status.to_string())?.into_inner().upgrade.expect("described");
        assert_eq!(status.held_since_ms.is_none(), undo);
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn held_upgrade_lets_a_broker_go_back_and_ends_by_itself_once_resumed() {
    let mut world = at_level_3("500ms").await;
    restart_as(&mut world, 1, 4).await;
    hold(&world, false).await;
    let finish = pb::FinishUpgradeRequest { validate_only: false };
    let refusal = error_of(soon("refusal", world.any().admin.finish_upgrade(finish)).await.expect_err("refused"));
    assert!(refusal.message.contains("not supported by brokers 2, 3"), "{refusal}");
    for id in [2, 3] {
        restart_as(&mut world, id, 4).await;
    }
    state_is(&world, pb::UpgradeState::Held).await;
    restart_as(&mut world, 2, 3).await;
    let status = state_is(&world, pb::UpgradeState::Mixed).await;
    assert_eq!(status.brokers.iter().map(|broker| broker.feature_level).collect::<Vec<_>>(), [4, 3, 4]);
    restart_as(&mut world, 2, 4).await;
    state_is(&world, pb::UpgradeState::Held).await;
    hold(&world, true).await;
    level_is(&world, 4).await;
    world.kill(2).await;
    world.install(2, 3);
    refused(&world, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn upgraded_cluster_waits_and_names_the_command_that_finishes_it() {
    let mut world = at_level_3("1d").await;
    for id in 1..=3 {
        restart_as(&mut world, id, 4).await;
    }
    let status = state_is(&world, pb::UpgradeState::Waiting).await;
    assert!(status.left_ms > Some(86_000_000) && !status.waiting_features.is_empty(), "{status:?}");
    world.healthy().await;
    assert!(world.any().health().await.expect("answered").notes.iter().any(|note| note.kind == "upgrade"));
    let set = vec![pb::ConfigEntry { key: "cluster.name".to_owned(), value: "north".to_owned() }];
    let name = pb::AlterClusterConfigRequest { set, ..pb::AlterClusterConfigRequest::default() };
    let refusal = error_of(world.any().admin.alter_cluster_config(name.clone()).await.expect_err("refused"));
    assert!(refusal.message.contains("`flowstone cluster upgrade finish`"), "{refusal}");

    for (validate_only, level) in [(true, 3), (false, 4), (false, 4)] {
        let finished =
            soon("finish", world.any().admin.finish_upgrade(pb::FinishUpgradeRequest { validate_only })).await;
        assert_eq!(finished.expect("possible").into_inner().upgrade.expect("described").feature_level, level);
    }
    world.any().admin.alter_cluster_config(name).await.expect("set");
}

/// Waits until the metric `name` of broker `id` is at least `least`, and returns it.
async fn metric_reaches(world: &World, id: i32, name: &str, least: f64) -> f64 {
    until(name, async || {
        let text = metrics(world.running[&id].admin_addr).await;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse::<f64>().ok());
        value.filter(|value| *value >= least).ok_or_else(|| format!("broker {id} has {value:?}"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn links_switch_to_frames_at_level_6_without_an_election() {
    const OPENED: &str = "flowstone_peer_streams_opened_total";
    let mut world = World::places(3).await;
    for id in 1..=3 {
        world.install(id, if id == 3 { 5 } else { 6 });
        world.set(id, "cluster.upgrade_wait", "1d");
        world.set(id, "storage.shards", "2");
    }
    world.start_all(&[1, 2, 3]).await;
    restart_as(&mut world, 3, 6).await;
    state_is(&world, pb::UpgradeState::Waiting).await;
    let topic = world.any().create("orders", 6, 3).await.expect("created");
    let write = async |world: &World, value: &str| {
        for partition in 0..6 {
            world.produce(&topic, partition, value).await;
        }
    };
    let epochs = async |world: &World| -> Vec<i32> {
        world.described(1, "orders").await.partitions.iter().map(|partition| partition.leader_epoch).collect()
    };
    write(&world, "before").await;
    world.healthy().await;
    let mut opened = Vec::new();
    for id in 1..=3 {
        metric_reaches(&world, id, "flowstone_peers_connected", 2.0).await;
        opened.push(metric_reaches(&world, id, OPENED, 0.0).await);
    }
    let before = epochs(&world).await;

    let finish = pb::FinishUpgradeRequest { validate_only: false };
    soon("finish", world.any().admin.finish_upgrade(finish)).await.expect("possible");
    write(&world, "during").await;
    for (id, opened) in (1..=3).zip(opened) {
        metric_reaches(&world, id, OPENED, opened + 4.0).await;
    }
    write(&world, "after").await;
    assert_eq!(epochs(&world).await, before);

    // A restarted broker and a new one learn the level only from the others.
    restart_as(&mut world, 2, 6).await;
    world.add_place(4).await;
    world.start(4).await;
    world.healthy().await;
    assert_eq!(world.values(&topic, 5).await, ["before", "during", "after"]);
}

/// Waits until the note about the upgrade gives `advice`, or until there is none.
async fn is_advised(world: &World, advice: Option<&str>) {
    until("the note about the upgrade", async || {
        let notes = world.any().health().await.map_err(|error| error.to_string())?.notes;
        match (notes.iter().find(|note| note.kind == "upgrade"), advice) {
            (Some(note), Some(advice)) if note.remedy.contains(advice) => Ok(()),
            (None, None) => Ok(()),
            (note, _) => Err(format!("{note:?}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: restarts brokers four times"]
async fn upgrade_is_finished_by_following_the_notes() {
    let mut world = at_level_3("1d").await;
    restart_as(&mut world, 1, 4).await;
    is_advised(&world, Some("upgrade the other brokers")).await;
    for id in [2, 3] {
        restart_as(&mut world, id, 4).await;
    }
    world.stop(3).await;
    is_advised(&world, Some("start each broker")).await;
    world.start(3).await;
    is_advised(&world, Some("`flowstone cluster upgrade hold` stops the clock")).await;
    hold(&world, false).await;
    is_advised(&world, Some("`flowstone cluster upgrade finish` ends the upgrade")).await;
    let finish = pb::FinishUpgradeRequest { validate_only: false };
    soon("finish", world.any().admin.finish_upgrade(finish)).await.expect("possible");
    is_advised(&world, None).await;
    world.healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_broker_with_older_release_refuses_newer_metadata() {
    let mut world = World::places(1).await;
    world.install(1, 2);
    world.start(1).await;
    level_is(&world, 2).await;
    world.kill(1).await;
    world.install(1, 1);
    let error = soon("refusal", world.starting(1)).await.expect_err("it cannot read its metadata");
    assert!(error.to_string().contains("start a newer release"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_starts_at_lowest_level_of_its_seeds() {
    let mut world = World::places(3).await;
    for (id, release) in [(1, 3), (2, 2), (3, 3)] {
        world.install(id, release);
    }
    world.start_all(&[1, 2, 3]).await;
    level_is(&world, 2).await;
    world.kill(2).await;
    assert_eq!(made_under(&world, 1), [2].into(), "the metadata's");
    world.install(2, 3);
    world.start(2).await;
    level_is(&world, 3).await;
    world.any().create("orders", 1, 3).await.expect("created");
    for id in [1, 2, 3] {
        until("a new replica is made under the new level", async || {
            let levels = made_under(&world, id);
            if levels == [2, 3].into() { Ok(()) } else { Err(format!("broker {id}: {levels:?}")) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commit_begins_no_transaction_at_level_1() {
    let mut world = World::places(1).await;
    world.install(1, 1);
    world.start_all(&[1]).await;
    let topic = world.any().create("bills", 1, 1).await.expect("created");
    let mut tx = Transactor::begin(&world, "billing", 600_000).await.expect("begun");
    tx.write(&world, &topic, 0, "one").await.expect("written");
    tx.commit_and_begin(&world).await.expect("decided");
    until("no open transaction", async || {
        let request = pb::DescribeTransactionRequest { transactional_id: "billing".to_owned() };
        let told =
            at_coordinator(&world, "billing", async |mut client| client.describe_transaction(request.clone()).await);
        let state = told.await.expect("described").transaction.expect("told").state();
        if state == pb::TransactionState::CompleteCommit { Ok(()) } else { Err(format!("{state:?}")) }
    })
    .await;
}
