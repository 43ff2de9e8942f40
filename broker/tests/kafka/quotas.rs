//! Tests that quotas throttle Kafka clients and limit their connections.

use std::time::{Duration, Instant};

use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{MetadataRequest, ProduceRequest, SaslAuthenticateRequest};
use flowstone_protocol::pb::{self, AclOperation, ResourceType};
use flowstone_security::{Secret, plain};
use tokio::io::AsyncReadExt;

use crate::kafka::client::{Client, encoded, produce_request};
use crate::kafka::secured::{PASSWORD, Secured, allow};
use crate::kafka::secured_client::{ROOT, create_topic, fetch_request, start_secured};
use crate::kafka::world::{batch, until};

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
async fn consumer_over_its_quota_is_paused_and_gets_nothing_on_a_new_connection() {
    let secured = started("consumer_byte_rate", 1_000).await;
    let (mut root, request) = (Client::certified(&secured, ROOT).await, fetch_request("orders", Default::default()));
    root.call(9, &produce(2_000)).await;
    let (mut bob, began) = (Client::certified(&secured, "bob").await, Instant::now());
    bob.call(12, &request).await;
    assert_eq!(bob.sees("orders").await, Code::NONE);
    assert!(began.elapsed() >= Duration::from_secs(1));

    root.call(9, &produce(100_000)).await;
    let first = Client::certified(&secured, "ada").await.call(12, &request).await;
    assert!(first.responses[0].partitions[0].records.as_ref().is_some_and(|records| records.len() > 100_000));
    let second = Client::certified(&secured, "ada").await.call(12, &request).await;
    assert!(first.throttle_time_ms > 0 && second.throttle_time_ms > 0);
    assert_eq!(second.responses, []);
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
