//! Remembers when records arrived whose timestamps were already old, so that their age counts from their arrival.
//!
//! ```text
//!   offsets    0 ......... 40 ......... 90 ......... 130
//!   records    | on time   | a backfill | on time    |
//!   arrivals               [40, 90) at 12:00
//! ```
//!
//! Each replica notes the times at which it appends. Checkpoints carry them across restarts, to new replicas and into
//! backups. A time may be later than the true one, which only delays a deletion. So ranges may be merged, and a
//! truncation may leave them behind.

use std::ops::Range;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use flowstone_protocol::{BatchHeader, Offset, Timestamp};

use crate::disk::small_file::{Fields, FrameError};
use crate::testing::injected_bugs::{Bug, is_injected};

/// Time after its timestamp within which a record arrives on time. A log with only such records stores nothing.
const ON_TIME_WITHIN: Duration = Duration::from_secs(1);
/// Maximum number of ranges. Above it, the two neighbours that span the least time become one.
const RANGES_MAX: usize = 256;
const RANGE_BYTES: usize = 3 * 8;

/// Returns whether a batch that arrives at `now` has records whose timestamps make them look older than they are.
pub(crate) fn is_late(batch: &BatchHeader, now: Timestamp) -> bool {
    let is_dated = batch.data_records() > 0 && batch.max_timestamp != Timestamp::NONE;
    // The first record counts too, because compaction may remove the newest one.
    is_dated && batch.base_timestamp.min(batch.max_timestamp).after(ON_TIME_WITHIN) < now
}

/// Offsets, and a time by which all of them had arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrival {
    offsets: Range<Offset>,
    at: Timestamp,
}

impl Arrival {
    pub(crate) fn put_all(arrivals: &[Self], body: &mut BytesMut) {
        body.put_u32_le(u32::try_from(arrivals.len()).expect("a log has few ranges"));
        for Self { offsets, at } in arrivals {
            body.put_i64_le(offsets.start.get());
            body.put_i64_le(offsets.end.get());
            body.put_i64_le(at.get());
        }
    }

    pub(crate) fn take_all(fields: &mut Fields<'_>) -> Result<Vec<Self>, FrameError> {
        let count = fields.u32()? as usize;
        if count == 0 || fields.0.len() / RANGE_BYTES < count {
            return Err(FrameError::Invalid("wrong number of arrivals"));
        }
        let take = |_| {
            let offsets = Offset::new(fields.i64()?)..Offset::new(fields.i64()?);
            Ok(Self { offsets, at: Timestamp::new(fields.i64()?) })
        };
        (0..count).map(take).collect()
    }
}

/// An arrival in an open log.
#[derive(Debug)]
struct Held {
    arrival: Arrival,
    /// Time for which the log has seen the range unchanged; `None` before its first look. The records are at least
    /// this old, even if the clock that noted their arrival was ahead.
    seen_for: Option<Duration>,
    /// Time at which the first of the records arrived; `None` if that was before the log was opened.
    began: Option<Timestamp>,
}

/// The late arrivals of an open log, in the order in which they were noted.
#[derive(Debug, Default)]
pub(crate) struct Arrivals(Vec<Held>);

impl Arrivals {
    pub(crate) fn of(stored: &[Arrival]) -> Self {
        Self(stored.iter().cloned().map(|arrival| Held { arrival, seen_for: None, began: None }).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes that `offsets` had arrived by `at`, in the segment that begins at `segment`. A segment is deleted whole,
    /// so one range is enough for it.
    pub(crate) fn note(&mut self, segment: Offset, offsets: Range<Offset>, at: Timestamp) {
        let is_in_segment = self.0.last().is_some_and(|last| last.arrival.offsets.start >= segment);
        self.0.push(Held { arrival: Arrival { offsets, at }, seen_for: None, began: Some(at) });
        if is_in_segment {
            self.merge_with_next(self.0.len() - 2);
        } else if self.0.len() > RANGES_MAX {
            // A merged range has the arrivals since the range before it. That span bounds how much later they seem.
            let at = |number: usize| self.0[number].arrival.at.get();
            let span = |first: &usize| at(first - 1).abs_diff(at(first + 1));
            let closest = (1..self.0.len() - 1).min_by_key(span).expect("there are several ranges");
            self.merge_with_next(closest);
        }
    }

    fn merge_with_next(&mut self, first: usize) {
        let next = self.0.remove(first + 1);
        let Held { arrival: Arrival { offsets, at }, seen_for, began } = &mut self.0[first];
        *offsets = offsets.start.min(next.arrival.offsets.start)..offsets.end.max(next.arrival.offsets.end);
        *at = (*at).max(next.arrival.at);
        *seen_for = (*seen_for).min(next.seen_for);
        *began = (*began).min(next.began);
    }

    /// Forgets the ranges of deleted records.
    pub(crate) fn trim(&mut self, log_start: Offset) {
        self.0.retain(|held| held.arrival.offsets.end > log_start);
    }

    /// Adds the time that has `passed` since the previous call.
    pub(crate) fn grow_older(&mut self, passed: Duration) {
        for held in &mut self.0 {
            held.seen_for = Some(held.seen_for.map_or(Duration::ZERO, |seen_for| seen_for + passed));
        }
    }

    /// Returns whether an arrival lies after `now`. Such records grow older only through [`Self::grow_older`].
    pub(crate) fn is_ahead(&self, now: Timestamp) -> bool {
        self.0.iter().any(|held| held.arrival.at > now)
    }

    /// Returns how long ago the last late record among `offsets` arrived; [`Duration::MAX`] if there is none.
    pub(crate) fn age(&self, offsets: Range<Offset>, now: Timestamp) -> Duration {
        if is_injected(Bug::AgeByTimestamp) {
            return Duration::MAX;
        }
        let overlaps =
            |held: &&Held| held.arrival.offsets.start < offsets.end && offsets.start < held.arrival.offsets.end;
        let age = |held: &Held| {
            let millis = u64::try_from(now.get().saturating_sub(held.arrival.at.get())).unwrap_or(0);
            Duration::from_millis(millis).max(held.seen_for.unwrap_or_default())
        };
        self.0.iter().filter(overlaps).map(age).min().unwrap_or(Duration::MAX)
    }

    /// Forgets when the ranges began, because their times are only upper bounds.
    pub(crate) fn forget_beginnings(&mut self) {
        self.0.iter_mut().for_each(|held| held.began = None);
    }

    /// Returns the lowest offset of the ranges that are known to have begun at `time` or later. The time of a range's
    /// last record would not do: two late records would vouch for a week of others between them.
    pub(crate) fn first_since(&self, time: Timestamp) -> Option<Offset> {
        self.0.iter().filter(|held| held.began >= Some(time)).map(|held| held.arrival.offsets.start).min()
    }

    /// Returns the arrivals for a checkpoint of the offsets below `end`.
    pub(crate) fn below(&self, end: Offset) -> Vec<Arrival> {
        self.0.iter().map(|held| &held.arrival).filter(|arrival| arrival.offsets.start < end).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_has_arrived_since_a_time_only_if_its_first_record_has() {
        let (at, time) = (Offset::new, Timestamp::new);
        let mut arrivals = Arrivals::default();
        arrivals.note(at(0), at(0)..at(1), time(100));
        arrivals.note(at(0), at(8)..at(9), time(300));
        arrivals.note(at(10), at(10)..at(20), time(400));
        let since = [100, 200, 401].map(|since| arrivals.first_since(time(since)));
        assert_eq!(since, [Some(at(0)), Some(at(10)), None]);
    }

    #[test]
    fn merged_ranges_make_no_record_older_and_few_much_younger() {
        let minute = |number: i64| Timestamp::new(number * 60_000);
        let offsets = |number: i64| Offset::new(number * 10)..Offset::new(number * 10 + 10);
        let mut arrivals = Arrivals::default();
        for number in 0..2_000 {
            arrivals.note(offsets(number).start, offsets(number), minute(number));
        }
        assert_eq!(arrivals.0.len(), RANGES_MAX);
        for number in 0..2_000 {
            let minutes = (arrivals.age(offsets(number), minute(2_000)).as_secs() / 60).cast_signed();
            assert!((0..=32).contains(&(2_000 - number - minutes)), "segment {number} is {minutes} minutes old");
        }
    }
}
