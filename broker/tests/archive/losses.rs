//! Files that the archive loses, and archives that are not the one that they should be.

use std::fs;
use std::path::{Path, PathBuf};

use flowstone_client::archive::{Archive, RestoreCluster, RestoreTopic, VerifyBackup};
use flowstone_protocol::{ErrorCode, TopicId, pb};
use flowstone_test_worlds::QUICK_UPKEEP;
use flowstone_test_worlds::single::get;

use crate::archive::support::{
    Fault, FaultyStore, TIERED, TestArchive, backup, calls, client, cluster_id, configure, create, enable, offloaded,
    status,
};
use crate::archive::world::{World, until};

async fn admin(world: &World) -> Archive {
    client(world).await.archive()
}

async fn faults(world: &World) -> u64 {
    admin(world).await.verify_backup(VerifyBackup::new().read(true)).await.expect("checked").faults_total
}

/// Returns why the list calls a backup partial; `None` if it calls it complete.
async fn partial(world: &World, number: u64) -> Option<String> {
    let listed = admin(world).await.list_backups(None).await.expect("listed");
    listed.backups.into_iter().find(|it| it.number == number).expect("it is kept").partial
}

async fn status_with(world: &World, what: &str, holds: impl Fn(&pb::ArchiveStatus) -> bool) -> pb::ArchiveStatus {
    until(what, async || {
        let status = status(world).await;
        if holds(&status) { Ok(status) } else { Err(format!("{status:?}")) }
    })
    .await
}

async fn is_in_order(world: &World) -> pb::ArchiveStatus {
    status_with(world, "no problem", |it| it.problems.is_empty() && it.newest_complete.is_some()).await
}

/// Waits until partitions need no lost object, and the only problem is that of older backups.
async fn only_backups_are_damaged(world: &World) -> pb::ArchiveStatus {
    status_with(world, "only damaged backups", |it| {
        let is_named = matches!(&it.problems[..], [problem] if problem.remedy.contains("names the damaged backups"));
        is_named && it.at_risk.is_empty() && it.newest_complete.is_some()
    })
    .await
}

async fn metrics(world: &World) -> String {
    get(world.running[&1].admin_addr, "/metrics").await.1
}

fn first_object(archive: &TestArchive) -> PathBuf {
    archive.files("/00000000000000000000-").pop().expect("an object")
}

fn refuse_puts(store: &FaultyStore, object: &Path) {
    store.strike(Fault::Fail, &format!("{} put", object.file_name().expect("a name").to_string_lossy()));
}

fn copy_files(from: &TestArchive, to: &TestArchive) {
    for file in from.files("") {
        let copy = to.path().join(file.strip_prefix(from.path()).expect("in the archive"));
        fs::create_dir_all(copy.parent().expect("a folder")).expect("created");
        fs::copy(file, copy).expect("copied");
    }
}

async fn restart_with(world: &mut World, id: i32, archive: &TestArchive) {
    world.stop(id).await;
    archive.give(world, id, &FaultyStore::new(archive.path()));
    world.start(id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_is_remembered_across_a_restart_and_its_repair_mends_the_older_backup() {
    let archive = TestArchive::new();
    let (mut world, store) = archive.enabled(1).await;
    let topic = create(&world, "orders", 1, &[]).await.expect("created");
    world.produce(&topic, 0, "first").await;
    let (old, object) = (backup(&world).await.number, first_object(&archive));
    let intact = fs::read(&object).expect("readable");
    refuse_puts(&store, &object);
    fs::write(&object, vec![0; intact.len()]).expect("written");
    assert_eq!(faults(&world).await, 1);
    let shown = status_with(&world, "a failed repair", |it| !it.repair_error.is_empty()).await;
    assert!(shown.problems[0].what.contains("orders/0 offsets 0 to 0"), "{shown:?}");
    assert!(shown.newest_complete.is_none_or(|it| it.number < old));
    let series = r#"flowstone_archive_offsets_at_risk{topic="orders",partition="0",offsets="0-0"} 1"#;
    assert!(metrics(&world).await.contains(series));
    let plain = admin(&world).await.verify_backup(VerifyBackup::new()).await.expect("checked");
    assert_eq!(plain.faults_total, 1, "known damage is read again");
    let created = admin(&world).await.create_backup().await.expect("taken");
    assert!(created.partial.is_some_and(|why| why.contains("lost its object with orders/0")));

    world.stop(1).await;
    world.start(1).await;
    assert!(partial(&world, old).await.is_some(), "no listing shows this damage");
    store.heal();
    until("a mended backup", async || {
        faults(&world).await;
        partial(&world, old).await.map_or(Ok(()), Err)
    })
    .await;
    assert_eq!(fs::read(&object).expect("readable"), intact);
    assert_eq!(partial(&world, created.number).await, None);
    assert_eq!(is_in_order(&world).await.backups_damaged, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_broker_keeps_the_records_of_a_lost_object_until_it_has_uploaded_them() {
    let archive = TestArchive::new();
    let (mut world, store) = archive.enabled(1).await;
    let topic = create(&world, "orders", 1, &TIERED[..1]).await.expect("created");
    world.produce(&topic, 0, "first").await;
    status_with(&world, "an object in the catalog", |it| it.brokers[0].objects == 1).await;
    backup(&world).await;
    let objects = archive.files("/objects/");
    store.strike(Fault::Fail, &format!("/objects/{}/", TopicId::from_slice(&topic.id).expect("an id")));
    objects.iter().for_each(|it| fs::remove_file(it).expect("removed"));
    assert_eq!(faults(&world).await, 1);
    world.stop(1).await;
    world.set_all(&[QUICK_UPKEEP]);
    world.start(1).await;

    let set = vec![pb::ConfigEntry { key: TIERED[1].0.into(), value: TIERED[1].1.into() }];
    let alter = pb::AlterTopicRequest { name: "orders".into(), set, ..Default::default() };
    world.any().admin.alter_topic(alter).await.expect("altered");
    // This topic needs an upload too, so the other one would have offloaded before it.
    world.produce(&create(&world, "clock", 1, &TIERED).await.expect("created"), 0, "first").await;
    offloaded(&world, "clock", 0, 1).await;
    assert_eq!(world.described(1, "orders").await.partitions[0].local_start, Some(0));

    store.heal();
    faults(&world).await;
    offloaded(&world, "orders", 0, 1).await;
    assert_eq!(world.values(&topic, 0).await, ["first"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_finds_lost_files_and_a_follower_uploads_what_the_leader_cannot() {
    let archive = TestArchive::new();
    let (mut world, store) = archive.places(3).await;
    let of_leader = FaultyStore::new(archive.path());
    archive.give(&mut world, 1, &of_leader);
    world.start_all(&[1, 2, 3]).await;
    enable(&world).await.expect("enabled");
    let topic = create(&world, "orders", 1, &[]).await.expect("created");
    world.produce(&topic, 0, "first").await;
    // The batch that begins a term lies between the two records.
    world.hand_over("orders", 0, 2).await;
    world.hand_over("orders", 0, 1).await;
    world.produce(&topic, 0, "second").await;
    let old = backup(&world).await.number;
    let objects: Vec<_> = archive.files("/objects/").into_iter().map(|it| (fs::read(&it).expect("read"), it)).collect();
    of_leader.strike(Fault::Fail, &format!("/objects/{}/", TopicId::from_slice(&topic.id).expect("an id")));
    objects.iter().for_each(|(_, path)| fs::remove_file(path).expect("removed"));
    fs::remove_file(archive.files(&format!("/backups/{old:010}-")).pop().expect("a file"))
        .expect("its metadata is removed");

    configure(&world, &[("archive.sweep_interval", "1s")]).await;
    let are_back = || objects.iter().all(|(bytes, path)| fs::read(path).is_ok_and(|read| read == *bytes));
    until("the objects", async || are_back().then_some(()).ok_or(format!("{:?}", store.requests("/objects/")))).await;
    status_with(&world, "one damaged backup", |it| (it.objects_missing, it.backups_damaged) == (1, 1)).await;
    assert!(partial(&world, old).await.is_some_and(|why| why.contains("/metadata")));
    assert!(only_backups_are_damaged(&world).await.checked_at_ms > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_finds_a_loss_that_ends_when_the_file_is_back_or_its_records_are_trimmed() {
    let archive = TestArchive::new();
    let (world, _) = archive.enabled(1).await;
    let topic = create(&world, "clicks", 1, &TIERED).await.expect("created");
    world.produce(&topic, 0, "first").await;
    offloaded(&world, "clicks", 0, 1).await;
    let old = backup(&world).await.number;
    let objects = archive.files("/00000000000000000000-");
    let intact: Vec<_> = objects.iter().map(|it| fs::read(it).expect("readable")).collect();
    let lose = || objects.iter().for_each(|it| fs::remove_file(it).expect("removed"));
    lose();
    assert_eq!(world.any().values(&topic, 0).await.expect_err("lost").code, ErrorCode::CorruptLog);
    status_with(&world, "the loss", |it| it.objects_missing == 1 && it.backups_damaged > 0).await;

    objects.iter().zip(intact).for_each(|(path, bytes)| fs::write(path, bytes).expect("put back"));
    is_in_order(&world).await;
    assert_eq!(partial(&world, old).await, None);

    lose();
    assert_eq!(faults(&world).await, 1);
    client(&world).await.admin().trim("clicks", 0, 1).await.expect("trimmed");
    backup(&world).await;
    assert!(only_backups_are_damaged(&world).await.backups_damaged > 0 && partial(&world, old).await.is_some());
    let metrics = metrics(&world).await;
    assert!(metrics.contains("flowstone_archive_offsets_at_risk 0\n"), "{metrics}");
    assert!(!metrics.contains("flowstone_archive_objects_missing 0\n"), "an older backup needs the object");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_without_its_manifest_is_damaged_and_keeps_its_files_until_that_is_back() {
    let archive = TestArchive::new();
    let (mut world, _) = archive.enabled(1).await;
    let topic = create(&world, "gone", 1, &[]).await.expect("created");
    world.produce(&topic, 0, "first").await;
    let older = backup(&world).await.number;
    world.produce(&topic, 0, "second").await;
    let (last, old_id) = (backup(&world).await.number, cluster_id(&world));
    world.any().delete("gone").await.expect("deleted");
    world.stop(1).await;
    // A regular backup may have followed.
    let manifests = archive.files("/manifest").into_iter();
    let manifests = manifests.skip_while(|it| !it.to_string_lossy().contains(&format!("/{last:010}-")));
    let lost: Vec<_> = manifests.map(|it| (fs::read(&it).expect("read"), it)).collect();
    lost.iter().for_each(|(_, path)| fs::remove_file(path).expect("removed"));

    let (other, _) = archive.fresh(1).await;
    let (new, request) = (admin(&other).await, RestoreCluster::new(&old_id).validate_only(true));
    let refused = new.restore_cluster(request.clone()).await.expect_err("refused").to_string();
    assert!(refused.contains("/manifest") && refused.contains("`--skip-lost`"), "{refused}");
    let planned = new.restore_cluster(request.clone().skip_lost(true)).await.expect("planned");
    assert!((older..last).contains(&planned.backup.number));
    assert!(planned.warnings.iter().any(|it| it.contains(&format!("backup {last} cannot be read"))), "{planned:?}");
    // The oldest backups have no copy that shows that they were finished.
    let copies = archive.path().join(&old_id).join("backups/copies");
    fs::rename(&copies, archive.path().join("aside")).expect("renamed");
    let planned = new.restore_cluster(request).await.expect("planned");
    assert!(planned.warnings.iter().any(|it| it.contains("has no manifest")), "{planned:?}");
    fs::rename(archive.path().join("aside"), &copies).expect("renamed");

    world.start(1).await;
    let shown = status_with(&world, "the damage", |it| it.backups_damaged > 0 && !it.problems.is_empty()).await;
    assert!(shown.newest_complete.is_none_or(|it| it.number != last));
    assert!(partial(&world, last).await.is_some_and(|why| why.contains("lost its manifest")));
    let verified = admin(&world).await.verify_backup(VerifyBackup::new().backup(last)).await.expect("checked");
    assert!(verified.faults[0].object.ends_with("/manifest"), "{verified:?}");
    configure(&world, &[("archive.sweep_interval", "1s")]).await;
    let mut swept_at = 0;
    for _ in 0..3 {
        swept_at = status_with(&world, "a sweep", |it| it.swept_at_ms > swept_at).await.swept_at_ms;
    }
    assert_eq!(only_backups_are_damaged(&world).await.sweep_error, "");
    admin(&world).await.restore_topic(RestoreTopic::new("gone")).await.expect_err("an older backup has less");

    lost.iter().for_each(|(bytes, path)| fs::write(path, bytes).expect("put back"));
    assert_eq!(is_in_order(&world).await.backups_damaged, 0);
    assert_eq!(partial(&world, last).await, None);
    let restored = admin(&world).await.restore_topic(RestoreTopic::new("gone").read(true)).await.expect("restored");
    assert_eq!(restored.topics[0].records, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn object_in_a_cold_storage_class_counts_as_lost_until_it_is_brought_back() {
    let archive = TestArchive::new();
    let (world, store) = archive.enabled(1).await;
    world.produce(&create(&world, "clicks", 1, &TIERED).await.expect("created"), 0, "first").await;
    offloaded(&world, "clicks", 0, 1).await;
    backup(&world).await;
    let cold = archive.files("/00000000000000000000-");
    // A tail and the catalog's object may both begin at offset 0.
    store.strike(Fault::Cold, "/0/00000000000000000000-");
    let admin = admin(&world).await;
    let verified = admin.verify_backup(VerifyBackup::new().read(true)).await.expect("checked");
    assert!(verified.faults[0].what.contains("storage class"), "{verified:?}");
    assert!(admin.create_backup().await.expect("taken").partial.is_some_and(|why| why.contains("clicks/0")));
    let request = RestoreTopic::new("clicks").new_name("rest").read(true).skip_lost(true).validate_only(true);
    assert_eq!(admin.restore_topic(request).await.expect("planned").topics[0].lost.len(), 1);

    store.heal();
    assert_eq!(faults(&world).await, 0);
    is_in_order(&world).await;
    assert_eq!(archive.files("/00000000000000000000-"), cold);
}

#[tokio::test(flavor = "multi_thread")]
async fn mount_point_that_was_tested_is_not_the_archive_and_shows_the_backlog() {
    let (point, share) = (TestArchive::new(), TestArchive::new());
    let (mut world, store) = point.fresh(1).await;
    let dry_run = async |world: &World| admin(world).await.plan_enable().await.map(drop);
    dry_run(&world).await.expect("it works");
    assert_eq!(fs::read_dir(point.path()).expect("listed").count(), 0);
    // A failed test may leave its file behind.
    store.strike(Fault::Fail, " delete");
    dry_run(&world).await.expect_err("deleting fails");
    store.heal();
    let aside = point.path().with_extension("aside");
    let swap = || {
        for (from, to) in [(point.path(), &*aside), (share.path(), point.path()), (&*aside, share.path())] {
            fs::rename(from, to).expect("renamed");
        }
    };
    swap();
    enable(&world).await.expect("enabled");
    let topic = create(&world, "orders", 1, &[]).await.expect("created");
    world.stop(1).await;
    swap();
    world.start(1).await;

    world.produce(&topic, 0, "first").await;
    let is_shown = |it: &pb::BrokerArchive| it.error.contains("another archive's") && it.pending_bytes > 0;
    status_with(&world, "the backlog", |it| it.brokers.iter().any(is_shown)).await;
    assert!(!metrics(&world).await.contains("flowstone_archive_pending_bytes 0\n"));
    assert_eq!(point.files("/objects/"), Vec::<PathBuf>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn new_archive_is_started_only_with_a_confirmation_and_gets_what_the_disks_have() {
    let (old, new) = (TestArchive::new(), TestArchive::new());
    let (mut world, _) = old.enabled(1).await;
    for (name, settings) in [("orders", &[][..]), ("clicks", &TIERED[..])] {
        world.produce(&create(&world, name, 1, settings).await.expect("created"), 0, "first").await;
    }
    offloaded(&world, "clicks", 0, 1).await;
    backup(&world).await;
    assert!(!admin(&world).await.start_afresh(true).await.expect("tested").is_afresh, "nothing is lost");
    let id = old.path().join(cluster_id(&world)).join("id");
    fs::rename(&id, id.with_extension("aside")).expect("renamed");
    let planned = admin(&world).await.plan_start_afresh().await.expect("planned");
    assert!(planned.is_afresh && planned.only_in_old.is_empty(), "the objects are still there: {planned:?}");
    fs::rename(id.with_extension("aside"), &id).expect("renamed");
    restart_with(&mut world, 1, &new).await;
    assert!(enable(&world).await.expect_err("another archive").message.contains("--afresh"));
    let planned = admin(&world).await.plan_start_afresh().await.expect("planned");
    let lost: Vec<_> = planned.only_in_old.iter().map(|it| (&*it.topic, it.first_offset, it.end_offset)).collect();
    assert_eq!(lost, [("clicks", 0, 1)]);
    configure(&world, &[("undelete.window", "1d")]).await;
    let topics = client(&world).await;
    let id = topics.topic_id("clicks").await.expect("it exists");
    topics.admin().delete_topic("clicks").await.expect("deleted");
    let planned = admin(&world).await.plan_start_afresh().await.expect("planned");
    assert_eq!(Vec::from_iter(planned.only_in_old.iter().map(|it| &it.topic)), [&id], "it can still come back");
    topics.admin().undelete_topic(flowstone_client::admin::UndeleteTopic::new("clicks")).await.expect("undeleted");
    configure(&world, &[("undelete.window", "0")]).await;
    assert_eq!(
        admin(&world).await.start_afresh(false).await.expect_err("unconfirmed").code(),
        flowstone_client::ErrorCode::InvalidRequest
    );
    assert_eq!(new.files(""), Vec::<PathBuf>::new());

    admin(&world).await.start_afresh(true).await.expect("started");
    let first = admin(&world).await.create_backup().await.expect("taken");
    assert!(first.partial.is_some_and(|why| why.contains("clicks/0")));
    assert!(metrics(&world).await.contains("flowstone_backup_age_seconds inf\n"), "no backup is complete");
    world.any().delete("clicks").await.expect("deleted");
    backup(&world).await;
    assert_eq!(faults(&world).await, 0);
    only_backups_are_damaged(&world).await;
    restart_with(&mut world, 1, &old).await;
    assert!(enable(&world).await.expect_err("given up").message.contains("another archive's"));
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_that_write_to_two_copies_of_the_archive_are_named_and_the_move_loses_nothing() {
    let (old, new) = (TestArchive::new(), TestArchive::new());
    let (mut world, _) = old.enabled(3).await;
    backup(&world).await;
    copy_files(&old, &new);
    restart_with(&mut world, 3, &new).await;
    let topic = create(&world, "orders", 3, &[]).await.expect("created");
    for partition in 0..3 {
        world.produce(&topic, partition, "first").await;
    }
    until("a broker that writes elsewhere", async || {
        drop(calls(&world).create_backup(pb::CreateBackupRequest::default()).await);
        let status = status(&world).await;
        let is_named = status.problems.iter().any(|it| it.remedy.contains("its files are not where the controller"));
        if is_named && status.is_in_doubt { Ok(()) } else { Err(format!("{status:?}")) }
    })
    .await;
    for id in [1, 2] {
        restart_with(&mut world, id, &new).await;
    }
    backup(&world).await;
    assert_eq!(faults(&world).await, 0);
    is_in_order(&world).await;
}
