//! Tests that Kafka's clients are counted under their user and client id, and that their connections are listed.

use flowstone_api::usage_client::UsageClient;
use flowstone_kafka::encode_request;
use flowstone_kafka::messages::{FetchRequest, ProduceResponse};
use flowstone_protocol::ErrorCode;
use flowstone_protocol::pb::{self, AclOperation, ClientActivity, ResourceType};

use crate::kafka::client::{Client, produce_request};
use crate::kafka::membership::{started, subscribing};
use crate::kafka::secured::allow;
use crate::kafka::secured_client::{create_topic, fetch_request, start_secured};
use crate::kafka::topics::{counted, create};
use crate::kafka::world::{batch, channel, until};

#[tokio::test]
async fn clients_are_counted_and_their_connections_are_listed_until_they_close() {
    let secured = start_secured(&[]).await;
    create_topic(&secured, "orders").await;
    secured.add_acls(vec![allow("*", AclOperation::All, ResourceType::Topic, "orders")]).await;
    let (mut ada, mut bob) = (Client::certified(&secured, "ada").await, Client::certified(&secured, "bob").await);
    ada.call(9, &produce_request("orders", 0, batch(&["x"]))).await;
    bob.call(12, &fetch_request("orders", Default::default())).await;

    let mut usage = UsageClient::new(secured.local.clone());
    let request = pb::ListTopicClientsRequest { topics: vec!["orders".to_owned()], window_ms: 0 };
    let clients = usage.list_topic_clients(request).await.expect("listed").into_inner().clients;
    let mut seen =
        Vec::from_iter(clients.iter().map(|it| (&*it.principal, &*it.client_id, it.activity(), it.bytes > 0)));
    seen.sort_unstable();
    // `create_topic` has waited for a leader by fetching.
    let expected = [
        ("User:ada", "test", ClientActivity::Writes, true),
        ("User:bob", "test", ClientActivity::Reads, true),
        ("User:root", "test", ClientActivity::Reads, false),
    ];
    assert_eq!(seen, expected);

    let mut as_bob = UsageClient::new(secured.channel(Some("bob")).await);
    let own = as_bob.list_connections(pb::ListConnectionsRequest::default()).await.expect("listed").into_inner();
    assert!(own.is_only_own && own.connections.iter().all(|it| it.principal == "User:bob"), "{own:?}");

    let of_ada = pb::ListConnectionsRequest { principal: "User:ada".to_owned() };
    let listed = usage.list_connections(of_ada.clone()).await.expect("listed").into_inner().connections;
    let seen = Vec::from_iter(listed.iter().map(|it| (&*it.protocol, &*it.login, &*it.client_id, it.is_tls)));
    assert_eq!(seen, [("kafka", "certificate", "test", true)]);
    drop(ada);
    until("the end of the connection", async || {
        let listed = usage.list_connections(of_ada.clone()).await.expect("listed").into_inner().connections;
        if listed.is_empty() { Ok(()) } else { Err(format!("{listed:?}")) }
    })
    .await;
}

#[tokio::test]
async fn member_of_a_group_uses_its_topic_without_fetching() {
    let (world, _, mut client) = started(&[]).await;
    let mut usage = UsageClient::new(channel(&world.broker).await);
    let request = pb::ListTopicUseRequest::default();
    let before = usage.list_topic_use(request).await.expect("answered").into_inner();
    assert_eq!(before.topics[0].verdict(), pb::TopicUseVerdict::Unknown);
    client.call(1, &subscribing("paused")).await;
    until("a used topic", async || {
        let answer = usage.list_topic_use(request).await.expect("answered").into_inner();
        if answer.topics[0].verdict() == pb::TopicUseVerdict::Used { Ok(()) } else { Err(format!("{answer:?}")) }
    })
    .await;
}

/// Only Kafka's port lets a user create a topic with this name.
#[tokio::test]
async fn figures_stay_in_memory_if_a_user_has_the_name() {
    let (mut world, topic, mut client) = started(&[]).await;
    create(&mut client, counted("__usage", 1, 1)).await;
    world.produce(&topic, 0, batch(&["x"])).await.expect("stored");
    assert_eq!(world.broker.store_usage().await.map_err(|error| error.code), Err(ErrorCode::TopicAlreadyExists));
    let request = pb::ListTopicClientsRequest { topics: vec![topic.name], window_ms: 0 };
    let listed = UsageClient::new(channel(&world.broker).await).list_topic_clients(request).await.expect("listed");
    assert_eq!(listed.into_inner().clients.len(), 1);
}

#[tokio::test]
async fn writes_of_one_connection_are_counted_by_the_client_id_of_each() {
    let secured = start_secured(&[]).await;
    create_topic(&secured, "orders").await;
    secured.add_acls(vec![allow("*", AclOperation::All, ResourceType::Topic, "orders")]).await;
    let (mut ada, mut usage) = (Client::certified(&secured, "ada").await, UsageClient::new(secured.local.clone()));
    for id in ["first", "first", "second"] {
        let request = produce_request("orders", 0, batch(&["x"]));
        for part in encode_request(9, 1, Some(&id.into()), &request).expect("encoded").into_parts() {
            ada.send_bytes(&part).await;
        }
        ada.receive::<ProduceResponse>(9).await;
        let of_ada = pb::ListConnectionsRequest { principal: "User:ada".to_owned() };
        assert_eq!(usage.list_connections(of_ada).await.expect("listed").into_inner().connections[0].client_id, id);
    }
    let request = pb::ListTopicClientsRequest { topics: vec!["orders".to_owned()], window_ms: 0 };
    let clients = usage.list_topic_clients(request).await.expect("listed").into_inner().clients;
    let bytes = |id: &str| clients.iter().find(|it| it.client_id == id).expect("counted").bytes;
    assert_eq!(bytes("first"), 2 * bytes("second"));
}

#[tokio::test]
async fn each_fetch_counts_by_its_own_rack_and_producers_are_of_unknown_rack() {
    let secured = start_secured(&[("node.rack", "a")]).await;
    create_topic(&secured, "orders").await;
    secured.add_acls(vec![allow("*", AclOperation::All, ResourceType::Topic, "orders")]).await;
    let (mut ada, records) = (Client::certified(&secured, "ada").await, batch(&["x"]));
    ada.call(9, &produce_request("orders", 0, records.clone())).await;
    for rack in ["b", "a", "a", "", "", ""] {
        ada.call(12, &FetchRequest { rack_id: rack.into(), ..fetch_request("orders", Default::default()) }).await;
    }

    let answer = UsageClient::new(secured.local.clone()).sum_rack_traffic(pb::SumRackTrafficRequest::default()).await;
    let orders = answer.expect("summed").into_inner().topics.into_iter().find(|it| it.topic == "orders").expect("used");
    let batches = |counts: [u64; 3]| {
        let [other_rack_bytes, same_rack_bytes, unknown_rack_bytes] = counts.map(|count| count * records.len() as u64);
        Some(pb::RackBytes { other_rack_bytes, same_rack_bytes, unknown_rack_bytes })
    };
    assert_eq!((orders.readers, orders.producers), (batches([1, 2, 3]), batches([0, 0, 1])));
    secured.stop().await;
}
