//! Tests of producers that do not read their answers, or send faster than the disk can write. The broker must make them
//! wait.

use crate::single::world::*;

#[tokio::test]
async fn producer_that_reads_no_responses_has_to_wait() {
    let mut world = World::with(&[("limits.stream_window_bytes", "100 KiB")]).await;
    let topic = world.create("orders", 1).await;
    let mut producer = world.producer().await;
    let tiny = batch(&["x"]);
    // Sends batches until the broker has accepted none for a second.
    let (mut sent, mut taken_at) = (0u64, std::time::Instant::now());
    while taken_at.elapsed() < std::time::Duration::from_secs(1) {
        if producer.try_send(&topic, 0, tiny.clone()) {
            (sent, taken_at) = (sent + 1, std::time::Instant::now());
        } else {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        assert!(sent < 1_000_000, "the broker read a million requests of a client that reads no answer");
    }
    // No batch is lost: the producer only had to wait, and can continue when it reads its answers.
    for _ in 0..sent {
        producer.answer().await.1.expect("stored");
    }
    assert_eq!(world.offset(&topic, 0, End).await.expect("listed").records, sent);
    world.stop().await;
}

#[tokio::test]
async fn producer_that_outruns_the_shard_has_to_wait() {
    // The shard has buffer space for only a few requests. Dozens of requests arrive at the same time, so even a fast
    // disk cannot write each one before the next is read.
    let mut world = World::with(&[("storage.in_flight_bytes_max", "4 KiB")]).await;
    let topic = world.create("orders", 1).await;
    let tiny = batch(&["x"]);
    let mut producer = world.producer().await;
    for _ in 0..200 {
        producer.send(&topic, 0, tiny.clone()).await;
    }
    for _ in 0..200 {
        producer.answer().await.1.expect("stored");
    }
    assert!(world.metric("flowstone_produce_waits_total").await > 0, "nobody waited");
    world.stop().await;
}
