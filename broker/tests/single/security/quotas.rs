//! Tests that clients are throttled or refused according to their quotas. Timing assertions check only minimum
//! durations.

use std::time::{Duration, Instant};

use flowstone_api::auth_client::AuthClient;
use flowstone_api::log_client::LogClient;
use flowstone_api::spaces_client::SpacesClient;
use flowstone_protocol::{ErrorCode, pb};
use futures::{StreamExt, stream};
use tonic::transport::Channel;

use crate::single::secured::{Secured, allow, connect_tls};
use crate::single::world::{Topic, assert_refused, batch, error_of, position, records, soon, until};

/// Rate of the quotas in these tests, in bytes per second. Each test batch holds a little more than two seconds' worth
/// of bytes.
const RATE: u64 = 50_000;

async fn set_quota(secured: &Secured, entity: &str, key: &str, value: Option<u64>) {
    let quotas = vec![pb::Quota { entity: entity.into(), key: key.into(), value }];
    secured.security().alter_quotas(pb::AlterQuotasRequest { quotas, validate_only: false }).await.expect("set");
}

/// Produces two large batches, one after the other. Returns the total throttle time that the responses report, in
/// milliseconds.
async fn produce_two(channel: &Channel, topic: &Topic) -> u32 {
    let batch = batch(&[&"x".repeat(2 * RATE as usize)]);
    let request = pb::ProduceRequest { topic_id: topic.id.clone(), batch, ..Default::default() };
    let requests = stream::iter([request.clone(), pb::ProduceRequest { request_id: 1, ..request }]);
    let mut responses = LogClient::new(channel.clone()).produce(requests).await.expect("a stream").into_inner();
    let (mut written, mut throttled_ms) = (0, 0);
    while written < 2 {
        let response = soon("an answer", responses.message()).await.expect("an answer").expect("an open stream");
        assert!(response.results.iter().all(|result| result.error.is_none()), "{response:?}");
        written += response.results.len();
        throttled_ms += response.throttled_ms;
    }
    throttled_ms
}

#[tokio::test(flavor = "multi_thread")]
async fn byte_rates_pause_the_streams_of_their_user_only() {
    let secured = Secured::start(&[]).await;
    let topic = Topic { name: "orders".into(), id: secured.create_topic("orders").await };
    secured.add_acls(vec![allow("*", pb::AclOperation::All, pb::ResourceType::Topic, "orders")]).await;
    set_quota(&secured, "User:slow", "producer_byte_rate", Some(RATE)).await;
    set_quota(&secured, "User:slow", "consumer_byte_rate", Some(RATE)).await;
    let (slow, fast) = (secured.channel(Some("slow")).await, secured.channel(Some("fast")).await);

    // The first batch uses up the burst of one second, and one second more.
    let began = Instant::now();
    assert!(produce_two(&slow, &topic).await >= 1_000);
    assert!(began.elapsed() >= Duration::from_secs(1), "{:?}", began.elapsed());

    let began = Instant::now();
    let request = pb::FetchRequest { set: vec![position(0, &topic, 0, 1)], remove: vec![], credit_bytes: 1 << 20 };
    let responses = LogClient::new(slow).fetch(stream::iter([request]).chain(stream::pending())).await;
    let mut responses = responses.expect("a stream").into_inner();
    let (mut read, mut throttled_ms) = (0, 0);
    while read < 2 {
        let response = soon("records", responses.message()).await.expect("records").expect("an open stream");
        let count = records(&response.batches, 1).len();
        if read == 0 && count > 0 {
            assert_eq!(produce_two(&fast, &topic).await, 0);
        }
        read += count;
        throttled_ms += response.throttled_ms;
    }
    assert!(throttled_ms >= 1_000 && began.elapsed() >= Duration::from_secs(1), "{throttled_ms} {:?}", began.elapsed());
    drop((responses, fast));
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_rate_of_an_address_delays_calls_without_failing_them() {
    let secured = Secured::start(&[]).await;
    set_quota(&secured, "Ip:127.0.0.1", "requests", Some(4)).await;
    let mut auth = AuthClient::new(secured.channel(Some("billing")).await);
    let began = Instant::now();
    for _ in 0..10 {
        soon("an answer", auth.who_am_i(pb::WhoAmIRequest {})).await.expect("served");
    }
    assert!(began.elapsed() >= Duration::from_millis(1_500), "{:?}", began.elapsed());
    drop(auth);
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_quotas_refuse_until_a_connection_closes_or_the_quota_is_removed() {
    let secured = Secured::start(&[]).await;
    set_quota(&secured, "User:*", "connections", Some(1)).await;
    let call = async |channel: &Channel| {
        AuthClient::new(channel.clone()).who_am_i(pb::WhoAmIRequest {}).await.map_err(|status| error_of(&status))
    };
    let (first, second) = (secured.channel(Some("billing")).await, secured.channel(Some("billing")).await);
    call(&first).await.expect("the first connection");
    assert_refused(call(&second).await, ErrorCode::Overloaded, "User:billing has reached its quota of 1 connections");
    call(&secured.channel(Some("shipping")).await).await.expect("another user");
    drop(first);
    until("a free place", async || call(&second).await.ok()).await;

    // `second` is open, and fills the address's quota.
    set_quota(&secured, "Ip:*", "connections", Some(1)).await;
    let connect = || soon("a handshake", connect_tls(secured.client_config(None, &[]), secured.broker.client_addr));
    assert!(connect().await.is_err());
    call(&second).await.expect("open connections stay");
    set_quota(&secured, "Ip:*", "connections", None).await;
    connect().await.expect("no quota");
    drop(second);
    secured.stop().await;
}

/// Writes a batch of two seconds' worth of bytes on a stream of its own. Returns the reported throttle time.
async fn produce_one(channel: &Channel, topic: &Topic) -> u32 {
    let batch = batch(&[&"x".repeat(2 * RATE as usize)]);
    let request = pb::ProduceRequest { topic_id: topic.id.clone(), batch, ..Default::default() };
    let responses = LogClient::new(channel.clone()).produce(stream::iter([request])).await.expect("a stream");
    let response = soon("an answer", responses.into_inner().message()).await.expect("an answer").expect("an answer");
    assert_eq!(response.results[0].error, None);
    response.throttled_ms
}

/// Reads the first records of `topic` on a stream of its own. Returns the reported throttle time.
async fn fetch_one(channel: &Channel, topic: &Topic, client_id: &'static str) -> u32 {
    let request = pb::FetchRequest { set: vec![position(0, topic, 0, 0)], remove: vec![], credit_bytes: 1 };
    let mut request = tonic::Request::new(stream::iter([request]).chain(stream::pending()));
    request.metadata_mut().insert("client-id", tonic::metadata::MetadataValue::from_static(client_id));
    let responses = LogClient::new(channel.clone()).fetch(request).await.expect("a stream");
    let response = soon("records", responses.into_inner().message()).await.expect("records").expect("an open stream");
    assert_eq!(response.error, None);
    response.throttled_ms
}

#[tokio::test(flavor = "multi_thread")]
async fn new_streams_of_any_user_wait_for_the_rates_of_a_space_but_a_copier_does_not() {
    let secured = Secured::start(&[]).await;
    let topic = Topic { name: "orders".into(), id: secured.create_topic("orders").await };
    secured.add_acls(vec![allow("*", pb::AclOperation::All, pb::ResourceType::Topic, "orders")]).await;
    secured.create_user("copier", &["admin"]).await;
    let limits =
        pb::SpaceLimits { in_bytes_per_second: Some(RATE), out_bytes_per_second: Some(RATE), ..Default::default() };
    let space = pb::Space { name: "shop".into(), prefix: "ord".into(), limits: Some(limits), ..Default::default() };
    let request = pb::CreateSpaceRequest { space: Some(space), validate_only: false };
    SpacesClient::new(secured.local.clone()).create_space(request).await.expect("created");
    let (ann, bob) = (secured.channel(Some("ann")).await, secured.channel(Some("bob")).await);

    let began = Instant::now();
    assert!(produce_one(&ann, &topic).await >= 1_000);
    produce_one(&bob, &topic).await;
    assert!(began.elapsed() >= Duration::from_secs(1), "{:?}", began.elapsed());

    let began = Instant::now();
    assert!(fetch_one(&ann, &topic, "app").await >= 1_000);
    // The copier's client id alone exempts nobody.
    assert!(fetch_one(&bob, &topic, "flowstone-mirror").await > 0);
    assert!(began.elapsed() >= Duration::from_secs(1), "{:?}", began.elapsed());
    assert_eq!(fetch_one(&secured.channel(Some("copier")).await, &topic, "flowstone-mirror").await, 0);
    drop((ann, bob));
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_kinds_are_listed_only_for_callers_that_ask() {
    let secured = Secured::start(&[]).await;
    for key in ["requests", "controller_mutation_rate", "request_percentage"] {
        set_quota(&secured, "User:billing", key, Some(10)).await;
    }
    for (every_key, count) in [(false, 1), (true, 3)] {
        let listed = secured.security().list_quotas(pb::ListQuotasRequest { every_key }).await.expect("listed");
        let quotas = listed.into_inner().quotas;
        assert_eq!((quotas.len(), quotas[0].key.as_str()), (count, "requests"));
    }
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_and_calls_are_served_under_a_quota_on_time() {
    let secured = Secured::start(&[]).await;
    let topic = Topic { name: "orders".into(), id: secured.create_topic("orders").await };
    secured.add_acls(vec![allow("*", pb::AclOperation::All, pb::ResourceType::Topic, "orders")]).await;
    set_quota(&secured, "User:billing", "request_percentage", Some(1)).await;
    let channel = secured.channel(Some("billing")).await;
    AuthClient::new(channel.clone()).who_am_i(pb::WhoAmIRequest {}).await.expect("served");
    produce_one(&channel, &topic).await;
    fetch_one(&channel, &topic, "app").await;
    drop(channel);
    secured.stop().await;
}
