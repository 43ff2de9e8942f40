//! Tests that `__usage` keeps who has used a topic, and that a gap in it makes the use unknown.

use flowstone_api::log_client::LogClient;
use flowstone_api::spaces_client::SpacesClient;
use flowstone_api::usage_client::UsageClient;
use flowstone_broker::RunningBroker;
use flowstone_protocol::pb::TopicUseVerdict::{Unknown, Unused, Used};
use flowstone_protocol::{ErrorCode, pb};
use flowstone_test_worlds::secured::{Secured, allow};
use flowstone_test_worlds::single::{self, Topic, batch, channel, get, now, position};
use futures::{StreamExt, stream};
use tonic::metadata::MetadataValue;

use crate::cluster::world::{World, until};

/// Stands for the default window, which no test's cluster knows all of.
const MONTH: i64 = 0;

async fn use_of(broker: &RunningBroker, topic: &str, window_ms: i64) -> (pb::TopicUse, pb::UsageCoverage) {
    let mut usage = UsageClient::new(channel(broker).await);
    let answer = usage.list_topic_use(pb::ListTopicUseRequest { window_ms }).await.expect("answered").into_inner();
    let found = answer.topics.into_iter().find(|it| it.topic == topic);
    (found.unwrap_or_default(), answer.coverage.expect("a coverage"))
}

/// Waits until all brokers answer and `__usage` can be read. Returns since when the use of topics is known.
async fn known_since(broker: &RunningBroker) -> i64 {
    until("all figures", async || {
        let (_, coverage) = use_of(broker, "", MONTH).await;
        match &coverage.doubts[..] {
            [doubt] if doubt.contains("a part of the time") => Ok(coverage.known_since_ms),
            doubts => Err(format!("{doubts:?}")),
        }
    })
    .await
}

async fn bytes_of(broker: &RunningBroker, topic: &str) -> u64 {
    let request = pb::ListTopicClientsRequest { topics: vec![topic.to_owned()], window_ms: 0 };
    let answer = UsageClient::new(channel(broker).await).list_topic_clients(request).await.expect("answered");
    answer.into_inner().clients.iter().map(|client| client.bytes).sum()
}

async fn store(broker: &RunningBroker) {
    until("a stored period", async || broker.store_usage().await.map_err(|error| error.to_string())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_broker_and_its_crash_make_the_use_unknown() {
    let mut world = World::of(3).await;
    world.healthy().await;
    world.any().create("idle", 1, 3).await.expect("created");
    let busy = world.any().create("busy", 1, 3).await.expect("created");
    world.produce(&busy, 0, "x").await;
    for broker in world.running.values() {
        store(broker).await;
    }
    world.healthy().await;
    let asked = world.leader(1, "__usage", 0).await;
    let other = asked % 3 + 1;
    known_since(&world.running[&asked]).await;
    assert_eq!(use_of(&world.running[&asked], "busy", MONTH).await.0.verdict(), Used);
    assert_eq!(use_of(&world.running[&asked], "idle", MONTH).await.0.verdict(), Unknown);
    until("an unused topic", async || {
        let answer = use_of(&world.running[&asked], "idle", 1).await;
        if answer.0.verdict() == Unused { Ok(()) } else { Err(format!("{answer:?}")) }
    })
    .await;

    let killed_at = now();
    world.kill(other).await;
    let (idle, coverage) = use_of(&world.running[&asked], "idle", 1).await;
    assert!(idle.verdict() == Unknown && coverage.silent_broker_ids.contains(&other), "{idle:?} {coverage:?}");
    world.start(other).await;
    assert!(known_since(&world.running[&asked]).await >= killed_at);
    assert_eq!(use_of(&world.running[&asked], "busy", MONTH).await.0.verdict(), Used);
}

#[tokio::test(flavor = "multi_thread")]
async fn clean_stop_stores_all_bytes_once_and_leaves_no_gap() {
    let mut world = single::World::new().await;
    let (topic, written) = (world.create("orders", 1).await, batch(&["x"]));
    world.produce(&topic, 0, written.clone()).await.expect("stored");
    store(&world.broker).await;
    world.produce(&topic, 0, written.clone()).await.expect("stored");
    let since = known_since(&world.broker).await;
    assert_eq!(bytes_of(&world.broker, "orders").await, 2 * written.len() as u64);

    let mut world = world.restart().await;
    assert_eq!(known_since(&world.broker).await, since);
    assert_eq!(bytes_of(&world.broker, "orders").await, 2 * written.len() as u64);
    assert!(world.describe("__usage").await.internal);
    assert_eq!(world.create_with("__usage", 1, &[]).await.err().map(|it| it.code), Some(ErrorCode::InternalTopic));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bytes_of_a_space_stay_in_the_metrics_after_its_topic_is_deleted() {
    let mut world = single::World::new().await;
    let space = pb::Space { name: "ads".into(), prefix: "ads.".into(), ..Default::default() };
    let request = pb::CreateSpaceRequest { space: Some(space), ..Default::default() };
    SpacesClient::new(channel(&world.broker).await).create_space(request).await.expect("created");
    let (topic, written) = (world.create("ads.clicks", 1).await, batch(&["x"]));
    world.produce(&topic, 0, written.clone()).await.expect("stored");
    let series = format!("flowstone_space_in_bytes_total{{space=\"ads\"}} {}\n", written.len());
    assert!(get(world.broker.admin_addr, "/metrics").await.1.contains(&series));
    world.admin.delete_topic(pb::DeleteTopicRequest { name: topic.name, now: true }).await.expect("deleted");
    assert!(get(world.broker.admin_addr, "/metrics").await.1.contains(&series));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_id_of_a_copier_alone_hides_no_reader() {
    let secured = Secured::start(&[]).await;
    let topic = Topic { name: "orders".into(), id: secured.create_topic("orders").await };
    secured.add_acls(vec![allow("*", pb::AclOperation::Read, pb::ResourceType::Topic, "orders")]).await;
    let request = pb::FetchRequest { set: vec![position(0, &topic, 0, 1)], remove: vec![], credit_bytes: 1 };
    let mut request = tonic::Request::new(stream::iter([request]).chain(stream::pending()));
    request.metadata_mut().insert("client-id", MetadataValue::from_static("flowstone-mirror"));
    let reading = LogClient::new(secured.channel(Some("bob")).await).fetch(request).await.expect("a stream");
    until("a used topic", async || {
        let request = pb::ListTopicUseRequest { window_ms: MONTH };
        let answer = UsageClient::new(secured.local.clone()).list_topic_use(request).await.expect("answered");
        if answer.get_ref().topics[0].verdict() == Used { Ok(()) } else { Err(format!("{answer:?}")) }
    })
    .await;
    drop(reading);
    secured.stop().await;
}
