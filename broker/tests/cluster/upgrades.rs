//! Tests of a cluster whose brokers run this release and the last one.

mod migration;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use flowstone_protocol::pb;
use flowstone_storage::{Disk, RealDisk, ReplicaIdentity};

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
    let mut world = at_level_6("0s").await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    for (upgraded, written) in [(1, "first"), (2, "second"), (3, "third")] {
        level_is(&world, 6).await;
        world.kill(upgraded).await;
        world.install(upgraded, 7);
        world.start(upgraded).await;
        world.produce(&topic, 0, written).await;
        world.healthy().await;
    }
    level_is(&world, 7).await;
    assert_eq!(world.values(&topic, 0).await, ["first", "second", "third"]);
    // A broker of the older release is refused, whether or not it was in the cluster before.
    world.kill(2).await;
    world.install(2, 6);
    refused(&world, 2).await;
    world.add_place(4).await;
    world.install(4, 6);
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
    level_is(&world, 7).await;
    world.install(2, 7);
    world.start(2).await;
    world.healthy().await;
}

/// Returns a cluster of three brokers at feature level 6, which would wait this long for the next one.
async fn at_level_6(wait: &str) -> World {
    let mut world = World::places(3).await;
    for id in 1..=3 {
        world.install(id, 6);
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
    let mut world = at_level_6("500ms").await;
    restart_as(&mut world, 1, 7).await;
    hold(&world, false).await;
    let finish = pb::FinishUpgradeRequest { validate_only: false };
    let refusal = error_of(soon("refusal", world.any().admin.finish_upgrade(finish)).await.expect_err("refused"));
    assert!(refusal.message.contains("not supported by brokers 2, 3"), "{refusal}");
    for id in [2, 3] {
        restart_as(&mut world, id, 7).await;
    }
    state_is(&world, pb::UpgradeState::Held).await;
    restart_as(&mut world, 2, 6).await;
    let status = state_is(&world, pb::UpgradeState::Mixed).await;
    assert_eq!(status.brokers.iter().map(|broker| broker.feature_level).collect::<Vec<_>>(), [7, 6, 7]);
    restart_as(&mut world, 2, 7).await;
    state_is(&world, pb::UpgradeState::Held).await;
    hold(&world, true).await;
    level_is(&world, 7).await;
    world.kill(2).await;
    world.install(2, 6);
    refused(&world, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn upgraded_cluster_waits_until_it_is_finished() {
    let mut world = at_level_6("1d").await;
    for id in 1..=3 {
        restart_as(&mut world, id, 7).await;
    }
    let status = state_is(&world, pb::UpgradeState::Waiting).await;
    assert!(status.left_ms > Some(86_000_000) && !status.waiting_features.is_empty(), "{status:?}");
    world.healthy().await;
    assert!(world.any().health().await.expect("answered").notes.iter().any(|note| note.kind == "upgrade"));

    for (validate_only, level) in [(true, 6), (false, 7), (false, 7)] {
        let finished =
            soon("finish", world.any().admin.finish_upgrade(pb::FinishUpgradeRequest { validate_only })).await;
        assert_eq!(finished.expect("possible").into_inner().upgrade.expect("described").feature_level, level);
    }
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
    let mut world = at_level_6("1d").await;
    restart_as(&mut world, 1, 7).await;
    is_advised(&world, Some("upgrade the other brokers")).await;
    for id in [2, 3] {
        restart_as(&mut world, id, 7).await;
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
    world.install(1, 7);
    world.start(1).await;
    level_is(&world, 7).await;
    world.kill(1).await;
    world.install(1, 6);
    let error = soon("refusal", world.starting(1)).await.expect_err("it cannot read its metadata");
    assert!(error.to_string().contains("start a newer release"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn held_cluster_of_one_broker_stores_its_metadata_at_the_held_level() {
    let mut world = World::places(1).await;
    world.install(1, 6);
    world.start(1).await;
    hold(&world, false).await;
    restart_as(&mut world, 1, 7).await;
    // A new replica shows the level at which a starting broker opens the metadata.
    world.add_place(2).await;
    world.start(2).await;
    level_is(&world, 6).await;
    assert_eq!(made_under(&world, 2), [6].into());
    for id in [1, 2] {
        // Only a bootstrap record of level 7 would have let the broker cast its anchor.
        assert!(!world.config(id).node.data_dir.join("progress").exists(), "broker {id} is anchored");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_cluster_starts_at_lowest_level_of_its_seeds() {
    let mut world = World::places(3).await;
    world.set_all(&[("cluster.upgrade_wait", "0s")]);
    for (id, release) in [(1, 7), (2, 6), (3, 7)] {
        world.install(id, release);
    }
    world.start_all(&[1, 2, 3]).await;
    level_is(&world, 6).await;
    world.kill(2).await;
    assert_eq!(made_under(&world, 1), [6].into(), "the metadata's");
    world.install(2, 7);
    world.start(2).await;
    level_is(&world, 7).await;
    world.any().create("orders", 1, 3).await.expect("created");
    for id in [1, 2, 3] {
        until("a new replica is made under the new level", async || {
            let levels = made_under(&world, id);
            if levels == [6, 7].into() { Ok(()) } else { Err(format!("broker {id}: {levels:?}")) }
        })
        .await;
    }
}
