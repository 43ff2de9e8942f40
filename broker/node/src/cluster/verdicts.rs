//! [`KnownVerdicts`]: this broker's copy of the controller's findings about all brokers.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use flowstone_coordination::metadata::degraded::{Evidence, Measure, RoundTrip, Timings, Verdict, Verdicts};
use flowstone_coordination::metadata::trials::{Record, Trials};
use flowstone_coordination::metadata::unfit::Unfit;
use flowstone_protocol::BrokerId;
use flowstone_protocol::peer::{BrokerHeartbeatResponse, BrokerTimings, DegradedBroker, RoundTripTiming, TrialRecord};
use parking_lot::Mutex;

/// What the answers to this broker's heartbeats have said about all brokers. The locks are never held across an
/// `await`.
#[derive(Debug, Default)]
pub struct KnownVerdicts {
    /// Brokers with a full or slow disk.
    disks: Mutex<Vec<(BrokerId, Unfit)>>,
    /// Time within which a majority of the brokers flushes; zero if a majority is fast.
    majority_flush: Mutex<Duration>,
    /// On the controller, this field and the following ones are the originals.
    degraded: Mutex<Verdicts>,
    trials: Mutex<Trials>,
    /// Brokers whose disks fail. A new controller begins with the list of the last one.
    failed: Mutex<BTreeSet<BrokerId>>,
    unreachable: Mutex<Vec<BrokerId>>,
}

impl KnownVerdicts {
    pub(super) fn disks(&self) -> Vec<(BrokerId, Unfit)> {
        self.disks.lock().clone()
    }

    pub(crate) fn majority_flush(&self) -> Duration {
        *self.majority_flush.lock()
    }

    pub fn is_degraded(&self, broker: BrokerId) -> bool {
        self.degraded.lock().is_degraded(broker, Instant::now())
    }

    pub(super) fn with_degraded<T>(&self, call: impl FnOnce(&mut Verdicts) -> T) -> T {
        call(&mut self.degraded.lock())
    }

    pub(super) fn with_trials<T>(&self, call: impl FnOnce(&mut Trials) -> T) -> T {
        call(&mut self.trials.lock())
    }

    pub(super) fn failed(&self) -> Vec<BrokerId> {
        self.failed.lock().iter().copied().collect()
    }

    /// Records on the controller whether the disk of `broker` fails. Forgets the brokers for which `is_alive` does not
    /// hold.
    pub(super) fn note_disk(&self, broker: BrokerId, fails: bool, is_alive: impl Fn(BrokerId) -> bool) {
        let mut failed = self.failed.lock();
        failed.retain(|other| *other != broker && is_alive(*other));
        failed.extend(fails.then_some(broker));
    }

    pub(super) fn unreachable(&self) -> Vec<BrokerId> {
        self.unreachable.lock().clone()
    }

    pub(super) fn set_unreachable(&self, brokers: Vec<BrokerId>) {
        *self.unreachable.lock() = brokers;
    }

    /// Returns the records of the trials for a heartbeat or its answer.
    pub(super) fn trial_messages(&self, now: Instant) -> Vec<TrialRecord> {
        let message = |(broker, record): (BrokerId, Record)| TrialRecord {
            broker_id: broker.get(),
            points: record.points,
            left_ms: record.left_ms(now),
        };
        self.trials.lock().remembered(now).map(message).collect()
    }

    /// Takes over the newer records from a heartbeat or its answer.
    pub(super) fn adopt_trials(&self, messages: &[TrialRecord], now: Instant) {
        let mut trials = self.trials.lock();
        for message in messages {
            if let Some(record) = Record::ending_in(message.left_ms, message.points, now) {
                trials.adopt(BrokerId::new(message.broker_id), record, now);
            }
        }
    }

    /// Returns the verdicts for a heartbeat or its answer.
    pub(super) fn to_messages(&self, now: Instant) -> Vec<DegradedBroker> {
        let message = |(broker, verdict): (BrokerId, Verdict)| DegradedBroker {
            broker_id: broker.get(),
            is_network: verdict.evidence.measure == Measure::RoundTrips,
            own_us: micros(verdict.evidence.own),
            peers_us: micros(verdict.evidence.peers),
            number: verdict.number,
            left_ms: verdict.left_ms(now),
        };
        self.degraded.lock().remembered(now).map(message).collect()
    }

    /// Takes over, as the controller, the verdicts of earlier controllers that a heartbeat carries.
    pub(super) fn adopt(&self, messages: &[DegradedBroker], now: Instant) {
        let mut degraded = self.degraded.lock();
        for (broker, verdict) in messages.iter().filter_map(|message| verdict_of(message, now)) {
            degraded.adopt(broker, verdict, now);
        }
    }

    /// Stores the controller's answer to a heartbeat.
    pub(super) fn follow(&self, answer: &BrokerHeartbeatResponse, is_controller: bool, now: Instant) {
        *self.majority_flush.lock() = Duration::from_millis(answer.majority_flush_ms.into());
        let others = unfit_otherwise(answer);
        let slow = answer.slow_brokers.iter().filter(|id| !others.contains(id)).map(|id| (*id, Unfit::SlowDisk));
        let full = answer.full_brokers.iter().map(|id| (*id, Unfit::FullDisk));
        *self.disks.lock() = slow.chain(full).map(|(id, reason)| (BrokerId::new(id), reason)).collect();
        if is_controller {
            return;
        }
        *self.failed.lock() = answer.failed_brokers.iter().copied().map(BrokerId::new).collect();
        self.set_unreachable(answer.unreachable_brokers.iter().copied().map(BrokerId::new).collect());
        self.adopt_trials(&answer.trials, now);
        let mut degraded = self.degraded.lock();
        for (broker, verdict) in answer.degraded.iter().filter_map(|message| verdict_of(message, now)) {
            degraded.follow(broker, verdict, now);
        }
    }
}

/// Returns the brokers that must not lead for another reason than their disk. A controller of release 0.5.0 lists them as
/// slow too.
fn unfit_otherwise(answer: &BrokerHeartbeatResponse) -> Vec<i32> {
    let degraded = answer.degraded.iter().filter(|it| it.left_ms > 0).map(|it| it.broker_id);
    let on_trial = answer.trials.iter().filter(|it| it.left_ms > 0).map(|it| it.broker_id);
    degraded.chain(on_trial).chain(answer.failed_brokers.iter().chain(&answer.unreachable_brokers).copied()).collect()
}

fn verdict_of(message: &DegradedBroker, now: Instant) -> Option<(BrokerId, Verdict)> {
    let evidence = Evidence {
        measure: if message.is_network { Measure::RoundTrips } else { Measure::Flushes },
        own: Duration::from_micros(message.own_us),
        peers: Duration::from_micros(message.peers_us),
    };
    Some((BrokerId::new(message.broker_id), Verdict::ending_in(message.left_ms, evidence, message.number, now)?))
}

pub(super) fn timings_to_message(timings: &Timings) -> BrokerTimings {
    let round_trips = timings.round_trips.iter().map(|trip| RoundTripTiming {
        broker_id: trip.to.get(),
        recent_us: micros(trip.recent),
        best_us: micros(trip.best),
    });
    BrokerTimings {
        flush_us: timings.flush.map_or(0, |flush| micros(flush).max(1)),
        round_trips: round_trips.collect(),
        unreached_brokers: timings.unreached.iter().map(|broker| broker.get()).collect(),
    }
}

pub(super) fn timings_of(message: &BrokerTimings) -> Timings {
    let round_trips = message.round_trips.iter().map(|trip| RoundTrip {
        to: BrokerId::new(trip.broker_id),
        recent: Duration::from_micros(trip.recent_us),
        best: Duration::from_micros(trip.best_us),
    });
    let flush = (message.flush_us > 0).then_some(Duration::from_micros(message.flush_us));
    let unreached = message.unreached_brokers.iter().copied().map(BrokerId::new).collect();
    Timings { flush, round_trips: round_trips.collect(), unreached }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_replace_the_disks_and_an_older_controller_ends_no_verdict() {
        let (known, now) = (KnownVerdicts::default(), Instant::now());
        let degraded = vec![DegradedBroker {
            broker_id: 1,
            is_network: true,
            own_us: 100_000,
            peers_us: 300,
            number: 2,
            left_ms: 60_000,
        }];
        let of_older = BrokerHeartbeatResponse { full_brokers: vec![3], ..BrokerHeartbeatResponse::default() };
        let answer =
            BrokerHeartbeatResponse { slow_brokers: vec![1, 2], degraded: degraded.clone(), ..of_older.clone() };
        let [first, second, third] = [1, 2, 3].map(BrokerId::new);
        known.follow(&answer, false, now);
        assert_eq!(known.disks(), [(second, Unfit::SlowDisk), (third, Unfit::FullDisk)]);
        known.follow(&of_older, false, now);
        assert_eq!(known.disks(), [(third, Unfit::FullDisk)]);
        assert!(known.is_degraded(first) && !known.is_degraded(second));

        let next_controller = KnownVerdicts::default();
        next_controller.adopt(&known.to_messages(now), now);
        assert_eq!(next_controller.to_messages(now), degraded);
    }

    #[test]
    fn failed_disks_and_trials_reach_the_next_controller() {
        let (known, now) = (KnownVerdicts::default(), Instant::now());
        let trials = vec![TrialRecord { broker_id: 1, points: 12, left_ms: 30_000 }];
        let answer = BrokerHeartbeatResponse {
            slow_brokers: vec![1, 2, 3],
            trials: trials.clone(),
            failed_brokers: vec![2],
            unreachable_brokers: vec![3],
            ..BrokerHeartbeatResponse::default()
        };
        let [first, second, third] = [1, 2, 3].map(BrokerId::new);
        known.follow(&answer, false, now);
        assert_eq!(
            (known.disks(), known.unreachable(), known.trial_messages(now)),
            (vec![], vec![third], trials.clone())
        );

        // Heartbeats carry the trials to a controller that has missed the answer.
        let uninformed = KnownVerdicts::default();
        uninformed.adopt_trials(&known.trial_messages(now), now);
        assert_eq!(uninformed.trial_messages(now), trials);

        // The follower becomes the controller. The answers to its own heartbeats replace nothing.
        known.follow(&BrokerHeartbeatResponse::default(), true, now);
        assert_eq!((known.failed(), known.trial_messages(now)), (vec![second], trials));
        known.note_disk(first, false, |_| true);
        assert_eq!(known.failed(), [second], "its own heartbeat has not arrived yet");
        known.note_disk(second, false, |_| true);
        assert_eq!(known.failed(), []);
    }

    #[test]
    fn timings_arrive_unchanged() {
        let trip =
            RoundTrip { to: BrokerId::new(2), recent: Duration::from_micros(900), best: Duration::from_micros(80) };
        for flush in [None, Some(Duration::from_micros(1))] {
            let timings = Timings { flush, round_trips: vec![trip], unreached: vec![BrokerId::new(3)] };
            assert_eq!(timings_of(&timings_to_message(&timings)), timings);
        }
    }
}
