//! Tests brokers whose data directories are restored from older copies.

use std::path::{Path, PathBuf};

use flowstone_protocol::pb;
use flowstone_protocol::peer::SoftStateFile;
use prost::Message;

use crate::cluster::world::{Topic, World, batch, soon, until};

/// Bytes before and after the body of a small file in a data directory.
const FRAME_BYTES: (usize, usize) = (16, 4);

fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir(to).expect("a new folder");
    for entry in std::fs::read_dir(from).expect("a folder").map(|entry| entry.expect("an entry")) {
        let kind = entry.file_type().expect("a type");
        if kind.is_dir() {
            copy_folder(&entry.path(), &to.join(entry.file_name()));
        } else if kind.is_file() {
            std::fs::copy(entry.path(), to.join(entry.file_name())).expect("a copy");
        }
    }
}

/// Copies the data directory of a stopped broker.
fn copy(world: &World, id: i32) -> PathBuf {
    let to = world.home.path().join(format!("copy-{id}"));
    copy_folder(&world.places[&id].dir, &to);
    to
}

fn restore(world: &mut World, id: i32, copy: PathBuf) {
    world.places.get_mut(&id).expect("a place").dir = copy;
}

fn soft_state(dir: &Path) -> SoftStateFile {
    let file = std::fs::read(dir.join("soft-state")).unwrap_or_default();
    let body = file.get(FRAME_BYTES.0..file.len().saturating_sub(FRAME_BYTES.1)).unwrap_or_default();
    SoftStateFile::decode(body).expect("a whole file")
}

/// Waits until broker `by` has stored a later generation of broker `of` than the directory `copy` has.
async fn knows_later_state(world: &World, by: i32, of: i32, copy: &Path) {
    let copied = soft_state(copy).generation;
    until("a later generation", async || {
        let known = soft_state(&world.places[&by].dir).known;
        known.iter().any(|it| it.broker_id == of && it.number > copied).then_some(()).ok_or(format!("{known:?}"))
    })
    .await;
}

/// Starts three brokers and a topic with the record `first`. Leaders change only when they have to.
async fn cluster() -> (World, Topic) {
    let mut world = World::places(3).await;
    (1..=3).for_each(|id| world.set(id, "cluster.preferred_leaders", "false"));
    world.start_all(&[1, 2, 3]).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    world.produce(&topic, 0, "first").await;
    for id in 1..=3 {
        assert_eq!(world.copy(id, &topic, 0).await, ["first"]);
    }
    (world, topic)
}

/// Waits until the causes of bad health contain `wanted`, in this order, and nothing else.
async fn causes(world: &World, wanted: &[&str]) {
    until("the expected causes", async || {
        let causes = world.any().health().await.map_err(|error| error.to_string())?.causes;
        let fits = causes.len() == wanted.len() && causes.iter().zip(wanted).all(|(it, part)| it.what.contains(part));
        if fits { Ok(()) } else { Err(format!("{causes:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_broker_heals_from_the_others() {
    let (mut world, topic) = cluster().await;
    world.stop(3).await;
    let old = copy(&world, 3);
    world.start(3).await;
    let newer = world.any().create("newer", 1, 3).await.expect("created");
    for topic in [&topic, &newer] {
        world.hand_over(&topic.name, 0, 1).await;
        world.produce(topic, 0, "second").await;
        world.copy(3, topic, 0).await;
    }
    world.stop(3).await;
    restore(&mut world, 3, old);
    world.start(3).await;
    causes(&world, &[]).await;
    assert_eq!(world.copy(3, &topic, 0).await, ["first", "second"]);
    assert_eq!(world.copy(3, &newer, 0).await, ["second"]);
    world.kill(1).await;
    world.produce(&topic, 0, "third").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_broker_that_a_peer_recognizes_waits_for_the_longer_log() {
    let (mut world, topic) = cluster().await;
    world.stop(3).await;
    let old = copy(&world, 3);
    world.start(3).await;
    knows_later_state(&world, 2, 3, &old).await;
    world.stop(2).await;
    world.produce(&topic, 0, "second").await;
    world.kill(1).await;
    world.kill(3).await;
    restore(&mut world, 3, old);

    let mut starting = tokio::spawn(futures::future::join_all([world.starting(2), world.starting(3)]));
    // Several election timeouts. A slow machine can only hide a fault here.
    let early = tokio::time::timeout(std::time::Duration::from_secs(5), &mut starting).await;
    assert!(early.is_err(), "brokers 2 and 3 have elected a controller");
    world.start(1).await;
    for (id, broker) in [2, 3].into_iter().zip(soon("the starts", starting).await.expect("no panic")) {
        world.running.insert(id, broker.expect("it starts"));
    }
    causes(&world, &[]).await;
    assert_eq!(world.copy(3, &topic, 0).await, ["first", "second"]);
}

/// Moves the partition of `orders` to `brokers`, and waits for the end of the move.
async fn move_to(world: &World, brokers: &[i32]) {
    let request = pb::MovePartitionRequest { topic: "orders".into(), brokers: brokers.into(), ..Default::default() };
    until("the move", async || {
        world.any().admin.move_partition(request.clone()).await.map(drop).map_err(|status| status.to_string())
    })
    .await;
    until("the end of the move", async || {
        let moves = world.any().moves().await.map_err(|error| error.to_string())?;
        if moves.is_empty() { Ok(()) } else { Err(format!("{moves:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_replica_that_was_the_only_one_does_not_elect_itself() {
    let (mut world, topic) = cluster().await;
    world.add_place(4).await;
    world.start(4).await;
    move_to(&world, &[4]).await;
    world.stop(4).await;
    let old = copy(&world, 4);
    world.start(4).await;
    move_to(&world, &[4, 1, 2]).await;
    world.produce(&topic, 0, "second").await;
    world.copy(2, &topic, 0).await;
    knows_later_state(&world, 2, 4, &old).await;
    knows_later_state(&world, 3, 4, &old).await;
    world.kill(4).await;
    world.kill(1).await;
    restore(&mut world, 4, old);

    world.start(4).await;
    world.client(4).produce(&topic, 0, batch(&["on the old log"])).await.expect_err("no majority is running");
    world.start(1).await;
    causes(&world, &[]).await;
    assert_eq!(world.copy(4, &topic, 0).await, ["first", "second"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_lost_through_unrecognized_restore_are_reported_and_kept() {
    let (mut world, topic) = cluster().await;
    world.hand_over("orders", 0, 1).await;
    world.hand_over("__cluster_metadata", 0, 1).await;
    world.stop(2).await;
    world.stop(3).await;
    let old = copy(&world, 3);
    world.start(3).await;
    world.produce(&topic, 0, "acknowledged").await;
    world.stop(1).await;
    world.stop(3).await;
    restore(&mut world, 3, old);
    world.start_all(&[2, 3]).await;
    world.produce(&topic, 0, "later").await;

    world.start(1).await;
    causes(&world, &["acknowledged records are lost: 2 replica(s) of broker 1"]).await;
    assert_eq!(world.copy(1, &topic, 0).await, ["first", "later"]);
    let aside = world.places[&1].dir.join("set-aside");
    let entries = |folder: &Path| std::fs::read_dir(folder).expect("a folder").map(|it| it.expect("an entry").path());
    let is_kept = entries(&aside)
        .flat_map(|folder| entries(&folder))
        .any(|file| std::fs::read(file).is_ok_and(|bytes| bytes.windows(12).any(|window| window == b"acknowledged")));
    assert!(is_kept, "the lost record is in no file of {}", aside.display());
    std::fs::remove_dir_all(aside).expect("removed");
    causes(&world, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_restored_from_copies_of_different_times_keeps_the_newest_records() {
    let (mut world, topic) = cluster().await;
    let mut copies: Vec<(i32, PathBuf)> = Vec::new();
    for id in 1..=3 {
        world.produce(&topic, 0, &format!("before copy {id}")).await;
        world.copy(id, &topic, 0).await;
        for (of, earlier) in &copies {
            knows_later_state(&world, id, *of, earlier).await;
        }
        world.stop(id).await;
        copies.push((id, copy(&world, id)));
        world.start(id).await;
    }
    world.produce(&topic, 0, "in no copy").await;
    for (id, old) in copies {
        world.kill(id).await;
        restore(&mut world, id, old);
    }
    world.start_all(&[1, 2, 3]).await;
    causes(&world, &[]).await;
    assert_eq!(world.values(&topic, 0).await, ["first", "before copy 1", "before copy 2", "before copy 3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_brokers_are_not_taken_for_restored_ones() {
    let (mut world, topic) = cluster().await;
    let old = world.home.path().join("no copy");
    knows_later_state(&world, 2, 3, &old).await;
    for id in 1..=3 {
        world.kill(id).await;
    }
    world.start_all(&[2, 3]).await;
    world.produce(&topic, 0, "second").await;
    world.start(1).await;
    causes(&world, &[]).await;
}
