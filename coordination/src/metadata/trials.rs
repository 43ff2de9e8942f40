//! Puts brokers on trial that fail and return again and again. Such a broker gets no leaderships and no new replicas.
//!
//! The controller notices the [`Returns`], and writes them into [`Trials`]. Nothing is stored: every broker has a copy
//! of the trials and sends it with its heartbeats, so a new controller continues with them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flowstone_protocol::BrokerId;

use super::table::MetadataTable;

/// Points from which a broker is on trial.
const POINTS_OF_TRIAL: u32 = 12;
/// Points for a process that was fenced and goes on, because it was frozen or cut off. Two returns begin a trial.
const POINTS_OF_SILENCE: u32 = 6;
/// Points for a new process after one that was fenced without announcing its end. Three returns begin a trial.
const POINTS_OF_CRASH: u32 = 4;
/// Points for such a process that has registered before the earlier one was fenced. Four returns begin a trial.
const POINTS_OF_QUICK_CRASH: u32 = 3;
/// Duration of the first trial. It doubles with each further [`POINTS_OF_SILENCE`].
const TRIAL_MIN: Duration = Duration::from_secs(30);
const TRIAL_MAX: Duration = Duration::from_secs(32 * 60);
/// Time after a broker's last return, or after the end of its trial, at which its points are forgotten.
const REMEMBERED_FOR: Duration = Duration::from_secs(10 * 60);

/// A broker's recent returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// Sum of the points of its returns. It only grows, so it also tells which of two records is newer.
    pub points: u32,
    /// End of its trial, or the time of its last return if that has begun none.
    until: Instant,
}

impl Record {
    /// Creates a record whose trial ends in `left_ms`, or has ended if that is negative. Brokers share no clock, so
    /// they exchange records in this form.
    pub fn ending_in(left_ms: i64, points: u32, now: Instant) -> Option<Self> {
        let span = Duration::from_millis(left_ms.unsigned_abs());
        let until = if left_ms < 0 { now.checked_sub(span)? } else { now + span.min(TRIAL_MAX) };
        Some(Self { points, until })
    }

    /// Returns the milliseconds until the trial ends. They are not positive if the broker is not on trial.
    pub fn left_ms(&self, now: Instant) -> i64 {
        let ms = |span: Duration| i64::try_from(span.as_millis()).unwrap_or(i64::MAX);
        ms(self.until.saturating_duration_since(now)) - ms(now.saturating_duration_since(self.until))
    }
}

/// The latest record of each broker.
#[derive(Clone, Debug, Default)]
pub struct Trials(BTreeMap<BrokerId, Record>);

impl Trials {
    /// Returns the brokers that are on trial, each with the time that is left.
    pub fn running(&self, now: Instant) -> impl Iterator<Item = (BrokerId, Duration)> {
        let left = self.0.iter().map(move |(broker, record)| (*broker, record.until.saturating_duration_since(now)));
        left.filter(|(_, left)| !left.is_zero())
    }

    /// Returns the records that other brokers must know.
    pub fn remembered(&self, now: Instant) -> impl Iterator<Item = (BrokerId, Record)> {
        let records = self.0.iter().map(|(broker, record)| (*broker, *record));
        records.filter(move |(_, record)| now.saturating_duration_since(record.until) < REMEMBERED_FOR)
    }

    /// Takes over another broker's record if it is newer. A known record is left alone, because each transfer adds the
    /// network's delay to its end.
    pub fn adopt(&mut self, broker: BrokerId, record: Record, now: Instant) {
        if record.points > self.points(broker, now) {
            self.0.insert(broker, record);
        }
    }

    fn points(&self, broker: BrokerId, now: Instant) -> u32 {
        self.remembered(now).find(|(other, _)| *other == broker).map_or(0, |(_, record)| record.points)
    }

    /// Adds a return of `broker`. Only a minority of the live brokers is on trial: if more of them fail, the network is
    /// the likely cause, and somebody has to lead.
    fn returned(&mut self, table: &MetadataTable, broker: BrokerId, points: u32, now: Instant) {
        let points = self.points(broker, now).saturating_add(points);
        let others = self.running(now).filter(|(other, _)| *other != broker).count();
        let stays_minority = 2 * (others + 1) < table.brokers().filter(|known| !known.fenced).count();
        let trial = match points.checked_sub(POINTS_OF_TRIAL).filter(|_| stays_minority) {
            Some(above) => TRIAL_MIN.saturating_mul(2u32.saturating_pow(above / POINTS_OF_SILENCE)).min(TRIAL_MAX),
            None => Duration::ZERO,
        };
        let earlier = self.0.get(&broker).map_or(now, |record| record.until);
        self.0.insert(broker, Record { points, until: earlier.max(now + trial) });
    }
}

/// The controller's watch for brokers that return after a failure.
#[derive(Debug, Default)]
pub struct Returns(BTreeMap<BrokerId, Seen>);

/// A broker at the last observation.
#[derive(Clone, Copy, Debug)]
struct Seen {
    incarnation: u64,
    is_fenced: bool,
    /// Whether a return is no fault: the process is still starting, or has announced its end.
    is_excused: bool,
    /// Whether this controller has seen the process unfenced. If not, it may have announced its end to another one.
    was_live: bool,
}

impl Returns {
    /// Notes a heartbeat. `stopping` is set if the broker is shutting down.
    pub fn heard(&mut self, broker: BrokerId, incarnation: u64, stopping: bool) {
        if let Some(seen) = self.0.get_mut(&broker).filter(|seen| seen.incarnation == incarnation) {
            seen.is_excused = stopping || (seen.is_excused && seen.is_fenced);
        }
    }

    /// Compares the brokers with the last observation, and adds their returns to `trials`.
    pub fn observe(&mut self, table: &MetadataTable, trials: &mut Trials, now: Instant) {
        self.0.retain(|broker, _| table.broker(*broker).is_some());
        for broker in table.brokers() {
            let (incarnation, is_fenced) = (broker.incarnation, broker.fenced);
            let first = Seen { incarnation, is_fenced, is_excused: false, was_live: !is_fenced };
            let seen = self.0.entry(broker.id).or_insert(first);
            let is_restarted = seen.incarnation != incarnation;
            let points = match (is_restarted, seen.is_fenced) {
                _ if seen.is_excused || table.is_maintained(broker.id) => None,
                (false, true) if !is_fenced => Some(POINTS_OF_SILENCE),
                (true, true) if seen.was_live => Some(POINTS_OF_CRASH),
                (true, false) => Some(POINTS_OF_QUICK_CRASH),
                _ => None,
            };
            if let Some(points) = points {
                trials.returned(table, broker.id, points, now);
            }
            *seen = match is_restarted {
                true => Seen { is_excused: true, ..first },
                false => Seen { is_fenced, was_live: seen.was_live || !is_fenced, ..*seen },
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::commands::MetadataCommand;
    use super::super::testing::Cluster;
    use super::*;

    #[derive(Clone, Copy, Debug)]
    enum Event {
        Heartbeat,
        Stopping,
        Fence,
        Unfence,
        Restart,
    }
    use Event::{Fence, Heartbeat, Restart, Stopping, Unfence};

    const FREEZE: &[Event] = &[Heartbeat, Fence, Heartbeat, Unfence];

    struct Scene {
        cluster: Cluster,
        returns: Returns,
        trials: Trials,
        now: Instant,
    }

    impl Scene {
        fn new() -> Self {
            let (cluster, now) = (Cluster::of(3), Instant::now());
            let mut scene = Self { cluster, returns: Returns::default(), trials: Trials::default(), now };
            scene.returns.observe(scene.cluster.table(), &mut scene.trials, now);
            scene
        }

        /// Lets 24 seconds pass, and then the events happen to broker `id`. Returns the seconds of its trial.
        fn round(&mut self, id: i32, events: &[Event]) -> u64 {
            let broker = BrokerId::new(id);
            self.now += Duration::from_secs(24);
            for event in events {
                let incarnation = self.cluster.incarnation(id);
                match event {
                    Heartbeat => self.returns.heard(broker, incarnation, false),
                    Stopping => self.returns.heard(broker, incarnation, true),
                    Fence => self.cluster.fence(id),
                    Unfence => self.cluster.run_all(vec![MetadataCommand::UnfenceBroker { broker, incarnation }]),
                    Restart => self.cluster.restart(id),
                }
                self.returns.observe(self.cluster.table(), &mut self.trials, self.now);
            }
            self.trials.running(self.now).find(|(other, _)| *other == broker).map_or(0, |(_, left)| left.as_secs())
        }
    }

    #[test]
    fn repeated_failures_begin_a_growing_trial_and_planned_restarts_do_not() {
        let rows: [(&[Event], [u64; 5]); 5] = [
            (FREEZE, [0, 30, 60, 120, 240]),
            (&[Heartbeat, Fence, Restart], [0, 0, 30, 30, 60]),
            (&[Heartbeat, Restart], [0, 0, 0, 30, 30]),
            (&[Heartbeat, Stopping, Fence, Restart], [0; 5]),
            // The start takes longer than a session.
            (&[Stopping, Restart, Fence, Heartbeat, Unfence, Heartbeat], [0; 5]),
        ];
        for (events, expected) in rows {
            let mut scene = Scene::new();
            assert_eq!([(); 5].map(|()| scene.round(3, events)), expected, "{events:?}");
        }
    }

    #[test]
    fn only_a_minority_is_on_trial_and_old_returns_are_forgotten() {
        let mut scene = Scene::new();
        assert_eq!([2, 3, 3, 2].map(|id| scene.round(id, FREEZE)), [0, 0, 30, 0]);
        scene.now += REMEMBERED_FOR + TRIAL_MIN;
        assert_eq!(scene.round(3, FREEZE), 0);
    }

    #[test]
    fn new_controller_continues_a_trial() {
        let mut scene = Scene::new();
        assert_eq!([3, 3].map(|id| scene.round(id, FREEZE)), [0, 30]);
        let (earlier, now) = (std::mem::take(&mut scene.trials), scene.now);
        scene.returns = Returns::default();
        for (broker, record) in earlier.remembered(now) {
            let sent = Record::ending_in(record.left_ms(now), record.points, now).expect("in the future");
            scene.trials.adopt(broker, sent, now);
        }
        assert_eq!((scene.round(3, &[]), scene.round(3, FREEZE)), (6, 60));
    }
}
