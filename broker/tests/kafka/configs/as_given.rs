//! Tests that settings read back as they were given, so that tools which compare them find nothing to change.

use flowstone_kafka::ErrorCode as Code;
use flowstone_protocol::{ErrorCode, pb};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::kafka::world::{World, assert_refused, entries};

const FROM_BROKER: i8 = 2;

/// Returns the value of a setting of `orders` that takes effect, as gRPC describes it.
async fn effective(world: &mut World, key: &str) -> String {
    world.describe("orders").await.configs.into_iter().find(|config| config.key == key).expect("listed").value
}

#[tokio::test(flavor = "multi_thread")]
async fn values_read_back_as_in_kafka_and_grpc_shows_what_takes_effect() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let client = &mut Client::of(&world).await;
    for (key, given, read, in_effect) in [
        ("cleanup.policy", "delete,compact", "delete,compact", "compact,delete"),
        ("cleanup.policy", " delete , compact,delete", "delete,compact", "compact,delete"),
        ("cleanup.policy", "", "", ""),
        ("cleanup.policy", "COMPACT", "compact", "compact"),
        ("compression.type", "none", "uncompressed", "uncompressed"),
        ("max.message.bytes", "0", "0", "1"),
        ("min.cleanable.dirty.ratio", "0.0025", "0.0025", "0.003"),
        ("min.cleanable.dirty.ratio", "1.0E-4", "1.0E-4", "0"),
        ("min.cleanable.dirty.ratio", "1", "1.0", "1"),
        ("retention.bytes", "-2", "-2", "-1"),
        ("retention.bytes", "+0100", "100", "100"),
        ("retention.ms", "7d", "604800000", "604800000"),
        ("segment.ms", "1", "1", "100"),
    ] {
        assert_eq!(replace(client, ORDERS, &[(key, given)]).await, Code::NONE, "{key}={given}");
        assert_eq!(settings(client, ORDERS, FROM_TOPIC).await, [format!("{key}={read}")]);
        assert_eq!(effective(&mut world, key).await, in_effect, "{key}={given}");
    }
    for fraction in [("retention.ms", "1.5"), ("retention.ms", "1.5h"), ("retention.bytes", "1.5GB")] {
        assert_eq!(replace(client, ORDERS, &[fraction]).await, Code::INVALID_CONFIG, "{fraction:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_without_effect_read_back_until_they_are_deleted() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let client = &mut Client::of(&world).await;
    let many = (0..2_000).map(|partition| format!("{partition}:1")).collect::<Vec<_>>().join(",");
    for (resource, source, key, value) in [
        (ORDERS, FROM_TOPIC, "leader.replication.throttled.replicas", &*many),
        (ORDERS, FROM_TOPIC, "follower.replication.throttled.replicas", ""),
        (ORDERS, FROM_TOPIC, "unclean.leader.election.enable", "false"),
        (ORDERS, FROM_TOPIC, "message.format.version", "3.0-IV1"),
        (CLUSTER, FROM_CLUSTER, "log.flush.interval.ms", "1000"),
        (BROKER, FROM_BROKER, "leader.replication.throttled.rate", "1000"),
        (BROKER, FROM_BROKER, "replica.alter.log.dirs.io.max.bytes.per.second", "1000"),
    ] {
        assert_eq!(change(client, resource, &[(SET, key, value)]).await, Code::NONE, "{key}");
        assert_eq!(settings(client, resource, source).await, [format!("{key}={value}")]);
        // MirrorMaker does not copy read-only settings.
        assert!(!describe(client, resource, &[key]).await.configs[0].read_only, "{key}");
        let edits = [(DELETE, key, ""), (DELETE, "setting.of.another.vendor", "")];
        assert_eq!(change(client, resource, &edits).await, Code::NONE, "{key}");
        assert_eq!(settings(client, resource, source).await, [""; 0]);
    }
    assert_eq!(change(client, CLUSTER, &[(SET, "log.roll.jitter.ms", "5")]).await, Code::NONE);
    assert_eq!(settings(client, ORDERS, FROM_CLUSTER).await, ["segment.jitter.ms=5"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn change_through_grpc_replaces_the_given_text_and_cannot_set_one() {
    let mut world = start(&[]).await;
    let client = &mut Client::of(&world).await;
    let given = [("cleanup.policy", "delete,compact"), ("flush.ms", "5"), ("segment.ms", "1")];
    create(client, configured("orders", &given)).await;
    let (set, unset) = (entries(&[("cleanup.policy", "compact")]), vec!["segment.ms".to_owned()]);
    let request = pb::AlterTopicRequest { name: "orders".into(), set, unset, ..Default::default() };
    world.admin.alter_topic(request).await.expect("changed");
    assert_eq!(settings(client, ORDERS, FROM_TOPIC).await, ["cleanup.policy=compact", "flush.ms=5"]);

    for key in ["segment.jitter.ms", "retention.ms:given"] {
        let refused = world.create_with("other", 1, &[(key, "5")]).await.map(drop);
        assert_refused(refused, ErrorCode::InvalidConfig, "unknown topic config");
    }
    let set = entries(&[("topic.retention.ms:given", "5")]);
    let request = pb::AlterClusterConfigRequest { set, ..Default::default() };
    let refused = world.admin.alter_cluster_config(request).await.expect_err("not a setting");
    assert!(refused.message().contains("unknown cluster config"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn given_texts_survive_a_restart() {
    let world = start(&[]).await;
    let given = [("cleanup.policy", "delete,compact"), ("flush.ms", "5")];
    create(&mut Client::of(&world).await, configured("orders", &given)).await;

    let world = world.restart().await;
    let client = &mut Client::of(&world).await;
    assert_eq!(settings(client, ORDERS, FROM_TOPIC).await, ["cleanup.policy=delete,compact", "flush.ms=5"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_have_the_code_and_the_words_of_kafka() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let client = &mut Client::of(&world).await;
    for (resource, key, value, code, words) in [
        (ORDERS, "retention.mss", "1", Code::INVALID_CONFIG, "Unknown topic config name: retention.mss; did you mean"),
        (
            ORDERS,
            "retention.ms",
            "soon",
            Code::INVALID_CONFIG,
            "Invalid value soon for configuration retention.ms: Not a",
        ),
        (ORDERS, "flush.messages", "0", Code::INVALID_CONFIG, "Value must be at least 1"),
        (ORDERS, "compression.gzip.level", "10", Code::INVALID_CONFIG, "Value must be no more than 9"),
        (ORDERS, "leader.replication.throttled.replicas", "0", Code::INVALID_CONFIG, "Invalid value 0"),
        ((2, "missing"), "retention.ms", "1", Code::UNKNOWN_TOPIC_OR_PARTITION, "The topic 'missing' does not exist."),
        ((2, "missing"), "colour", "red", Code::INVALID_CONFIG, "Unknown topic config name"),
        ((2, ""), "retention.ms", "1", Code::INVALID_REQUEST, "Default topic resources are not allowed"),
        (CLUSTER, "log.retention.ms", "soon", Code::INVALID_REQUEST, "Not a number of type LONG"),
        (CLUSTER, "node.id", "2", Code::INVALID_REQUEST, "Cannot update these configs dynamically: [node.id]"),
    ] {
        let refused = client.call(1, &changes(resource, &[(SET, key, value)])).await.responses.remove(0);
        assert_eq!(refused.error_code, code, "{refused:?}");
        assert!(refused.error_message.as_ref().is_some_and(|text| text.contains(words)), "{refused:?}");
    }
    let mut twice = changes(ORDERS, &[(SET, "retention.ms", "1")]);
    twice.resources.push(twice.resources[0].clone());
    let codes: Vec<_> = client.call(1, &twice).await.responses.iter().map(|it| it.error_code).collect();
    assert_eq!(codes, [Code::INVALID_REQUEST; 2]);
    let mut null = changes(ORDERS, &[(SET, "retention.ms", "")]);
    null.resources[0].configs[0].value = None;
    assert_eq!(client.call(1, &null).await.responses[0].error_code, Code::INVALID_REQUEST);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_resource_is_described_again_up_to_a_limit() {
    let world = start(&[]).await;
    let client = &mut Client::of(&world).await;
    let resource = DescribeConfigsResource { resource_type: 4, ..Default::default() };
    for (asked, answered) in [(2, 2), (150, 101)] {
        let request = DescribeConfigsRequest { resources: vec![resource.clone(); asked], ..Default::default() };
        assert_eq!(client.call(4, &request).await.results.len(), answered);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn arbitrary_value_is_refused_or_reads_back_as_a_value_that_stays() {
    const PARTS: [&str; 14] = ["0", "1", "99", "-", "+", ".", "E-4", " ", ",", ":", "d", "compact", "TRUE", "\u{e4}"];
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let client = &mut Client::of(&world).await;
    let keys = describe(client, ORDERS, &[]).await.configs;
    let (mut random, mut accepted) = (StdRng::seed_from_u64(1), 0);
    for _ in 0..300 {
        let key = &*keys.choose(&mut random).expect("not empty").name;
        let given: String =
            (0..random.random_range(0..4)).map(|_| *PARTS.choose(&mut random).expect("not empty")).collect();
        let code = replace(client, ORDERS, &[(key, &given)]).await;
        if code != Code::NONE {
            assert_eq!(code, Code::INVALID_CONFIG, "{key}={given}");
            continue;
        }
        accepted += 1;
        let read = describe(client, ORDERS, &[key]).await.configs.remove(0);
        assert_eq!(read.config_source, FROM_TOPIC, "{key}={given}");
        let read = read.value.expect("set");
        assert_eq!(replace(client, ORDERS, &[(key, &read)]).await, Code::NONE, "{key}={given}");
        assert_eq!(settings(client, ORDERS, FROM_TOPIC).await, [format!("{key}={read}")], "{given}");
    }
    assert!(accepted >= 10, "only {accepted} values were accepted");
}
