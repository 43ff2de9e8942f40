//! Limits of workers, memory, open records and disk space.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

use flowstone_protocol::pb::JobOutcome;
use flowstone_protocol::{Compression, ErrorCode, RecordBatchBuilder, pb};
use flowstone_test_worlds::single::{build, now};

use crate::cluster::shared_limits::raise_as_advised;
use crate::queues::support::*;
use crate::queues::world::{World, batch, until};

#[tokio::test]
async fn worker_above_the_limit_is_refused_until_another_leaves() {
    let world = cluster(1, &[("group.members", "1")]).await;
    create_topic(&world, "jobs", 1, &[]).await;
    create_queue(&world, "mail", &["jobs"], &[]).await.expect("created");
    let mut first = Worker::join(&world, 1, "mail").await;
    assert_refused(Worker::join_on(channel(&world, 1), "mail").await, ErrorCode::GroupFull, "group.members");
    first.close();
    assert_eq!(first.ended().await, Ok(()));
    let _second = Worker::join(&world, 1, "mail").await;
    raise_as_advised(&world, "group.members", "mail (1)").await.expect("raised");
    let join = async || Worker::join_on(channel(&world, 1), "mail").await.map_err(|error| error.to_string());
    until("a further worker", join).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn small_cache_delivers_many_partitions_and_batches_larger_than_itself() {
    const PARTITIONS: i32 = 12;
    let world = cluster(1, &[("limits.queue_cache_bytes", "128 KiB")]).await;
    let jobs = create_topic(&world, "jobs", PARTITIONS, &[]).await;
    let (small, large) = ("x".repeat(1_000), "x".repeat(400_000));
    for partition in 0..PARTITIONS {
        put_batch(&world, &jobs, partition, batch(&[small.as_str(); 48])).await;
        let bomb = build(RecordBatchBuilder::new(Compression::Zstd), &[&large, &large], now());
        put_batch(&world, &jobs, partition, bomb).await;
    }
    // Nothing is settled, so the blocks stay needed, and only a shortage frees them before their 30 s are over.
    let work = async |name: &str| {
        create_queue(&world, name, &["jobs"], &[(LOCK, "600000")]).await.expect("created");
        let (mut worker, mut seen) = (Worker::join(&world, 1, name).await, BTreeSet::new());
        for _ in 0..2 * PARTITIONS {
            seen.extend(worker.take(25).await.into_iter().map(|job| (job.partition, job.offset)));
        }
        seen.len()
    };
    assert_eq!(
        crate::queues::world::soon("all records", async { tokio::join!(work("mail"), work("post")) }).await,
        (600, 600)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_that_never_reads_holds_few_records_and_no_cache_and_the_unsent_come_back() {
    const RECORDS: usize = 300;
    let world = cluster(1, &[("limits.queue_cache_bytes", "1 MiB")]).await;
    let jobs = create_topic(&world, "jobs", 1, &[]).await;
    let value = "x".repeat(100_000);
    for _ in 0..RECORDS / 5 {
        put(&world, &jobs, &[value.as_str(); 5]).await;
    }
    create_queue(&world, "mail", &["jobs"], &[(LOCK, "600000")]).await.expect("created");
    let stuck = Worker::join(&world, 1, "mail").await;
    stuck.credit(u32::MAX);
    first_partition(&world, "mail", |it| it.open.is_some_and(|open| open.locked >= 30)).await;

    let mut other = Worker::join(&world, 1, "mail").await;
    for _ in 0..20 {
        let jobs = other.take(10).await;
        other.accept(&jobs).await;
    }
    // The client's window has 2 MiB, and HTTP/2 has taken one further response.
    let held = first_partition(&world, "mail", |_| true).await.open.expect("counted").locked;
    assert!(held <= 55, "{held} records of 100 KB");

    drop(stuck);
    let open = first_partition(&world, "mail", |it| it.open.is_some_and(|open| open.available > 0)).await.open;
    assert!(open.is_some_and(|open| open.locked >= 20), "the records that were sent stay locked: {open:?}");
    assert_eq!(other.take(1).await[0].deliveries, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn flood_of_settlements_is_read_only_as_fast_as_its_answers() {
    const REQUESTS: u64 = 60;
    let (world, jobs) = mail(&[]).await;
    put(&world, &jobs, &["job", "next"]).await;
    let mut flooder = Worker::join(&world, 1, "mail").await;
    let mut flood = settle_jobs(&flooder.take(1).await, JobOutcome::Accept);
    flood.settlements = vec![pb::JobSettlement { first: -1, ..flood.settlements.remove(0) }; 10_000];
    for _ in 0..REQUESTS {
        flooder.begin_settle(flood.clone());
    }
    let answered = async || metric(&world, 1, &["flowstone_request_latency_seconds_count{api=\"Queues\"}"]).await;
    // Each answer has 190 KB, so that 11 fill the client's window.
    until("a full window", async || if answered().await >= 11 { Ok(()) } else { Err("too few".to_owned()) }).await;
    let mut other = Worker::join(&world, 1, "mail").await;
    for _ in 0..20 {
        let next = other.take(1).await;
        other.settle(&next, JobOutcome::GiveBack).await;
    }
    let read = metric(&world, 1, &["flowstone_received_bytes_total{api=\"Queues\"}"]).await;
    assert!(read < REQUESTS / 2 * 260_000, "{read} bytes were read");
    for request in 1..=REQUESTS {
        assert_eq!(flooder.settled(request).await.map(|refused| refused.len()), Ok(10_000));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hot_key_stops_its_partition_at_the_limit_of_open_records() {
    let (world, jobs) = mail(&[ORDERED]).await;
    put_batch(&world, &jobs, 0, keyed(&vec![("hot", "job"); 20_000], &[])).await;
    put_batch(&world, &jobs, 0, keyed(&[("cold", "beyond the limit")], &[])).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    worker.credit(10);
    let first = worker.delivered(1).await;
    let stalled = first_partition(&world, "mail", |it| it.stall.contains("with their key")).await;
    assert_eq!((stalled.lag, stalled.open.map(|it| (it.locked, it.blocked))), (20_001, Some((1, 19_999))));
    worker.accept(&first).await;
    assert_eq!(values(&worker.delivered(2).await), ["job", "beyond the limit"]);
}

/// A small file system for one test. Dropping it unmounts it.
struct Tmpfs(PathBuf);

impl Tmpfs {
    /// Returns `None`, with a message, if this user may not mount.
    fn mount(at: PathBuf) -> Option<Self> {
        std::fs::create_dir_all(&at).expect("a folder to mount on");
        let output = Command::new("mount").args(["-t", "tmpfs", "-o", "size=256m", "tmpfs"]).arg(&at).output();
        if !output.as_ref().is_ok_and(|output| output.status.success()) {
            eprintln!("skipped: cannot mount a tmpfs: {output:?}");
            return None;
        }
        Some(Self(at))
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("--lazy").arg(&self.0).status());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_stops_deliveries_and_says_so_until_there_is_space() {
    let mut world = World::places(1).await;
    let Some(disk) = Tmpfs::mount(world.home.path().join("disk")) else { return };
    world.places.get_mut(&1).expect("a place").dir = disk.0.join("data");
    world.set(1, "storage.free_bytes_min", "1 MiB");
    world.start(1).await;
    let jobs = create_topic(&world, "jobs", 1, &[("segment.bytes", "65536")]).await;
    let keys: Vec<String> = (0..2_000).map(|key| key.to_string()).collect();
    put_batch(&world, &jobs, 0, keyed(&Vec::from_iter(keys.iter().map(|key| (key.as_str(), ""))), &[])).await;
    create_queue(&world, "mail", &["jobs"], &[ORDERED, (LOCK, "600000")]).await.expect("created");
    let mut worker = Worker::join(&world, 1, "mail").await;

    // This leaves less than the reserve that only internal topics may use.
    let (filler, space) = (disk.0.join("filler"), rustix::fs::statvfs(&disk.0).expect("a file system"));
    std::fs::write(&filler, vec![1; (space.f_bavail * space.f_frsize) as usize - (2 << 20)]).expect("filled");
    // Each round stores the keys twice, until the log needs more space.
    while worker.troubles.is_empty() {
        worker.credit(2_000);
        worker.receive_until(|worker| !worker.jobs.is_empty() || !worker.troubles.is_empty()).await;
        let jobs = Vec::from_iter(worker.jobs.drain(..));
        if !jobs.is_empty()
            && let Err(error) = worker.try_settle(settle_jobs(&jobs, JobOutcome::GiveBack)).await
        {
            assert_eq!(error.code, ErrorCode::DiskFull);
            worker.receive_until(|worker| !worker.troubles.is_empty()).await;
            worker.jobs.extend(jobs);
        }
    }
    assert_eq!(worker.troubles[0].code, ErrorCode::DiskFull);
    let is_full = |it: &pb::QueuePartition| it.error.as_ref().is_some_and(|error| error.code() == ErrorCode::DiskFull);
    described(&world, "mail", |it| is_full(&it.partitions[0])).await;

    std::fs::remove_file(filler).expect("removed");
    let jobs = worker.delivered(2_000).await;
    until("an accept", async || {
        worker.try_settle(settle_jobs(&jobs, JobOutcome::Accept)).await.map_err(|error| error.to_string())
    })
    .await;
    finished(&world, "mail").await;
    drop(worker);
    world.stop(1).await;
}

#[tokio::test]
async fn delayed_jobs_stop_at_the_memory_limit_and_another_queue_goes_on() {
    let world = cluster(1, &[("limits.queue_open_bytes", "64 KiB")]).await;
    let (delayed, jobs) = (create_topic(&world, "delayed", 1, &[]).await, create_topic(&world, "jobs", 1, &[]).await);
    create_queue(&world, "reminders", &["delayed"], &[]).await.expect("created");
    create_queue(&world, "mail", &["jobs"], &[]).await.expect("created");
    let tomorrow = (now() + 86_400_000).to_string();
    put_batch(&world, &delayed, 0, keyed(&[("key", "later"); 2_000], &[("flowstone-deliver-at", &tomorrow)])).await;
    let waiting = Worker::join(&world, 1, "reminders").await;
    waiting.credit(1);
    let full = first_partition(&world, "reminders", |it| it.stall.contains("limits.queue_open_bytes")).await;
    assert!(full.lag == 2_000 && full.open.is_some_and(|open| open.waiting < 1_000), "{:?}", full.open);
    put(&world, &jobs, &["now"]).await;
    assert_eq!(values(&Worker::join(&world, 1, "mail").await.take(1).await), ["now"]);
    raise_as_advised(&world, "limits.queue_open_bytes", "users: reminders").await.expect("raised");
    let before = full.open.unwrap_or_default().waiting;
    first_partition(&world, "reminders", |now| now.open.is_some_and(|open| open.waiting > before)).await;
}
