//! Scenarios with a few brokers whose clocks are wrong. Times are minutes from the true time.

use flowstone_replication::{AgreedClock, Times};

use super::*;

const MINUTE: Duration = Duration::from_secs(60);
const ROUND_TRIP: Duration = Duration::from_secs(1);
const DAY: i64 = 24 * 60;
const MONTH: i64 = 30 * DAY;

struct Cluster {
    began: Instant,
    now: Instant,
    errors: Vec<i64>,
    brokers: Vec<Clocks>,
    members: Members,
    cut_off: Option<usize>,
}

fn id(broker: usize) -> BrokerId {
    BrokerId::new(broker as i32)
}

impl Cluster {
    /// Starts a new cluster whose clocks are wrong by `errors`, and lets it run for a minute.
    fn new(errors: &[i64]) -> Self {
        let now = Instant::now();
        let members = Members { live: (0..errors.len()).map(id).collect(), ..Members::default() };
        let mut cluster = Self { began: now, now, errors: errors.to_vec(), brokers: vec![], members, cut_off: None };
        let start = |broker| Clocks::start(id(broker), None, &cluster.members, now, cluster.wall(broker));
        cluster.brokers = (0..errors.len()).map(start).collect();
        cluster.run(1);
        cluster
    }

    fn true_time(&self) -> Timestamp {
        Timestamp::new(1_700_000_000_000).after(self.now - self.began)
    }

    fn wall(&self, broker: usize) -> Timestamp {
        Timestamp::new(self.true_time().get() + self.errors[broker] * 60_000)
    }

    fn restart(&mut self, broker: usize, error: i64) {
        self.start_from(broker, error, self.brokers[broker].last_run());
    }

    fn start_from(&mut self, broker: usize, error: i64, last_run: LastRun) {
        self.errors[broker] = error;
        self.brokers[broker] = Clocks::start(id(broker), Some(last_run), &self.members, self.now, self.wall(broker));
    }

    fn step(&mut self) -> Vec<Times> {
        let brokers = 0..self.brokers.len();
        let step = |broker: usize| {
            let wall = self.wall(broker);
            let clock = AgreedClock::undecided();
            self.brokers[broker].set_members(&self.members);
            clock.publish(self.brokers[broker].step(self.now, wall));
            clock.read(self.now, wall)
        };
        brokers.map(step).collect()
    }

    fn run(&mut self, minutes: u32) {
        for _ in 0..minutes {
            self.step();
            let reports: Vec<Report> = self.brokers.iter().map(Clocks::report).collect();
            for (broker, clocks) in self.brokers.iter_mut().enumerate() {
                for asked in clocks.questions() {
                    let is_reached = self.cut_off.is_none_or(|cut| cut != broker && id(cut) != asked);
                    clocks.answered(asked, is_reached.then(|| reports[asked.get() as usize]), self.now + ROUND_TRIP);
                }
            }
            self.now += MINUTE;
            self.step();
        }
    }

    /// Rounds up, so that a time that is later than the true one by a millisecond is not 0.
    fn error_of(&self, time: Timestamp) -> i64 {
        (time.get() - self.true_time().get() + 59_999).div_euclid(60_000)
    }

    fn deletes_by(&mut self) -> Vec<Option<i64>> {
        self.step().into_iter().map(|times| Some(self.error_of(times.earliest()?))).collect()
    }

    fn stamps(&mut self) -> Vec<i64> {
        self.step().into_iter().map(|times| self.error_of(times.stamp)).collect()
    }

    fn outvoted(&self, seen_by: usize) -> Vec<i32> {
        self.brokers[seen_by].comparison().outvoted().map(BrokerId::get).collect()
    }

    fn fence(&mut self, broker: usize) {
        self.cut_off = Some(broker);
        self.members.live.remove(&id(broker));
        self.members.fenced.insert(id(broker));
    }
}

#[test]
fn earliest_clock_deletes_latest_admits_and_majority_leads() {
    let rows: [(&[i64], &[i32]); 8] = [
        (&[0], &[]),
        (&[0, 0, 0], &[]),
        (&[0, MONTH], &[]),
        (&[0, 0, MONTH], &[2]),
        (&[0, MONTH, MONTH], &[0]),
        (&[0, 0, -DAY], &[2]),
        (&[0, -DAY, -DAY], &[0]),
        (&[0, -DAY, MONTH], &[]),
    ];
    for (errors, outvoted) in rows {
        let mut cluster = Cluster::new(errors);
        for (broker, times) in cluster.step().into_iter().enumerate() {
            assert_eq!(cluster.deletes_by()[broker], errors.iter().copied().min(), "{errors:?}");
            assert_eq!(Some(cluster.error_of(times.latest)), errors.iter().copied().max(), "{errors:?}");
            assert_eq!(cluster.outvoted(broker), outvoted, "{errors:?}");
        }
    }
}

#[test]
fn delays_end_by_the_majority_and_else_by_the_own_clock() {
    let rows: [(&[i64], &[i64]); 5] = [
        (&[MONTH], &[MONTH]),
        (&[0, MONTH], &[0, MONTH]),
        (&[0, 0, MONTH], &[0, 0, 0]),
        (&[0, 0, -DAY], &[0, 0, 0]),
        (&[0, -DAY, MONTH], &[0, -DAY, MONTH]),
    ];
    let errors_of = |cluster: &Cluster| -> Vec<i64> {
        let time_of = |broker: usize| cluster.brokers[broker].majority_time(cluster.now, cluster.wall(broker));
        (0..cluster.brokers.len()).map(|broker| cluster.error_of(time_of(broker))).collect()
    };
    for (errors, expected) in rows {
        assert_eq!(errors_of(&Cluster::new(errors)), expected, "{errors:?}");
    }
    let mut cluster = Cluster::new(&[0, 0, 0]);
    cluster.errors[2] = MONTH;
    cluster.now += MINUTE * 5;
    assert_eq!(errors_of(&cluster), [0, 0, 0], "a jump between two steps");
    cluster.errors[1] = MONTH;
    cluster.run(2);
    assert_eq!(errors_of(&cluster), [0, 0, 0], "two clocks have leapt");
}

#[test]
fn broker_that_has_not_heard_a_live_one_deletes_nothing() {
    let mut cluster = Cluster::new(&[0, MONTH, MONTH]);
    cluster.cut_off = Some(0);
    cluster.restart(2, MONTH);
    cluster.run(200);
    assert_eq!(cluster.deletes_by(), [Some(0), Some(0), None]);
}

#[test]
fn clock_of_a_fenced_broker_counts_for_an_hour() {
    let mut cluster = Cluster::new(&[0, 0, -DAY]);
    cluster.fence(2);
    cluster.run(58);
    assert_eq!(cluster.deletes_by()[0], Some(-DAY));
    cluster.run(2);
    assert_eq!(cluster.deletes_by()[0], Some(0));
    cluster.restart(0, 0);
    cluster.run(1);
    assert_eq!(cluster.deletes_by()[0], Some(0), "a dead broker is not awaited");
}

#[test]
fn ignored_clocks_neither_delay_nor_outvote_unless_all_are_ignored() {
    let mut cluster = Cluster::new(&[0, -DAY, -DAY]);
    cluster.members.ignored = [id(1), id(2)].into();
    assert_eq!(cluster.deletes_by(), [Some(0); 3]);
    assert_eq!(cluster.outvoted(1), [1, 2]);
    cluster.members.ignored.insert(id(0));
    assert_eq!(cluster.deletes_by(), [Some(-DAY); 3]);
}

#[test]
fn clock_that_jumps_ahead_deletes_nothing_for_an_hour_and_then_as_if_it_had_not() {
    let mut cluster = Cluster::new(&[0]);
    let rows = [(30, 1, Some(30)), (MONTH, 2, None), (0, 0, Some(0)), (MONTH, 59, None), (MONTH, 1, Some(0))];
    for (error, minutes, deletes_by) in rows {
        cluster.errors[0] = error;
        cluster.run(minutes);
        assert_eq!(cluster.deletes_by(), [deletes_by], "{error} for {minutes} minutes");
    }
}

#[test]
fn unconfirmed_leap_counts_once_the_broker_has_run_for_as_long_and_for_a_week() {
    for (leap, doubted_for) in [(DAY, 7 * DAY), (MONTH, MONTH)] {
        let mut cluster = Cluster::new(&[0]);
        cluster.restart(0, leap);
        cluster.run(doubted_for as u32 - 1);
        assert_eq!(cluster.deletes_by(), [Some(0)]);
        cluster.run(1);
        assert_eq!(cluster.deletes_by(), [Some(leap)]);
    }
}

#[test]
fn brokers_that_all_start_ahead_wait_for_an_hour_across_restarts() {
    let mut cluster = Cluster::new(&[0, 0, 0]);
    for _ in 0..2 {
        for broker in 0..3 {
            cluster.restart(broker, MONTH);
            cluster.run(9);
        }
        assert_eq!(cluster.deletes_by(), [None; 3]);
    }
    cluster.run(8);
    assert_eq!(cluster.deletes_by(), [Some(0), None, None], "the end of a wait makes no witness");
}

#[test]
fn confirmation_ends_the_present_wait_and_no_later_one() {
    let mut cluster = Cluster::new(&[0]);
    cluster.restart(0, MONTH);
    cluster.members.confirmation = Some(7);
    cluster.restart(0, MONTH);
    assert_eq!(cluster.deletes_by(), [Some(MONTH)]);
    cluster.restart(0, 2 * MONTH);
    assert_eq!(cluster.deletes_by(), [None]);
    cluster.members.confirmation = None;
    assert_eq!(cluster.deletes_by(), [None]);
}

#[test]
fn broker_that_ran_meanwhile_confirms_only_the_right_time() {
    for (error, deletes_by) in [(0, Some(0)), (MONTH, None)] {
        let mut cluster = Cluster::new(&[0, 0]);
        let stopped = cluster.brokers[1].last_run();
        cluster.run(300);
        cluster.restart(0, 0);
        cluster.start_from(1, error, stopped);
        assert!(matches!(cluster.brokers[1].last_run().doubt(), Some(Doubt::Ahead { .. })));
        cluster.run(1);
        assert_eq!(cluster.deletes_by(), [Some(0), deletes_by]);
    }
}

#[test]
fn clock_that_is_behind_stamps_the_right_time_and_its_correction_needs_no_wait() {
    let mut cluster = Cluster::new(&[0, 0, -DAY]);
    assert_eq!(cluster.stamps(), [0; 3]);
    cluster.restart(2, 0);
    cluster.run(1);
    assert_eq!(cluster.deletes_by(), [Some(0); 3]);
}

#[test]
fn majority_that_has_leapt_does_not_make_stamps_early_nor_change_those_of_others() {
    for (error, stamps) in [(-DAY, [0; 3]), (MONTH, [0, MONTH, MONTH])] {
        let mut cluster = Cluster::new(&[0, 0, 0]);
        cluster.restart(1, error);
        cluster.restart(2, error);
        cluster.run(2);
        assert_eq!(cluster.stamps(), stamps);
    }
}

#[test]
fn single_clock_that_returns_from_behind_waits() {
    let mut cluster = Cluster::new(&[0]);
    cluster.restart(0, -120);
    assert_eq!(cluster.brokers[0].last_run().doubt(), Some(Doubt::SetBack { by: 120 * MINUTE }));
    cluster.restart(0, 0);
    assert_eq!(cluster.deletes_by(), [None]);
}

#[test]
fn answer_that_waited_for_a_paused_process_is_dropped() {
    let mut cluster = Cluster::new(&[0, 0, 0]);
    let report = cluster.brokers[1].report();
    assert_eq!(cluster.brokers[0].questions(), [id(1), id(2)]);
    cluster.now += 5 * MINUTE;
    cluster.brokers[0].answered(id(1), Some(report), cluster.now);
    assert_eq!(cluster.deletes_by(), [Some(0); 3]);
}

#[test]
fn broker_without_a_last_run_waits_with_those_that_doubt_its_time() {
    for (error, deletes_by) in [(MONTH, None), (0, Some(0))] {
        let mut cluster = Cluster::new(&[0, 0, 0]);
        (0..3).for_each(|broker| cluster.restart(broker, MONTH));
        cluster.errors[0] = error;
        cluster.brokers[0] = Clocks::start(id(0), None, &cluster.members, cluster.now, cluster.wall(0));
        for _ in 0..2 {
            cluster.run(2);
            assert_eq!(cluster.deletes_by(), [deletes_by, None, None]);
            cluster.restart(0, error);
        }
        cluster.run(120);
        assert_eq!(cluster.deletes_by(), [deletes_by, Some(0), Some(0)]);
        cluster.members.confirmation = Some(7);
        cluster.run(1);
        assert_eq!(cluster.deletes_by(), [Some(error); 3]);
    }
}
