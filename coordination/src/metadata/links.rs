//! Finds out which brokers cannot reach each other.
//!
//! Each broker calls the others, notes the results in [`Probes`], and sends the unreached brokers with its heartbeats.
//! The controller collects these in [`Links`]. Nothing is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flowstone_protocol::BrokerId;

use super::table::MetadataTable;

/// Time for which all probes of a broker must fail before it counts as unreached.
const CUT_AFTER: Duration = Duration::from_secs(5);
/// Number of failed probes below which a broker is not unreached. A pause of the probing process fails fewer.
const FAILURES_MIN: u32 = 5;
/// Number of brokers that are probed in turn in one round. It bounds the calls in a large cluster.
const IN_TURN: usize = 4;
/// Time without a heartbeat from which a broker counts as silent. A relayed heartbeat may be late by half of it.
const SILENT_AFTER: Duration = Duration::from_secs(4);

/// One broker's probes of the other live brokers.
#[derive(Debug, Default)]
pub struct Probes {
    failing: BTreeMap<BrokerId, Failing>,
    turn: usize,
}

/// A run of failed probes.
#[derive(Clone, Copy, Debug)]
struct Failing {
    since: Instant,
    failures: u32,
}

impl Probes {
    /// Returns the brokers that `me` probes in this round: those whose last probe has failed, and a few others in turn.
    pub fn next_round(&mut self, table: &MetadataTable, me: BrokerId) -> BTreeSet<BrokerId> {
        let others: Vec<BrokerId> = live(table).filter(|broker| *broker != me).collect();
        self.failing.retain(|broker, _| others.contains(broker));
        self.turn = (self.turn + IN_TURN) % others.len().max(1);
        others.iter().cycle().skip(self.turn).take(IN_TURN).chain(self.failing.keys()).copied().collect()
    }

    pub fn answered(&mut self, by: BrokerId) {
        self.failing.remove(&by);
    }

    pub fn failed(&mut self, to: BrokerId, now: Instant) {
        let failing = self.failing.entry(to).or_insert(Failing { since: now, failures: 0 });
        failing.failures = failing.failures.saturating_add(1);
    }

    /// Returns the brokers that have not answered for a while, sorted.
    pub fn unreached(&self, now: Instant) -> Vec<BrokerId> {
        let lasts = |it: &Failing| it.failures >= FAILURES_MIN && now.saturating_duration_since(it.since) >= CUT_AFTER;
        self.failing.iter().filter(|(_, failing)| lasts(failing)).map(|(broker, _)| *broker).collect()
    }
}

/// The controller's collection of the brokers that each broker cannot reach.
#[derive(Debug, Default)]
pub struct Links(BTreeMap<BrokerId, Report>);

#[derive(Debug)]
struct Report {
    unreached: BTreeSet<BrokerId>,
    at: Instant,
    /// When the broker's heartbeats last resumed after a silence. Probes need a moment to notice that.
    resumed_at: Option<Instant>,
}

impl Links {
    /// Replaces the report of `from`.
    pub fn heard(&mut self, from: BrokerId, unreached: impl IntoIterator<Item = BrokerId>, now: Instant) {
        let resumed = |last: &Report| if is_silent(last, now) { Some(now) } else { last.resumed_at };
        let resumed_at = self.0.get(&from).and_then(resumed);
        let unreached = unreached.into_iter().filter(|to| *to != from).collect();
        self.0.insert(from, Report { unreached, at: now, resumed_at });
    }

    /// Returns the sorted pairs of live brokers of which the first cannot reach the second. Both send heartbeats: a
    /// silent broker is probably down, although it is not fenced yet.
    pub fn cut(&self, table: &MetadataTable, now: Instant) -> Vec<(BrokerId, BrokerId)> {
        let is_steady = |report: &Report| {
            !is_silent(report, now) && report.resumed_at.is_none_or(|at| now.saturating_duration_since(at) >= CUT_AFTER)
        };
        let runs = |broker: BrokerId| {
            table.broker(broker).is_some_and(|known| !known.fenced) && self.0.get(&broker).is_some_and(is_steady)
        };
        let pairs = self.0.iter().flat_map(|(from, report)| report.unreached.iter().map(|to| (*from, *to)));
        pairs.filter(|(from, to)| runs(*from) && runs(*to)).collect()
    }

    /// Returns the live brokers that most of the other live brokers cannot reach. A single cut link between two of
    /// three brokers makes neither unreachable.
    pub fn unreachable(&self, table: &MetadataTable, now: Instant) -> Vec<BrokerId> {
        let (cut, others) = (self.cut(table, now), live(table).count().saturating_sub(1));
        live(table).filter(|broker| 2 * cut.iter().filter(|(_, to)| to == broker).count() > others).collect()
    }
}

fn is_silent(report: &Report, now: Instant) -> bool {
    now.saturating_duration_since(report.at) >= SILENT_AFTER
}

fn live(table: &MetadataTable) -> impl Iterator<Item = BrokerId> {
    table.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id)
}

#[cfg(test)]
mod tests {
    use super::super::testing::Cluster;
    use super::*;

    #[test]
    fn broker_is_unreached_from_lasting_failures_until_an_answer() {
        let (start, broker) = (Instant::now(), BrokerId::new(2));
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut probes = Probes::default();
        probes.failed(broker, at(0));
        assert_eq!(probes.unreached(at(60)), [], "one probe may fail because this process was paused");
        (1..5).for_each(|second| probes.failed(broker, at(second)));
        assert_eq!((probes.unreached(at(4)), probes.unreached(at(5))), (vec![], vec![broker]));
        probes.answered(broker);
        assert_eq!(probes.unreached(at(6)), []);
    }

    #[test]
    fn every_live_broker_is_probed_in_turn_and_a_failing_one_in_each_round() {
        let mut cluster = Cluster::of(12);
        cluster.fence(12);
        let (mut probes, [me, failing]) = (Probes::default(), [1, 7].map(BrokerId::new));
        probes.failed(failing, Instant::now());
        let rounds: Vec<_> = (0..3).map(|_| probes.next_round(cluster.table(), me)).collect();
        assert!(rounds.iter().all(|round| round.contains(&failing) && round.len() <= IN_TURN + 1), "{rounds:?}");
        let all: BTreeSet<BrokerId> = rounds.into_iter().flatten().collect();
        assert_eq!(all, (2..=11).map(BrokerId::new).collect::<BTreeSet<_>>());
    }

    #[test]
    fn broker_is_unreachable_if_most_others_cannot_reach_it() {
        let (mut cluster, mut links, now) = (Cluster::of(3), Links::default(), Instant::now());
        let [first, second, third] = [1, 2, 3].map(BrokerId::new);
        links.heard(second, [third], now);
        links.heard(third, [second], now);
        assert_eq!(links.cut(cluster.table(), now), [(second, third), (third, second)]);
        assert_eq!(links.unreachable(cluster.table(), now), []);
        links.heard(first, [third], now);
        assert_eq!(links.unreachable(cluster.table(), now), [third]);
        cluster.fence(3);
        assert_eq!(links.cut(cluster.table(), now), []);
    }

    #[test]
    fn link_to_a_silent_or_just_returned_broker_is_not_cut() {
        let (cluster, mut links, start) = (Cluster::of(2), Links::default(), Instant::now());
        let [first, second] = [1, 2].map(BrokerId::new);
        let is_cut = [(0, true), (3, false), (6, false), (9, true), (12, true), (15, true)].map(|(seconds, sends)| {
            let now = start + Duration::from_secs(seconds);
            links.heard(first, [second], now);
            if sends {
                links.heard(second, [], now);
            }
            !links.cut(cluster.table(), now).is_empty()
        });
        assert_eq!(is_cut, [true, true, false, false, false, true]);
    }
}
