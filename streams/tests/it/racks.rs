//! Apps whose client names its rack.

use std::time::Duration;

use flowstone_chaos::Setup;
use flowstone_client::{Client, Cursor, ErrorCode, Record};
use flowstone_streams::{App, Found, Topic, text};
use flowstone_test_support::{soon, until};

use crate::support::Brokers;

const LINES: Topic<String, String> = Topic::new("lines", text());
const VALUE_BYTES: usize = 10_000;

/// Returns the leader of `lines`, one of its followers, and a client in that follower's rack.
async fn beside_a_follower(brokers: &Brokers) -> (i32, i32, Client) {
    let leader = brokers.cluster.wait_leader("lines", 0, None).unwrap();
    let follower = leader % 3 + 1;
    let client = Client::builder(brokers.cluster.servers()).rack(format!("rack-{follower}"));
    (leader, follower, client.connect().await.unwrap())
}

/// Returns the bytes of `lines` that a broker has sent to readers.
fn sent_by(brokers: &Brokers, id: i32) -> usize {
    let (_, metrics) = brokers.cluster.brokers()[id as usize - 1].http("/metrics").unwrap();
    let value =
        |line: &str| line.strip_prefix("flowstone_topic_out_bytes_total{topic=\"lines\"} ")?.parse::<f64>().ok();
    metrics.lines().find_map(value).map_or(0, |bytes| bytes as usize)
}

#[tokio::test(flavor = "multi_thread")]
async fn app_reads_from_the_follower_in_its_rack_and_counts_each_record_once() {
    let brokers = Brokers::of(Setup::new(3), &[("lines", 1)]).await;
    let (leader, follower, client) = beside_a_follower(&brokers).await;
    let mut count = 0;
    // The second process restores the state.
    for folder in ["first", "second"] {
        let app = App::new("counting").state_dir(brokers.path(folder)).session_timeout(Duration::from_secs(3));
        drop(app.stream(LINES).count("counts"));
        let running = app.start(&client).await.unwrap();
        until("a record that only the follower sends", async || {
            let before = [leader, follower].map(|id| sent_by(&brokers, id));
            brokers.send([Record::to("lines").key("k").value("v".repeat(VALUE_BYTES))]).await;
            count += 1;
            until("the count", async || {
                running.get::<_, u64>("counts", &"k".to_owned()).await.unwrap() == Found::Here(Some(count))
            })
            .await;
            sent_by(&brokers, leader) == before[0] && sent_by(&brokers, follower) > before[1] + VALUE_BYTES
        })
        .await;
        running.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_in_a_followers_rack_is_told_of_a_position_that_the_log_lacks() {
    let brokers = Brokers::of(Setup::new(3), &[("lines", 1)]).await;
    let (_, _, client) = beside_a_follower(&brokers).await;
    brokers.send([Record::to("lines").value("a"), Record::to("lines").value("b")]).await;
    // The first leader has a later epoch than 0, so no record of that epoch is in the log.
    for (offset, leader_epoch, code) in [(1, 0, ErrorCode::LogDiverged), (50, -1, ErrorCode::OffsetOutOfRange)] {
        let mut reader = client.consumer().reader().unwrap();
        reader.add("lines", 0, Cursor { offset, leader_epoch }).await.unwrap();
        assert_eq!(soon("the refusal", reader.next()).await.unwrap_err().code(), code);
    }
}
