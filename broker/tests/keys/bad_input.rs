//! Requests that a broker must refuse.

use bytes::Bytes;
use flowstone_api::keys_client::KeysClient;
use flowstone_client::{Condition, ErrorCode, Event, Version};
use flowstone_protocol::pb::key_request::{Append, Call, Get, History};
use flowstone_protocol::{Error, pb};
use flowstone_test_worlds::channels::lazy_channel;

use crate::keys::support::*;
use crate::keys::world::soon;

#[tokio::test(flavor = "multi_thread")]
async fn bad_appends_are_refused_and_store_nothing() {
    let world = cluster(1, &[("limits.request_bytes", "2MiB")]).await;
    let client = client(&world).await;
    let accounts = create(&client, indexed("accounts", 2)).await;
    let version = put(&accounts, "ada", "opened").await;
    let one = || [Event::new("bad")];

    assert_refused(accounts.append("ada", version, []).await, ErrorCode::InvalidRequest, "no events");
    let beyond = version.at(version.last_offset(), 1 << 40);
    assert_refused(accounts.append("ada", beyond, one()).await, ErrorCode::OffsetOutOfRange, "");
    for impossible in [Version::new(Some(1), 1), Version::new(None, -1), Version::new(Some(-5), 1)] {
        assert_refused(accounts.append("ada", impossible, one()).await, ErrorCode::InvalidRequest, "");
    }
    let forged = Event::new("bad").header("flowstone-append-id", "0");
    assert_refused(accounts.append("ada", version, [forged]).await, ErrorCode::InvalidRequest, "only the broker");
    let future = Event::new("bad").timestamp_millis(i64::MAX);
    assert_refused(accounts.append("ada", version, [future]).await, ErrorCode::InvalidTimestamp, "");
    // The request has 100 kB, and its batch would have 1 GB.
    let (long_key, many) = (vec![b'k'; 50_000], vec![Event::new(""); 20_000]);
    assert_refused(accounts.append(long_key, Condition::Any, many).await, ErrorCode::BatchTooLarge, "max.message");

    // These end the stream that all calls share. The other calls go on.
    let too_large = accounts.append("ada", version, [Event::new(vec![0; 3 << 20])]);
    let (before, too_large, after) = tokio::join!(value(&accounts, "ada"), too_large, value(&accounts, "ada"));
    assert_refused(too_large, ErrorCode::MessageTooLarge, "limits.request_bytes");
    assert_eq!((before.as_deref(), after.as_deref()), (Some("opened"), Some("opened")));
    let too_many = accounts.append("ada", version, vec![Event::new(""); 70_000]).await;
    assert_refused(too_many, ErrorCode::MessageTooLarge, "events and headers");

    // A lost record's offset could be used again.
    let relaxed = indexed("relaxed", 1).config("flowstone.flush", "relaxed");
    assert_refused(client.admin().create_topic(relaxed).await, ErrorCode::InvalidConfig, "relaxed");

    let partition = accounts.partition("ada").await.expect("a partition");
    let topic_id = world.any().describe("accounts").await.expect("described").topic_id;
    let request =
        |call| pb::KeyRequest { topic_id: topic_id.clone(), partition, key: "ada".into(), call, ..Default::default() };
    let get = || request(Some(Call::Get(Get {})));
    let append = Append {
        version: Some(pb::KeyVersion { last_offset: version.last_offset(), since: version.since() }),
        events: vec![pb::KeyEvent::default()],
        append_id: vec![7; 16].into(),
        resent: false,
    };
    let cases = [
        (request(None), "INVALID_REQUEST"),
        (pb::KeyRequest { topic_id: Bytes::new(), ..get() }, "INVALID_REQUEST"),
        (pb::KeyRequest { topic_id: vec![9; 16].into(), ..get() }, "UNKNOWN_TOPIC"),
        (pb::KeyRequest { partition: 1 - partition, ..get() }, "UNKNOWN_PARTITION"),
        (pb::KeyRequest { partition: -1, ..get() }, "UNKNOWN_PARTITION"),
        (request(Some(Call::History(History { from: -1, ..Default::default() }))), "INVALID_REQUEST"),
        (request(Some(Call::Append(Append { version: None, ..append.clone() }))), "INVALID_REQUEST"),
        (request(Some(Call::Append(Append { append_id: Bytes::new(), ..append }))), "INVALID_REQUEST"),
        (request(Some(Call::History(History { from: i64::MAX, ..Default::default() }))), "answered"),
        (get(), "answered"),
    ];
    let requests = (0..).zip(cases.clone()).map(|(request_id, (request, _))| pb::KeyRequest { request_id, ..request });
    let mut calls = KeysClient::new(lazy_channel(world.running[&1].client_addr));
    let requests = futures::stream::iter(Vec::from_iter(requests));
    let mut responses = calls.exchange(requests).await.expect("a stream").into_inner();
    let mut codes = vec![""; cases.len()];
    while let Some(response) = soon("results", responses.message()).await.expect("the stream ends without an error") {
        for result in response.results {
            let code = result.error.map_or("answered", |error| Error::from_detail(&error).code.as_str());
            codes[result.request_id as usize] = code;
        }
    }
    assert_eq!(codes, cases.map(|(_, code)| code));
    assert_eq!(values(&accounts, "ada").await, ["opened"]);
}
