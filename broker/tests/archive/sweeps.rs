//! What sweeps delete, what stops them, and the calls that let them delete more.

use std::fs;
use std::path::PathBuf;

use flowstone_archive::backup::{self, Manifest};
use flowstone_archive::{Store, names};
use flowstone_client::copies::ErasedPartition;
use flowstone_protocol::{ClusterId, Error, Timestamp, TopicId, TopicPartition, pb};
use flowstone_storage::ObjectName;

use crate::archive::support::{Fault, TestArchive, backup, calls, client, cluster_id, configure, create, status};
use crate::archive::world::{World, batch, error_of, present, soon, until};

/// Settings with which backups expire at once, and garbage lasts two seconds.
pub(super) const HASTY: [(&str, &str); 2] = [("backup.retention", "0s"), ("archive.sweep_interval", "1s")];

fn id_of(world: &World) -> ClusterId {
    cluster_id(world).parse().expect("an id")
}

/// Writes an object that nothing names, as a leader does that dies after its put.
async fn orphan(archive: &TestArchive, store: &dyn Store, cluster: ClusterId, topic: TopicId) -> PathBuf {
    let key =
        names::object(&ObjectName { cluster, tp: TopicPartition::new(topic, 0.into()), first: 0.into(), random: 7 });
    store.put(&key, vec!["orphan".into()]).await.expect("stored");
    archive.path().join(key)
}

/// Waits until `count` sweeps have ended, and returns the status after the last.
pub(super) async fn sweeps(world: &World, count: usize) -> pb::ArchiveStatus {
    let mut ends = Vec::new();
    until("sweeps", async || {
        let status = status(world).await;
        ends.push(status.swept_at_ms);
        ends.dedup();
        if ends.len() > count { Ok(status) } else { Err(format!("{status:?}")) }
    })
    .await
}

/// Waits until the sweeps have an error that contains `text`.
async fn stopped_by(world: &World, text: &str) -> String {
    until(text, async || {
        let error = status(world).await.sweep_error;
        if error.contains(text) { Ok(error) } else { Err(error) }
    })
    .await
}

/// Waits until `left` are the only files whose paths contain `part`.
pub(super) async fn only(archive: &TestArchive, part: &str, left: &[PathBuf]) {
    until("a swept archive", async || {
        let files = archive.files(part);
        if files == left { Ok(()) } else { Err(format!("{files:?}")) }
    })
    .await;
}

async fn adopt(world: &World, cluster: ClusterId, validate_only: bool) -> Result<pb::AdoptClusterResponse, Error> {
    let request = pb::AdoptClusterRequest { cluster_id: cluster.to_string(), validate_only, ..Default::default() };
    soon("adopt", calls(world).adopt_cluster(request)).await.map(tonic::Response::into_inner).map_err(error_of)
}

pub(super) async fn release(world: &World, hold: &str, force: bool, validate_only: bool) -> Result<(), Error> {
    let request = pb::ReleaseHoldRequest { hold: hold.to_owned(), force, validate_only, ..Default::default() };
    soon("release", calls(world).release_hold(request)).await.map(drop).map_err(error_of)
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>, text: &str) {
    let error = result.expect_err("refused");
    assert!(error.message.contains(text), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn sweeps_delete_orphans_and_the_objects_of_deleted_and_unarchived_topics() {
    let archive = TestArchive::new();
    let (world, store) = archive.enabled(1).await;
    let mut topics = Vec::new();
    for name in ["kept", "deleted", "unarchived"] {
        let topic = create(&world, name, 1, &[]).await.expect("created");
        world.produce(&topic, 0, name).await;
        topics.push(TopicId::from_slice(&topic.id).expect("an id"));
    }
    backup(&world).await;
    let mut left = archive.files(&format!("/objects/{}/", topics[0]));
    assert_eq!((left.len(), archive.files("/objects/").len()), (1, 3));
    let notes = orphan(&archive, &*store, id_of(&world), topics[0]).await.with_file_name("notes.txt");
    fs::write(&notes, "not Flowstone's").expect("written");
    left.push(notes.clone());
    world.any().delete("deleted").await.expect("deleted");
    let set = vec![pb::ConfigEntry { key: "remote.storage.enable".into(), value: "false".into() }];
    let alter = pb::AlterTopicRequest { name: "unarchived".into(), set, ..Default::default() };
    world.any().admin.alter_topic(alter).await.expect("it never had a local limit");

    configure(&world, &HASTY).await;
    only(&archive, "/objects/", &left).await;
    world.any().delete("kept").await.expect("deleted");
    only(&archive, "/objects/", &[notes]).await;
    assert!(archive.files("/backups/0").len() <= 6, "the files of expired backups are deleted too");
    assert!(archive.files("/backups/copies/").len() <= 2, "and so are the copies of their manifests");
    assert_eq!(status(&world).await.problems, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_goes_on_past_a_manifest_that_cannot_be_deleted_and_keeps_its_objects() {
    let archive = TestArchive::new();
    let (world, store) = archive.enabled(1).await;
    let topic = create(&world, "events", 1, &[]).await.expect("created");
    world.produce(&topic, 0, "first").await;
    backup(&world).await;
    let named = archive.files("/objects/");
    store.strike(Fault::Fail, "manifest delete");
    world.any().delete("events").await.expect("deleted");
    orphan(&archive, &*store, id_of(&world), TopicId::new(9)).await;

    configure(&world, &HASTY).await;
    only(&archive, "/objects/", &named).await;
    assert!(sweeps(&world, 2).await.sweep_error.contains("could not be deleted"));
    assert_eq!(archive.files("/objects/"), named);
    store.heal();
    only(&archive, "/objects/", &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_that_cannot_read_a_backup_or_hold_deletes_no_object() {
    let archive = TestArchive::new();
    let (world, store) = archive.enabled(1).await;
    let topic = create(&world, "events", 1, &[]).await.expect("created");
    world.produce(&topic, 0, "first").await;
    let damaged = backup(&world).await;
    let [object] = &archive.files("/objects/")[..] else { panic!("one tail") };
    let manifest =
        archive.files(&format!("/backups/{:010}-", damaged.number)).into_iter().find(|it| it.ends_with("manifest"));
    fs::write(manifest.as_ref().expect("a manifest"), "damaged").expect("written");
    let orphan = orphan(&archive, &*store, id_of(&world), TopicId::new(9)).await;

    configure(&world, &HASTY[1..]).await;
    stopped_by(&world, "a backup cannot be read").await;
    assert!(backup(&world).await.number > damaged.number, "backups go on");
    sweeps(&world, 1).await;
    let hold = "0000000001-000000000000000f";
    store.put(&(names::holds(id_of(&world)) + hold), vec!["damaged".into()]).await.expect("stored");
    fs::remove_file(manifest.expect("a manifest")).expect("removed");
    assert!(stopped_by(&world, "a hold cannot be read").await.contains(&format!("release {hold} --force")));
    sweeps(&world, 1).await;
    assert!(orphan.exists());

    assert_refused(release(&world, hold, false, false).await, "damaged");
    assert_refused(release(&world, "../id", true, false).await, "no hold");
    release(&world, hold, true, false).await.expect("released");
    // The broker would put the object again.
    store.strike(Fault::Fail, &format!("{} put", object.file_name().expect("a name").to_string_lossy()));
    fs::remove_file(object).expect("removed");
    only(&archive, "/objects/", &[]).await;
    until("the loss", async || (status(&world).await.objects_missing == 1).then_some(()).ok_or("none".to_owned()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn later_backup_exposes_the_older_disk_of_a_lone_broker_after_a_reboot() {
    let archive = TestArchive::new();
    let (mut world, _) = archive.enabled(1).await;
    let topic = create(&world, "events", 1, &[]).await.expect("created");
    world.stop(1).await;
    let older = world.home.path().join("older");
    let copied = std::process::Command::new("cp").arg("-a").args([&world.places[&1].dir, &older]).status();
    assert!(copied.expect("cp runs").success());
    world.start(1).await;
    let lost = world.produce(&topic, 0, "lost").await;
    backup(&world).await;
    world.stop(1).await;

    world.places.get_mut(&1).expect("a place").dir = older;
    world.start(1).await;
    let written = world.any().produce(&topic, 0, batch(&["new"])).await;
    assert!(written.is_err_and(|refusal| refusal.message.contains("flowstone partition recover")));
    let request = pb::RecoverPartitionRequest { topic: "events".into(), from_broker_id: 1, ..Default::default() };
    until("the recovery", async || {
        world.any().admin.recover_partition(request.clone()).await.map(drop).map_err(|status| status.to_string())
    })
    .await;
    assert!(world.produce(&topic, 0, "new").await > lost);
}

#[tokio::test(flavor = "multi_thread")]
async fn later_backup_of_a_clone_does_not_stop_the_original_after_a_reboot() {
    let archive = TestArchive::new();
    let (mut world, _) = archive.enabled(1).await;
    let topic = create(&world, "events", 1, &[]).await.expect("created");
    world.stop(1).await;
    let (original, clone) = (world.places[&1].dir.clone(), world.home.path().join("clone"));
    let copied = std::process::Command::new("cp").arg("-a").args([&original, &clone]).status();
    assert!(copied.expect("cp runs").success());
    world.start(1).await;
    let first = world.produce(&topic, 0, "first").await;
    backup(&world).await;
    world.stop(1).await;

    // A start at another path also takes the anchor from the original, as a reboot does.
    world.places.get_mut(&1).expect("a place").dir = clone;
    world.start(1).await;
    until("a backup of the clone", async || {
        let created = calls(&world).create_backup(pb::CreateBackupRequest::default()).await;
        created.map(drop).map_err(|status| status.to_string())
    })
    .await;
    world.stop(1).await;

    world.places.get_mut(&1).expect("a place").dir = original;
    world.start(1).await;
    assert!(world.produce(&topic, 0, "second").await > first);
}

#[tokio::test(flavor = "multi_thread")]
async fn manifest_that_the_metadata_does_not_know_stops_sweeps_until_the_cluster_adopts_itself() {
    let archive = TestArchive::new();
    let (world, store) = archive.enabled(1).await;
    backup(&world).await;
    // A copy of the cluster takes backup 50.
    let (own, mut copy) = (id_of(&world), backup::manifest(&*store, id_of(&world), None).await.expect("a manifest"));
    (copy.summary.id.number, copy.summary.at) = (50, present());
    let write = async |copy: &Manifest| store.put(&copy.key(), vec![copy.encode()]).await.expect("stored");
    write(&copy).await;
    let orphan = orphan(&archive, &*store, own, TopicId::new(9)).await;

    configure(&world, &HASTY).await;
    stopped_by(&world, &format!("flowstone archive adopt {own}")).await;
    assert!(backup(&world).await.number > 50, "the copy notices this cluster in the same way");
    assert!(sweeps(&world, 2).await.problems.iter().any(|problem| problem.remedy.contains("has not begun")));
    assert!(status(&world).await.problems.iter().any(|problem| problem.remedy.contains("until the next sweep")));

    // The status of an erasure promises no time.
    create(&world, "people", 1, &[]).await.expect("created");
    let erased = [ErasedPartition::new(0, 1, Some(1))];
    let places = client(&world).await.erasure_copies("people", &erased).await.expect("described").places;
    let objects = places.last().expect("the replaced objects");
    assert!(objects.until_ms.is_none() && objects.detail.contains(&format!("archive adopt {own}")), "{objects:?}");

    assert_refused(adopt(&world, own, false).await, "seems to run");
    copy.summary.at = Timestamp::new(1);
    write(&copy).await;
    adopt(&world, own, true).await.expect("the copy has stopped");
    // The stop outlasts its cause.
    fs::remove_file(archive.path().join(copy.key())).expect("removed");
    backup(&world).await;
    assert!(orphan.exists() && !status(&world).await.sweep_error.is_empty());

    adopt(&world, own, false).await.expect("adopted");
    only(&archive, "/objects/", &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for real timeouts, or for many uploads"]
async fn hold_protects_a_restored_cluster_which_later_adopts_and_empties_the_old_prefix() {
    let archive = TestArchive::new();
    let (mut old, _) = archive.enabled(1).await;
    let (old_id, (new, _)) = (id_of(&old), archive.enabled(1).await);
    let topic = create(&old, "events", 1, &[]).await.expect("created");
    old.produce(&topic, 0, "first").await;
    backup(&old).await;
    backup(&new).await;
    assert_refused(adopt(&new, old_id, false).await, "cluster restore");
    let restore = pb::RestoreClusterRequest { cluster_id: old_id.to_string(), ..Default::default() };
    let hold = calls(&new).restore_cluster(restore).await.expect("restored").into_inner().restore.expect("done").hold;
    let held = archive.files(&format!("{old_id}/objects/"));
    backup(&new).await;

    // The old cluster forgets the topic, and its backups expire.
    old.produce(&topic, 0, "second").await;
    backup(&old).await;
    old.any().delete("events").await.expect("deleted");
    configure(&old, &[HASTY[0], HASTY[1], ("backup.interval", "1s")]).await;
    only(&archive, &format!("{old_id}/objects/"), &held).await;
    sweeps(&old, 2).await;
    assert_eq!(archive.files(&format!("{old_id}/objects/")), held);
    assert_refused(release(&old, &hold, false, false).await, "seems to run");
    release(&old, &hold, true, true).await.expect("a dry run");
    assert_refused(release(&new, &hold, true, false).await, "still uses objects");
    assert_refused(adopt(&new, old_id, false).await, "seems to run");

    old.stop(1).await;
    configure(&new, &HASTY).await;
    let adopted = async || until("adoption", async || adopt(&new, old_id, false).await.map_err(|it| it.message)).await;
    assert_eq!(adopted().await.objects, 1);
    old.start(1).await;
    stopped_by(&new, "has made a backup since").await;
    old.stop(1).await;
    adopted().await;
    only(&archive, &format!("{old_id}/objects/"), &held).await;
    assert_eq!(sweeps(&new, 3).await.sweep_error, "");
    let restored = new.described(1, "events").await;
    let topic = crate::archive::world::Topic { name: restored.name, id: restored.topic_id };
    assert_eq!(new.values(&topic, 0).await, ["first"]);

    new.any().delete("events").await.expect("deleted");
    only(&archive, &format!("{old_id}/"), &[]).await;
}
