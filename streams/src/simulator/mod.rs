//! Runs whole apps under faults, from a seed. Tasks, operators and changelogs are the real ones. Brokers, workers and
//! disks are models, which do what `runtime` does with the real ones.
//!
//! ```text
//!   seed ──► program ──► app ──► members ◄──► cluster ──► results, with corrections applied
//!               │                                │               ║ equal?
//!               ├──────────► judge ◄────── committed input       ║
//!               │              └─────────────────┼───────► expected results
//!               │                                ▼               ║ equal?
//!               └──────────────────────► the app afresh ─► replayed results
//! ```
//!
//! `STREAMS_SEEDS=FROM..TO` chooses the seeds, and `STREAMS_TRACE=1` prints what the members do. With
//! `STREAMS_KEEP_GOING=1` all seeds run, and those that fail are grouped by the kind of their failure.

mod app;
mod cluster;
mod disk;
mod judge;
mod log;
mod member;
mod numbers;
mod outputs;
mod producers;
mod program;
mod run;
mod stored;
mod tables;
mod tally;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::engine::injected_bugs::{Bug, INJECTED};
use crate::error::panic_message;

use tally::Tally;

const SEEDS: Range<u64> = 0..250;

/// Why a run has failed.
type Fault = Box<dyn std::error::Error>;

/// Runs one seed, and returns what went wrong.
fn failure(seed: u64, tally: &mut Tally) -> Option<String> {
    let mut own = Tally::default();
    let failure = match catch_unwind(AssertUnwindSafe(|| run::run(seed, &mut own))) {
        Ok(result) => result.err().map(|fault| fault.to_string()),
        Err(panic) => Some(format!("panic: {}", panic_message(&*panic))),
    };
    tally.merge(own);
    failure
}

fn chosen_seeds() -> Option<Range<u64>> {
    let text = std::env::var("STREAMS_SEEDS").ok()?;
    let seeds = text.split_once("..").and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    Some(seeds.filter(|seeds| !seeds.is_empty()).expect("`STREAMS_SEEDS` must be `FROM..TO`, such as `0..1000`"))
}

/// Runs seeds up to the first failure, unless all are asked for. Returns the failures by their seeds.
fn run_seeds(seeds: &Range<u64>, threads: usize, tally: &mut Tally) -> BTreeMap<u64, String> {
    let (next, keeps_going) = (AtomicU64::new(seeds.start), std::env::var_os("STREAMS_KEEP_GOING").is_some());
    let work = || {
        let (mut failures, mut tally) = (Vec::new(), Tally::default());
        for seed in std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|it| *it < seeds.end) {
            failures.extend(failure(seed, &mut tally).map(|why| (seed, why)));
            if !failures.is_empty() && !keeps_going {
                next.store(seeds.end, Ordering::Relaxed);
            }
        }
        (failures, tally)
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        let mut failures = BTreeMap::new();
        for (theirs, counted) in threads.into_iter().map(|thread| thread.join().unwrap()) {
            failures.extend(theirs);
            tally.merge(counted);
        }
        failures
    })
}

/// Prints the seeds of each kind of failure, and the shortest one. The kind is a failure's first words, without numbers.
fn print_kinds(failures: &BTreeMap<u64, String>) {
    let mut kinds: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for (seed, why) in failures {
        let kind = why.chars().take_while(|c| !":\n".contains(*c)).filter(|c| !c.is_ascii_digit());
        kinds.entry(kind.collect()).or_default().push(*seed);
    }
    for (kind, mut seeds) in kinds {
        seeds.sort_by_key(|seed| failures[seed].len());
        eprintln!("{} seeds: {kind}\n{:?}\n{}\n", seeds.len(), &seeds[..seeds.len().min(20)], failures[&seeds[0]]);
    }
}

#[test]
fn apps_under_faults_give_each_result_once() {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let ((seeds, threads), mut tally) = (chosen_seeds().map_or((SEEDS, 1), |seeds| (seeds, cores)), Tally::default());
    let failures = run_seeds(&seeds, threads, &mut tally);
    eprintln!("{tally}");
    print_kinds(&failures);
    if let Some((seed, failure)) = failures.first_key_value() {
        let command = format!("STREAMS_SEEDS={seed}..{} STREAMS_TRACE=1 cargo t --lib apps_under_faults", seed + 1);
        panic!("seed {seed}: {failure}\nRepeat it with `{command}`");
    }
    let missing = tally.missing(seeds.end - seeds.start);
    assert!(missing.is_empty(), "none of the seeds has {missing:?}");
}

#[test]
fn each_injected_bug_is_found_within_its_seeds() {
    let bugs = [
        (Bug::StateBeforeCommit, 100),
        (Bug::PositionApartFromData, 100),
        (Bug::TimeIgnoresPartition, 100),
        (Bug::MissTombstones, 300),
        (Bug::ClockMovesFirmTime, 100),
        (Bug::JumpCountsAtOnce, 100),
        (Bug::WithdrawalIsLost, 100),
        (Bug::JournalKeepsWithdrawn, 300),
        (Bug::LookupTakesNewest, 100),
        (Bug::LookupIsNotCorrected, 100),
        (Bug::TimerIsNotUndone, 300),
        (Bug::JournalNeverExpires, 100),
    ];
    let failure = |seed| failure(seed, &mut Tally::default());
    for (bug, seeds) in bugs {
        INJECTED.set(Some(bug));
        let found = (0..seeds).find_map(|seed| Some((seed, failure(seed)?)));
        INJECTED.set(None);
        let (seed, why) = found.unwrap_or_else(|| panic!("{bug:?} is not found within {seeds} seeds"));
        eprintln!("{bug:?} is found by seed {seed}: {why}");
        assert_eq!(failure(seed), None, "seed {seed} fails without {bug:?} too");
    }
}

#[test]
fn same_seed_gives_same_run() {
    let run = |seed| run::run(seed, &mut Tally::default()).unwrap();
    for seed in 0..5 {
        assert_eq!(run(seed), run(seed), "seed {seed}");
    }
}
