//! Tests how members leave consumer groups, and what the remaining members wait for afterwards.

use std::sync::Arc;
use std::time::Duration;

use flowstone_api::groups_client::GroupsClient;
use flowstone_api::transactions_client::TransactionsClient;
use flowstone_client::{Client, ErrorCode, NewTopic, Position, ResetTo, WaitFor};
use flowstone_protocol::pb;
use flowstone_test_support::soon;
use futures::FutureExt;

use super::{SETTINGS, batch, member, produce, read, settle, start};
use crate::support::proxy::Proxy;
use crate::testkit::TestBroker;

/// Imitates an application whose `main` returns an error while its consumer group member has an unprocessed batch.
fn failing_program(address: String) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let client = Client::connect(address.as_str()).await?;
        let mut group = member(&client).join().await?;
        batch(&mut group).await;
        Err("the record makes no sense".into())
    })
}

#[tokio::test]
async fn program_that_ends_on_an_error_leaves_its_group_at_once() {
    let (broker, client) = start(1).await;
    produce(&client, 0, 0..5).await;
    for how in ["returns", "unwinds"] {
        let address = broker.address().to_owned();
        let program = tokio::task::spawn_blocking(move || {
            let result = failing_program(address);
            if how == "unwinds" {
                result.expect("a panic in the program");
            }
        });
        drop(soon("the program", program).await);
        // One request is enough, because the session timeout cannot have removed the member yet.
        let group = client.admin().describe_group("g").await.unwrap();
        assert_eq!(group.members.len(), 0, "{how}");
    }
    let mut next = member(&client).join().await.unwrap();
    assert_eq!(read(&mut next, 5).await[&0], [0, 1, 2, 3, 4], "the unprocessed batch is read again");
    next.close(Duration::from_secs(30)).await.unwrap();
    broker.stop().await;
}

#[tokio::test]
async fn program_that_ends_just_after_its_stream_broke_leaves_its_group() {
    let proxy = Arc::new(Proxy::start("127.0.0.1:1".parse().unwrap()).await);
    let address = proxy.address.to_string();
    let broker = TestBroker::with_config(&[SETTINGS, &[("advertise.client", &*address)]].concat()).await.unwrap();
    proxy.aim(broker.address().parse().unwrap());
    let (network, server) = (Arc::clone(&proxy), address.clone());
    let program = tokio::task::spawn_blocking(move || {
        // With one thread, the member cannot connect again between the last `await` and the end of the runtime.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (tell, mut waits) = tokio::sync::mpsc::unbounded_channel();
            let client = Client::builder(server.as_str()).on_wait(move |wait| drop(tell.send(wait.what.clone())));
            let client = client.connect().await.unwrap();
            client.admin().create_topic(NewTopic::new("t")).await.unwrap();
            let mut group = member(&client).session_timeout(Duration::from_secs(120)).join().await.unwrap();
            settle(&mut group, 1).await;
            while waits.try_recv().is_ok() {}
            network.go_dark();
            while !matches!(waits.recv().await.unwrap(), WaitFor::GroupCoordinator { .. }) {}
            network.heal();
        });
    });
    soon("the program", program).await.unwrap();
    let client = Client::connect(&address).await.unwrap();
    soon("the empty group", async {
        while !client.admin().describe_group("g").await.unwrap().members.is_empty() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
    broker.stop().await;
}

#[tokio::test]
async fn ends_are_reached_once_the_group_has_read_all_partitions() {
    let (broker, client) = start(3).await;
    produce(&client, 0, 0..5).await;
    produce(&client, 1, 5..10).await;
    let specs: Vec<_> = (0..3).map(|partition| ("t", partition, flowstone_client::OffsetSpec::End)).collect();
    let ends = client.admin().list_offsets_linearizable(&specs).await.unwrap();
    let ends: Vec<_> = ends.into_iter().map(|info| Position::new(info.topic, info.partition, info.offset)).collect();
    let mut first = member(&client).commit_manually().join().await.unwrap();
    let partitions = async |group: &flowstone_client::GroupConsumer| {
        let left = group.not_reached(&ends).await.unwrap();
        let mut left: Vec<i32> = left.into_iter().map(|position| position.partition).collect();
        left.sort_unstable();
        left
    };
    read(&mut first, 10).await;
    // Control records, which no reader gets, may follow the last batch.
    soon("the ends", async {
        while !partitions(&first).await.is_empty() {
            assert!(first.next_batch().now_or_never().is_none());
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
    // A member without partitions knows only committed offsets. None is committed yet, so the two partitions with
    // records remain.
    let second = client.group("g").topic("elsewhere").join().await.unwrap();
    assert_eq!(partitions(&second).await, [0, 1]);
    first.commit().await.unwrap();
    assert_eq!(partitions(&second).await, [0; 0]);
    second.close(Duration::from_secs(30)).await.unwrap();
    first.close(Duration::from_secs(30)).await.unwrap();
    broker.stop().await;
}

#[tokio::test]
async fn position_of_deleted_topic_counts_as_reached() {
    let (broker, client) = start(1).await;
    client.admin().create_topic(NewTopic::new("u")).await.unwrap();
    produce(&client, 0, 0..5).await;
    let group = client.group("g").topic("u").join().await.unwrap();
    let ends = [Position::new("t", 0, 5), Position::new("gone", 0, 5)];
    assert_eq!(group.not_reached(&ends).await.unwrap(), [Position::new("t", 0, 5)]);
    client.admin().delete_topic("t").await.unwrap();
    soon("the deletion", async {
        while !group.not_reached(&ends).await.unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
    group.close(Duration::from_secs(30)).await.unwrap();
    broker.stop().await;
}

/// Starts a transaction under the transactional id `id`, adds an offset commit for the group, and leaves it open.
async fn hold_offset(broker: &TestBroker, client: &Client, id: &str) {
    let address = format!("http://{}", broker.address());
    // Building a producer creates the coordinators and the transactional id.
    drop(client.producer().transactional_id(id).build().await.unwrap());
    let mut transactions = TransactionsClient::connect(address.clone()).await.unwrap();
    let init = pb::InitTransactionsRequest { transactional_id: id.to_owned(), timeout_ms: 60_000 };
    let identity = transactions.init_transactions(init).await.unwrap().into_inner();
    let transaction = pb::TransactionRef {
        transactional_id: id.to_owned(),
        producer_id: identity.producer_id,
        producer_epoch: identity.producer_epoch,
    };
    let mut groups = GroupsClient::connect(address).await.unwrap();
    let all = pb::FetchOffsetsRequest { group: "g".to_owned(), ..Default::default() };
    let topic_id = groups.fetch_offsets(all).await.unwrap().into_inner().offsets[0].topic_id.clone();
    let offset = pb::CommitOffset { topic_id, partition: 0, offset: 2, leader_epoch: -1, metadata: String::new() };
    let commit = pb::CommitOffsetsRequest {
        group: "g".to_owned(),
        offsets: vec![offset],
        transaction: Some(transaction),
        ..Default::default()
    };
    assert_eq!(groups.commit_offsets(commit).await.unwrap().into_inner().errors, []);
}

#[tokio::test]
async fn member_reports_that_it_waits_for_a_transaction() {
    let (broker, client) = start(1).await;
    produce(&client, 0, 0..5).await;
    member(&client).join().await.unwrap().close(Duration::from_secs(30)).await.unwrap();
    client.admin().reset_offsets("g", &[Position::new("t", 0, 0)], false).await.unwrap();
    hold_offset(&broker, &client, "copier").await;
    let mut next = member(&client).join().await.unwrap();
    let (error, _) = soon("the reason", async {
        loop {
            assert!(next.next_batch().now_or_never().is_none());
            if let Some(delay) = next.delayed_by() {
                return delay;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
    assert_eq!(error.code(), ErrorCode::UnstableOffsets);
    assert!(error.message().contains("flowstone txn list"), "{error}");
    client.admin().abort_transaction("copier").await.unwrap();
    read(&mut next, 5).await;
    assert!(next.delayed_by().is_none());
    next.close(Duration::from_secs(30)).await.unwrap();
    broker.stop().await;
}

#[tokio::test]
async fn lag_marks_topics_without_subscription() {
    let (broker, client) = start(1).await;
    client.admin().create_topic(NewTopic::new("u")).await.unwrap();
    produce(&client, 0, 0..5).await;
    let mut group = client.group("g").topics(["t", "u"]).commit_manually().join().await.unwrap();
    read(&mut group, 5).await;
    group.commit().await.unwrap();
    let subscribed = async || {
        let lag = client.admin().group_lag("g").await.unwrap();
        lag.into_iter().map(|partition| (partition.topic, partition.subscribed)).collect::<Vec<_>>()
    };
    assert_eq!(subscribed().await, [("t".to_owned(), true), ("u".to_owned(), true)]);
    group.subscribe(["u"], "");
    settle(&mut group, 1).await;
    soon("the other subscription", async {
        while subscribed().await != [("t".to_owned(), false), ("u".to_owned(), true)] {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
    group.close(Duration::from_secs(30)).await.unwrap();
    assert!(subscribed().await.iter().all(|(_, subscribed)| *subscribed), "who knows what starts next");
    broker.stop().await;
}

#[tokio::test]
async fn lag_and_reset_cover_partitions_without_a_commit() {
    let (broker, client) = start(3).await;
    for partition in 0..3 {
        produce(&client, partition, 0..10).await;
    }
    let admin = client.admin();
    let end = admin.topic_offsets("t", flowstone_client::OffsetSpec::End).await.unwrap()[0].offset;
    admin.reset_offsets("g", &[Position::new("t", 0, end)], false).await.unwrap();
    let lag = admin.group_lag("g").await.unwrap();
    assert_eq!(
        lag.iter().map(|it| (it.committed, it.lag)).collect::<Vec<_>>(),
        [(Some(end), 0), (None, 10), (None, 10)]
    );
    let plan = admin.plan_reset("g", ResetTo::Start, &[], &[]).await.unwrap();
    assert_eq!(plan.iter().map(|it| (it.from, it.to)).collect::<Vec<_>>(), [(Some(end), 0), (None, 0), (None, 0)]);
    broker.stop().await;
}
