//! `flowstone bench`: measures throughput and latency through the same client library that applications use.

mod arrived;
mod consume;
mod e2e;
mod keys;
mod load;
mod produce;
mod queue;
mod report;
mod transactions;

use crate::command_line::args::{Common, key_value};
use crate::commands::produce::{AcksArg, compression};
use crate::commands::space::name_beside;
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome, chain, exit_of};
use crate::output::stdio::say;
use crate::output::{self, Format};
use crate::values::moment::parse_span;
use crate::values::size;
use clap::{Args, Subcommand};
use flowstone_client::{Admin, Client, Compression, DeleteQueue, DeleteTopic, ErrorCode, NewTopic};
use report::{Measured, Report, Setting};
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const EXAMPLES: &str = "\
Examples:
  flowstone bench produce
  flowstone bench consume --topic orders
  flowstone bench e2e --records 1000
  flowstone bench keys get
  flowstone bench queue --workers 4 --jobs 500";

const PRODUCE_EXAMPLES: &str = "\
Examples:
  flowstone bench produce --size 1000 --producers 4 --partitions 4
  flowstone bench produce --rate 5000 --acks leader -o json";

const CONSUME_EXAMPLES: &str = "\
Examples:
  flowstone bench consume
  flowstone bench consume --topic orders --records 100000";

const E2E_EXAMPLES: &str = "\
Examples:
  flowstone bench e2e
  flowstone bench e2e --rate 1000 --records 30000";

/// Measure throughput and latency
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum BenchCommand {
    /// Write records; latency is the time from sending a record to its acknowledgement
    #[command(after_help = PRODUCE_EXAMPLES)]
    Produce(BenchArgs),
    /// Read records; latency is the time waited for each batch. If the topic has too few records, writes more first
    #[command(after_help = CONSUME_EXAMPLES)]
    Consume(BenchArgs),
    /// Write and read one record at a time, or at --rate; latency is the time from sending a record to reading it
    #[command(after_help = E2E_EXAMPLES)]
    E2e(BenchArgs),
    /// Read records by key, or append them on a condition; latency is the time of one call
    #[command(after_help = keys::EXAMPLES)]
    Keys(keys::KeysArgs),
    /// Write a backlog, and let the workers of a queue accept each record; latency is the time until an accept is confirmed
    #[command(after_help = queue::EXAMPLES)]
    Queue(queue::QueueArgs),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct BenchArgs {
    /// Topic to use; it is created if it does not exist. Without it: a temporary topic, which is deleted at the end
    #[arg(long)]
    topic: Option<String>,

    /// Number of records [default: 1000000; e2e: 10000]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    records: Option<u64>,

    /// Bytes of a record's value
    #[arg(long, value_name = "BYTES", default_value_t = 100, value_parser = size::within(0..=16 << 20))]
    size: u32,

    /// Send this file's bytes as every value, for a topic that validates its records. Not with bench e2e
    #[arg(long, value_name = "FILE", conflicts_with = "size")]
    value_file: Option<PathBuf>,

    /// Records per second, over all producers; without it, as many as possible
    #[arg(long, value_name = "RECORDS/S", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,

    /// Number of producers (bench consume: consumers), each with its own connection
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    producers: u16,

    /// Number of partitions, if the benchmark creates the topic
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(i32).range(1..))]
    partitions: i32,

    /// A topic setting, as in flowstone.flush=relaxed; used if the benchmark creates the topic
    #[arg(short, long = "config", value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,

    /// When a record counts as written
    #[arg(long, value_enum, default_value_t)]
    acks: AcksArg,

    /// How batches are compressed
    #[arg(long, default_value_t, value_parser = compression())]
    compression: Compression,

    /// Largest number of unacknowledged records of one producer
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    in_flight: Option<u32>,

    /// Size at which a producer's batch is full, before compression [default: that of the client library]
    #[arg(long, value_name = "BYTES", value_parser = size::within(1..=u32::MAX))]
    batch_bytes: Option<u32>,

    /// Fill the producer's whole buffer, instead of sending only as fast as the brokers store
    #[arg(long)]
    unpaced: bool,

    /// Write in transactions of this duration, as in 100ms. Each commit begins the next one. Latency is then the time
    /// until a record is committed. Not with --rate, --in-flight, --acks or bench e2e
    #[arg(long, value_name = "TIME", value_parser = parse_span, conflicts_with_all = ["rate", "in_flight", "acks"])]
    commit_every: Option<Duration>,

    /// Number of keys that the records get in turn. Only `bench keys` and `bench queue` set it.
    #[arg(skip)]
    keys: Option<u64>,
}

impl BenchCommand {
    /// Returns whether the benchmark waits for each record before it sends the next one, and so has work for only one
    /// thread.
    pub(crate) fn is_one_by_one(&self) -> bool {
        matches!(self, Self::Produce(BenchArgs { in_flight: Some(1), producers: 1, .. }))
            || matches!(self, Self::Keys(args) if args.is_one_by_one())
    }
}

impl BenchArgs {
    fn records(&self, default: u64) -> u64 {
        self.records.unwrap_or(default)
    }
}

#[derive(Clone, Debug)]
struct Topic {
    name: String,
    partitions: i32,
    flush: String,
}

pub(crate) async fn run(command: BenchCommand, common: &Common) -> Outcome {
    if !matches!(common.output, Format::Table | Format::Json) {
        return Err(Failure::usage("bench prints -o table or -o json"));
    }
    let args = &match &command {
        BenchCommand::Produce(args) | BenchCommand::Consume(args) | BenchCommand::E2e(args) => args.clone(),
        BenchCommand::Keys(args) => args.writing()?,
        BenchCommand::Queue(args) => args.writing(),
    };
    if matches!(command, BenchCommand::E2e(_)) && args.commit_every.is_some() {
        return Err(Failure::usage("`bench e2e` uses no transactions; leave out --commit-every"));
    }
    if matches!(command, BenchCommand::E2e(_)) && args.value_file.is_some() {
        return Err(Failure::usage("`bench e2e` puts the time into each value; leave out --value-file"));
    }
    let client = connect(common).await?;
    let admin = client.admin();
    let (topic, temporary) = match &args.topic {
        Some(name) => (existing_or_new(&admin, name, args).await?, false),
        None => (new(&admin, &temporary_name(), args).await.map_err(suggest_topic)?, true),
    };
    let queue = name_beside(&client, &topic.name, temporary_name()).await;
    let measured = tokio::select! {
        measured = measure(&command, &client, &topic, &queue, common) => measured,
        _ = tokio::signal::ctrl_c() => Err(Failure::failed("interrupted")),
    };
    if matches!(command, BenchCommand::Queue(_))
        && let Err(error) = admin.delete_queue_with(DeleteQueue::new(&queue).force(true).now(true)).await
        && error.code() != ErrorCode::UnknownQueue
    {
        say(format_args!("warning: cannot remove the temporary queue {queue}: {}", chain(&error)));
    }
    if let BenchCommand::Queue(args) = &command
        && let Some(outputs) = args.outputs(&queue)
        && let Err(error) = admin.delete_topic_with(DeleteTopic::new(&outputs).now(true)).await
        && !error.is_not_found()
    {
        say(format_args!("warning: cannot remove the temporary topic {outputs}: {}", chain(&error)));
    }
    if temporary && let Err(error) = admin.delete_topic_with(DeleteTopic::new(&topic.name).now(true)).await {
        // A missing permission does not fail the run, and a failure of the run takes precedence.
        if measured.is_ok() && exit_of(&error) != Exit::Denied {
            return Err(Failure::from(error).context(format_args!("cannot remove topic {}", topic.name)));
        }
        say(format_args!("warning: cannot remove the temporary topic {}: {}", topic.name, chain(&error)));
    }
    let (benchmark, measured) = measured?;
    let failed = measured.errors;
    let setting = Setting {
        benchmark,
        topic: topic.name,
        partitions: topic.partitions,
        acks: args.acks.to_client().to_string(),
        flush: topic.flush,
    };
    output::print(common.output, &Report::new(setting, &measured))?;
    if failed > 0 {
        return Err(Failure::failed(format!("{failed} records failed; the broker's log says why")));
    }
    Ok(())
}

/// Runs a benchmark. `queue` is the name for the queue of `bench queue`.
async fn measure(
    command: &BenchCommand,
    client: &Client,
    topic: &Topic,
    queue: &str,
    common: &Common,
) -> Outcome<(&'static str, Measured)> {
    match command {
        BenchCommand::Produce(args) => Ok(("produce", produce::run(args, client, topic, common).await?)),
        BenchCommand::Consume(args) => Ok(("consume", consume::run(args, client, topic, common).await?)),
        BenchCommand::E2e(args) => Ok(("e2e", e2e::run(args, client, topic, common).await?)),
        BenchCommand::Keys(args) => keys::run(args, client, topic, common).await,
        BenchCommand::Queue(args) => queue::run(args, queue, client, topic, common).await,
    }
}

/// Handles a failure to create the benchmark's temporary topic. If permission was denied, extends the message with the
/// advice to use `--topic`.
fn suggest_topic(failure: Failure) -> Failure {
    match failure {
        Failure::Error { exit: Exit::Denied, message } => {
            Failure::new(Exit::Denied, format!("{message}; or use `--topic` with an existing topic"))
        }
        other => other,
    }
}

fn temporary_name() -> String {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("bench-{}-{}", since.as_millis(), std::process::id())
}

async fn existing_or_new(admin: &Admin, name: &str, args: &BenchArgs) -> Outcome<Topic> {
    match admin.describe_topic(name).await {
        Ok(topic) => Ok(Topic::of(&topic)),
        Err(error) if error.code() == ErrorCode::UnknownTopic => new(admin, name, args).await,
        Err(error) => Err(error.into()),
    }
}

async fn new(admin: &Admin, name: &str, args: &BenchArgs) -> Outcome<Topic> {
    let mut topic = NewTopic::new(name).partitions(args.partitions);
    for (key, value) in &args.config {
        topic = topic.config(key, value);
    }
    Ok(Topic::of(&admin.create_topic(topic).await?))
}

impl Topic {
    fn of(topic: &flowstone_client::TopicDescription) -> Topic {
        let flush = topic.configs.iter().find(|config| config.key == "flowstone.flush");
        Topic {
            name: topic.name.clone(),
            partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
            flush: flush.map_or_else(|| "unknown".to_owned(), |config| config.value.clone()),
        }
    }
}
