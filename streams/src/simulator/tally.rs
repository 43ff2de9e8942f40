//! Counts what has really happened in runs, so that a test can tell seeds that check nothing.

use std::collections::BTreeMap;
use std::fmt;

/// What must happen within a number of seeds. Each is expected about eight times or more in that many.
const WANTED: [(u64, &[&str]); 2] = [
    (
        250,
        &[
            "empty partitions",
            "jumps that count",
            "jumps that do not count",
            "group_by: results",
            "key_by: gets corrected values",
            "lookup: an earlier value",
            "lookup: gets corrected values",
            "lookup: gives corrections",
            "lookup: records older than the history",
            "lookup: values that expire",
            "map_async: gets corrected values",
            "process: gives withdrawals",
            "session: gets corrected values",
            "session: gives corrections",
            "session: gives withdrawals",
            "window: gets corrected values",
            "window: gives corrections",
        ],
    ),
    (
        5000,
        &[
            "aggregate: gets corrected values",
            "correct: gets corrected values",
            "count: gets corrected values",
            "detect: gets corrected values",
            "detect: gives corrections",
            "detect: gives withdrawals",
            "filter: gets corrected values",
            "flat_map: gets corrected values",
            "fold: gets corrected values",
            "join: gets corrected values",
            "join_by: results",
            "left_join: gets corrected values",
            "left_join: gives corrections",
            "session: old records within an open session",
            "shuffle: gets corrected values",
            "to_table: gets corrected values",
            "window: records for some of their windows",
        ],
    ),
];

/// For each kind of event: in how many runs it has happened, and how often in all.
#[derive(Default)]
pub(super) struct Tally(BTreeMap<String, (u64, u64)>);

impl Tally {
    /// Counts events in the tally of one run.
    pub(super) fn add(&mut self, what: &str, count: usize) {
        if count > 0 {
            self.0.entry(what.to_owned()).or_insert((1, 0)).1 += count as u64;
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        for (what, (runs, count)) in other.0 {
            let known = self.0.entry(what).or_default();
            *known = (known.0 + runs, known.1 + count);
        }
    }

    /// Returns what should have happened in this many seeds, and has not.
    pub(super) fn missing(&self, seeds: u64) -> Vec<&'static str> {
        let wanted =
            WANTED.iter().filter(|(within, _)| *within <= seeds).flat_map(|(_, events)| events.iter().copied());
        wanted.filter(|what| !self.0.contains_key(*what)).collect()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(what, (runs, count))| writeln!(f, "{runs:>6} seeds {count:>8} times  {what}"))
    }
}
