//! What the destination shows of a copier's reports: in descriptions, metrics and the cluster's health.

use flowstone_client::Client;
use flowstone_client::mirror::Mirror;
use flowstone_protocol::pb;
use flowstone_test_worlds::single::get;

use super::{MIRROR, names, report, target};
use crate::support::{Target, client, cluster};
use crate::world::{World, present, until};

async fn described(client: &Client) -> Mirror {
    client.mirrors().describe(MIRROR).await.expect("answered").expect("a mirror")
}

/// Returns the values of a mirror's metric on all running brokers.
async fn metric(world: &World, name: &str) -> Vec<i64> {
    let (series, mut values) = (format!("flowstone_mirror_{name}{{mirror=\"{MIRROR}\"}} "), Vec::new());
    for broker in world.running.values() {
        let (_, text) = get(broker.admin_addr, "/metrics").await;
        values.extend(text.lines().filter_map(|line| line.strip_prefix(&series)?.parse::<i64>().ok()));
    }
    values
}

async fn problems(client: &Client) -> Vec<String> {
    let health = client.admin().cluster_health().await.expect("answered");
    assert!(health.causes.iter().all(|cause| !cause.what.contains("mirror")), "{health:?}");
    health.mirror_problems.into_iter().map(|problem| problem.what).collect()
}

fn partition(partition: i32, lag_offsets: i64, stopped: &str, skipped_offsets: u64) -> pb::MirrorPartition {
    pb::MirrorPartition { partition, lag_offsets, stopped: stopped.into(), skipped_offsets, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn age_grows_without_a_copier_and_outlives_elections_and_restarts() {
    let mut world = cluster(3, &[]).await;
    let client = client(&world).await;
    let topic = target(&client, "orders", 2).await;
    let new = described(&client).await;
    assert_eq!((new.synced_at_ms, new.lag_offsets, new.reported_at_ms), (None, None, None));
    assert_eq!(problems(&client).await, [""; 0]);

    let stored = present().get() - 600_000;
    report(&topic, stored, vec![partition(0, 3, "", 0), partition(1, 4, "", 0)]).await;
    assert_eq!(problems(&client).await, ["mirror `edge` was not synced for 10m"]);
    report(&topic, stored, vec![partition(1, 5, "why", 7), partition(2, 9, "no such partition", 9)]).await;
    // This one is too close to the stored one to be stored too.
    report(&topic, stored + 1_000, Vec::new()).await;
    let heard = described(&client).await;
    assert_eq!((heard.synced_at_ms, heard.lag_offsets), (Some(stored + 1_000), Some(8)));
    assert!(
        heard.problems[0].starts_with(r"slow\u{1b}[0mö") && heard.problems[0].len() <= 1_000,
        "{:?}",
        heard.problems
    );
    assert_eq!(problems(&client).await, ["mirror `edge` has 1 stopped partition(s)"]);

    assert_eq!(metric(&world, "access_problems").await, [0]);
    let problems_of_access = vec!["access: a".to_owned(), "other".to_owned()];
    let topics = vec![pb::MirrorTopicReport { topic_id: topic.id.clone(), ..Default::default() }];
    let request =
        pb::ReportMirrorRequest { mirror: MIRROR.into(), topics, problems: problems_of_access, ..Default::default() };
    client.mirrors().copying().report(request).await.expect("taken");
    assert_eq!(metric(&world, "access_problems").await, [1]);

    let mut age = 0;
    let controller = client.admin().describe_cluster().await.expect("described").controller.expect("elected");
    for lost in [vec![controller], vec![1, 2, 3]] {
        for id in world.ids().into_iter().filter(|id| lost.contains(id)) {
            world.kill(id).await;
        }
        if lost.len() == 3 {
            world.start_all(&lost).await;
        }
        age = until("a higher age on one broker", async || match metric(&world, "synced_age_seconds").await[..] {
            [now] if now > age => Ok(now),
            ref others => Err(format!("{others:?}")),
        })
        .await;
        let mirror = described(&client).await;
        assert!(age >= 600 && mirror.synced_age_ms >= 600_000, "{age} {mirror:?}");
        assert_eq!((mirror.synced_at_ms, mirror.lag_offsets, mirror.skipped_offsets), (Some(stored), None, 7));
        assert_eq!(mirror.topics[0].partitions[1].stopped.as_deref(), Some("why"));
        assert_eq!(metric(&world, "partitions_stopped").await, [1]);
        assert_eq!(metric(&world, "access_problems").await, [0; 0], "it is unknown without a report");
    }

    report(&topic, present().get() + 3_600_000, vec![partition(1, 0, "", 0)]).await;
    assert!(described(&client).await.synced_at_ms <= Some(present().get()), "a time in the future counts as now");
    assert_eq!(problems(&client).await, [""; 0]);
    client.mirrors().end(MIRROR, &names(&["orders"]), false).await.expect("promoted");
    assert!(described(&client).await.promoted);
    assert_eq!(metric(&world, "synced_age_seconds").await, [0; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits until a broker counts as dead"]
async fn recovery_of_a_partition_voids_all_earlier_syncs() {
    let mut world = cluster(3, &[]).await;
    let client = client(&world).await;
    let creation = pb::CreateMirrorTopicRequest { replication_factor: 2, ..Target::creation(MIRROR, "orders", 1) };
    let (topic, before) = (Target::create(&client, creation).await, present().get());
    assert_eq!(topic.copy(0, 0, &["a"]).await, Ok(1));
    report(&topic, before, Vec::new()).await;
    let replicas = world.described(1, "orders").await.partitions.remove(0).replicas;
    world.stop(replicas[0]).await;
    until("the recovery", async || {
        client.admin().recover_partition("orders", 0, replicas[1]).await.map_err(|error| error.to_string())
    })
    .await;
    report(&topic, before, Vec::new()).await;
    assert_eq!(described(&client).await.synced_at_ms, None);

    assert_eq!(topic.copy(0, 1, &["b"]).await, Ok(2));
    let after = present().get();
    report(&topic, after, Vec::new()).await;
    assert_eq!(described(&client).await.synced_at_ms, Some(after));
}
