//! Records that the log loses before a queue has finished them.

use flowstone_protocol::pb::JobOutcome;
use flowstone_test_worlds::QUICK_UPKEEP;

use crate::queues::support::*;
use crate::queues::world::{World, until};

async fn trim_all(world: &World) {
    client(world).await.admin().trim_to_end("jobs", 0).await.expect("trimmed");
}

#[tokio::test]
async fn trimmed_records_are_counted_even_without_workers() {
    let (world, jobs) = mail(&[]).await;
    first_partition(&world, "mail", |_| true).await;
    put(&world, &jobs, &["a", "b", "c"]).await;
    trim_all(&world).await;
    counted(&world, "removed", 3).await;
    put(&world, &jobs, &["next"]).await;
    assert_eq!(values(&Worker::join(&world, 1, "mail").await.take(1).await), ["next"]);
}

#[tokio::test]
async fn trim_of_finished_records_and_of_the_queues_own_entries_counts_nothing() {
    let world = cluster(1, &[SPARSE]).await;
    let jobs = create_topic(&world, "jobs", 1, &[]).await;
    create_queue(&world, "mail", &["jobs"], &[]).await.expect("created");
    put(&world, &jobs, &["done"]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let job = worker.take(1).await;
    worker.accept(&job).await;
    trim_all(&world).await;
    let log_start = world.described(1, "jobs").await.partitions[0].log_start;
    first_partition(&world, "mail", |it| it.next >= log_start).await;

    put(&world, &jobs, &["next"]).await;
    let job = worker.take(1).await;
    worker.accept(&job).await;
    counted(&world, "accepted", 2).await;
    counted(&world, "removed", 0).await;
}

#[tokio::test]
async fn records_in_memory_are_not_delivered_after_their_trim_is_confirmed() {
    let (world, jobs) = mail(&[NO_BACKOFF]).await;
    let client = client(&world).await;
    let first = put(&world, &jobs, &["released", "unread", "kept"]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let job = worker.take(1).await;
    worker.settle(&job, JobOutcome::Release).await;
    client.admin().trim("jobs", 0, first + 2).await.expect("trimmed");
    assert_eq!(values(&worker.take(1).await), ["kept"]);
    counted(&world, "removed", 2).await;
}

#[tokio::test]
async fn held_lock_of_a_trimmed_record_still_blocks_its_key() {
    let (world, jobs) = mail(&[ORDERED]).await;
    put_batch(&world, &jobs, 0, keyed(&[("a", "held"), ("a", "blocked")], &[])).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    worker.credit(10);
    let held = worker.delivered(1).await;
    trim_all(&world).await;
    counted(&world, "removed", 1).await;

    put_batch(&world, &jobs, 0, keyed(&[("a", "later"), ("b", "other key")], &[])).await;
    assert_eq!(values(&worker.delivered(1).await), ["other key"]);
    worker.settle(&held, JobOutcome::Release).await;
    assert_eq!(values(&worker.delivered(1).await), ["later"]);
    counted(&world, "removed", 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn open_record_that_compaction_has_replaced_is_counted_without_a_hold() {
    let mut world = cluster(1, &[QUICK_UPKEEP]).await;
    let settings = [("cleanup.policy", "compact"), ("segment.bytes", "65536"), ("max.message.bytes", "65536")];
    let jobs = create_topic(&world, "jobs", 1, &settings).await;
    create_queue(&world, "mail", &["jobs"], &[("flowstone.hold.bytes", "0")]).await.expect("created");
    put_batch(&world, &jobs, 0, keyed(&[("key", "old")], &[])).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let old = worker.take(1).await;
    worker.settle(&old, JobOutcome::GiveBack).await;
    drop(worker);

    put_batch(&world, &jobs, 0, keyed(&[("key", "new")], &[])).await;
    for _ in 0..4 {
        put_batch(&world, &jobs, 0, keyed(&[("filler", &"-".repeat(40_000))], &[])).await;
    }
    until("compaction", async || match world.values(&jobs, 0).await.remove(0) {
        first if first == "new" => Ok(()),
        first => Err(first),
    })
    .await;
    // The queue has the old record in memory for a while.
    world.stop(1).await;
    world.ended(1).await;
    world.start(1).await;
    assert_eq!(values(&Worker::join(&world, 1, "mail").await.take(1).await), ["new"]);
    counted(&world, "removed", 1).await;
}
