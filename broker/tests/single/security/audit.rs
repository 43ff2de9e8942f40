//! Tests what the topic `__audit` contains, and who can read it.

use flowstone_api::admin_client::AdminClient;
use flowstone_api::log_client::LogClient;
use flowstone_protocol::pb::AclOperation::{All, Delete, Read};
use flowstone_protocol::{Error, ErrorCode, pb};
use futures::{StreamExt, stream};
use serde_json::{Value, json};
use tonic::transport::Channel;

use crate::single::secured::{PASSWORD, Secured, allow};
use crate::single::world::{Topic, World, assert_refused, batch, error_of, position, records, soon, until};

const TOPIC: pb::ResourceType = pb::ResourceType::Topic;

/// Waits until `__audit` exists.
async fn audit_topic(secured: &Secured) -> Topic {
    until("the topic", async || {
        let request = pb::DescribeTopicRequest { name: "__audit".into() };
        let topic = AdminClient::new(secured.local.clone()).describe_topic(request).await.ok()?.into_inner().topic?;
        Some(Topic { name: topic.name, id: topic.topic_id })
    })
    .await
}

/// Reads `__audit` from its start, until the events so far satisfy `is_enough`.
async fn read(channel: &Channel, topic: &Topic, is_enough: impl Fn(&[Value]) -> bool) -> Result<Vec<Value>, Error> {
    let attempt = async || {
        let request = pb::FetchRequest { set: vec![position(0, topic, 0, 0)], remove: vec![], credit_bytes: 1 << 20 };
        let responses = LogClient::new(channel.clone()).fetch(stream::iter([request]).chain(stream::pending())).await;
        let mut responses = responses.map_err(|status| error_of(&status))?.into_inner();
        let mut events = Vec::new();
        while !is_enough(&events) {
            let response = responses.message().await.map_err(|status| error_of(&status))?.expect("an open stream");
            if let Some(error) = &response.error {
                return Err(Error::from_detail(error));
            }
            let values = records(&response.batches, 0).into_iter();
            events.extend(values.map(|(_, value)| serde_json::from_str::<Value>(&value).expect("JSON")));
        }
        Ok(events)
    };
    until("the events", async || Some(attempt().await).filter(|read| !read.as_ref().is_err_and(Error::is_retriable)))
        .await
}

/// Returns the audit events that contain every key of the JSON object `wanted`, with the same value.
fn matching<'a>(events: &'a [Value], wanted: &Value) -> Vec<&'a Value> {
    let fields = wanted.as_object().expect("an object");
    events.iter().filter(|event| fields.iter().all(|(key, value)| event[key] == *value)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_changes_and_merged_denials_reach_the_topic() {
    let secured = Secured::start(&[]).await;
    secured.create_user("billing", &[]).await;
    secured.add_acls(vec![pb::Acl { denies: true, ..allow("billing", Delete, TOPIC, "orders") }]).await;
    secured.login("billing", "a wrong guess").await.expect_err("a wrong password");
    let token = secured.login("billing", PASSWORD).await.expect("logged in");
    let mut admin = AdminClient::new(secured.channel(Some("billing")).await);
    // The requests are concurrent, so that they fall into few intervals even on a busy machine.
    let deletions = (0..20).map(|_| {
        let mut admin = admin.clone();
        async move {
            admin.delete_topic(pb::DeleteTopicRequest { name: "orders".into(), now: false }).await.expect_err("denied")
        }
    });
    soon("denials", futures::future::join_all(deletions)).await;
    secured.set_access("observe").await;
    let request = pb::CreateTopicRequest { name: "payments".into(), ..Default::default() };
    admin.create_topic(request).await.expect("only observed");

    let denial = json!({
        "principal": "User:billing", "address": "127.0.0.1", "operation": "Delete", "resource": "topic orders",
        "result": "denied", "acl": "deny User:billing delete topic `orders`",
    });
    let counts = |events: &[Value]| -> Vec<u64> {
        matching(events, &denial).iter().map(|event| event["count"].as_u64().expect("a count")).collect()
    };
    let expected = [
        json!({"operation": "Alter", "resource": "cluster", "address": null, "result": "allowed"}),
        json!({"principal": "User:billing", "operation": "Login", "method": "SCRAM-SHA-256", "result": "denied"}),
        json!({"principal": "User:billing", "operation": "Login", "method": "SCRAM-SHA-256", "result": "allowed"}),
        json!({"principal": "User:billing", "operation": "Create", "resource": "topic payments", "result": "observed"}),
        json!({"principal": "User:billing", "operation": "Create", "resource": "topic payments", "result": "allowed"}),
    ];
    let is_complete = |events: &[Value]| {
        counts(events).iter().sum::<u64>() >= 20 && expected.iter().all(|wanted| !matching(events, wanted).is_empty())
    };
    let events = read(&secured.local, &audit_topic(&secured).await, is_complete).await.expect("readable");
    let counts = counts(&events);
    assert!(counts[0] == 1 && counts.len() < 10 && counts.iter().sum::<u64>() == 20, "{counts:?}");
    let text = Value::from(events).to_string();
    for secret in [PASSWORD, "a wrong guess", &token, "stored_key"] {
        assert!(!text.contains(secret), "{secret} in {text}");
    }
    drop(admin);
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn change_is_recorded_with_its_outcome() {
    let secured = Secured::start(&[]).await;
    secured.create_user("root", &["admin"]).await;
    let mut admin = AdminClient::new(secured.channel(Some("root")).await);
    for (validate_only, is_accepted) in [(true, true), (false, true), (false, false)] {
        let request = pb::CreateTopicRequest { name: "orders".into(), validate_only, ..Default::default() };
        assert_eq!(admin.create_topic(request).await.is_ok(), is_accepted);
    }
    let created = json!({"operation": "Create", "resource": "topic orders"});
    let events = read(&secured.local, &audit_topic(&secured).await, |all| matching(all, &created).len() >= 3).await;
    let events = events.expect("readable");
    let outcomes = matching(&events, &created).into_iter().map(|event| json!([event["outcome"], event["reason"]]));
    let expected = json!([["dry run", null], ["succeeded", null], ["failed", "TOPIC_ALREADY_EXISTS"]]);
    assert_eq!(Value::from_iter(outcomes), expected);
    drop(admin);
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reading_needs_an_acl_with_the_topics_name_and_nobody_writes() {
    let secured = Secured::start(&[]).await;
    secured.add_acls(vec![allow("everything", All, TOPIC, "*"), allow("auditor", Read, TOPIC, "__audit")]).await;
    let topic = audit_topic(&secured).await;
    let has_some = |events: &[Value]| !events.is_empty();
    read(&secured.channel(Some("auditor")).await, &topic, has_some).await.expect("allowed");
    let refused = read(&secured.channel(Some("everything")).await, &topic, has_some).await;
    assert_refused(refused, ErrorCode::PermissionDenied, "User:everything");

    let forged = pb::ProduceRequest { topic_id: topic.id.clone(), batch: batch(&["{}"]), ..Default::default() };
    let mut responses = LogClient::new(secured.local.clone()).produce(stream::iter([forged])).await.expect("a stream");
    let response = soon("an answer", responses.get_mut().message()).await.expect("an answer").expect("an answer");
    assert_eq!(response.results[0].error.as_ref().map(pb::ErrorDetail::code), Some(ErrorCode::InternalTopic));
    drop(responses);
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_without_security_has_no_audit_topic() {
    let mut world = World::new().await;
    let topic = world.create("orders", 1).await;
    world.produce(&topic, 0, batch(&["a"])).await.expect("written");
    assert_eq!(world.values(&topic, 0, 0).await, ["a"]);
    let mut world = world.restart().await;
    let request = pb::ListTopicsRequest { include_internal: true };
    let listed = world.admin.list_topics(request).await.expect("listed").into_inner().topics;
    assert_eq!(Vec::from_iter(listed.iter().map(|topic| topic.name.as_str())), ["__cluster_metadata", "orders"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn end_of_a_protection_is_recorded_even_without_permission_checks() {
    let secured = Secured::start(&[]).await;
    secured.create_topic("orders").await;
    secured.set_access("open").await;
    for value in ["true", "false"] {
        let set = vec![pb::ConfigEntry { key: "flowstone.protected".into(), value: value.into() }];
        let request = pb::AlterTopicRequest { name: "orders".into(), set, ..Default::default() };
        AdminClient::new(secured.local.clone()).alter_topic(request).await.expect("altered");
    }
    let altered = json!({"operation": "AlterConfigs", "resource": "topic orders"});
    let ends =
        |event: &&Value| event["detail"].as_str().is_some_and(|detail| detail.contains("flowstone.protected=false"));
    let topic = audit_topic(&secured).await;
    read(&secured.local, &topic, |events| matching(events, &altered).iter().any(ends)).await.expect("readable");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_and_freeze_are_recorded_for_each_topic() {
    let secured = Secured::start(&[]).await;
    secured.create_topic("orders").await;
    secured.create_user("root", &["admin"]).await;
    let mut mirrors = flowstone_api::mirrors_client::MirrorsClient::new(secured.channel(Some("root")).await);
    let source = Some(pb::MirrorSource { cluster_id: "far".into(), topic: "t".into(), topic_id: vec![7; 16].into() });
    let creation =
        pb::CreateMirrorTopicRequest { mirror: "edge".into(), source, name: "copy".into(), ..Default::default() };
    mirrors.create_mirror_topic(creation).await.expect("created");
    let end = pb::EndMirrorRequest { mirror: "edge".into(), topics: vec!["copy".into()], validate_only: false };
    mirrors.end_mirror(end).await.expect("promoted");
    let freeze = pb::FreezeTopicsRequest { topics: vec!["copy".into(), "orders".into()], ..Default::default() };
    mirrors.freeze_topics(freeze).await.expect("frozen");

    let altered = json!({"principal": "User:root", "operation": "Alter", "result": "allowed"});
    let events =
        read(&secured.local, &audit_topic(&secured).await, |events| matching(events, &altered).len() >= 3).await;
    let events = events.expect("readable");
    let text = |event: &Value, key: &str| event[key].as_str().expect("text").to_owned();
    let recorded = matching(&events, &altered).into_iter().map(|it| text(it, "resource") + ": " + &text(it, "detail"));
    let expected = ["topic copy: end mirror: mirror=edge", "topic copy: freeze topics", "topic orders: freeze topics"];
    assert_eq!(recorded.collect::<Vec<_>>(), expected);
    secured.stop().await;
}
