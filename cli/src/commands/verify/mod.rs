//! `flowstone verify`: runs a workload against a live cluster, and checks what the clients of the workload observed.

mod ending;
mod external;
#[cfg(test)]
mod forged;
mod keys;
mod members;
mod producing;
mod queue;
mod reading;
mod workers;

use crate::command_line::args::{Common, key_value};
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::status::Progress;
use crate::output::stdio::say;
use crate::output::{self, Format, Shown};
use crate::signals::StopSignals;
use crate::values::moment;
use clap::{Args, Subcommand, ValueEnum};
use flowstone_checker::{Anomaly, History, LogId, Offset, Verdict, payload};
use flowstone_client::{Admin, Client, DeleteTopic, ErrorCode, NewTopic, OffsetSpec, TopicDescription};
use serde::Serialize;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Time between two updates of the progress line.
const SHOW_EVERY: Duration = Duration::from_millis(200);

const EXAMPLES: &str = "\
Examples:
  flowstone verify --for 10m                          Write and read for ten minutes, then check the results
  flowstone verify --workload transaction --rate 500  The same with a consumer group and transactions
  flowstone verify keys accounts                      Compare the key index of a topic with its log
  flowstone verify queue --for 10m                    Run the workers of queues, which fail and crash";

/// Check a running cluster: write and read for a while, and report lost, repeated or reordered records
///
/// Several idempotent producers write to every partition. Some readers follow the end, and another rereads from random
/// offsets. With --workload group or transaction, a consumer group reads too, and its members join, leave and crash.
/// With --workload transaction, the members also write what they read to a second topic, exactly once. After the
/// workload, verify waits until every partition accepts records again, reads everything once more, and checks it. The
/// exit code is 0 only if nothing was wrong. To test fault tolerance, kill, pause and cut off brokers yourself while
/// verify runs. Ctrl-C ends the workload early and checks what was written; a second Ctrl-C checks at once.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub(crate) struct VerifyArgs {
    #[command(subcommand)]
    other: Option<Other>,

    /// How long the workload runs
    #[arg(long = "for", value_name = "SPAN", default_value = "60s", value_parser = moment::parse_span)]
    duration: Duration,

    /// What the workload does
    #[arg(long, value_enum, default_value_t)]
    workload: Workload,

    /// Topic to use; it is created if it does not exist. Without it: a temporary topic, which is deleted at the end
    #[arg(long)]
    topic: Option<String>,

    /// Do not delete the temporary topic
    #[arg(long, conflicts_with = "topic")]
    keep: bool,

    /// Number of partitions, if verify creates the topic
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(i32).range(1..=1000))]
    partitions: i32,

    /// A topic setting, as in flowstone.flush=relaxed; used if verify creates the topic. May be given several times
    #[arg(short, long = "config", value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,

    /// Number of producers, each with a connection of its own
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    producers: u16,

    /// Shell command that runs in place of each producer, and both writes and reads records; use it to check another
    /// client, such as a Kafka client
    #[arg(long, value_name = "COMMAND")]
    with: Option<String>,

    /// Bytes of each record's value
    #[arg(long, value_name = "BYTES", default_value_t = 128, value_parser = clap::value_parser!(u32).range(..=1 << 20))]
    size: u32,

    /// Records per second, over all producers; 0 for as many as possible. Each record uses about 60 bytes of memory
    #[arg(long, value_name = "RECORDS/S", default_value_t = 5_000)]
    rate: u32,

    /// How long the cluster may take to recover once the workload has ended
    #[arg(long, value_name = "SPAN", default_value = "60s", value_parser = moment::parse_span)]
    heal: Duration,
}

/// Checks that have flags of their own.
#[derive(Debug, Subcommand)]
enum Other {
    Keys(keys::KeysArgs),
    Queue(queue::QueueArgs),
}

/// What the clients of `flowstone verify` do to test the cluster. The flag `--workload` selects it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// Write and read records
    #[default]
    Log,
    /// Like `log`, and also read in a consumer group whose members join, leave and crash
    Group,
    /// Like `group`, and the members also write what they read to a second topic, exactly once
    Transaction,
}

/// State that all clients of the workload share.
struct Workbench {
    common: Common,
    topic: String,
    /// Partitions of the topic that the workload writes to, indexed by partition number.
    logs: Vec<Log>,
    /// Whether other clients may write to the topic. If they do, records that are not from this run are ignored.
    /// Otherwise such records are reported as anomalies.
    shared_topic: bool,
    value_bytes: usize,
    run: payload::Run,
    began: Instant,
    /// Everything that the workload's clients sent and observed, in order. The lock is held only to record an event,
    /// never across an await.
    history: Arc<Mutex<History>>,
    /// Number of acknowledged records, for the progress line.
    acknowledged: Arc<AtomicU64>,
    progress: Arc<Progress>,
}

/// A partition to which the workload writes.
#[derive(Clone, Copy)]
struct Log {
    id: LogId,
    partition: i32,
    /// Offset in the partition at which this run of `flowstone verify` began to write.
    base: i64,
}

impl Workbench {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    fn log(&self, partition: i32) -> Option<&Log> {
        self.logs.get(usize::try_from(partition).ok()?)
    }
}

/// Channel on which each client of the workload learns that it should stop. The value then becomes true.
type Stop = watch::Receiver<bool>;

/// Waits until the workload has ended.
async fn stopped(stop: &mut Stop) {
    // An error means that the sender was dropped. That ends the workload too.
    let _ = stop.wait_for(|stop| *stop).await;
}

pub(crate) async fn run(args: &VerifyArgs, common: &Common) -> Outcome {
    if let Some(Other::Keys(args)) = &args.other {
        return keys::run(args, common).await;
    }
    if !matches!(common.output, Format::Table | Format::Wide | Format::Json | Format::Yaml) {
        return Err(Failure::usage("verify prints -o table, wide, json or yaml"));
    }
    if let Some(Other::Queue(args)) = &args.other {
        return queue::run(args, common).await;
    }
    // From here on, a signal ends the workload and not the process.
    let mut signals = StopSignals::new()?;
    let client = connect(common).await?;
    let admin = client.admin();
    let (topic, temporary) = topic(&admin, args).await?;
    let outcome = verify(args, common, &client, &topic, &mut signals).await;
    if temporary && !args.keep {
        let removed = admin.delete_topic_with(DeleteTopic::new(&topic.name).now(true)).await.map_err(Failure::from);
        // A failure of the workload is reported first.
        if let (Ok(_), Err(failure)) = (&outcome, removed) {
            let failure = failure.context(format_args!("warning: cannot remove topic {}", topic.name));
            if let Failure::Error { message, .. } = failure {
                say(format_args!("{message}"));
            }
        }
    }
    let verdict = outcome?;
    output::print(common.output, &Report::of(&verdict))?;
    if !verdict.is_clean() {
        let counts: Vec<String> = verdict.counts.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        return Err(Failure::failed(format!(
            "the cluster violated its guarantees: {}; keep the brokers' data and logs, and report it",
            counts.join(", ")
        )));
    }
    if verdict.acknowledged == 0 {
        let message =
            "nothing was acknowledged, so nothing was verified; `flowstone cluster info` tells whether it runs";
        return Err(Failure::new(Exit::Unreachable, message));
    }
    Ok(())
}

/// Returns the topic for the workload, and whether it is temporary.
async fn topic(admin: &Admin, args: &VerifyArgs) -> Outcome<(TopicDescription, bool)> {
    // Retention must not delete records, because they are read again at the end.
    let new = |name: &str| {
        let kept = NewTopic::new(name)
            .partitions(args.partitions)
            .config("retention.ms", "-1")
            .config("retention.bytes", "-1");
        args.config.iter().fold(kept, |topic, (key, value)| topic.config(key, value))
    };
    let Some(name) = &args.topic else {
        let name = format!("verify-{}-{}", moment::now_ms(), std::process::id());
        return Ok((admin.create_topic(new(&name)).await?, true));
    };
    match admin.describe_topic(name).await {
        Ok(topic) => Ok((topic, false)),
        Err(error) if error.code() == ErrorCode::UnknownTopic => Ok((admin.create_topic(new(name)).await?, false)),
        Err(error) => Err(error.into()),
    }
}

async fn verify(
    args: &VerifyArgs,
    common: &Common,
    client: &Client,
    topic: &TopicDescription,
    signals: &mut StopSignals,
) -> Outcome<Verdict> {
    let run = payload::Run(RandomState::new().build_hasher().finish());
    let shared = (run, Instant::now(), Arc::default(), Arc::new(Progress::new()));
    let bench = Arc::new(workbench(args, common, client, topic, shared).await?);
    let mut beside = match args.workload {
        Workload::Log => Beside::Nothing,
        Workload::Group => Beside::Members(members::start(&bench, client).await?),
        Workload::Transaction => Beside::Workers(workers::start(args, &bench, client, topic).await?),
    };
    let worked = work(args, &bench, &mut beside, signals).await;
    match beside {
        Beside::Nothing => {}
        Beside::Members(members) => members.clean_up(client).await,
        Beside::Workers(workers) => workers.clean_up(client).await,
    }
    worked?;
    bench.progress.show(|| "judging".to_owned());
    let verdict = bench.history().judge();
    bench.progress.clear();
    Ok(verdict)
}

/// Runs producers and readers for the configured time. Then waits until all records are read.
async fn work(args: &VerifyArgs, bench: &Arc<Workbench>, beside: &mut Beside, signals: &mut StopSignals) -> Outcome {
    let (stop_sender, stop) = watch::channel(false);
    let mut producers = match &args.with {
        Some(command) => external::start(bench, args, command, &stop)?,
        None => producing::start(bench, args, &stop).await?,
    };
    let mut readers = reading::start(bench, &stop).await?;
    tokio::select! {
        () = show_acknowledged(bench) => {}
        () = tokio::time::sleep(args.duration) => {}
        () = signals.next() => say(format_args!("interrupted; waiting for the cluster to heal before the check")),
        failure = first_failure(&mut producers, &mut readers) => return Err(failure),
    }
    let _ = stop_sender.send(true);
    let ended = async {
        let ends = ending::wait_and_read_all(bench, args.heal, &mut producers, &mut readers).await;
        match beside {
            Beside::Nothing => {}
            Beside::Members(members) => members.finish(args.heal, &ends).await,
            Beside::Workers(workers) => workers.finish(args.heal, &ends).await,
        }
    };
    tokio::select! {
        () = ended => {}
        () = signals.next() => {
            say(format_args!("interrupted again; checking the results now, without a final read"));
            bench.history().sending_ended(bench.elapsed());
        }
    }
    Ok(())
}

/// Updates the progress line at regular intervals. Never returns.
async fn show_acknowledged(bench: &Workbench) {
    loop {
        let acknowledged = || bench.acknowledged.load(Ordering::Relaxed);
        bench.progress.show(|| format!("writing and reading; {} records acknowledged", acknowledged()));
        tokio::time::sleep(SHOW_EVERY).await;
    }
}

/// The optional part of the workload that runs beside the producers and readers: members of a consumer group, or
/// workers that copy records in transactions.
enum Beside {
    Nothing,
    Members(members::Members),
    Workers(workers::Workers),
}

/// Waits until a producer or reader fails, and returns that failure. These tasks fail only if they cannot continue, for
/// example because the topic was deleted.
async fn first_failure(producers: &mut JoinSet<Outcome>, readers: &mut JoinSet<Outcome>) -> Failure {
    loop {
        let ended = tokio::select! {
            Some(ended) = producers.join_next() => ended,
            Some(ended) = readers.join_next() => ended,
        };
        match ended {
            Ok(Err(failure)) => return failure,
            Ok(Ok(())) => {}
            Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
        }
    }
}

async fn workbench(
    args: &VerifyArgs,
    common: &Common,
    client: &Client,
    topic: &TopicDescription,
    (run, began, history, progress): (payload::Run, Instant, Arc<Mutex<History>>, Arc<Progress>),
) -> Outcome<Workbench> {
    let name = &topic.name;
    let queries: Vec<_> = topic.partitions.iter().map(|p| (name.as_str(), p.partition, OffsetSpec::End)).collect();
    let ends = client.admin().list_offsets_linearizable(&queries).await?;
    let logs = {
        let mut history = history.lock().unwrap_or_else(PoisonError::into_inner);
        let log = |end: flowstone_client::OffsetInfo| Log {
            id: history.log(name, end.partition.into()),
            partition: end.partition,
            base: end.offset,
        };
        ends.into_iter().map(log).collect()
    };
    Ok(Workbench {
        common: common.clone(),
        topic: name.clone(),
        logs,
        shared_topic: args.topic.is_some(),
        value_bytes: args.size as usize,
        run,
        began,
        history,
        acknowledged: Arc::default(),
        progress,
    })
}

/// Result of `flowstone verify`. `-o json` prints it, so the names and meanings of its fields must not change.
#[derive(Debug, Serialize)]
struct Report {
    operations: u64,
    acknowledged: u64,
    failed: u64,
    unknown: u64,
    longest_gap_ms: u64,
    anomalies: Vec<Found>,
    /// Total number of anomalies found. It can exceed the length of `anomalies`, which lists only a limited number of
    /// each kind.
    #[serde(skip)]
    anomalies_in_all: u64,
}

#[derive(Debug, Serialize)]
struct Found {
    kind: &'static str,
    topic: String,
    partition: i32,
    offset: Option<i64>,
    detail: String,
}

impl Report {
    fn of(verdict: &Verdict) -> Report {
        let found = |anomaly: &Anomaly| Found {
            kind: anomaly.kind.as_str(),
            topic: anomaly.topic.clone(),
            partition: anomaly.partition.get(),
            offset: anomaly.offset.map(Offset::get),
            detail: anomaly.detail.clone(),
        };
        Report {
            operations: verdict.operations,
            acknowledged: verdict.acknowledged,
            failed: verdict.failed,
            unknown: verdict.unknown,
            longest_gap_ms: u64::try_from(verdict.longest_gap.as_millis()).unwrap_or(u64::MAX),
            anomalies: verdict.anomalies.iter().map(found).collect(),
            anomalies_in_all: verdict.counts.values().sum(),
        }
    }
}

impl output::Row for Found {
    const HEADINGS: &'static [&'static str] = &["ANOMALY", "PARTITION", "OFFSET", "DETAIL"];
    const NARROW: usize = 4;

    fn cells(&self) -> Vec<String> {
        let offset = self.offset.map_or_else(|| "-".to_owned(), |offset| offset.to_string());
        vec![self.kind.to_owned(), format!("{}-{}", self.topic, self.partition), offset, self.detail.clone()]
    }

    fn name(&self) -> String {
        self.kind.to_owned()
    }
}

impl Shown for Report {
    fn table(&self, wide: bool) -> String {
        let mut text = output::pairs([
            ("operations", self.operations.to_string()),
            ("acknowledged", self.acknowledged.to_string()),
            ("failed", self.failed.to_string()),
            ("unknown", self.unknown.to_string()),
            ("longest gap", format!("{} ms", self.longest_gap_ms)),
            ("anomalies", self.anomalies_in_all.to_string()),
        ]);
        if !self.anomalies.is_empty() {
            text.push('\n');
            text.push_str(&output::table_of(&self.anomalies, wide));
        }
        text
    }

    fn name(&self) -> String {
        self.anomalies.iter().map(output::Row::name).collect::<Vec<_>>().join("\n")
    }
}
