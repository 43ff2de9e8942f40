//! Queues on offloaded, frozen and mirrored topics, and what their entries do to plain readers.

use std::sync::Arc;

use flowstone_api::mirrors_client::MirrorsClient;
use flowstone_client::{OffsetSpec, Position};
use flowstone_protocol::pb::JobOutcome;
use flowstone_protocol::{ErrorCode, pb};
use flowstone_test_worlds::single::now;

use crate::archive::support::{Fault, FaultyStore};
use crate::cluster::transactor::Transactor;
use crate::queues::support::*;
use crate::queues::world::{World, batch, soon, until};

#[tokio::test(flavor = "multi_thread")]
async fn offloaded_records_are_delivered_and_a_hanging_archive_holds_no_other_partition_up() {
    let (archive, mut world) = (tempfile::tempdir().expect("a folder"), World::places(1).await);
    let store = FaultyStore::new(archive.path());
    world.stores.insert(1, Arc::clone(&store) as _);
    world.set(1, "archive.url", &archive.path().to_string_lossy());
    // One read that kept its memory would stop all others.
    world.set(1, "limits.queue_cache_bytes", "16 KiB");
    world.start(1).await;
    client(&world).await.archive().enable().await.expect("the archive works");
    let jobs = create_topic(&world, "jobs", 2, &[("segment.bytes", "65536"), ("local.retention.bytes", "1")]).await;
    let old = put(&world, &jobs, &["old"]).await;
    until("offloaded segments", async || {
        let partition = world.described(1, "jobs").await.partitions.remove(0);
        if partition.local_start > Some(old) {
            return Ok(());
        }
        if partition.high_watermark < partition.archived_end.unwrap_or(0).max(old) + 5 {
            put(&world, &jobs, &[&"-".repeat(40_000)]).await;
        }
        Err(format!("{partition:?}"))
    })
    .await;
    create_queue(&world, "mail", &["jobs"], &[]).await.expect("created");

    store.strike(Fault::Hang, " get");
    let mut worker = Worker::join(&world, 1, "mail").await;
    worker.credit(1);
    for value in ["new", "newer"] {
        put_batch(&world, &jobs, 1, batch(&[value])).await;
        assert_eq!(values(&worker.delivered(1).await), [value]);
        worker.credit(1);
    }
    assert_eq!(worker.troubles, [], "the archive has not timed out");
    store.heal();
    assert_eq!(values(&worker.delivered(1).await), ["old"]);
}

#[tokio::test]
async fn queue_works_on_a_frozen_topic() {
    let (world, jobs) = mail(&[]).await;
    put(&world, &jobs, &["job"]).await;
    let freeze = pb::FreezeTopicsRequest { topics: vec!["jobs".into()], ..Default::default() };
    MirrorsClient::new(channel(&world, 1)).freeze_topics(freeze).await.expect("frozen");
    assert_refused(world.any().produce(&jobs, 0, batch(&["late"])).await, ErrorCode::TopicReadOnly, "frozen");
    let mut worker = Worker::join(&world, 1, "mail").await;
    let job = worker.take(1).await;
    let producer = Transactor::begin(&world, "worker", 60_000).await.expect("begun");
    assert_refused(worker.accept_in(producer.reference(), &job).await, ErrorCode::TopicReadOnly, "frozen");
    worker.accept(&job).await;
    finished(&world, "mail").await;
}

#[tokio::test]
async fn queue_on_a_mirror_takes_none_of_the_copiers_offsets() {
    let world = cluster(1, &[]).await;
    let mut mirrors = MirrorsClient::new(channel(&world, 1));
    let source =
        Some(pb::MirrorSource { cluster_id: "far".into(), topic: "jobs".into(), topic_id: vec![7; 16].into() });
    let create = pb::CreateMirrorTopicRequest {
        mirror: "far".into(),
        source,
        name: "jobs".into(),
        partitions: 1,
        ..Default::default()
    };
    let topic_id = mirrors.create_mirror_topic(create).await.expect("created").into_inner().topic.unwrap().topic_id;
    create_queue(&world, "mail", &["jobs"], &[]).await.expect("created");
    let mut worker = Worker::join(&world, 1, "mail").await;
    for (offset, value) in [(0_i64, "first"), (1, "second")] {
        let mut batches = batch(&[value]).to_vec();
        batches[..8].copy_from_slice(&offset.to_be_bytes());
        let request = pb::AppendCopiedRequest {
            topic_id: topic_id.clone(),
            expected_offset: offset,
            source_epoch: -1,
            previous_epoch: -1,
            batches: batches.into(),
            ..Default::default()
        };
        let mut results = mirrors.append_copied(futures::stream::iter([request])).await.expect("a stream").into_inner();
        assert_eq!(soon("a result", results.message()).await.unwrap().expect("a result").results[0].error, None);
        let job = worker.take(1).await;
        assert_eq!((job[0].value(), job[0].offset), (value, offset));
        worker.accept(&job).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_readers_notice_nothing_behind_whole_segments_of_entries() {
    for dense in ["always", "never"] {
        let world = cluster(1, &[("cluster.dense_offsets", dense)]).await;
        let settings = [("segment.bytes", "65536"), ("flowstone.key.index", "true"), ("retention.ms", "-1")];
        let jobs = create_topic(&world, "jobs", 1, &settings).await;
        create_queue(&world, "mail", &["jobs"], &[ORDERED]).await.expect("created");
        let keys: Vec<String> = (0..500).map(|key| key.to_string()).collect();
        let early: Vec<_> = keys.iter().map(|key| (key.as_str(), "early")).collect();
        let first = put_batch(&world, &jobs, 0, keyed(&early, &[])).await;
        let mut worker = Worker::join(&world, 1, "mail").await;
        // Each entry has 2 KB of keys.
        for _ in 0..60 {
            let jobs = worker.take(500).await;
            worker.settle(&jobs, JobOutcome::GiveBack).await;
        }
        let client = client(&world).await;
        let between = now() + 1;
        until("a later time", async || if now() > between { Ok(()) } else { Err(String::new()) }).await;
        let late = put_batch(&world, &jobs, 0, keyed(&[("7", "late")], &[])).await;
        assert_eq!(late == first + 500, dense == "always");

        let mut consumer = client.consumer().topic("jobs").build().await.expect("a consumer");
        consumer.seek("jobs", 0, first + 499).expect("assigned");
        for (value, offset) in [("early", first + 499), ("late", late)] {
            let record = soon("a record", consumer.next_record()).await.expect("a record").expect("readable");
            assert_eq!((&*record.value_text(), record.offset), (value, offset));
        }
        for (at, offset) in [(OffsetSpec::Timestamp(between), late), (OffsetSpec::FromEnd(2), first + 499)] {
            let found = client.admin().list_offsets(&[("jobs", 0, at)]).await.expect("found").remove(0);
            assert_eq!((found.offset, found.records), (offset, 501), "{at:?}");
        }
        let history = client.keys("jobs").history("7").await.expect("indexed");
        assert_eq!(Vec::from_iter(history.records().iter().map(|it| it.value_text())), ["early", "late"]);
        client.admin().reset_offsets("readers", &[Position::new("jobs", 0, first + 500)], false).await.expect("set");
        assert_eq!(client.admin().group_lag("readers").await.expect("known")[0].lag, 1);
    }
}
