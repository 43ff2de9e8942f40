//! Runs in which one fault hits all brokers of a healthy cluster. A slow cluster must make progress while it is slow,
//! also after it has lost a leader. Every cluster must be at full speed soon after the fault.

pub(crate) mod plan;

use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_protocol::{LeaderEpoch, Offset, Term};
use flowstone_storage::sim_disk::Crash;

use self::plan::{CommonFault, FLUSH_MILLIS_MAX, ROUND_TRIP_MILLIS_MAX, SlownessPlan, Victim};
use crate::World;
use crate::names::broker_id;
use crate::plan::Plan;

/// Time in which a slow cluster must have its leaders and take writes. A failover takes about five flushes, and each
/// split vote adds as many.
const PROGRESS_WITHIN: Duration = Duration::from_secs(60);
/// Time for which slow leaders must stay in office: several of the longest flushes.
const STEADY_FOR: Duration = Duration::from_secs(10);
/// Time after the fault in which the cluster must be at full speed. A slow flush may still be under way at first.
const FULL_SPEED_WITHIN: Duration = Duration::from_secs(12);
/// Time in which a healthy cluster replaces a leader, even after a few split votes.
const FAILOVER_WITHIN: Duration = Duration::from_secs(6);
/// Time over which acknowledgements are counted to measure the speed.
const SAMPLE: Duration = Duration::from_secs(2);

impl Plan {
    /// Derives random settings from a seed, for a run in which one fault hits all brokers.
    pub fn with_slowness(seed: u64) -> Self {
        let plain = Self::plain(seed);
        let mut random = Random::for_purpose(seed, 202);
        let fault = match random.below(10) {
            0..2 => CommonFault::SlowDisks(Duration::from_millis(FLUSH_MILLIS_MAX)),
            2..5 => CommonFault::SlowDisks(random.millis(200, FLUSH_MILLIS_MAX)),
            5..7 => CommonFault::SlowLinks(Duration::from_millis(ROUND_TRIP_MILLIS_MAX)),
            7 => CommonFault::SlowLinks(random.millis(200, ROUND_TRIP_MILLIS_MAX)),
            8 => CommonFault::FullDisks,
            _ => CommonFault::Pause,
        };
        let victim = random.one_of(&[Victim::Leader, Victim::Leader, Victim::Controller, Victim::All]);
        Self {
            brokers: plain.brokers,
            replicas: plain.replicas,
            producers: 1,
            readers: 1,
            produce_gap: Duration::from_millis(200),
            clock_drift: plain.clock_drift,
            journal_bytes: plain.journal_bytes,
            // No client uses the further partitions, so their groups are quiesced when their leader dies.
            scripted: random.one_in(3),
            slowness: Some(SlownessPlan { fault, victim, cuts_power: random.one_in(2) }),
            ..Self::calm(seed)
        }
    }
}

impl World {
    pub(crate) fn play_slowness(&mut self, plan: SlownessPlan) {
        self.expect_progress(PROGRESS_WITHIN, "before the fault");
        self.expect_followers(PROGRESS_WITHIN, "before the fault");
        let full_speed = self.sample_speed();

        self.begin_common_fault(plan.fault);
        match plan.fault {
            CommonFault::SlowDisks(_) => self.play_slow_cluster(plan),
            CommonFault::SlowLinks(_) => {
                // The first delay is a silence, which no replica can tell from a failure. It may cause an election.
                self.run_for(SAMPLE * 2);
                self.expect_progress(PROGRESS_WITHIN, "after the links became slow");
                self.play_slow_cluster(plan);
            }
            CommonFault::FullDisks | CommonFault::Pause => self.run_for(STEADY_FOR),
        }
        self.end_common_fault(plan.fault);
        self.expect_full_speed(full_speed);

        // Timeouts that have grown must have shrunk again.
        self.run_for(SAMPLE);
        self.crash_leader_of(0, plan);
        self.expect_within(FAILOVER_WITHIN, "no quick failover after the fault", |world| world.leader_of(0).is_some());
    }

    fn play_slow_cluster(&mut self, plan: SlownessPlan) {
        self.expect_steady_leaders();
        match plan.victim {
            Victim::Leader => self.crash_leader_of(0, plan),
            Victim::Controller => self.crash_leader_of(self.metadata(), plan),
            Victim::All => {
                for broker in 0..self.brokers.len() {
                    self.kill(broker, plan.crash(), Duration::from_millis(100));
                }
            }
        }
        // After a start, the partitions can elect only once the controller has registered their brokers.
        let elections_in_turn = if plan.victim == Victim::All { 2 } else { 1 };
        self.expect_progress(PROGRESS_WITHIN * elections_in_turn, "after a crash in a slow cluster");
        self.counts.slow_failovers += 1;
        (0..self.brokers.len()).for_each(|broker| self.start_broker(broker));
        self.run_for(SAMPLE);
    }

    fn crash_leader_of(&mut self, group: usize, plan: SlownessPlan) {
        match self.leader_of(group) {
            Some(leader) => self.die(leader, plan.crash()),
            None => self.fail(&format!("a leader is deposed without a cause: {}", self.describe(group))),
        }
    }

    /// Expects writes and linearizable reads to succeed, and no leader to change meanwhile.
    fn expect_steady_leaders(&mut self) {
        let before = self.leading_terms();
        let reads = self.counts.linearizable_reads;
        self.run_for(STEADY_FOR);
        self.expect_leading_terms(&before);
        self.expect_progress(PROGRESS_WITHIN, "in a slow cluster");
        self.expect_within(PROGRESS_WITHIN, "no linearizable read", |world| world.counts.linearizable_reads > reads);
        self.expect_leading_terms(&before);
    }

    fn expect_leading_terms(&mut self, before: &[Option<Term>]) {
        if let Some(group) = (0..before.len()).find(|&group| self.leading_term(group) != before[group]) {
            self.fail(&format!("a slow leader is deposed: {:?}: {}", self.plan.slowness, self.describe(group)));
        }
    }

    /// Expects that a new record is committed, a producer gets an answer, and the controller has stored all leaders.
    fn expect_progress(&mut self, limit: Duration, when: &str) {
        let written = self.longest_log();
        let acknowledged = self.counts.acknowledged;
        self.expect_within(limit, &format!("no progress {when}"), |world| {
            world.counts.acknowledged > acknowledged
                && world.leader_of(0).is_some_and(|leader| world.has_committed_beyond(leader, written))
                && (0..world.metadata()).all(|group| world.controller_knows_leader(group))
        });
    }

    /// Expects that every replica of the first partition commits a new record.
    fn expect_followers(&mut self, limit: Duration, when: &str) {
        let written = self.longest_log();
        self.expect_within(limit, &format!("a follower stays behind {when}"), |world| {
            world.groups[0].places().all(|place| world.has_committed_beyond(place.broker, written))
        });
    }

    fn expect_full_speed(&mut self, full_speed: u64) {
        let deadline = self.now + FULL_SPEED_WITHIN;
        self.expect_progress(FULL_SPEED_WITHIN, "after the fault");
        self.expect_followers(deadline.saturating_sub(self.now), "after the fault");
        // Producers write at random times, so two samples of a healthy cluster differ much.
        while self.sample_speed() < full_speed / 3 && self.broken().is_none() {
            if self.now > deadline {
                self.fail(&format!("not at full speed {FULL_SPEED_WITHIN:?} after {:?}", self.plan.slowness));
            }
        }
    }

    fn expect_within(&mut self, limit: Duration, otherwise: &str, is_so: impl Fn(&Self) -> bool) {
        let began = self.now;
        if !self.run_until(began + limit, is_so) {
            let groups: Vec<_> = (0..self.groups.len()).map(|group| self.describe(group)).collect();
            self.fail(&format!("{otherwise}, within {limit:?}: {:?}\n{}", self.plan.slowness, groups.join("\n")));
        }
        let waited = self.now - began;
        self.note("waited", &[], || format!("{:.1} s to rule out: {otherwise}", waited.as_secs_f64()));
    }

    /// Returns the number of batches that are acknowledged in the next [`SAMPLE`].
    fn sample_speed(&mut self) -> u64 {
        let before = self.counts.acknowledged;
        self.run_for(SAMPLE);
        self.counts.acknowledged - before
    }

    /// Returns the highest end offset among the open replicas of the first partition, or else its committed end.
    fn longest_log(&self) -> Offset {
        let handles = self.brokers.iter().filter_map(|broker| broker.handle(self.groups[0].tp));
        let committed = self.with_records[0].last_key_value().map_or(Offset::ZERO, |(_, end)| *end);
        handles.map(|handle| handle.status().end_offset).fold(committed, Offset::max)
    }

    fn has_committed_beyond(&self, broker: usize, offset: Offset) -> bool {
        self.brokers[broker].handle(self.groups[0].tp).is_some_and(|handle| handle.status().high_watermark > offset)
    }

    fn leading_terms(&self) -> Vec<Option<Term>> {
        (0..self.groups.len()).map(|group| self.leading_term(group)).collect()
    }

    fn leading_term(&self, group: usize) -> Option<Term> {
        Some(self.brokers[self.leader_of(group)?].handle(self.groups[group].tp)?.status().term)
    }

    fn controller_knows_leader(&self, group: usize) -> bool {
        let Some(controller) = self.leader_of(self.metadata()) else { return false };
        let Some(leader) = self.leader_of(group) else { return false };
        let Some(epoch) = self.leading_term(group).and_then(LeaderEpoch::from_term) else { return false };
        let view = self.brokers[controller].running.as_ref().and_then(|running| running.view.as_ref());
        view.is_some_and(|view| view.knows_leader(self.groups[group].tp, broker_id(leader), epoch))
    }
}

impl SlownessPlan {
    fn crash(self) -> Crash {
        if self.cuts_power { Crash::Power } else { Crash::Process }
    }
}
