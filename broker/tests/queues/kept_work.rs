//! What queues and tables keep with default settings, and which jobs run after deletions and restores.

use flowstone_client::admin::UndeleteQueue;
use flowstone_client::archive::RestoreTopic;
use flowstone_protocol::pb::JobOutcome;
use flowstone_protocol::{ErrorCode, pb};
use flowstone_test_support::until;
use flowstone_test_worlds::QUICK_UPKEEP;

use crate::queues::holding::{moved_log_start, refusal};
use crate::queues::monitoring::noted;
use crate::queues::support::*;
use crate::queues::undeleting::{KEEPS, commit_offset_of, undelete_as};
use crate::queues::world::{Topic, World, soon};

const OVERDUE: &str = "flowstone.hold.overdue.bytes";

/// Makes all records of these topics expire, and waits until retention has run after that.
async fn expire(world: &World, topics: &[&str]) {
    for topic in topics {
        alter_topic(world, topic, &[("retention.ms", "1")]).await;
    }
    retention_has_run(world).await;
}

async fn retention_has_run(world: &World) {
    let witness = create_topic(world, "witness", 1, &[("retention.ms", "1")]).await;
    put(world, &witness, &["expires"]).await;
    moved_log_start(world, "witness").await;
}

async fn log_start(world: &World, topic: &str) -> i64 {
    world.described(1, topic).await.partitions[0].log_start
}

async fn work(world: &World, queue: &str, wanted: &[&str], outcome: JobOutcome) {
    let mut worker = Worker::join(world, 1, queue).await;
    let taken = worker.take(wanted.len() as u32).await;
    assert_eq!(values(&taken), wanted);
    worker.settle(&taken, outcome).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_waits_for_a_default_queue_a_deleted_queue_a_table_and_dead_letters() {
    let world = cluster(1, &[KEEPS, QUICK_UPKEEP]).await;
    let mut topics: Vec<Topic> = Vec::new();
    for name in ["jobs", "of-deleted", "of-table", "dead"] {
        topics.push(create_topic(&world, name, 1, &[]).await);
    }
    create_queue(&world, "mail", &["jobs"], &[(DEAD_LETTERS, "dead")]).await.expect("created");
    create_queue(&world, "deleted", &["of-deleted"], &[("flowstone.hold.bytes", "1")]).await.expect("created");
    delete_queue(&world, "deleted").await;
    let read = put(&world, &topics[2], &["read"]).await;
    commit_offset_of(&world, "tables.orders", &topics[2], read + 1).await;
    for topic in &topics {
        put(&world, topic, &["first"]).await;
        put(&world, topic, &[&"-".repeat(6_000)]).await;
    }
    // The note shows that the table's hold is stored.
    alter_topic(&world, "of-table", &[(OVERDUE, "10000"), ("cleanup.policy", "compact,delete")]).await;
    noted(&world, &["the table of group `tables.orders` holds 6"]).await;
    let set = entries(&[("topic.retention.ms", "1")]);
    let shorten = pb::AlterClusterConfigRequest { set, ..Default::default() };
    soon("a default", world.any().admin.alter_cluster_config(shorten)).await.expect("set");

    assert_eq!(moved_log_start(&world, "of-table").await, read + 1);
    retention_has_run(&world).await;
    for name in ["jobs", "of-deleted", "dead"] {
        assert_eq!(log_start(&world, name).await, 0, "{name}");
    }

    // Each of these ends a hold.
    let purge = pb::PurgeQueueRequest { name: "deleted".into(), ..Default::default() };
    soon("a purge", calls(&world).purge_queue(purge)).await.expect("purged");
    alter_topic(&world, "dead", &[("retention.ms", "1")]).await;
    client(&world).await.admin().delete_group("tables.orders").await.expect("deleted");
    moved_log_start(&world, "of-deleted").await;
    moved_log_start(&world, "dead").await;
    until("the end of the table's hold", async || log_start(&world, "of-table").await > read + 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_overdue_bytes_fill_a_default_hold_and_a_table_gives_way() {
    let world = cluster(1, &[]).await;
    let jobs = create_topic(&world, "jobs", 1, &[(OVERDUE, "1000")]).await;
    let orders = create_topic(&world, "orders", 1, &[(OVERDUE, "1000")]).await;
    create_queue(&world, "mail", &["jobs"], &[]).await.expect("created");
    commit_offset_of(&world, "tables.orders", &orders, 0).await;
    let large = "-".repeat(2_000);
    for topic in [&jobs, &jobs, &orders] {
        put(&world, topic, &[&large]).await;
    }

    expire(&world, &["jobs", "orders"]).await;
    assert_refused(refusal(&world, &jobs).await, ErrorCode::QueueFull, OVERDUE);
    noted(&world, &["it is full"]).await;
    assert_eq!(log_start(&world, "jobs").await, 0);
    moved_log_start(&world, "orders").await;
    work(&world, "mail", &[&large, &large], JobOutcome::Accept).await;
    put(&world, &jobs, &["next"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_waits_for_unfinished_jobs() {
    let world = cluster(1, &[QUICK_UPKEEP]).await;
    let settings = [("cleanup.policy", "compact"), ("segment.bytes", "65536"), ("max.message.bytes", "65536")];
    let jobs = create_topic(&world, "jobs", 1, &settings).await;
    let witness = create_topic(&world, "witness", 1, &settings).await;
    create_queue(&world, "mail", &["jobs"], &[]).await.expect("created");
    let filler = "-".repeat(40_000);
    for topic in [&jobs, &witness] {
        put_batch(&world, topic, 0, keyed(&[("key", "old"), ("key", "new")], &[])).await;
        for _ in 0..4 {
            put_batch(&world, topic, 0, keyed(&[("filler", &filler)], &[])).await;
        }
    }
    until("compaction", async || world.values(&witness, 0).await[0] == "new").await;
    work(&world, "mail", &["old", "new", &filler, &filler, &filler, &filler], JobOutcome::Accept).await;
    until("compaction of finished jobs", async || world.values(&jobs, 0).await[0] == "new").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn renamed_queue_retries_its_letters_and_not_those_of_its_successor() {
    let world = cluster(1, &[KEEPS]).await;
    let jobs = create_topic(&world, "jobs", 1, &[]).await;
    create_topic(&world, "dead", 1, &[]).await;
    for value in ["of the first", "of the second"] {
        let settings = [(DEAD_LETTERS, "dead"), ("share.auto.offset.reset", "latest")];
        create_queue(&world, "mail", &["jobs"], &settings).await.expect("created");
        put(&world, &jobs, &[value]).await;
        work(&world, "mail", &[value], JobOutcome::Reject).await;
        finished(&world, "mail").await;
        if value == "of the first" {
            delete_queue(&world, "mail").await;
        }
    }
    let admin = client(&world).await.admin();
    admin.undelete_queue(UndeleteQueue::new("mail").new_name("mail-old")).await.expect("back");

    let plan = admin.plan_retry("mail-old", |_| true).await.expect("planned");
    assert_eq!(Vec::from_iter(plan.sample.iter().map(|letter| letter.offset)), [0]);
    assert_eq!(admin.retry_dead_letters(&plan).await.expect("retried").retried, 1);
    let refusals = admin.plan_retry("mail", |_| true).await.expect("planned").expected.refusals;
    assert!(refusals.len() == 1 && refusals[0].reason.contains("of queue `mail-old`"), "{refusals:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_and_its_restored_copy_run_each_job_once_in_either_order() {
    for restores_first in [true, false] {
        let archive = tempfile::tempdir().expect("a folder");
        let world = cluster(1, &[KEEPS, ("archive.url", &archive.path().to_string_lossy())]).await;
        let client = client(&world).await;
        client.archive().enable().await.expect("the archive works");
        let jobs = create_topic(&world, "jobs", 1, &[]).await;
        create_queue(&world, "mail", &["jobs"], &[]).await.expect("created");
        put(&world, &jobs, &["saved"]).await;
        soon("a backup", client.archive().create_backup()).await.expect("made");
        put(&world, &jobs, &["newer"]).await;
        world.any().delete("jobs").await.expect("deleted");

        let restore = async || {
            soon("a restore", client.archive().restore_topic(RestoreTopic::new("jobs"))).await.expect("restored");
        };
        if restores_first {
            restore().await;
            work(&world, "mail", &["saved"], JobOutcome::Accept).await;
            undelete_as(&world, "jobs", "jobs-old", false).await.expect("back");
            work(&world, "mail", &["newer"], JobOutcome::Accept).await;
        } else {
            undelete_as(&world, "jobs", "jobs-old", false).await.expect("back");
            work(&world, "mail", &["saved", "newer"], JobOutcome::Accept).await;
            restore().await;
        }
        finished(&world, "mail").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_purges_only_the_deleted_queue_that_holds_overdue_jobs() {
    let mut world = cluster(1, &[KEEPS]).await;
    for name in ["overdue", "recent"] {
        put(&world, &create_topic(&world, name, 1, &[]).await, &["job"]).await;
        create_queue(&world, name, &[name], &[]).await.expect("created");
        delete_queue(&world, name).await;
    }
    expire(&world, &["overdue"]).await;
    world.stop(1).await;
    world.set(1, "storage.free_bytes_min", "1000 TiB");
    world.start(1).await;
    let kept = async || {
        let listed = calls(&world).list_deleted_queues(pb::ListDeletedQueuesRequest::default()).await;
        Vec::from_iter(listed.expect("listed").into_inner().queues.into_iter().map(|queue| queue.name))
    };
    until("the purge", async || kept().await == ["recent"]).await;
    moved_log_start(&world, "overdue").await;
}
