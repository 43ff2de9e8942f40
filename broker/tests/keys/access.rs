//! Quotas on reads and appends by key. The permissions of all calls are tested in the program `broker`.

use flowstone_api::admin_client::AdminClient;
use flowstone_api::keys_client::KeysClient;
use flowstone_protocol::pb;
use flowstone_protocol::pb::key_request::{Append, Call, Get};
use flowstone_test_worlds::secured::{Secured, allow};

use crate::keys::support::INDEX;
use crate::keys::world::{soon, until};

/// Bytes per second of the quotas. The value of the test is twice as large.
const RATE: u64 = 50_000;

#[tokio::test(flavor = "multi_thread")]
async fn byte_rates_pause_the_stream_of_their_user_only() {
    let secured = Secured::start(&[]).await;
    let topic_id = secured.create_topic("files").await;
    let set = [(INDEX, "true"), ("retention.ms", "-1")]
        .map(|(key, value)| pb::ConfigEntry { key: key.into(), value: value.into() });
    let alter = pb::AlterTopicRequest { name: "files".into(), set: set.into(), ..Default::default() };
    AdminClient::new(secured.local.clone()).alter_topic(alter).await.expect("indexed");
    secured.add_acls(vec![allow("*", pb::AclOperation::All, pb::ResourceType::Topic, "files")]).await;
    let quotas = [("User:writer", "producer_byte_rate"), ("User:reader", "consumer_byte_rate")]
        .map(|(entity, key)| pb::Quota { entity: entity.into(), key: key.into(), value: Some(RATE) });
    secured
        .security()
        .alter_quotas(pb::AlterQuotasRequest { quotas: quotas.into(), validate_only: false })
        .await
        .expect("set");

    let pause_ms = async |user: &str, key: &'static str, call: Call| {
        let request =
            pb::KeyRequest { topic_id: topic_id.clone(), key: key.into(), call: Some(call), ..Default::default() };
        let mut calls = KeysClient::new(secured.channel(Some(user)).await);
        until("a result", async || {
            let responses = calls.exchange(futures::stream::iter([request.clone()])).await.expect("a stream");
            let response =
                soon("a result", responses.into_inner().message()).await.expect("a result").expect("a result");
            response.results[0].error.as_ref().map_or(Ok(response.throttled_ms), |error| Err(format!("{error:?}")))
        })
        .await
    };
    let append = Call::Append(Append {
        version: Some(pb::KeyVersion::default()),
        events: vec![pb::KeyEvent { value: Some(vec![0; 2 * RATE as usize].into()), ..Default::default() }],
        append_id: vec![1; 16].into(),
        resent: false,
    });
    assert_eq!(pause_ms("reader", "a", append.clone()).await, 0);
    assert!(pause_ms("writer", "b", append).await >= 900);
    assert_eq!(pause_ms("writer", "a", Call::Get(Get {})).await, 0);
    assert!(pause_ms("reader", "a", Call::Get(Get {})).await >= 900);
    secured.stop().await;
}
