//! Tests what ends a read from outside: permissions, the limits of searches and memory, a cancel, and a reader that stalls.

use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_client::{Compression, Record};
use flowstone_test_support::{soon, until, until_within};
use http_body_util::BodyExt;
use serde_json::json;

use super::{cursor, name, next, read, topic, until_status};
use crate::port::broker::Broker;
use crate::support::{Api, Cluster, unique};

/// Creates a user who may only read `topic`. Returns the name, and the user's API at broker 2.
async fn reader(cluster: &Cluster, topic: &str) -> (String, Api) {
    let user = unique("reader");
    let password = cluster.run(&["user", "create", &user]).text();
    cluster.run(&["acl", "allow", &user, "read", "--topic", name(topic)]).ok();
    let api = cluster.anonymous(2).basic(&user, password.trim());
    until_status(&api, &format!("{topic}/records?from=end"), 200).await;
    (user, api)
}

/// Creates a topic whose records, as JSON, are larger than the buffers of a socket.
async fn large_topic(api: &Api) -> String {
    let topic = topic(api, 1).await;
    for _ in 0..4 {
        api.send("POST", &format!("{topic}/value?key=large"), vec![1; 900_000]).await.ok();
    }
    topic
}

#[tokio::test]
async fn user_gets_half_of_the_searches_and_a_cancel_frees_one() {
    let cluster = Cluster::secure();
    let _turn = cluster.turn_to_search().await;
    let topic = large_topic(&cluster.api(2)).await;
    let (user, api) = reader(&cluster, &topic).await;
    // A filter that only follows is no search.
    let mut following = api.events(&format!("{topic}/records?filter=large&from=end")).await;
    following.next().await.expect("the first event");

    let search = format!("{topic}/records?filter=large");
    let (first, _second) = (api.events(&search).await, api.events(&search).await);
    let small = format!("{search}&from=end");
    let refusal = api.get(&small).await;
    refusal.fails(503, &format!("User:{user} may have 2 of this broker's 4 searches"));
    assert!(refusal.header("retry-after").is_some());
    // A filter costs nothing before it has a slot.
    api.get(&format!("{topic}/records?filter=(")).await.fails(503, "searches");
    cluster.api(2).get(&small).await.ok();
    read(&api, &topic, "from=end").await;

    drop(first);
    until_within(Duration::from_secs(10), "a search is free", async || api.get(&small).await.status == 200).await;
}

#[tokio::test]
async fn search_above_the_configured_limit_is_refused() {
    let broker = Broker::start(&["limits.http_searches=1"]).await;
    let search = format!("{}/records?filter=large", large_topic(broker.api()).await);
    let _unread = broker.api().events(&search).await;
    broker.api().get(&format!("{search}&from=end")).await.fails(503, "limit of 1 searches (limits.http_searches)");
}

#[tokio::test]
async fn routes_need_their_permission_and_open_reads_end_without_it() {
    let cluster = Cluster::secure();
    let _turn = cluster.turn_to_search().await;
    let topic = large_topic(&cluster.api(2)).await;
    let (user, api) = reader(&cluster, &topic).await;
    let page = read(&api, &topic, "from=end").await;
    api.send("POST", &format!("{topic}/value"), "x").await.fails(403, "PERMISSION_DENIED");
    api.get(&format!("{topic}/records?from=group:others")).await.fails(403, "others");
    api.post("groups/others/commit", json!({"cursor": cursor(&page)})).await.fails(403, "others");

    let export = api.begin("GET", &format!("{topic}/records?format=jsonl"), Bytes::new()).await;
    let mut events = api.events(&format!("{topic}/records?from=end&filter=x")).await;
    cluster.run(&["acl", "delete", &user, "--all"]).ok();
    assert_eq!(next(&mut events).await.data["error"]["code"], "PERMISSION_DENIED");
    assert!(soon("the export", export.into_body().collect()).await.is_err(), "a part passes for the whole");
    for path in ["records", "records?filter=(", "offsets", "value?partition=0&offset=1", "key?partition=0&offset=1"] {
        api.get(&format!("{topic}/{path}")).await.fails(403, "PERMISSION_DENIED");
    }
}

#[tokio::test]
async fn user_gets_half_of_the_memory_and_a_closed_connection_frees_it() {
    let cluster = Cluster::secure();
    let topic = topic(&cluster.api(2), 1).await;
    let producer = cluster.client().await.producer().compression(Compression::Zstd).record_bytes_max(51 << 20);
    let producer = producer.build().await.expect("a producer");
    let ack = producer.send(Record::to(name(&topic)).value(vec![0; 50 << 20])).await.expect("sent");
    let download = format!("{topic}/value?partition=0&offset={}", ack.await.expect("stored").offset);
    let (_, api) = reader(&cluster, &topic).await;

    let mut unread = Vec::new();
    for _ in 0..4 {
        unread.push(api.begin("GET", &download, Bytes::new()).await);
    }
    assert!(unread.iter().all(|answer| answer.status() == 200));
    let small = format!("{topic}/records?cut=1");
    api.get(&small).await.fails(503, "256 of this broker's 512 MiB");
    cluster.api(2).get(&small).await.ok();
    unread.pop();
    api.get(&small).await.ok();
}

#[tokio::test]
#[ignore = "long: waits for the 30 s after which a reader is given up"]
async fn reader_that_stalls_loses_its_search_and_its_connection() {
    let cluster = Cluster::start(&[]);
    let (api, topic) = (cluster.api(1), large_topic(&cluster.api(1)).await);
    let (search, began) = (format!("{topic}/records?filter=large"), Instant::now());
    let (mut first, mut second) = (api.events(&search).await, api.events(&search).await);
    until("a search is free", async || api.get(&format!("{search}&from=end")).await.status == 200).await;
    assert!(began.elapsed() >= Duration::from_secs(29), "{:?}", began.elapsed());
    // Either reader may have been given up first. A stream that is still open follows the topic for ever.
    tokio::select! {
        () = async { while first.next().await.is_some() {} } => {}
        () = async { while second.next().await.is_some() {} } => {}
    }
}
