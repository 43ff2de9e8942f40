//! What operators do in an incident: pause a queue, change one job, and retry dead letters.

use flowstone_client::DeleteTopic;
use flowstone_protocol::pb::JobChange::{DeadLetter, Drop, RunNow};
use flowstone_protocol::pb::LetterOutcome::{Retried, RetriedBefore};
use flowstone_protocol::pb::{JobOutcome, LetterOutcome, OpenJobState};
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_test_worlds::single::{batch_at, now};

use crate::queues::support::*;
use crate::queues::world::{Topic, World, error_of, soon};

async fn change(world: &World, offset: i64, change: pb::JobChange) -> Result<OpenJobState, Error> {
    let request = pb::ChangeJobRequest { name: "mail".into(), offset, change: change.into(), ..Default::default() };
    Ok(soon("a change", calls(world).change_job(request)).await.map_err(error_of)?.into_inner().before())
}

async fn outcomes(world: &World, offsets: &[i64], dry_run: bool) -> Vec<LetterOutcome> {
    retry(world, offsets, dry_run).await.expect("answered").iter().map(pb::RetriedLetter::outcome).collect()
}

async fn refusal(world: &World, offset: i64) -> String {
    let letter = retry(world, &[offset], false).await.expect("answered").remove(0);
    assert_eq!((letter.offset, letter.outcome()), (offset, LetterOutcome::Refused));
    letter.reason
}

/// Gives `outcome` to the next jobs, which must be on their first delivery, and waits until `mail` has no other.
async fn work(world: &World, wanted: &[&str], outcome: JobOutcome) {
    let mut worker = Worker::join(world, world.leader(1, "jobs", 0).await, "mail").await;
    let jobs = worker.take(wanted.len() as u32).await;
    assert_eq!((values(&jobs), jobs[0].deliveries), (wanted.to_vec(), 1));
    worker.settle(&jobs, outcome).await;
    finished(world, "mail").await;
}

async fn put_letter(world: &World, dead: &Topic, [queue, offset, value]: [&str; 3]) -> i64 {
    let headers = [
        ("__dlq.errors.group", queue),
        ("__dlq.errors.topic", "jobs"),
        ("__dlq.errors.partition", "0"),
        ("__dlq.errors.offset", offset),
    ];
    put_batch(world, dead, 0, keyed(&[("key", value)], &headers)).await
}

#[tokio::test]
async fn paused_queue_takes_settlements_and_delivers_only_once_it_is_resumed() {
    let (world, jobs) = mail(&[NO_BACKOFF]).await;
    put(&world, &jobs, &["accepted", "released", "unread"]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let taken = worker.take(2).await;
    set_paused(&world, true).await.expect("paused");
    worker.credit(2);
    worker.settle(&taken[1..], JobOutcome::Release).await;
    worker.accept(&taken[..1]).await;
    let paused = described(&world, "mail", |_| true).await;
    let figures = paused.figures.expect("measured");
    assert_eq!((figures.lag, figures.stalled_partitions, worker.jobs.len()), (2, 0, 0));
    assert!(paused.queue.is_some_and(|queue| queue.is_paused));

    set_paused(&world, false).await.expect("resumed");
    assert_eq!(values(&worker.delivered(2).await), ["released", "unread"]);
}

#[tokio::test]
async fn one_job_is_dropped_given_up_or_run_whether_or_not_it_was_read() {
    let (world, jobs) = mail(&[(DEAD_LETTERS, "dead")]).await;
    let dead = create_topic(&world, "dead", 1, &[]).await;
    put(&world, &jobs, &["locked", "kept", "given up"]).await;
    let tomorrow = (now() + 86_400_000).to_string();
    put_batch(&world, &jobs, 0, keyed(&[("a", "read"), ("b", "unread")], &[("flowstone-deliver-at", &tomorrow)])).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let locked = worker.take(1).await;
    set_paused(&world, true).await.expect("paused");

    assert_eq!(change(&world, 0, Drop).await, Ok(OpenJobState::Locked));
    assert_eq!(change(&world, 0, Drop).await, Ok(OpenJobState::Unspecified));
    let refused = worker.try_settle(settle_jobs(&locked, JobOutcome::Release)).await.expect("answered");
    assert!(refused[0].is_finished);
    assert_eq!(change(&world, 2, DeadLetter).await, Ok(OpenJobState::Available));
    change(&world, 4, RunNow).await.expect("changed");
    assert_eq!(change(&world, 3, RunNow).await, Ok(OpenJobState::Waiting));
    for offset in [-1, 5, i64::MAX] {
        assert_refused(change(&world, offset, Drop).await, ErrorCode::OffsetOutOfRange, "end before 5");
    }
    assert_refused(change(&world, 1, pb::JobChange::Unspecified).await, ErrorCode::InvalidRequest, "JobChange");

    set_paused(&world, false).await.expect("resumed");
    work(&world, &["kept", "read", "unread"], JobOutcome::Accept).await;
    let letters = read_all(&world, &dead, 0).await;
    assert_eq!(Vec::from_iter(letters.into_iter().filter_map(|letter| letter.value)), ["given up"]);
    counted(&world, "discarded", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letter_returns_to_its_queue_only_and_once_also_after_a_move() {
    let world = cluster(3, &[("cluster.preferred_leaders", "false")]).await;
    let jobs = create_topic(&world, "jobs", 1, &[]).await;
    create_topic(&world, "dead", 1, &[]).await;
    create_queue(&world, "mail", &["jobs"], &[(DEAD_LETTERS, "dead")]).await.expect("created");
    put(&world, &jobs, &["a", "b"]).await;
    world.healthy().await;
    world.hand_over("dead", 0, 2).await;
    world.hand_over("jobs", 0, 3).await;
    work(&world, &["a", "b"], JobOutcome::Reject).await;

    assert_eq!(outcomes(&world, &[0, 1], true).await, [Retried, Retried]);
    assert_eq!(outcomes(&world, &[1], false).await, [Retried]);
    assert_eq!(outcomes(&world, &[1], false).await, [RetriedBefore]);
    work(&world, &["b"], JobOutcome::Accept).await;
    world.hand_over("jobs", 0, 1).await;
    finished(&world, "mail").await;
    assert_eq!(outcomes(&world, &[0, 1], false).await, [Retried, RetriedBefore]);

    work(&world, &["a"], JobOutcome::Reject).await;
    assert_eq!(outcomes(&world, &[0, 1, 2], false).await, [RetriedBefore, RetriedBefore, Retried]);
    work(&world, &["a"], JobOutcome::Accept).await;
    assert_eq!(world.values(&jobs, 0).await, ["a", "b"]);
}

#[tokio::test]
async fn letter_without_its_record_is_retried_and_one_without_its_job_is_refused_with_the_reason() {
    let (world, jobs) = mail(&[(DEAD_LETTERS, "dead"), ("errors.deadletterqueue.copy.record.enable", "false")]).await;
    let dead = create_topic(&world, "dead", 1, &[]).await;
    put(&world, &jobs, &["trimmed"]).await;
    put(&world, &jobs, &["kept"]).await;
    work(&world, &["trimmed", "kept"], JobOutcome::Reject).await;
    client(&world).await.admin().trim("jobs", 0, 1).await.expect("trimmed");
    for (offset, why) in [
        (0, "topic resend"),
        (put(&world, &dead, &["plain"]).await, "name no job"),
        (put_letter(&world, &dead, ["other", "1", "kept"]).await, "queue `other`"),
        (put_letter(&world, &dead, ["mail", "1", "of an earlier topic"]).await, "another record"),
        (put_letter(&world, &dead, ["mail", "99", "beyond the end"]).await, "topic resend"),
        (99, "no readable record"),
        (-1, "no readable record"),
    ] {
        let reason = refusal(&world, offset).await;
        assert!(reason.contains(why), "{offset}: {reason}");
    }
    assert_refused(retry(&world, &[1, 1], false).await, ErrorCode::InvalidRequest, "ascending");
    assert_eq!(outcomes(&world, &[0, 1], false).await, [LetterOutcome::Refused, Retried]);
    work(&world, &["kept"], JobOutcome::Accept).await;

    delete_queue(&world, "mail").await;
    let settings = [(DEAD_LETTERS, "dead"), ("share.auto.offset.reset", "latest")];
    create_queue(&world, "mail", &["jobs"], &settings).await.expect("created");
    assert!(refusal(&world, 1).await.contains("an earlier queue"));
}

#[tokio::test]
async fn letter_is_refused_once_another_job_has_its_offset_and_its_value() {
    for copies in ["true", "false"] {
        let (world, jobs) =
            mail(&[(DEAD_LETTERS, "dead"), ("errors.deadletterqueue.copy.record.enable", copies)]).await;
        create_topic(&world, "dead", 1, &[]).await;
        put_batch(&world, &jobs, 0, keyed(&[("ann", "pay"), ("bob", "pay")], &[])).await;
        work(&world, &["pay", "pay"], JobOutcome::Reject).await;

        client(&world).await.admin().delete_topic_with(DeleteTopic::new("jobs").now(true)).await.expect("deleted");
        let jobs = create_topic(&world, "jobs", 1, &[]).await;
        put_batch(&world, &jobs, 0, keyed(&[("eve", "pay"), ("bob", "pay")], &[])).await;
        work(&world, &["pay", "pay"], JobOutcome::Accept).await;

        // The second job equals the earlier one in all but its time.
        for offset in [0, 1] {
            let reason = refusal(&world, offset).await;
            assert!(reason.contains("another record"), "{copies}, {offset}: {reason}");
        }
    }
}

#[tokio::test]
async fn job_with_a_timestamp_in_the_future_is_retried() {
    let (world, jobs) = mail(&[(DEAD_LETTERS, "dead")]).await;
    create_topic(&world, "dead", 1, &[]).await;
    put_batch(&world, &jobs, 0, batch_at(&["early"], now() + 600_000)).await;
    work(&world, &["early"], JobOutcome::Reject).await;
    assert_eq!(outcomes(&world, &[0], false).await, [Retried]);
}
