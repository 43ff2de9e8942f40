//! Tests the `Reader` against a real broker in the same process.

use std::ops::Range;
use std::time::Duration;

use flowstone_client::{Client, Cursor, ErrorCode, Fetched, NewTopic, Reader, Record};
use flowstone_test_support::{soon, until_within};

use crate::testkit::TestBroker;

const START: Cursor = Cursor { offset: 0, leader_epoch: -1 };

async fn start(topic: NewTopic) -> (TestBroker, Client, Reader) {
    let broker = TestBroker::with_config(&[("cluster.internal_partitions", "2")]).await.unwrap();
    let client = broker.client().await.unwrap();
    client.admin().create_topic(topic).await.unwrap();
    let reader = client.consumer().reader().unwrap();
    (broker, client, reader)
}

/// Writes one record for each offset in `offsets`, which must continue the partition.
async fn produce(client: &Client, partition: i32, offsets: Range<i64>) {
    let producer = client.producer().build().await.unwrap();
    for offset in offsets {
        drop(producer.send(Record::to("t").partition(partition).value(offset.to_string())).await.unwrap());
    }
    soon("the flush", producer.flush()).await.unwrap();
}

async fn next(reader: &mut Reader) -> Fetched {
    soon("an answer", reader.next()).await.unwrap()
}

/// Checks that the next records are `offsets` of `partition`. Returns the position after them.
async fn expect(reader: &mut Reader, partition: i32, offsets: Range<i64>) -> Cursor {
    let mut seen = Vec::new();
    loop {
        let fetched = next(reader).await;
        seen.extend(fetched.batch.iter().map(|record| (record.partition(), record.offset())));
        if seen.len() >= offsets.clone().count() {
            assert_eq!(seen, offsets.map(|offset| (partition, offset)).collect::<Vec<_>>());
            return fetched.next;
        }
    }
}

#[tokio::test]
async fn partitions_are_added_moved_and_removed_while_reading() {
    let (broker, client, mut reader) = start(NewTopic::new("t").partitions(2)).await;
    assert_eq!(reader.add("t", 2, START).await.unwrap_err().code(), ErrorCode::UnknownPartition);
    produce(&client, 0, 0..5).await;
    reader.add("t", 0, Cursor { offset: 2, ..START }).await.unwrap();
    let end = expect(&mut reader, 0, 2..5).await;
    assert!(end.offset == 5 && end.leader_epoch >= 0, "{end:?}");
    reader.add("t", 0, START).await.unwrap();
    expect(&mut reader, 0, 0..5).await;

    produce(&client, 0, 5..7).await;
    reader.remove("t", 0);
    produce(&client, 1, 0..3).await;
    reader.add("t", 1, START).await.unwrap();
    expect(&mut reader, 1, 0..3).await;
    reader.add("t", 0, end).await.unwrap();
    expect(&mut reader, 0, 5..7).await;
    broker.stop().await;
}

#[tokio::test]
async fn pause_returns_what_was_under_way_and_resume_continues_after_it() {
    let (broker, client, mut reader) = start(NewTopic::new("t").partitions(2)).await;
    produce(&client, 0, 0..1).await;
    reader.add("t", 0, START).await.unwrap();
    reader.add("t", 1, START).await.unwrap();
    expect(&mut reader, 0, 0..1).await;
    // The commit of this record answers the waiting read, so it is sent before the next write is acknowledged.
    produce(&client, 0, 1..2).await;
    produce(&client, 1, 0..1).await;
    reader.pause("t", 0);
    expect(&mut reader, 0, 1..2).await;
    expect(&mut reader, 1, 0..1).await;

    // This request follows the pause on the same stream. So its answer shows that the broker has paused.
    reader.add("t", 1, START).await.unwrap();
    expect(&mut reader, 1, 0..1).await;
    produce(&client, 0, 2..6).await;
    produce(&client, 1, 1..2).await;
    expect(&mut reader, 1, 1..2).await;
    reader.resume("t", 0);
    expect(&mut reader, 0, 2..6).await;
    broker.stop().await;
}

#[tokio::test]
async fn aborted_records_advance_the_position_with_empty_batches() {
    let (broker, client, mut reader) = start(NewTopic::new("t").partitions(1)).await;
    let mut producer = soon("a producer", client.producer().transactional_id("id").build()).await.unwrap();
    let open = producer.begin().await.unwrap();
    open.send(Record::to("t").value("never")).await.unwrap().await.unwrap();
    open.abort().await.unwrap();
    reader.add("t", 0, START).await.unwrap();
    loop {
        let fetched = next(&mut reader).await;
        assert!(fetched.batch.is_empty());
        if fetched.next.offset > 0 && fetched.next.offset == fetched.last_stable_offset {
            break;
        }
    }
    broker.stop().await;
}

#[tokio::test]
async fn position_beyond_its_leader_epoch_is_diverged() {
    let (broker, client, mut reader) = start(NewTopic::new("t").partitions(1)).await;
    produce(&client, 0, 0..2).await;
    reader.add("t", 0, START).await.unwrap();
    let end = expect(&mut reader, 0, 0..2).await;
    reader.add("t", 0, Cursor { offset: 2, leader_epoch: end.leader_epoch - 1 }).await.unwrap();
    let error = soon("an error", reader.next()).await.unwrap_err();
    assert_eq!((error.code(), error.partition()), (ErrorCode::LogDiverged, Some(0)), "{error}");
    broker.stop().await;
}

#[tokio::test]
async fn answer_without_its_tombstone_says_that_tombstones_are_removed() {
    let topic = NewTopic::new("t").partitions(1).config("cleanup.policy", "compact").config("delete.retention.ms", "0");
    let topic = topic.config("segment.bytes", "65536").config("min.cleanable.dirty.ratio", "0");
    let (broker, client, mut reader) = start(topic).await;
    let producer = client.producer().build().await.unwrap();
    let write = async |record| soon("a write", producer.send(record).await.unwrap()).await.unwrap().offset;
    write(Record::to("t").key("kept").value("a value")).await;
    let tombstone = write(Record::to("t").key("deleted")).await;
    reader.add("t", 0, START).await.unwrap();
    assert_eq!(next(&mut reader).await.tombstones_removed_to, 0);

    let filler = "x".repeat(40_000);
    for _ in 0..4 {
        write(Record::to("t").key("filler").value(filler.as_str())).await;
    }
    // This takes two compaction passes, which are 15 s apart.
    until_within(Duration::from_secs(120), "the removal of the tombstone", async || {
        reader.add("t", 0, Cursor { offset: tombstone, ..START }).await.unwrap();
        let fetched = next(&mut reader).await;
        let is_gone = fetched.next.offset > tombstone && fetched.batch.iter().all(|it| it.offset() != tombstone);
        assert_eq!(fetched.tombstones_removed_to, if is_gone { tombstone + 1 } else { 0 });
        is_gone
    })
    .await;
    broker.stop().await;
}
