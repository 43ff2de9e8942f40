//! The functions that an app and its judge share. All keys and values are numbers, so any step can follow any other. A
//! result is a hash of the values that went into it, so it shows a record that is missing or doubled.

use std::time::Duration;

use flowstone_basics::random::mix;
use serde::{Deserialize, Serialize};

use crate::{Aggregate, BoxError, Codec, Context, Processor, Timestamp, Topic};

/// The start of the chain.
pub(super) const LEFT: &str = "left";
/// The partner of joins and merges.
pub(super) const RIGHT: &str = "right";

/// A value in a source is its time, shifted by this, and a serial number.
pub(super) const SERIAL_BITS: u32 = 12;
/// The header of the sources' records. It holds a number.
pub(super) const LABEL: &str = "label";

const NUMBER: Codec<u64> = Codec::new(
    |value, into| {
        into.extend_from_slice(&value.to_be_bytes());
        Ok(())
    },
    |bytes| Ok(u64::from_be_bytes(bytes.try_into()?)),
);

pub(super) fn topic(name: &str) -> Topic<u32, u64> {
    Topic::new("", NUMBER).named(name)
}

pub(super) fn ms(time: i64) -> Duration {
    Duration::from_millis(time as u64)
}

pub(super) fn time_of(value: u64) -> i64 {
    (value >> SERIAL_BITS) as i64
}

pub(super) fn words(value: u64) -> Vec<u64> {
    (0..mix(value) % 4).map(|index| pair(value, index)).collect()
}

pub(super) fn key_of(value: u64, keys: u32) -> u32 {
    (mix(value) >> 32) as u32 % keys
}

pub(super) fn pair(first: u64, second: u64) -> u64 {
    mix(mix(first).wrapping_add(second))
}

/// As [`pair`]. A partner that is absent gives another result than any that is present.
pub(super) fn pair_with(first: u64, second: Option<&u64>) -> u64 {
    pair(first, second.map_or(0, |second| pair(*second, 1)))
}

pub(super) fn joined(left: Option<&u64>, right: Option<&u64>) -> u64 {
    pair_with(pair_with(0, left), right)
}

/// Returns true for two of three values. `step` chooses which.
pub(super) fn accepts(step: usize, value: u64) -> bool {
    !pair(value, step as u64).is_multiple_of(3)
}

pub(super) fn of_window(sum: u64, start: i64, end: i64) -> u64 {
    pair(sum, pair(start as u64, end as u64))
}

/// Returns a sum with one more value. If it is ordered, the order of the values matters.
pub(super) fn folded(sum: u64, value: u64, is_ordered: bool) -> u64 {
    if is_ordered { pair(sum, value) } else { sum.wrapping_add(mix(value)) }
}

/// A sum for which the engine knows no inverse.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Sum(pub(super) u64);

impl Aggregate<u64> for Sum {
    fn add(&mut self, value: u64) {
        self.0 = folded(self.0, value, false);
    }

    fn merge(&mut self, later: Self) {
        self.0 = self.0.wrapping_add(later.0);
    }
}

/// A processor that tells the [`Sum`] of a key's values, or `None` if all are withdrawn. It also keeps their number.
pub(super) struct Balance;

impl Balance {
    /// The name of its store.
    pub(super) const STORE: &str = "balance";

    fn change(at: &mut Context<'_, Self>, earlier: Option<u64>, value: Option<u64>) -> Result<(), BoxError> {
        let (count, sum) = at.state.unwrap_or_default();
        let count = (count + u64::from(value.is_some())).checked_sub(u64::from(earlier.is_some()));
        let count = count.ok_or("a value is withdrawn that the processor has not got")?;
        let sum = sum.wrapping_add(value.map_or(0, mix)).wrapping_sub(earlier.map_or(0, mix));
        *at.state = (count > 0).then_some((count, sum));
        at.emit((count > 0).then_some(sum));
        Ok(())
    }
}

impl Processor for Balance {
    type Key = u32;
    type In = u64;
    type Out = Option<u64>;
    type State = (u64, u64);

    fn record(&self, at: &mut Context<'_, Self>, value: u64) -> Result<(), BoxError> {
        Self::change(at, None, Some(value))
    }

    fn correct(&self, at: &mut Context<'_, Self>, earlier: u64, value: Option<u64>) -> Result<(), BoxError> {
        Self::change(at, Some(earlier), value)
    }
}

/// A processor that hashes the values of a key, and tells the hash once more when `delay` has passed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reminder {
    pub(super) delay: i64,
}

impl Reminder {
    /// Changes a key's state for a record's value, or else for a timer. Returns the result, and the time of the timer.
    pub(super) fn decide(self, state: &mut Option<u64>, time: i64, value: Option<u64>) -> (u64, Option<i64>) {
        let hash = pair(state.unwrap_or(0), value.unwrap_or(1));
        *state = Some(hash).filter(|hash| hash % 8 < if value.is_some() { 7 } else { 2 });
        (hash, state.map(|_| time + self.delay))
    }

    fn call(self, at: &mut Context<'_, Self>, value: Option<u64>) -> Result<(), BoxError> {
        let (result, due) = self.decide(at.state, at.time.0, value);
        at.emit(result);
        match due {
            Some(due) => at.wake_at(Timestamp(due)),
            None => at.sleep(),
        }
        Ok(())
    }
}

impl Processor for Reminder {
    type Key = u32;
    type In = u64;
    type Out = u64;
    type State = u64;

    fn record(&self, at: &mut Context<'_, Self>, value: u64) -> Result<(), BoxError> {
        self.call(at, Some(value))
    }

    fn timer(&self, at: &mut Context<'_, Self>) -> Result<(), BoxError> {
        self.call(at, None)
    }
}
