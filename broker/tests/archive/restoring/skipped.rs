//! New records after a recovery or a restore do not take the offsets of lost ones.

use std::fs;
use std::path::{Path, PathBuf};

use flowstone_client::archive::{RestoreCluster, RestoreTopic};
use flowstone_client::{Client, ErrorCode, Position, StartAt};

use super::{assert_refused, kill_all, restore, send};
use crate::archive::support::{TestArchive, backup, client, cluster_id, configure, create, files_below};
use crate::archive::world::{World, soon, until};

const UNARCHIVED: [(&str, &str); 1] = [("remote.storage.enable", "false")];

/// Starts a broker that takes backups only on demand, and keeps the groups' offsets in deleted topics.
async fn start(archive: &TestArchive) -> World {
    let (world, _) = archive.enabled(1).await;
    configure(&world, &[("backup.interval", "1h"), ("undelete.window", "1d")]).await;
    world
}

async fn commit(client: &Client, topic: &str, offset: i64) {
    client.admin().reset_offsets("billing", &[Position::new(topic, 0, offset)], false).await.expect("committed");
}

async fn folder(world: &World, topic: &str) -> PathBuf {
    world.places[&1].dir.join("topics").join(client(world).await.topic_id(topic).await.expect("it exists"))
}

async fn restart_after(world: &mut World, change: impl FnOnce()) -> Client {
    world.stop(1).await;
    world.ended(1).await;
    change();
    world.start(1).await;
    client(world).await
}

/// Makes `to` a copy of the folder `from`.
fn copy(from: &Path, to: &Path) {
    drop(fs::remove_dir_all(to));
    for file in files_below(from) {
        let target = to.join(file.strip_prefix(from).expect("below it"));
        fs::create_dir_all(target.parent().expect("a folder")).expect("created");
        fs::copy(file, target).expect("copied");
    }
}

/// Writes a record, and returns its offset. Readers at each of `positions` must get it first.
async fn next_offset(client: &Client, topic: &str, positions: &[i64]) -> i64 {
    send(client, topic, &["new"]).await;
    let mut offset = -1;
    for position in positions {
        let consumer = client.consumer().topic(topic).start_at(StartAt::Offset(*position));
        let mut consumer = consumer.build().await.expect("a consumer");
        let record = soon("a record", consumer.next_record()).await.expect("no end").expect("readable");
        assert_eq!(record.value_text(), "new", "{topic} from {position}");
        offset = record.offset;
    }
    offset
}

async fn lost(client: &Client, topic: &str) -> Vec<(i64, Option<i64>)> {
    let lost = client.admin().describe_topic(topic).await.expect("described").partitions.remove(0).lost;
    lost.iter().map(|range| (range.first_offset, range.end_offset)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn shorter_survivor_continues_behind_its_groups_once_those_are_recovered() {
    let archive = TestArchive::new();
    let mut world = start(&archive).await;
    create(&world, "orders", 1, &UNARCHIVED).await.expect("created");
    send(&client(&world).await, "orders", &["kept"]).await;
    let (orders, old_orders) = (folder(&world, "orders").await, world.home.path().join("orders"));
    let client = restart_after(&mut world, || copy(&orders, &old_orders)).await;
    send(&client, "orders", &["lost", "lost"]).await;
    commit(&client, "orders", 3).await;
    let (groups, old_groups) = (folder(&world, "__consumer_offsets").await, world.home.path().join("groups"));
    let client = restart_after(&mut world, || copy(&groups, &old_groups)).await;
    commit(&client, "orders", 2).await;
    let client = restart_after(&mut world, || {
        copy(&old_orders, &orders);
        copy(&old_groups, &groups);
    })
    .await;

    let admin = client.admin();
    let plans = until("plans for both topics", async || {
        let plans = admin.plan_recoveries(None).await.map_err(|error| error.to_string())?;
        let is_planned = plans.len() > 1 && plans.iter().all(|plan| plan.error.is_none());
        if is_planned { Ok(plans) } else { Err(format!("{plans:?}")) }
    })
    .await;
    let early = admin.recover_partition("orders", 0, 1).await;
    assert_refused(early, ErrorCode::InvalidRequest, &["offsets could go back", "`__consumer_offsets`"]);
    let outcomes = admin.recover_partitions(plans.into_iter().rev().collect()).await;
    assert!(outcomes.iter().all(|outcome| outcome.error.is_none()), "{outcomes:?}");
    assert_eq!(next_offset(&client, "orders", &[1, 2, 3]).await, 3);
    assert_eq!(lost(&client, "orders").await, [(1, Some(3)), (3, None)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_without_a_replica_continues_behind_its_groups_and_readers_pass_the_hole() {
    let archive = TestArchive::new();
    let mut world = start(&archive).await;
    let before = client(&world).await;
    let mut folders = Vec::new();
    for (name, settings) in [("saved", &[][..]), ("far", &[]), ("unsaved", &UNARCHIVED)] {
        create(&world, name, 1, settings).await.expect("created");
        send(&before, name, &["old"]).await;
        folders.push(folder(&world, name).await);
    }
    backup(&world).await;
    for name in ["saved", "unsaved"] {
        send(&before, name, &["lost", "lost"]).await;
        commit(&before, name, 3).await;
    }
    let client =
        restart_after(&mut world, || folders.iter().for_each(|it| fs::remove_dir_all(it).expect("removed"))).await;

    let (admin, far) = (client.admin(), 3 << 31);
    for (name, min_offset) in [("saved", None), ("far", Some(far))] {
        until("a recovery from the backup", async || {
            admin.recover_partition_at(name, 0, None, min_offset).await.map_err(|error| error.to_string())
        })
        .await;
    }
    until("an empty log", async || {
        admin.recover_partition_empty("unsaved", 0, None).await.map_err(|error| error.to_string())
    })
    .await;
    assert_eq!(next_offset(&client, "saved", &[1, 3]).await, 3);
    assert_eq!(next_offset(&client, "far", &[1, far]).await, far);
    assert_eq!(next_offset(&client, "unsaved", &[0, 2, 3]).await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_continues_behind_later_backups_and_groups_unless_the_name_is_new() {
    let archive = TestArchive::new();
    let mut world = start(&archive).await;
    let own = client(&world).await;
    for (name, settings) in [("orders", &[][..]), ("unsaved", &UNARCHIVED)] {
        create(&world, name, 1, settings).await.expect("created");
        send(&own, name, &["old"]).await;
    }
    let early = backup(&world).await.number;
    send(&own, "orders", &["in a later backup"]).await;
    backup(&world).await;
    send(&own, "orders", &["read by a group"]).await;
    commit(&own, "orders", 3).await;
    own.admin().delete_topic("orders").await.expect("deleted");
    for (name, expected) in [("orders", 3), ("beside", 1)] {
        let request = RestoreTopic::new("orders").new_name(name).backup(early);
        soon("the restore", own.archive().restore_topic(request)).await.expect("restored");
        assert_eq!(next_offset(&own, name, &[1, expected]).await, expected);
    }
    assert_eq!((lost(&own, "orders").await, lost(&own, "beside").await), (vec![(1, Some(3))], vec![]));

    let request = RestoreCluster::new(cluster_id(&world)).backup(early);
    kill_all(&mut world).await;
    let (new, _) = archive.fresh(1).await;
    restore(&new, request).await.expect("restored");
    let restored = client(&new).await;
    assert_eq!(next_offset(&restored, "orders", &[1, 2]).await, 2);
    assert_eq!(next_offset(&restored, "unsaved", &[0, 1]).await, 1);
}
