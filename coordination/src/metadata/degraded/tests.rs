//! Runs brokers that measure, and a controller that judges, second by second.

use super::*;
use crate::metadata::testing::Cluster;

/// Milliseconds that a broker's flush takes; `None` if it has none.
type Flush = fn(i32) -> Option<u64>;
/// Milliseconds that a round trip between two brokers takes.
type Trip = fn(i32, i32) -> u64;

const FAST: Flush = |_| Some(1);
const NEAR: Trip = |_, _| 1;
const THIRD_FLUSHES_SLOWLY: Flush = |broker| Some(if broker == 3 { 100 } else { 1 });
const THIRD_IS_FAR: Trip = |from, to| if from == 3 || to == 3 { 100 } else { 1 };
const NONE: [i32; 0] = [];

struct World {
    cluster: Cluster,
    samples: BTreeMap<BrokerId, Samples>,
    detector: Detector,
    verdicts: Verdicts,
    now: Instant,
}

impl World {
    fn of(brokers: i32) -> Self {
        Self {
            cluster: Cluster::of(brokers as usize),
            samples: (1..=brokers).map(|id| (BrokerId::new(id), Samples::default())).collect(),
            detector: Detector::default(),
            verdicts: Verdicts::default(),
            now: Instant::now(),
        }
    }

    /// Lets `seconds` pass, and returns the brokers that are degraded afterwards.
    fn run(&mut self, seconds: u32, flush: Flush, trip: Trip) -> Vec<i32> {
        for _ in 0..seconds {
            self.now += SAMPLE_EVERY;
            for (&broker, samples) in &mut self.samples {
                if let Some(ms) = flush(broker.get()) {
                    samples.flushed(Duration::from_millis(ms), self.now);
                }
                for to in probed_by(self.cluster.table(), broker) {
                    samples.answered(to, Duration::from_millis(trip(broker.get(), to.get())), self.now);
                }
                self.detector.heard(broker, samples.timings(self.now), self.now);
            }
            self.detector.judge(self.cluster.table(), &mut self.verdicts, self.now);
        }
        self.verdicts.degraded(self.now).map(|(broker, _)| broker.get()).collect()
    }

    /// Replaces the controller by one that knows only what a heartbeat tells it.
    fn change_controller(&mut self) {
        let (known, now) = (std::mem::take(&mut self.verdicts), self.now);
        self.detector = Detector::default();
        for (broker, verdict) in known.remembered(now) {
            let sent = Verdict::ending_in(verdict.left_ms(now), verdict.evidence, verdict.number, now);
            self.verdicts.adopt(broker, sent.expect("a recent time"), now);
        }
    }

    fn evidence(&self) -> Vec<String> {
        self.verdicts.degraded(self.now).map(|(_, verdict)| verdict.evidence.to_string()).collect()
    }
}

#[test]
fn slow_broker_is_degraded_after_ten_seconds_with_evidence() {
    let rows = [
        (3, THIRD_FLUSHES_SLOWLY, NEAR, "slow flushes of 100 ms, where other brokers take 1.0 ms"),
        (3, FAST, THIRD_IS_FAR, "slow round trips of 100 ms, where other brokers take 1.0 ms"),
        (12, FAST, THIRD_IS_FAR, "slow round trips of 100 ms, where other brokers take 1.0 ms"),
    ];
    for (brokers, flush, trip, evidence) in rows {
        let mut world = World::of(brokers);
        assert_eq!(world.run(10, FAST, NEAR), NONE);
        assert_eq!(world.run(12, flush, trip), NONE, "{evidence}");
        assert_eq!(world.run(1, flush, trip), [3], "{evidence}");
        assert_eq!(world.evidence(), [evidence]);
    }
}

#[test]
fn harmless_differences_degrade_no_broker() {
    let rows: [(&str, i32, Flush, Trip); 9] = [
        ("below the floor", 3, |broker| Some(if broker == 3 { 45 } else { 1 }), |_, to| if to == 3 { 45 } else { 1 }),
        ("less than ten times", 3, |broker| Some(if broker == 3 { 90 } else { 10 }), NEAR),
        ("all are slow", 3, |_| Some(400), |_, _| 400),
        ("most are slow", 3, |broker| Some(if broker == 1 { 1 } else { 400 }), NEAR),
        ("the others have no flushes", 3, |broker| (broker == 3).then_some(400), NEAR),
        ("only one other has flushes", 3, |broker| [None, Some(1), Some(400)][broker as usize - 1], NEAR),
        ("one link is slow", 3, FAST, |from, to| if from + to == 4 { 400 } else { 1 }),
        ("one broker measures slowly", 3, FAST, |from, _| if from == 3 { 400 } else { 1 }),
        ("two brokers", 2, |broker| Some(if broker == 2 { 400 } else { 1 }), NEAR),
    ];
    for (what, brokers, flush, trip) in rows {
        let mut world = World::of(brokers);
        world.run(10, FAST, NEAR);
        assert_eq!(world.run(25, flush, trip), NONE, "{what}");
    }
    assert_eq!(World::of(3).run(25, FAST, THIRD_IS_FAR), NONE, "the broker has always been far away");
}

#[test]
fn stalls_of_some_seconds_degrade_no_broker() {
    let mut world = World::of(3);
    for (slow, fast) in [(8, 5), (1, 2)] {
        for _ in 0..10 {
            world.run(fast, FAST, NEAR);
            assert_eq!(world.run(slow, THIRD_FLUSHES_SLOWLY, THIRD_IS_FAR), NONE, "{slow} s");
        }
    }
    world.run(8, THIRD_FLUSHES_SLOWLY, NEAR);
    world.detector.judged_at = world.now.checked_sub(FRESH_FOR);
    assert_eq!(world.run(5, THIRD_FLUSHES_SLOWLY, NEAR), NONE, "the controller was paused");
}

#[test]
fn at_most_a_minority_is_degraded() {
    let mut world = World::of(5);
    assert_eq!(world.run(15, |broker| Some(if broker <= 2 { 100 } else { 1 }), NEAR), [1, 2]);
    assert_eq!(world.run(15, THIRD_FLUSHES_SLOWLY, NEAR), [1, 2], "the first two are in their quiet time");
    assert_eq!(world.run(20, THIRD_FLUSHES_SLOWLY, NEAR), [3]);
}

#[test]
fn quiet_time_doubles_across_controllers_and_is_forgotten() {
    let mut world = World::of(3);
    for (pause, quiet) in [(10, 30), (10, 60), (10, 120), (3_600, 30)] {
        world.run(pause, FAST, NEAR);
        assert_eq!(world.run(15, THIRD_FLUSHES_SLOWLY, NEAR), [3]);
        world.change_controller();
        assert_eq!(world.run(200, THIRD_FLUSHES_SLOWLY, NEAR), [3], "it is still slow");
        // The median stays slow for two more seconds.
        assert_eq!(world.run(quiet + 1, FAST, NEAR), [3], "{quiet} s");
        assert_eq!(world.run(1, FAST, NEAR), NONE, "{quiet} s");
        world.change_controller();
    }
}

#[test]
fn verdict_ends_although_it_travels_over_a_slow_network() {
    let (broker, mut now) = (BrokerId::new(3), Instant::now());
    let evidence = Evidence { measure: Measure::RoundTrips, own: Duration::from_secs(1), peers: Duration::ZERO };
    let (mut controller, mut follower) = (Verdicts::default(), Verdicts::default());
    controller.found_slow(broker, evidence, now);
    let send = |from: &Verdicts, now: &mut Instant| {
        let (_, verdict) = from.remembered(*now).next().expect("a verdict");
        let left_ms = verdict.left_ms(*now);
        *now += Duration::from_secs(1);
        Verdict::ending_in(left_ms, evidence, verdict.number, *now).expect("a recent time")
    };
    for round in 0..20 {
        let answer = send(&controller, &mut now);
        follower.follow(broker, answer, now);
        assert!(round > 10 || follower.is_degraded(broker, now));
        let heartbeat = send(&follower, &mut now);
        controller.adopt(broker, heartbeat, now);
    }
    assert!(!controller.is_degraded(broker, now) && !follower.is_degraded(broker, now));
    let endless = Verdict::ending_in(i64::MAX, evidence, u32::MAX, now).expect("shortened");
    assert_eq!(endless.left_ms(now), 32 * 60_000);
}

#[test]
fn each_broker_probes_the_next_live_ones() {
    let probed = |cluster: &Cluster, me: i32| -> Vec<i32> {
        probed_by(cluster.table(), BrokerId::new(me)).iter().map(|broker| broker.get()).collect()
    };
    let mut cluster = Cluster::of(7);
    cluster.fence(7);
    assert_eq!(probed(&cluster, 5), [6, 1, 2, 3]);
    assert_eq!(probed(&Cluster::of(2), 1), NONE);
}
