//! Tests brokers whose data directories are restored from older copies.

use std::path::{Path, PathBuf};

use flowstone_client::NewTopic;
use flowstone_protocol::lost::LostRange;
use flowstone_protocol::peer::SoftStateFile;
use flowstone_protocol::{Offset, TopicId, pb};
use prost::Message;

use crate::cluster::world::{Client, LEADERS_STAY, Topic, World, batch, error_of, free_address, soon, until};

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

/// Lets a broker use `copy` at its own path, where it has no anchor, as on another machine.
fn restore(world: &mut World, id: i32, copy: PathBuf) {
    world.places.get_mut(&id).expect("a place").dir = copy;
}

/// Puts `copy` in the place of a broker's directory, where the anchor finds it.
fn put_back(world: &World, id: i32, copy: &Path) {
    std::fs::remove_dir_all(&world.places[&id].dir).expect("removed");
    std::fs::rename(copy, &world.places[&id].dir).expect("renamed");
}

/// Takes the anchor from a stopped broker, as a reboot does.
fn reboot(world: &mut World, id: i32) {
    let moved = world.places[&id].dir.with_added_extension("rebooted");
    std::fs::rename(&world.places[&id].dir, &moved).expect("renamed");
    restore(world, id, moved);
}

/// Starts brokers 2 and 3 until broker 3 says that it waits for broker 1. Then awaits `end_wait`, which gets a client of
/// broker 2, and both starts.
async fn start_waiting(world: &mut World, end_wait: impl AsyncFnOnce(&mut World, Client)) {
    let [two, mut three] = [2, 3].map(|id| {
        let address = free_address();
        world.set(id, "listen.client", &address);
        Client::of(address.parse().expect("an address"))
    });
    let starting = tokio::spawn(futures::future::join_all([world.starting(2), world.starting(3)]));
    until("the reason for the wait", async || {
        let said = format!("{:?}", three.health().await);
        let parts = ["broker 3 waits for broker 1", "flowstone cluster stop-waiting 1"];
        if parts.iter().all(|part| said.contains(part)) { Ok(()) } else { Err(said) }
    })
    .await;
    end_wait(world, two).await;
    for (id, broker) in [2, 3].into_iter().zip(soon("the starts", starting).await.expect("no panic")) {
        world.running.insert(id, broker.expect("it starts"));
    }
}

async fn stop_waiting(client: &mut Client, broker_id: i32) -> Result<Vec<i32>, String> {
    let answer = soon("an answer", client.admin.stop_waiting(pb::StopWaitingRequest { broker_id })).await;
    answer.map(|answer| answer.into_inner().broker_ids).map_err(|status| error_of(status).to_string())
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
    move_topic_to(world, "orders", brokers).await;
}

async fn move_topic_to(world: &World, topic: &str, brokers: &[i32]) {
    let request = pb::MovePartitionRequest { topic: topic.into(), brokers: brokers.into(), ..Default::default() };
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

/// Recovers the partition of `orders` from the replica of a broker.
async fn recover_from(world: &World, from_broker_id: i32) {
    let request = pb::RecoverPartitionRequest { topic: "orders".into(), from_broker_id, ..Default::default() };
    until("the recovery", async || {
        world.any().admin.recover_partition(request.clone()).await.map(drop).map_err(|status| status.to_string())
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
async fn copy_that_no_running_broker_recognizes_waits_for_the_longer_log() {
    for is_on_same_machine in [true, false] {
        let (mut world, topic) = cluster().await;
        world.stop(2).await;
        world.kill(3).await;
        let old = copy(&world, 3);
        world.start(3).await;
        world.produce(&topic, 0, "second").await;
        world.kill(1).await;
        world.kill(3).await;
        if is_on_same_machine {
            put_back(&world, 3, &old)
        } else {
            restore(&mut world, 3, old)
        }
        start_waiting(&mut world, async |world, _| world.start(1).await).await;
        causes(&world, &[]).await;
        assert_eq!(world.copy(3, &topic, 0).await, ["first", "second"]);
    }
}

/// Writes two records. The `witness` has then had heartbeats of broker `id` since this call, and since the end of that
/// broker's doubt.
async fn is_witnessed(world: &World, topic: &Topic, id: i32, witness: i32) {
    for _ in 0..2 {
        let now = world.home.path().join("now");
        std::fs::create_dir(&now).expect("a folder");
        std::fs::copy(world.places[&id].dir.join("soft-state"), now.join("soft-state")).expect("a copy");
        world.produce(topic, 0, "between").await;
        knows_later_state(world, witness, id, &now).await;
        std::fs::remove_dir_all(now).expect("removed");
    }
}

/// Returns the path and the bytes of a broker's anchor.
fn anchor(world: &World, id: i32) -> (PathBuf, Vec<u8>) {
    let children = |folder: PathBuf| std::fs::read_dir(folder).into_iter().flatten().flatten().map(|it| it.path());
    let is_ours =
        |folder: &PathBuf| folder.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(b"flowstone-"));
    let files = children(flowstone_platform::machine::shared_folder()).filter(is_ours).flat_map(children);
    let mut anchors = files.filter_map(|file| std::fs::read(&file).ok().map(|bytes| (file, bytes)));
    anchors.find(|(_, bytes)| bytes.ends_with(world.places[&id].dir.as_os_str().as_encoded_bytes())).expect("an anchor")
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_that_falls_back_to_its_former_machine_waits_for_the_witness_of_the_move() {
    let (mut world, topic) = cluster().await;
    world.stop(2).await;
    is_witnessed(&world, &topic, 3, 1).await;
    world.stop(3).await;
    let (former, (file, left_behind)) = (world.places[&3].dir.clone(), anchor(&world, 3));
    let moved = copy(&world, 3);
    restore(&mut world, 3, moved);
    world.start(3).await;
    world.produce(&topic, 0, "after the move").await;
    world.kill(1).await;
    world.kill(3).await;

    restore(&mut world, 3, former);
    std::fs::write(file, left_behind).expect("written");
    start_waiting(&mut world, async |world, _| world.start(1).await).await;
    assert_eq!(world.values(&topic, 0).await, ["first", "between", "between", "after the move"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_with_a_dead_broker_survives_reboots_of_the_others() {
    let (mut world, topic) = cluster().await;
    world.kill(1).await;
    causes(&world, &["broker 1 is down"]).await;
    for (id, witness) in [(3, 2), (2, 3)] {
        is_witnessed(&world, &topic, id, witness).await;
        world.kill(id).await;
        reboot(&mut world, id);
        world.start(id).await;
    }
    world.produce(&topic, 0, "last").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_survives_a_reboot_while_another_broker_copies_it_to_a_new_disk() {
    let (mut world, topic) = cluster().await;
    for _ in 0..8 {
        world.produce(&topic, 0, &"x".repeat(500_000)).await;
    }
    // A stop writes the checkpoint below which a new replica copies at the limited rate.
    for id in 1..=3 {
        world.stop(id).await;
    }
    world.start_all(&[2, 3]).await;
    world.produce(&topic, 0, "second").await;
    world.wipe(1);
    world.set(1, "limits.pull_bytes_per_second", "16 KiB");
    world.start(1).await;
    let is_copying = async |world: &World| {
        let moves = world.client(3).moves().await.map_err(|error| error.to_string())?;
        if moves.iter().any(|it| it.topic == "orders") { Ok(()) } else { Err(format!("{moves:?}")) }
    };
    until("the copy", async || is_copying(&world).await).await;
    world.produce(&topic, 0, "third").await;
    world.stop(3).await;
    reboot(&mut world, 3);
    world.start(3).await;
    world.produce(&topic, 0, "fourth").await;
    until("the same copy", async || is_copying(&world).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_whose_two_brokers_were_down_together_waits_until_an_operator_ends_that() {
    let mut world = World::of(3).await;
    world.add_place(4).await;
    world.start(4).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    move_to(&world, &[2, 3, 4]).await;
    world.produce(&topic, 0, "first").await;
    world.copy(2, &topic, 0).await;
    world.kill(4).await;
    world.kill(3).await;
    reboot(&mut world, 4);
    world.start(4).await;
    until("the cause", async || {
        let said = format!("{:?}", world.any().health().await);
        if said.contains("broker 4 waits for broker 3") { Ok(()) } else { Err(said) }
    })
    .await;
    assert!(stop_waiting(&mut world.client(1), 6).await.is_err_and(|error| error.contains("there is no broker 6")));
    assert_eq!(stop_waiting(&mut world.client(1), 3).await, Ok(vec![4]));
    world.produce(&topic, 0, "second").await;
    assert_eq!(world.values(&topic, 0).await, ["first", "second"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn end_of_the_wait_recovers_a_partition_with_a_dead_and_an_outdated_replica() {
    let mut world = World::of(3).await;
    world.add_place(4).await;
    world.start(4).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    move_to(&world, &[2, 3, 4]).await;
    world.stop(4).await;
    let old = copy(&world, 4);
    world.start(4).await;
    world.produce(&topic, 0, "first").await;
    for id in [2, 4] {
        world.copy(id, &topic, 0).await;
    }
    world.kill(4).await;
    world.kill(3).await;
    put_back(&world, 4, &old);
    world.start(4).await;
    let said = until("the causes", async || {
        let said = format!("{:?}", world.any().health().await.map_err(|error| error.to_string())?.causes);
        let parts = ["broker 4 waits for broker 3", "of broker 4 is an older copy", "broker 3 is down"];
        if parts.iter().all(|part| said.contains(part)) { Ok(said) } else { Err(said) }
    })
    .await;
    assert!(said.contains("stop-waiting 3") && !said.contains("partition recover"), "{said}");

    assert_eq!(stop_waiting(&mut world.client(1), 3).await, Ok(vec![4]));
    assert_eq!(lost_ranges(&world, 1).await, [(1, None)]);
    world.produce(&topic, 0, "second").await;
    assert_eq!(world.values(&topic, 0).await, ["first", "second"]);
}

/// Waits until broker `ask` knows lost ranges of the partition of `orders`, and returns their bounds.
async fn lost_ranges(world: &World, ask: i32) -> Vec<(i64, Option<i64>)> {
    until("a lost range", async || {
        let described = world.client(ask).describe("orders").await.map_err(|error| error.to_string())?;
        let ranges = described.partitions[0].lost.iter().filter_map(LostRange::from_pb);
        let bounds = Vec::from_iter(ranges.map(|range| (range.first.get(), range.end.map(Offset::get))));
        if bounds.is_empty() { Err(format!("{described:?}")) } else { Ok(bounds) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_first_segment_of_an_only_replica_becomes_a_lost_range() {
    let mut world = World::of(1).await;
    let topic = world.any().create("orders", 1, 1).await.expect("created");
    world.produce(&topic, 0, "lost").await;
    world.stop(1).await;
    remove_files(&world, &topic, "log");
    world.start(1).await;
    assert_eq!(lost_ranges(&world, 1).await, [(0, Some(1))]);
}

#[tokio::test(flavor = "multi_thread")]
async fn segments_that_were_trimmed_after_the_checkpoint_are_no_lost_range() {
    let admin = async |world: &World| {
        let address = world.running[&1].client_addr.to_string();
        flowstone_client::Client::connect(&address).await.expect("connected").admin()
    };
    let mut world = World::of(1).await;
    let orders = world.any().create("orders", 1, 1).await.expect("created");
    world.produce(&orders, 0, "lost").await;
    let small = NewTopic::new("trimmed").partitions(1).replicas(1).config("segment.bytes", "65536");
    admin(&world).await.create_topic(small).await.expect("created");
    let described = world.described(1, "trimmed").await;
    let trimmed = Topic { name: described.name, id: described.topic_id };
    let (value, mut last) = ("x".repeat(40_000), 0);
    for _ in 0..6 {
        last = world.produce(&trimmed, 0, &value).await;
    }
    world.stop(1).await;
    world.ended(1).await;
    let read = |file: PathBuf| (std::fs::read(&file).expect("a checkpoint"), file);
    let checkpoints: Vec<_> = files(&world, &trimmed, "state").into_iter().map(read).collect();
    let first_segment = files(&world, &trimmed, "log").into_iter().min().expect("a segment");

    world.start(1).await;
    admin(&world).await.trim("trimmed", 0, last).await.expect("trimmed");
    until("the deletion", async || if first_segment.exists() { Err("it exists".to_owned()) } else { Ok(()) }).await;
    world.stop(1).await;
    world.ended(1).await;
    // A damaged checkpoint leaves these files, if the broker is killed before it has written another one.
    remove_files(&world, &trimmed, "state");
    for (bytes, file) in checkpoints {
        std::fs::write(file, bytes).expect("written");
    }
    // The range of this real loss shows that the broker has gone through its findings.
    remove_files(&world, &orders, "log");

    world.start(1).await;
    world.produce(&trimmed, 0, "later").await;
    assert_eq!(lost_ranges(&world, 1).await, [(0, Some(1))]);
    let described = world.described(1, "trimmed").await;
    assert!(described.partitions[0].lost.is_empty(), "{described:?}");
}

/// Returns the files with this extension that broker 1 has of the first partition of `topic`.
fn files(world: &World, topic: &Topic, extension: &str) -> Vec<PathBuf> {
    let id = TopicId::from_slice(&topic.id).expect("an id");
    let all = std::fs::read_dir(world.places[&1].dir.join(format!("topics/{id}/0"))).expect("a folder").flatten();
    all.map(|it| it.path()).filter(|it| it.extension().is_some_and(|it| it == extension)).collect()
}

fn remove_files(world: &World, topic: &Topic, extension: &str) {
    for file in files(world, topic, extension) {
        std::fs::remove_file(file).expect("removed");
    }
}

/// Reboots all brokers. Returns the folder in which broker 3 has the partition of `topic`.
async fn reboot_all(world: &mut World, topic: &Topic) -> PathBuf {
    for id in 1..=3 {
        world.stop(id).await;
        reboot(world, id);
    }
    world.places[&3].dir.join("topics").join(TopicId::from_slice(&topic.id).expect("an id").to_string()).join("0")
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_without_files_is_not_waited_for_after_a_reboot_of_all() {
    let (mut world, topic) = cluster().await;
    std::fs::remove_dir_all(reboot_all(&mut world, &topic).await).expect("removed");
    world.start_all(&[1, 2, 3]).await;
    causes(&world, &[]).await;
    assert_eq!(world.copy(3, &topic, 0).await, ["first"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_for_a_missing_replica_of_a_live_broker_is_ended() {
    let (mut world, topic) = cluster().await;
    let files = std::fs::read_dir(reboot_all(&mut world, &topic).await).expect("a folder").flatten();
    let segment = files.map(|it| it.path()).find(|it| it.extension().is_some_and(|it| it == "log")).expect("a segment");
    // A folder in its place makes each opening fail, as a failing disk does.
    let kept = world.home.path().join("segment");
    std::fs::rename(&segment, &kept).expect("renamed");
    std::fs::create_dir(&segment).expect("a folder");
    world.start_all(&[1, 2, 3]).await;
    until("the advice", async || {
        let said = format!("{:?}", world.any().health().await);
        let is_told = said.contains("waits for broker 3") && said.contains("open its replicas; if this stays");
        if is_told && !said.contains("start broker 3") { Ok(()) } else { Err(said) }
    })
    .await;
    stop_waiting(&mut world.client(1), 3).await.expect("an answer");
    world.produce(&topic, 0, "second").await;
    world.stop(3).await;
    std::fs::remove_dir(&segment).expect("removed");
    std::fs::rename(kept, segment).expect("renamed");
    world.start(3).await;
    causes(&world, &[]).await;
    assert_eq!(world.copy(3, &topic, 0).await, ["first", "second"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_replica_that_went_back_takes_no_records_until_it_is_recovered() {
    for is_on_same_machine in [true, false] {
        let (mut world, topic) = cluster().await;
        move_to(&world, &[3]).await;
        world.stop(3).await;
        let old = copy(&world, 3);
        world.start(3).await;
        world.produce(&topic, 0, "lost").await;
        for by in [1, 2] {
            knows_later_state(&world, by, 3, &old).await;
        }
        world.kill(3).await;
        if is_on_same_machine {
            put_back(&world, 3, &old)
        } else {
            restore(&mut world, 3, old)
        }
        // The verdict outlasts the doubt and the process.
        for _ in 0..2 {
            world.start(3).await;
            until("the end of the doubt", async || {
                let said = format!("{:?}", world.any().health().await.map_err(|error| error.to_string())?.causes);
                if said.contains("of broker 3 is an older copy") { Err(said) } else { Ok(()) }
            })
            .await;
            let refusal = world.client(3).produce(&topic, 0, batch(&["new"])).await.expect_err("it is quarantined");
            assert!(refusal.message.contains("flowstone partition recover"), "{refusal}");
            world.stop(3).await;
        }
        world.start(3).await;
        recover_from(&world, 3).await;
        world.produce(&topic, 0, "new").await;
        assert_eq!(world.values(&topic, 0).await, ["first", "new"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_replica_keeps_its_records_if_the_newer_directory_is_put_back_and_recovered() {
    let (mut world, topic) = cluster().await;
    move_to(&world, &[3]).await;
    world.stop(3).await;
    let (old, newer) = (copy(&world, 3), world.home.path().join("newer"));
    world.start(3).await;
    world.produce(&topic, 0, "second").await;
    world.stop(3).await;
    copy_folder(&world.places[&3].dir, &newer);
    put_back(&world, 3, &old);
    world.start(3).await;
    let refusal = world.client(3).produce(&topic, 0, batch(&["new"])).await.expect_err("it is quarantined");
    assert!(refusal.message.contains("put it back first; then run: flowstone partition recover"), "{refusal}");
    knows_later_state(&world, 2, 3, &newer).await;
    world.stop(3).await;
    put_back(&world, 3, &newer);
    world.start(3).await;
    recover_from(&world, 3).await;
    assert_eq!(world.values(&topic, 0).await, ["first", "second"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovered_only_replica_survives_a_restart_while_its_directory_is_still_outdated() {
    let (mut world, topic) = cluster().await;
    move_to(&world, &[3]).await;
    // Without broker 4, the replica of `pair` on broker 3 cannot be confirmed.
    world.add_place(4).await;
    world.start(4).await;
    world.any().create("pair", 1, 2).await.expect("created");
    move_topic_to(&world, "pair", &[3, 4]).await;
    world.stop(4).await;
    world.stop(3).await;
    let old = copy(&world, 3);
    world.start(3).await;
    world.produce(&topic, 0, "lost").await;
    world.stop(3).await;
    put_back(&world, 3, &old);
    world.start(3).await;
    recover_from(&world, 3).await;
    world.produce(&topic, 0, "second").await;
    world.stop(3).await;
    assert!(soft_state(&world.places[&3].dir).is_outdated);
    world.start(3).await;
    world.produce(&topic, 0, "third").await;
    assert_eq!(world.values(&topic, 0).await, ["first", "second", "third"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_from_before_the_cluster_had_other_brokers_does_not_go_on_alone() {
    let mut world = World::of(1).await;
    world.stop(1).await;
    let old = copy(&world, 1);
    world.start(1).await;
    world.add_place(2).await;
    world.start(2).await;
    knows_later_state(&world, 2, 1, &old).await;
    world.kill(1).await;
    put_back(&world, 1, &old);
    let refusal = soon("the start", world.starting(1)).await.expect_err("it is refused").to_string();
    assert!(refusal.contains("from before the cluster had other brokers"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_from_the_time_alone_waits_for_its_seeds_after_a_reboot_and_joins_them() {
    let mut world = World::with(1, &[LEADERS_STAY]).await;
    let topic = world.any().create("orders", 1, 1).await.expect("created");
    world.produce(&topic, 0, "alone").await;
    world.stop(1).await;
    let old = copy(&world, 1);
    world.start(1).await;
    for id in [2, 3] {
        world.add_place(id).await;
        world.set(id, LEADERS_STAY.0, LEADERS_STAY.1);
        world.start(id).await;
    }
    for name in ["__cluster_metadata", "orders"] {
        move_topic_to(&world, name, &[1, 2, 3]).await;
    }
    world.produce(&topic, 0, "together").await;
    for id in [2, 3] {
        world.hand_over("__cluster_metadata", 0, id).await;
        knows_later_state(&world, id, 1, &old).await;
    }
    world.healthy().await;
    for id in 1..=3 {
        world.kill(id).await;
    }

    restore(&mut world, 1, old);
    world.seeds = world.places.values().map(|place| place.peer.clone()).collect();
    let address = free_address();
    world.set(1, "listen.client", &address);
    let (starting, mut one) = (tokio::spawn(world.starting(1)), Client::of(address.parse().expect("an address")));
    until("the reason for the wait", async || {
        let said = format!("{:?}", one.health().await);
        if said.contains("knows no other broker") { Ok(()) } else { Err(said) }
    })
    .await;
    world.start_all(&[2, 3]).await;
    world.running.insert(1, soon("the start", starting).await.expect("no panic").expect("it starts"));
    causes(&world, &[]).await;
    assert_eq!(world.copy(1, &topic, 0).await, ["alone", "together"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn lone_broker_that_went_back_takes_no_records_until_a_recovery_names_the_loss() {
    let mut world = World::of(1).await;
    let topic = world.any().create("orders", 1, 1).await.expect("created");
    world.produce(&topic, 0, "first").await;
    world.stop(1).await;
    let old = copy(&world, 1);
    world.start(1).await;
    world.produce(&topic, 0, "lost").await;
    world.kill(1).await;
    put_back(&world, 1, &old);
    world.start(1).await;
    world.stop(1).await;
    world.start(1).await;
    let refusal = world.any().produce(&topic, 0, batch(&["new"])).await.expect_err("it is quarantined");
    assert!(refusal.message.contains("flowstone partition recover"), "{refusal}");
    recover_from(&world, 1).await;
    world.produce(&topic, 0, "new").await;
    assert_eq!(world.values(&topic, 0).await, ["first", "new"]);
    assert_eq!(world.described(1, "orders").await.partitions[0].lost.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_an_operator_has_given_up_are_reported_and_kept() {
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
    start_waiting(&mut world, async |_, mut two| {
        until("broker 3 goes on", async || match stop_waiting(&mut two, 1).await? {
            brokers if brokers == [3] => Ok(()),
            brokers => Err(format!("{brokers:?}")),
        })
        .await;
    })
    .await;
    world.produce(&topic, 0, "later").await;

    world.start(1).await;
    causes(&world, &["acknowledged records are lost: 2 replica(s) of broker 1"]).await;
    assert_eq!(world.copy(1, &topic, 0).await, ["first", "later"]);
    assert!(matches!(lost_ranges(&world, 2).await[..], [(1 | 2, None)]));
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
async fn cluster_restored_from_copies_of_different_times_keeps_the_newest_records_and_names_the_loss() {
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
    // A recovery is refused while the partition has a leader.
    recover_from(&world, 3).await;
    assert_eq!(world.values(&topic, 0).await, ["first", "before copy 1", "before copy 2", "before copy 3"]);
    assert_eq!(world.described(1, "orders").await.partitions[0].lost.len(), 1);
    world.healthy().await;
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
