//! Tests of topics that have the broker check their records against the registry.

use bytes::Bytes;
use flowstone_client::schemas::{DeleteVersions, Format, RegisterSchema, SchemaVersion, Source};
use flowstone_client::{AlterTopic, Client, Condition, Event, Record};
use flowstone_protocol::{
    Compression, Error, ErrorCode, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence, Timestamp, pb,
};

use crate::single::world::{End, PATIENCE, World, batch, entries, error_of, get, now, sequenced, soon};

const VALUE: &str = "flowstone.schema.value";
const SUBJECTS: &str = "flowstone.schema.subjects";
const AVRO: &str = r#"{"type":"record","name":"Order","namespace":"shop","fields":[{"name":"total","type":"int"}]}"#;
const PROTOBUF: &str = "syntax = \"proto3\"; package shop; message Cart { int32 total = 1; } message Refund {}";
const JSON: &str = r#"{"type":"object","properties":{"total":{"type":"integer"}},"additionalProperties":false}"#;

async fn start() -> (World, Client) {
    let world = World::with(&[("cluster.internal_partitions", "1")]).await;
    let client = Client::builder(world.broker.client_addr.to_string()).request_timeout(PATIENCE).connect().await;
    (world, client.expect("connected"))
}

async fn register(client: &Client, subject: &str, format: Format, text: &str) -> SchemaVersion {
    let request = RegisterSchema::new(subject, Source::new(format, text));
    client.schemas().register(request).await.expect("registered").version
}

fn with_id(id: i32, body: &[u8]) -> Vec<u8> {
    [&[0], &id.to_be_bytes()[..], body].concat()
}

/// Returns a batch of one record. `header` is the value of `__value_schema_id`.
fn record(key: Option<&[u8]>, value: Option<&[u8]>, header: Option<&[u8]>) -> Bytes {
    let mut batch = RecordBatchBuilder::new(Compression::None);
    let header = header.map(|id| (&b"__value_schema_id"[..], Some(id)));
    batch.append(Timestamp::new(now()), key, value, header).expect("fits");
    batch.build()
}

fn value(value: &[u8]) -> Bytes {
    record(None, Some(value), None)
}

fn values(mut batch: RecordBatchBuilder, values: &[&[u8]]) -> Bytes {
    for value in values {
        batch.append(Timestamp::new(now()), None, Some(value), []).expect("fits");
    }
    batch.build()
}

#[track_caller]
fn assert_invalid(result: Result<i64, Error>, words: &[&str]) {
    let error = result.expect_err("refused");
    assert!(error.code == ErrorCode::InvalidRecord && words.iter().all(|it| error.message.contains(it)), "{error}");
}

#[tokio::test]
async fn id_must_be_a_version_of_the_topics_subject() {
    let (mut world, client) = start().await;
    let topic = world.create_with("orders", 1, &[(VALUE, "id")]).await.expect("created");
    assert_invalid(world.produce(&topic, 0, value(&with_id(1, b""))).await, &["schema 1", "has no schemas", VALUE]);

    // The refusal is cached, and must not outlast the registration.
    let own = register(&client, "orders-value", Format::Avro, AVRO).await;
    let other = register(&client, "others-value", Format::Avro, "\"long\"").await;
    let (good, guid) = (with_id(own.id, b"not decoded"), [&[1], &own.guid.bytes()[..]].concat());
    assert_eq!(own.id, 1);
    for passes in [
        value(&good),
        value(&guid),
        record(Some(b"any key"), None, None),
        record(None, Some(b"x"), Some(&guid)),
        record(None, Some(b"x"), Some(&with_id(own.id, b""))),
    ] {
        world.produce(&topic, 0, passes).await.expect("stored");
    }
    let foreign = with_id(other.id, b"");
    for (fails, words) in [
        (value(b""), "names no schema"),
        (value(&good[..4]), "names no schema"),
        (value(&foreign), "schema 2, which is not a version of the subject `orders-value`"),
        (value(&[1; 17]), "01010101-0101-0101-0101-010101010101"),
        (record(None, Some(&good), Some(&foreign)), "schema 2"),
        (record(None, Some(&good), Some(b"?")), "__value_schema_id"),
    ] {
        assert_invalid(world.produce(&topic, 0, fails).await, &["record 0", words]);
    }
    // A cached id needs no lookup, whichever thread checks its batch.
    let lookups = "flowstone_schema_lookups_total{result=\"answered\"}";
    let (before, large) = (world.metric(lookups).await, with_id(own.id, &[7; 100_000]));
    for (codec, first) in [(Compression::Gzip, &good), (Compression::Zstd, &large)] {
        let compressed = |last: &[u8]| values(RecordBatchBuilder::new(codec), &[first, last]);
        world.produce(&topic, 0, compressed(&good)).await.expect("stored");
        assert_invalid(world.produce(&topic, 0, compressed(b"plain")).await, &["record 1"]);
    }
    assert_eq!(world.metric(lookups).await, before);
    assert_eq!(world.offset(&topic, 0, End).await.expect("listed").high_watermark, 9);

    // A version that is deleted, but not permanently, passes in a topic that has nothing cached.
    let late = register(&client, "late-key", Format::Avro, AVRO).await;
    client.schemas().delete(DeleteVersions::all("late-key")).await.expect("deleted");
    let keyed = world.create_with("late", 1, &[("flowstone.schema.key", "id")]).await.expect("created");
    world.produce(&keyed, 0, record(Some(&with_id(late.id, b"")), Some(b"x"), None)).await.expect("stored");
    assert_invalid(world.produce(&keyed, 0, record(Some(&foreign), None, None)).await, &["the key", "`late-key`"]);

    let (_, metrics) = get(world.broker.admin_addr, "/metrics").await;
    for line in [
        "flowstone_schema_records_refused_total{topic=\"orders\",reason=\"no_id\"} 5\n",
        "flowstone_schema_records_refused_total{topic=\"orders\",reason=\"not_in_subject\"} 4\n",
        "flowstone_schema_subjects 3\n",
        "flowstone_schema_versions 3\n",
        "flowstone_schema_bytes ",
    ] {
        assert!(metrics.contains(line), "{line} in {metrics}");
    }
    world.stop().await;
}

#[tokio::test]
async fn full_decodes_each_format_and_subjects_may_follow_the_records_type() {
    let (mut world, client) = start().await;
    for (name, format, text, good, bad) in [
        ("avro", Format::Avro, AVRO, &[6][..], &[6, 6][..]),
        ("protobuf", Format::Protobuf, PROTOBUF, &[0, 8, 3][..], &[0, 8][..]),
        ("json", Format::Json, JSON, &br#"{"total":3}"#[..], &br#"{"total":"3"}"#[..]),
    ] {
        let topic = world.create_with(name, 1, &[(VALUE, "full")]).await.expect("created");
        assert_invalid(world.produce(&topic, 0, value(b"{}")).await, &["names no schema", "has none"]);
        let id = register(&client, &format!("{name}-value"), format, text).await.id;
        world.produce(&topic, 0, value(&with_id(id, good))).await.expect("stored");
        let words = format!("does not match its schema {id}");
        assert_invalid(world.produce(&topic, 0, value(&with_id(id, bad))).await, &[&words]);
        let plain = world.produce(&topic, 0, value(br#"{"total":3}"#)).await;
        if format != Format::Json {
            assert_invalid(plain, &["names no schema"]);
            continue;
        }
        plain.expect("stored");
        let noted = value(br#"{"note":"x"}"#);
        assert_invalid(world.produce(&topic, 0, noted.clone()).await, &["the latest of the subject `json-value`"]);
        register(&client, "json-value", format, &JSON.replace("\"total\"", r#""note":{"type":"string"},"total""#))
            .await;
        world.produce(&topic, 0, noted).await.expect("the new version counts at once");
    }

    let by_record = world.create_with("mixed", 1, &[(VALUE, "id"), (SUBJECTS, "record")]).await.expect("created");
    let by_both = world.create_with("both", 1, &[(VALUE, "full"), (SUBJECTS, "topic-record")]).await.expect("created");
    let order = with_id(register(&client, "shop.Order", Format::Avro, AVRO).await.id, &[6]);
    let file = register(&client, "both-shop.Refund", Format::Protobuf, PROTOBUF).await.id;
    world.produce(&by_record, 0, value(&order)).await.expect("stored");
    assert_invalid(world.produce(&by_record, 0, value(&with_id(99, b""))).await, &["99", "does not know"]);
    assert_invalid(world.produce(&by_both, 0, value(&order)).await, &["`both-shop.Order`"]);
    // The bytes after the id are the indexes of the message.
    world.produce(&by_both, 0, value(&with_id(file, &[2, 2]))).await.expect("stored");
    assert_invalid(world.produce(&by_both, 0, value(&with_id(file, &[0]))).await, &["`both-shop.Cart`"]);
    world.stop().await;
}

#[tokio::test]
async fn producers_keep_their_order_and_go_on_after_a_refusal() {
    let (mut world, client) = start().await;
    let id = register(&client, "orders-value", Format::Avro, AVRO).await.id;
    let (topic, good) = (world.create("orders", 1).await, with_id(id, &[6]));
    let (stored, next) = (sequenced(7, 0, 0, &["plain"]), sequenced(7, 0, 1, &["plain"]));
    assert_eq!(world.produce(&topic, 0, stored.clone()).await, Ok(0));
    client.admin().alter_topic(AlterTopic::new("orders").set(VALUE, "id")).await.expect("changed");
    assert_invalid(world.produce(&topic, 0, batch(&["plain"])).await, &[]);
    assert_eq!(world.produce(&topic, 0, stored).await, Ok(0), "the retry of a stored batch is no failure");
    assert_invalid(world.produce(&topic, 0, next).await, &[]);

    // The first batch waits for a lookup, and the second needs none.
    let numbered = |sequence| {
        let builder = RecordBatchBuilder::new(Compression::None);
        builder.producer(ProducerId::new(7), ProducerEpoch::new(0), Sequence::new(sequence))
    };
    let mut tombstone = numbered(2);
    tombstone.append(Timestamp::new(now()), None, None, []).expect("fits");
    let mut stream = world.producer().await;
    stream.send(&topic, 0, values(numbered(1), &[&good])).await;
    stream.send(&topic, 0, tombstone.build()).await;
    assert_eq!([stream.answer().await, stream.answer().await], [(0, Ok(1)), (1, Ok(2))]);
    drop(stream);

    let (producer, bad) = (client.producer().build().await.expect("a producer"), with_id(99, b""));
    let mut acks = Vec::new();
    for value in [&good, &bad, &good, &good, &bad, &good] {
        acks.push(producer.send(Record::to("orders").value(value)).await.expect("queued"));
    }
    let results = soon("the answers", futures::future::join_all(acks)).await;
    let offsets: Vec<_> = results.iter().map(|it| it.as_ref().map(|it| it.offset).map_err(|it| it.code())).collect();
    let invalid = Err(flowstone_client::ErrorCode::InvalidRecord);
    assert_eq!(offsets, [Ok(3), invalid, Ok(4), Ok(5), invalid, Ok(6)]);

    let mut transactor = client.producer().transactional_id("billing").build().await.expect("a producer");
    let transaction = transactor.begin().await.expect("begun");
    let ack = transaction.send(Record::to("orders").value(&bad)).await.expect("queued");
    assert_eq!(soon("the answer", ack).await.map(|it| it.offset).map_err(|it| it.code()), invalid);
    transaction.abort().await.expect("aborted");
    let transaction = transactor.begin().await.expect("begun");
    drop(transaction.send(Record::to("orders").value(&good)).await.expect("queued"));
    transaction.commit().await.expect("committed");

    let indexed = [(VALUE, "full"), ("flowstone.key.index", "true"), ("retention.ms", "-1")];
    world.create_with("accounts", 1, &indexed).await.expect("created");
    register(&client, "accounts-value", Format::Avro, AVRO).await;
    let accounts = client.keys("accounts");
    let refused = accounts.append("ada", Condition::LastOffset(None), [Event::new(&good), Event::new(&bad)]).await;
    assert!(refused.as_ref().is_err_and(|it| it.to_string().contains("record 1")), "{refused:?}");
    accounts.append("ada", Condition::LastOffset(None), [Event::new(&good)]).await.expect("stored");
}

#[tokio::test]
async fn settings_are_no_defaults() {
    let mut world = World::new().await;
    let set = entries(&[("topic.flowstone.schema.value", "id")]);
    let refused = world.admin.alter_cluster_config(pb::AlterClusterConfigRequest { set, ..Default::default() }).await;
    assert!(error_of(&refused.expect_err("refused")).message.contains("cannot be a default"));
    world.stop().await;
}
