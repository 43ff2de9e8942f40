//! Runs the benchmarks that check Flowstone's performance goals, called targets. Some targets are compared with a
//! baseline program. Flowstone and the baseline then run alternately, and the result is the ratio between the two, as
//! median and range over all pairs of runs.
//!
//! This program starts the binaries `flowstone` and `bare` (the baseline), which must be in the same folder as this
//! program. Both use the loopback interface, and files in `--dir`. At the end, this program stops both and deletes the
//! files. Absolute numbers depend on the machine as much as on Flowstone.

#![forbid(unsafe_code)]

mod cluster;
mod compaction;
mod deliveries;
mod growing;
mod protocols;
mod running;

use std::error::Error;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use serde_json::Value;

use crate::running::{Broker, Figures, Folder, Programs, field};

type Failure = Box<dyn Error + Send + Sync>;

#[derive(Parser)]
#[command(about = "Measures brokers against the limits of the same machine, in pairs")]
struct Cli {
    /// What to measure; everything by default.
    #[arg(value_enum)]
    targets: Vec<Target>,
    /// Number of times that each comparison is run. A comparison is a pair of runs: the broker and its baseline.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    pairs: u32,
    /// Folder on the disk to measure; a temporary folder is created in it.
    #[arg(long, default_value = "target")]
    dir: PathBuf,
    /// MB (10^6 bytes) that one run of a throughput target writes or reads.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(10..))]
    megabytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum, Debug)]
enum Target {
    /// Write 1000 B records to 8 partitions with flushes; compare with `bare ingest`.
    Durable,
    /// Write the same to topics with `flowstone.flush=relaxed`; compare with `bare ingest --no-flush`.
    Relaxed,
    /// Write and read 100 B records.
    Small,
    /// Read 1000 B records.
    ReadBack,
    /// Write one record at a time with flushes; compare with `bare pingpong`.
    Latency,
    /// Time from start to ready, empty and with 1000 partitions after kill -9; memory.
    Start,
    /// Write to 1000 partitions; compare with writing to 8 partitions.
    Busy,
    /// Three brokers with three replicas; compare with one broker.
    Replicated,
    /// Processor time and memory of 10 000 idle partitions on three brokers.
    Idle,
    /// Time to the next acknowledged write after the leader was killed, and after a leadership transfer.
    Failover,
    /// Time until a returned broker has caught up with a partition under load.
    CatchUp,
    /// A fourth broker replaces the first one under load: seconds, bytes, what clients observed.
    Grow,
    /// On three brokers, compare idempotent and transactional producers with plain ones. Also compare `read_committed`
    /// with `read_uncommitted` consumers.
    Deliveries,
    /// Three brokers: commits of transactions, compared with flushes of the same disk, and commits of offsets.
    Commits,
    /// Three brokers: a member leaves a group of 100 members and 1000 partitions.
    Rebalance,
    /// Compact 10 M records with 1 M keys without a broker: MB/s, memory, reads meanwhile.
    Compaction,
    /// Write and read 1000 B records over Kafka's protocol; compare with gRPC.
    Protocols,
}

const ALL: [Target; 17] = [
    Target::Durable,
    Target::Relaxed,
    Target::Small,
    Target::ReadBack,
    Target::Latency,
    Target::Start,
    Target::Busy,
    Target::Replicated,
    Target::Idle,
    Target::Failover,
    Target::CatchUp,
    Target::Grow,
    Target::Deliveries,
    Target::Commits,
    Target::Rebalance,
    Target::Compaction,
    Target::Protocols,
];
/// Number of records whose round trip the `latency` benchmark times.
const ROUND_TRIPS: u64 = 5_000;
const START_PARTITIONS: u32 = 1_000;

fn main() -> ExitCode {
    match run(&Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "targets: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(cli: &Cli) -> Result<(), Failure> {
    let targets = if cli.targets.is_empty() { &ALL[..] } else { &cli.targets };
    let folder = Folder::new(&cli.dir)?;
    let programs = Programs::beside_this_one()?;
    for &target in targets {
        let lines = match target {
            Target::Durable => ingest(cli, &programs, &folder, true)?,
            Target::Relaxed => ingest(cli, &programs, &folder, false)?,
            Target::Small => small(cli, &programs, &folder)?,
            Target::ReadBack => read_back(cli, &programs, &folder)?,
            Target::Latency => latency(cli, &programs, &folder)?,
            Target::Start => start(cli, &programs, &folder)?,
            Target::Busy => busy(cli, &programs, &folder)?,
            Target::Replicated => cluster::replicated(cli, &programs, &folder)?,
            Target::Idle => cluster::idle(&programs, &folder)?,
            Target::Failover => cluster::failover(cli, &programs, &folder)?,
            Target::CatchUp => cluster::catch_up(cli, &programs, &folder)?,
            Target::Grow => growing::grow(cli, &programs, &folder)?,
            Target::Deliveries => deliveries::deliveries(cli, &programs, &folder)?,
            Target::Commits => deliveries::commits(&programs, &folder)?,
            Target::Rebalance => deliveries::rebalance(cli, &programs, &folder)?,
            Target::Protocols => protocols::protocols(cli, &programs, &folder)?,
            Target::Compaction => compaction::compaction(&folder.0.join("compaction"))?,
        };
        let mut out = io::stdout().lock();
        writeln!(out, "{target:?}, {} pairs", cli.pairs)?;
        for line in lines {
            writeln!(out, "  {line}")?;
        }
    }
    Ok(())
}

fn ingest(cli: &Cli, programs: &Programs, folder: &Folder, flushed: bool) -> Result<Vec<String>, Failure> {
    let broker = Broker::start(programs, &folder.0.join("ingest"))?;
    let flush = if flushed { "quorum" } else { "relaxed" };
    let (mut bare, mut ours, mut ratio) = (Figures::default(), Figures::default(), Figures::default());
    for _ in 0..cli.pairs {
        let mib = ((cli.megabytes * 1_000_000) >> 20).to_string();
        let folder = folder.0.display().to_string();
        let mut args = vec!["ingest", "--mib", &mib, "--dir", &folder, "-o", "json"];
        if !flushed {
            args.push("--no-flush");
        }
        let limit = field(&programs.bare(&args)?, "mb_per_second")?;
        let got = field(&broker.bench("produce", 1000, cli.megabytes, 8, flush)?, "mb_per_second")?;
        bare.push(limit);
        ours.push(got);
        ratio.push(got / limit);
    }
    broker.stop()?;
    Ok(vec![bare.line("bare, MB/s"), ours.line("broker, MB/s"), ratio.line("broker / bare")])
}

fn small(cli: &Cli, programs: &Programs, folder: &Folder) -> Result<Vec<String>, Failure> {
    let broker = Broker::start(programs, &folder.0.join("small"))?;
    let (mut written, mut read) = (Figures::default(), Figures::default());
    for pair in 0..cli.pairs {
        let topic = format!("small-{pair}");
        let records = (cli.megabytes * 10_000).to_string();
        let args = ["--topic", &topic, "--partitions", "8", "--size", "100", "--records", &records];
        written
            .push(field(&broker.flowstone(&[&["bench", "produce"], &args[..]].concat())?, "records_per_second")? / 1e6);
        read.push(field(&broker.flowstone(&[&["bench", "consume"], &args[..]].concat())?, "records_per_second")? / 1e6);
        broker.delete(&topic)?;
    }
    broker.stop()?;
    Ok(vec![written.line("100 B in, M records/s"), read.line("100 B out, M records/s")])
}

fn read_back(cli: &Cli, programs: &Programs, folder: &Folder) -> Result<Vec<String>, Failure> {
    let broker = Broker::start(programs, &folder.0.join("read"))?;
    let records = (cli.megabytes * 1_000).to_string();
    let args = ["--topic", "back", "--partitions", "8", "--size", "1000", "--records", &records];
    broker.flowstone(&[&["bench", "produce"], &args[..]].concat())?;
    let mut read = Figures::default();
    for _ in 0..cli.pairs {
        read.push(field(&broker.flowstone(&[&["bench", "consume"], &args[..]].concat())?, "mb_per_second")?);
    }
    broker.stop()?;
    Ok(vec![read.line("1000 B out, MB/s")])
}

fn latency(cli: &Cli, programs: &Programs, folder: &Folder) -> Result<Vec<String>, Failure> {
    let broker = Broker::start(programs, &folder.0.join("latency"))?;
    let mut figures: [Figures; 6] = Default::default();
    for _ in 0..cli.pairs {
        let round_trips = ROUND_TRIPS.to_string();
        let dir = folder.0.display().to_string();
        let bare = programs.bare(&["pingpong", "--round-trips", &round_trips, "--dir", &dir, "-o", "json"])?;
        let ours =
            broker.flowstone(&["bench", "produce", "--records", &round_trips, "--size", "1000", "--in-flight", "1"])?;
        let micros = |latency: &Value, name: &str, per: f64| field(latency, name).map(|value| value * per);
        let (ours, bare) = (&ours["latency_ms"], &bare["latency_us"]);
        let of = [
            micros(bare, "p50", 1.0)?,
            micros(ours, "p50", 1e3)?,
            micros(bare, "p99", 1.0)?,
            micros(ours, "p99", 1e3)?,
        ];
        for (figures, value) in figures.iter_mut().zip(of.into_iter().chain([of[1] / of[0], of[3] / of[2]])) {
            figures.push(value);
        }
    }
    broker.stop()?;
    let names = ["bare p50, us", "broker p50, us", "bare p99, us", "broker p99, us", "p50 ratio", "p99 ratio"];
    Ok(names.iter().zip(&figures).map(|(name, figures)| figures.line(name)).collect())
}

fn start(cli: &Cli, programs: &Programs, folder: &Folder) -> Result<Vec<String>, Failure> {
    let (mut empty, mut idle, mut full, mut resident) =
        (Figures::default(), Figures::default(), Figures::default(), Figures::default());
    for pair in 0..cli.pairs {
        let broker = Broker::start(programs, &folder.0.join(format!("empty-{pair}")))?;
        empty.push(broker.ready_after.as_secs_f64() * 1e3);
        idle.push(broker.resident_mib()?);
        broker.stop()?;
    }
    let data = folder.0.join("thousand");
    let partitions = START_PARTITIONS.to_string();
    let mut broker = Broker::start(programs, &data)?;
    broker.flowstone(&["topic", "create", "thousand", "-p", &partitions])?;
    for _ in 0..cli.pairs {
        let records = (START_PARTITIONS * 100).to_string();
        // Every batch has a single record, so that the records reach every partition. A producer switches to the next
        // partition after each batch if records have no keys.
        broker.flowstone(&[
            "bench",
            "produce",
            "--topic",
            "thousand",
            "--records",
            &records,
            "--size",
            "100",
            "--batch-bytes",
            "1",
        ])?;
        broker.kill();
        broker = Broker::start(programs, &data)?;
        full.push(broker.ready_after.as_secs_f64() * 1e3);
        resident.push(broker.resident_mib()?);
    }
    broker.stop()?;
    Ok(vec![
        empty.line("empty: start to ready, ms"),
        idle.line("empty: resident, MiB"),
        full.line("1000 partitions after kill -9: start to ready, ms"),
        resident.line("1000 partitions: resident, MiB"),
    ])
}

fn busy(cli: &Cli, programs: &Programs, folder: &Folder) -> Result<Vec<String>, Failure> {
    let broker = Broker::start(programs, &folder.0.join("busy"))?;
    let (mut few, mut many, mut ratio) = (Figures::default(), Figures::default(), Figures::default());
    for _ in 0..cli.pairs {
        let base = field(&broker.bench("produce", 1000, cli.megabytes, 8, "quorum")?, "mb_per_second")?;
        let got = field(&broker.bench("produce", 1000, cli.megabytes, 1000, "quorum")?, "mb_per_second")?;
        few.push(base);
        many.push(got);
        ratio.push(got / base);
    }
    broker.stop()?;
    Ok(vec![few.line("8 partitions, MB/s"), many.line("1000 partitions, MB/s"), ratio.line("1000 / 8")])
}
