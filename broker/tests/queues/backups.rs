//! Queues in a cluster or a topic that is restored from a backup.

use std::path::Path;

use flowstone_api::archive_client::ArchiveClient;
use flowstone_client::archive::{RestoreCluster, RestoreTopic};
use flowstone_protocol::pb;

use crate::cluster::transactor::Transactor;
use crate::queues::support::{
    DEAD_LETTERS, LOCK, Worker, channel, client, cluster, create_queue, create_topic, described, finished,
    first_partition, put, retry, set_paused, values,
};
use crate::queues::world::{Topic, World, soon, until};

async fn with_archive(archive: &Path) -> World {
    cluster(1, &[("archive.url", &archive.to_string_lossy())]).await
}

async fn back_up(world: &World) {
    let mut calls = ArchiveClient::new(channel(world, 1));
    until("a complete backup", async || {
        let created = calls.create_backup(pb::CreateBackupRequest::default()).await;
        let backup = created.map_err(|status| status.to_string())?.into_inner().backup.expect("a backup");
        if backup.partial_reason.is_empty() { Ok(()) } else { Err(backup.partial_reason) }
    })
    .await;
}

/// Returns a cluster and its topic `jobs`. In its backup, the queue `mail` has accepted a and c, holds b, and has not
/// delivered d. Afterwards it has accepted these and e, and the queue `late` was created at the end.
async fn backed_up(archive: &Path) -> (World, Topic) {
    let world = with_archive(archive).await;
    let mut calls = ArchiveClient::new(channel(&world, 1));
    soon("an archive", calls.enable_archive(pb::EnableArchiveRequest::default())).await.expect("enabled");
    let jobs = create_topic(&world, "jobs", 1, &[]).await;
    put(&world, &jobs, &["before the queue"]).await;
    let settings = [(LOCK, "1h"), ("share.auto.offset.reset", "latest")];
    create_queue(&world, "mail", &["jobs"], &settings).await.expect("created");
    create_queue(&world, "idle", &["jobs"], &settings).await.expect("created");
    put(&world, &jobs, &["a", "b", "c", "d"]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let taken = worker.take(3).await;
    worker.accept(&[taken[0].clone(), taken[2].clone()]).await;
    back_up(&world).await;
    put(&world, &jobs, &["e"]).await;
    let later = worker.take(2).await;
    worker.accept(&[&taken[1..2], &later].concat()).await;
    create_queue(&world, "late", &["jobs"], &settings).await.expect("created");
    (world, jobs)
}

/// Adds the record `new` to the restored topic. Checks that each queue then has exactly these jobs, none of them tried.
async fn assert_jobs(world: &World, old: &Topic, wanted: &[(&str, &[&str])]) {
    let id = world.described(1, "jobs").await.topic_id;
    assert_ne!(id, old.id);
    put(world, &Topic { name: "jobs".into(), id }, &["new"]).await;
    for (name, wanted) in wanted {
        assert_eq!(first_partition(world, name, |_| true).await.lag, wanted.len() as u64, "{name}");
        let jobs = Worker::join(world, 1, name).await.take(wanted.len() as u32).await;
        assert_eq!(values(&jobs), *wanted, "{name}");
        assert!(jobs.iter().all(|job| job.deliveries == 1), "{name}: {jobs:?}");
    }
}

const MAIL: (&str, &[&str]) = ("mail", &["b", "d", "new"]);
const IDLE: (&str, &[&str]) = ("idle", &["a", "b", "c", "d", "new"]);

#[tokio::test(flavor = "multi_thread")]
async fn restored_cluster_has_its_queues_as_in_the_backup_without_locks() {
    let archive = tempfile::tempdir().expect("a folder");
    let (mut old, jobs) = backed_up(archive.path()).await;
    let (cluster_id, before) = (old.running[&1].cluster_id.to_string(), described(&old, "mail", |_| true).await);
    old.kill(1).await;

    let world = with_archive(archive.path()).await;
    let restores = client(&world).await.archive();
    soon("a restore", restores.restore_cluster(RestoreCluster::new(&cluster_id))).await.expect("restored");
    let after = described(&world, "mail", |_| true).await;
    assert_eq!(after.queue.map(|it| (it.queue_id, it.configs)), before.queue.map(|it| (it.queue_id, it.configs)));
    assert_jobs(&world, &jobs, &[MAIL, IDLE]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_that_is_restored_under_a_new_id_is_continued_from_the_backup() {
    let archive = tempfile::tempdir().expect("a folder");
    let (world, jobs) = backed_up(archive.path()).await;
    world.any().delete("jobs").await.expect("deleted");
    let restores = client(&world).await.archive();
    soon("a restore", restores.restore_topic(RestoreTopic::new("jobs"))).await.expect("restored");
    assert_jobs(&world, &jobs, &[MAIL, IDLE, ("late", &["new"])]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_queue_is_paused_knows_its_retried_letters_and_has_no_pending_accept() {
    let archive = tempfile::tempdir().expect("a folder");
    let mut old = with_archive(archive.path()).await;
    client(&old).await.archive().enable().await.expect("the archive works");
    let jobs = create_topic(&old, "jobs", 1, &[]).await;
    create_topic(&old, "dead", 1, &[]).await;
    create_queue(&old, "mail", &["jobs"], &[(LOCK, "1h"), (DEAD_LETTERS, "dead")]).await.expect("created");
    put(&old, &jobs, &["committed", "pending", "dead"]).await;
    let mut worker = Worker::join(&old, 1, "mail").await;
    let all = worker.take(3).await;
    worker.settle(&all, pb::JobOutcome::Reject).await;
    finished(&old, "mail").await;
    retry(&old, &[0, 1], false).await.expect("retried");
    let (again, mut producer) =
        (worker.take(2).await, Transactor::begin(&old, "worker", 600_000).await.expect("begun"));
    assert_eq!(worker.accept_in(producer.reference(), &again[..1]).await, Ok(true));
    producer.end(&old, true).await.expect("committed");
    assert_eq!(worker.accept_in(producer.reference(), &again[1..]).await, Ok(true));
    set_paused(&old, true).await.expect("paused");
    back_up(&old).await;
    let cluster_id = old.running[&1].cluster_id.to_string();
    old.kill(1).await;

    let world = with_archive(archive.path()).await;
    let restores = client(&world).await.archive();
    soon("a restore", restores.restore_cluster(RestoreCluster::new(&cluster_id))).await.expect("restored");
    first_partition(&world, "mail", |it| it.open_jobs.iter().map(|job| job.offset).eq([1])).await;
    assert!(described(&world, "mail", |_| true).await.queue.is_some_and(|queue| queue.is_paused));
    let letters = retry(&world, &[0, 1, 2], false).await.expect("answered");
    let (before, now) = (pb::LetterOutcome::RetriedBefore, pb::LetterOutcome::Retried);
    assert_eq!(Vec::from_iter(letters.iter().map(pb::RetriedLetter::outcome)), [before, before, now]);
    set_paused(&world, false).await.expect("resumed");
    let mut worker = Worker::join(&world, 1, "mail").await;
    // The spare credit lets the queue pass the marker, which the estimated lag of an archived log takes for a job.
    worker.credit(3);
    let rest = worker.delivered(2).await;
    assert_eq!((values(&rest), rest[0].deliveries), (vec!["pending", "dead"], 1));
    worker.accept(&rest).await;
    finished(&world, "mail").await;
}
