//! Runs the simulator with many seeds in parallel, or with a single seed whose events are printed.

// Printing to stdout is the purpose of this program.
#![allow(clippy::print_stdout)]

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use flowstone_simulator::{Counts, Plan, Report, World, hear_panics, take_panic};
#[cfg(any(debug_assertions, feature = "injected_bugs"))]
use flowstone_storage::injected_bugs::{Bug, inject};

/// Runs the simulator.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of seeds to run.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// Random seed of the first simulation run.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Run only this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// With --seed: print every event.
    #[arg(long)]
    print: bool,
    /// With --seed: inject no faults.
    #[arg(long)]
    calm: bool,
    /// Run every seed twice and compare the traces.
    #[arg(long)]
    twice: bool,
    /// Do not inject these faults (for example `rot,wipe`).
    #[arg(long, value_delimiter = ',')]
    without: Vec<String>,
    /// Inject only these faults.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Inject this bug, several as `A+B`, or each of `all`, and print how many seeds it takes to find it (needs the feature `injected_bugs`).
    #[cfg(any(debug_assertions, feature = "injected_bugs"))]
    #[arg(long)]
    inject: Option<String>,
    /// Whether to include transactions, groups and compaction; by default, this depends on the seed.
    #[arg(long)]
    coordinators: Option<bool>,
    /// Whether the cluster has an archive; by default, this depends on the seed.
    #[arg(long, conflicts_with = "coordinators")]
    archive: Option<bool>,
    /// Run only seeds with these features (`mirrors,keys`, one of them, `autopilot`, `queues`, `moves`, `erasures`, `undelete`, `clocks`, `folders`, `slowness`, `parcels`, `mixed-groups` or `all`); by default, some seeds have the first two.
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["coordinators", "archive"])]
    with: Vec<Feature>,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = std::thread::available_parallelism().map_or(1, usize::from))]
    threads: usize,
    /// Interval of progress messages in seconds; 0 means none.
    #[arg(long, default_value_t = 30)]
    progress: u64,
    /// Stop after this many findings.
    #[arg(long, default_value_t = 10)]
    findings: u64,
}

/// What a run may have besides plain topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Feature {
    /// Mirror topics, with copiers and promotions.
    Mirrors,
    /// A topic with a key index.
    Keys,
    /// The autopilot. Such runs have no other feature.
    Autopilot,
    /// A queue with its workers. Such runs have no other feature.
    Queues,
    /// One move, during which a zone fails. Such runs have no other feature or fault.
    Moves,
    /// Erasures of keys. Such runs have no other feature but the archive.
    Erasures,
    /// A topic that is deleted and comes back, with transactions and a group. Such runs have no other feature.
    Undelete,
    /// Clocks that are far off, with retention. Such runs have no other feature.
    Clocks,
    /// Files that vanish under all brokers. Such runs have no other feature.
    Folders,
    /// One fault of all brokers, with checks of progress. Such runs have no other feature.
    Slowness,
    /// Parcels, with a hostile bucket. Such runs have no other feature.
    Parcels,
    /// A group with members of both protocols. Such runs have no other feature.
    MixedGroups,
    /// Backups, mirrors, a queue, a key index and moves at once.
    All,
}

impl Arguments {
    fn plan(&self, seed: u64) -> Plan {
        let (has_mirror, has_index) = (self.with.contains(&Feature::Mirrors), self.with.contains(&Feature::Keys));
        let mut plan = match (self.coordinators, self.archive) {
            _ if self.with.contains(&Feature::All) => Plan::combined(seed),
            _ if self.with.contains(&Feature::Autopilot) => Plan::with_autopilot(seed),
            _ if self.with.contains(&Feature::Queues) => Plan::with_queue(seed),
            _ if self.with.contains(&Feature::Moves) => Plan::with_move(seed),
            _ if self.with.contains(&Feature::Erasures) => Plan::with_erasures(seed),
            _ if self.with.contains(&Feature::Undelete) => Plan::with_undelete(seed),
            _ if self.with.contains(&Feature::Clocks) => Plan::with_wrong_clocks(seed),
            _ if self.with.contains(&Feature::Folders) => Plan::with_vanishing(seed),
            _ if self.with.contains(&Feature::Slowness) => Plan::with_slowness(seed),
            _ if self.with.contains(&Feature::Parcels) => Plan::with_parcels(seed),
            _ if self.with.contains(&Feature::MixedGroups) => Plan::with_mixed_groups(seed),
            _ if has_mirror || has_index => Plan::with_features(seed, has_mirror, has_index),
            (Some(_), _) => Plan::plain(seed),
            (None, Some(true)) => Plan::archived(seed),
            (None, Some(false)) => Plan::unarchived(seed),
            (None, None) => Plan::drawn(seed),
        };
        if self.coordinators == Some(true) {
            plan.coordinate();
        }
        plan.faults.retain(|fault| {
            let name = fault.name();
            !self.without.contains(&name) && (self.only.is_empty() || self.only.contains(&name))
        });
        plan
    }
}

fn main() -> std::process::ExitCode {
    let arguments = Arguments::parse();
    if !arguments.print {
        hear_panics();
    }
    if let Some(seed) = arguments.seed {
        #[cfg(any(debug_assertions, feature = "injected_bugs"))]
        inject(arguments.inject.iter().flat_map(|names| bugs_named(names)));
        let mut plan = if arguments.calm { Plan::calm(seed) } else { arguments.plan(seed) };
        if arguments.calm && arguments.coordinators == Some(true) {
            plan.coordinate();
        }
        plan.prints = arguments.print;
        let report = World::new(plan).run();
        show(&report.counts);
        println!("trace {:016x}", report.hash);
        return match report.broken {
            Some(broken) => {
                println!("BROKEN {broken}");
                std::process::ExitCode::FAILURE
            }
            None => std::process::ExitCode::SUCCESS,
        };
    }
    #[cfg(any(debug_assertions, feature = "injected_bugs"))]
    if let Some(name) = &arguments.inject {
        return find_injected(&arguments, name);
    }
    run_many(&arguments)
}

/// Returns the bugs whose names `names` joins with `+`.
#[cfg(any(debug_assertions, feature = "injected_bugs"))]
fn bugs_named(names: &str) -> Vec<Bug> {
    let is_named = |bug: &Bug| names.split('+').any(|name| format!("{bug:?}").eq_ignore_ascii_case(name));
    let all = [
        &Bug::ALL[..],
        &Bug::OF_JOURNAL,
        &Bug::OF_ARCHIVE,
        &Bug::OF_MIRRORS,
        &Bug::OF_KEYS,
        &Bug::OF_AUTOPILOT,
        &Bug::OF_QUEUES,
        &Bug::OF_MOVES,
        &Bug::OF_ERASURES,
        &Bug::OF_UNDELETE,
        &Bug::OF_CLOCKS,
        &Bug::OF_FOLDERS,
        &Bug::OF_SLOWNESS,
        &Bug::OF_PARCELS,
        &Bug::OF_COMBINATIONS,
    ];
    all.concat().into_iter().filter(is_named).collect()
}

/// Prints how many seeds the simulator needs to find each injected bug.
#[cfg(any(debug_assertions, feature = "injected_bugs"))]
fn find_injected(arguments: &Arguments, name: &str) -> std::process::ExitCode {
    let mut missed = false;
    let of_feature = |feature: &Feature| match feature {
        Feature::Mirrors => Bug::OF_MIRRORS.to_vec(),
        Feature::Keys => Bug::OF_KEYS.to_vec(),
        Feature::Autopilot => Bug::OF_AUTOPILOT.to_vec(),
        Feature::Queues => Bug::OF_QUEUES.to_vec(),
        Feature::Moves => Bug::OF_MOVES.to_vec(),
        Feature::Erasures => Bug::OF_ERASURES.to_vec(),
        Feature::Undelete => Bug::OF_UNDELETE.to_vec(),
        Feature::Clocks => Bug::OF_CLOCKS.to_vec(),
        Feature::Folders => Bug::OF_FOLDERS.to_vec(),
        Feature::Slowness => Bug::OF_SLOWNESS.to_vec(),
        Feature::Parcels => Bug::OF_PARCELS.to_vec(),
        Feature::MixedGroups => Vec::new(),
        Feature::All => Bug::OF_COMBINATIONS.to_vec(),
    };
    let all = match arguments.archive {
        _ if !arguments.with.is_empty() => arguments.with.iter().flat_map(of_feature).collect(),
        Some(true) => Bug::OF_ARCHIVE.to_vec(),
        _ => Bug::ALL.to_vec(),
    };
    for bug in if name == "all" { all.iter().map(|&bug| vec![bug]).collect() } else { vec![bugs_named(name)] } {
        inject(bug.iter().copied());
        let found = (arguments.first..arguments.first + arguments.seeds)
            .find_map(|seed| run_caught(arguments.plan(seed)).broken.map(|broken| (seed, broken)));
        inject(None);
        match found {
            Some((seed, broken)) => {
                let first: String = broken.chars().take(160).collect();
                println!("{bug:?}: after {} seeds: {first}", seed - arguments.first + 1);
            }
            None => {
                missed = true;
                println!("{bug:?}: not found in {} seeds", arguments.seeds);
            }
        }
    }
    if missed { std::process::ExitCode::FAILURE } else { std::process::ExitCode::SUCCESS }
}

fn run_many(arguments: &Arguments) -> std::process::ExitCode {
    let began = Instant::now();
    let next = AtomicU64::new(arguments.first);
    let end = arguments.first + arguments.seeds;
    let found = AtomicU64::new(0);
    let total = Mutex::new(Total { counts: Counts::default(), seeds: 0, told: began });
    std::thread::scope(|scope| {
        for _ in 0..arguments.threads.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end || found.load(Ordering::Relaxed) >= arguments.findings {
                        return;
                    }
                    let mut report = run_caught(arguments.plan(seed));
                    if arguments.twice {
                        let again = run_caught(arguments.plan(seed));
                        if again.hash != report.hash && report.broken.is_none() {
                            report.broken = Some(format!(
                                "seed {seed}: two runs differ: {:016x}, {:016x}",
                                report.hash, again.hash
                            ));
                        }
                    }
                    if let Some(broken) = &report.broken {
                        found.fetch_add(1, Ordering::Relaxed);
                        println!("BROKEN {broken}\n");
                    }
                    let mut total = total.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
                    total.counts.add(&report.counts);
                    total.seeds += 1;
                    if arguments.progress > 0 && total.told.elapsed() >= Duration::from_secs(arguments.progress) {
                        total.told = Instant::now();
                        let found = found.load(Ordering::Relaxed);
                        println!(
                            "{} of {} seeds, {found} findings, {:.0} s",
                            total.seeds,
                            arguments.seeds,
                            began.elapsed().as_secs_f64()
                        );
                    }
                }
            });
        }
    });
    let Total { counts, seeds, .. } = total.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    show(&counts);
    let found = found.into_inner();
    let (took, processor) = (began.elapsed(), processor_time());
    let simulated = counts.simulated_millis as f64 / 60_000.0;
    println!(
        "{seeds} seeds in {:.1} s, {:.1} ms of processor time each, {simulated:.0} simulated minutes, {:.0} per minute of one \
         processor",
        took.as_secs_f64(),
        processor.as_secs_f64() * 1_000.0 / seeds.max(1) as f64,
        simulated / (processor.as_secs_f64() / 60.0),
    );
    println!(
        "{} elections, {} truncations, {} snapshots, {} membership changes, {} crashes, {} torn files, {found} findings",
        counts.elections,
        counts.truncations,
        counts.snapshots,
        counts.membership_changes,
        counts.crashes,
        counts.torn_files,
    );
    // If there are few seeds or some faults are excluded, events may be missing without a reason for concern.
    let prefix = match arguments.with[..] {
        [Feature::Autopilot] => "autopilot_",
        [Feature::Queues] => "queue_",
        [Feature::Erasures] => "erasure_",
        [Feature::Undelete] => "undelete_",
        [Feature::Parcels] => "parcel_",
        [Feature::MixedGroups] => "mixed_",
        [Feature::All] => "combined_",
        _ => "",
    };
    let is_whole = arguments.only.is_empty()
        && arguments.without.is_empty()
        && arguments.coordinators.or(arguments.archive).is_none()
        && (arguments.with.is_empty() || !prefix.is_empty())
        && seeds >= VACUOUS_FROM;
    let missing = counts.missing(prefix);
    let is_vacuous = is_whole && !missing.is_empty();
    if is_vacuous {
        println!("VACUOUS: never seen: {}", missing.join(", "));
    }
    if found == 0 && !is_vacuous { std::process::ExitCode::SUCCESS } else { std::process::ExitCode::FAILURE }
}

/// Minimum number of seeds for the coverage check; with fewer seeds, the check is skipped. The check requires every
/// kind of simulated event to occur with at least one seed. If it fails, the simulator prints `VACUOUS` and the missing
/// kinds.
const VACUOUS_FROM: u64 = 1_000;

/// Results of all runs so far.
struct Total {
    counts: Counts,
    seeds: u64,
    /// When progress was last printed.
    told: Instant,
}

/// Returns the processor time that this process has used. Returns zero if the system does not report it.
fn processor_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The name of the process is in brackets. After it, field 12 is the user time and field 13 is the system time, both
    // in hundredths of a second.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let hundredths: u64 = fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    Duration::from_millis(hundredths * 10)
}

/// Runs one simulation. A panic is caught and reported as a failure of that simulation.
fn run_caught(plan: Plan) -> Report {
    let seed = plan.seed;
    std::panic::catch_unwind(|| World::new(plan).run()).unwrap_or_else(|_| {
        let what = take_panic().unwrap_or_else(|| "no message".to_owned());
        Report { seed, hash: 0, counts: Counts::default(), broken: Some(format!("seed {seed}: a panic: {what}")) }
    })
}

fn show(counts: &Counts) {
    for (name, count) in counts.all() {
        println!("{count:>14}  {}", name.replace('_', " "));
    }
}
