//! Spreads a partition's batches over the round trip, if its topic has `flowstone.replication=bucket`.
//!
//! Such a write takes some hundred milliseconds, and a partition has at most five batches in flight. With only the
//! linger, all five would leave within 25 ms and be nearly empty. Later records would wait a whole round trip before
//! they are sent. The broker would also see bursts with silence between them, and stop gathering.
//!
//! So while a batch is in flight, the next one leaves a fifth of the round trip after it, unless it is full. The round
//! trip is measured, and no batch waits longer than for the answers before it. So a broker that sends the batches directly
//! gets them at nearly their usual pace.
//!
//! These batches stay outside the producer's [window](super::window). That one takes a batch for stuck after 100 ms, and
//! measures with 1 MiB under way. It would starve the parcels, and their latency would widen it for the other topics.

use std::time::{Duration, Instant};

/// Longest life of a batch that counts. A longer one has met an outage or a queue.
const LIFE_MAX: Duration = Duration::from_millis(1_500);
/// The estimate falls by one part in this many with each batch that has a shorter life.
const DECAY: u32 = 16;
/// Time for which a wait for a parcel is remembered. After a parcel that was too small, a broker sends directly for up to
/// eight seconds. If the batches had lost their spacing by then, its next parcel would be too small again.
const REMEMBERED_FOR: Duration = Duration::from_secs(30);
/// Longest interval that a remembered wait causes. Five batches then span the default `parcels.gather`.
const REMEMBERED_INTERVAL_MAX: Duration = Duration::from_millis(65);

/// The timing of one partition's batches.
#[derive(Debug, Default)]
pub(super) struct Spacing {
    last_sent: Option<Instant>,
    /// The longest recent time from a batch's first record to its acknowledgement. The first batches of a parcel wait
    /// longer than the last ones, and the batches in flight must last for the longest wait.
    life: Duration,
    /// The longest such time within [`REMEMBERED_FOR`], and when it ended.
    longest: Option<(Duration, Instant)>,
}

impl Spacing {
    pub(super) fn sent(&mut self, now: Instant) {
        self.last_sent = Some(now);
    }

    pub(super) fn acknowledged(&mut self, life: Duration, now: Instant) {
        if self.longest.is_none_or(|(longest, at)| life >= longest || now >= at + REMEMBERED_FOR) {
            self.longest = Some((life, now));
        }
        self.life = life.min(LIFE_MAX).max(self.life - self.life / DECAY);
    }

    /// Returns the time before which a batch that is not full must not be sent, if there is one.
    pub(super) fn turn(&self, in_flight: usize, in_flight_max: usize) -> Option<Instant> {
        // A batch's life has one interval in which it is filled, and one for each batch in flight.
        let interval = self.life / (in_flight_max as u32 + 1);
        let least = self.longest.map_or(Duration::ZERO, |(longest, _)| REMEMBERED_INTERVAL_MAX.min(longest / 3));
        self.last_sent.filter(|_| in_flight > 0).map(|sent| sent + interval.max(least))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spacing_outlasts_the_pause_after_a_parcel_that_was_too_small() {
        let (mut spacing, start) = (Spacing::default(), Instant::now());
        spacing.acknowledged(Duration::from_millis(250), start);
        for (seconds, interval) in [(8, REMEMBERED_INTERVAL_MAX), (31, Duration::from_millis(2))] {
            let now = start + Duration::from_secs(seconds);
            (0..1_000).for_each(|_| spacing.acknowledged(Duration::from_millis(6), now));
            spacing.sent(now);
            assert_eq!((spacing.turn(1, 5), spacing.turn(0, 5)), (Some(now + interval), None));
        }
    }
}
