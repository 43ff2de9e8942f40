//! Tests of compacted topics, which keep the last record of each key.

use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_protocol::{Compression, RecordBatchBuilder, Timestamp};
use flowstone_test_worlds::QUICK_UPKEEP;

use crate::single::world::*;

const KEYS: usize = 10;
/// Number of records that a test produces. They fill several segments.
const RECORDS: usize = 300;
const VALUE_BYTES: usize = 2_000;

/// Builds a batch with one record, whose key is derived from `number`. The record's value contains the key and
/// `number`.
fn keyed(number: usize) -> Bytes {
    let key = format!("key-{}", number % KEYS);
    let value = format!("{key} {number} {}", ".".repeat(VALUE_BYTES));
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.append(Timestamp::new(now()), Some(key.as_bytes()), Some(value.as_bytes()), []).expect("small");
    builder.build()
}

#[tokio::test]
async fn compaction_keeps_last_record_of_each_key() {
    let mut world = World::with(&[QUICK_UPKEEP]).await;
    let mut topics = Vec::new();
    for policy in ["compact", "compact,delete"] {
        let configs = [("cleanup.policy", policy), ("segment.bytes", "65536"), ("max.message.bytes", "65536")];
        let topic = world.create_with(&policy.replace(',', "-"), 1, &configs).await.expect("created");
        let mut producer = world.producer().await;
        for number in 0..RECORDS {
            producer.send(&topic, 0, keyed(number)).await;
        }
        for _ in 0..RECORDS {
            producer.answer().await.1.expect("stored");
        }
        topics.push(topic);
    }
    // Compaction only cleans data that a checkpoint covers. So little traffic causes no checkpoint, but compaction
    // requests one.
    for topic in &topics {
        let values = until("most of what is overwritten is gone", async || {
            // The oldest segment may contain only entries that the leader wrote for itself. Retention may then delete
            // the segment after this request, and the next read fails.
            let from = world.offset(topic, 0, End).await.expect("listed").log_start;
            world.try_values(topic, 0, from).await.ok().filter(|values| values.len() < RECORDS / 2)
        })
        .await;
        let words = values.iter().map(|value| value.split(' '));
        let last: BTreeMap<&str, &str> = words.filter_map(|mut words| words.next().zip(words.next())).collect();
        let expected: Vec<String> = (RECORDS - KEYS..RECORDS).map(|number| number.to_string()).collect();
        assert_eq!(last.into_values().collect::<Vec<_>>(), expected, "{}", topic.name);
    }
    until("what is freed of both is counted", async || {
        let freed = world.metric("flowstone_compaction_freed_bytes_total").await;
        (freed > (RECORDS * VALUE_BYTES) as i64).then_some(())
    })
    .await;
    world.stop().await;
}
