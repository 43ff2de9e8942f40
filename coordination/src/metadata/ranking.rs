//! Decides which brokers may get a new replica, and which of them is the best.
//!
//! Every choice of a broker asks [`Ranking`]. A caller only measures: it describes each broker as a [`Prospect`]. A new
//! reason to avoid a broker is a field of [`BrokerCondition`], which this file alone interprets.
//! `docs/internals/autopilot.md` explains why the rankings differ.

use std::cmp::Ordering;

use flowstone_protocol::BrokerId;

use super::table::{BrokerEntry, MetadataTable};
use super::usage::Usage;

/// The facts about a broker that count for every replica alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BrokerCondition {
    is_fenced: bool,
    is_draining: bool,
    is_maintained: bool,
    is_degraded: bool,
    has_full_disk: bool,
    is_shunned: bool,
}

impl BrokerCondition {
    /// Returns the condition of `broker` as far as the metadata has it.
    pub fn of(table: &MetadataTable, broker: &BrokerEntry) -> Self {
        let is_maintained = table.is_maintained(broker.id);
        Self { is_fenced: broker.fenced, is_draining: broker.draining, is_maintained, ..Self::default() }
    }

    /// Adds what the controller has measured of `broker`.
    #[must_use]
    pub fn knowing(self, usage: &Usage, broker: BrokerId) -> Self {
        let has_full_disk = usage.disks.get(&broker).is_some_and(|disk| disk.is_full);
        Self { is_degraded: usage.degraded.contains(&broker), has_full_disk, ..self }
    }

    /// Adds whether the autopilot has lately given up a move to the broker.
    #[must_use]
    pub fn shunned(self, is_shunned: bool) -> Self {
        Self { is_shunned, ..self }
    }

    /// Returns whether a plan may make the broker a preferred leader.
    #[inline]
    pub fn may_lead(self) -> bool {
        !(self.is_fenced || self.is_draining || self.is_maintained || self.is_degraded || self.has_full_disk)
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
    is_fenced: bool,
    lacks_space: bool,
    is_avoided_before_racks: bool,
    in_rack: usize,
    is_avoided: bool,
    passes_limit: bool,
    evenness: Evenness,
    broker: BrokerId,
}

/// The rule for the broker of a new replica. The variant names the replica's purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ranking {
    /// A replica of a new partition. A Raft group works while a minority is down, so a fenced broker may get one. The
    /// check of a topic's replication factor counts the same brokers.
    NewPartition,
    /// A replica that a drain, a replacement, a recovery or a restore needs. It admits the brokers that a person may
    /// name in a move: see [`BrokerEntry::takes_replicas`].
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
            Self::Move | Self::Raise => !broker.is_draining && !broker.is_fenced,
            Self::Heal => !broker.is_draining && !broker.is_fenced && !broker.is_maintained,
            Self::Improve => broker.may_lead() && !broker.is_shunned,
        }
    }

    /// Returns the key of the best prospect; `None` if none is admitted.
    pub fn best<K>(self, prospects: impl Iterator<Item = (K, Prospect)>) -> Option<K> {
        let admitted = prospects.filter(|(_, prospect)| self.admits(prospect.condition));
        let ranked = admitted.map(|(key, prospect)| (key, self.rank(prospect)));
        ranked.min_by(|a, b| a.1.partial_cmp(&b.1).unwrap_or(Ordering::Equal)).map(|(key, _)| key)
    }

    #[inline]
    fn rank(self, prospect: Prospect) -> Rank {
        let Prospect { broker, condition, lacks_space, passes_limit, in_rack, evenness } = prospect;
        let is_unfit = condition.is_maintained || condition.is_degraded;
        let (is_avoided_before_racks, is_avoided, passes_limit) = match self {
            Self::NewPartition | Self::Move => (false, is_unfit, passes_limit),
            Self::Raise => (false, is_unfit || passes_limit, false),
            Self::Heal | Self::Improve => (!Self::Improve.admits(condition), false, passes_limit),
        };
        let is_fenced = condition.is_fenced;
        Rank { is_fenced, lacks_space, is_avoided_before_racks, in_rack, is_avoided, passes_limit, evenness, broker }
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
                in_rack: 0,
                evenness: Evenness::default(),
            };
            flaw(&mut prospect);
            (id, prospect)
        }))
    }

    #[test]
    fn purpose_decides_which_brokers_are_admitted() {
        let rows: [(Flaw, &[Ranking]); 6] = [
            (DRAINING, &[]),
            (FENCED, &[NewPartition]),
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
        let worst_first: [(Ranking, &[Flaw]); 5] = [
            (NewPartition, &[FENCED, NO_SPACE, SAME_RACK, DEGRADED, ABOVE_LIMIT, LEADS_MORE, MORE_OF_TOPIC]),
            (Move, &[NO_SPACE, SAME_RACK, MAINTAINED, ABOVE_LIMIT, MORE_OF_TOPIC, BUSY, MORE_OF_ALL]),
            (Raise, &[NO_SPACE, SAME_RACK, DEGRADED, MORE_OF_ALL]),
            (Heal, &[DEGRADED, SAME_RACK, ABOVE_LIMIT, COSTLY, MORE_OF_TOPIC, MORE_OF_ALL]),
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
