//! Runs real brokers with faults while a workload checks their guarantees: `cargo run --release -p flowstone-measure
//! --bin chaos -- --for 120s`.
//!
//! The program prints each fault when it happens. At the end it prints the operations per second, the longest time in
//! which a partition acknowledged nothing, and the anomalies. The exit code is 0 only if there was no anomaly. The
//! faults and their times depend only on `--seed`. With `--workload group` or `--workload transaction`, the workload
//! uses consumer groups or transactions.

#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use flowstone_basics::units::duration::{self, BareNumber};
use flowstone_chaos::{FaultKind, Report, Settings, flowstone_binary, run};

/// Run real brokers under kills, pauses, network cuts and damage, and check their guarantees
#[derive(Debug, Parser)]
struct Args {
    /// Duration, such as 120s or 10m
    #[arg(long = "for", value_name = "SPAN", default_value = "120s", value_parser = span)]
    length: Duration,

    /// Seed of the schedule; random by default
    #[arg(long)]
    seed: Option<u64>,

    /// Number of brokers
    #[arg(long, default_value_t = 3)]
    brokers: i32,

    /// Kinds of faults to choose from, separated by commas; all by default
    #[arg(long, value_delimiter = ',', value_parser = kind)]
    faults: Vec<FaultKind>,

    /// Workload, as in `flowstone verify`
    #[arg(long, default_value = "log", value_parser = ["log", "group", "transaction"])]
    workload: String,

    /// Number of partitions of the topic
    #[arg(long, default_value_t = 3)]
    partitions: u32,

    /// Records per second; 0 means no limit
    #[arg(long, default_value_t = 5_000)]
    rate: u32,
}

fn span(text: &str) -> Result<Duration, String> {
    duration::parse(text, BareNumber::Seconds).map_err(|_| "write 120s, 10m or 1h".to_owned())
}

fn kind(text: &str) -> Result<FaultKind, String> {
    text.parse().map_err(|failure: flowstone_chaos::Failure| failure.to_string())
}

fn main() -> ExitCode {
    let args = Args::parse();
    if let Err(failure) = flowstone_binary() {
        eprintln!("error: {failure}");
        return ExitCode::FAILURE;
    }
    let seed = args.seed.unwrap_or_else(|| u64::from(std::process::id()));
    let kinds = if args.faults.is_empty() { FaultKind::ALL.to_vec() } else { args.faults };
    let settings = Settings {
        length: args.length,
        seed,
        brokers: args.brokers,
        kinds,
        workload: args.workload,
        partitions: args.partitions,
        rate: args.rate,
    };
    eprintln!("seed {seed}: {} brokers for {:?}", settings.brokers, settings.length);
    let mut tell = |at: Duration, what: &str| eprintln!("{:7.1} s  {what}", at.as_secs_f64());
    match run(&settings, &mut tell) {
        Ok(report) => print(&report, seed),
        Err(failure) => {
            eprintln!("error: {failure}");
            ExitCode::FAILURE
        }
    }
}

fn print(report: &Report, seed: u64) -> ExitCode {
    let number = |name: &str| report.verdict[name].as_u64().unwrap_or_default();
    let anomalies = report.verdict["anomalies"].as_array().map_or(&[][..], Vec::as_slice);
    let faults: Vec<String> = report.faults.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
    eprintln!();
    eprintln!("faults:            {}", faults.join(", "));
    eprintln!("operations:        {}", number("operations"));
    eprintln!("acknowledged:      {}", number("acknowledged"));
    eprintln!("failed:            {}", number("failed"));
    eprintln!("unknown:           {}", number("unknown"));
    eprintln!("operations/s:      {:.0}", report.operations_per_second);
    eprintln!("longest gap:       {} ms", number("longest_gap_ms"));
    eprintln!("anomalies:         {}", anomalies.len());
    for anomaly in anomalies {
        eprintln!("  {anomaly}");
    }
    for failure in &report.failures {
        eprintln!("failure: {failure}");
    }
    if report.is_clean() {
        return ExitCode::SUCCESS;
    }
    if let Some(kept) = &report.kept {
        eprintln!("the brokers' files are in {}; --seed {seed} repeats the schedule", kept.display());
    }
    ExitCode::FAILURE
}
