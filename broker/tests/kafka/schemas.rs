//! Tests of topics that validate their records, with Confluent's names for the settings.

use flowstone_client::schemas::{Format, RegisterSchema, Source};
use flowstone_kafka::ErrorCode;

use crate::kafka::client::{Client, produce_request, start};
use crate::kafka::produce::produce;
use crate::kafka::topics::{configured, create};
use crate::kafka::world::{PATIENCE, sequenced};

#[tokio::test(flavor = "multi_thread")]
async fn refusal_names_each_bad_record_and_the_producer_goes_on() {
    let world = start(&[]).await;
    let client = &mut Client::of(&world).await;
    let settings = [
        ("confluent.value.schema.validation", "true"),
        ("confluent.value.subject.name.strategy", "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy"),
    ];
    let listed = create(client, configured("orders", &settings)).await.configs.expect("listed");
    let listed = listed.iter().filter(|config| config.name.starts_with("confluent."));
    assert_eq!(Vec::from_iter(listed.map(|it| (&*it.name, it.value.as_deref().expect("set")))), settings);

    let native = flowstone_client::Client::builder(world.broker.client_addr.to_string()).request_timeout(PATIENCE);
    let schemas = native.connect().await.expect("connected").schemas();
    let order = Source::new(Format::Avro, r#"{"type":"record","name":"Order","fields":[]}"#);
    assert_eq!(schemas.register(RegisterSchema::new("orders-Order", order)).await.expect("registered").version.id, 1);

    let (good, unknown) = ("\0\0\0\0\x01", "\0\0\0\0\x09");
    let request = produce_request("orders", 0, sequenced(7, 0, 0, &[good, unknown, good, unknown]));
    let refused = produce(client, 12, &request).await;
    assert_eq!(refused.error_code, ErrorCode::INVALID_RECORD);
    assert_eq!(Vec::from_iter(refused.record_errors.iter().map(|it| it.batch_index)), [1, 3]);
    for message in [&refused.error_message, &refused.record_errors[1].batch_index_error_message] {
        let message = message.as_deref().expect("a message");
        assert!(message.matches("schema 9").count() == 1 && message.contains(settings[0].0), "{message}");
    }
    // Java's producer and librdkafka go on in a new epoch.
    let stored = produce(client, 12, &produce_request("orders", 0, sequenced(7, 1, 0, &[good]))).await;
    assert_eq!((stored.error_code, stored.base_offset), (ErrorCode::NONE, 0));
}
