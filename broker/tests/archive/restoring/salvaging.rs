//! Restores that go on past what the archive has lost.

use std::fs;
use std::path::PathBuf;

use flowstone_client::archive::{Restore, RestoreCluster, RestoreTopic};
use flowstone_client::{Client, Condition, ErrorCode, Event, Position, Record};
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::pb;

use super::{assert_refused, kill_all, offsets, restore, send, values};
use crate::archive::reading::kafka_fetch;
use crate::archive::support::{TestArchive, backup, calls, client, cluster_id, configure, create, status};
use crate::archive::world::{Topic, World, soon, until};

/// Takes a backup, and returns the one object that it has added.
async fn new_object(archive: &TestArchive, world: &World, known: &mut Vec<PathBuf>) -> PathBuf {
    backup(world).await;
    let mut new = archive.files("/objects/");
    new.retain(|object| !known.contains(object));
    let [object] = &new[..] else { panic!("{new:?}") };
    known.push(object.clone());
    object.clone()
}

/// Starts a broker that takes no backup by itself from now on.
async fn quiet(archive: &TestArchive) -> (World, Client) {
    let (world, _) = archive.enabled(1).await;
    configure(&world, &[("backup.interval", "1h")]).await;
    backup(&world).await;
    let client = client(&world).await;
    (world, client)
}

fn lost(restore: &Restore) -> Vec<(&str, i64, Option<i64>)> {
    let all = restore.topics.iter().flat_map(|topic| topic.lost.iter().map(move |it| (&*topic.name, it)));
    all.map(|(name, it)| (name, it.first_offset, it.end_offset)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_is_restored_around_holes_at_the_start_in_the_middle_and_at_the_end() {
    let archive = TestArchive::new();
    let (mut old, before) = quiet(&archive).await;
    create(&old, "clicks", 1, &[]).await.expect("created");
    let mut objects = Vec::new();
    for value in ["a", "b", "c", "d", "e", "f"] {
        send(&before, "clicks", &[value]).await;
        new_object(&archive, &old, &mut objects).await;
    }
    create(&old, "orders", 1, &[]).await.expect("created");
    send(&before, "orders", &["x"]).await;
    before.admin().reset_offsets("billing", &[Position::new("clicks", 0, 3)], false).await.expect("committed");
    backup(&old).await;
    let request = RestoreCluster::new(cluster_id(&old));
    kill_all(&mut old).await;
    [0, 2].iter().for_each(|at| fs::remove_file(&objects[*at]).expect("removed"));
    fs::write(&objects[3], "short").expect("written");
    let mut flipped = fs::read(&objects[5]).expect("read");
    flipped[64] ^= 1;
    fs::write(&objects[5], flipped).expect("written");
    // Only the index of this one is lost.
    let whole = fs::read(&objects[4]).expect("read");
    fs::write(&objects[4], &whole[..whole.len() - 1]).expect("written");

    let (mut new, store) = archive.places(2).await;
    [1, 2].iter().for_each(|id| new.set(*id, "listen.kafka", "127.0.0.1:0"));
    new.start_all(&[1, 2]).await;
    assert_refused(restore(&new, request.clone()).await, ErrorCode::CorruptLog, &["4 of its objects", "`--skip-lost`"]);
    assert_refused(restore(&new, request.clone().read(true)).await, ErrorCode::CorruptLog, &["5 of its objects"]);
    let (request, puts) = (request.skip_lost(true).read(true), store.requests(" put"));
    let planned = restore(&new, request.clone().validate_only(true)).await.expect("a plan");
    assert_eq!(store.requests(" put"), puts);
    let done = restore(&new, request).await.expect("restored");
    assert_eq!(lost(&done), [("clicks", 0, Some(1)), ("clicks", 2, Some(4)), ("clicks", 5, Some(6))]);
    assert_eq!((&done.topics, &done.warnings, done.topics[0].records), (&planned.topics, &planned.warnings, 2));
    assert!(done.backup.partial.is_some());

    let after = client(&new).await;
    assert_eq!(values(&after, "clicks").await, ["b", "e"]);
    assert_eq!(values(&after, "orders").await, ["x"]);
    assert_eq!(offsets(&after, "billing").await, [("clicks".to_owned(), 3)]);
    let (described, leader) = (new.described(1, "clicks").await, new.leader(1, "clicks", 0).await);
    let (topic, mut next, mut records) = (Topic { name: described.name, id: described.topic_id }, 0, Vec::new());
    while next < 6 {
        let answer = kafka_fetch((&new, leader), &topic, &[(0, next)], crate::archive::world::PATIENCE).await.remove(0);
        let before = next;
        for (header, _) in split_batches(answer.records.expect("never null")).flatten() {
            records.extend((header.data_records() > 0).then_some(header.base_offset.get()));
            next = header.next_offset().get();
        }
        assert!(next > before, "a Kafka client stays at offset {next}");
    }
    assert_eq!(records, [1, 4]);
    send(&after, "clicks", &["new"]).await;
    assert_eq!(super::records(&after, "clicks").await.last().map(|record| record.offset), Some(6));
    backup(&new).await;
    let verified = calls(&new).verify_backup(pb::VerifyBackupRequest { read: true, ..Default::default() }).await;
    assert_eq!(verified.expect("verified").into_inner().faults, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_abort_marker_hides_no_later_transaction_and_sweeps_keep_the_replacement() {
    let archive = TestArchive::new();
    let (world, client) = quiet(&archive).await;
    create(&world, "orders", 1, &[]).await.expect("created");
    let (mut producer, mut objects) =
        (client.producer().transactional_id("t").build().await.expect("built"), Vec::new());
    let aborted = producer.begin().await.expect("begun");
    aborted.send(Record::to("orders").value("aborted")).await.expect("queued");
    aborted.flush().await.expect("stored");
    new_object(&archive, &world, &mut objects).await;
    aborted.abort().await.expect("aborted");
    let topic = world.described(1, "orders").await;
    let topic = Topic { name: topic.name, id: topic.topic_id };
    until("the marker", async || (world.ends(&topic, 0).await.1 == 2).then_some(()).ok_or(String::new())).await;
    let marker = new_object(&archive, &world, &mut objects).await;
    let committed = producer.begin().await.expect("begun");
    committed.send(Record::to("orders").value("committed")).await.expect("queued");
    committed.commit().await.expect("committed");
    backup(&world).await;
    world.any().delete("orders").await.expect("deleted");
    fs::remove_file(marker).expect("removed");

    let (topic, request_id) = ("orders".to_owned(), vec![7; 16].into());
    let request = pb::RestoreTopicRequest { topic, request_id, skip_lost: true, ..Default::default() };
    // The second request differs, so that it is run again, as after a change of the controller.
    for request in [request.clone(), pb::RestoreTopicRequest { read: true, ..request }] {
        let answer =
            async || calls(&world).restore_topic(request.clone()).await.expect("restored").into_inner().restore;
        let restored = until("the answer", async || answer().await.ok_or("in progress".to_owned())).await;
        assert_eq!(restored.topics[0].lost, [pb::LostOffsets { partition: 0, first_offset: 1, end_offset: Some(2) }]);
    }
    configure(&world, &[("backup.retention", "0"), ("archive.sweep_interval", "1s")]).await;
    let mut ends = Vec::new();
    until("sweeps without the hold", async || {
        ends.extend(archive.files("/holds/").is_empty().then_some(status(&world).await.swept_at_ms));
        ends.dedup();
        if ends.len() > 3 { Ok(()) } else { Err(format!("{ends:?}")) }
    })
    .await;
    assert_eq!(values(&client, "orders").await, ["committed"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_object_is_made_up_from_the_tails_of_earlier_backups() {
    let archive = TestArchive::new();
    let (world, client) = quiet(&archive).await;
    create(&world, "orders", 1, &[("segment.bytes", "65536")]).await.expect("created");
    send(&client, "orders", &["a"]).await;
    let tail = new_object(&archive, &world, &mut Vec::new()).await;
    until("an object of the catalog", async || {
        let partition = world.described(1, "orders").await.partitions.remove(0);
        if partition.high_watermark < 5 {
            send(&client, "orders", &[&"-".repeat(40_000)]).await;
        }
        (partition.archived_end > Some(1)).then_some(()).ok_or(String::new())
    })
    .await;
    backup(&world).await;
    world.any().delete("orders").await.expect("deleted");
    archive.files("/objects/").iter().filter(|it| **it != tail).for_each(|it| fs::remove_file(it).expect("removed"));

    let restored =
        soon("the restore", client.archive().restore_topic(RestoreTopic::new("orders").skip_lost(true))).await;
    assert!(matches!(lost(&restored.expect("restored"))[..], [("orders", 1, Some(_))]));
    assert_eq!(values(&client, "orders").await, ["a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_of_a_lost_file_come_from_an_earlier_backup_and_others_are_whole() {
    let archive = TestArchive::new();
    // A partition is in the file of the broker that leads it.
    let (mut old, _) = archive.steady(2).await;
    configure(&old, &[("backup.interval", "1h")]).await;
    let before = client(&old).await;
    let place = async |name, broker| {
        create(&old, name, 1, &[]).await.expect("created");
        old.hand_over(name, 0, broker).await;
        send(&before, name, &["a"]).await;
    };
    let commit = async |offset| {
        before.admin().reset_offsets("billing", &[Position::new("behind", 0, offset)], false).await.expect("committed")
    };
    place("whole", 1).await;
    place("behind", 2).await;
    commit(1).await;
    let earlier = backup(&old).await.number;
    place("young", 2).await;
    for name in ["whole", "behind"] {
        send(&before, name, &["b"]).await;
    }
    commit(2).await;
    backup(&old).await;
    let old_id = cluster_id(&old);
    kill_all(&mut old).await;
    let last_kept = archive.files(&format!("/backups/{earlier:010}-")).pop().expect("a file");
    archive
        .files("/broker-2")
        .iter()
        .filter(|it| **it > last_kept)
        .for_each(|it| fs::remove_file(it).expect("removed"));

    let (new, _) = archive.enabled(1).await;
    let after = client(&new).await;
    let topic =
        async |name| soon("the restore", after.archive().restore_topic(RestoreTopic::new(name).cluster(&old_id))).await;
    assert_refused(topic("behind").await, ErrorCode::CorruptLog, &["broker-2", "`--skip-lost`"]);
    assert!(topic("whole").await.expect("restored").warnings.iter().any(|it| it.contains("does not need it")));
    assert_eq!(values(&after, "whole").await, ["a", "b"]);
    new.any().delete("whole").await.expect("deleted");

    let request = RestoreCluster::new(&old_id);
    assert_refused(restore(&new, request.clone()).await, ErrorCode::CorruptLog, &["broker-2", "`--skip-lost`"]);
    let done = restore(&new, request.skip_lost(true)).await.expect("restored");
    assert_eq!(lost(&done), [("behind", 1, None), ("young", 0, None)]);
    let after = client(&new).await;
    for (name, wanted) in [("whole", &["a", "b"][..]), ("behind", &["a"]), ("young", &[])] {
        assert_eq!(values(&after, name).await, wanted);
    }
    assert_eq!(offsets(&after, "billing").await, [("behind".to_owned(), 1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn object_that_is_known_to_be_damaged_is_not_taken_for_its_size() {
    let archive = TestArchive::new();
    let (world, client) = quiet(&archive).await;
    create(&world, "orders", 1, &[]).await.expect("created");
    send(&client, "orders", &["a"]).await;
    let object = new_object(&archive, &world, &mut Vec::new()).await;
    backup(&world).await;
    world.any().delete("orders").await.expect("deleted");
    let mut flipped = fs::read(&object).expect("read");
    flipped[64] ^= 1;
    fs::write(object, flipped).expect("written");
    // The backup before the newest needs the same object, so it is no remedy.
    let refused = client.archive().restore_topic(RestoreTopic::new("orders").read(true)).await;
    assert_refused(refused, ErrorCode::CorruptLog, &["no older backup has all its objects"]);
    let verify = pb::VerifyBackupRequest { read: true, ..Default::default() };
    assert_eq!(calls(&world).verify_backup(verify).await.expect("verified").into_inner().faults_total, 1);

    let restore = async |request| soon("the restore", client.archive().restore_topic(request)).await;
    assert_refused(restore(RestoreTopic::new("orders")).await, ErrorCode::CorruptLog, &["offsets 0 to 0"]);
    let restored = restore(RestoreTopic::new("orders").skip_lost(true)).await.expect("restored");
    assert_eq!(lost(&restored), [("orders", 0, Some(1))]);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_range_makes_keys_unknown_until_acknowledged_and_outlives_restarts_and_restores() {
    let archive = TestArchive::new();
    let (mut world, before) = quiet(&archive).await;
    create(&world, "old", 1, &[("flowstone.key.index", "true"), ("retention.ms", "-1")]).await.expect("created");
    let (mut objects, event) = (Vec::new(), || [Event::new("event")]);
    for key in ["ada", "lost", "eve"] {
        before.keys("old").append(key, Condition::Any, event()).await.expect("stored");
        new_object(&archive, &world, &mut objects).await;
    }
    // The living topic would put the object back.
    before.admin().delete_topic("old").await.expect("deleted");
    fs::remove_file(&objects[1]).expect("removed");
    before.archive().restore_topic(RestoreTopic::new("old").skip_lost(true)).await.expect("restored");
    assert_eq!(values(&before, "old").await.len(), 2);
    backup(&world).await;
    before.archive().restore_topic(RestoreTopic::new("old").new_name("new")).await.expect("restored again");
    world.stop(1).await;
    world.ended(1).await;
    world.start(1).await;

    let client = client(&world).await;
    let (admin, keys) = (client.admin(), client.keys("new"));
    let stored = admin.describe_topic("new").await.expect("described").partitions.remove(0).lost;
    assert_eq!(Vec::from_iter(stored.iter().map(|it| (&*it.text, &*it.cause))), [("offset 1", "restore")]);
    assert_eq!(admin.acknowledge_loss("new", None, true).await.expect("a dry run"), stored);
    assert_refused(admin.acknowledge_loss("new", Some(1), false).await, ErrorCode::UnknownPartition, &[]);
    let empty = keys.history("lost").await.expect("read");
    assert_eq!((empty.is_complete(), empty.is_usable(), empty.lost_to()), (false, false, Some(2)));
    assert_refused(keys.get("lost").await, ErrorCode::RecordsLost, &["offset 1", "acknowledge-loss"]);
    assert_refused(keys.append("lost", empty.version(), event()).await, ErrorCode::RecordsLost, &[]);
    assert_refused(keys.update("eve", |_| Ok(event())).await, ErrorCode::RecordsLost, &[]);
    assert_refused(keys.get("ada").await, ErrorCode::RecordsLost, &["is its newest"]);
    assert!(client.keys("new").ignore_losses().get("ada").await.expect("read").may_be_stale());
    assert!(!keys.get("eve").await.expect("read").may_be_stale());
    assert!(keys.history_from("eve", 2).await.expect("read").is_complete());
    let version = keys.append("bob", Condition::Any, event()).await.expect("stored without a condition");
    keys.delete("bob", version).await.expect("deleted");
    assert!(keys.get("bob").await.expect("known to be absent").record().is_none());

    admin.acknowledge_loss("new", Some(0), false).await.expect("acknowledged");
    keys.update("lost", |_| Ok(event())).await.expect("created");
    assert!(!keys.history("lost").await.expect("read").is_complete());
    assert_refused(client.keys("old").get("lost").await, ErrorCode::RecordsLost, &[]);
}
