//! Opens the data directories and archives that each release wrote itself. `tests/stores/README.md` describes them.

mod brokers;
mod history;
mod reading;
mod working;

use std::collections::BTreeSet;

use flowstone_basics::levels::NEWEST;
use flowstone_client::archive::RestoreCluster;
use flowstone_client::{Client, NewTopic, Record, UndeleteTopic};
use flowstone_test_support::stores::{self, Store, assert_records, fields, text};
use flowstone_test_support::until;
use serde_json::{Value, json};

use self::brokers::Brokers;

/// The stores of all other releases are migrated when they are opened.
const LAST_RELEASE: &str = "0.5.0";
/// Parts of `read` that the work of [`working`] changes.
const CHANGED_BY_WORK: [&str; 2] = ["topics", "queues"];

/// Declares one test for each store. `$list` gets the stores' names.
macro_rules! for_each_store {
    ($check:ident, $list:ident: $($test:ident = $store:literal,)*) => {
        const $list: &[&str] = &[$($store),*];
        $(
            #[tokio::test(flavor = "multi_thread")]
            async fn $test() {
                Box::pin($check($store)).await;
            }
        )*
    };
}

for_each_store! { opens_whole_and_goes_on, OPENED:
    one_broker_of_0_1_0_opens = "0.1.0/one",
    killed_broker_of_0_1_0_opens = "0.1.0/killed",
    cluster_of_0_1_0_opens = "0.1.0/cluster",
    state_of_kafka_clients_of_level_2_opens = "level-2/kafka",
    secured_broker_of_level_2_opens = "level-2/secured",
    upgraded_and_killed_broker_of_level_2_opens = "level-2/upgraded-killed",
    dense_cluster_of_level_2_opens = "level-2/dense-cluster",
    journal_of_0_2_0_opens = "0.2.0/journal-killed",
    key_indexes_of_0_2_0_open = "0.2.0/keyed",
    history_of_0_2_0_opens = "0.2.0/history",
    mirror_of_0_2_0_opens = "0.2.0/mirrored",
    archived_cluster_of_0_2_0_opens = "0.2.0/archived",
    killed_broker_of_0_3_0_opens = "0.3.0/features-killed",
    archived_cluster_of_0_3_0_opens = "0.3.0/features-archived",
    standby_of_0_3_0_opens = "0.3.0/standby",
    killed_broker_of_0_4_0_opens = "0.4.0/incidents-killed",
    archived_broker_of_0_4_0_opens = "0.4.0/incidents-archived",
    moves_of_0_4_0_open = "0.4.0/moves-killed",
    standby_of_0_4_0_opens = "0.4.0/whole-standby",
    topics_with_tables_of_0_4_0_open = "0.4.0/table",
    killed_broker_of_0_5_0_opens = "0.5.0/teams-killed",
    archived_broker_of_0_5_0_opens = "0.5.0/teams-archived",
    parcels_of_0_5_0_open = "0.5.0/parcels-killed",
    standby_of_0_5_0_opens = "0.5.0/lineage",
    verdict_of_0_5_0_opens = "0.5.0/verdict-killed",
    topics_with_tables_of_0_5_0_open = "0.5.0/tables-by-day",
}

for_each_store! { archive_alone_restores_the_cluster, RESTORED:
    archive_of_0_2_0_is_restored = "0.2.0/archived",
    archive_of_0_3_0_is_restored = "0.3.0/features-archived",
    archive_of_0_4_0_is_restored = "0.4.0/incidents-archived",
    archive_of_0_5_0_is_restored = "0.5.0/teams-archived",
}

#[test]
fn every_store_has_a_test() {
    let names = stores::names();
    let named = |is_meant: fn(&str) -> bool| -> BTreeSet<&str> {
        names.iter().map(String::as_str).filter(|it| is_meant(it)).collect()
    };
    // The tests of `flowstone-streams` open the apps.
    assert_eq!(BTreeSet::from_iter(OPENED.iter().copied()), named(|name| !name.ends_with("/app")));
    assert_eq!(BTreeSet::from_iter(RESTORED.iter().copied()), named(|name| name.ends_with("archived")));
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_of_0_1_0_goes_on() {
    let store = Store::unpack("0.1.0/one");
    let brokers = Brokers::start(&store.brokers()).await;
    let client = brokers.client(&store.expected).await;
    let producer = client.producer().build().await.expect("a producer");
    for key in (0..400).step_by(2) {
        let record = Record::to("table").key(format!("key-{key}")).value("x".repeat(300));
        producer.send(record).await.expect("it is sent");
    }
    producer.flush().await.expect("all is stored");
    let whole = reading::records(&client, "table", "read_committed").await;
    brokers.stop().await;

    let brokers = Brokers::start_with(&store.brokers(), &[]).await;
    let client = brokers.client(&store.expected).await;
    let left = until("compaction to remove records", async || {
        let left = reading::records(&client, "table", "read_committed").await;
        (left.len() < whole.len()).then_some(left)
    })
    .await;
    assert_records("table", &json!({"read_committed": whole, "is_compacted": true}), "read_committed", left);
    brokers.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_topic_in_a_cluster_of_0_1_0_has_dense_offsets() {
    let store = Store::unpack("0.1.0/cluster");
    // That release has no Kafka listener, which would turn them on.
    let settings = [stores::SETTINGS.as_slice(), ["cluster.dense_offsets=always"].as_slice()].concat();
    let brokers = Brokers::start_with(&store.brokers(), &settings).await;
    let client = brokers.client(&store.expected).await;
    client.admin().create_topic(NewTopic::new("dense").partitions(1)).await.expect("the name is free");
    let producer = client.producer().build().await.expect("a producer");
    let sent = producer.send(Record::to("dense").value("first")).await.expect("it is sent");
    let offset = sent.await.expect("it is stored").offset;
    assert_eq!(json!(offset), json!(0), "the first leader's control batch takes no offset");
    brokers.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_of_0_3_0_are_retried_once() {
    let store = Store::unpack("0.3.0/features-killed");
    let brokers = Brokers::start(&store.brokers()).await;
    let client = brokers.client(&store.expected).await;
    let admin = client.admin();
    for queue in ["mail-early", "mail-late"] {
        // A partition refuses its letters until it has a leader.
        let plan = until("both letters in a plan", async || {
            admin.plan_retry(queue, |_| true).await.ok().filter(|plan| plan.expected.retried == 2)
        })
        .await;
        for counts in [(2, 0), (0, 2)] {
            let result = admin.retry_dead_letters(&plan).await.expect("an answer");
            assert_eq!((result.retried, result.retried_before), counts, "{result:?}");
        }

        let mut jobs = store.expected["jobs"][queue].clone();
        for retried in ["rejected", "failed for good"] {
            jobs[retried] = json!(1);
        }
        working::take_jobs(&client, &json!({queue: jobs})).await;
    }
    brokers.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn migrated_cluster_keeps_a_deleted_topic() {
    let store = Store::unpack("0.3.0/features-killed");
    let brokers = Brokers::start(&store.brokers()).await;
    let client = brokers.client(&store.expected).await;
    let before = reading::records(&client, "invoices", "read_committed").await;
    client.admin().delete_topic("invoices").await.expect("deleted");
    client.admin().undelete_topic(UndeleteTopic::new("invoices")).await.expect("the topic comes back");
    assert_eq!(before.len(), 2);
    assert_eq!(reading::records(&client, "invoices", "read_committed").await, before);
    brokers.stop().await;
}

async fn opens_whole_and_goes_on(name: &str) {
    let store = Store::unpack(name);
    let expected = &store.expected;
    let history = history::Recent::make(&store);
    let brokers = Brokers::start(&store.brokers()).await;
    let client = brokers.client(expected).await;

    // These come first, because members whose clients stay away are removed.
    reading::expect(&client, "members", &expected["members"]).await;
    if !name.starts_with(LAST_RELEASE) {
        let level = client.admin().describe_cluster().await.expect("a description").feature_level;
        assert_eq!(level, NEWEST.cast_signed(), "clients are served only after the migration");
    }
    has_all(&client, expected).await;
    reading::expect_transactions(&client, &expected["transactions"]).await;
    reading::expect_audit_log(&client, &expected["audit"]).await;
    if let Some(history) = history {
        history.expect(&client, &expected["history"]).await;
    }

    working::log_in(&brokers, &expected["logins"]).await;
    working::send_a_batch_again(&brokers, &expected["producer"]).await;
    working::take_jobs(&client, &expected["jobs"]).await;
    working::register_a_schema(&client, &expected["highest_schema_id"]).await;
    let written = working::write(&client, expected).await;
    brokers.stop().await;

    let brokers = Brokers::start(&store.brokers()).await;
    let client = brokers.client(expected).await;
    for (part, read) in fields(&expected["read"]).filter(|(part, _)| !CHANGED_BY_WORK.contains(part)) {
        reading::expect(&client, part, read).await;
    }
    for (topic, saved) in fields(&written) {
        assert_records(topic, saved, "read_committed", reading::records(&client, topic, "read_committed").await);
    }
    working::undelete(&client, &expected["undeleted"]).await;
    brokers.stop().await;
}

async fn archive_alone_restores_the_cluster(name: &str) {
    let store = Store::unpack(name);
    let expected = store.json("restored.json");
    let brokers = Brokers::start(&[store.path("restored.toml")]).await;
    let backup = expected["backup"].as_u64().expect("a number");
    let restore = RestoreCluster::new(text(&expected["cluster_id"])).backup(backup).read(true);
    let client = brokers.client(&expected).await;
    client.archive().restore_cluster(restore).await.expect("the backup is restored");
    has_all(&client, &expected).await;
    brokers.stop().await;
}

/// Compares the parts `read` and `records`.
async fn has_all(client: &Client, expected: &Value) {
    assert!(fields(&expected["records"]).next().is_some(), "a store has topics");
    for (part, read) in fields(&expected["read"]) {
        reading::expect(client, part, read).await;
    }
    // `restored.json` says only what is committed.
    let isolations = if expected["backup"].is_null() { 2 } else { 1 };
    for (topic, saved) in fields(&expected["records"]) {
        for isolation in ["read_committed", "read_uncommitted"].into_iter().take(isolations) {
            assert_records(topic, saved, isolation, reading::records(client, topic, isolation).await);
        }
    }
}
