//! A queue without faults: credit, settlements, waits and order.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use flowstone_protocol::pb::JobOutcome;
use flowstone_protocol::{Compression, RecordBatchBuilder, pb};
use flowstone_test_worlds::single::{build, now};

use crate::queues::support::*;

#[tokio::test]
async fn workers_share_a_compressed_batch_and_get_no_more_than_their_credit() {
    for dense in ["always", "never"] {
        let world = cluster(1, &[("cluster.dense_offsets", dense)]).await;
        let jobs = create_topic(&world, "jobs", 1, &[]).await;
        let all: Vec<String> = (0..10).map(|number| format!("{number:0>100}")).collect();
        let all: Vec<&str> = all.iter().map(String::as_str).collect();
        put_batch(&world, &jobs, 0, build(RecordBatchBuilder::new(Compression::Zstd), &all, now())).await;
        create_queue(&world, "mail", &["jobs"], &[]).await.expect("created");

        let (mut ann, mut bob) = (Worker::join(&world, 1, "mail").await, Worker::join(&world, 1, "mail").await);
        assert_eq!((ann.joined.lock_ms, &ann.joined.topics[0].topic_id), (30_000, &jobs.id));
        let (first, rest) = (ann.take(2).await, bob.take(8).await);
        assert_eq!((values(&first), values(&rest)), (all[..2].to_vec(), all[2..].to_vec()));
        bob.accept(&rest).await;
        assert_eq!(first_partition(&world, "mail", |_| true).await.lag, 2);
        ann.accept(&first).await;
        finished(&world, "mail").await;
        assert!(ann.jobs.is_empty() && bob.jobs.is_empty());
        counted(&world, "accepted", 10).await;
        assert_eq!(metric(&world, 1, &["flowstone_request_latency_seconds_count{api=\"Queues\"}"]).await, 2);
    }
}

#[tokio::test]
async fn waiting_worker_gets_a_new_record_and_revokes_the_rest_of_its_credit() {
    let (world, jobs) = mail(&[]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    worker.credit(5);
    put(&world, &jobs, &["first"]).await;
    assert_eq!(values(&worker.delivered(1).await), ["first"]);

    worker.send(pb::WorkRequest { revoke: true, ..Default::default() });
    worker.receive_until(|worker| worker.revoked.is_some()).await;
    assert_eq!(worker.revoked, Some(4));
    put(&world, &jobs, &["second"]).await;
    assert_eq!(values(&Worker::join(&world, 1, "mail").await.take(1).await), ["second"]);
}

#[tokio::test]
async fn released_record_waits_for_its_back_off_and_a_given_back_one_does_not_count() {
    let (world, jobs) = mail(&[("flowstone.backoff.ms", "300")]).await;
    put(&world, &jobs, &["job"]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let job = worker.take(1).await;
    worker.settle(&job, JobOutcome::GiveBack).await;
    let job = worker.take(1).await;
    assert_eq!(job[0].deliveries, 1);

    let released = Instant::now();
    worker.settle(&job, JobOutcome::Release).await;
    let job = worker.take(1).await;
    assert!(job[0].deliveries == 2 && released.elapsed() >= Duration::from_millis(300));

    let mut for_an_hour = settle_jobs(&job, JobOutcome::Release);
    for_an_hour.settlements[0].delay_ms = Some(3_600_000);
    assert_eq!(worker.try_settle(for_an_hour).await, Ok(Vec::new()));
    assert!(first_partition(&world, "mail", |_| true).await.open_jobs[0].remaining_ms > Some(3_000_000));
}

#[tokio::test]
async fn delayed_record_waits_and_neither_a_malformed_nor_a_distant_delay_runs_early() {
    let (world, jobs) = mail(&[]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let delayed = |value, due: &str| keyed(&[("key", value)], &[("flowstone-deliver-at", due)]);
    put_batch(&world, &jobs, 0, delayed("tomorrow", &(now() + 86_400_000).to_string())).await;
    put_batch(&world, &jobs, 0, delayed("malformed", "soon")).await;
    put_batch(&world, &jobs, 0, delayed("distant", &(now() + 14 * 86_400_000).to_string())).await;

    let due = now() + 500;
    put_batch(&world, &jobs, 0, delayed("soon", &due.to_string())).await;
    assert_eq!(values(&worker.take(1).await), ["soon"]);
    assert!(now() >= due - 1);
    let open = first_partition(&world, "mail", |_| true).await.open_jobs;
    assert_eq!(open[1].state(), pb::OpenJobState::Dying);
    assert!(open[2].remaining_ms > Some(13 * 86_400_000), "{open:?}");
}

#[tokio::test]
async fn ordered_queue_delivers_the_records_of_a_key_one_after_another() {
    let (world, jobs) = mail(&[ORDERED]).await;
    put_batch(&world, &jobs, 0, keyed(&[("a", "a1"), ("a", "a2"), ("b", "b1"), ("a", "a3")], &[])).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    worker.credit(10);
    let first = worker.delivered(2).await;
    assert_eq!(values(&first), ["a1", "b1"]);
    worker.accept(&first[..1]).await;
    assert_eq!(values(&worker.delivered(1).await), ["a2"]);
    assert_eq!(first_partition(&world, "mail", |_| true).await.open.map(|it| (it.locked, it.blocked)), Some((2, 1)));
}

#[tokio::test]
async fn stream_that_only_settles_accepts_the_jobs_of_a_closed_one() {
    let (world, jobs) = mail(&[]).await;
    put(&world, &jobs, &["job"]).await;
    let mut taker = Worker::join(&world, 1, "mail").await;
    let job = taker.take(1).await;
    taker.close();
    assert_eq!(taker.ended().await, Ok(()));

    let join = Some(pb::JoinQueue { queue: "mail".into(), only_settles: true, ..Default::default() });
    let mut settler = Worker::open(channel(&world, 1), pb::WorkRequest { join, ..Default::default() }).await.unwrap();
    assert_eq!(described(&world, "mail", |_| true).await.workers, []);
    let request = settler.begin_settle(settle_jobs(&job, JobOutcome::Accept));
    settler.close();
    assert_eq!(settler.ended().await, Ok(()));
    assert_eq!(settler.settled(request).await, Ok(Vec::new()), "the answer comes before the end");
    finished(&world, "mail").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_workers_finish_a_backlog_on_all_brokers_and_get_each_record_once() {
    const PARTITIONS: usize = 3;
    const EACH: usize = 2_000;
    let world = cluster(3, &[]).await;
    let jobs = create_topic(&world, "jobs", PARTITIONS as i32, &[]).await;
    for partition in 0..PARTITIONS as i32 {
        put_batch(&world, &jobs, partition, crate::queues::world::batch(&["job"; EACH])).await;
    }
    create_queue(&world, "mail", &["jobs"], &[(LOCK, "600000")]).await.expect("created");
    let client = client(&world).await;
    let (seen, mut all) = tokio::sync::mpsc::unbounded_channel();
    let mut workers = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let (mut worker, seen) = (client.queue("mail").jobs_max(200).start().await.expect("started"), seen.clone());
        workers.spawn(async move {
            while let Some(job) = worker.next_job().await {
                let job = job.expect("a job");
                seen.send((job.record().partition, job.record().offset)).expect("the test runs");
                drop(job.accept());
            }
        });
    }
    finished(&world, "mail").await;
    let all: Vec<_> = std::iter::from_fn(|| all.try_recv().ok()).collect();
    assert_eq!((all.len(), BTreeSet::from_iter(&all).len()), (PARTITIONS * EACH, PARTITIONS * EACH));
}
