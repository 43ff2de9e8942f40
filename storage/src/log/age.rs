//! Computes the age of records for retention and compaction, in a way that tolerates wrong clocks.
//!
//! A record's age is the time since its timestamp, or since its [arrival](crate::arrival) if that is later.
//!
//! The timestamp may be in the future if the producer's clock was ahead or the local clock was set back. The age of the
//! record's segment is then the time since the log first noticed the future timestamp. Without this rule, retention
//! would keep that segment and all later ones until the timestamp has passed. Segments whose records have no timestamps
//! age in the same way.
//!
//! When the log measures the age of such a segment, backward jumps of the clock are ignored and forward jumps are
//! capped.

use std::path::Path;
use std::time::Duration;

use flowstone_protocol::{Offset, Timestamp};

use crate::arrival::Arrivals;
use crate::disk::Disk;
use crate::log::Log;
use crate::segment::Sealed;

/// Upper limit on the time that one call of [`Log::note_time`] adds to the age of records whose timestamps are missing
/// or in the future. Each call adds the time since the previous call. A gap above this limit means that the clock was
/// changed or the machine slept.
const PASSED_MAX: Duration = Duration::from_secs(600);

/// Returns the time between two timestamps; zero if `to` is earlier.
fn between(from: Timestamp, to: Timestamp) -> Duration {
    Duration::from_millis(u64::try_from(to.get().saturating_sub(from.get())).unwrap_or(0))
}

/// Returns the age of records at the time `now`. Normally, the age is the time since `timestamp`.
///
/// `ahead_for` is the time for which the log has held the records, if known. It is used as the age if `timestamp` is
/// missing or in the future. Without `ahead_for`, a future timestamp gives an age of zero.
pub(crate) fn age(timestamp: Timestamp, ahead_for: Option<Duration>, now: Timestamp) -> Duration {
    match ahead_for {
        Some(ahead_for) if timestamp > now || timestamp == Timestamp::NONE => ahead_for,
        None if timestamp > now => Duration::ZERO,
        _ => between(timestamp, now),
    }
}

/// Returns whether the age of records cannot be derived from their latest timestamp, because it is missing or in the
/// future.
fn is_undated(latest: Timestamp, records: u64, now: Timestamp) -> bool {
    latest > now || (latest == Timestamp::NONE && records > 0)
}

/// Returns how long ago a file was last written. Returns zero if its modification time is unknown or in the future.
fn unchanged_for(disk: &dyn Disk, path: &Path, now: Timestamp) -> Duration {
    disk.modified(path).ok().flatten().map_or(Duration::ZERO, |modified| between(modified, now))
}

/// Tracks how long a log has held records with timestamps in the future, so that retention can still expire them.
#[derive(Debug)]
pub(crate) struct Ahead {
    /// Time of the last call to `Log::note_time`. The next call adds the elapsed time to the age of each segment whose
    /// timestamps are in the future.
    noted_at: Timestamp,
    /// The same moment on the earliest clock of the cluster.
    earliest_noted_at: Timestamp,
    /// Age of the active segment for retention, used while the segment's latest record timestamp is in the future. The
    /// age counts from when the log noticed the future timestamp. Each append resets the age.
    pub(crate) active_for: Option<Duration>,
}

impl Log {
    /// Returns the age of the youngest record in a sealed segment.
    pub(crate) fn age_of(&self, segment: &Sealed, now: Timestamp) -> Duration {
        let since_arrival = self.arrivals.age(segment.name.base_offset..segment.end_offset, now);
        age(segment.max_timestamp, segment.ahead_for, now).min(since_arrival)
    }

    /// Returns the first offset that is known to have arrived at `time` or later, although its timestamp is older.
    pub fn first_arrived_since(&self, time: Timestamp) -> Option<Offset> {
        self.arrivals.first_since(time).map(|offset| offset.clamp(self.log_start, self.high_watermark))
    }

    /// Sets the arrivals of a log that is opened at `now`. The checkpoint has those of the records that it covers. A
    /// later record had arrived when its file was last written.
    pub(crate) fn recall_arrivals(&mut self, now: Timestamp) {
        self.arrivals = Arrivals::of(&self.checkpoint.arrivals);
        let covered_to = self.checkpoint.end_offset_at_applied;
        let sealed = self.sealed.iter().map(|segment| (segment.name, segment.end_offset, segment.records));
        for (name, end, records) in sealed.chain([(self.active.name, self.end_offset, self.active.records())]) {
            if records > 0 && end > covered_to {
                let written_at = self.disk.modified(&name.log_path(&self.dir)).ok().flatten().unwrap_or(now);
                self.arrivals.note(name.base_offset, name.base_offset.max(covered_to)..end, written_at);
            }
        }
        self.arrivals.forget_beginnings();
    }

    /// Updates the age of segments whose record timestamps are missing or in the future. Each call adds the time since
    /// the previous call to their age.
    ///
    /// Call this regularly, and before any function that uses the age of records.
    pub fn note_time(&mut self, now: Timestamp) {
        self.note_times(now, now);
    }

    /// Like [`Self::note_time`], where the earliest clock of the cluster shows `earliest`. Segments age only by the
    /// time that has passed on both clocks.
    pub fn note_times(&mut self, now: Timestamp, earliest: Timestamp) {
        // The clock may have been set back.
        self.active.written_at = self.active.written_at.min(now);
        if self.active.records() > 0 {
            // The time is unknown after a truncation.
            self.active.born.get_or_insert(now);
        }
        let is_active_ahead = is_undated(self.active.max_timestamp(), self.active.records(), now);
        let is_ahead = |segment: &Sealed| is_undated(segment.max_timestamp, segment.records, now);
        if !is_active_ahead && !self.sealed.iter().any(is_ahead) && self.arrivals.is_empty() {
            self.ahead = None;
            return;
        }
        let first = || Box::new(Ahead { noted_at: now, earliest_noted_at: earliest, active_for: None });
        let ahead = self.ahead.get_or_insert_with(first);
        let passed = between(ahead.noted_at, now).min(between(ahead.earliest_noted_at, earliest)).min(PASSED_MAX);
        ahead.noted_at = now;
        ahead.earliest_noted_at = earliest;
        self.arrivals.grow_older(passed);
        ahead.active_for = is_active_ahead.then(|| ahead.active_for.map_or(Duration::ZERO, |seen| seen + passed));
        for segment in &mut self.sealed {
            segment.ahead_for = is_ahead(segment).then(|| match segment.ahead_for {
                Some(seen) => seen + passed,
                // The file's own time is right, since nothing was written to it after it was closed.
                None => unchanged_for(&*self.disk, &segment.name.log_path(&self.dir), earliest),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_of_a_timestamp_in_the_future_is_how_long_it_was_seen() {
        let now = Timestamp::new(10_000);
        let second = Duration::from_secs(1);
        assert_eq!(age(Timestamp::new(9_000), None, now), second);
        assert_eq!(
            age(Timestamp::new(9_000), Some(9 * second), now),
            second,
            "the timestamp is no longer in the future"
        );
        assert_eq!(age(now, None, now), Duration::ZERO);
        assert_eq!(age(Timestamp::new(99_000), None, now), Duration::ZERO);
        assert_eq!(age(Timestamp::new(99_000), Some(second), now), second);
        assert!(age(Timestamp::NONE, None, now) > 9 * second, "without records the age is the maximum");
        assert_eq!(age(Timestamp::NONE, Some(second), now), second, "records without timestamps");
    }
}
