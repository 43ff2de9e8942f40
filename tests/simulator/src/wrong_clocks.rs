//! Runs with clocks that are far off. The brokers compare them with the real state machine, over the simulated network,
//! and no record may be deleted before its true time.

pub(crate) mod state;

use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_coordination::clocks::{Clocks, Members, Report};
use flowstone_protocol::{Offset, Timestamp};

use self::state::{Comparing, WrongClocks};
use crate::World;
use crate::names::{broker_id, broker_index};
use crate::network::Node;
use crate::plan::{Fault, Plan};
use crate::time::moment_of_wall;
use crate::world::queue::Event;

const DAY_MILLIS: i64 = 24 * 60 * 60 * 1_000;
const KEPT_FOR: Duration = Duration::from_secs(4);
const STEP_EVERY: Duration = Duration::from_millis(500);
/// Time after which a lost question or answer is given up.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(1);
/// Time at which all clocks leap in a run with [`WrongClocks::AllLeap`].
const LEAP_AT: Duration = Duration::from_secs(4);
/// The broker whose clock is right at the start. Producers take their timestamps from it.
const RIGHT: usize = 0;

impl Plan {
    /// Derives random settings from a seed, for a run with retention and wrong clocks.
    pub fn with_wrong_clocks(seed: u64) -> Self {
        let mut plan = Self::plain(seed);
        let kinds = [WrongClocks::Ahead, WrongClocks::Mixed, WrongClocks::AllLeap];
        plan.wrong_clocks = Some(Random::for_purpose(seed, 211).one_of(&kinds));
        plan.keeps_for = Some(KEPT_FOR);
        plan.faulty_for = Duration::from_secs(10);
        // One clock has to be right, and an offset has to keep its record.
        plan.faults.retain(|fault| !matches!(fault, Fault::ClockJump | Fault::LoseMajority));
        plan.clock_drift = false;
        plan.clocks_ahead = false;
        plan.relaxed = false;
        plan
    }
}

impl World {
    /// Sets the clocks before the brokers start, if the run has wrong ones.
    pub(crate) fn set_wrong_clocks(&mut self) {
        let Some(kind) = self.plan.wrong_clocks else { return };
        let mut random = Random::for_purpose(self.plan.seed, 212);
        for broker in RIGHT + 1..self.brokers.len() {
            let error = match kind {
                WrongClocks::Ahead => 30 * DAY_MILLIS,
                WrongClocks::Mixed => random.one_of(&[-DAY_MILLIS, -3_000, 0, 3_000, 600_000, 30 * DAY_MILLIS]),
                WrongClocks::AllLeap => 0,
            };
            self.brokers[broker].clock.jump_wall(error);
            if kind == WrongClocks::Mixed && random.one_in(2) {
                let correct = move |world: &mut World| world.brokers[broker].clock.jump_wall(-error);
                self.schedule(random.millis(2_000, 10_000), Event::Act(Box::new(correct)));
            }
        }
        if kind == WrongClocks::AllLeap {
            self.schedule(LEAP_AT, Event::Act(Box::new(Self::leap_all_clocks)));
        }
        self.schedule(STEP_EVERY, Event::Act(Box::new(Self::compare_clocks)));
    }

    fn leap_all_clocks(&mut self) {
        // A broker without a last run could not notice the leap.
        if self.brokers.iter().any(|broker| broker.comparing.machine.is_none()) {
            return self.schedule(STEP_EVERY, Event::Act(Box::new(Self::leap_all_clocks)));
        }
        self.note("leap", &[], || "all clocks are a month ahead");
        self.counts.clock_jumps += 1;
        self.brokers.iter().for_each(|broker| broker.clock.jump_wall(30 * DAY_MILLIS));
    }

    fn compare_clocks(&mut self) {
        for broker in 0..self.brokers.len() {
            for asked in self.step_clocks(broker).map(Clocks::questions).unwrap_or_default() {
                self.ask_for_time(broker, broker_index(asked));
            }
        }
        self.schedule(STEP_EVERY, Event::Act(Box::new(Self::compare_clocks)));
    }

    /// Steps and returns a broker's state machine; `None` if the broker is down, paused or not registered yet.
    fn step_clocks(&mut self, index: usize) -> Option<&mut Clocks> {
        let all = (0..self.brokers.len()).map(broker_id);
        let broker = &mut self.brokers[index];
        let running = broker.running.as_ref().filter(|_| !broker.is_paused)?;
        let view = running.view.as_ref().filter(|_| running.is_registered(index, broker.directory_id()))?;
        let (fenced, live) = all.partition(|id| view.broker(*id).is_some_and(|known| known.fenced));
        let members = Members { live, fenced, ..Members::default() };
        broker.clock.set(self.now);
        let now = broker.clock.now();
        let wall = broker.clock.wall();
        let Comparing { machine, agreed } = &mut broker.comparing;
        let last_run = machine.take_if(|(life, _)| *life != broker.life).map(|(_, ended)| ended.last_run());
        let start = || (broker.life, Clocks::start(broker_id(index), last_run, &members, now, wall));
        let (_, clocks) = machine.get_or_insert_with(start);
        clocks.set_members(&members);
        agreed.publish(clocks.step(now, wall));
        let right = broker_id(RIGHT);
        self.ages.is_right_clock_lost |= self.plan.wrong_clocks != Some(WrongClocks::AllLeap)
            && members.fenced.contains(&right)
            && !clocks.comparison().times.contains_key(&right);
        Some(clocks)
    }

    fn ask_for_time(&mut self, asker: usize, asked: usize) {
        let life = self.brokers[asker].life;
        let end = move |report: Option<Report>| {
            Event::Act(Box::new(move |world: &mut World| {
                let broker = &mut world.brokers[asker];
                broker.clock.set(world.now);
                if let Some((_, clocks)) = broker.comparing.machine.as_mut().filter(|_| broker.life == life) {
                    clocks.answered(broker_id(asked), report, broker.clock.now());
                }
            }))
        };
        let answer = move |world: &mut World| {
            let report = world.step_clocks(asked).map(|clocks| clocks.report());
            match world.network.deliveries(Node::Broker(asked), Node::Broker(asker), world.now).once() {
                Some(at) => world.schedule_at(at, end(report)),
                None => world.schedule(GIVEN_UP_AFTER, end(None)),
            }
        };
        match self.network.deliveries(Node::Broker(asker), Node::Broker(asked), self.now).once() {
            Some(at) => self.schedule_at(at, Event::Act(Box::new(answer))),
            None => self.schedule(GIVEN_UP_AFTER, end(None)),
        }
    }

    /// Notes the true time of a committed batch.
    pub(crate) fn note_age(&mut self, group: usize, offset: Offset, timestamp: Timestamp) {
        if self.plan.wrong_clocks.is_some() {
            self.ages.written_at.insert((group, offset), moment_of_wall(timestamp).min(self.now));
        }
    }

    /// Checks that retention may move the start of a log to `log_start`, which is above all earlier trims.
    pub(crate) fn judge_retention(&mut self, group: usize, log_start: Offset) {
        let deleted = (group, Offset::new(self.groups[group].trimmed_to))..(group, log_start);
        let youngest = self.ages.written_at.range(deleted).map(|(_, written_at)| self.now - *written_at).min();
        if let Some(age) = youngest.filter(|age| *age < KEPT_FOR && !self.ages.is_right_clock_lost) {
            self.fail(&format!("deleted before its time: a record of group {group} below {log_start} is {age:?} old"));
        }
    }
}
