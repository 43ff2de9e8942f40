//! Steps of tables that need real topics: other partition counts, and a new version of an app.

use std::collections::BTreeMap;

use flowstone_client::{AlterTopic, Partitioner, Record};
use flowstone_streams::{App, Topic, json, text};
use flowstone_test_support::until;

use crate::support::{self, Brokers};

/// Each order's customer, and each customer's country.
const ORDERS: Topic<String, String> = Topic::new("orders", text());
const CUSTOMERS: Topic<String, String> = Topic::new("customers", text());
const COUNTS: Topic<String, u64> = Topic::new("counts", json());

async fn expect(brokers: &Brokers, topic: &str, wanted: impl Fn(BTreeMap<String, String>) -> bool) {
    until(topic, async || {
        let records = brokers.records(topic).await;
        wanted(records.iter().map(|it| (support::text(it.key_bytes()), support::text(it.value_bytes()))).collect())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn join_and_groups_of_a_new_version_begin_with_the_rows_that_the_tables_have() {
    let brokers = Brokers::with(&[("orders", 2), ("customers", 3), ("seen", 1), ("counts", 1)]).await;
    let start = async |is_new: bool| {
        let app = App::new("shop").state_dir(brokers.path("state"));
        let (orders, customers) = (app.table(ORDERS), app.table(CUSTOMERS));
        let customers = if is_new { customers.shuffle() } else { customers };
        orders.to(ORDERS.named("seen"));
        customers.to(ORDERS.named("seen"));
        if is_new {
            let countries = orders.join_by("countries", &customers, |it| Some(it.clone()), |_, it| it.clone());
            countries.group_by(Clone::clone).count("counts").to(COUNTS);
        }
        app.start(&brokers.client).await.unwrap()
    };
    let counts_are = async |wanted: [(&str, &str); 2]| {
        expect(&brokers, "counts", |counts| counts.iter().map(|(key, count)| (&**key, &**count)).eq(wanted)).await;
    };
    // More than one piece for each task.
    let keys: Vec<_> = (0..700).map(|order| order.to_string()).collect();
    let customer = |index: usize| if index < 100 { "ann" } else { "bob" };
    brokers.send(keys.iter().enumerate().map(|(at, key)| Record::to("orders").key(&**key).value(customer(at)))).await;
    brokers
        .send([("ann", "de"), ("bob", "fr")].map(|(key, value)| Record::to("customers").key(key).value(value)))
        .await;
    let running = start(false).await;
    expect(&brokers, "seen", |seen| seen.len() == 702).await;
    running.stop().await.unwrap();

    brokers.send([Record::to("orders").key("0").value("bob")]).await;
    brokers.client.admin().alter_topic(AlterTopic::new("customers").partitions(4)).await.unwrap();
    let running = start(true).await;
    counts_are([("de", "99"), ("fr", "601")]).await;
    // Behind the shuffle, the table has kept its rows, and takes a key from any partition.
    let elsewhere = (Partitioner::partition_for_key(b"bob", 3) + 1) % 3;
    brokers.send([Record::to("customers").partition(elsewhere).key("bob").value("de")]).await;
    counts_are([("de", "700"), ("fr", "")]).await;
    running.stop().await.unwrap();
}
