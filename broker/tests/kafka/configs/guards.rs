//! Tests Kafka's settings that guard records: they hold, or they are refused, or the health names them.

use flowstone_kafka::ErrorCode as Code;
use flowstone_protocol::pb;

use super::*;
use crate::kafka::client::{prepare_cluster, produce_request};
use crate::kafka::cluster;
use crate::kafka::world::{batch_at, entries, now};

const BEFORE_MAX: &str = "message.timestamp.before.max.ms";
const OF_BROKERS: &str = "log.message.timestamp.before.max.ms";
const HOUR: &str = "3600000";

async fn produce(client: &mut Client, timestamp: i64) -> PartitionProduceResponse {
    let request = produce_request("orders", 0, batch_at(&["21.5"], timestamp));
    client.call(9, &request).await.responses.remove(0).partition_responses.remove(0)
}

/// Waits until a record whose timestamp is in seconds gets the answer `code`.
async fn seconds_get(client: &mut Client, code: Code) {
    cluster::until("the answer to an old record", async || {
        let answer = produce(client, now() / 1000).await;
        if answer.error_code == code { Ok(()) } else { Err(format!("{answer:?}")) }
    })
    .await;
}

/// Returns the health's notes about settings, each with its remedy.
async fn notes(world: &cluster::World) -> Vec<String> {
    let health = cluster::until("the health", async || world.any().health().await.map_err(|error| error.to_string()));
    let notes = health.await.notes.into_iter().filter(|note| note.kind == "settings");
    notes.map(|note| format!("{}: {}", note.what, note.remedy)).collect()
}

/// Returns the guards that restrict `orders`, as a copier reads them.
async fn in_effect(client: &mut Client) -> Option<String> {
    let entry = describe(client, ORDERS, &["flowstone.guards.in.effect"]).await.configs.pop()?;
    entry.value.map(|names| names.to_string())
}

async fn restart_as(world: &mut cluster::World, release: i32) -> Client {
    world.stop(1).await;
    world.install(1, release);
    world.start(1).await;
    cluster::until("the feature level", async || {
        drop(world.any().admin.finish_upgrade(pb::FinishUpgradeRequest { validate_only: false }).await);
        let level = world.any().cluster().await.map_err(|error| error.to_string())?.feature_level;
        if level == release { Ok(()) } else { Err(format!("level {level}")) }
    })
    .await;
    Client::of_broker(world, 1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn old_record_is_refused_with_the_code_and_the_words_of_kafka() {
    let world = start(&[]).await;
    let client = &mut Client::of(&world).await;
    create(client, configured("orders", &[(BEFORE_MAX, HOUR)])).await;
    seconds_get(client, Code::INVALID_TIMESTAMP).await;
    let refused = produce(client, now() - 7_200_000).await;
    assert_eq!((refused.error_code, refused.record_errors.len()), (Code::INVALID_TIMESTAMP, 1));
    assert!(refused.error_message.is_some_and(|text| text.contains("The timestamp should be within [1")));
    for timestamp in [now() - 60_000, -1] {
        assert_eq!(produce(client, timestamp).await.error_code, Code::NONE, "{timestamp}");
    }
    assert_eq!(change(client, BROKER, &[(SET, OF_BROKERS, HOUR)]).await, Code::INVALID_CONFIG, "one broker alone");
    assert_eq!(change(client, ORDERS, &[(DELETE, BEFORE_MAX, "")]).await, Code::NONE);
    seconds_get(client, Code::NONE).await;
    assert_eq!(change(client, CLUSTER, &[(SET, OF_BROKERS, HOUR)]).await, Code::NONE);
    seconds_get(client, Code::INVALID_TIMESTAMP).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn guard_that_cannot_hold_yet_is_refused_unless_no_record_needs_it() {
    let mut world = prepare_cluster(1).await;
    world.install(1, 5);
    world.start(1).await;
    let client = &mut Client::of_broker(&world, 1).await;
    create(client, configured("orders", &[("flush.messages", "1")])).await;
    for (resource, key, value) in [
        (ORDERS, BEFORE_MAX, HOUR),
        (ORDERS, "message.timestamp.difference.max.ms", HOUR),
        (ORDERS, "remote.log.copy.disable", "true"),
        (CLUSTER, OF_BROKERS, HOUR),
    ] {
        let refused = client.call(1, &changes(resource, &[(SET, key, value)])).await.responses.remove(0);
        assert!(refused.error_message.is_some_and(|text| text.contains("needs feature level 6")), "{key}");
    }
    let relaxed = [(SET, "flush.ms", "5"), (SET, "flowstone.flush", "relaxed")];
    assert_eq!(change(client, ORDERS, &relaxed).await, Code::INVALID_CONFIG);
    assert_eq!(change(client, ORDERS, &[(SET, BEFORE_MAX, "9223372036854775807")]).await, Code::NONE);
    let set = entries(&[(BEFORE_MAX, HOUR)]);
    let request = pb::AlterTopicRequest { name: "orders".into(), set, ..Default::default() };
    let refused = world.any().admin.alter_topic(request).await.expect_err("too early");
    assert!(refused.message().contains("needs feature level 6"), "{refused}");

    assert_eq!(notes(&world).await, [""; 0]);
    assert_eq!(change(client, ORDERS, &relaxed[1..]).await, Code::NONE);
    let [note] = &notes(&world).await[..] else { panic!("one note") };
    assert!(note.contains("`flush.messages`") && note.contains("finish the upgrade"), "{note}");
}

#[tokio::test(flavor = "multi_thread")]
async fn guard_from_before_the_upgrade_takes_effect_once_it_is_set_again() {
    let mut world = prepare_cluster(1).await;
    world.install(1, 5);
    world.start(1).await;
    let client = &mut Client::of_broker(&world, 1).await;
    // This release stores these guards as older ones do, as long as no topic is relaxed.
    create(client, configured("orders", &[("flush.messages", "1")])).await;
    for resource in [CLUSTER, BROKER] {
        assert_eq!(change(client, resource, &[(SET, "log.flush.interval.ms", "5")]).await, Code::NONE);
    }
    // A tool replaces all settings in order to change one.
    assert_eq!(replace(client, ORDERS, &[("flowstone.flush", "relaxed"), ("flush.messages", "1")]).await, Code::NONE);

    let client = &mut restart_as(&mut world, 6).await;
    assert_eq!(settings(client, ORDERS, FROM_TOPIC).await, ["flowstone.flush=relaxed", "flush.messages=1"]);
    assert_eq!(settings(client, CLUSTER, FROM_CLUSTER).await, ["log.flush.interval.ms=5"]);
    assert_eq!(in_effect(client).await, None);
    let [of_topic, of_all, of_one] = &notes(&world).await[..] else { panic!("three notes") };
    assert!(of_topic.contains("topics: orders") && of_topic.contains("flowstone topic alter TOPIC"), "{of_topic}");
    assert!(of_all.contains("flowstone cluster config set topic."), "{of_all}");
    assert!(of_one.contains("and set it for all brokers"), "{of_one}");

    assert_eq!(change(client, ORDERS, &[(SET, "flush.messages", "1")]).await, Code::NONE);
    assert_eq!(in_effect(client).await.as_deref(), Some("flush.messages"));
    assert_eq!(change(client, BROKER, &[(DELETE, "log.flush.interval.ms", "")]).await, Code::NONE);
    let request = pb::AlterClusterConfigRequest { set: entries(&[("topic.flush.ms", "5")]), ..Default::default() };
    world.any().admin.alter_cluster_config(request).await.expect("set again");
    assert_eq!(in_effect(client).await.as_deref(), Some("flush.messages,flush.ms"));
    assert_eq!(notes(&world).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn guards_from_before_the_upgrade_take_effect_with_the_safe_defaults() {
    let mut world = prepare_cluster(1).await;
    world.install(1, 5);
    world.start(1).await;
    let client = &mut Client::of_broker(&world, 1).await;
    create(client, configured("orders", &[("flush.messages", "1")])).await;
    assert_eq!(change(client, CLUSTER, &[(SET, "log.flush.interval.ms", "5")]).await, Code::NONE);
    assert_eq!(change(client, ORDERS, &[(SET, "flowstone.flush", "relaxed")]).await, Code::NONE);

    let client = &mut restart_as(&mut world, 7).await;
    assert_eq!(settings(client, ORDERS, FROM_TOPIC).await, ["flowstone.flush=relaxed", "flush.messages=1"]);
    assert_eq!(settings(client, CLUSTER, FROM_CLUSTER).await, ["log.flush.interval.ms=5"]);
    assert_eq!(in_effect(client).await.as_deref(), Some("flush.messages,flush.ms"));
    assert_eq!(notes(&world).await, [""; 0]);
}
