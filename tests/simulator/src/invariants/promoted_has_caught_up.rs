//! Invariant: a replica that is promoted to voter has almost all entries of the leader that promoted it. If an empty
//! replica were promoted, the partition would survive fewer failures than its number of voters suggests. A replica on a
//! broker that is down is the exception: it is promoted together with others, and everybody knows that it is missing.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_protocol::{RaftIndex, ReplicaId, TopicPartition};

use super::super::machine::Listener;
use super::{Held, Invariant, Sight};

/// Number of log entries by which a newly promoted voter may lag behind its leader, in addition to the lag that counts
/// as in sync. This margin allows for the entries that the leader appends while the promotion is in progress.
const UNDER_WAY_MAX: u64 = 600;
/// Number of entries by which a replica may lag behind its leader and still count as in sync.
const IN_SYNC_MAX: u64 = 4_096;

#[derive(Debug, Default)]
pub(super) struct PromotedHasCaughtUp {
    /// Index of the last entry that each replica had when it was last checked.
    last: BTreeMap<Listener, RaftIndex>,
    voters: BTreeMap<TopicPartition, (u64, Vec<ReplicaId>)>,
    down: BTreeSet<Listener>,
}

impl Invariant for PromotedHasCaughtUp {
    fn promoted_while_down(&mut self, who: Listener) {
        self.down.insert(who);
    }

    fn replica(&mut self, sight: &Sight<'_>) -> Held {
        let Sight { who, replica, .. } = *sight;
        self.last.insert(who, replica.log().last_index());
        if !sight.leads() {
            return Ok(());
        }
        let voters = &replica.membership().voters;
        let applied = replica.applied().get();
        let (known_at, known) = self.voters.entry(who.tp).or_insert_with(|| (applied, voters.clone()));
        if applied < *known_at || known == voters {
            return Ok(());
        }
        let new: Vec<ReplicaId> = voters.iter().copied().filter(|voter| !known.contains(voter)).collect();
        (*known_at, *known) = (applied, voters.clone());
        for promoted in new.into_iter().filter(|&replica| !self.down.contains(&Listener { tp: who.tp, replica })) {
            let last = self.last.get(&Listener { tp: who.tp, replica: promoted }).copied();
            // A replica that has never been checked is empty or is being copied.
            let lacks_max = if last.is_some() { IN_SYNC_MAX + UNDER_WAY_MAX } else { UNDER_WAY_MAX };
            let last = last.unwrap_or_default();
            if last.get() + lacks_max < applied {
                return Err(format!(
                    "{}: replica {promoted} votes from entry {applied} on, and its log ends at {last}",
                    who.tp
                ));
            }
        }
        Ok(())
    }
}
