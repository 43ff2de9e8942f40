//! Works on with a store as its clients would. A step does nothing if the store lacks its part of `expected.json`.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_client::schemas::{Format, RegisterSchema, Source};
use flowstone_client::{Client, Login, NewTopic, Record, Secret, TransactionState, UndeleteTopic};
use flowstone_test_support::stores::{assert_records, comparable, fields, items, text};
use flowstone_test_worlds::cluster::{self as world, Topic, until};
use serde_json::{Value, json};

use super::brokers::Brokers;
use super::reading::records;

const LATER: &str = "written later";

/// Checks that each password works with the mechanisms that it had, and with no other.
pub(super) async fn log_in(brokers: &Brokers, logins: &Value) {
    for saved in items(logins) {
        let login = Login::password(text(&saved[0]), Secret::new(text(&saved[1])));
        for (mechanism, login) in [("SCRAM-SHA-256", login.clone()), ("SCRAM-SHA-512", login.scram_sha_512())] {
            let identity = async { brokers.builder().login(login).connect().await?.security().who_am_i().await }.await;
            let had_it = items(&saved[2]).contains(&json!(mechanism));
            assert_eq!(identity.is_ok(), had_it, "{saved} with {mechanism}: {identity:?}");
        }
    }
}

/// Checks that the last batch of an idempotent producer is not stored a second time.
pub(super) async fn send_a_batch_again(brokers: &Brokers, producer: &Value) {
    let Some(batch) = producer["batch"].as_str() else { return };
    let mut client = world::Client::of(brokers.address());
    let described = client.describe("once").await.expect("the topic exists");
    let topic = Topic { name: described.name, id: described.topic_id };
    let offset = client.produce(&topic, 0, STANDARD.decode(batch).expect("base64").into()).await;
    assert_eq!(producer["offset"], offset.expect("the batch is accepted"));
}

/// Checks that each queue delivers exactly its unfinished jobs, and counts their earlier deliveries.
pub(super) async fn take_jobs(client: &Client, jobs: &Value) {
    for (queue, expected) in fields(jobs) {
        let mut taken = json!({});
        until(queue, async || {
            let more = client.queue(queue).take(100, Duration::from_secs(1)).await;
            for job in more.map_err(|error| error.to_string())?.jobs {
                taken[job.record.value_text().into_owned()] = json!(job.deliveries);
            }
            if taken == *expected { Ok(()) } else { Err(format!("it delivers {taken} instead of {expected}")) }
        })
        .await;
    }
}

/// Checks that a new schema gets no id that was in use, not even that of a schema that was deleted for good.
pub(super) async fn register_a_schema(client: &Client, highest_id: &Value) {
    let Some(highest_id) = highest_id.as_i64() else { return };
    let source = Source::new(Format::Avro, r#"{"type": "fixed", "name": "Later", "size": 1}"#);
    let registered = client.schemas().register(RegisterSchema::new("later", source)).await.expect("a valid schema");
    assert!(i64::from(registered.version.id) > highest_id, "{registered:?}");
}

/// Writes a record to each partition that takes plain records, and a transaction to a new topic. Returns the committed
/// records of all topics after that, in the form of the part `records`.
pub(super) async fn write(client: &Client, expected: &Value) -> Value {
    abort_open_transactions(client).await;
    let producer = client.producer().build().await.expect("a producer");
    let mut written = json!({});
    for (topic, saved) in fields(&expected["records"]) {
        let mut all = records(client, topic, "read_committed").await;
        if items(&expected["writable"]).contains(&json!(topic)) {
            for partition in 0..client.partition_count(topic).await.expect("the topic exists") {
                let record = Record::to(topic).partition(partition).key("later").value(LATER);
                let stored = producer.send(record).await.expect("it is sent").await.expect("it is stored");
                all.push(json!({"partition": partition, "offset": stored.offset, "key": "later", "value": LATER}));
            }
        }
        written[topic] = json!({"read_committed": comparable(saved, all), "is_compacted": saved["is_compacted"]});
        assert_records(topic, &written[topic], "read_committed", records(client, topic, "read_committed").await);
    }

    client.admin().create_topic(NewTopic::new("later").partitions(1)).await.expect("the name is free");
    // Many stores know this transactional id.
    let mut producer = client.producer().transactional_id("committed").build().await.expect("a producer");
    let transaction = producer.begin().await.expect("it begins");
    let stored = transaction.send(Record::to("later").value(LATER)).await.expect("it is sent");
    transaction.commit().await.expect("it commits");
    let offset = stored.await.expect("it is stored").offset;
    written["later"] = json!({"read_committed": [{"partition": 0, "offset": offset, "value": LATER}]});
    until("the transaction's record", async || match records(client, "later", "read_committed").await.len() {
        1 => Ok(()),
        count => Err(format!("{count} records")),
    })
    .await;
    written
}

async fn abort_open_transactions(client: &Client) {
    let admin = client.admin();
    until("the end of all transactions", async || {
        let listed = admin.list_transactions(None).await.map_err(|error| error.to_string())?;
        let is_open = |state| matches!(state, TransactionState::Ongoing | TransactionState::PrepareAbort);
        let Some(open) = listed.into_iter().find(|it| is_open(it.state)) else { return Ok(()) };
        admin.abort_transaction(&open.transactional_id).await.map_err(|error| error.to_string())?;
        Err(format!("{open:?}"))
    })
    .await;
}

/// Checks that each deleted topic comes back with its records.
pub(super) async fn undelete(client: &Client, undeleted: &Value) {
    for saved in items(undeleted) {
        let name = text(&saved["new_name"]);
        let undeletion = UndeleteTopic::new(text(&saved["name"])).id(text(&saved["topic_id"])).new_name(name);
        let undeletion = undeletion.without_erasures(saved["has_missed_erasure"] == true);
        client.admin().undelete_topic(undeletion).await.expect("the topic comes back");
        // The outcome of a transaction may reach the topic a moment after its return.
        let found = until(name, async || {
            let found = records(client, name, "read_committed").await;
            if found.len() < items(&saved["records"]).len() { Err(format!("{found:?}")) } else { Ok(found) }
        })
        .await;
        assert_records(name, &json!({"read_committed": saved["records"]}), "read_committed", found);
    }
}
