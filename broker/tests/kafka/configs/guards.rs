//! Tests Kafka's settings that guard records: they hold, or they are refused, or the health names them.

use flowstone_api::peer_client::PeerClient;
use flowstone_kafka::ErrorCode as Code;
use flowstone_protocol::{pb, peer};
use prost::Message as _;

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

/// Has the only broker create `orders` as release 0.4.0 did: with only the given text of a guard. No client can do that.
async fn create_with_dormant(world: &cluster::World, guard: &str, text: &str) {
    let mut broker = PeerClient::connect(format!("http://{}", world.places[&1].peer)).await.expect("it listens");
    let stranger = peer::Caller {
        protocol_version: 1,
        broker_id: 9,
        directory_id: vec![9; 16].into(),
        to_broker_id: -1,
        ..peer::Caller::default()
    };
    let hello = peer::HelloRequest { caller: Some(stranger), is_probe: true, ..peer::HelloRequest::default() };
    let itself = broker.hello(hello).await.expect("it answers").into_inner().answerer;
    let key = format!("{guard}:given");
    let configs = entries(&[(key.as_str(), text)]);
    let topic = pb::CreateTopicRequest { name: "orders".into(), configs, ..pb::CreateTopicRequest::default() };
    let call = peer::ForwardRequest {
        caller: itself,
        method: "CreateTopic".to_owned(),
        request: topic.encode_to_vec().into(),
        ..peer::ForwardRequest::default()
    };
    broker.forward(call).await.expect("created");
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
async fn guard_of_one_broker_is_named_until_it_is_set_for_all() {
    const FLUSH: &str = "log.flush.interval.ms";
    let mut world = prepare_cluster(1).await;
    world.start(1).await;
    let client = &mut Client::of_broker(&world, 1).await;
    // It is accepted as long as no topic is relaxed, because no record needs it.
    assert_eq!(change(client, BROKER, &[(SET, FLUSH, "5")]).await, Code::NONE);
    assert_eq!(notes(&world).await, [""; 0]);
    create(client, configured("orders", &[("flowstone.flush", "relaxed")])).await;
    assert_eq!(change(client, BROKER, &[(SET, FLUSH, "6")]).await, Code::INVALID_CONFIG);
    assert_eq!(change(client, BROKER, &[(SET, FLUSH, "5")]).await, Code::NONE, "tools send the stored value again");
    assert_eq!(in_effect(client).await, None);
    let [note] = &notes(&world).await[..] else { panic!("one note") };
    assert!(note.contains("and set it for all brokers"), "{note}");

    assert_eq!(change(client, BROKER, &[(DELETE, FLUSH, "")]).await, Code::NONE);
    assert_eq!(change(client, CLUSTER, &[(SET, FLUSH, "5")]).await, Code::NONE);
    assert_eq!(in_effect(client).await.as_deref(), Some("flush.ms"));
    assert_eq!(notes(&world).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn dormant_guard_of_a_topic_reads_back_and_takes_effect_once_it_is_set_again() {
    let mut world = prepare_cluster(1).await;
    world.start(1).await;
    create_with_dormant(&world, BEFORE_MAX, HOUR).await;
    let client = &mut Client::of_broker(&world, 1).await;
    let stored = [format!("{BEFORE_MAX}={HOUR}")];
    assert_eq!(settings(client, ORDERS, FROM_TOPIC).await, stored);
    assert_eq!(in_effect(client).await, None);
    seconds_get(client, Code::NONE).await;
    let [note] = &notes(&world).await[..] else { panic!("one note") };
    assert!(note.contains("topics: orders") && note.contains("Kafka's tools show the value"), "{note}");

    assert_eq!(change(client, ORDERS, &[(SET, BEFORE_MAX, HOUR)]).await, Code::NONE);
    assert_eq!(settings(client, ORDERS, FROM_TOPIC).await, stored);
    assert_eq!(in_effect(client).await.as_deref(), Some(BEFORE_MAX));
    seconds_get(client, Code::INVALID_TIMESTAMP).await;
    assert_eq!(notes(&world).await, [""; 0]);
}
