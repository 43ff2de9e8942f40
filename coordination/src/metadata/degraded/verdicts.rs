//! Which brokers are degraded, and until when.
//!
//! A degraded controller gives up its office, so the verdicts cannot stay in its memory alone. Every broker has a copy,
//! and sends it with its heartbeats. A verdict has an expiry time, so a copy also ends without a controller.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use flowstone_protocol::BrokerId;

/// Time without slowness after which a broker's first verdict ends. It doubles with each further verdict.
const QUIET_MIN: Duration = Duration::from_secs(30);
const QUIET_MAX: Duration = Duration::from_secs(32 * 60);
/// Time after its end for which a verdict doubles the next one.
const REMEMBERED_FOR: Duration = Duration::from_secs(60 * 60);

/// What is slow on a degraded broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    Flushes,
    RoundTrips,
}

/// The last measurement that showed a broker to be slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Evidence {
    pub measure: Measure,
    pub own: Duration,
    pub peers: Duration,
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (own, peers) = (self.own.as_millis(), self.peers.as_secs_f64() * 1e3);
        match self.measure {
            Measure::Flushes => write!(f, "slow flushes of {own} ms, where other brokers take {peers:.1} ms"),
            Measure::RoundTrips => write!(f, "slow round trips of {own} ms, where other brokers take {peers:.1} ms"),
        }
    }
}

/// The controller's finding that a broker is or was degraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub evidence: Evidence,
    /// Number of times in a row that the broker became degraded, from 1.
    pub number: u32,
    until: Instant,
}

impl Verdict {
    /// Creates a verdict that ends in `left_ms`, or has ended if that is negative. Brokers share no clock, so they
    /// exchange verdicts in this form.
    pub fn ending_in(left_ms: i64, evidence: Evidence, number: u32, now: Instant) -> Option<Self> {
        let span = Duration::from_millis(left_ms.unsigned_abs());
        let until = if left_ms < 0 { now.checked_sub(span)? } else { now + span.min(QUIET_MAX) };
        Some(Self { evidence, number, until })
    }

    /// Returns the milliseconds until the verdict ends, unless the broker is slow again. Negative once it has ended.
    pub fn left_ms(&self, now: Instant) -> i64 {
        let ms = |span: Duration| i64::try_from(span.as_millis()).unwrap_or(i64::MAX);
        ms(self.until.saturating_duration_since(now)) - ms(now.saturating_duration_since(self.until))
    }

    fn is_remembered(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.until) < REMEMBERED_FOR
    }
}

/// The latest verdict about each broker.
#[derive(Clone, Debug, Default)]
pub struct Verdicts(BTreeMap<BrokerId, Verdict>);

impl Verdicts {
    pub fn is_degraded(&self, broker: BrokerId, now: Instant) -> bool {
        self.0.get(&broker).is_some_and(|verdict| now < verdict.until)
    }

    /// Returns the verdicts that have not ended.
    pub fn degraded(&self, now: Instant) -> impl Iterator<Item = (BrokerId, Verdict)> {
        self.remembered(now).filter(move |(_, verdict)| now < verdict.until)
    }

    /// Returns the verdicts that other brokers must know, including recently ended ones.
    pub fn remembered(&self, now: Instant) -> impl Iterator<Item = (BrokerId, Verdict)> {
        self.0
            .iter()
            .filter(move |(_, verdict)| verdict.is_remembered(now))
            .map(|(broker, verdict)| (*broker, *verdict))
    }

    /// Copies a verdict from the controller.
    pub fn follow(&mut self, broker: BrokerId, verdict: Verdict, now: Instant) {
        if verdict.number >= self.number(broker, now) {
            self.0.insert(broker, verdict);
        }
    }

    /// Takes over a verdict of an earlier controller from a heartbeat. A known verdict is left alone: each transfer
    /// adds the network's delay to its end, so it might otherwise never end.
    pub fn adopt(&mut self, broker: BrokerId, verdict: Verdict, now: Instant) {
        if verdict.number > self.number(broker, now) {
            self.0.insert(broker, verdict);
        }
    }

    /// Marks `broker` as degraded, or begins its quiet time again if it already is.
    pub(super) fn found_slow(&mut self, broker: BrokerId, evidence: Evidence, now: Instant) {
        let number = self.number(broker, now).saturating_add(u32::from(!self.is_degraded(broker, now)));
        let quiet = QUIET_MIN.saturating_mul(2u32.saturating_pow(number.saturating_sub(1))).min(QUIET_MAX);
        self.0.insert(broker, Verdict { evidence, number, until: now + quiet });
    }

    fn number(&self, broker: BrokerId, now: Instant) -> u32 {
        self.0.get(&broker).filter(|verdict| verdict.is_remembered(now)).map_or(0, |verdict| verdict.number)
    }
}
