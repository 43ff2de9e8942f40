//! [`Known`]: which partitions of one topic have no keys of other partitions. Time is an argument.

use std::time::{Duration, Instant};

use flowstone_protocol::partitioner::KeyPartitioner;
use flowstone_protocol::{Offset, PartitionId};

use crate::broker_calls::Told;

/// Age at which the leaders are asked again. Only a mirror, or a transaction from before the index, adds strays.
const FRESH_FOR: Duration = Duration::from_secs(1);
/// Time after a start, or after a change of the topic, in which leaders and indexes are expected to be unready.
const SETTLING: Duration = Duration::from_secs(5);

/// Whether the leaders must be asked before a call is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Age {
    Fresh,
    Old,
    /// They were not asked since the topic has changed. Its index may have been off in between.
    Outdated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Unknown,
    HasStrays,
    /// With the topic's version for which a leader has said so.
    NoStrays(Offset),
}

#[derive(Debug, Default)]
pub(super) struct Known {
    last: Option<Round>,
    partitions: Vec<State>,
    doubtful: Vec<PartitionId>,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    version: Offset,
    partitioner: KeyPartitioner,
    at: Instant,
    /// Time of the first round for this version.
    first_at: Instant,
}

impl Known {
    /// `version` is the offset of the topic's last change in the metadata.
    pub(super) fn age(&self, version: Offset, now: Instant) -> Age {
        match self.last.filter(|last| last.version == version) {
            Some(last) if now.saturating_duration_since(last.at) < FRESH_FOR => Age::Fresh,
            Some(_) => Age::Old,
            None => Age::Outdated,
        }
    }

    /// Returns whether each partition has an answer.
    pub(super) fn is_settled(&self, version: Offset) -> bool {
        self.last.is_some_and(|last| last.version == version) && !self.partitions.contains(&State::Unknown)
    }

    pub(super) fn is_recent(&self, now: Instant) -> bool {
        self.last.is_none_or(|last| now.saturating_duration_since(last.first_at) < SETTLING)
    }

    /// Returns the partitions that have strays, or may have.
    pub(super) fn doubtful(&self) -> &[PartitionId] {
        &self.doubtful
    }

    /// Takes one answer for each partition. A partition without strays stays so while its leader is away or builds its
    /// index again, since an indexed topic takes none.
    pub(super) fn learn(&mut self, version: Offset, partitioner: KeyPartitioner, told: &[Told], now: Instant) {
        if self.last.is_none_or(|last| last.partitioner != partitioner) || self.partitions.len() != told.len() {
            self.partitions = vec![State::Unknown; told.len()];
        }
        for (state, told) in self.partitions.iter_mut().zip(told) {
            *state = match (*told, *state) {
                (Told::NoStrays, _) => State::NoStrays(version),
                (Told::Strays | Told::KeyDeleted | Told::KeyPresent, _) => State::HasStrays,
                (Told::Building, State::NoStrays(said_for)) if said_for != version => State::Unknown,
                (Told::Building | Told::Silent, before) => before,
            };
        }
        let doubtful = (0..).zip(&self.partitions).filter(|(_, state)| !matches!(state, State::NoStrays(_)));
        self.doubtful = doubtful.map(|(partition, _)| PartitionId::new(partition)).collect();
        let first_at = self.last.filter(|last| last.version == version).map_or(now, |last| last.first_at);
        self.last = Some(Round { version, partitioner, at: now, first_at });
    }
}

#[cfg(test)]
mod tests {
    use KeyPartitioner::{Crc32, Murmur2};
    use Told::{Building, NoStrays, Silent, Strays};

    use super::*;

    #[test]
    fn partition_is_doubtful_until_its_leader_has_found_no_strays_by_the_present_rule() {
        let (mut known, now) = (Known::default(), Instant::now());
        assert_eq!(known.age(Offset::new(1), now), Age::Outdated);
        for (version, partitioner, told, doubtful, is_settled) in [
            (1, Murmur2, [NoStrays, Silent, Building], &[1, 2][..], false),
            (1, Murmur2, [Silent, NoStrays, Strays], &[2], true),
            (1, Murmur2, [Building, NoStrays, Silent], &[2], true),
            // The index may have been turned off and on.
            (2, Murmur2, [Building, Silent, NoStrays], &[0], false),
            (3, Crc32, [NoStrays, Silent, Building], &[1, 2], false),
        ] {
            known.learn(Offset::new(version), partitioner, &told, now);
            assert_eq!(known.doubtful().iter().map(|it| it.get()).collect::<Vec<_>>(), doubtful, "{told:?}");
            assert_eq!(known.is_settled(Offset::new(version)), is_settled, "{told:?}");
        }
        let ages = [(3, now), (3, now + FRESH_FOR), (4, now)].map(|(version, at)| known.age(Offset::new(version), at));
        assert_eq!(ages, [Age::Fresh, Age::Old, Age::Outdated]);
        assert!(known.is_recent(now) && !known.is_recent(now + SETTLING));
    }
}
