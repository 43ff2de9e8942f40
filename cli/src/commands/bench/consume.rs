//! `bench consume`: measures how fast records are read.

use super::load::share;
use super::report::{Latencies, Measured};
use super::{BenchArgs, Topic, produce};
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome};
use flowstone_client::{Client, Consumer, OffsetSpec, StartAt};
use std::time::Instant;

pub(crate) async fn run(args: &BenchArgs, client: &Client, topic: &Topic, common: &Common) -> Outcome<Measured> {
    let wanted = args.records(1_000_000);
    let there: u64 =
        client.admin().topic_offsets(&topic.name, OffsetSpec::Start).await?.iter().map(|place| place.records).sum();
    if there < wanted {
        let missing = BenchArgs { records: Some(wanted - there), rate: None, in_flight: None, ..args.clone() };
        produce::write_first(&missing, client, topic, common).await?;
    }
    // Partitions are assigned to the consumers in turn. A consumer without a partition would have nothing to do.
    let consumers = i32::from(args.producers).min(topic.partitions);
    let mut ready = Vec::new();
    for index in 0..consumers {
        let mut consumer = connect(common).await?.consumer().start_at(StartAt::Earliest);
        for partition in (0..topic.partitions).filter(|partition| partition % consumers == index) {
            consumer = consumer.partition(&topic.name, partition);
        }
        ready.push(consumer.build().await?);
    }
    let records = if consumers == 1 { vec![wanted] } else { shares(client, topic, wanted, consumers).await? };
    let began = Instant::now();
    let running: Vec<_> = ready
        .into_iter()
        .zip(records)
        .map(|(consumer, records)| tokio::spawn(read(consumer, records, common.timeout)))
        .collect();
    let mut measured = Measured { records: 0, bytes: 0, took: began.elapsed(), latencies: Latencies::new(), errors: 0 };
    for one in running {
        let part = one.await.map_err(|error| Failure::failed(format!("a consumer failed: {error}")))??;
        measured.records += part.records;
        measured.bytes += part.bytes;
        measured.latencies.add(&part.latencies);
    }
    measured.took = began.elapsed();
    Ok(measured)
}

/// Divides the `wanted` records among the consumers and returns each consumer's count. No consumer is given more
/// records than its partitions hold.
async fn shares(client: &Client, topic: &Topic, wanted: u64, consumers: i32) -> Outcome<Vec<u64>> {
    let mut there = vec![0; consumers as usize];
    for place in client.admin().topic_offsets(&topic.name, OffsetSpec::Start).await? {
        there[(place.partition % consumers) as usize] += place.records;
    }
    let mut shares: Vec<u64> =
        there.iter().zip(0..).map(|(there, index)| share(wanted, consumers as u64, index).min(*there)).collect();
    let mut missing = wanted - shares.iter().sum::<u64>();
    for (share, there) in shares.iter_mut().zip(there) {
        let more = missing.min(there - *share);
        *share += more;
        missing -= more;
    }
    Ok(shares)
}

/// Consumes up to `wanted` records, and measures the wait for each batch. Fails if one wait exceeds `timeout`.
async fn read(mut consumer: Consumer, wanted: u64, timeout: std::time::Duration) -> Outcome<Measured> {
    let began = Instant::now();
    let mut measured = Measured { records: 0, bytes: 0, took: began.elapsed(), latencies: Latencies::new(), errors: 0 };
    while measured.records < wanted {
        let waiting = Instant::now();
        let batch = tokio::time::timeout(timeout, consumer.next_batch())
            .await
            .map_err(|_| Failure::new(Exit::Unreachable, "no records arrived; --timeout waits longer"))?;
        let Some(batch) = batch else { break };
        let batch = batch?;
        measured.latencies.record(waiting.elapsed(), 1);
        let left = usize::try_from(wanted - measured.records).unwrap_or(usize::MAX);
        // Access every value, as a real program does.
        for record in batch.iter().take(left) {
            measured.records += 1;
            measured.bytes += record.value_bytes().map_or(0, <[u8]>::len) as u64;
        }
    }
    Ok(measured)
}
