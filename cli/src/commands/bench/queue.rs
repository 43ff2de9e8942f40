//! `bench queue`: measures how fast workers finish a backlog, and how soon a record reaches an idle worker.

mod transactions;

use super::load::Values;
use super::report::{Latencies, Measured};
use super::{BenchArgs, Topic, produce};
use crate::command_line::args::{Common, key_value};
use crate::commands::produce::AcksArg;
use crate::commands::queue::settings::{ORDER, START};
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome};
use crate::values::size;
use clap::Args;
use flowstone_client::queue::{Confirmation, JOBS_MAX};
use flowstone_client::{Client, Compression, NewQueue, NewTopic, Queue, Record};
use futures::FutureExt;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

pub(super) const EXAMPLES: &str = "\
Examples:
  flowstone bench queue --workers 4 --jobs 500
  flowstone bench queue --workers 16 --jobs 1 --records 50000
  flowstone bench queue --keys 10000                  An ordered queue
  flowstone bench queue --transaction 100             Exactly once, with an output for each job
  flowstone bench queue --latency                     To compare with `bench e2e`";

/// The setting that limits the locked records of a partition.
const LOCKS: &str = "share.partition.max.record.locks";
/// Its default.
const LOCKS_DEFAULT: usize = 2_000;
/// Number of transactions that one worker runs at once.
const TRANSACTIONS_MAX: u16 = 64;

#[derive(Args, Clone, Debug)]
pub(crate) struct QueueArgs {
    /// Topic to write to; it is created if it does not exist. Without it: a temporary topic. The queue is always temporary
    #[arg(long)]
    topic: Option<String>,

    /// Number of records [default: 1000000; with --latency: 10000]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    records: Option<u64>,

    /// Number of workers, each with its own connection
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=1000))]
    workers: u16,

    /// Number of records that a worker has at the same time. The queue's limit of locks is raised to fit
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u16).range(1..=JOBS_MAX as i64))]
    jobs: u16,

    /// Give the records this many keys in turn, and order the queue by key
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    keys: Option<u64>,

    /// Accept up to this many jobs in each transaction, which also copies their values to a temporary topic. A worker
    /// runs as many transactions at once as --jobs allows, and 64 at most
    #[arg(long, value_name = "JOBS", value_parser = clap::value_parser!(u16).range(1..=JOBS_MAX as i64))]
    transaction: Option<u16>,

    /// Send one record at a time to one idle worker. Latency is then the time from sending a record until the worker has it
    #[arg(long, conflicts_with_all = ["workers", "jobs", "keys", "transaction"])]
    latency: bool,

    /// Bytes of a record's value
    #[arg(long, value_name = "BYTES", default_value_t = 100, value_parser = size::within(0..=16 << 20))]
    size: u32,

    /// Number of partitions, if the benchmark creates the topic
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(i32).range(1..))]
    partitions: i32,

    /// A topic setting, as in flowstone.flush=relaxed; used if the benchmark creates the topic
    #[arg(short, long = "config", value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
}

impl QueueArgs {
    fn records(&self) -> u64 {
        self.records.unwrap_or(if self.latency { 10_000 } else { 1_000_000 })
    }

    /// Returns the name of the topic for the outputs of `queue`, if its jobs have any.
    pub(super) fn outputs(&self, queue: &str) -> Option<String> {
        self.transaction.map(|_| format!("{queue}-out"))
    }

    /// Returns the arguments of the `bench produce` that creates the topic and writes the backlog.
    pub(super) fn writing(&self) -> BenchArgs {
        BenchArgs {
            topic: self.topic.clone(),
            records: Some(self.records()),
            size: self.size,
            value_file: None,
            rate: None,
            producers: 1,
            partitions: self.partitions,
            config: self.config.clone(),
            acks: AcksArg::default(),
            compression: Compression::default(),
            in_flight: None,
            batch_bytes: None,
            unpaced: false,
            commit_every: None,
            keys: self.keys,
        }
    }
}

/// Creates the queue `name` at the end of the topic, and measures it. The caller deletes the queue, and the
/// topic of its outputs.
pub(super) async fn run(
    args: &QueueArgs,
    name: &str,
    client: &Client,
    topic: &Topic,
    common: &Common,
) -> Outcome<(&'static str, Measured)> {
    // The jobs of a transaction stay locked until its marker, while their slots have the next ones.
    let rounds = if args.transaction.is_some() { 3 } else { 1 };
    let locks = (rounds * usize::from(args.workers) * usize::from(args.jobs)).clamp(LOCKS_DEFAULT, JOBS_MAX);
    let queue = NewQueue::new(name).topic(&topic.name).config(START, "latest").config(LOCKS, locks.to_string());
    client.admin().create_queue(queue.config(ORDER, if args.keys.is_some() { "key" } else { "none" })).await?;
    if args.latency {
        return Ok(("queue latency", in_turn(args, name, client, topic, common).await?));
    }
    produce::write_first(&args.writing(), client, topic, common).await?;
    if let Some(outputs) = args.outputs(name) {
        let outputs = NewTopic::new(outputs).partitions(1);
        client
            .admin()
            .create_topic(args.config.iter().fold(outputs, |topic, (key, value)| topic.config(key, value)))
            .await?;
        return Ok(("queue transactions", backlog(args, name, common).await?));
    }
    Ok((if args.keys.is_some() { "queue ordered" } else { "queue" }, backlog(args, name, common).await?))
}

fn silence() -> Failure {
    Failure::new(Exit::Unreachable, "no record was finished in time; --timeout waits longer")
}

/// Sends each record once the accept of the previous one is confirmed.
async fn in_turn(args: &QueueArgs, name: &str, client: &Client, topic: &Topic, common: &Common) -> Outcome<Measured> {
    let producer = client.producer().linger(Duration::ZERO).build().await?;
    // The worker uses a separate connection, as a separate program would.
    let mut worker = connect(common).await?.queue(name).start().await?;
    let (values, records) = (Values::new(args.size as usize), args.records());
    let (began, mut latencies) = (Instant::now(), Latencies::new());
    for number in 0..records {
        let sent = Instant::now();
        let ack = producer.send(Record::to(&topic.name).value(values.value(number))).await?;
        let job =
            tokio::time::timeout(common.timeout, worker.next_job()).await.ok().flatten().ok_or_else(silence)??;
        latencies.record(sent.elapsed(), 1);
        let stored = ack.await?;
        if (job.record().partition, job.record().offset) != (stored.partition, stored.offset) {
            return Err(Failure::failed("another program writes to the topic; leave out --topic"));
        }
        job.accept().await?;
    }
    let took = began.elapsed();
    worker.close(common.timeout).await?;
    Ok(Measured { records, bytes: records * values.size() as u64, took, latencies, errors: 0 })
}

/// What the workers of a backlog share.
struct Backlog {
    /// Number of accepts that are not confirmed yet.
    left: AtomicU64,
    /// The time at which `left` became 0.
    ended_at: watch::Sender<Option<Instant>>,
}

impl Backlog {
    /// Notes that `jobs` accepts are confirmed, and returns how many of them count. Records of other producers are not
    /// counted beyond the wanted number.
    fn count(&self, jobs: u64) -> u64 {
        let (Ok(left) | Err(left)) =
            self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| Some(left.saturating_sub(jobs)));
        if (1..=jobs).contains(&left) {
            self.ended_at.send_replace(Some(Instant::now()));
        }
        left.min(jobs)
    }

    async fn ended(&self) {
        drop(self.ended_at.subscribe().wait_for(Option::is_some).await);
    }
}

fn nothing() -> Measured {
    Measured { records: 0, bytes: 0, took: Duration::ZERO, latencies: Latencies::new(), errors: 0 }
}

/// Measures the time from the start of the workers until the last accept is confirmed.
async fn backlog(args: &QueueArgs, name: &str, common: &Common) -> Outcome<Measured> {
    let backlog = Arc::new(Backlog { left: args.records().into(), ended_at: watch::Sender::new(None) });
    let mut prepared = Vec::new();
    for _ in 0..args.workers {
        let client = connect(common).await?;
        let queue = client.queue(name).jobs_max(args.jobs.into());
        let Some((jobs, outputs)) = args.transaction.zip(args.outputs(name)) else {
            prepared.push(work(queue, Arc::clone(&backlog), common.timeout).boxed());
            continue;
        };
        let worker = Arc::new(Mutex::new(queue.start().await?));
        for _ in 0..(args.jobs / jobs).clamp(1, TRANSACTIONS_MAX) {
            let producer = client.producer().transactional_id(format!("{name}-{}", prepared.len())).build().await?;
            let (worker, backlog) = (Arc::clone(&worker), Arc::clone(&backlog));
            prepared.push(transactions::work(worker, producer, jobs.into(), outputs.clone(), backlog).boxed());
        }
    }
    let began = Instant::now();
    let mut workers: JoinSet<_> = prepared.into_iter().collect();
    let mut all = nothing();
    loop {
        let before = backlog.left.load(Ordering::Relaxed);
        match tokio::time::timeout(common.timeout, workers.join_next()).await {
            Ok(Some(part)) => {
                let part = part.map_err(|error| Failure::failed(format!("a worker failed: {error}")))??;
                (all.records, all.bytes) = (all.records + part.records, all.bytes + part.bytes);
                all.errors += part.errors;
                all.latencies.add(&part.latencies);
            }
            Ok(None) => break,
            Err(_) if backlog.left.load(Ordering::Relaxed) == before => return Err(silence()),
            Err(_) => {}
        }
    }
    all.took = backlog.ended_at.borrow().map_or_else(|| began.elapsed(), |ended_at| ended_at - began);
    Ok(all)
}

/// Accepts each record by itself, and measures the time until the accept is confirmed.
async fn work(queue: Queue, backlog: Arc<Backlog>, timeout: Duration) -> Outcome<Measured> {
    let mut ended = std::pin::pin!(backlog.ended());
    let mut worker = queue.start().await?;
    let mut own = nothing();
    // Each unconfirmed accept, with its time and the size of its value.
    let mut accepts: VecDeque<(Confirmation, Instant, usize)> = VecDeque::new();
    loop {
        tokio::select! {
            biased;
            confirmed = async { (&mut accepts[0].0).await }, if !accepts.is_empty() => {
                let (_, sent, bytes) = accepts.pop_front().expect("it was awaited");
                if confirmed.is_err() {
                    own.errors += 1;
                    continue;
                }
                if backlog.count(1) == 0 {
                    break;
                }
                own.latencies.record(sent.elapsed(), 1);
                (own.records, own.bytes) = (own.records + 1, own.bytes + bytes as u64);
            }
            () = &mut ended => break,
            jobs = worker.next_jobs(JOBS_MAX) => {
                let (jobs, now) = (jobs.ok_or_else(|| Failure::failed("a worker has ended"))??, Instant::now());
                for job in jobs {
                    let bytes = job.record().value_bytes().map_or(0, <[u8]>::len);
                    accepts.push_back((job.accept(), now, bytes));
                }
            }
        }
    }
    worker.close(timeout).await?;
    Ok(own)
}
