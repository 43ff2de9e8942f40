//! Leaders and workers that stop, and logs that lose their end.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use flowstone_protocol::pb::JobOutcome;
use flowstone_protocol::{ErrorCode, pb};
use flowstone_test_support::until_within;

use crate::cluster::transactor::Transactor;
use crate::queues::support::*;
use crate::queues::world::{World, until};

#[tokio::test(flavor = "multi_thread")]
async fn locks_and_accepts_outlive_a_moved_and_a_killed_leader() {
    let mut world = cluster(3, &[("cluster.preferred_leaders", "false"), SPARSE]).await;
    let jobs = create_topic(&world, "jobs", 1, &[]).await;
    create_queue(&world, "mail", &["jobs"], &[(LOCK, "600000")]).await.expect("created");
    put(&world, &jobs, &["a", "b", "c", "d"]).await;
    world.healthy().await;
    let first = world.leader(1, "jobs", 0).await;
    let (mut old, second) = (Worker::join(&world, first, "mail").await, first % 3 + 1);
    let held = old.take(3).await;
    old.accept(&held[..1]).await;

    world.hand_over("jobs", 0, second).await;
    old.receive_until(|worker| worker.troubles.iter().any(|error| error.code == ErrorCode::NotLeader)).await;
    let hint = until("a hint", async || {
        let error = old.try_settle(settle_jobs(&held[1..2], JobOutcome::Accept)).await.expect_err("not the leader");
        assert_eq!(error.code, ErrorCode::NotLeader);
        error.leader_hint.ok_or_else(|| "none".to_owned())
    })
    .await;
    assert_eq!(hint.0.get(), second);
    Worker::join(&world, second, "mail").await.accept(&held[1..2]).await;

    world.kill(second).await;
    let third = until("a new leader", async || match world.any().leader("jobs", 0).await? {
        leader if leader == second => Err("the old one".to_owned()),
        leader => Ok(leader),
    })
    .await;
    let mut worker = Worker::join(&world, third, "mail").await;
    let last = worker.take(1).await;
    assert_eq!(values(&last), ["d"]);
    worker.accept(&[held[2].clone(), last[0].clone()]).await;
    finished(&world, "mail").await;
}

#[tokio::test]
async fn shutdown_ends_the_stream_and_its_locks_hold_after_the_restart() {
    let (mut world, jobs) = mail(&[]).await;
    put(&world, &jobs, &["held", "next"]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let held = worker.take(1).await;
    let (ended, ()) = tokio::join!(async move { worker.ended().await }, world.stop(1));
    assert_refused(ended, ErrorCode::ShuttingDown, "");

    world.ended(1).await;
    world.start(1).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    assert_eq!(values(&worker.take(1).await), ["next"]);
    worker.accept(&held).await;
}

#[tokio::test]
async fn job_of_a_killed_worker_comes_again_after_the_lock_time_and_at_last_alone() {
    let (world, jobs) = mail(&[(LOCK, "1000"), (ATTEMPTS, "3"), NO_BACKOFF]).await;
    put(&world, &jobs, &["job"]).await;
    let taken = Instant::now();
    let first = Worker::join(&world, 1, "mail").await.take(1).await;
    let second = Worker::join(&world, 1, "mail").await.take(1).await;
    assert!(taken.elapsed() >= Duration::from_secs(1));
    assert_eq!([&first[0], &second[0]].map(|job| (job.deliveries, job.is_alone)), [(1, false), (2, true)]);
}

#[tokio::test]
async fn paused_worker_loses_its_lock_and_a_repeated_accept_finds_the_record_finished() {
    let (world, jobs) = mail(&[(LOCK, "1000"), NO_BACKOFF, ORDERED]).await;
    let offset = put_batch(&world, &jobs, 0, keyed(&[("key", "job")], &[])).await;
    let (mut paused, mut other) = (Worker::join(&world, 1, "mail").await, Worker::join(&world, 1, "mail").await);
    let old = paused.take(1).await;
    let set = entries(&[(LOCK, "600000")]);
    alter_queue(&world, pb::AlterQueueRequest { name: "mail".into(), set, ..Default::default() }).await;
    other.receive_until(|worker| worker.joined.lock_ms == 600_000).await;
    let new = other.take(1).await;

    let refused = |is_finished| Ok(vec![pb::RefusedJobs { settlement: 0, first: offset, count: 1, is_finished }]);
    for outcome in [JobOutcome::Renew, JobOutcome::Accept, JobOutcome::Release] {
        assert_eq!(paused.try_settle(settle_jobs(&old, outcome)).await, refused(false), "{outcome:?}");
    }
    other.accept(&new).await;
    assert_eq!(other.try_settle(settle_jobs(&new, JobOutcome::Accept)).await, refused(true));
    counted(&world, "accepted", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn accepts_that_a_log_has_lost_cause_redelivery_and_no_record_is_skipped() {
    let mut world = cluster(1, &[]).await;
    let jobs = create_topic(&world, "jobs", 1, &[("flowstone.flush", "relaxed")]).await;
    create_queue(&world, "mail", &["jobs"], &[]).await.expect("created");
    put(&world, &jobs, &["a", "b", "c"]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let first = worker.take(1).await;
    worker.accept(&first).await;
    drop(worker);
    let early = EarlyLog::save(&mut world).await;

    put(&world, &jobs, &["lost"; 20]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let later = worker.take(22).await;
    worker.accept(&later).await;
    drop(worker);
    // This queue's start in the metadata is beyond the end of the recovered log.
    create_queue(&world, "late", &["jobs"], &[("share.auto.offset.reset", "latest")]).await.expect("created");
    early.bring_back(&mut world).await;

    put(&world, &jobs, &["new"]).await;
    assert_eq!(values(&Worker::join(&world, 1, "mail").await.take(3).await), ["b", "c", "new"]);
    assert_eq!(values(&Worker::join(&world, 1, "late").await.take(1).await), ["new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_between_a_dead_letter_and_its_entry_gives_two_equal_letters() {
    let (mut world, jobs) = mail(&[(DEAD_LETTERS, "dead")]).await;
    put(&world, &jobs, &["bad"]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let job = worker.take(1).await;
    worker.settle(&job, JobOutcome::Reject).await;
    drop(worker);
    let dying = EarlyLog::save(&mut world).await;
    let dead = create_topic(&world, "dead", 1, &[]).await;
    finished(&world, "mail").await;

    dying.bring_back(&mut world).await;
    finished(&world, "mail").await;
    let [first, second] = &read_all(&world, &dead, 0).await[..] else { panic!("not two letters") };
    assert_eq!((&first.value, &first.headers), (&second.value, &second.headers));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: a marker counts as overdue only after a minute"]
async fn accept_whose_marker_a_log_has_lost_is_aborted() {
    let mut world = cluster(1, &[("transaction.max_timeout", "50s")]).await;
    let jobs = create_topic(&world, "jobs", 1, &[]).await;
    create_queue(&world, "mail", &["jobs"], &[(LOCK, "1h")]).await.expect("created");
    put(&world, &jobs, &["job"]).await;
    let mut producer = Transactor::begin(&world, "worker", 50_000).await.expect("begun");
    let mut worker = Worker::join(&world, 1, "mail").await;
    let job = worker.take(1).await;
    assert_eq!(worker.accept_in(producer.reference(), &job).await, Ok(true));
    drop(worker);
    let pending = EarlyLog::save(&mut world).await;
    producer.end(&world, true).await.expect("committed");
    // A new producer waits until the coordinator has written all markers.
    Transactor::begin(&world, "worker", 50_000).await.expect("begun");

    pending.bring_back(&mut world).await;
    first_partition(&world, "mail", |it| it.open.is_some_and(|open| open.locked == 1)).await;
    until_within(Duration::from_secs(180), "the end of the job's lock", async || {
        let open = first_partition(&world, "mail", |_| true).await.open;
        if open.is_some_and(|open| open.locked == 0) { Ok(()) } else { Err(format!("{open:?}")) }
    })
    .await;
    assert_eq!(values(&Worker::join(&world, 1, "mail").await.take(1).await), ["job"]);
}

/// A copy of the only broker's log of the topic `jobs`.
struct EarlyLog {
    folder: PathBuf,
    copy: PathBuf,
}

impl EarlyLog {
    async fn save(world: &mut World) -> Self {
        let id = client(world).await.topic_id("jobs").await.expect("it exists");
        let early =
            Self { folder: world.places[&1].dir.join("topics").join(id), copy: world.home.path().join("early") };
        restart_after(world, || copy(&early.folder, &early.copy)).await;
        early
    }

    /// Makes the log lose all later entries, and recovers the partition.
    async fn bring_back(self, world: &mut World) {
        restart_after(world, || copy(&self.copy, &self.folder)).await;
        let request = pb::RecoverPartitionRequest { topic: "jobs".into(), from_broker_id: 1, ..Default::default() };
        until("a recovery", async || {
            world.any().admin.recover_partition(request.clone()).await.map_err(|status| status.to_string())
        })
        .await;
    }
}

async fn restart_after(world: &mut World, change: impl FnOnce()) {
    world.stop(1).await;
    world.ended(1).await;
    change();
    world.start(1).await;
}

/// Makes `to` a copy of the folder `from`.
fn copy(from: &Path, to: &Path) {
    drop(std::fs::remove_dir_all(to));
    std::fs::create_dir_all(to).expect("a folder");
    for entry in std::fs::read_dir(from).expect("a folder").flatten() {
        let target = to.join(entry.file_name());
        match entry.path().is_dir() {
            true => copy(&entry.path(), &target),
            false => _ = std::fs::copy(entry.path(), target).expect("copied"),
        }
    }
}
