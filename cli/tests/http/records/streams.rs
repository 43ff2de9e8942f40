//! Tests reads that wait: long polls and server-sent events.

use std::time::{Duration, Instant};

use flowstone_test_support::until;
use serde_json::json;

use super::{cursor, next, numbers, read, take, topic, write_numbers};
use crate::support::Cluster;

#[tokio::test]
async fn long_poll_ends_with_the_first_record_or_after_its_wait() {
    let cluster = Cluster::open();
    let (api, topic) = (cluster.api(1), topic(&cluster.api(1), 2).await);
    let began = Instant::now();
    let empty = read(&api, &topic, "from=end&wait=300ms").await;
    assert!(numbers(&empty).is_empty() && began.elapsed() >= Duration::from_millis(300));

    let query = format!("wait=50s&cursor={}", cursor(&empty));
    let (page, ()) = tokio::join!(read(&api, &topic, &query), write_numbers(&api, &topic, 7..8, 2));
    assert!(numbers(&page) == [7] && began.elapsed() < Duration::from_secs(50));
}

#[tokio::test]
async fn stream_follows_into_new_partitions_and_ends_with_the_topic() {
    let cluster = Cluster::open();
    let (api, topic) = (cluster.api(2), topic(&cluster.api(2), 2).await);
    write_numbers(&api, &topic, 0..4, 2).await;
    let mut events = api.events(&format!("{topic}/records")).await;
    assert_eq!(take(&mut events, 4).await.0, [0, 1, 2, 3]);
    write_numbers(&api, &topic, 4..5, 2).await;
    assert_eq!(take(&mut events, 1).await.0, [4]);

    api.send_json("PATCH", &topic, json!({"partitions": 3})).await.ok();
    let path = format!("{topic}/value?partition=2");
    until("the new partition takes a record", async || api.send("POST", &path, "5").await.status == 200).await;
    assert_eq!(take(&mut events, 1).await.0, [5]);
    api.delete(&topic).await.ok();
    assert_eq!(next(&mut events).await.data["error"]["code"], "UNKNOWN_TOPIC");
    assert!(events.next().await.is_none());
}

#[tokio::test]
async fn stream_begins_with_a_cursor_and_ends_at_its_limit_or_range() {
    let cluster = Cluster::open();
    let (api, topic) = (cluster.api(3), topic(&cluster.api(3), 2).await);
    let path = format!("{topic}/records?from=end&limit=3");
    let first = api.events(&path).await.next().await.expect("an event");
    assert_eq!((first.name.as_str(), first.id.as_deref()), ("progress", first.data["start"].as_str()));
    write_numbers(&api, &topic, 0..5, 2).await;

    let mut id = first.id.expect("an id");
    for (path, expected, reason) in [(path.clone(), &[0, 1, 2][..], "limit"), (path + "&until=end", &[3, 4], "end")] {
        let mut events = api.header("last-event-id", &id).events(&path).await;
        assert_eq!(take(&mut events, expected.len()).await.0, expected);
        let end = next(&mut events).await;
        assert_eq!((end.name.as_str(), end.data["reason"].as_str()), ("end", Some(reason)));
        assert!(events.next().await.is_none());
        id = end.id.expect("an id");
    }
}

#[tokio::test]
async fn stream_with_a_rate_skips_to_the_newest_records() {
    let cluster = Cluster::open();
    let (api, topic) = (cluster.api(1), topic(&cluster.api(1), 1).await);
    let mut events = api.events(&format!("{topic}/records?rate=10&limit=20")).await;
    write_numbers(&api, &topic, 0..1_000, 1).await;
    assert_eq!(take(&mut events, 20).await.0, Vec::from_iter((0..10).chain(990..1_000)));
    assert_eq!(next(&mut events).await.data["progress"]["skipped"], 980);
}
