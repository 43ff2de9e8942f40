//! The metrics of queues, and their notes in the cluster's health.

use std::collections::BTreeSet;

use flowstone_protocol::pb::{self, JobOutcome};
use flowstone_protocol::{Compression, RecordBatchBuilder, Timestamp};
use flowstone_test_worlds::single::get;

use crate::queues::support::{
    DEAD_LETTERS, Worker, alter_queue, cluster, create_queue, create_topic, delete_queue, mail, metric, put, put_batch,
};
use crate::queues::world::{LEADERS_STAY, World, present, until};

/// Waits until a broker's series of the metric `flowstone_queue_` + `part` add up to `wanted`.
pub(super) async fn shows(world: &World, broker: i32, part: &[&str], wanted: u64) {
    let name = format!("flowstone_queue_{}", part[0]);
    until(&name, async || match metric(world, broker, &[&name, part[part.len() - 1]]).await {
        found if found == wanted => Ok(()),
        found => Err(format!("{found} instead of {wanted}")),
    })
    .await;
}

async fn series(world: &World) -> Vec<String> {
    let (_, text) = get(world.running[&1].admin_addr, "/metrics").await;
    text.lines().filter(|line| line.starts_with("flowstone_queue_")).map(str::to_owned).collect()
}

/// Waits until the notes about queues are as many as `parts`, and each has its part.
pub(super) async fn noted(world: &World, parts: &[&str]) {
    until("the notes", async || {
        let mut notes = world.any().health().await.map_err(|error| error.to_string())?.notes;
        notes.retain(|note| note.kind == "queues");
        let is_wanted = notes.len() == parts.len() && notes.iter().zip(parts).all(|(it, part)| it.what.contains(part));
        if is_wanted { Ok(()) } else { Err(format!("{notes:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_show_a_backlog_and_go_with_their_queue() {
    const NAME: &str = r#"mail "1" \"#;
    let world = cluster(1, &[]).await;
    let jobs = create_topic(&world, "jobs", 1, &[]).await;
    let mut old = RecordBatchBuilder::new(Compression::None);
    for _ in 0..5 {
        old.append(Timestamp::new(present().get() - 3_600_000), None, Some(b"job"), []).expect("it fits");
    }
    put_batch(&world, &jobs, 0, old.build()).await;
    create_queue(&world, NAME, &["jobs"], &[("flowstone.hold.bytes", "1GiB"), ("flowstone.drop.failed", "true")])
        .await
        .expect("created");
    shows(&world, 1, &["lag"], 5).await;
    let age = metric(&world, 1, &["flowstone_queue_oldest_open_seconds"]).await;
    assert!((3_600..3_700).contains(&age), "{age}, without a worker");

    let mut worker = Worker::join(&world, 1, NAME).await;
    let taken = worker.take(4).await;
    worker.accept(&taken[..2]).await;
    worker.settle(&taken[2..3], JobOutcome::Reject).await;
    shows(&world, 1, &["lag"], 2).await;
    shows(&world, 1, &["open{", "locked"], 1).await;
    shows(&world, 1, &["deliveries_total"], 4).await;
    shows(&world, 1, &["finished_total", "accepted"], 2).await;
    shows(&world, 1, &["finished_total", "dropped"], 1).await;

    let lines = series(&world).await;
    assert!(lines.contains(&r#"flowstone_queue_lag{queue="mail \"1\" \\",topic="jobs"} 2"#.to_owned()), "{lines:?}");
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operate/monitoring.md")).expect("a page");
    let documented: BTreeSet<&str> = page.split('`').filter(|word| word.starts_with("flowstone_queue_")).collect();
    // The next test has the metric of a missing topic.
    let shown = lines.iter().filter_map(|line| line.split('{').next()).chain(["flowstone_queue_topic_missing"]);
    assert_eq!(documented, shown.collect());
    delete_queue(&world, NAME).await;
    assert_eq!(series(&world).await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_without_its_topic_has_a_note_and_a_metric_instead_of_a_lag() {
    let (world, _) = mail(&[]).await;
    world.any().delete("jobs").await.expect("deleted");
    noted(&world, &["the topic `jobs` of queue `mail` was deleted"]).await;
    assert_eq!(series(&world).await, [r#"flowstone_queue_topic_missing{queue="mail",topic="jobs"} 1"#]);
    create_topic(&world, "jobs", 1, &[]).await;
    noted(&world, &[]).await;
    shows(&world, 1, &["topic_missing"], 0).await;
    let remove_topics = vec!["jobs".into()];
    alter_queue(&world, pb::AlterQueueRequest { name: "mail".into(), remove_topics, ..Default::default() }).await;
    noted(&world, &["queue `mail` reads no topic"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_dead_letters_reach_the_metrics_and_the_controller_until_their_topic_exists() {
    let world = cluster(3, &[LEADERS_STAY]).await;
    let jobs = create_topic(&world, "jobs", 1, &[]).await;
    let leader = world.leader(1, "__cluster_metadata", 0).await % 3 + 1;
    world.hand_over("jobs", 0, leader).await;
    create_topic(&world, "dead", 1, &[]).await;
    create_queue(&world, "mail", &["jobs"], &[(DEAD_LETTERS, "dead")]).await.expect("created");
    noted(&world, &[]).await;
    world.any().delete("dead").await.expect("deleted");
    let missing = "`dead` of queue `mail` does not exist";
    noted(&world, &[missing]).await;

    put(&world, &jobs, &["bad"]).await;
    let mut worker = Worker::join(&world, leader, "mail").await;
    let taken = worker.take(1).await;
    worker.settle(&taken, JobOutcome::Reject).await;
    shows(&world, leader, &["stalled_partitions"], 1).await;
    shows(&world, leader, &["open{", "dying"], 1).await;
    noted(&world, &["queue `mail` is stalled in 1 partition (jobs/0): dead letters cannot be written", missing]).await;

    create_topic(&world, "dead", 1, &[]).await;
    shows(&world, leader, &["finished_total", "dead_letter"], 1).await;
    shows(&world, leader, &["stalled_partitions"], 0).await;
    noted(&world, &[]).await;
}
