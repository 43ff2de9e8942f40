//! Slows copying down while it delays the clients' writes. Time is an argument.
//!
//! Each broker compares the latency of its writes with [`UsualLatency`]. A copying broker adjusts its [`Pace`] to the
//! result of its own comparison, and to those of the brokers from which it copies.

use std::collections::VecDeque;
use std::time::Duration;

use flowstone_protocol::peer::ClientWrites;
use tokio::time::Instant;

/// Interval at which the writes are judged and the rate changes.
pub const PACE_STEP: Duration = Duration::from_secs(1);
/// Time without copying after which the next copy starts slowly again.
const PAUSE: Duration = Duration::from_secs(10);
/// Share of the limit with which a copy starts beside writing clients.
const SHARE_FIRST: f64 = 1.0 / 8.0;
const SHARE_MIN: f64 = 1.0 / 16.0;
/// Rate in bytes per second below which no copy is slowed down.
const RATE_MIN: u64 = 4 << 20;
/// Number of steps whose latencies define the usual one.
const USUAL_STEPS: usize = 60;
/// Number of steps below which the usual latency is unknown.
const USUAL_STEPS_MIN: usize = 5;
/// Rise of the latency that never counts as a slowdown.
const RISE_IGNORED: Duration = Duration::from_millis(1);

/// Returns the lowest rate to which a copy under `limit` is slowed down.
pub(super) fn lowest_rate(limit: u64) -> u64 {
    ((limit as f64 * SHARE_MIN) as u64).max(RATE_MIN).min(limit)
}

/// The share of the limit that a broker uses for copying.
#[derive(Debug, Default)]
pub(super) struct Pace(Option<Step>);

#[derive(Clone, Copy, Debug)]
struct Step {
    began: Instant,
    share: f64,
    /// Worst state of the writes that was noted during this step.
    worst: ClientWrites,
}

impl Pace {
    /// Returns the bytes per second that may be copied now.
    pub(super) fn rate(&self, limit: u64, now: Instant) -> u64 {
        self.current(now).map_or(limit, |step| ((limit as f64 * step.share) as u64).max(lowest_rate(limit)))
    }

    /// Notes the state of the writes on a broker that takes part in a copy.
    pub(super) fn note(&mut self, writes: ClientWrites, now: Instant) {
        let begin = |share: f64| Step { began: now, share: share.clamp(SHARE_MIN, 1.0), worst: ClientWrites::Idle };
        self.0 = Some(match self.current(now) {
            None if writes == ClientWrites::Idle => begin(1.0),
            None => begin(SHARE_FIRST),
            Some(step) => match step.worst.max(writes) {
                worst if now.saturating_duration_since(step.began) < PACE_STEP => Step { worst, ..step },
                ClientWrites::Idle => begin(1.0),
                ClientWrites::Usual => begin(step.share * 1.25),
                ClientWrites::Slowed => begin(step.share / 2.0),
            },
        });
    }

    fn current(&self, now: Instant) -> Option<Step> {
        self.0.filter(|step| now.saturating_duration_since(step.began) < PAUSE)
    }
}

/// The 99th percentiles of a broker's write latency in the last steps with little or no copying.
#[derive(Debug, Default)]
pub(super) struct UsualLatency(VecDeque<Duration>);

impl UsualLatency {
    /// Judges the 99th percentile `p99` of one step, which is `None` if no client wrote.
    ///
    /// `is_quiet` says that the broker copied no more than at the lowest rate. Copying is then not what delays the
    /// writes, so their latency becomes the usual one in time, and the copy speeds up again.
    pub(super) fn judge(&mut self, p99: Option<Duration>, is_quiet: bool) -> ClientWrites {
        let Some(p99) = p99 else { return ClientWrites::Idle };
        let is_slowed = self.upper_quartile().is_some_and(|usual| p99 > usual + RISE_IGNORED.max(usual / 2));
        if is_quiet {
            if self.0.len() == USUAL_STEPS {
                self.0.pop_front();
            }
            self.0.push_back(p99);
        }
        if is_slowed { ClientWrites::Slowed } else { ClientWrites::Usual }
    }

    fn upper_quartile(&self) -> Option<Duration> {
        let mut sorted: Vec<Duration> = self.0.iter().copied().collect();
        sorted.sort_unstable();
        (sorted.len() >= USUAL_STEPS_MIN).then(|| sorted[sorted.len() * 3 / 4])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Lets clients write for a minute with a latency of 10 ms, and then copies for two. `latency` gives the
    /// milliseconds at a rate in MiB/s. Returns the rate of each second of the copy.
    fn rates(limit: u64, latency: impl Fn(u64) -> Option<u64>) -> Vec<u64> {
        let (mut pace, mut usual, mut now) = (Pace::default(), UsualLatency::default(), Instant::now());
        let mut writes = ClientWrites::Idle;
        for _ in 0..60 {
            writes = usual.judge(Some(Duration::from_millis(10)), true);
        }
        let second = |_| {
            pace.note(writes, now);
            let rate = pace.rate(limit * MIB, now);
            writes = usual.judge(latency(rate / MIB).map(Duration::from_millis), rate <= lowest_rate(limit * MIB));
            now += PACE_STEP;
            rate / MIB
        };
        (0..120).map(second).collect()
    }

    #[test]
    fn copy_takes_what_the_clients_can_spare() {
        // The disk copes with 20 MiB/s. Above that, the writes queue up.
        let latency = |rate: u64| 10 + rate.saturating_sub(20);
        let rates = rates(64, |rate| Some(latency(rate)));
        assert!(rates.iter().all(|rate| latency(*rate) <= 22), "{rates:?}");
        assert!(rates.iter().sum::<u64>() >= 120 * 15, "{rates:?}");
    }

    #[test]
    fn copy_that_disturbs_nobody_runs_at_the_limit() {
        assert_eq!(rates(64, |_| None)[1..], [64; 119]);
        assert_eq!(rates(64, |_| Some(12))[10..], [64; 110]);
    }

    #[test]
    fn writes_that_are_slow_for_another_reason_do_not_starve_a_copy() {
        let slowed = rates(64, |_| Some(100));
        assert_eq!(slowed.iter().min(), Some(&4));
        assert_eq!(slowed[40..], [64; 80]);
        assert_eq!(rates(2, |_| Some(100)), [2; 120], "a low limit is used in full");
    }
}
