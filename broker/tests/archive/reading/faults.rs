//! Reads while the archive hangs, fails, has lost an object, or has more readers than its cache has space for.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_archive::names::parse_object;
use flowstone_kafka::ErrorCode as KafkaCode;
use flowstone_protocol::ErrorCode;
use flowstone_test_worlds::single::{batch, records};
use futures::future::join_all;

use super::{SMALL_SEGMENTS, cache_bytes, fetcher, kafka_fetch, push_out, start};
use crate::archive::support::{Fault, FaultyStore, TestArchive, create, offloaded};
use crate::archive::world::{Topic, World, until};

/// Longest wait of a Kafka fetch.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Creates a topic whose partitions have the offloaded record `old` at offset 0.
async fn offloaded_topic(world: &World, partitions: i32) -> Topic {
    let topic = create(world, "orders", partitions, &SMALL_SEGMENTS).await.expect("created");
    let fill = async |partition| {
        assert_eq!(world.produce(&topic, partition, "old").await, 0);
        push_out(world, &[&topic], partition, 1).await;
    };
    join_all((0..partitions).map(fill)).await;
    topic
}

fn is_first_object(key: &str) -> bool {
    parse_object(key).is_some_and(|name| name.first.get() == 0)
}

/// Counts the reads of objects with offset 0. Uploads read only later ones once that offset is offloaded.
fn loads(store: &FaultyStore) -> usize {
    store.requests(" get").iter().filter(|line| is_first_object(line.trim_end_matches(" get"))).count()
}

async fn until_loads(store: &FaultyStore, count: usize) {
    until("loads", async || if loads(store) >= count { Ok(()) } else { Err(format!("{} of {count}", loads(store))) })
        .await;
}

#[tokio::test]
async fn hanging_archive_holds_up_neither_a_fetch_nor_its_local_partitions() {
    let archive = TestArchive::new();
    let (world, store) = start(&archive, 1).await;
    // Five reads would fill the buffer of a gRPC stream.
    let topic = offloaded_topic(&world, 6).await;
    store.strike(Fault::Hang, " get");
    let before = loads(&store);
    let mut positions: Vec<_> = (0..5).map(|partition| (partition, 0)).collect();

    let answers = kafka_fetch((&world, 1), &topic, &positions, Duration::from_millis(50)).await;
    assert!(answers.iter().all(|it| it.error_code == KafkaCode::NONE && it.records.as_deref() == Some(&[])));
    until_loads(&store, before + 5).await;

    positions.push((5, world.produce(&topic, 5, "new").await));
    let answers = tokio::time::timeout(WAIT_MAX / 2, kafka_fetch((&world, 1), &topic, &positions, WAIT_MAX)).await;
    assert_eq!(records(answers.expect("no wait")[5].records.as_ref().expect("never null"), 0)[0].1, "new");
    let mut stream = fetcher(&world.client(1), &topic, &positions, 64 << 20).await;
    assert_eq!(stream.response().await.map(|it| (it.fetch_id, it.error)), Ok((5, None)));

    store.heal();
    let mut waiting: BTreeSet<u32> = (0..5).collect();
    while !waiting.is_empty() {
        let response = stream.response().await.expect("a response");
        if waiting.remove(&response.fetch_id) {
            assert_eq!(records(&response.batches, 0)[0], (0, "old".to_owned()));
        }
    }
    // One fetch waits for an index, and then for a block.
    let answers = tokio::time::timeout(WAIT_MAX / 2, kafka_fetch((&world, 1), &topic, &[(5, 0)], WAIT_MAX)).await;
    assert_eq!(records(answers.expect("woken")[0].records.as_ref().expect("never null"), 0)[0].1, "old");
}

#[tokio::test]
async fn missing_or_damaged_object_is_named_by_leader_and_follower_until_it_is_back() {
    let archive = TestArchive::new();
    let (world, _store) = start(&archive, 3).await;
    let topic = offloaded_topic(&world, 1).await;
    // The old leader has certainly offloaded the record.
    let follower = world.leader(1, "orders", 0).await;
    let leader = follower % 3 + 1;
    world.hand_over("orders", 0, leader).await;
    push_out(&world, &[&topic], 0, 1).await;
    let mut files = archive.files("/objects/");
    files.retain(|file| file.strip_prefix(archive.path()).is_ok_and(|key| is_first_object(&key.to_string_lossy())));
    let originals: Vec<_> = files.iter().map(|file| std::fs::read(file).expect("an object")).collect();

    for (broker, cause) in [(leader, "it is missing"), (follower, "block 0 does not match")] {
        for (file, mut bytes) in files.iter().zip(originals.clone()) {
            // A batch's own checksum does not cover its leader epoch.
            bytes[15] ^= 1;
            if broker == leader { std::fs::remove_file(file) } else { std::fs::write(file, bytes) }.expect("changed");
        }
        let error = fetcher(&world.client(broker), &topic, &[(0, 0)], 1).await.error().await;
        let names_it = files.iter().any(|file| error.message.contains(&*file.file_name().unwrap().to_string_lossy()));
        assert!(error.code == ErrorCode::CorruptLog && names_it, "{error}");
        assert!(error.message.contains(cause) && error.message.contains("offsets 0 to "), "{error}");
        let answer = kafka_fetch((&world, broker), &topic, &[(0, 0)], WAIT_MAX).await.remove(0);
        assert_eq!(answer.error_code, KafkaCode::CORRUPT_MESSAGE);
    }
    world.healthy().await;

    for (file, bytes) in files.iter().zip(originals) {
        std::fs::write(file, bytes).expect("put back");
    }
    for broker in [leader, follower] {
        assert_eq!(world.copy(broker, &topic, 0).await[0], "old");
    }
}

#[tokio::test]
async fn broker_without_an_archive_names_the_setting() {
    let archive = TestArchive::new();
    let (mut world, _store) = start(&archive, 1).await;
    let topic = offloaded_topic(&world, 1).await;
    world.stop(1).await;
    world.stores.clear();
    world.set(1, "archive.url", "");
    world.start(1).await;
    world.ends(&topic, 0).await;
    let error = fetcher(&world.client(1), &topic, &[(0, 0)], 1).await.error().await;
    assert!(error.code == ErrorCode::StorageFailed && error.message.contains("`archive.url`"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for real timeouts, or for many uploads"]
async fn client_of_many_partitions_loads_some_at_a_time_and_gets_all() {
    const PARTITIONS: i32 = 200;
    let archive = TestArchive::new();
    let (world, store) = start(&archive, 1).await;
    let topic = offloaded_topic(&world, PARTITIONS).await;
    let mut positions: Vec<_> = (0..PARTITIONS).map(|partition| (partition, 0)).collect();
    store.strike(Fault::Hang, " get");
    let before = loads(&store);
    let mut stream = fetcher(&world.client(1), &topic, &positions, 1 << 30).await;
    until_loads(&store, before + 32).await;
    // This fetch gives the stream time to start more. It may start one load itself.
    kafka_fetch((&world, 1), &topic, &positions[100..101], Duration::from_millis(200)).await;
    assert!(loads(&store) <= before + 33, "{}", loads(&store) - before);
    store.heal();

    while !positions.is_empty() {
        let mut answers = kafka_fetch((&world, 1), &topic, &positions, WAIT_MAX).await.into_iter();
        let count = positions.len();
        positions.retain(|_| answers.next().and_then(|answer| answer.records).is_some_and(|it| it.is_empty()));
        assert!(positions.len() < count);
    }
    let mut waiting: BTreeSet<u32> = (0..PARTITIONS as u32).collect();
    while !waiting.is_empty() {
        let response = stream.response().await.expect("a response");
        assert_eq!(response.error, None);
        waiting.remove(&response.fetch_id);
    }
}

#[tokio::test]
#[ignore = "long: waits for real timeouts, or for many uploads"]
async fn archive_that_fails_for_30_seconds_gives_a_retriable_error() {
    let archive = TestArchive::new();
    let (world, store) = start(&archive, 1).await;
    let topic = offloaded_topic(&world, 1).await;
    store.strike(Fault::Fail, " get");
    let mut stream = fetcher(&world.client(1), &topic, &[(0, 0)], 1).await;
    let (error, code) = tokio::join!(stream.error(), async {
        loop {
            let answer = kafka_fetch((&world, 1), &topic, &[(0, 0)], Duration::from_millis(500)).await.remove(0);
            if answer.error_code != KafkaCode::NONE {
                break answer.error_code;
            }
        }
    });
    assert!(error.code == ErrorCode::StorageFailed && error.message.contains("the test has failed"), "{error}");
    assert_eq!(code, KafkaCode::KAFKA_STORAGE_ERROR);
    store.heal();
    assert_eq!(world.copy(1, &topic, 0).await[0], "old");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for real timeouts, or for many uploads"]
async fn thousand_readers_advance_within_a_cache_of_32_mib() {
    const BATCHES: i64 = 1_000;
    let archive = TestArchive::new();
    let (world, _store) = start(&archive, 1).await;
    let topic = create(&world, "orders", 1, &[("segment.bytes", "8MiB"), SMALL_SEGMENTS[1]]).await.expect("created");
    world.ends(&topic, 0).await;
    let (mut client, filler) = (world.any(), batch(&[&"-".repeat(200_000)]));
    for _ in 0..BATCHES + 100 {
        client.produce(&topic, 0, filler.clone()).await.expect("stored");
    }
    offloaded(&world, "orders", 0, BATCHES).await;

    let clients: Vec<_> = (0..20).map(|_| world.any()).collect();
    // Each reader takes two batches, and leaves its stream open.
    let read = async |reader: i64| {
        let offset = reader * 611 % BATCHES;
        let mut stream = fetcher(&clients[reader as usize % clients.len()], &topic, &[(0, offset)], 1).await;
        assert_eq!(records(&stream.response().await.expect("a response").batches, 0)[0].0, offset);
        stream.credit(filler.len() as u64).await;
        assert_eq!(records(&stream.response().await.expect("a response").batches, 0)[0].0, offset + 1);
        stream
    };
    let mut highest = 0;
    let watch = async {
        loop {
            highest = highest.max(cache_bytes(&world, 1).await);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        _streams = join_all((0..1_000).map(read)) => {}
        _ = watch => {}
    }
    assert!((16 << 20..=32 << 20).contains(&highest), "{highest}");
}
