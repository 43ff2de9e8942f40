//! `bench produce`: measures how fast records are written.

use super::arrived::Arrivals;
use super::load::{Pace, Values, key_name, share};
use super::report::{Latencies, Measured};
use super::{BenchArgs, Topic, temporary_name, transactions};
use crate::command_line::args::Common;
use crate::commands::produce::AcksArg;
use crate::commands::space::name_beside;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use flowstone_client::{Ack, Client, Producer, Record};
use flowstone_security::small_file;
use futures::FutureExt;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The benchmark measures the latency of one record in this many, and counts that latency for all of them. With
/// `--rate` or `--in-flight`, it measures every record instead.
const SAMPLE: u64 = 64;

/// Number of records that the benchmark produces if `--records` is not given.
const RECORDS: u64 = 1_000_000;

/// No broker stores a larger record, however well it compresses.
const VALUE_MIB_MAX: u64 = 128;
/// Time that a commit may take. The transaction of an interrupted benchmark delays readers for about this long.
const COMMIT_MAX: Duration = Duration::from_secs(15);

pub(crate) async fn run(args: &BenchArgs, client: &Client, topic: &Topic, common: &Common) -> Outcome<Measured> {
    let records = args.records(RECORDS);
    let producers = u64::from(args.producers);
    let values = Arc::new(match &args.value_file {
        None => Values::new(args.size as usize),
        Some(path) => Values::same(
            small_file::read_at_most(path, VALUE_MIB_MAX)
                .map_err(|error| Failure::usage(format!("cannot read --value-file {}: {error}", path.display())))?,
        ),
    });
    let mut ready = Vec::new();
    for index in 0..producers {
        let client = connect(common).await?;
        let mut producer = client
            .producer()
            .acks(args.acks.to_client())
            .compression(args.compression)
            .paced(!args.unpaced)
            .delivery_timeout(common.timeout.max(std::time::Duration::from_secs(1)));
        if let Some(bytes) = args.batch_bytes {
            producer = producer.batch_bytes(bytes as usize);
        }
        let (topic, values, records) = (topic.name.clone(), values.clone(), share(records, producers, index));
        ready.push(match args.commit_every {
            None => {
                let rate = args.rate.map(|rate| rate as f64 / producers as f64);
                let in_flight = args.in_flight.map(|records| records as usize);
                let (producer, close_timeout) = (producer.build().await?, common.timeout);
                BenchProducer { producer, topic, values, keys: args.keys, records, rate, in_flight, close_timeout }
                    .run()
                    .boxed()
            }
            Some(commit_every) => {
                let id = name_beside(&client, &topic, format!("{}-{index}", temporary_name())).await;
                let producer = producer.transactional_id(id);
                let producer = producer.transaction_timeout(commit_every.saturating_add(COMMIT_MAX)).build().await?;
                let write = async move {
                    let latencies = transactions::write(producer, &topic, &values, records, commit_every).await?;
                    Ok(Sent { latencies, acknowledged: records, failed: 0 })
                };
                write.boxed()
            }
        });
    }
    // Without acknowledgements, only the number of records in the topic shows how many were stored.
    let arrivals = match args.acks {
        AcksArg::None => Some(Arrivals::watch(client, &topic.name).await?),
        _ => None,
    };
    let began = Instant::now();
    let running: Vec<_> = ready.into_iter().map(tokio::spawn).collect();
    let (mut latencies, mut records, mut errors) = (Latencies::new(), 0, 0);
    for one in running {
        let sent = one.await.map_err(|error| Failure::failed(format!("a producer failed: {error}")))??;
        latencies.add(&sent.latencies);
        records += sent.acknowledged;
        errors += sent.failed;
    }
    let took = began.elapsed();
    if let Some(arrivals) = arrivals {
        // Limit the count, because other producers may write to the same topic.
        records = arrivals.count(common.timeout).await?.min(records);
        errors = args.records(RECORDS) - records;
    }
    Ok(Measured { records, bytes: records * values.size() as u64, took, latencies, errors })
}

/// Writes the records that another benchmark is going to read.
pub(super) async fn write_first(args: &BenchArgs, client: &Client, topic: &Topic, common: &Common) -> Outcome {
    say(format_args!("writing {} records to {} first", args.records(RECORDS), topic.name));
    match run(args, client, topic, common).await?.errors {
        0 => Ok(()),
        errors => Err(Failure::failed(format!("{errors} of these records failed; the broker's log says why"))),
    }
}

/// Result of one producer: its latencies, and how many of its records were acknowledged or have failed.
struct Sent {
    latencies: Latencies,
    acknowledged: u64,
    failed: u64,
}

/// One producer of the benchmark, and how many records it sends.
struct BenchProducer {
    producer: Producer,
    topic: String,
    values: Arc<Values>,
    keys: Option<u64>,
    records: u64,
    rate: Option<f64>,
    in_flight: Option<usize>,
    /// Time limit for the brokers to receive the records that are still in flight when the producer closes.
    close_timeout: Duration,
}

/// A sampled record whose latency is measured, and the number of records that the sample represents.
struct Timed {
    ack: Ack,
    sent: Instant,
    records: u64,
}

impl BenchProducer {
    async fn run(self) -> Outcome<Sent> {
        let mut latencies = Latencies::new();
        let mut timed: VecDeque<Timed> = VecDeque::new();
        let pace = self.rate.map(|rate| Pace::new(Instant::now(), rate));
        // The latency of every record is measured if a rate or the number of records in flight limits the benchmark.
        let sample = if pace.is_some() || self.in_flight.is_some() { 1 } else { SAMPLE };
        let mut key = String::new();
        for number in 0..self.records {
            if let Some(pace) = &pace {
                self.wait_until(pace.due(number), &mut timed, &mut latencies).await;
            }
            let mut record = Record::to(&self.topic).value(self.values.value(number));
            if let Some(keys) = self.keys {
                key_name(number % keys, &mut key);
                record = record.key(key.as_bytes());
            }
            if sample > 1 && number % SAMPLE != 0 {
                let _untimed = self.producer.send(record).await?;
                done(&mut timed, &mut latencies);
                continue;
            }
            let sent = Instant::now();
            let ack = self.producer.send(record).await?;
            timed.push_back(Timed { ack, sent, records: sample.min(self.records - number) });
            done(&mut timed, &mut latencies);
            while self.in_flight.is_some_and(|most| timed.len() >= most) {
                oldest(&mut timed, &mut latencies).await;
            }
        }
        // Ignore the error, because the producer counts failed records.
        let _ = self.producer.flush().await;
        while !timed.is_empty() {
            oldest(&mut timed, &mut latencies).await;
        }
        // With `acks=none`, many records may still be in flight. Only closing waits for them, so they are counted after it.
        let _ = self.producer.clone().close(self.close_timeout).await;
        let stats = self.producer.stats();
        Ok(Sent { latencies, acknowledged: stats.records_acknowledged, failed: stats.records_failed })
    }

    /// Waits until the time `due`. Meanwhile, removes records from the queue `timed` as they are acknowledged, and adds
    /// their latencies to `latencies`.
    async fn wait_until(&self, due: Instant, timed: &mut VecDeque<Timed>, latencies: &mut Latencies) {
        // The timer fires up to a millisecond late. All records that are due by then are sent at once.
        if due <= Instant::now() {
            return;
        }
        let turn = tokio::time::sleep_until(due.into());
        tokio::pin!(turn);
        loop {
            tokio::select! {
                biased;
                () = &mut turn => return,
                () = oldest(timed, latencies), if !timed.is_empty() => {}
            }
        }
    }
}

/// Removes the already acknowledged records from the front of the queue `timed`, and adds their latencies to
/// `latencies`. Does not wait.
#[inline]
fn done(timed: &mut VecDeque<Timed>, latencies: &mut Latencies) {
    if timed.front().is_some_and(|timed| timed.ack.is_done()) {
        let now = Instant::now();
        while let Some(front) = timed.front()
            && front.ack.is_done()
        {
            latencies.record(now - front.sent, front.records);
            timed.pop_front();
        }
    }
}

/// Waits for the result of the oldest record whose latency is being measured. Adds that latency to `latencies`, even if
/// the record failed.
async fn oldest(timed: &mut VecDeque<Timed>, latencies: &mut Latencies) {
    if let Some(front) = timed.front_mut() {
        let _ = (&mut front.ack).await;
        latencies.record(front.sent.elapsed(), front.records);
        timed.pop_front();
    }
}
