//! Tests replicas whose records differ from the others', although all their checksums are right.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use flowstone_client::keys::ErasureState;
use flowstone_client::{Client, Record};
use flowstone_protocol::batch::{crc_of, split_batches};
use flowstone_protocol::pb;

use super::world::{LEADERS_STAY, NOBODY_DIES, World, until};
use crate::keys::support::{caught_up, client, cluster, create, indexed, plain, produce};

const OFTEN: (&str, &str) = ("limits.scrub_interval", "1s");
/// Position of the checksum in a batch.
const CRC_AT: usize = 17;

fn position_of(text: &str, bytes: &[u8]) -> Option<usize> {
    bytes.windows(text.len()).position(|window| window == text.as_bytes())
}

/// Returns the segments below `folder` that contain `text`.
fn segments_with(folder: &Path, text: &str) -> Vec<PathBuf> {
    let has_text = |path: &PathBuf| {
        path.extension().is_some_and(|it| it == "log")
            && position_of(text, &std::fs::read(path).unwrap_or_default()).is_some()
    };
    let paths = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if has_text(&path) { vec![path] } else { segments_with(&path, text) }).collect()
}

fn in_use(world: &World, broker: i32, text: &str) -> Vec<PathBuf> {
    segments_with(&world.places[&broker].dir.join("topics"), text)
}

/// Waits until a broker's replicas have `text` in one segment, and returns that.
async fn segment_with(world: &World, broker: i32, text: &str) -> PathBuf {
    until(text, async || match &in_use(world, broker, text)[..] {
        [segment] => Ok(segment.clone()),
        others => Err(format!("{others:?}")),
    })
    .await
}

/// Replaces `old` in a segment by `new`, which is as long, and gives the batch a right checksum.
fn forge(segment: &Path, old: &str, new: &str) {
    let mut position = 0;
    for split in split_batches(std::fs::read(segment).expect("a segment").into()) {
        let mut batch = split.expect("a batch").1.to_vec();
        if let Some(at) = position_of(old, &batch) {
            batch[at..at + old.len()].copy_from_slice(new.as_bytes());
            let crc = crc_of(&batch).to_be_bytes();
            batch[CRC_AT..CRC_AT + crc.len()].copy_from_slice(&crc);
            let file = std::fs::OpenOptions::new().write(true).open(segment).expect("writable");
            return file.write_all_at(&batch, position).expect("written");
        }
        position += batch.len() as u64;
    }
    panic!("{} lacks {old}", segment.display());
}

async fn write(client: &Client, topic: &str, key: &str, value: &str) {
    produce(client, Record::to(topic).key(key).value(value)).await.expect("stored");
}

/// Waits until a broker has `forged` only in a replica that it has set aside, and has copied `right`.
async fn is_replaced(world: &World, broker: i32, forged: &str, right: &str) {
    until(forged, async || {
        let aside = segments_with(&world.places[&broker].dir.join("set-aside"), forged);
        let found = [aside, in_use(world, broker, forged), in_use(world, broker, right)];
        if found.each_ref().map(Vec::len) == [1, 0, 1] { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
}

async fn health_where(world: &World, what: &str, holds: impl Fn(&pb::ClusterHealthResponse) -> bool) {
    until(what, async || match world.any().health().await {
        Ok(health) if holds(&health) => Ok(()),
        other => Err(format!("{other:#?}")),
    })
    .await;
}

fn is_healthy_and_checked(health: &pb::ClusterHealthResponse) -> bool {
    health.causes.is_empty() && health.checked_age_ms.is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_with_other_records_are_set_aside_and_copied_again() {
    let world = cluster(3, &[OFTEN, LEADERS_STAY, NOBODY_DIES]).await;
    let client = client(&world).await;
    let mut topics = Vec::new();
    for kind in ["open", "sealed", "compacted"] {
        for role in ["leader", "follower"] {
            let name = format!("{kind}-{role}");
            let mut topic =
                plain(&name, 1).replicas(3).config("segment.ms", if kind == "open" { "3600000" } else { "100" });
            if kind == "compacted" {
                topic = topic.config("cleanup.policy", "compact").config("min.cleanable.dirty.ratio", "0.01");
            }
            create(&client, topic).await;
            let [stale, right, later] = ["stale", "right", "later"].map(|age| format!("{age} {name}"));
            write(&client, &name, "a", &stale).await;
            write(&client, &name, "a", &right).await;
            until("a later segment on each broker", async || {
                write(&client, &name, "b", &later).await;
                let is_sealed = |broker| {
                    let old = in_use(&world, broker, &right);
                    !old.is_empty() && in_use(&world, broker, &later).iter().any(|new| !old.contains(new))
                };
                if kind == "open" || (1..=3).all(is_sealed) { Ok(()) } else { Err(name.clone()) }
            })
            .await;
            topics.push(name);
        }
    }
    let mut forged = Vec::new();
    for name in &topics {
        let leader = world.leader(1, name, 0).await;
        let broker = if name.ends_with("leader") { leader } else { leader % 3 + 1 };
        let (stale, right) = (format!("stale {name}"), format!("right {name}"));
        if name.starts_with("compacted") {
            until("a compaction", async || {
                in_use(&world, broker, &stale).is_empty().then_some(()).ok_or(stale.clone())
            })
            .await;
        }
        forge(&segment_with(&world, broker, &right).await, &right, &format!("wrong {name}"));
        forged.push((broker, name));
    }
    for (broker, name) in forged {
        is_replaced(&world, broker, &format!("wrong {name}"), &format!("right {name}")).await;
    }
    let advises =
        |health: &pb::ClusterHealthResponse| health.notes.iter().any(|it| it.remedy.contains("delete these folders"));
    health_where(&world, "health with a note", |health| is_healthy_and_checked(health) && advises(health)).await;

    let folders = world.places.values().flat_map(|place| std::fs::read_dir(place.dir.join("set-aside")));
    let folders: Vec<_> = folders.flatten().map(|entry| entry.expect("a folder").path()).collect();
    assert_eq!(folders.len(), topics.len(), "no other replica is given up: {folders:?}");
    folders.iter().for_each(|folder| std::fs::remove_dir_all(folder).expect("removed"));
    health_where(&world, "health without the note", |health| is_healthy_and_checked(health) && !advises(health)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn erased_record_that_one_replica_has_kept_is_found() {
    let (ada, eve) = ("ada@example.org", "eve@example.org");
    let mut world = cluster(3, &[("limits.scrub_bytes_per_second", "0"), LEADERS_STAY, NOBODY_DIES]).await;
    let client = client(&world).await;
    let keys = create(&client, indexed("people", 1).replicas(3)).await;
    write(&client, "people", ada, "her secret").await;
    write(&client, "people", "bob", "his record").await;
    caught_up(&keys).await;
    let broker = world.leader(1, "people", 0).await % 3 + 1;
    // The record has another key while this replica erases.
    forge(&segment_with(&world, broker, "her secret").await, ada, eve);
    keys.erase(ada).await.expect("erased");
    until("the end of the erasure", async || match keys.erasure(ada).await {
        Ok(Some(erasure)) if erasure.records == ErasureState::Done => Ok(()),
        other => Err(format!("{other:#?}")),
    })
    .await;
    world.stop(broker).await;
    forge(&segment_with(&world, broker, "her secret").await, eve, ada);
    world.set_all(&[OFTEN, ("limits.scrub_bytes_per_second", "4 MiB")]);
    world.start(broker).await;
    is_replaced(&world, broker, "her secret", "his record").await;
    health_where(&world, "unchecked replicas", |health| health.causes.is_empty() && health.checked_age_ms.is_none())
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_without_a_majority_are_kept_until_one_is_chosen() {
    let world = cluster(2, &[OFTEN, NOBODY_DIES]).await;
    let topic = world.any().create("orders", 1, 2).await.expect("created");
    world.produce(&topic, 0, "right").await;
    assert_eq!(world.copy(2, &topic, 0).await, ["right"]);
    forge(&segment_with(&world, 2, "right").await, "right", "wrong");
    health_where(&world, "the dispute", |health| {
        let [cause] = &health.causes[..] else { return false };
        cause.what.contains("orders/0 at offset") && cause.remedy.contains("keep only the right one")
    })
    .await;
    assert_eq!([in_use(&world, 1, "right").len(), in_use(&world, 2, "wrong").len()], [1, 1]);
    until("a refused read", async || {
        let leader = world.leader(1, "orders", 0).await;
        match world.client(leader).values(&topic, 0).await {
            Err(refusal) if refusal.message.contains("have different records") => Ok(()),
            read => Err(format!("{read:?}")),
        }
    })
    .await;

    let admin = client(&world).await.admin();
    admin.move_partition("orders", 0, &[1]).await.expect("begun");
    health_where(&world, "health", is_healthy_and_checked).await;
    assert_eq!(world.values(&topic, 0).await, ["right"]);
}
