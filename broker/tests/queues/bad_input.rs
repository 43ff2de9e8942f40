//! Requests that a `Work` stream must refuse.

use flowstone_protocol::pb::JobOutcome;
use flowstone_protocol::{ErrorCode, pb};

use crate::queues::support::*;

#[tokio::test]
async fn wrong_first_or_later_request_ends_the_stream() {
    let (world, _) = mail(&[]).await;
    let request = |queue: &str, worker_name: &str, only_settles, credit| {
        let join = Some(pb::JoinQueue { queue: queue.into(), worker_name: worker_name.into(), only_settles });
        pb::WorkRequest { join, credit, ..Default::default() }
    };
    for (first, code, part) in [
        (pb::WorkRequest { credit: 1, ..Default::default() }, ErrorCode::InvalidRequest, "`join`"),
        (request("post", "", false, 0), ErrorCode::UnknownQueue, "post"),
        (request("mail", &"w".repeat(256), false, 0), ErrorCode::InvalidRequest, "255 bytes"),
        (request("mail", "", true, 1), ErrorCode::InvalidRequest, "no credit"),
        (request(&"q".repeat(2 << 20), "", false, 0), ErrorCode::MessageTooLarge, "limits.admin_request_bytes"),
    ] {
        assert_refused(Worker::open(channel(&world, 1), first).await, code, part);
    }
    let mut worker = Worker::join(&world, 1, "mail").await;
    worker.send(request("mail", "", false, 0));
    assert_refused(worker.ended().await, ErrorCode::InvalidRequest, "`join`");
    assert_eq!(described(&world, "mail", |_| true).await.workers, []);
}

#[tokio::test]
async fn wrong_settlement_changes_nothing_and_the_stream_goes_on() {
    let (world, jobs) = mail(&[]).await;
    create_queue(&world, "post", &["jobs"], &[]).await.expect("created");
    let unread = create_topic(&world, "unread", 1, &[]).await;
    put(&world, &jobs, &["job"]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let (own, foreign) = (worker.take(1).await, Worker::join(&world, 1, "post").await.take(1).await);
    let accept = || settle_jobs(&own, JobOutcome::Accept);

    let (offset, lock) = (own[0].offset, own[0].lock);
    for (first, count, lock) in [
        (offset, 1, foreign[0].lock),
        (0, u32::MAX, lock),
        (i64::MIN, u32::MAX, lock),
        (i64::MAX, u32::MAX, lock),
        (i64::MAX, 1, lock),
        (-1, 1, lock),
    ] {
        let settlements = vec![pb::JobSettlement { first, count, lock, ..accept().settlements.remove(0) }];
        let refused = worker.try_settle(pb::SettleJobs { settlements, ..accept() }).await;
        assert_eq!(refused, Ok(vec![pb::RefusedJobs { settlement: 0, first, count, is_finished: false }]));
    }

    let too_many = vec![accept().settlements.remove(0); 40_001];
    for (settle, code, part) in [
        (settle_jobs(&own, JobOutcome::Unspecified), ErrorCode::InvalidRequest, "outcome"),
        (pb::SettleJobs { settlements: too_many, ..accept() }, ErrorCode::InvalidRequest, "split it"),
        (pb::SettleJobs { topic_id: vec![1; 3].into(), ..accept() }, ErrorCode::InvalidRequest, "16"),
        (pb::SettleJobs { topic_id: vec![1; 16].into(), ..accept() }, ErrorCode::UnknownTopic, "no topic"),
        (pb::SettleJobs { topic_id: unread.id, ..accept() }, ErrorCode::LockLost, "does not read"),
        (pb::SettleJobs { partition: -1, ..accept() }, ErrorCode::UnknownPartition, "-1"),
    ] {
        assert_refused(worker.try_settle(settle).await, code, part);
    }
    worker.accept(&own).await;
}
