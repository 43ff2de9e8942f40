//! Invariant: when an entry is first committed, a majority of the voters has flushed it. A joint group needs one
//! of its old voters and one of its new ones.

use std::collections::BTreeMap;

use flowstone_protocol::{RaftIndex, ReplicaId, Term, TopicPartition};
use flowstone_storage::EpochStart;
use flowstone_storage::checkpoint::CREATION_INDEX;

use super::super::machine::Listener;
use super::{Cut, Held, Invariant, Sight};

/// Entries that a replica had flushed when it was last checked. They survive a crash.
#[derive(Debug, Default)]
struct Flushed {
    index: RaftIndex,
    epochs: Vec<EpochStart>,
    /// Whether the replica has stopped since the simulator last checked it. If so, it may have flushed more entries
    /// than are recorded here.
    is_unknown: bool,
}

impl Flushed {
    fn has(&self, index: RaftIndex, term: Term) -> bool {
        if self.is_unknown {
            return true;
        }
        let epoch = self.epochs.iter().rev().find(|start| start.index <= index);
        self.index >= index && epoch.is_some_and(|start| start.epoch.term() == Some(term))
    }
}

/// Number of recent sets of Raft voters that this invariant check remembers for each replica.
const VOTERS_KEPT: usize = 3;

#[derive(Debug, Default)]
pub(super) struct CommittedOnQuorum {
    flushed: BTreeMap<Listener, Flushed>,
    committed: BTreeMap<TopicPartition, RaftIndex>,
    /// The most recent sets of voters that each replica has applied, newest last. Earlier sets are needed because a
    /// leader with a slow disk applies a membership change late. Until then, that leader commits entries with a
    /// majority of the earlier voters.
    voters: BTreeMap<Listener, Vec<[Vec<ReplicaId>; 2]>>,
}

impl Invariant for CommittedOnQuorum {
    fn replica(&mut self, sight: &Sight<'_>) -> Held {
        let Sight { who, replica, is_relaxed, .. } = *sight;
        let log = replica.log();
        let flushed = self.flushed.entry(who).or_default();
        flushed.is_unknown = false;
        flushed.index = if is_relaxed { log.last_index() } else { log.flushed_index() };
        if flushed.epochs != log.epochs() {
            flushed.epochs = log.epochs().to_vec();
        }
        let voters = self.voters.entry(who).or_default();
        let members = replica.membership();
        if voters.last().is_none_or(|[new, old]| *new != members.voters || *old != members.outgoing) {
            voters.push([members.voters.clone(), members.outgoing.clone()]);
            let many = voters.len();
            voters.drain(..many.saturating_sub(VOTERS_KEPT));
        }
        let index = replica.applied();
        // Every new replica already has the creation entry, or all entries of the backup that it continues.
        let known = self.committed.entry(who.tp).or_insert(log.checkpoint().applied.max(CREATION_INDEX));
        if index <= *known {
            return Ok(());
        }
        *known = index;
        let Some(term) = log.term_at(index) else { return Ok(()) };
        let has = |voters: &[ReplicaId]| {
            let with = voters.iter().filter(|&&replica| {
                self.flushed.get(&Listener { tp: who.tp, replica }).is_some_and(|flushed| flushed.has(index, term))
            });
            with.count() > voters.len() / 2
        };
        let voters = &self.voters[&who];
        if voters.iter().any(|[new, old]| has(new) && (old.is_empty() || has(old))) {
            return Ok(());
        }
        let all: Vec<_> = self.flushed.iter().filter(|(other, _)| other.tp == who.tp).collect();
        Err(format!(
            "{}: replica {} commits entry {index} of term {term}, voters {voters:?}, flushed: {all:?}",
            who.tp, who.replica
        ))
    }

    fn recovered(&mut self, tp: TopicPartition, cut: Cut) {
        let known = self.committed.entry(tp).or_insert(CREATION_INDEX);
        *known = (*known).min(RaftIndex::new(cut.index));
    }

    // The entries that this replica had still count as flushed by it, even if its disk is damaged later. This is right
    // because only a minority of the replicas may be damaged.
    fn ended(&mut self, who: Listener) {
        self.flushed.entry(who).or_default().is_unknown = true;
    }
}
