//! Tests writes and streams while brokers die.

use std::cell::Cell;

use flowstone_test_support::until;
use rustix::process::Signal;
use serde_json::json;

use super::{next, numbers, read, take, topic, write_numbers};
use crate::support::{Api, Cluster};

async fn leader(api: &Api, topic: &str) -> usize {
    let leader = async || api.get(topic).await.json()["partitions"][0]["leader"].as_u64();
    until("a leader", leader).await as usize
}

#[tokio::test]
async fn death_of_the_leader_that_serves_a_stream_loses_and_repeats_nothing() {
    let cluster = Cluster::start(&["-n", "3"]);
    let topic = topic(&cluster.api(1), 2).await;
    let doomed = leader(&cluster.api(1), &topic).await;
    let (api, path) = (cluster.api(doomed % 3 + 1), format!("{topic}/records"));
    let mut events = cluster.api(doomed).events(&path).await;

    // Writes are under way when the broker dies, and a hundred records follow them.
    let (written, total) = (Cell::new(0), Cell::new(i64::MAX));
    let writer = async || {
        while written.get() < total.get() {
            let first = written.replace(written.get() + 10);
            write_numbers(&api, &topic, first..first + 10, 2).await;
        }
    };
    let reader = async {
        let (mut taken, mut id) = take(&mut events, 50).await;
        cluster.signal(doomed, Signal::KILL);
        total.set(written.get() + 100);
        while let Some(event) = events.next().await {
            if event.name == "records" {
                taken.extend(numbers(&event.data));
            }
            id = event.id.expect("an id");
        }
        let mut events = api.header("last-event-id", &id).events(&path).await;
        taken.extend(take(&mut events, total.get() as usize - taken.len()).await.0);
        taken
    };
    let (streamed, ..) = tokio::join!(reader, writer(), writer(), writer());
    for mut taken in [streamed, numbers(&read(&api, &topic, "limit=10000").await)] {
        taken.sort_unstable();
        assert_eq!(taken, Vec::from_iter(0..total.get()));
    }
}

#[tokio::test]
#[ignore = "long: waits for the 30 s after which a write is given up"]
async fn write_without_a_majority_gives_504_and_may_be_stored() {
    let cluster = Cluster::start(&["-n", "3"]);
    let topic = topic(&cluster.api(1), 1).await;
    let leader = leader(&cluster.api(1), &topic).await;
    let api = cluster.api(leader);
    write_numbers(&api, &topic, 0..1, 1).await;
    (1..=3).filter(|broker| *broker != leader).for_each(|broker| cluster.signal(broker, Signal::KILL));
    let answer = api.post(&format!("{topic}/records"), json!({"records": [{"value": 1}]})).await;
    answer.fails(504, "be stored");
    assert_eq!(answer.json()["results"][0]["error"]["code"], "TIMED_OUT");
    api.get(&format!("{topic}/records")).await.fails(503, "partition 0");
}

#[tokio::test]
#[ignore = "long: waits for the 15 s after which fetching is given up"]
async fn read_that_cannot_fetch_ends_with_the_reason() {
    let cluster = Cluster::start(&["-n", "3"]);
    cluster.api(1).post("topics", json!({"name": "single", "partitions": 1, "replication_factor": 1})).await.ok();
    let leader = leader(&cluster.api(1), "topics/single").await;
    let mut events = cluster.api(leader % 3 + 1).events("topics/single/records").await;
    cluster.signal(leader, Signal::KILL);
    let error = next(&mut events).await.data["error"].take();
    assert!(error["kind"] == "retriable" && error["message"].to_string().contains("partition 0"), "{error}");
}
