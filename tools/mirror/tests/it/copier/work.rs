//! The work that a copier causes, counted at the brokers.

use flowstone_client::NewTopic;
use flowstone_test_worlds::single::get;

use super::{file, run, sync};
use crate::support::{client, cluster, records, send};
use crate::world::{World, until};

const PARTITIONS: i32 = 40;

/// Returns the sum of the series whose lines begin with `start`.
async fn sum(world: &World, start: &str) -> i64 {
    let (_, metrics) = get(world.running[&1].admin_addr, "/metrics").await;
    let lines = metrics.lines().filter(|line| line.starts_with(start));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>() as i64
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_cost_no_calls_of_their_own_at_a_start_and_no_visits_at_rest() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    from.admin().create_topic(NewTopic::new("t").partitions(PARTITIONS)).await.unwrap();
    for partition in 0..PARTITIONS {
        send(&from, "t", partition, &["first"]).await.unwrap();
    }
    let file = file(&source, &destination, "");
    let copier = run(&file);
    sync(&to).await;
    drop(copier);

    // A new copier compares the last records of each partition.
    let lookups = async || sum(&destination, "flowstone_requests_total{api=\"ListOffsets\"").await;
    let before = lookups().await;
    let _copier = run(&file);
    sync(&to).await;
    sync(&to).await;
    let made = lookups().await - before;
    assert!((1..i64::from(PARTITIONS) / 2).contains(&made), "{made} lookups");

    // Each round waits for a fetch of all partitions.
    let visits = async || sum(&source, "flowstone_kafka_fetch_visited_partitions_total").await;
    let before = visits().await;
    for _ in 0..3 {
        sync(&to).await;
    }
    assert!(before > 0 && visits().await - before < i64::from(PARTITIONS));

    send(&from, "t", 7, &["second"]).await.unwrap();
    until("the new record", async || (records(&to, "t", 7).await.len() == 2).then_some(()).ok_or_else(String::new))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn source_without_room_for_a_session_is_copied_all_the_same() {
    let (source, destination) = tokio::join!(cluster(1, &[("limits.kafka_fetch_sessions", "1")]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    from.admin().create_topic(NewTopic::new("t").partitions(2)).await.unwrap();
    let _copier = run(&file(&source, &destination, ""));
    for count in 1..=2 {
        for partition in 0..2 {
            send(&from, "t", partition, &["value"]).await.unwrap();
        }
        sync(&to).await;
        assert_eq!([records(&to, "t", 0).await.len(), records(&to, "t", 1).await.len()], [count; 2]);
    }
    assert!(sum(&source, "flowstone_kafka_fetch_sessions_refused_total").await > 0);
}
