//! Tests that `StartAt::FromEnd` and the lag of a group count only records that readers get.

use flowstone_client::{Client, NewTopic, Position, Record, StartAt, StopAt};
use flowstone_test_support::soon;
use futures::StreamExt;

use crate::testkit::TestBroker;

fn record(value: &str) -> Record<'_> {
    Record::to("t").partition(0).value(value)
}

/// Returns the values of the records from `start_at` to the end.
async fn read(client: &Client, start_at: StartAt) -> Vec<String> {
    let consumer = client.consumer().topic("t").start_at(start_at).stop_at(StopAt::End).build().await.unwrap();
    let records = soon("the records", consumer.collect::<Vec<_>>()).await;
    let values = records.into_iter().map(|record| record.unwrap().value.unwrap());
    values.map(|value| String::from_utf8(value.to_vec()).unwrap()).collect()
}

async fn lag(client: &Client) -> u64 {
    client.admin().group_lag("g").await.unwrap()[0].lag
}

#[tokio::test]
async fn last_records_and_lag_leave_out_aborted_transactions() {
    let broker = TestBroker::with_config(&[("cluster.internal_partitions", "2")]).await.unwrap();
    let client = broker.client().await.unwrap();
    client.admin().create_topic(NewTopic::new("t").partitions(1)).await.unwrap();
    let plain = client.producer().build().await.unwrap();
    for value in ["1", "2"] {
        plain.send(record(value)).await.unwrap().await.unwrap();
    }
    let mut transactional = client.producer().transactional_id("a").build().await.unwrap();
    let aborted = transactional.begin().await.unwrap();
    for value in ["x", "y", "z"] {
        drop(aborted.send(record(value)).await.unwrap());
    }
    soon("the flush", aborted.flush()).await.unwrap();
    plain.send(record("3")).await.unwrap().await.unwrap();
    soon("the abort", aborted.abort()).await.unwrap();
    soon("all records", async {
        while read(&client, StartAt::Earliest).await != ["1", "2", "3"] {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    })
    .await;
    client.admin().reset_offsets("g", &[Position::new("t", 0, 0)], false).await.unwrap();
    assert_eq!(lag(&client).await, 3);
    for (last, expected) in [(1, &["3"][..]), (2, &["2", "3"]), (3, &["1", "2", "3"]), (4, &["1", "2", "3"])] {
        assert_eq!(read(&client, StartAt::FromEnd(last)).await, expected, "the last {last}");
    }

    // Records of an open transaction count, because they may still be committed.
    let open = transactional.begin().await.unwrap();
    drop(open.send(record("later")).await.unwrap());
    soon("the flush", open.flush()).await.unwrap();
    assert_eq!(read(&client, StartAt::FromEnd(2)).await, ["3"]);
    assert_eq!(lag(&client).await, 4);
    soon("the abort", open.abort()).await.unwrap();
    soon("the lag", async {
        while lag(&client).await != 3 {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    })
    .await;
}
