//! Dead letters: their headers, and topics that cannot take them.

use flowstone_protocol::pb::JobOutcome;
use flowstone_protocol::{ErrorCode, Record};
use flowstone_test_worlds::single::{batch_at, now};

use crate::queues::support::*;
use crate::queues::world::{World, batch, until};

fn text(bytes: Option<&[u8]>) -> Option<&str> {
    bytes.map(|bytes| str::from_utf8(bytes).expect("text"))
}

/// Returns the headers as `name=value`.
fn headers(record: &Record) -> Vec<String> {
    let line = |name: &[u8], value| format!("{}={}", String::from_utf8_lossy(name), text(value).expect("a value"));
    record.headers.iter().map(|(name, value)| line(name, value.as_deref())).collect()
}

fn origin(partition: i32, offset: i64, deliveries: u32, message: &str) -> Vec<String> {
    vec![
        "__dlq.errors.topic=jobs".to_owned(),
        format!("__dlq.errors.partition={partition}"),
        format!("__dlq.errors.offset={offset}"),
        "__dlq.errors.group=mail".to_owned(),
        format!("__dlq.errors.delivery.count={deliveries}"),
        format!("__dlq.errors.message={message}"),
    ]
}

/// Rejects the next `count` records.
async fn reject(world: &World, broker: i32, count: u32) {
    let mut worker = Worker::join(world, broker, "mail").await;
    let jobs = worker.take(count).await;
    worker.settle(&jobs, JobOutcome::Reject).await;
}

/// Waits until one record stays dying, and the description has `why`.
async fn stalls(world: &World, why: &str) {
    let stalled = first_partition(world, "mail", |it| it.stall.contains(why)).await;
    assert_eq!((stalled.lag, stalled.open.map(|it| it.dying)), (1, Some(1)));
}

#[tokio::test]
async fn letter_has_the_record_its_origin_and_its_cause_but_no_delay() {
    let (world, jobs) = mail(&[(DEAD_LETTERS, "dead"), (ATTEMPTS, "2"), NO_BACKOFF]).await;
    let dead = create_topic(&world, "dead", 1, &[]).await;
    let own = [("trace", "7"), ("flowstone-deliver-at", "1"), ("__dlq.errors.topic", "forged")];
    let rejected = put_batch(&world, &jobs, 0, keyed(&[("key", "rejected")], &own)).await;
    let exhausted = put_batch(&world, &jobs, 0, batch_at(&["exhausted"], now() - 3_600_000)).await;
    let (mut worker, began) = (Worker::join(&world, 1, "mail").await, now());
    let mut rejection = settle_jobs(&worker.take(1).await, JobOutcome::Reject);
    rejection.settlements[0].reason = "ü".repeat(200);
    assert_eq!(worker.try_settle(rejection).await, Ok(Vec::new()));
    for _ in 0..2 {
        let job = worker.take(1).await;
        worker.settle(&job, JobOutcome::Release).await;
    }
    finished(&world, "mail").await;

    let [first, second] = &read_all(&world, &dead, 0).await[..] else { panic!("not two letters") };
    assert_eq!((text(first.key.as_deref()), text(first.value.as_deref())), (Some("key"), Some("rejected")));
    assert_eq!(headers(first), [vec!["trace=7".to_owned()], origin(0, rejected, 1, &"ü".repeat(128))].concat());
    assert_eq!(headers(second), origin(0, exhausted, 2, "Offset delivery count exceeded the threshold."));
    assert!(second.timestamp.get() >= began, "retention counts from the record's death");
    counted(&world, "dead_letter", 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn letter_without_a_copy_goes_to_its_partition_at_another_broker() {
    let world = cluster(3, &[("cluster.preferred_leaders", "false")]).await;
    let (jobs, dead) = (create_topic(&world, "jobs", 4, &[]).await, create_topic(&world, "dead", 2, &[]).await);
    let settings = [(DEAD_LETTERS, "dead"), ("errors.deadletterqueue.copy.record.enable", "false")];
    create_queue(&world, "mail", &["jobs"], &settings).await.expect("created");
    let offset = put_batch(&world, &jobs, 3, keyed(&[("key", "secret")], &[("trace", "7")])).await;
    world.healthy().await;
    let leader = world.leader(1, "jobs", 3).await;
    world.hand_over("dead", 1, leader % 3 + 1).await;
    reject(&world, leader, 1).await;
    finished(&world, "mail").await;

    let [letter] = &read_all(&world, &dead, 1).await[..] else { panic!("not one letter") };
    assert_eq!((&letter.key, &letter.value), (&None, &None));
    let mut headers = headers(letter);
    assert!(headers.pop().is_some_and(|last| last.starts_with("__dlq.errors.record.checksum=")));
    assert_eq!(headers, origin(3, offset, 1, "Offset rejected by client."));
}

#[tokio::test]
async fn letters_are_split_to_fit_their_topic_and_one_that_is_too_large_has_only_headers() {
    let (world, jobs) = mail(&[(DEAD_LETTERS, "dead")]).await;
    let dead = create_topic(&world, "dead", 1, &[("max.message.bytes", "10000"), ("compression.type", "lz4")]).await;
    let (fits, too_large) = ("x".repeat(6_000), "x".repeat(10_000));
    put(&world, &jobs, &[&fits, &too_large, &fits]).await;
    reject(&world, 1, 3).await;
    finished(&world, "mail").await;
    let letters = read_all(&world, &dead, 0).await;
    let sizes: Vec<_> = letters.iter().map(|it| (it.value.as_ref().map(|it| it.len()), it.headers.len())).collect();
    assert_eq!(sizes, [(Some(6_000), 6), (None, 7), (Some(6_000), 6)]);
}

#[tokio::test]
async fn record_stays_open_while_the_dead_letter_topic_is_missing() {
    let (world, jobs) = mail(&[(DEAD_LETTERS, "dead")]).await;
    put(&world, &jobs, &["bad"]).await;
    reject(&world, 1, 1).await;
    stalls(&world, "`dead` does not exist").await;
    let dead = create_topic(&world, "dead", 1, &[]).await;
    finished(&world, "mail").await;
    assert_eq!(world.values(&dead, 0).await, ["bad"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn letter_that_fails_a_schema_stays_open_and_earlier_batches_are_not_written_again() {
    let (world, jobs) = mail(&[(DEAD_LETTERS, "dead")]).await;
    let settings = [("max.message.bytes", "1024"), ("flowstone.schema.value", "id")];
    let dead = create_topic(&world, "dead", 1, &settings).await;
    // The first letter has no value, so it passes. The second needs a batch of its own.
    put(&world, &jobs, &[&"x".repeat(2_000), &"no schema".repeat(70)]).await;
    reject(&world, 1, 2).await;
    first_partition(&world, "mail", |it| it.stall.contains("dead letters") && it.lag == 2).await;
    alter_topic(&world, "dead", &[("flowstone.schema.value", "none")]).await;
    finished(&world, "mail").await;
    assert_eq!(world.values(&dead, 0).await, [String::new(), "no schema".repeat(70)]);
}

#[tokio::test]
async fn nearly_full_disk_stops_producers_and_dead_letters_but_not_workers() {
    let (mut world, jobs) = mail(&[(DEAD_LETTERS, "dead")]).await;
    let dead = create_topic(&world, "dead", 1, &[]).await;
    put(&world, &jobs, &["good", "bad"]).await;
    world.stop(1).await;
    world.ended(1).await;
    world.set(1, "storage.free_bytes_min", "1000 TiB");
    world.start(1).await;
    until("a refusal", async || match world.any().produce(&dead, 0, batch(&["x"])).await {
        Err(error) if error.code == ErrorCode::DiskFull => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;

    let mut worker = Worker::join(&world, 1, "mail").await;
    let good = worker.take(1).await;
    worker.accept(&good).await;
    reject(&world, 1, 1).await;
    stalls(&world, "storage.free_bytes_min").await;
}

#[tokio::test]
async fn queue_without_a_dead_letter_topic_keeps_the_record_until_it_is_told_to_drop_it() {
    let (world, jobs) = mail(&[]).await;
    let offset = put(&world, &jobs, &["bad"]).await;
    reject(&world, 1, 1).await;
    stalls(&world, "has no dead-letter topic").await;
    let again = flowstone_client::admin::ChangeJob::run_now("mail", 0, offset);
    client(&world).await.admin().change_job(again).await.expect("available");
    reject(&world, 1, 1).await;

    let set = entries(&[("flowstone.drop.failed", "true")]);
    alter_queue(&world, flowstone_protocol::pb::AlterQueueRequest { name: "mail".into(), set, ..Default::default() })
        .await;
    finished(&world, "mail").await;
    counted(&world, "dropped", 1).await;
}

#[tokio::test]
async fn letter_is_exempt_from_the_limit_on_old_timestamps() {
    let (world, jobs) = mail(&[(DEAD_LETTERS, "dead")]).await;
    let dead = create_topic(&world, "dead", 1, &[("message.timestamp.before.max.ms", "0")]).await;
    put_batch(&world, &jobs, 0, batch_at(&["old"], now() - 3_600_000)).await;
    reject(&world, 1, 1).await;
    finished(&world, "mail").await;
    assert_eq!(read_all(&world, &dead, 0).await.len(), 1);
}
