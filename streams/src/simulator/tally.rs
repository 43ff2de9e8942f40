//! Counts what has really happened in runs, so that a test can tell seeds that check nothing.

use std::collections::BTreeMap;
use std::fmt;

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

    pub(super) fn runs(&self, what: &str) -> u64 {
        self.0.get(what).map_or(0, |(runs, _)| *runs)
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(what, (runs, count))| writeln!(f, "{runs:>6} seeds {count:>8} times  {what}"))
    }
}
