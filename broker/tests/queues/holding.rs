//! Queues that hold their jobs, and the warnings and refusals where a job would be lost.

use std::time::Duration;

use flowstone_client::Record;
use flowstone_client::resend::Resend;
use flowstone_protocol::pb::JobOutcome;
use flowstone_protocol::pb::queue_seek::To;
use flowstone_protocol::{Error, ErrorCode, pb};

use crate::queues::monitoring::{noted, shows};
use crate::queues::support::*;
use crate::queues::world::{LEADERS_STAY, Topic, World, batch, sequenced, soon, until};

const HOLD: &str = "flowstone.hold.bytes";
const COPIES: &str = "errors.deadletterqueue.copy.record.enable";

async fn set(world: &World, settings: &[(&str, &str)]) -> Vec<String> {
    let request = pb::AlterQueueRequest { name: "mail".into(), set: entries(settings), ..Default::default() };
    soon("a change", calls(world).alter_queue(request)).await.expect("changed").into_inner().warnings
}

/// Writes to the only broker until it refuses. A changed hold reaches the replica a moment after the metadata.
pub(super) async fn refusal(world: &World, topic: &Topic) -> Result<(), Error> {
    let write = async || world.any().produce(topic, 0, batch(&["x"])).await.err().ok_or("stored".to_owned());
    Err(until("a refusal", write).await)
}

pub(super) async fn moved_log_start(world: &World, topic: &str) -> i64 {
    until("retention", async || match world.described(1, topic).await.partitions[0].log_start {
        0 => Err("nothing is deleted".to_owned()),
        start => Ok(start),
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_of_a_new_leader_stops_at_the_oldest_job() {
    let world = cluster(2, &[SPARSE, LEADERS_STAY]).await;
    let jobs = create_topic(&world, "jobs", 1, &[]).await;
    let done = create_topic(&world, "done", 1, &[]).await;
    create_queue(&world, "mail", &["jobs", "done"], &[(HOLD, "1GiB")]).await.expect("created");
    let last = put(&world, &done, &["done"]).await;
    let mut worker = Worker::join(&world, world.leader(1, "done", 0).await, "mail").await;
    let taken = worker.take(1).await;
    worker.accept(&taken).await;

    let first = put(&world, &jobs, &["accepted", "open", "accepted", "unread"]).await;
    let leader = world.leader(1, "jobs", 0).await;
    let mut worker = Worker::join(&world, leader, "mail").await;
    let taken = worker.take(3).await;
    worker.accept(&[taken[0].clone(), taken[2].clone()]).await;
    worker.settle(&taken[1..2], JobOutcome::GiveBack).await;
    world.hand_over("jobs", 0, 3 - leader).await;
    for topic in ["jobs", "done"] {
        alter_topic(&world, topic, &[("retention.ms", "1")]).await;
    }

    assert_eq!(moved_log_start(&world, "jobs").await, first + 1);
    assert!(moved_log_start(&world, "done").await > last + 1, "the queue's own entries are not held");
    let mut worker = Worker::join(&world, world.leader(1, "jobs", 0).await, "mail").await;
    assert_eq!(values(&worker.take(2).await), ["open", "unread"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn producers_are_refused_at_the_bound_until_the_oldest_job_is_finished() {
    let (world, jobs) = mail(&[(HOLD, "10000")]).await;
    let large = "-".repeat(6_000);
    let first = put(&world, &jobs, &[&large]).await;
    noted(&world, &["queue `mail` holds 6"]).await;
    shows(&world, 1, &["hold_limit_bytes"], 10_000).await;
    assert!((6_000..7_000).contains(&metric(&world, 1, &["flowstone_queue_held_bytes"]).await));
    let stored = sequenced(7, 0, 0, &large);
    let second = put_batch(&world, &jobs, 0, stored.clone()).await;
    assert_refused(world.any().produce(&jobs, 0, batch(&["x"])).await, ErrorCode::QueueFull, "queue `mail` is full");
    assert_eq!(world.any().produce(&jobs, 0, stored).await, Ok(second), "a repeated batch gets its offset");
    noted(&world, &["it is full"]).await;

    let mut worker = Worker::join(&world, 1, "mail").await;
    let taken = worker.take(2).await;
    worker.accept(&taken[1..]).await;
    assert_refused(refusal(&world, &jobs).await, ErrorCode::QueueFull, &format!("at offset {first} of partition 0"));
    worker.accept(&taken[..1]).await;
    world.any().produce(&jobs, 0, batch(&["x"])).await.expect("there is space");
    noted(&world, &[]).await;

    let seeks = vec![pb::QueueSeek { to: Some(To::Offset(first)), ..Default::default() }];
    let seek = pb::SeekQueueRequest { name: "mail".into(), seeks, force: true, dry_run: false };
    calls(&world).seek_queue(seek).await.expect("moved");
    assert_refused(refusal(&world, &jobs).await, ErrorCode::QueueFull, &format!("at offset {first} "));
    delete_queue(&world, "mail").await;
    put(&world, &jobs, &["free"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn accepting_transactions_and_erasures_pass_the_bound() {
    let world = cluster(1, &[]).await;
    let jobs = create_topic(&world, "jobs", 1, &[("flowstone.key.index", "true"), ("retention.ms", "-1")]).await;
    put_batch(&world, &jobs, 0, keyed(&[("ada", "first")], &[])).await;
    create_queue(&world, "mail", &["jobs"], &[(HOLD, "1")]).await.expect("created");
    let client = client(&world).await;
    let mut worker = client.queue("mail").start().await.expect("started");
    let job = soon("a job", worker.next_job()).await.expect("running").expect("a job");
    let mut producer = client.producer().transactional_id("mailer").build().await.expect("built");
    let next = || Record::to("jobs").key("bob").value("next");

    let accepting = producer.begin().await.expect("begun");
    accepting.accept(&job);
    accepting.send(next()).await.expect("sent");
    accepting.commit().await.expect("it passes");

    let plain = producer.begin().await.expect("begun");
    let refused = plain.send(next()).await.expect("sent").await.expect_err("full");
    assert_eq!(refused.code(), flowstone_client::ErrorCode::QueueFull);
    plain.abort().await.expect("its marker passes");
    soon("an erasure", client.keys("jobs").erase("ada")).await.expect("it passes");
    let plan = client.admin().plan_resend(&Resend::of("jobs"), |it| it.value_bytes().is_none()).await;
    assert_eq!(plan.expect("planned").records, 0, "its tombstone is never sent again");
}

#[tokio::test(flavor = "multi_thread")]
async fn aborted_records_do_not_keep_a_queue_full() {
    let (world, jobs) = mail(&[(HOLD, "1000")]).await;
    let client = client(&world).await;
    let mut producer = client.producer().transactional_id("import").build().await.expect("built");
    let transaction = producer.begin().await.expect("begun");
    transaction.send(Record::to("jobs").value("-".repeat(2_000))).await.expect("sent").await.expect("stored");
    assert_refused(refusal(&world, &jobs).await, ErrorCode::QueueFull, "mail");
    transaction.abort().await.expect("aborted");
    let worker = Worker::join(&world, 1, "mail").await;
    worker.credit(1);
    put(&world, &jobs, &["next"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn certain_losses_get_warnings() {
    let world = cluster(1, &[]).await;
    create_topic(&world, "jobs", 1, &[("retention.ms", "1h")]).await;
    create_queue(&world, "mail", &["jobs"], &[(HOLD, "0")]).await.expect("created");
    let producer = client(&world).await.producer().build().await.expect("built");
    let warns = async |minutes: u64| {
        let record = Record::to("jobs").value("later").delay(Duration::from_secs(60 * minutes));
        let mut ack = producer.send(record).await.expect("sent");
        (&mut ack).await.expect("stored");
        ack.warning().is_some_and(|warning| warning.contains("retention of 1h"))
    };
    assert!(warns(61).await && !warns(59).await);
    assert!(set(&world, &[(HOLD, "1GiB")]).await.is_empty());
    assert!(!warns(61).await);
    first_partition(&world, "mail", |it| it.held_bytes.is_some()).await;
    assert!(set(&world, &[(HOLD, "9KiB")]).await.concat().contains("only 9 KiB"));
    assert!(set(&world, &[(HOLD, "10")]).await.concat().contains("already holds"));
    assert!(set(&world, &[(HOLD, "0")]).await.concat().contains("without its hold"));
    alter_topic(&world, "jobs", &[("cleanup.policy", "compact")]).await;
    assert!(set(&world, &[]).await.concat().contains("`jobs` is compacted"));
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letter_without_its_record_is_not_sent_back() {
    let (world, jobs) = mail(&[]).await;
    create_topic(&world, "dead", 1, &[]).await;
    assert!(set(&world, &[(DEAD_LETTERS, "dead"), (COPIES, "false")]).await.concat().contains(COPIES));
    let (admin, mut worker) = (client(&world).await.admin(), Worker::join(&world, 1, "mail").await);
    let mut reject = async |value: &str| {
        put(&world, &jobs, &[value]).await;
        let taken = worker.take(1).await;
        worker.settle(&taken, JobOutcome::Reject).await;
        finished(&world, "mail").await;
    };
    reject("bare").await;
    let refused = admin.plan_resend(&Resend::of("dead"), |_| true).await.expect_err("refused");
    assert!(refused.message().contains(COPIES), "{refused}");

    set(&world, &[(COPIES, "true")]).await;
    reject("copied").await;
    let refused = admin.plan_resend(&Resend::of("dead"), |_| true).await.expect_err("one letter is bare");
    assert!(refused.message().contains("select only those"), "{refused}");
    let has_copy = |record: flowstone_client::RecordRef<'_>| record.value_bytes().is_some();
    let plan = admin.plan_resend(&Resend::of("dead"), has_copy).await.expect("planned");
    admin.resend(&plan.ticket.expect("a ticket"), has_copy).await.expect("sent");
    assert_eq!(world.values(&jobs, 0).await, ["bare", "copied", "copied"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn offloaded_jobs_count_towards_the_bound() {
    let archive = tempfile::tempdir().expect("a folder");
    let world = cluster(1, &[("archive.url", &archive.path().to_string_lossy())]).await;
    client(&world).await.archive().enable().await.expect("the archive works");
    let jobs = create_topic(&world, "jobs", 1, &[("segment.bytes", "65536"), ("local.retention.bytes", "1")]).await;
    let (large, mut last) = ("-".repeat(40_000), 0);
    for _ in 0..5 {
        last = put(&world, &jobs, &[&large]).await;
    }
    until("offloaded segments", async || match world.described(1, "jobs").await.partitions.remove(0) {
        partition if partition.local_start > Some(last - 4) => Ok(()),
        partition => Err(format!("{partition:?}")),
    })
    .await;
    create_queue(&world, "mail", &["jobs"], &[(HOLD, "200000")]).await.expect("created");
    let held = first_partition(&world, "mail", |it| it.held_bytes.is_some()).await.held_bytes;
    assert!(held.is_some_and(|bytes| (200_000..210_000).contains(&bytes)), "{held:?}");
}
