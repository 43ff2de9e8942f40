//! [`ReadCredit`]: decides when large reads go to the device.
//!
//! The system reads ahead in the background, so the end of a read says nothing about the device's queue. The end of a
//! small flush does. A *round* lasts for one small flush, and reads get credit for a number of bytes in each. That number
//! is adjusted until a round takes [`SLOWDOWN`] times as long as without reads. Reads then have the device for most of
//! the time.

use std::time::{Duration, Instant};

use super::small_flushes::PAUSE_MAX;

/// A round may take this many times as long as one without reads.
const SLOWDOWN: u32 = 4;
/// Time that a round may always take. Shorter rounds would gain less than the waits for credit cost.
const ROUND_TIME_MIN: Duration = Duration::from_millis(1);
/// Time after which a round counts as hanging, and no longer holds up reads.
const ROUND_TIME_MAX: Duration = Duration::from_millis(100);
/// Age at which the time of a round without reads is measured again. Reads pause for that.
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// Number of rounds that end before the device's queue has no earlier read: the running one, and the next.
const ROUNDS_TO_DRAIN: u8 = 2;
const BYTES_MIN: i64 = 256 << 10;
const BYTES_AT_FIRST: i64 = 1 << 20;
const BYTES_MAX: i64 = 64 << 20;

#[derive(Debug)]
pub(super) struct ReadCredit {
    bytes_per_round: i64,
    /// Bytes that may still be read. Negative if the last read was larger than its credit.
    credit: i64,
    given_at: Option<Instant>,
    /// Start of the running round.
    round: Option<Instant>,
    rounds_since_read: u8,
    /// Times of the last two rounds without reads. The shorter one counts, so that a single pause changes nothing.
    unloaded: [Duration; 2],
    measured_at: Option<Instant>,
}

impl Default for ReadCredit {
    fn default() -> Self {
        Self {
            bytes_per_round: BYTES_AT_FIRST,
            credit: BYTES_AT_FIRST,
            given_at: None,
            round: None,
            rounds_since_read: ROUNDS_TO_DRAIN,
            unloaded: [Duration::ZERO; 2],
            measured_at: None,
        }
    }
}

impl ReadCredit {
    /// Begins a round, unless one is running.
    pub(super) fn flush_began(&mut self, now: Instant) {
        if is_past(self.round, ROUND_TIME_MAX, now) {
            self.round = Some(now);
        }
    }

    /// Ends the round if it belongs to the flush that `began` then. Returns whether it does.
    pub(super) fn flush_ended(&mut self, began: Instant, now: Instant) -> bool {
        if self.round.take_if(|round| *round == began).is_none() {
            return false;
        }
        let (took, bytes) = (now.saturating_duration_since(began), self.bytes_per_round);
        if self.rounds_since_read >= ROUNDS_TO_DRAIN {
            (self.unloaded, self.measured_at) = ([self.unloaded[1], took], Some(now));
        } else if took > self.round_time() {
            self.bytes_per_round = (bytes - bytes / 9).max(BYTES_MIN);
        } else if self.credit <= 0 {
            self.bytes_per_round = (bytes + bytes / 8).min(BYTES_MAX);
        }
        self.rounds_since_read = self.rounds_since_read.saturating_add(1);
        self.give(now);
        true
    }

    /// Returns how many of `bytes` may be read now, or the time after which the read must ask again at the latest.
    pub(super) fn take(&mut self, bytes: usize, now: Instant) -> Result<usize, Duration> {
        match self.round {
            Some(_) if is_past(self.round, ROUND_TIME_MAX, now) => return Ok(bytes),
            // Reads do not wait for a writer that rests.
            None if is_past(self.given_at, self.round_time(), now) => self.give(now),
            _ => {}
        }
        if self.is_measuring(now) {
            return Err(PAUSE_MAX);
        }
        if self.credit <= 0 {
            let rested = self.given_at.filter(|_| self.round.is_none()).map(|at| now.saturating_duration_since(at));
            return Err(self.round_time().saturating_sub(rested.unwrap_or_default()).min(PAUSE_MAX));
        }
        let bytes = bytes.min(self.bytes_per_round as usize);
        self.credit -= bytes as i64;
        self.note_read();
        Ok(bytes)
    }

    /// Notes that a read goes to the device. A direct read needs no credit, but must not be taken for a pause.
    pub(super) fn note_read(&mut self) {
        self.rounds_since_read = 0;
    }

    /// Returns whether all reads must pause, so that a round without them can be measured.
    pub(super) fn is_measuring(&self, now: Instant) -> bool {
        let hangs = self.round.is_some() && is_past(self.round, ROUND_TIME_MAX, now);
        !hangs && is_past(self.measured_at, MEASURE_EVERY, now)
    }

    /// Returns the time of a round without reads.
    pub(super) fn unloaded_time(&self) -> Duration {
        self.unloaded[0].min(self.unloaded[1])
    }

    fn give(&mut self, now: Instant) {
        self.credit = self.credit.min(0) + self.bytes_per_round;
        self.given_at = Some(now);
    }

    /// Returns the time that a round should take.
    fn round_time(&self) -> Duration {
        (self.unloaded_time() * SLOWDOWN).max(ROUND_TIME_MIN)
    }
}

/// Returns whether `time` has passed `since` then. True if there is no such moment.
fn is_past(since: Option<Instant>, time: Duration, now: Instant) -> bool {
    since.is_none_or(|since| now.saturating_duration_since(since) >= time)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const MS: Duration = Duration::from_millis(1);

    /// Runs one round that takes `took`, and in which reads use all their credit. Returns their bytes.
    fn round(credit: &mut ReadCredit, now: &mut Instant, took: Duration) -> usize {
        let began = *now;
        credit.flush_began(began);
        let read = std::iter::from_fn(|| credit.take(MIB / 4, began).ok()).sum();
        *now += took;
        assert!(credit.flush_ended(began, *now));
        read
    }

    /// Runs rounds at a device on which a flush takes `fixed`, after the reads of the round before. Returns the part of
    /// its bandwidth that the last rounds use, and their mean time.
    fn run(credit: &mut ReadCredit, now: &mut Instant, fixed: Duration, rate: f64) -> (f64, Duration) {
        let (mut queued, mut read, mut since) = (0, 0, *now);
        for number in 0..6_000 {
            queued = round(credit, now, fixed + Duration::from_secs_f64(queued as f64 / rate));
            (since, read) = if number == 4_000 { (*now, 0) } else { (since, read + queued) };
        }
        (read as f64 / (*now - since).as_secs_f64() / rate, (*now - since) / 2_000)
    }

    #[test]
    fn reads_keep_most_of_a_device_and_flushes_stay_short_when_the_device_changes() {
        let (mut credit, mut now) = (ReadCredit::default(), Instant::now());
        for (fixed, rate) in [(MS / 4, 2e9), (MS, 1.25e8), (MS, 1e9), (8 * MS, 1.5e8), (MS / 4, 2e9)] {
            let (used, took) = run(&mut credit, &mut now, fixed, rate);
            assert!(used > 0.7 && took < fixed * (SLOWDOWN + 1), "{used} of {rate}, {took:?} after {fixed:?}");
        }
    }

    #[test]
    fn reads_get_credit_while_the_writer_rests_or_hangs() {
        let (mut credit, mut now) = (ReadCredit::default(), Instant::now());
        round(&mut credit, &mut now, MS / 10);
        assert_eq!(credit.take(5 * MIB, now), Ok(MIB));
        assert_eq!(credit.take(MIB, now), Err(ROUND_TIME_MIN));
        now += ROUND_TIME_MIN;
        assert_eq!(credit.take(MIB, now), Ok(MIB));
        credit.flush_began(now);
        assert!(credit.take(MIB, now + ROUND_TIME_MAX / 2).is_err());
        assert_eq!(credit.take(5 * MIB, now + ROUND_TIME_MAX), Ok(5 * MIB));
    }

    #[test]
    fn overlapping_flush_does_not_end_the_round() {
        let (mut credit, now) = (ReadCredit::default(), Instant::now());
        credit.flush_began(now);
        credit.flush_began(now + MS);
        assert!(!credit.flush_ended(now + MS, now + 2 * MS));
        assert!(credit.flush_ended(now, now + 3 * MS));
    }
}
