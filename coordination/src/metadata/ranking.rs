//! Decides which brokers may get a new replica, and which of them is the best.
//!
//! Every choice of a broker asks [`Ranking`]. A caller only measures: it describes each broker as a [`Prospect`]. The
//! reasons to avoid a broker are those of [`Unfit`], by which leaderships are handed over too.
//! `docs/internals/autopilot.md` explains why the rankings differ.

use std::cmp::Ordering;

use flowstone_protocol::BrokerId;

use super::table::BrokerEntry;
use super::unfit::{Unfit, UnfitBrokers};

/// The facts about a broker that count for every replica alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BrokerCondition {
    is_fenced: bool,
    is_draining: bool,
    is_maintained: bool,
    is_degraded: bool,
    has_full_disk: bool,
    is_on_trial: bool,
    lacks_listener: bool,
    /// Why the broker's replicas count in no majority, although it runs.
    outage: Option<Unfit>,
    is_shunned: bool,
}

impl BrokerCondition {
    /// Returns the condition of `broker`. `unfit` comes from [`super::usage::Usage::unfit_brokers`].
    pub fn of(broker: &BrokerEntry, unfit: &UnfitBrokers) -> Self {
        let has = |reason: Unfit| unfit.has(broker.id, reason);
        Self {
            is_fenced: broker.fenced,
            is_draining: broker.draining,
            is_maintained: has(Unfit::Maintained),
            is_degraded: has(Unfit::Degraded) || has(Unfit::SlowDisk) || has(Unfit::WrongClock),
            has_full_disk: has(Unfit::FullDisk),
            is_on_trial: has(Unfit::OnTrial),
            lacks_listener: has(Unfit::LacksListener),
            outage: unfit.outage(broker.id),
            is_shunned: false,
        }
    }

    /// Adds whether the autopilot has lately given up a move to the broker.
    #[must_use]
    pub fn shunned(self, is_shunned: bool) -> Self {
        Self { is_shunned, ..self }
    }

    /// Returns whether the broker's replicas count in a majority.
    #[inline]
    pub fn is_up(self) -> bool {
        !self.is_fenced && self.outage.is_none()
    }

    /// Returns whether the broker should not be first among a partition's replicas, even if it has to be one of them.
    /// The other reasons against a leader pass by themselves.
    pub fn stays_follower(self) -> bool {
        self.lacks_listener
    }

    /// Returns whether a plan may make the broker a preferred leader.
    #[inline]
    pub fn may_lead(self) -> bool {
        Ranking::Heal.admits(self) && !(self.is_degraded || self.has_full_disk || self.lacks_listener)
    }
}

/// A broker as the possible host of one replica.
#[derive(Clone, Copy, Debug)]
pub struct Prospect {
    pub broker: BrokerId,
    pub condition: BrokerCondition,
    /// Whether the replica is too large for the free disk space.
    pub lacks_space: bool,
    /// Whether the replica would take the disk above the caller's limit, which follows from `autopilot.disk_max`.
    pub passes_limit: bool,
    /// Share of the disk's free space that its partitions will write within the forecast. It decides only between disks
    /// that pass the limit, and is 0 if the caller has no forecast.
    pub filling: f64,
    /// Number of the partition's other replicas in the broker's rack.
    pub in_rack: usize,
    pub evenness: Evenness,
}

/// The criteria that spread replicas evenly, in their order. Lower is better. A caller leaves the criteria that it does
/// not measure at their default.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
pub struct Evenness {
    /// Rise of the autopilot's cost of load and bytes.
    pub added_cost: f64,
    /// The broker's preferred leaders, if the replica will be one.
    pub leaders: Counts,
    pub replicas: Counts,
    /// A random number. Without one, the lowest broker id wins a tie.
    pub lot: u64,
}

/// A broker's replicas or preferred leaders. The topic's come first, because a new and empty broker would otherwise get
/// every partition of the next topic, and all of its load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Counts {
    pub of_topic: u32,
    /// Whether the broker's load or stored bytes are well above the mean.
    pub is_busy: bool,
    pub of_all_topics: u32,
}

/// All criteria, in their order. Lower is better. They are preferences: the worst broker is chosen if there is no other.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
struct Rank {
    is_down: bool,
    lacks_space: bool,
    is_on_trial: bool,
    is_avoided_before_racks: bool,
    in_rack: usize,
    lacks_listener: bool,
    is_avoided: bool,
    passes_limit: bool,
    filling: f64,
    evenness: Evenness,
    broker: BrokerId,
}

/// The rule for the broker of a new replica. The variant names the replica's purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ranking {
    /// A replica of a new partition. A Raft group works while a minority is down, so any broker may get one. The
    /// check of a topic's replication factor counts the same brokers.
    NewPartition,
    /// A replica that a drain, a replacement, a recovery or a restore needs. It admits the brokers that a person may
    /// name in a move.
    Move,
    /// A further replica of an internal topic, after the cluster has grown.
    Raise,
    /// A replica with which the autopilot replaces that of a dead broker.
    Heal,
    /// A replica that the planner moves for disks, racks or balance. It may as well stay where it is.
    Improve,
}

impl Ranking {
    /// Returns whether a broker in this condition may get the replica.
    #[inline]
    pub fn admits(self, broker: BrokerCondition) -> bool {
        match self {
            Self::NewPartition => !broker.is_draining,
            Self::Move | Self::Raise => !broker.is_draining && broker.is_up() && !broker.is_on_trial,
            Self::Heal => !broker.is_draining && broker.is_up() && !broker.is_on_trial && !broker.is_maintained,
            Self::Improve => broker.may_lead() && !broker.is_shunned,
        }
    }

    /// Returns why a broker that runs and is not draining may not get the replica; `None` if it may.
    pub fn objection(self, broker: BrokerCondition) -> Option<Unfit> {
        broker.outage.or(broker.is_on_trial.then_some(Unfit::OnTrial)).filter(|_| !self.admits(broker))
    }

    /// Returns the key of the best prospect; `None` if none is admitted.
    pub fn best<K>(self, prospects: impl Iterator<Item = (K, Prospect)>) -> Option<K> {
        let admitted = prospects.filter(|(_, prospect)| self.admits(prospect.condition));
        let ranked = admitted.map(|(key, prospect)| (key, self.rank(prospect)));
        ranked.min_by(|a, b| a.1.partial_cmp(&b.1).unwrap_or(Ordering::Equal)).map(|(key, _)| key)
    }

    #[inline]
    fn rank(self, prospect: Prospect) -> Rank {
        let Prospect { broker, condition, lacks_space, passes_limit, filling, in_rack, evenness } = prospect;
        let is_unfit = condition.is_maintained || condition.is_degraded;
        let (is_avoided_before_racks, is_avoided, passes_limit) = match self {
            Self::NewPartition | Self::Move => (false, is_unfit, passes_limit),
            Self::Raise => (false, is_unfit || passes_limit, false),
            Self::Heal | Self::Improve => {
                (is_unfit || condition.has_full_disk || condition.is_shunned, false, passes_limit)
            }
        };
        Rank {
            is_down: !condition.is_up(),
            lacks_space,
            is_on_trial: condition.is_on_trial,
            is_avoided_before_racks,
            in_rack,
            lacks_listener: condition.lacks_listener,
            is_avoided,
            passes_limit,
            filling: if passes_limit { filling } else { 0.0 },
            evenness,
            broker,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Ranking::{Heal, Improve, Move, NewPartition, Raise};
    use super::*;

    type Flaw = fn(&mut Prospect);

    const FENCED: Flaw = |it| it.condition.is_fenced = true;
    const DRAINING: Flaw = |it| it.condition.is_draining = true;
    const MAINTAINED: Flaw = |it| it.condition.is_maintained = true;
    const DEGRADED: Flaw = |it| it.condition.is_degraded = true;
    const FULL: Flaw = |it| it.condition.has_full_disk = true;
    const ON_TRIAL: Flaw = |it| it.condition.is_on_trial = true;
    const NO_LISTENER: Flaw = |it| it.condition.lacks_listener = true;
    const BAD_DISK: Flaw = |it| it.condition.outage = Some(Unfit::FailedDisk);
    const FILLS_FAST: Flaw = |it| (it.passes_limit, it.filling) = (true, 0.5);
    const SHUNNED: Flaw = |it| it.condition.is_shunned = true;
    const NO_SPACE: Flaw = |it| it.lacks_space = true;
    const SAME_RACK: Flaw = |it| it.in_rack = 1;
    const ABOVE_LIMIT: Flaw = |it| it.passes_limit = true;
    const COSTLY: Flaw = |it| it.evenness.added_cost = 0.1;
    const LEADS_MORE: Flaw = |it| it.evenness.leaders.of_all_topics = 1;
    const MORE_OF_TOPIC: Flaw = |it| it.evenness.replicas.of_topic = 1;
    const BUSY: Flaw = |it| it.evenness.replicas.is_busy = true;
    const MORE_OF_ALL: Flaw = |it| it.evenness.replicas.of_all_topics = 1;

    /// Returns the best of the brokers 0 and up, each of which has one flaw.
    fn best(ranking: Ranking, flaws: &[Flaw]) -> Option<i32> {
        ranking.best((0..).zip(flaws).map(|(id, flaw)| {
            let mut prospect = Prospect {
                broker: BrokerId::new(id),
                condition: BrokerCondition::default(),
                lacks_space: false,
                passes_limit: false,
                filling: 0.0,
                in_rack: 0,
                evenness: Evenness::default(),
            };
            flaw(&mut prospect);
            (id, prospect)
        }))
    }

    #[test]
    fn purpose_decides_which_brokers_are_admitted() {
        let rows: [(Flaw, &[Ranking]); 9] = [
            (DRAINING, &[]),
            (FENCED, &[NewPartition]),
            (BAD_DISK, &[NewPartition]),
            (ON_TRIAL, &[NewPartition]),
            (NO_LISTENER, &[NewPartition, Move, Raise, Heal]),
            (MAINTAINED, &[NewPartition, Move, Raise]),
            (DEGRADED, &[NewPartition, Move, Raise, Heal]),
            (FULL, &[NewPartition, Move, Raise, Heal]),
            (SHUNNED, &[NewPartition, Move, Raise, Heal]),
        ];
        for (row, (flaw, expected)) in rows.into_iter().enumerate() {
            let all = [NewPartition, Move, Raise, Heal, Improve].into_iter();
            let admitting: Vec<Ranking> = all.filter(|ranking| best(*ranking, &[flaw]).is_some()).collect();
            assert_eq!(admitting, expected, "row {row}");
        }
    }

    #[test]
    fn broker_with_the_lesser_flaw_is_chosen() {
        let worst_first: [(Ranking, &[Flaw]); 7] = [
            (NewPartition, &[FENCED, NO_SPACE, SAME_RACK, DEGRADED, ABOVE_LIMIT, LEADS_MORE, MORE_OF_TOPIC]),
            (Move, &[NO_SPACE, SAME_RACK, MAINTAINED, ABOVE_LIMIT, MORE_OF_TOPIC, BUSY, MORE_OF_ALL]),
            (Raise, &[NO_SPACE, SAME_RACK, DEGRADED, MORE_OF_ALL]),
            (Heal, &[DEGRADED, SAME_RACK, ABOVE_LIMIT, COSTLY, MORE_OF_TOPIC, MORE_OF_ALL]),
            (NewPartition, &[BAD_DISK, NO_SPACE, ON_TRIAL, SAME_RACK, NO_LISTENER, DEGRADED]),
            (Heal, &[NO_SPACE, DEGRADED, SAME_RACK, NO_LISTENER, FILLS_FAST, ABOVE_LIMIT]),
            (Improve, &[SAME_RACK, ABOVE_LIMIT, COSTLY, MORE_OF_TOPIC, MORE_OF_ALL]),
        ];
        for (ranking, flaws) in worst_first {
            for (at, pair) in flaws.windows(2).enumerate() {
                assert_eq!(best(ranking, pair), Some(1), "{ranking:?}, flaw {at}");
            }
        }
        for (ranking, equal) in [(Raise, [DEGRADED, ABOVE_LIMIT]), (Heal, [FULL, SHUNNED])] {
            assert_eq!(best(ranking, &equal), Some(0), "{ranking:?}");
            assert_eq!(best(ranking, &[equal[1], equal[0]]), Some(0), "{ranking:?}");
        }
    }
}
