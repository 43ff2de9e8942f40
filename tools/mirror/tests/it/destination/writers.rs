//! Promotion and freezing: who may append to a partition, and from when.

use std::sync::atomic::{AtomicUsize, Ordering};

use flowstone_api::mirrors_client::MirrorsClient;
use flowstone_client::{AlterTopic, ErrorCode, NewTopic, Record};
use flowstone_protocol::{ErrorCode as Code, pb};
use flowstone_test_worlds::channels::lazy_channel;

use super::{MIRROR, copy_offset, names, report, target};
use crate::support::{Target, assert_refused, client, cluster, records, send};
use crate::world::{error_of, soon, until};

#[tokio::test(flavor = "multi_thread")]
async fn promotion_lets_clients_in_and_shuts_copiers_out() {
    let world = cluster(3, &[]).await;
    let client = client(&world).await;
    let (mirrors, admin) = (client.mirrors(), client.admin());
    let (orders, other) = (target(&client, "orders", 3).await, target(&client, "other", 1).await);
    assert_eq!(target(&client, "orders", 3).await.id, orders.id);
    admin.create_topic(NewTopic::new("plain")).await.expect("created");
    let taken = mirrors.copying().create_topic(Target::creation(MIRROR, "plain", 1)).await;
    assert_refused(taken, ErrorCode::TopicAlreadyExists, "`prefix`");
    assert_eq!(orders.copy(0, 0, &["copied"]).await, Ok(1));
    assert_refused(send(&client, "orders", 0, &["early"]).await, ErrorCode::TopicReadOnly, MIRROR);
    assert_refused(mirrors.freeze(&names(&["orders"]), false).await, ErrorCode::InvalidRequest, "promote it");

    assert_refused(mirrors.end(MIRROR, &names(&["orders", "plain"]), false).await, ErrorCode::NotAMirror, "`plain`");
    assert_refused(mirrors.end(MIRROR, &[], false).await, ErrorCode::InvalidRequest, "1 to 1000");
    mirrors.end(MIRROR, &names(&["orders"]), true).await.expect("a dry run");
    assert_eq!(orders.copy(0, 1, &["still copied"]).await, Ok(2));
    for _ in 0..2 {
        mirrors.end(MIRROR, &names(&["orders"]), false).await.expect("promoted");
    }
    assert_eq!(orders.copy(0, 2, &["late"]).await, Err(Code::NotAMirror));
    admin.alter_topic(AlterTopic::new("orders").partitions(4)).await.expect("grown");
    for partition in 0..4 {
        send(&client, "orders", partition, &["own"]).await.expect("stored");
    }
    let all = [(0, "copied".to_owned()), (1, "still copied".to_owned()), (2, "own".to_owned())];
    assert_eq!(records(&client, "orders", 0).await, all);

    assert_eq!(other.copy(0, 0, &["copied"]).await, Ok(1));
    let origin = admin.describe_topic("orders").await.expect("described").mirror.expect("it was a mirror");
    assert!(origin.promoted_at_ms.is_some() && origin.source_cluster_id == "far", "{origin:?}");
    assert_eq!(origin.copied_ends, [Some(2), Some(0), Some(0)]);
    let listed = admin.list_topics().await.expect("listed").into_iter().map(|topic| topic.mirror);
    assert_eq!(listed.collect::<Vec<_>>(), [None, Some(MIRROR.to_owned()), None]);
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_skips_the_offsets_that_a_report_or_a_group_knows() {
    let mut world = cluster(1, &[]).await;
    let client = client(&world).await;
    let all = names(&["backlog", "heard", "level", "read"]);
    let mut topics = Vec::new();
    for name in &all {
        let topic = target(&client, name, 1).await;
        assert_eq!(topic.copy(0, 0, &["copied"]).await, Ok(1));
        topics.push(topic);
    }
    let ends_at =
        |end| vec![pb::MirrorPartition { lag_offsets: end - 1, source_end_offset: end, ..Default::default() }];
    for end in [4, 5] {
        report(&topics[0], 0, ends_at(end)).await;
    }
    world.kill(1).await;
    world.start(1).await;
    report(&topics[1], 0, ends_at(7)).await;
    report(&topics[2], 0, ends_at(1)).await;
    assert_eq!(copy_offset(&topics[3], "g", 9).await, Ok(0));

    client.mirrors().end(MIRROR, &all, false).await.expect("promoted");
    for (name, next) in all.iter().zip([5, 7, 1, 9]) {
        send(&client, name, 0, &["own"]).await.expect("stored");
        assert_eq!(records(&client, name, 0).await, [(0, "copied".to_owned()), (next, "own".to_owned())], "{name}");
        let described = client.admin().describe_topic(name).await.expect("described");
        let lost = Vec::from_iter(described.partitions[0].lost.iter().map(|lost| (lost.first_offset, lost.end_offset)));
        assert_eq!(lost, Vec::from_iter((next > 1).then_some((1, Some(next)))), "{name}");
        assert_eq!(described.mirror.expect("it was a mirror").copied_ends, [Some(1)]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_topic_keeps_its_end_under_a_producer_and_after_an_election() {
    let mut world = cluster(3, &[]).await;
    let client = client(&world).await;
    let (mirrors, topics) = (client.mirrors(), names(&["orders"]));
    client.admin().create_topic(NewTopic::new("orders").partitions(2)).await.expect("created");
    let mut transactional = client.producer().transactional_id("open").build().await.expect("a producer");
    let open = transactional.begin().await.expect("begun");
    open.send(Record::to("orders").partition(1).value("before")).await.expect("queued");
    open.flush().await.expect("stored");

    let (producer, stored) = (client.producer().build().await.expect("a producer"), AtomicUsize::new(0));
    let produce = async {
        while producer.send(Record::to("orders").partition(0).value("x")).await.expect("queued").await.is_ok() {
            stored.fetch_add(1, Ordering::Relaxed);
        }
    };
    let freeze = async {
        until("records", async || (stored.load(Ordering::Relaxed) > 5).then_some(()).ok_or_else(String::new)).await;
        mirrors.freeze(&topics, false).await.expect("frozen");
        records(&client, "orders", 0).await.len()
    };
    let ((), at_freeze) = soon("the freeze", futures::future::join(produce, freeze)).await;
    assert_eq!(at_freeze, stored.load(Ordering::Relaxed));
    open.commit().await.expect("markers pass");
    assert_eq!(records(&client, "orders", 1).await, [(0, "before".to_owned())]);
    assert!(client.admin().describe_topic("orders").await.expect("described").frozen);
    let refused = transactional.begin().await.expect("begun");
    let sent = refused.send(Record::to("orders").partition(1).value("refused")).await.expect("queued");
    assert_refused(sent.await, ErrorCode::TopicReadOnly, "unfreeze");
    refused.abort().await.expect("aborted");

    world.stop(world.leader(1, "orders", 0).await).await;
    assert_refused(send(&client, "orders", 0, &["late"]).await, ErrorCode::TopicReadOnly, "unfreeze");
    mirrors.unfreeze(&topics, false).await.expect("unfrozen");
    send(&client, "orders", 0, &["again"]).await.expect("stored");
    assert_eq!(records(&client, "orders", 0).await.len(), at_freeze + 1);
    let later = transactional.begin().await.expect("begun");
    later.send(Record::to("orders").partition(1).value("after")).await.expect("queued");
    later.commit().await.expect("committed");
    let stored = records(&client, "orders", 1).await;
    assert_eq!(stored, [(0, "before".to_owned()), (2, "after".to_owned())], "the refused transaction has no marker");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits until the promotion gives up"]
async fn promotion_names_a_partition_without_leader_which_follows_when_it_returns() {
    let mut world = cluster(3, &[]).await;
    let client = client(&world).await;
    let creation = pb::CreateMirrorTopicRequest { replication_factor: 1, ..Target::creation(MIRROR, "orders", 1) };
    assert_eq!(Target::create(&client, creation).await.copy(0, 0, &["copied"]).await, Ok(1));
    let host = world.leader(1, "orders", 0).await;
    world.stop(host).await;
    let mut calls = MirrorsClient::new(lazy_channel(world.running[&world.ids()[0]].client_addr));
    let request = pb::EndMirrorRequest { mirror: MIRROR.into(), topics: names(&["orders"]), validate_only: false };
    until("the error that names the partition", async || {
        let error = error_of(calls.end_mirror(request.clone()).await.expect_err("not confirmed"));
        if error.message.contains("such as orders-0") { Ok(()) } else { Err(error.to_string()) }
    })
    .await;

    world.start(host).await;
    until("a write", async || send(&client, "orders", 0, &["own"]).await.map_err(|error| error.to_string())).await;
    assert_eq!(records(&client, "orders", 0).await, [(0, "copied".to_owned()), (1, "own".to_owned())]);
}
