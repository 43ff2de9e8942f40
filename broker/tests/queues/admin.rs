//! Creating, changing, listing and deleting queues.

mod copying;
mod leaders;
mod seeking;

use flowstone_client::{ErrorCode as ClientCode, Position};
use flowstone_protocol::{Compression, Error, ErrorCode, RecordBatchBuilder, Timestamp, pb};

use crate::queues::support::{
    DEAD_LETTERS, LOCK, ORDERED, Worker, assert_refused, calls, client, cluster, create_queue, create_topic,
    delete_queue, described, entries, first_partition, mail, put, put_batch, values,
};
use crate::queues::world::{World, error_of, present, soon, until};

const STARTS_AT: &str = "share.auto.offset.reset";

async fn alter(world: &World, request: pb::AlterQueueRequest) -> Result<pb::QueueDefinition, Error> {
    let altered = soon("a change", calls(world).alter_queue(request)).await.map_err(error_of)?;
    Ok(altered.into_inner().queue.expect("described"))
}

fn change(name: &str, set: &[(&str, &str)]) -> pb::AlterQueueRequest {
    pb::AlterQueueRequest { name: name.into(), set: entries(set), ..Default::default() }
}

async fn delete(world: &World, name: &str) -> Result<(), Error> {
    let request = pb::DeleteQueueRequest { name: name.into(), force: false, now: false };
    soon("a deletion", calls(world).delete_queue(request)).await.map(drop).map_err(error_of)
}

async fn describe(world: &World, name: &str) -> Result<pb::DescribeQueueResponse, Error> {
    let request = pb::DescribeQueueRequest { name: name.into(), open_jobs_max: 10 };
    soon("a description", calls(world).describe_queue(request)).await.map(|it| it.into_inner()).map_err(error_of)
}

async fn list(world: &World, with_figures: bool) -> Result<Vec<pb::QueueListing>, Error> {
    let listed = soon("a list", calls(world).list_queues(pb::ListQueuesRequest { with_figures })).await;
    listed.map(|listed| listed.into_inner().queues).map_err(error_of)
}

async fn names(world: &World) -> Vec<String> {
    list(world, false).await.expect("listed").into_iter().map(|it| it.queue.expect("described").name).collect()
}

fn set_keys(queue: &pb::QueueDefinition) -> Vec<String> {
    let set = queue.configs.iter().filter(|config| config.source() != pb::ConfigSource::Default);
    set.map(|config| format!("{}={}", config.key, config.value)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn creation_stores_canonical_settings_once_and_they_survive_a_restart() {
    let mut world = cluster(1, &[]).await;
    create_topic(&world, "jobs", 2, &[]).await;
    let request = pb::CreateQueueRequest {
        name: "mail".into(),
        topics: vec!["jobs".into(), "jobs".into()],
        configs: entries(&[(LOCK, "1m"), ("flowstone.backoff.ms", "0")]),
        validate_only: true,
        request_id: (1..=16).collect(),
    };
    let create = async |request| {
        let created = calls(&world).create_queue(request).await.map_err(error_of)?;
        Ok::<_, Error>(created.into_inner().queue.expect("described"))
    };
    let planned = create(request.clone()).await.expect("valid");
    assert!(names(&world).await.is_empty());
    let request = pb::CreateQueueRequest { validate_only: false, ..request };
    let created = create(request.clone()).await.expect("created");
    assert_eq!((&planned.configs, created.topics.len()), (&created.configs, 1));
    let stored = [
        "errors.deadletterqueue.copy.record.enable=true",
        "flowstone.backoff.ms=0",
        "share.auto.offset.reset=earliest",
        "share.isolation.level=read_committed",
        "share.record.lock.duration.ms=60000",
    ];
    assert_eq!(set_keys(&created), stored);
    assert_eq!(create(request.clone()).await, Ok(created.clone()), "a repeat");
    let other_name = pb::CreateQueueRequest { name: "other".into(), ..request };
    assert_refused(create(other_name).await, ErrorCode::InvalidRequest, "`request_id`");
    assert_refused(create_queue(&world, "mail", &["jobs"], &[]).await, ErrorCode::QueueAlreadyExists, "exists");

    world.stop(1).await;
    world.start(1).await;
    assert_eq!(described(&world, "mail", |_| true).await.queue, Some(created));
}

#[tokio::test(flavor = "multi_thread")]
async fn oldest_timestamp_is_that_of_the_first_unfinished_record_in_its_batch() {
    let (world, jobs) = mail(&[]).await;
    let times = [3, 2, 1].map(|hours| present().get() - hours * 3_600_000);
    let mut batch = RecordBatchBuilder::new(Compression::Lz4);
    for time in times {
        batch.append(Timestamp::new(time), None, Some(b"job"), []).expect("fits");
    }
    put_batch(&world, &jobs, 0, batch.build()).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    for (time, lag) in times.into_iter().zip([3, 2, 1]) {
        let queue = described(&world, "mail", |it| it.figures.is_some_and(|figures| figures.lag == lag)).await;
        assert_eq!(queue.figures.and_then(|figures| figures.oldest_timestamp), Some(time));
        let taken = worker.take(1).await;
        worker.accept(&taken).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_names_topics_and_settings_are_refused() {
    let (world, _) = mail(&[]).await;
    let long = "x".repeat(100_000);
    for name in ["", "a\nb", &long] {
        assert_refused(create_queue(&world, name, &["jobs"], &[]).await, ErrorCode::InvalidGroup, "a queue's name");
        assert_refused(describe(&world, name).await, ErrorCode::UnknownQueue, "no queue");
    }
    for (topics, code) in [
        (&[][..], ErrorCode::InvalidRequest),
        (&["jobs", "missing"], ErrorCode::UnknownTopic),
        (&[&long], ErrorCode::UnknownTopic),
        (&["__cluster_metadata"], ErrorCode::InternalTopic),
    ] {
        assert_refused(create_queue(&world, "new", topics, &[]).await, code, "");
    }
    for (settings, part) in [
        (&[(LOCK, "10ms")][..], "between 1s and 1h"),
        (&[(LOCK, "5s"), (LOCK, "6s")], "twice"),
        (&[("share.record.lock.duration", "5s")], "did you mean `share.record.lock.duration.ms`"),
        (&[(STARTS_AT, "by_duration:1h")], "ISO 8601"),
        (&[(&long, "1")], "limit"),
        (&[(DEAD_LETTERS, &long)], "limit"),
    ] {
        assert_refused(create_queue(&world, "new", &["jobs"], settings).await, ErrorCode::InvalidConfig, part);
        assert_refused(alter(&world, change("mail", settings)).await, ErrorCode::InvalidConfig, part);
    }
    assert_refused(alter(&world, change("mail", &[ORDERED])).await, ErrorCode::InvalidConfig, "has a topic");
    assert_refused(alter(&world, change("new", &[])).await, ErrorCode::UnknownQueue, "`new`");
    assert_refused(delete(&world, "new").await, ErrorCode::UnknownQueue, "`new`");
    assert_eq!(names(&world).await, ["mail"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letter_topic_must_keep_every_record_and_must_not_lead_back() {
    let (world, _) = mail(&[(DEAD_LETTERS, "dead")]).await;
    create_topic(&world, "compacted", 1, &[("cleanup.policy", "compact")]).await;
    create_topic(&world, "indexed", 1, &[("flowstone.key.index", "true"), ("retention.ms", "-1")]).await;
    for (topic, code, part) in [
        ("compacted", ErrorCode::InvalidConfig, "is compacted"),
        ("indexed", ErrorCode::InvalidConfig, "index"),
        ("jobs", ErrorCode::InvalidConfig, "read by the queue"),
        ("__consumer_offsets", ErrorCode::InvalidConfig, "own topics"),
    ] {
        assert_refused(create_queue(&world, "new", &["jobs"], &[(DEAD_LETTERS, topic)]).await, code, part);
        assert_refused(alter(&world, change("mail", &[(DEAD_LETTERS, topic)])).await, code, part);
    }

    let (mut admin, compact) = (world.any().admin, entries(&[("cleanup.policy", "compact")]));
    let create = pb::CreateTopicRequest { name: "dead".into(), configs: compact.clone(), ..Default::default() };
    assert_refused(admin.create_topic(create).await.map_err(error_of), ErrorCode::InvalidConfig, "queue `mail`");
    create_topic(&world, "dead", 1, &[]).await;
    let compacting = pb::AlterTopicRequest { name: "dead".into(), set: compact, ..Default::default() };
    assert_refused(admin.alter_topic(compacting).await.map_err(error_of), ErrorCode::InvalidConfig, "queue `mail`");
    let set = entries(&[("topic.cleanup.policy", "compact")]);
    let inherited = admin.alter_cluster_config(pb::AlterClusterConfigRequest { set, ..Default::default() }).await;
    assert_refused(inherited.map_err(error_of), ErrorCode::InvalidConfig, "queue `mail`");

    create_topic(&world, "lost", 1, &[]).await;
    create_queue(&world, "retries", &["dead"], &[(DEAD_LETTERS, "lost")]).await.expect("a chain");
    let back = create_queue(&world, "last", &["lost"], &[(DEAD_LETTERS, "jobs")]).await;
    assert_refused(back, ErrorCode::InvalidConfig, "queue `retries`");
    let added = pb::AlterQueueRequest { add_topics: vec!["lost".into()], ..change("mail", &[]) };
    assert_refused(alter(&world, added).await, ErrorCode::InvalidConfig, "circle");
}

#[tokio::test(flavor = "multi_thread")]
async fn added_topic_begins_where_the_settings_say_and_a_removed_one_is_forgotten() {
    let (world, jobs) = mail(&[]).await;
    let extra = create_topic(&world, "extra", 1, &[]).await;
    put(&world, &extra, &["old"]).await;
    put(&world, &jobs, &["a"]).await;
    for (name, starts_at, lag) in
        [("now", "latest", 0), ("hour", "by_duration:PT1H", 1), ("zero", "by_duration:PT0S", 0)]
    {
        create_queue(&world, name, &["extra"], &[(STARTS_AT, starts_at)]).await.expect("created");
        assert_eq!(describe(&world, name).await.expect("described").partitions[0].lag, lag, "{starts_at}");
    }
    let mut worker = Worker::join(&world, 1, "mail").await;
    let taken = worker.take(1).await;
    worker.accept(&taken).await;

    let swap = |add: &str, remove: &str| pb::AlterQueueRequest {
        add_topics: vec![add.into()],
        remove_topics: vec![remove.into()],
        ..change("mail", &[])
    };
    assert_refused(alter(&world, swap("jobs", "jobs")).await, ErrorCode::InvalidRequest, "both added and removed");
    let latest = pb::AlterQueueRequest { unset: vec![STARTS_AT.into()], ..swap("extra", "jobs") };
    let altered = alter(&world, latest).await.expect("changed");
    assert_eq!(altered.topics.iter().map(|topic| &topic.name).collect::<Vec<_>>(), ["extra"]);
    put(&world, &extra, &["new"]).await;
    assert_eq!(values(&worker.take(1).await), ["new"]);
    let earliest = pb::AlterQueueRequest { set: entries(&[(STARTS_AT, "earliest")]), ..swap("jobs", "extra") };
    alter(&world, earliest).await.expect("changed");
    assert_eq!(values(&worker.take(1).await), ["a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_waits_for_the_last_worker_and_the_next_queue_of_that_name_begins_again() {
    let (world, jobs) = mail(&[]).await;
    put(&world, &jobs, &["a"]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let taken = worker.take(1).await;
    worker.accept(&taken).await;
    assert_refused(delete(&world, "mail").await, ErrorCode::GroupNotEmpty, "`tester`");
    drop(worker);
    until("the deletion", async || delete(&world, "mail").await.map_err(|error| error.to_string())).await;
    assert_refused(describe(&world, "mail").await, ErrorCode::UnknownQueue, "`mail`");
    create_queue(&world, "mail", &["jobs"], &[]).await.expect("created");
    assert_eq!(values(&Worker::join(&world, 1, "mail").await.take(1).await), ["a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_topic_stays_in_its_queue_and_its_successor_is_read_from_the_start() {
    let world = cluster(1, &[]).await;
    let jobs = create_topic(&world, "jobs", 1, &[]).await;
    put(&world, &jobs, &["a", "b"]).await;
    create_queue(&world, "mail", &["jobs"], &[(STARTS_AT, "latest")]).await.expect("created");
    world.any().delete("jobs").await.expect("deleted");
    let without = describe(&world, "mail").await.expect("described");
    let topics = without.queue.expect("described").topics;
    assert_eq!((topics[0].name.as_str(), topics[0].topic_id.len(), without.partitions.len()), ("jobs", 0, 0));
    let jobs = create_topic(&world, "jobs", 1, &[]).await;
    put(&world, &jobs, &["x", "y", "z"]).await;
    assert_eq!(first_partition(&world, "mail", |_| true).await.lag, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn name_is_a_queue_or_a_consumer_group() {
    let (world, _) = mail(&[]).await;
    let (client, positions) = (client(&world).await, [Position::new("jobs", 0, 0)]);
    client.admin().reset_offsets("billing", &positions, false).await.expect("committed");
    assert_refused(create_queue(&world, "billing", &["jobs"], &[]).await, ErrorCode::InvalidGroup, "consumer group");

    let refused = client.admin().reset_offsets("mail", &positions, false).await.expect_err("a queue");
    assert_eq!(refused.code(), ClientCode::QueueAlreadyExists);
    let joining = client.group("mail").topic("jobs").join();
    assert_eq!(soon("a refusal", joining).await.expect_err("a queue").code(), ClientCode::QueueAlreadyExists);

    delete_queue(&world, "mail").await;
    client.admin().reset_offsets("mail", &positions, false).await.expect("the name is free");
}
