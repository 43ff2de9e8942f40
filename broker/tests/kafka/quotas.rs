//! Tests that quotas throttle Kafka clients and limit their connections.

use std::time::{Duration, Instant};

use flowstone_api::admin_client::AdminClient;
use flowstone_api::spaces_client::SpacesClient;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{
    CreatableTopic, CreatePartitionsRequest, CreatePartitionsTopic, CreateTopicsRequest, DeleteTopicsRequest,
    HeartbeatRequest, MetadataRequest, ProduceRequest, SaslAuthenticateRequest,
};
use flowstone_protocol::pb::{self, AclOperation, ResourceType};
use flowstone_security::{Secret, plain};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::kafka::client::{Client, encoded, produce_request};
use crate::kafka::secured::{PASSWORD, Secured, allow};
use crate::kafka::secured_client::{ROOT, create_topic, fetch_request, start_secured};
use crate::kafka::world::{batch, soon, until};

/// Starts a broker with the topic `orders`, which all users may use. Sets the quota `key` to `value` for each of the
/// users `ada` and `bob`.
async fn started(key: &str, value: u64) -> Secured {
    let secured = start_secured(&[]).await;
    create_topic(&secured, "orders").await;
    secured.add_acls(vec![allow("*", AclOperation::All, ResourceType::Topic, "orders")]).await;
    let quotas =
        ["User:ada", "User:bob"].map(|user| pb::Quota { entity: user.into(), key: key.into(), value: Some(value) });
    let request = pb::AlterQuotasRequest { quotas: quotas.into(), validate_only: false };
    secured.security().alter_quotas(request).await.expect("the quotas are set");
    secured
}

fn produce(bytes: usize) -> ProduceRequest {
    produce_request("orders", 0, batch(&[&"x".repeat(bytes)]))
}

#[tokio::test]
async fn producer_over_its_quota_is_answered_told_to_pause_and_paused() {
    let secured = started("producer_byte_rate", 1_000).await;
    let response = Client::certified(&secured, "ada").await.call(9, &produce(100_000)).await;
    assert_eq!(response.responses[0].partition_responses[0].error_code, Code::NONE);
    assert!(response.throttle_time_ms > 0);
    assert_eq!(Client::certified(&secured, ROOT).await.call(9, &produce(100_000)).await.throttle_time_ms, 0);

    // The first 1 000 bytes are free. A client that wants no response is paused, too.
    let (mut bob, began) = (Client::certified(&secured, "bob").await, Instant::now());
    bob.send(9, &ProduceRequest { acks: 0, ..produce(2_000) }).await;
    assert_eq!(bob.sees("orders").await, Code::NONE);
    assert!(began.elapsed() >= Duration::from_secs(1));

    for (entity, is_paused) in [("ClientId:other", false), ("ClientId:test", true)] {
        let quotas = vec![pb::Quota { entity: entity.into(), key: "producer_byte_rate".into(), value: Some(1_000) }];
        secured.security().alter_quotas(pb::AlterQuotasRequest { quotas, validate_only: false }).await.expect("set");
        let response = Client::certified(&secured, ROOT).await.call(9, &produce(100_000)).await;
        assert_eq!(response.throttle_time_ms > 0, is_paused, "{entity}");
    }
}

#[tokio::test]
async fn consumer_over_its_quota_gets_no_records_on_any_connection_but_other_answers() {
    let secured = started("consumer_byte_rate", 1_000).await;
    let (mut root, request) = (Client::certified(&secured, ROOT).await, fetch_request("orders", Default::default()));
    root.call(9, &produce(2_000)).await;
    let (mut bob, began) = (Client::certified(&secured, "bob").await, Instant::now());
    bob.call(12, &request).await;
    until("further records", async || bob.call(12, &request).await.responses.pop()).await;
    assert!(began.elapsed() >= Duration::from_secs(1));

    root.call(9, &produce(100_000)).await;
    let mut ada = Client::certified(&secured, "ada").await;
    let first = ada.call(12, &request).await;
    assert!(first.responses[0].partitions[0].records.as_ref().is_some_and(|records| records.len() > 100_000));
    let second = Client::certified(&secured, "ada").await.call(12, &request).await;
    assert!(first.throttle_time_ms > 0 && second.throttle_time_ms > 0);
    assert_eq!(second.responses, []);
    assert_eq!(ada.sees("orders").await, Code::NONE);
    assert_eq!(ada.call(12, &request).await.responses, [], "the other request has not waited for the debt");
}

#[tokio::test]
async fn requests_over_the_quota_are_told_to_pause_and_paused() {
    let secured = started("requests", 1).await;
    let (mut ada, began) = (Client::certified(&secured, "ada").await, Instant::now());
    until("a pause", async || (ada.call(12, &MetadataRequest::default()).await.throttle_time_ms > 0).then_some(()))
        .await;
    ada.call(12, &MetadataRequest::default()).await;
    assert!(began.elapsed() >= Duration::from_secs(1));
}

#[tokio::test]
async fn connection_over_the_quota_is_closed_without_an_error_code() {
    let secured = started("connections", 1).await;
    secured.create_user("ada", &[]).await;
    let mut first = Client::anonymous(&secured).await;
    for _ in 0..2 {
        assert_eq!(first.plain("ada", PASSWORD).await.error_code, Code::NONE, "a second login is the same connection");
    }
    let mut second = Client::anonymous(&secured).await;
    second.handshake(1, "PLAIN").await;
    let login = SaslAuthenticateRequest { auth_bytes: plain::message("ada", &Secret::new(PASSWORD)).into() };
    second.closed_by(&encoded(2, 1, &login)).await;
    let request = encoded(12, 1, &MetadataRequest::default());
    Client::certified(&secured, "ada").await.closed_by(&request).await;

    drop(first);
    until("a free connection", async || {
        let mut client = Client::certified(&secured, "ada").await;
        client.send_bytes(&request).await;
        client.socket.read_u8().await.ok()
    })
    .await;
}

/// Creates the space `shop`, to which `orders` belongs.
async fn create_space(secured: &Secured, limits: pb::SpaceLimits) {
    let space = pb::Space { name: "shop".into(), prefix: "ord".into(), limits: Some(limits), ..Default::default() };
    let request = pb::CreateSpaceRequest { space: Some(space), validate_only: false };
    SpacesClient::new(secured.local.clone()).create_space(request).await.expect("the space is created");
}

#[tokio::test]
async fn producer_that_reconnects_waits_for_the_debt_of_its_last_connection() {
    let secured = started("producer_byte_rate", 100_000).await;
    let began = Instant::now();
    for offset in 0..3 {
        let response = Client::certified(&secured, "ada").await.call(9, &produce(100_000)).await;
        let answer = &response.responses[0].partition_responses[0];
        assert_eq!((answer.error_code, answer.base_offset), (Code::NONE, offset));
    }
    assert!(began.elapsed() >= Duration::from_secs(1));

    // A write that expects no response is not lost because its connection closes while it waits.
    let mut ada = Client::certified(&secured, "ada").await;
    ada.send(9, &ProduceRequest { acks: 0, ..produce(1) }).await;
    ada.socket.shutdown().await.expect("closed");
    let mut root = Client::certified(&secured, ROOT).await;
    let request = fetch_request("orders", Default::default());
    until("the write", async || {
        (root.call(12, &request).await.responses[0].partitions[0].high_watermark == 4).then_some(())
    })
    .await;
}

#[tokio::test]
async fn writes_without_an_answer_are_all_stored_although_too_many_wait() {
    // Together they are larger than a user's part of the waiting room.
    const WRITES: i64 = 48;
    let secured = started("producer_byte_rate", 300_000).await;
    let write = ProduceRequest { acks: 0, ..produce(900_000) };
    for _ in 0..WRITES {
        let mut ada = Client::certified(&secured, "ada").await;
        ada.send(9, &write).await;
        ada.socket.shutdown().await.expect("closed");
    }
    let quotas = vec![pb::Quota { entity: "User:ada".into(), key: "producer_byte_rate".into(), value: None }];
    secured.security().alter_quotas(pb::AlterQuotasRequest { quotas, validate_only: false }).await.expect("removed");
    let mut root = Client::certified(&secured, ROOT).await;
    let request = fetch_request("orders", Default::default());
    until("all writes", async || {
        (root.call(12, &request).await.responses[0].partitions[0].high_watermark == WRITES).then_some(())
    })
    .await;
}

#[tokio::test]
async fn heartbeat_passes_the_pause_of_its_connection() {
    let secured = started("producer_byte_rate", 1_000).await;
    let mut ada = Client::certified(&secured, "ada").await;
    assert!(ada.call(9, &produce(100_000)).await.throttle_time_ms > 0);
    let began = Instant::now();
    let response = ada.call(4, &HeartbeatRequest { group_id: "billing".into(), ..Default::default() }).await;
    assert!(response.throttle_time_ms == 0 && began.elapsed() < Duration::from_secs(20), "{:?}", began.elapsed());
}

#[tokio::test]
async fn users_share_the_rates_of_a_space_and_strangers_take_nothing_of_them() {
    let secured = start_secured(&[]).await;
    create_topic(&secured, "orders").await;
    create_topic(&secured, "mail").await;
    let acls = [("ada", "orders"), ("bob", "orders"), ("bob", "mail")];
    secured.add_acls(acls.map(|(user, topic)| allow(user, AclOperation::All, ResourceType::Topic, topic)).into()).await;
    let limits =
        pb::SpaceLimits { in_bytes_per_second: Some(1_000), out_bytes_per_second: Some(1_000), ..Default::default() };
    create_space(&secured, limits).await;
    let mut bob = Client::certified(&secured, "bob").await;
    assert_eq!(Client::certified(&secured, "eve").await.call(9, &produce(100_000)).await.throttle_time_ms, 0);
    assert_eq!(bob.call(9, &produce(1)).await.throttle_time_ms, 0);

    assert!(Client::certified(&secured, "ada").await.call(9, &produce(15_000)).await.throttle_time_ms > 0);
    assert_eq!(bob.call(9, &produce_request("mail", 0, batch(&["other space"]))).await.throttle_time_ms, 0);
    assert!(bob.call(9, &produce(1)).await.throttle_time_ms > 0);

    let request = fetch_request("orders", Default::default());
    let first = Client::certified(&secured, "ada").await.call(12, &request).await;
    let mut bob = Client::certified(&secured, "bob").await;
    let second = bob.call(12, &request).await;
    assert!(first.throttle_time_ms > 0 && second.throttle_time_ms > 0);
    assert_eq!((first.responses.len(), second.responses.len()), (1, 0));
    assert_eq!(bob.call(12, &fetch_request("mail", Default::default())).await.responses.len(), 1);
}

#[tokio::test]
async fn rate_of_a_space_shortens_a_fetch() {
    let secured = started("connections", 10).await;
    let mut ada = Client::certified(&secured, "ada").await;
    for _ in 0..5 {
        ada.call(9, &produce(100_000)).await;
    }
    create_space(&secured, pb::SpaceLimits { out_bytes_per_second: Some(1_000), ..Default::default() }).await;
    let response = ada.call(12, &fetch_request("orders", Default::default())).await;
    let bytes = response.responses[0].partitions[0].records.as_ref().map_or(0, |records| records.len());
    assert!((100_000..400_000).contains(&bytes), "{bytes}");
}

#[tokio::test]
async fn mutations_over_the_quota_are_refused_or_paused_by_version() {
    let secured = started("controller_mutation_rate", 1).await;
    secured.add_acls(vec![allow("ada", AclOperation::All, ResourceType::Topic, "*")]).await;
    // Each request has a connection of its own, because a pause may follow.
    let create = async |version, name: &str, num_partitions, replication_factor| {
        let topic = CreatableTopic { name: name.into(), num_partitions, replication_factor, ..Default::default() };
        let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
        let response = Client::certified(&secured, "ada").await.call(version, &request).await;
        (response.topics[0].error_code, response.throttle_time_ms > 0)
    };
    assert_eq!(create(7, "failed", 100, 3).await, (Code::INVALID_REPLICATION_FACTOR, false));
    assert_eq!(create(7, "large", 70, 1).await, (Code::NONE, false));
    assert_eq!(create(6, "refused", 1, 1).await, (Code::THROTTLING_QUOTA_EXCEEDED, true));
    assert_eq!(create(6, "large", 1, 1).await, (Code::TOPIC_ALREADY_EXISTS, false));
    assert_eq!(create(5, "old", 1, 1).await, (Code::NONE, true));

    let topic = CreatePartitionsTopic { name: "old".into(), count: 2, assignments: None };
    let grow = CreatePartitionsRequest { topics: vec![topic], ..Default::default() };
    let delete = DeleteTopicsRequest { topic_names: vec!["old".into()], ..Default::default() };
    for (growing, deleting, code) in [(3, 5, Code::THROTTLING_QUOTA_EXCEEDED), (2, 4, Code::NONE)] {
        let grown = Client::certified(&secured, "ada").await.call(growing, &grow).await;
        assert_eq!((grown.results[0].error_code, grown.throttle_time_ms > 0), (code, true));
        let deleted = Client::certified(&secured, "ada").await.call(deleting, &delete).await;
        assert_eq!((deleted.responses[0].error_code, deleted.throttle_time_ms > 0), (code, true));
    }

    let mut admin = AdminClient::new(secured.channel(Some("ada")).await);
    let request = pb::CreateTopicRequest { name: "by-grpc".into(), ..Default::default() };
    admin.create_topic(pb::CreateTopicRequest { validate_only: true, ..request.clone() }).await.expect("a dry run");
    let refusal = admin.create_topic(request).await.expect_err("the same quota");
    assert!(refusal.message().contains("--mutation-rate"), "{refusal}");
}

#[tokio::test]
async fn client_that_takes_too_much_time_is_paused_for_a_second_at_most() {
    let secured = started("request_percentage", 1).await;
    let mut ada = Client::certified(&secured, "ada").await;
    let pause_ms = soon("a pause", async {
        loop {
            let response = ada.call(12, &MetadataRequest { topics: None, ..Default::default() }).await;
            if response.throttle_time_ms > 0 {
                break response.throttle_time_ms;
            }
        }
    });
    assert!(pause_ms.await <= 1_000);
    let mut root = Client::certified(&secured, ROOT).await;
    assert_eq!(root.call(12, &MetadataRequest::default()).await.throttle_time_ms, 0);
}
