//! Jobs that are accepted inside transactions.

use flowstone_protocol::pb::JobOutcome;
use flowstone_protocol::{ErrorCode, pb};

use crate::cluster::transactor::{Transactor, committed, coordinator, settled};
use crate::queues::support::*;
use crate::queues::world::{Topic, World};

async fn producer(world: &World) -> Transactor {
    Transactor::begin(world, "worker", 600_000).await.expect("begun")
}

async fn outputs(world: &World, topic: &Topic) -> Vec<String> {
    committed(world, None, topic, 0, settled(world, topic, 0).await).await
}

#[tokio::test]
async fn pending_accept_outlasts_its_lock_and_holds_no_reader_back() {
    let (world, jobs) = mail(&[(LOCK, "2000"), NO_BACKOFF, ORDERED]).await;
    let (mut producer, mut worker) = (producer(&world).await, Worker::join(&world, 1, "mail").await);
    put_batch(&world, &jobs, 0, keyed(&[("ann", "first"), ("ann", "second")], &[])).await;
    let first = worker.take(1).await;
    for _ in 0..2 {
        assert_eq!(worker.accept_in(producer.reference(), &first).await, Ok(true));
    }
    // The queue reads only committed records itself. The second delivery shows that the time of a lock has passed.
    put(&world, &jobs, &["later"]).await;
    let later = worker.take(2).await;
    assert_eq!(values(&later), ["later", "later"]);
    worker.accept(&later[1..]).await;
    assert_eq!(outputs(&world, &jobs).await, ["first", "second", "later"]);

    producer.end(&world, true).await.expect("committed");
    assert_eq!(values(&worker.take(1).await), ["second"]);
    counted(&world, "accepted", 2).await;
}

#[tokio::test]
async fn job_of_an_aborted_or_fenced_transaction_comes_again_and_has_one_output() {
    let (world, jobs) = mail(&[(LOCK, "1h"), NO_BACKOFF]).await;
    let out = create_topic(&world, "out", 1, &[]).await;
    let (mut old, mut worker) = (producer(&world).await, Worker::join(&world, 1, "mail").await);
    put(&world, &jobs, &["job"]).await;
    let mut run = async |producer: &mut Transactor, output: &str| {
        let job = worker.take(1).await;
        producer.write(&world, &out, 0, output).await.expect("written");
        assert_eq!(worker.accept_in(producer.reference(), &job).await, Ok(true));
    };
    run(&mut old, "aborted").await;
    old.end(&world, false).await.expect("aborted");
    run(&mut old, "fenced").await;
    let mut new = producer(&world).await;
    assert_refused(old.end(&world, true).await, ErrorCode::ProducerFenced, "");
    run(&mut new, "committed").await;
    new.end(&world, true).await.expect("committed");
    finished(&world, "mail").await;
    assert_eq!(outputs(&world, &out).await, ["committed"]);

    put(&world, &jobs, &["next"]).await;
    let job = worker.take(1).await;
    assert_refused(worker.accept_in(old.reference(), &job).await, ErrorCode::ProducerFenced, "");
    let plain = pb::SettleJobs { transaction: Some(new.reference()), ..settle_jobs(&job, JobOutcome::Accept) };
    for mixed in [plain, settle_jobs(&job, JobOutcome::AcceptInTransaction)] {
        assert_refused(worker.try_settle(mixed).await, ErrorCode::InvalidRequest, "exactly if");
    }
    let mut foreign = job.clone();
    foreign[0].topic_id = out.id.clone();
    assert_refused(worker.accept_in(new.reference(), &foreign).await, ErrorCode::LockLost, "does not read");
    assert_refused(new.end(&world, true).await, ErrorCode::TransactionAborted, "without its lock");
    worker.accept(&job).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_without_its_lock_cannot_commit_and_a_pending_accept_outlives_its_leader() {
    let mut world = cluster(3, &[("cluster.preferred_leaders", "false")]).await;
    let (jobs, out) = (create_topic(&world, "jobs", 1, &[]).await, create_topic(&world, "out", 1, &[]).await);
    create_queue(&world, "mail", &["jobs"], &[(LOCK, "1h"), NO_BACKOFF]).await.expect("created");
    put(&world, &jobs, &["a", "b"]).await;
    let mut producer = producer(&world).await;
    world.healthy().await;
    let leader = coordinator(&world, "worker").await % 3 + 1;
    world.hand_over("jobs", 0, leader).await;
    let mut worker = Worker::join(&world, leader, "mail").await;
    let taken = worker.take(2).await;
    worker.settle(&taken[1..], JobOutcome::Release).await;
    assert_eq!(worker.accept_in(producer.reference(), &taken[..1]).await, Ok(true));
    producer.commit_and_begin(&world).await.expect("committed");

    producer.write(&world, &out, 0, "without the lock").await.expect("written");
    assert_eq!(worker.accept_in(producer.reference(), &taken[1..]).await, Ok(false));
    assert_refused(producer.end(&world, true).await, ErrorCode::TransactionAborted, "without its lock");
    producer.end(&world, false).await.expect("aborted");

    let again = worker.take(1).await;
    producer.write(&world, &out, 0, again[0].value()).await.expect("written");
    assert_eq!(worker.accept_in(producer.reference(), &again).await, Ok(true));
    world.kill(leader).await;
    first_partition(&world, "mail", |it| it.lag == 1 && it.open.is_some_and(|open| open.locked == 1)).await;
    producer.end(&world, true).await.expect("committed");
    finished(&world, "mail").await;
    assert_eq!(outputs(&world, &out).await, ["b"]);
}
