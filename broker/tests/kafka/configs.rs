//! Tests Kafka's APIs for the settings of topics and brokers.

mod as_given;
mod guards;
mod parcels;
mod protection;
mod sizes;

use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;

use crate::kafka::client::{Client, start};
use crate::kafka::topics::{configured, create};
use crate::kafka::world::batch;

/// A resource that has settings, such as a topic or a broker: Kafka's number for its type, and its name.
type Resource = (i8, &'static str);
const ORDERS: Resource = (2, "orders");
const BROKER: Resource = (4, "1");
const CLUSTER: Resource = (4, "");

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

const FROM_TOPIC: i8 = 1;
const FROM_CLUSTER: i8 = 3;
const FROM_FILE: i8 = 4;
const FROM_DEFAULT: i8 = 5;

async fn describe(client: &mut Client, (resource_type, name): Resource, keys: &[&str]) -> DescribeConfigsResult {
    let configuration_keys = Some(keys.iter().map(|&key| key.into()).collect());
    let resources = vec![DescribeConfigsResource { resource_type, resource_name: name.into(), configuration_keys }];
    let request = DescribeConfigsRequest { resources, include_synonyms: true, include_documentation: true };
    client.call(4, &request).await.results.remove(0)
}

/// Returns the settings of `resource` as `key=value`. Includes only those whose Kafka config source equals `source`.
async fn settings(client: &mut Client, resource: Resource, source: i8) -> Vec<String> {
    let described = describe(client, resource, &[]).await;
    assert_eq!(described.error_code, Code::NONE);
    let configs = described.configs.into_iter().filter(|config| config.config_source == source);
    configs.map(|config| format!("{}={}", config.name, config.value.unwrap_or_default())).collect()
}

fn changes((resource_type, name): Resource, edits: &[(i8, &str, &str)]) -> IncrementalAlterConfigsRequest {
    let configs = edits.iter().map(|&(config_operation, key, value)| IncrementalAlterableConfig {
        name: key.into(),
        config_operation,
        value: (config_operation != DELETE).then(|| value.into()),
    });
    let resource =
        IncrementalAlterConfigsResource { resource_type, resource_name: name.into(), configs: configs.collect() };
    IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false }
}

async fn change(client: &mut Client, resource: Resource, edits: &[(i8, &str, &str)]) -> Code {
    client.call(1, &changes(resource, edits)).await.responses[0].error_code
}

async fn replace(client: &mut Client, (resource_type, name): Resource, configs: &[(&str, &str)]) -> Code {
    let configs = configs.iter().map(|&(key, value)| AlterableConfig { name: key.into(), value: Some(value.into()) });
    let resource = AlterConfigsResource { resource_type, resource_name: name.into(), configs: configs.collect() };
    client.call(2, &AlterConfigsRequest { resources: vec![resource], validate_only: false }).await.responses[0]
        .error_code
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_of_connect_streams_and_debezium_read_back_unchanged() {
    let world = start(&[]).await;
    let client = &mut Client::of(&world).await;
    let topics: [(&str, &[(&str, &str)]); 4] = [
        ("connect-offsets", &[("cleanup.policy", "compact")]),
        ("repartition", &[("cleanup.policy", "delete"), ("retention.ms", "-1"), ("segment.bytes", "52428800")]),
        ("windows", &[("cleanup.policy", "compact,delete"), ("message.timestamp.type", "CreateTime")]),
        ("schema-history", &[("retention.bytes", "-1"), ("retention.ms", "9223372036854775807")]),
    ];
    for (name, configs) in topics {
        let created = create(client, configured(name, configs)).await.configs.expect("listed");
        let own = created.iter().filter(|config| config.config_source == FROM_TOPIC);
        let own: Vec<_> = own.map(|config| (&*config.name, config.value.as_deref().expect("set"))).collect();
        assert_eq!(own, configs);
        let expected: Vec<_> = configs.iter().map(|(key, value)| format!("{key}={value}")).collect();
        assert_eq!(settings(client, (2, name), FROM_TOPIC).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn described_values_parse_as_their_type_and_can_be_copied() {
    let mut world = start(&[("transaction.id_expiration", "52w")]).await;
    world.create_with("orders", 1, &[("retention.ms", "1d"), ("segment.bytes", "2 GiB")]).await.expect("created");
    let client = &mut Client::of(&world).await;
    assert_eq!(settings(client, ORDERS, FROM_TOPIC).await, ["retention.ms=86400000", "segment.bytes=2147483647"]);
    let of_topic = describe(client, ORDERS, &[]).await.configs;
    for config in of_topic.iter().chain(&describe(client, BROKER, &[]).await.configs) {
        let value = config.value.as_deref().unwrap_or_default();
        let parses = match config.config_type {
            1 => value.parse::<bool>().is_ok(),
            2 | 7 => value.parse::<i64>().is_err(),
            3 => value.parse::<i32>().is_ok(),
            4 => value.parse::<i16>().is_ok(),
            5 => value.parse::<i64>().is_ok(),
            6 => value.parse::<f64>().is_ok(),
            _ => false,
        };
        assert!(parses && config.documentation.is_some(), "{config:?}");
    }
    let all: Vec<_> = of_topic.iter().map(|config| (&*config.name, config.value.as_deref().expect("set"))).collect();
    create(client, configured("copy", &all)).await;
    assert_eq!(replace(client, ORDERS, &all).await, Code::NONE);
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_shows_the_settings_that_tools_read() {
    let world = start(&[("transaction.max_timeout", "1h"), ("group.offsets_retention", "2h")]).await;
    let client = &mut Client::of(&world).await;
    for (key, value, source) in [
        ("default.replication.factor", "1", FROM_DEFAULT),
        ("delete.topic.enable", "true", FROM_DEFAULT),
        ("inter.broker.protocol.version", "4.3", FROM_DEFAULT),
        ("log.cleanup.policy", "delete", FROM_DEFAULT),
        ("log.retention.ms", "604800000", FROM_DEFAULT),
        ("log.segment.bytes", "1073741824", FROM_DEFAULT),
        ("message.max.bytes", "1048588", FROM_DEFAULT),
        ("min.insync.replicas", "1", FROM_DEFAULT),
        ("num.partitions", "1", FROM_DEFAULT),
        ("offsets.retention.minutes", "120", FROM_FILE),
        ("transaction.max.timeout.ms", "3600000", FROM_FILE),
    ] {
        let configs = describe(client, BROKER, &[key, "unknown"]).await.configs;
        let shown: Vec<_> = configs.iter().map(|config| (config.value.as_deref(), config.config_source)).collect();
        assert_eq!(shown, [(Some(value), source)], "{key}");
    }
    let metadata = client.call(12, &MetadataRequest::default()).await;
    let address = format!("PLAINTEXT://{}:{}", metadata.brokers[0].host, metadata.brokers[0].port);
    let keys = ["advertised.listeners", "listener.security.protocol.map", "listeners"];
    let configs = describe(client, BROKER, &keys).await.configs;
    let shown: Vec<_> = configs.iter().filter_map(|config| config.value.as_deref()).collect();
    assert!(
        matches!(shown[..], [told, "PLAINTEXT:PLAINTEXT", own] if told == address && own.starts_with("PLAINTEXT://"))
    );
    for (key, code, hint) in [
        ("listeners", Code::INVALID_REQUEST, "`listen.kafka`"),
        ("transaction.max.timeout.ms", Code::INVALID_REQUEST, "`transaction.max_timeout`"),
        ("log.roll.ms", Code::INVALID_CONFIG, "all brokers"),
    ] {
        let refused = client.call(0, &changes(BROKER, &[(SET, key, "1000")])).await.responses.remove(0);
        assert_eq!(refused.error_code, code);
        assert!(refused.error_message.expect("explained").contains(hint), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn incremental_changes_keep_other_settings_and_replacement_resets_them() {
    let mut world = start(&[]).await;
    let topic = world.create_with("orders", 1, &[("retention.ms", "-1"), ("segment.ms", "1h")]).await.expect("created");
    let client = &mut Client::of(&world).await;
    let edits = [(APPEND, "cleanup.policy", "compact"), (DELETE, "segment.ms", "")];
    assert_eq!(change(client, ORDERS, &edits).await, Code::NONE);
    assert_eq!(settings(client, ORDERS, FROM_TOPIC).await, ["cleanup.policy=delete,compact", "retention.ms=-1"]);
    assert_eq!(change(client, ORDERS, &[(SUBTRACT, "cleanup.policy", "delete")]).await, Code::NONE);
    assert_eq!(settings(client, ORDERS, FROM_TOPIC).await, ["cleanup.policy=compact", "retention.ms=-1"]);

    assert_eq!(replace(client, ORDERS, &[("max.message.bytes", "100")]).await, Code::NONE);
    assert_eq!(settings(client, ORDERS, FROM_TOPIC).await, ["max.message.bytes=100"]);
    crate::kafka::world::until("the new limit", async || {
        let refused = world.produce(&topic, 0, batch(&[&"x".repeat(100)])).await.err();
        refused.filter(|error| error.code == flowstone_protocol::ErrorCode::BatchTooLarge)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_or_only_validated_changes_store_nothing() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let client = &mut Client::of(&world).await;
    let valid = (SET, "retention.ms", "1000");
    for (edit, code) in [
        (valid, Code::INVALID_REQUEST),
        ((9, "segment.ms", "1000"), Code::INVALID_REQUEST),
        ((SET, "colour", "red"), Code::INVALID_CONFIG),
        ((SET, "preallocate", "maybe"), Code::INVALID_CONFIG),
        ((SET, "min.insync.replicas", "2"), Code::INVALID_CONFIG),
        ((APPEND, "segment.ms", "604800000"), Code::INVALID_CONFIG),
    ] {
        assert_eq!(change(client, ORDERS, &[valid, edit]).await, code, "{edit:?}");
    }
    for (resource, key, source) in [(ORDERS, "retention.ms", FROM_TOPIC), (CLUSTER, "log.retention.ms", FROM_CLUSTER)] {
        let request = IncrementalAlterConfigsRequest { validate_only: true, ..changes(resource, &[(SET, key, "1")]) };
        assert_eq!(client.call(1, &request).await.responses[0].error_code, Code::NONE);
        assert_eq!(settings(client, resource, source).await, [""; 0]);
    }
    for (resource, code) in [
        ((2, "missing"), Code::UNKNOWN_TOPIC_OR_PARTITION),
        ((2, "__cluster_metadata"), Code::UNKNOWN_TOPIC_OR_PARTITION),
        ((2, "no spaces"), Code::INVALID_TOPIC_EXCEPTION),
        ((4, "2"), Code::INVALID_REQUEST),
        ((99, "orders"), Code::INVALID_REQUEST),
    ] {
        assert_eq!(describe(client, resource, &[]).await.error_code, code, "{resource:?}");
        assert_eq!(change(client, resource, &[valid]).await, code, "{resource:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_inherit_the_defaults_of_all_brokers() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let client = &mut Client::of(&world).await;
    assert_eq!(change(client, CLUSTER, &[(SET, "log.retention.ms", "5000")]).await, Code::NONE);
    assert_eq!(describe(client, CLUSTER, &[]).await.configs.len(), 1);
    assert_eq!(settings(client, BROKER, FROM_CLUSTER).await, ["log.retention.ms=5000"]);
    assert_eq!(settings(client, ORDERS, FROM_CLUSTER).await, ["retention.ms=5000"]);

    assert_eq!(change(client, ORDERS, &[(SET, "retention.ms", "7000")]).await, Code::NONE);
    let synonyms = describe(client, ORDERS, &["retention.ms"]).await.configs.remove(0).synonyms;
    let synonyms: Vec<_> = synonyms.iter().map(|it| (it.source, &*it.name, it.value.as_deref())).collect();
    let expected = [
        (FROM_TOPIC, "retention.ms", Some("7000")),
        (FROM_CLUSTER, "log.retention.ms", Some("5000")),
        (FROM_DEFAULT, "log.retention.hours", Some("168")),
    ];
    assert_eq!(synonyms, expected);

    assert_eq!(replace(client, CLUSTER, &[("message.max.bytes", "2000")]).await, Code::NONE);
    assert_eq!(replace(client, BROKER, &[]).await, Code::NONE);
    assert_eq!(settings(client, CLUSTER, FROM_CLUSTER).await, ["message.max.bytes=2000"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn resources_are_listed_by_type() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let client = &mut Client::of(&world).await;
    let cases: [(i16, &[i8], &[Resource]); 4] =
        [(1, &[], &[ORDERS, BROKER, (8, "1")]), (1, &[4, 4], &[BROKER]), (1, &[32], &[]), (0, &[], &[])];
    for (version, types, expected) in cases {
        let response = client.call(version, &ListConfigResourcesRequest { resource_types: types.to_vec() }).await;
        let listed: Vec<_> =
            response.config_resources.iter().map(|it| (it.resource_type, &*it.resource_name)).collect();
        assert_eq!((response.error_code, listed.as_slice()), (Code::NONE, expected));
    }
    let unknown = client.call(1, &ListConfigResourcesRequest { resource_types: vec![3] }).await;
    assert_eq!(unknown.error_code, Code::UNSUPPORTED_VERSION);
}
