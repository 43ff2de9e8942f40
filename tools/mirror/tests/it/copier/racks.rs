//! A copier that names its rack.

use flowstone_client::{NewTopic, Record};
use flowstone_test_worlds::single::get;

use super::{file, run, sync};
use crate::support::{client, cluster, places, records, send};
use crate::world::{World, until};

const VALUE_BYTES: usize = 10_000;

/// Returns the bytes of a topic that a broker has sent to readers.
async fn sent_by(world: &World, id: i32, topic: &str) -> usize {
    let (_, metrics) = get(world.running[&id].admin_addr, "/metrics").await;
    let series = format!("flowstone_topic_out_bytes_total{{topic=\"{topic}\"}} ");
    metrics.lines().find_map(|line| line.strip_prefix(&series)?.parse::<f64>().ok()).map_or(0, |bytes| bytes as usize)
}

#[tokio::test(flavor = "multi_thread")]
async fn records_come_from_the_follower_in_the_rack_unless_it_is_away_or_the_topic_is_compacted() {
    let mut source = places(3, &[]).await;
    (1..=3).for_each(|id| source.set(id, "node.rack", &format!("rack-{id}")));
    let ((), destination) = tokio::join!(source.start_all(&[1, 2, 3]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    from.admin().create_topic(NewTopic::new("t").partitions(1)).await.unwrap();
    let leader = source.leader(1, "t", 0).await;
    let follower = leader % 3 + 1;
    let compacted = NewTopic::new("compacted").partitions(1).config("cleanup.policy", "compact");
    from.admin().create_topic(compacted).await.unwrap();
    source.hand_over("compacted", 0, leader).await;
    let _copier = run(&file(&source, &destination, &format!("from.rack = 'rack-{follower}'")));
    sync(&to).await;

    let value = "v".repeat(VALUE_BYTES);
    let mut job = from.producer().transactional_id("job").build().await.unwrap();
    let mut committed = 0;
    until("records that only the follower sends", async || {
        let before = [sent_by(&source, leader, "t").await, sent_by(&source, follower, "t").await];
        let aborted = job.begin().await.unwrap();
        aborted.send(Record::to("t").value("aborted")).await.unwrap().await.unwrap();
        aborted.abort().await.unwrap();
        send(&from, "t", 0, &[&value]).await.unwrap();
        committed += 1;
        sync(&to).await;
        let sent = [sent_by(&source, leader, "t").await - before[0], sent_by(&source, follower, "t").await - before[1]];
        if sent[0] == 0 && sent[1] > VALUE_BYTES { Ok(()) } else { Err(format!("{sent:?}")) }
    })
    .await;

    let producer = from.producer().build().await.unwrap();
    producer.send(Record::to("compacted").key("k").value(&value)).await.unwrap().await.unwrap();
    sync(&to).await;
    assert_eq!(records(&to, "compacted", 0).await.len(), 1);
    if source.leader(1, "compacted", 0).await != follower {
        assert_eq!(sent_by(&source, follower, "compacted").await, 0);
    }

    source.kill(follower).await;
    send(&from, "t", 0, &["last"]).await.unwrap();
    sync(&to).await;
    let copied = records(&to, "t", 0).await;
    assert_eq!((&copied, copied.len()), (&records(&from, "t", 0).await, committed + 1));
}
