//! A worker and its jobs.

use std::time::{Duration, Instant, SystemTime};

use flowstone_client::admin::OpenJobState;
use flowstone_client::queue::{DELAY_MAX, DELIVER_AT_HEADER, Outcome, Settled};
use flowstone_client::{AlterQueue, ErrorCode, NewTopic, Record};
use flowstone_test_support::{PATIENCE, soon};
use futures::FutureExt;

use super::{LOCK, create, described, mail, next, progress, put, seen};

#[tokio::test]
async fn each_outcome_has_its_effect() {
    let broker = crate::testkit::TestBroker::start().await.unwrap();
    let client = broker.client().await.unwrap();
    client.admin().create_topic(NewTopic::new("dead")).await.unwrap();
    create(&client, NewTopic::new("jobs"), &[("errors.deadletterqueue.topic.name", "dead")]).await;
    put(&client, 0, ["a", "b", "c"]).await;
    let mut worker = client.queue("mail").start().await.unwrap();

    next(&mut worker).await.release().await.unwrap();
    drop(next(&mut worker).await);
    next(&mut worker).await.give_back().await.unwrap();
    let job = next(&mut worker).await;
    assert_eq!(seen(&job), ("a".into(), 3));
    job.accept().await.unwrap();
    next(&mut worker).await.reject("ä".repeat(999)).await.unwrap();
    next(&mut worker).await.release_after(Duration::MAX).await.unwrap();

    let open = progress(&client, |it| it.lag == 1).await.open_jobs;
    assert_eq!((open[0].state, open[0].deliveries), (OpenJobState::Waiting, 1));
    assert!(open[0].remaining_ms > Some(DELAY_MAX.as_millis() as u64 / 2));
    let mut dead = client.consumer().topic("dead").build().await.unwrap();
    assert_eq!(soon("the dead letter", dead.next_record()).await.unwrap().unwrap().value_text(), "b");
    worker.close(PATIENCE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backlog_is_accepted_once_and_in_order() {
    const RECORDS: usize = 20_000;
    let (_broker, client) = mail(&[]).await;
    put(&client, 0, 0..RECORDS).await;
    let mut worker = client.queue("mail").jobs_max(500).jobs_total(RECORDS as u64).start().await.unwrap();
    let mut offsets = Vec::new();
    while let Some(jobs) = soon("jobs", worker.next_jobs(64)).await {
        for job in jobs.unwrap() {
            assert_eq!(job.deliveries(), 1);
            offsets.push(job.record().offset);
            drop(job.accept());
        }
    }
    worker.close(PATIENCE).await.unwrap();
    offsets.dedup();
    assert!(offsets.len() == RECORDS && offsets.is_sorted());
    assert_eq!(described(&client).await.figures.lag, Some(0));
}

#[tokio::test]
async fn full_worker_leaves_records_to_others_and_a_cancelled_call_loses_none() {
    let (_broker, client) = mail(&[]).await;
    put(&client, 0, 0..4).await;
    let mut full = client.queue("mail").jobs_max(2).start().await.unwrap();
    let (first, _second) = (next(&mut full).await, next(&mut full).await);
    assert!(full.next_job().now_or_never().is_none());
    let mut other = client.queue("mail").start().await.unwrap();
    let third = next(&mut other).await;
    assert_eq!(seen(&third), ("2".into(), 1));
    drop(first.accept());
    assert_eq!(seen(&next(&mut full).await), ("3".into(), 1));
}

#[tokio::test]
async fn unstarted_records_are_given_back_uncounted_and_close_waits_for_running_jobs() {
    let (_broker, client) = mail(&[]).await;
    put(&client, 0, 0..5).await;
    let mut worker = client.queue("mail").jobs_max(5).start().await.unwrap();
    let job = next(&mut worker).await;
    let open = progress(&client, |it| (it.open.locked, it.open.available) == (1, 4)).await.open_jobs;
    assert_eq!(open.iter().map(|it| it.deliveries).collect::<Vec<_>>(), [1, 0, 0, 0, 0]);

    let mut closing = Box::pin(worker.close(PATIENCE));
    assert!((&mut closing).now_or_never().is_none());
    drop(job.accept());
    closing.await.unwrap();
    let described = described(&client).await;
    assert_eq!((described.figures.lag, described.workers.len()), (Some(4), 0));
}

#[tokio::test]
async fn lock_is_renewed_for_renew_for_and_is_then_lost() {
    let (_broker, client) = mail(&[(LOCK, "2000")]).await;
    put(&client, 0, ["a"]).await;
    // The lock begins at the broker, before the job arrives here.
    let began = Instant::now();
    let mut hanging = client.queue("mail").renew_for(Duration::from_secs(2)).start().await.unwrap();
    let job = next(&mut hanging).await;
    assert_eq!((job.is_lock_lost(), hanging.lock_time()), (false, Duration::from_secs(2)));
    let lost = tokio::spawn(job.lock_lost());
    let mut other = client.queue("mail").start().await.unwrap();
    let again = next(&mut other).await;
    assert!(began.elapsed() > Duration::from_millis(2500), "{:?}", began.elapsed());
    assert_eq!(seen(&again), ("a".into(), 2));
    soon("the signal", lost).await.unwrap();
    let error = job.accept().await.unwrap_err();
    assert_eq!((error.code(), error.topic()), (ErrorCode::LockLost, Some("jobs")));
    hanging.close(PATIENCE).await.unwrap();

    // A failure that the program has not looked at comes from `close`.
    let settled = client.queue("mail").settle(&[(again.receipt(), Outcome::Accept)]).await.unwrap();
    assert!(matches!(settled[..], [Ok(Settled::Done)]));
    drop(again.accept());
    assert_eq!(other.close(PATIENCE).await.unwrap_err().code(), ErrorCode::LockLost);
}

#[tokio::test]
async fn record_whose_lock_has_expired_runs_alone() {
    let (_broker, client) = mail(&[(LOCK, "1000"), ("share.delivery.count.limit", "3")]).await;
    put(&client, 0, ["suspect"]).await;
    assert_eq!(client.queue("mail").take(1, PATIENCE).await.unwrap().jobs.len(), 1);
    progress(&client, |it| it.open.available == 1).await;
    // No further lock may expire.
    client.admin().alter_queue(AlterQueue::new("mail").set(LOCK, "1h")).await.unwrap();
    put(&client, 0, ["harmless"]).await;
    let mut worker = client.queue("mail").jobs_max(8).start().await.unwrap();
    let (mut alone, mut order) = (0, Vec::new());
    for _ in 0..2 {
        let job = next(&mut worker).await;
        if job.is_alone() {
            alone += 1;
            assert_eq!(progress(&client, |_| true).await.open.locked, 1);
            assert!(worker.next_job().now_or_never().is_none());
        }
        order.push(seen(&job));
        job.accept().await.unwrap();
    }
    order.sort();
    assert_eq!((alone, order), (1, vec![("harmless".into(), 1), ("suspect".into(), 2)]));
}

#[tokio::test]
async fn delayed_record_waits_and_only_the_typed_delay_is_checked() {
    let (_broker, client) = mail(&[]).await;
    let producer = client.producer().build().await.unwrap();
    let error = producer.send(Record::to("jobs").delay(2 * DELAY_MAX)).await.unwrap_err();
    assert_eq!((error.code(), error.topic()), (ErrorCode::InvalidRecord, Some("jobs")));
    let due = SystemTime::now() + Duration::from_millis(700);
    producer.send(Record::to("jobs").value("never").delay(DELAY_MAX)).await.unwrap();
    producer.send(Record::to("jobs").value("copied").header(DELIVER_AT_HEADER, "tomorrow")).await.unwrap();
    producer.send(Record::to("jobs").value("later").deliver_at(due)).await.unwrap();
    producer.flush().await.unwrap();
    let mut worker = client.queue("mail").jobs_max(3).start().await.unwrap();
    let job = next(&mut worker).await;
    assert_eq!(seen(&job).0, "later");
    assert!(SystemTime::now() + Duration::from_millis(2) >= due);
    // The record with the malformed header is stored, and stays in the queue.
    progress(&client, |it| it.open.dying == 1).await;
}
