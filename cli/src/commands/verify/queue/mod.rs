//! `flowstone verify queue`: runs workers that fail and crash on two queues of one topic, and checks what they observed.

mod ending;
mod report;
mod transactions;
mod workers;

use super::{SHOW_EVERY, Stop, stopped};
use crate::command_line::args::Common;
use crate::commands::queue::settings::{ATTEMPTS, BACKOFF, DEAD_LETTERS, LOCK, ORDER};
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output;
use crate::output::status::Progress;
use crate::output::stdio::say;
use crate::signals::StopSignals;
use crate::values::moment;
use clap::Args;
use flowstone_basics::random::{Random, mix};
use flowstone_checker::queue::{History, Place, Rules};
use flowstone_checker::{ValueId, payload};
use flowstone_client::{Client, DeleteQueue, DeleteTopic, NewQueue, NewTopic, Record, RecordMetadata};
use futures::stream::{FuturesUnordered, StreamExt};
use report::Report;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};

/// Deliveries of a record. Good records fail at most twice by plan, which leaves some for faults of the cluster.
const DELIVERIES_MAX: u32 = 6;
/// The record that crashes every worker. It is an early one, so that others arrive beside it.
const POISON: ValueId = ValueId::new(20);
/// Maximum number of records that are sent and not acknowledged.
const UNDER_WAY_MAX: usize = 256;

const EXAMPLES: &str = "\
Examples:
  flowstone verify queue                              For a minute, with 50 workers
  flowstone verify queue --for 10m --workers 200 --rate 5000
  flowstone verify queue --transactions               Also check that each job has exactly one output";

/// Check queues: run workers that fail and crash, and report lost, repeated or reordered records
///
/// Two queues read one new topic: one in the order of keys, one without order. Their workers accept most records,
/// release or reject some, and crash on others: they drop their connections without settling. One poison record crashes
/// every worker that runs it. Then verify waits until the queues are empty, and reads the dead letters.
///
/// The result is `ok`, with exit code 0, only if every acknowledged record was accepted or is a dead letter, no record
/// came again after a confirmed accept, each key kept its order, and the poison record took no other with it. It is
/// `unknown` if not all of that could be checked. Kill and pause brokers yourself while verify runs. Ctrl-C ends the
/// writing early; a second Ctrl-C checks at once.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(super) struct QueueArgs {
    /// How long records are written
    #[arg(long = "for", value_name = "SPAN", default_value = "60s", value_parser = moment::parse_span)]
    duration: Duration,

    /// Number of workers, each with connections of its own. Each queue gets half of them
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u16).range(2..=1000))]
    workers: u16,

    /// Number of records that a worker has at the same time
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1000))]
    jobs: u16,

    /// Accept the jobs in transactions that also write an output for each, and check that every accepted job has exactly
    /// one, and no other job has any
    #[arg(long)]
    transactions: bool,

    /// Number of partitions
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(i32).range(1..=1000))]
    partitions: i32,

    /// Number of different keys
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,

    /// Records per second. Each record uses about 500 bytes of memory
    #[arg(long, value_name = "RECORDS/S", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,

    /// Lock time of the queues. The poison record needs six of these to become a dead letter
    #[arg(long, value_name = "SPAN", default_value = "2s", value_parser = moment::parse_span)]
    lock: Duration,

    /// How long a queue may finish no record once the writing has ended
    #[arg(long, value_name = "SPAN", default_value = "60s", value_parser = moment::parse_span)]
    heal: Duration,

    /// Name of the topic, which must not exist. The names of the queues and their dead-letter topics begin with it
    #[arg(long)]
    name: Option<String>,

    /// Do not delete the topics and queues. They are always kept after an anomaly
    #[arg(long)]
    keep: bool,
}

/// One of the two queues.
struct Checked {
    name: String,
    is_ordered: bool,
    dead_letter_topic: String,
    /// `None` without `--transactions`.
    output_topic: Option<String>,
    /// The lock is held only to note an event, never across an await.
    history: Mutex<History>,
}

impl Checked {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What the producer and all workers share.
struct Workbench {
    common: Common,
    topic: String,
    run: payload::Run,
    queues: [Checked; 2],
    /// Number of acknowledged records, for the progress line.
    acknowledged: AtomicU64,
}

impl Workbench {
    /// Returns the random numbers that decide what happens to a record.
    fn dice(&self, value: ValueId) -> Random {
        Random::for_purpose(self.run.0, value.get())
    }
}

/// The topics and queues that this run has created.
#[derive(Default)]
struct Created {
    topics: Vec<String>,
    queues: Vec<String>,
}

pub(super) async fn run(args: &QueueArgs, common: &Common) -> Outcome {
    let client = connect(common).await?;
    // From here on, a signal ends the workload and not the process.
    let mut signals = StopSignals::new()?;
    let topic = args.name.clone().unwrap_or_else(|| format!("verify-{}-{}", moment::now_ms(), std::process::id()));
    let queues = [("unordered", false), ("ordered", true)].map(|(kind, is_ordered)| Checked {
        name: format!("{topic}-{kind}"),
        is_ordered,
        dead_letter_topic: format!("{topic}-{kind}-dead"),
        output_topic: args.transactions.then(|| format!("{topic}-{kind}-out")),
        history: Mutex::new(History::new(Rules { deliveries_max: DELIVERIES_MAX, is_ordered })),
    });
    let run = payload::Run(RandomState::new().hash_one(()));
    let bench = Arc::new(Workbench { common: common.clone(), topic, run, queues, acknowledged: AtomicU64::new(0) });
    let mut created = Created::default();
    if let Err(failure) = create(args, &bench, &client, &mut created).await {
        remove(&client, &created).await;
        return Err(failure);
    }
    let unfinished = work(args, &bench, &client, &mut signals).await.err().map(super::ending::told);
    let report = Report::new(&bench, unfinished);
    if args.keep || report.has_anomalies() {
        say(format_args!("kept the queues {} and the topics {}", created.queues.join(", "), created.topics.join(", ")));
    } else {
        remove(&client, &created).await;
    }
    match output::print(common.output, &report) {
        // Exit code 0 must not hide the result.
        Ok(()) | Err(Failure::OutputClosed) => report.outcome(),
        failed => failed,
    }
}

async fn create(args: &QueueArgs, bench: &Workbench, client: &Client, created: &mut Created) -> Outcome {
    let admin = client.admin();
    let dead_letters = bench.queues.iter().map(|queue| (&queue.dead_letter_topic, 1));
    let outputs = bench.queues.iter().filter_map(|queue| Some((queue.output_topic.as_ref()?, 1)));
    for (name, partitions) in [(&bench.topic, args.partitions)].into_iter().chain(dead_letters).chain(outputs) {
        let topic = NewTopic::new(name).partitions(partitions).config("cleanup.policy", "delete");
        admin.create_topic(topic.config("retention.ms", "-1").config("retention.bytes", "-1")).await?;
        created.topics.push(name.clone());
    }
    for Checked { name, is_ordered, dead_letter_topic, .. } in &bench.queues {
        let queue = NewQueue::new(name)
            .topic(&bench.topic)
            .config(ORDER, if *is_ordered { "key" } else { "none" })
            .config(DEAD_LETTERS, dead_letter_topic)
            .config(LOCK, args.lock.as_millis().to_string())
            .config(ATTEMPTS, DELIVERIES_MAX.to_string())
            .config(BACKOFF, "20");
        admin.create_queue(queue).await?;
        created.queues.push(name.clone());
    }
    Ok(())
}

async fn remove(client: &Client, created: &Created) {
    let admin = client.admin();
    let delete_queue = |name: &String| admin.delete_queue_with(DeleteQueue::new(name).force(true).now(true));
    let delete_topic = |name: &String| admin.delete_topic_with(DeleteTopic::new(name).now(true));
    let queues = futures::future::join_all(created.queues.iter().map(delete_queue)).await;
    let topics = futures::future::join_all(created.topics.iter().map(delete_topic)).await;
    for (name, removed) in created.queues.iter().zip(queues).chain(created.topics.iter().zip(topics)) {
        match removed {
            Err(error) if !error.is_not_found() => say(format_args!("warning: cannot remove {name}: {error}")),
            _ => {}
        }
    }
}

/// Runs the workload until both queues are finished. Returns why it has ended before that.
async fn work(args: &QueueArgs, bench: &Arc<Workbench>, client: &Client, signals: &mut StopSignals) -> Outcome {
    // The workers end when `_working` is dropped.
    let (_working, stop_working) = watch::channel(false);
    let (failed, mut failures) = mpsc::channel(1);
    for number in 0..usize::from(args.workers) {
        workers::start(bench, number, args.jobs.into(), stop_working.clone(), failed.clone())?;
    }
    let (writing, stop_writing) = watch::channel(false);
    let interrupted = async {
        tokio::select! {
            () = tokio::time::sleep(args.duration) => {
                writing.send_replace(true);
                signals.next().await;
            }
            () = signals.next() => {
                say(format_args!("interrupted; waiting for the queues to finish before the check"));
                writing.send_replace(true);
                signals.again().await;
            }
        }
    };
    let progress = Progress::new();
    let shown = async {
        loop {
            let doing = if *writing.borrow() { "waiting for the queues to finish" } else { "writing and working" };
            progress.show(|| format!("{doing}; {} records acknowledged", bench.acknowledged.load(Ordering::Relaxed)));
            tokio::time::sleep(SHOW_EVERY).await;
        }
    };
    let finished = async {
        let ends = write(args, bench, client, stop_writing).await?;
        let [first, second] =
            bench.queues.each_ref().map(|queue| ending::finish(bench, queue, client, &ends, args.heal));
        let (first, second) = tokio::join!(first, second);
        first.and(second)
    };
    let outcome = tokio::select! {
        outcome = finished => outcome,
        Some(failure) = failures.recv() => Err(failure),
        () = interrupted => Err(Failure::failed("interrupted before the queues had finished")),
        () = shown => Ok(()),
    };
    progress.clear();
    outcome
}

/// Writes records until `stop`, and at least up to the poison record. Returns the highest acknowledged offset of each
/// partition.
async fn write(args: &QueueArgs, bench: &Workbench, client: &Client, mut stop: Stop) -> Outcome<BTreeMap<i32, i64>> {
    let producer = client.producer().delivery_timeout(args.heal.max(bench.common.timeout)).build().await?;
    let (mut ends, mut under_way) = (BTreeMap::new(), FuturesUnordered::new());
    let mut note = |value, told: flowstone_client::Result<RecordMetadata>| {
        // A record without an acknowledgement may be stored or not.
        let Ok(RecordMetadata { partition, offset, .. }) = told else { return };
        let place = (offset >= 0).then_some(Place { partition, offset });
        bench.queues.iter().for_each(|queue| queue.history().acknowledged(value, place));
        bench.acknowledged.fetch_add(1, Ordering::Relaxed);
        ends.entry(partition).and_modify(|end: &mut i64| *end = offset.max(*end)).or_insert(offset);
    };
    let (interval, mut due, mut number) = (Duration::from_secs(1) / args.rate, Instant::now(), 0);
    loop {
        tokio::select! {
            biased;
            () = stopped(&mut stop), if number > POISON.get() => break,
            Some((value, told)) = under_way.next() => note(value, told),
            () = tokio::time::sleep_until(due.into()), if under_way.len() < UNDER_WAY_MAX => {
                // After a fault, the producer does not catch up on all that it should have sent.
                due = (due + interval).max(Instant::now() - SHOW_EVERY);
                let key = (mix(bench.run.0 ^ number) % u64::from(args.keys)) as u32;
                let [value, _] = bench.queues.each_ref().map(|queue| queue.history().send(key, number == POISON.get()));
                number += 1;
                let record = Record::to(&bench.topic).key(format!("key-{key}")).value(bench.run.encode(value, 0));
                match producer.send(record).await {
                    Ok(ack) => under_way.push(async move { (value, ack.await) }),
                    Err(error) if error.is_retriable() => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
    }
    // The delivery timeout limits this wait.
    while let Some((value, told)) = under_way.next().await {
        note(value, told);
    }
    Ok(ends)
}
