//! An app whose input and output cross racks in parcels.

use std::time::Duration;

use flowstone_chaos::Setup;
use flowstone_client::{AlterClusterConfig, AlterTopic, Record};
use flowstone_streams::{App, Found, Topic, text};
use flowstone_test_support::until;

use crate::support::Brokers;

const LINES: Topic<String, String> = Topic::new("lines", text());
const COPIES: Topic<String, String> = Topic::new("copies", text());
/// Size of a value that makes a parcel pay by itself.
const VALUE_BYTES: usize = 800_000;

/// Returns whether followers have taken batches of both topics from parcels.
async fn both_use_parcels(brokers: &Brokers) -> bool {
    let traffic = brokers.client.admin().sum_rack_traffic(Duration::from_secs(7200)).await.unwrap();
    let is_carried = |name| traffic.topics.iter().any(|it| it.topic.as_deref() == Some(name) && it.parcel_bytes > 0);
    is_carried("lines") && is_carried("copies")
}

#[tokio::test(flavor = "multi_thread")]
async fn app_copies_and_counts_each_record_once() {
    let bucket = tempfile::tempdir().unwrap();
    let setup = Setup::new(3).set(&format!("parcels.url={}", bucket.path().display()));
    let brokers = Brokers::of(setup, &[("lines", 1), ("copies", 1)]).await;
    let admin = brokers.client.admin();
    for topic in ["lines", "copies"] {
        admin.alter_topic(AlterTopic::new(topic).set("flowstone.replication", "bucket")).await.unwrap();
    }
    // No parcel is late, however slow the machine is.
    admin.alter_cluster_config(AlterClusterConfig::new().set("parcels.deadline", "20s")).await.unwrap();
    let app = App::new("copying").state_dir(brokers.path("state"));
    let lines = app.stream(LINES);
    lines.to(COPIES);
    drop(lines.count("counts"));
    let running = app.start(&brokers.client).await.unwrap();

    let value = |number: u64| format!("{number:08}{}", "v".repeat(VALUE_BYTES));
    let mut sent = 0;
    until("parcels of both topics", async || {
        brokers.send([sent, sent + 1].map(|number| Record::to("lines").key("k").value(value(number)))).await;
        sent += 2;
        // A broker gathers only after its first interval. A fast machine would write very much until then.
        tokio::time::sleep(Duration::from_millis(100)).await;
        both_use_parcels(&brokers).await
    })
    .await;

    let count = async || running.get::<_, u64>("counts", &"k".to_owned()).await.unwrap();
    until("the count", async || count().await == Found::Here(Some(sent))).await;
    let all = async || Some(brokers.records("copies").await).filter(|copies| copies.len() as u64 >= sent);
    let copies = until("all copies", all).await;
    assert!(copies.iter().map(|it| it.value_text().into_owned()).eq((0..sent).map(value)), "the copies differ");
    running.stop().await.unwrap();
}
