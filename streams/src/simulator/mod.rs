//! Runs whole apps under faults, from a seed. Tasks, operators and changelogs are the real ones. Brokers, workers and
//! disks are models, which do what `runtime` does with the real ones.
//!
//! ```text
//!   seed ──► program ──► app ──► members ◄──► cluster ──► committed results
//!               │                                │               ║ equal?
//!               └──────────► judge ◄── committed input           ║
//!                              └─────────────────────────► expected results
//! ```
//!
//! `STREAMS_SEEDS=FROM..TO` chooses the seeds, and `STREAMS_TRACE=1` prints what the members do.

mod cluster;
mod disk;
mod judge;
mod log;
mod member;
mod program;
mod world;

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::engine::injected_bugs::{Bug, INJECTED};
use crate::error::panic_message;

const SEEDS: Range<u64> = 0..300;

/// Why a run has failed.
type Fault = Box<dyn std::error::Error>;

/// Runs one seed, and returns what went wrong.
fn failure(seed: u64) -> Option<String> {
    match std::panic::catch_unwind(|| world::run(seed)) {
        Ok(result) => result.err().map(|fault| fault.to_string()),
        Err(panic) => Some(format!("panic: {}", panic_message(&*panic))),
    }
}

fn chosen_seeds() -> Option<Range<u64>> {
    let text = std::env::var("STREAMS_SEEDS").ok()?;
    let seeds = text.split_once("..").and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    Some(seeds.filter(|seeds| !seeds.is_empty()).expect("`STREAMS_SEEDS` must be `FROM..TO`, such as `0..1000`"))
}

#[test]
fn apps_under_faults_give_each_result_once() {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let (seeds, threads) = chosen_seeds().map_or((SEEDS, 1), |seeds| (seeds, cores));
    let next = AtomicU64::new(seeds.start);
    let first_failure = || {
        let taken = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let found = taken.take_while(|seed| *seed < seeds.end).find_map(|seed| Some((seed, failure(seed)?)));
        found.inspect(|_| next.store(seeds.end, Ordering::Relaxed))
    };
    let failed = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(first_failure)).collect();
        threads.into_iter().filter_map(|thread| thread.join().unwrap()).min()
    });
    if let Some((seed, failure)) = failed {
        let command = format!("STREAMS_SEEDS={seed}..{} STREAMS_TRACE=1 cargo t --lib apps_under_faults", seed + 1);
        panic!("seed {seed}: {failure}\nRepeat it with `{command}`");
    }
}

#[test]
fn each_injected_bug_is_found_within_its_seeds() {
    let bugs = [
        (Bug::StateBeforeCommit, 100),
        (Bug::PositionApartFromData, 100),
        (Bug::TimeIgnoresPartition, 100),
        (Bug::MissTombstones, 300),
    ];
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
    for seed in 0..5 {
        assert_eq!(world::run(seed).unwrap(), world::run(seed).unwrap(), "seed {seed}");
    }
}
