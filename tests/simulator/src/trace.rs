//! Trace of a simulator run: a hash over all events, and optionally a printed line for each event.

use std::fmt::Display;
use std::time::Duration;

use flowstone_basics::random::mix;

/// Trace of a simulator run, which contains the hash of all events so far.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    hash: u64,
    prints: bool,
}

impl Trace {
    pub(crate) fn new(prints: bool) -> Self {
        Self { hash: 0, prints }
    }

    /// Adds an event to the trace of a simulator run. The event's time, `kind` and `numbers` go into the trace's hash.
    /// The closure `text` is called only if events are printed.
    pub(crate) fn note<D: Display>(
        &mut self,
        at: Duration,
        kind: &'static str,
        numbers: &[u64],
        text: impl FnOnce() -> D,
    ) {
        let mut hash = mix(self.hash ^ (at.as_nanos() as u64));
        for byte in kind.bytes() {
            hash = hash.rotate_left(7) ^ u64::from(byte);
        }
        for &number in numbers {
            hash = mix(hash.wrapping_mul(31) ^ number);
        }
        self.hash = mix(hash);
        if self.prints {
            eprintln!("{:>12.6} {kind:<12} {}", at.as_secs_f64(), text());
        }
    }

    /// Returns the hash of all events so far. It is the same whenever a seed is run with the same code.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }
}
