//! Compares the brokers' clocks, so that no single one decides what is deleted. `docs/internals/clocks.md` says why.
//!
//! Each broker has one [`Clocks`], and asks all others for their time. It needs no controller.
//!
//! | use | clock |
//! |---|---|
//! | deletion by age | the earliest, less an unconfirmed leap ahead; none just after that leap, or while a live broker has never answered |
//! | new timestamps | the broker's own, unless it is known to be behind |
//! | refusing a producer's timestamp | the latest |
//! | who must not lead; the end of a delay, a maintenance or a transaction's timeout | the majority's |

mod own;
mod peer;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flowstone_protocol::{BrokerId, Timestamp};
use flowstone_replication::Agreement;
use flowstone_storage::injected_bugs::{Bug, is_injected};

pub use self::own::{Doubt, LEAP_MIN, LastRun, Leap, WAIT, distance};
use self::peer::Peer;
pub use self::peer::{ANSWER_MAX, REMEMBERED_FOR, Report, Standing};
use crate::config::clock;
use crate::metadata::table::MetadataTable;

/// Distance up to which two clocks agree.
pub const APART_MAX: Duration = Duration::from_secs(60);
/// Distance within which a wrong clock agrees again. Varying round trips must not pass leaderships back and forth.
const AGREES_AGAIN_WITHIN: Duration = APART_MAX.saturating_sub(ANSWER_MAX);
const _: () = assert!(AGREES_AGAIN_WITHIN.as_secs() > ANSWER_MAX.as_secs(), "a slow link makes no clock wrong");
/// Minimum interval between two questions to one broker.
const ASK_EVERY: Duration = Duration::from_secs(2);
/// The same for each broker of the cluster. It limits a broker to ten questions a second.
const ASK_EVERY_PER_BROKER: Duration = Duration::from_millis(100);

/// What the metadata says about brokers and their clocks.
#[derive(Clone, Debug, Default)]
pub struct Members {
    pub live: BTreeSet<BrokerId>,
    pub fenced: BTreeSet<BrokerId>,
    pub ignored: BTreeSet<BrokerId>,
    /// See [`clock::CONFIRMATION`].
    pub confirmation: Option<u64>,
}

impl Members {
    pub fn of(table: &MetadataTable) -> Self {
        let settings = table.config().settings();
        let ids = |fenced: bool| -> BTreeSet<BrokerId> {
            table.brokers().filter(|broker| broker.fenced == fenced).map(|broker| broker.id).collect()
        };
        Self {
            live: ids(false),
            fenced: ids(true),
            ignored: settings.get(clock::IGNORED).and_then(|value| clock::brokers(value)).unwrap_or_default(),
            confirmation: settings.get(clock::CONFIRMATION).and_then(|value| value.parse().ok()),
        }
    }
}

/// All known clocks at one moment.
#[derive(Clone, Debug, Default)]
pub struct Comparison {
    /// The time on each clock, including the ignored ones.
    pub times: BTreeMap<BrokerId, Timestamp>,
    /// The brokers whose clocks count for nothing.
    pub ignored: BTreeSet<BrokerId>,
    /// The time on the middle one of the clocks that count, or on the later of two.
    pub median: Option<Timestamp>,
    /// Whether most brokers agree with the median. Only then do the brokers in `apart` give up their leaderships.
    pub has_majority: bool,
    /// The brokers whose clocks are far from the median.
    pub apart: BTreeSet<BrokerId>,
    /// The brokers for whose first answer deletions wait, each with the length of the wait so far.
    pub awaited: BTreeMap<BrokerId, Duration>,
}

impl Comparison {
    /// Returns the brokers whose clocks are far from the majority's. They should not lead.
    pub fn outvoted(&self) -> impl Iterator<Item = BrokerId> {
        self.apart.iter().copied().filter(|_| self.has_majority)
    }
}

/// One broker's knowledge of all clocks.
#[derive(Debug)]
pub struct Clocks {
    me: BrokerId,
    began: Instant,
    /// Moment of the latest reading of the own clock. All results are for this moment.
    now: Instant,
    own: LastRun,
    peers: BTreeMap<BrokerId, Peer>,
    ignored: BTreeSet<BrokerId>,
    confirmation: Option<u64>,
    comparison: Comparison,
}

impl Clocks {
    /// Begins at a broker's start. Without a `last_run`, the broker trusts its clock.
    pub fn start(me: BrokerId, last_run: Option<LastRun>, members: &Members, now: Instant, wall: Timestamp) -> Self {
        let mut own = last_run.unwrap_or_else(|| LastRun::first(wall));
        if is_injected(Bug::RestartEndsClockWait) {
            own.leap = None;
        }
        let mut clocks = Self {
            me,
            began: now,
            now,
            own,
            peers: BTreeMap::new(),
            ignored: BTreeSet::new(),
            confirmation: None,
            comparison: Comparison::default(),
        };
        clocks.set_members(members);
        clocks.step(now, wall);
        clocks
    }

    /// Takes the newest metadata. It has its effect in the next [`Self::step`].
    pub fn set_members(&mut self, members: &Members) {
        self.peers.retain(|broker, _| members.live.contains(broker) || members.fenced.contains(broker));
        for broker in members.live.union(&members.fenced).filter(|broker| **broker != self.me) {
            let peer = self.peers.entry(*broker).or_insert_with(|| Peer::new(self.now));
            peer.is_live = members.live.contains(broker);
            if !peer.is_live {
                peer.live_since = self.now;
            }
        }
        self.ignored.clone_from(&members.ignored);
        self.confirmation = members.confirmation;
    }

    /// Returns the brokers to ask for their time now. Each question must end with a call of [`Self::answered`].
    pub fn questions(&mut self) -> Vec<BrokerId> {
        let every = ASK_EVERY.max(ASK_EVERY_PER_BROKER * self.peers.len() as u32);
        self.peers.iter_mut().filter_map(|(broker, peer)| peer.ask(self.now, every).then_some(*broker)).collect()
    }

    /// Ends a question, with the answer if there was one. It has its effect in the next [`Self::step`].
    pub fn answered(&mut self, broker: BrokerId, report: Option<Report>, now: Instant) {
        if let Some(peer) = self.peers.get_mut(&broker) {
            peer.answered(report, now);
        }
    }

    /// Takes a reading of the own clock, and returns the times to use. Call this every second or so.
    pub fn step(&mut self, now: Instant, wall: Timestamp) -> Agreement {
        self.own.advance(now.saturating_duration_since(self.now), wall, self.confirmation);
        self.now = now;
        self.comparison = self.compare();
        self.seek_confirmation();
        Agreement {
            at: now,
            uptime: now.saturating_duration_since(self.began),
            earliest: self.earliest(),
            omits_leap: self.own.without_leap() < self.own.at,
            corrected: self.corrected(),
            latest: self.others().map(|report| report.wall).max(),
        }
    }

    /// Returns the answer to another broker's question. Call [`Self::step`] first, so that no leap goes unnoticed.
    pub fn report(&self) -> Report {
        let standing = self.own.leap.map_or(Standing::SteadySince(self.own.steady_since), |_| Standing::Doubted);
        Report { wall: self.own.at, standing }
    }

    /// Returns the own clock's reading `wall` at the moment `now`, or the majority's time if that is far from it. Clocks
    /// that have leapt do not outvote one that has not. A jump has no effect even before the next [`Self::step`].
    pub fn majority_time(&self, now: Instant, wall: Timestamp) -> Timestamp {
        let is_backed = |median: &Timestamp| {
            let mut steady = self.others().chain([self.report()]).filter(|report| report.standing != Standing::Doubted);
            steady.any(|report| distance(report.wall, *median) <= APART_MAX)
        };
        let median = self.comparison.median.filter(|_| self.comparison.has_majority).filter(is_backed);
        let witnessed = self.own.leap.and_then(|_| self.witnesses().map(|witness| witness.wall).min());
        let majority = witnessed.or(median).map(|time| time.after(now.saturating_duration_since(self.now)));
        majority.filter(|majority| distance(*majority, wall) > APART_MAX).unwrap_or(wall)
    }

    /// Returns the state to store for the next start.
    pub fn last_run(&self) -> LastRun {
        self.own
    }

    pub fn comparison(&self) -> &Comparison {
        &self.comparison
    }

    fn compare(&self) -> Comparison {
        let of_peers = self.peers.iter().filter_map(|(broker, peer)| Some((*broker, peer.report(self.now)?.wall)));
        let times: BTreeMap<BrokerId, Timestamp> = of_peers.chain([(self.me, self.own.at)]).collect();
        let awaited = self.peers.iter().filter(|(_, peer)| peer.is_awaited());
        let mut awaited: BTreeMap<BrokerId, Duration> =
            awaited.map(|(broker, peer)| (*broker, self.now.saturating_duration_since(peer.live_since))).collect();
        // Some clock has to count, or the disks would fill.
        let is_any_left = times.keys().chain(awaited.keys()).any(|broker| !self.ignored.contains(broker));
        let ignored = if is_any_left { self.ignored.clone() } else { BTreeSet::new() };
        awaited.retain(|broker, _| !ignored.contains(broker));

        let mut counted: Vec<Timestamp> =
            times.iter().filter(|(broker, _)| !ignored.contains(*broker)).map(|(_, time)| *time).collect();
        counted.sort_unstable();
        let median = counted.get(counted.len() / 2).copied();
        let is_apart = |broker: &BrokerId| {
            let limit = if self.comparison.apart.contains(broker) { AGREES_AGAIN_WITHIN } else { APART_MAX };
            median.is_some_and(|median| distance(times[broker], median) > limit)
        };
        let apart: BTreeSet<BrokerId> = times.keys().copied().filter(is_apart).collect();
        let agreeing = counted.len() - apart.difference(&ignored).count();
        let has_majority = 2 * agreeing > counted.len() + awaited.len();
        Comparison { times, ignored, median, has_majority, apart, awaited }
    }

    /// Returns the other brokers' clocks that count.
    fn others(&self) -> impl Iterator<Item = Report> {
        let counted = self.peers.iter().filter(|(broker, _)| !self.comparison.ignored.contains(*broker));
        counted.filter_map(|(_, peer)| peer.report(self.now))
    }

    /// Returns the clocks that have run steadily through this clock's leap. Clocks that leapt together are no witnesses
    /// for each other.
    fn witnesses(&self) -> impl Iterator<Item = Report> {
        let since_max = self.own.trusted_to.after(LEAP_MIN);
        self.others()
            .filter(move |report| matches!(report.standing, Standing::SteadySince(since) if since <= since_max))
    }

    fn seek_confirmation(&mut self) {
        let agreeing = self.witnesses().find(|witness| distance(witness.wall, self.own.at) <= APART_MAX);
        if let Some(Report { standing: Standing::SteadySince(since), .. }) = agreeing
            && self.own.leap.take().is_some()
        {
            self.own.steady_since = since;
        }
        if self.own.leap.is_none() {
            let steady = self.others().filter(|report| matches!(report.standing, Standing::SteadySince(_)));
            self.own.trusted_to = steady.map(|report| report.wall).fold(self.own.at, Timestamp::max);
        }
    }

    fn earliest(&self) -> Option<Timestamp> {
        let is_waiting = matches!(self.own.doubt(), Some(Doubt::Ahead { left, .. }) if !left.is_zero());
        if is_waiting || !self.comparison.awaited.is_empty() {
            return None;
        }
        if is_injected(Bug::DeleteByOwnClock) {
            return Some(self.own.at);
        }
        let own = (!self.comparison.ignored.contains(&self.me)).then_some(self.own.without_leap());
        self.others().map(|report| report.wall).chain(own).min().filter(|time| !self.shares_doubt_about(*time))
    }

    /// Returns whether a live broker doubts `time`, and this one has too short a past to know better. Otherwise one new
    /// disk would end the protection of a cluster whose clocks have all leapt.
    fn shares_doubt_about(&self, time: Timestamp) -> bool {
        let started_at = self.own.at.before(self.now.saturating_duration_since(self.began));
        let is_new = self.own.leap.is_none() && started_at < self.own.steady_since.after(WAIT);
        let counted = self.peers.iter().filter(|(broker, _)| !self.comparison.ignored.contains(*broker));
        let doubting = counted.filter(|(_, peer)| peer.is_live && peer.was_always_doubted);
        let mut doubted = doubting.filter_map(|(_, peer)| peer.report(self.now));
        is_new && doubted.any(|report| distance(report.wall, time) <= LEAP_MIN)
    }

    /// Returns the time for new timestamps, if the own clock is behind. Its timestamps would look old later.
    fn corrected(&self) -> Option<Timestamp> {
        let trusted = self.others().filter(|report| report.standing != Standing::Doubted).map(|report| report.wall);
        let by_median = trusted.filter(|time| Some(*time) <= self.comparison.median).max();
        // Most clocks may have been set back together. Each of them knows that from its own past.
        let is_set_back = matches!(self.own.doubt(), Some(Doubt::SetBack { .. }));
        let by_witness = self.witnesses().map(|witness| witness.wall).min().filter(|_| is_set_back);
        by_median.max(by_witness).filter(|time| *time > self.own.at.after(APART_MAX))
    }
}
