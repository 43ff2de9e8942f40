//! [`Doubt`]: whether this broker's data directory may have forgotten entries or votes, and whom its replicas need not
//! wait for. It also has the losses that the shards have found, until the metadata names them.

use std::collections::{BTreeSet, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use flowstone_protocol::{BrokerId, Offset, ReplicaId, TopicPartition};

/// What a broker and its shards know about the age of their data directory. By default, nothing is in doubt.
#[derive(Debug, Default)]
pub struct Doubt {
    is_unproven: AtomicBool,
    is_outdated: AtomicBool,
    revocations: AtomicU64,
    details: Mutex<Details>,
    /// Outlasts the doubt. Has no duplicates.
    losses: Mutex<Vec<FoundLoss>>,
}

/// Committed records that a replica has found its partition to lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundLoss {
    /// The partition that lacks the records.
    pub tp: TopicPartition,
    /// First lost offset.
    pub first: Offset,
    /// Offset after the lost ones; `None` if other records have taken their offsets.
    pub end: Option<Offset>,
}

#[derive(Debug, Default)]
struct Details {
    /// Brokers that were dead while this one last ran, as a witness or the anchor says.
    dead: BTreeSet<BrokerId>,
    /// Replicas that the directory knew to be gone for good.
    gone: HashSet<ReplicaId>,
    /// Brokers whose records an operator has given up.
    given_up: BTreeSet<BrokerId>,
    awaited: Vec<BrokerId>,
    /// Replicas that the directory had been assigned when the broker started.
    inherited: BTreeSet<ReplicaId>,
    /// Those of the earlier run that found the directory outdated. `None` if this run has, or if they are unknown.
    recalled: Option<BTreeSet<ReplicaId>>,
}

impl Details {
    fn older_replicas(&self) -> &BTreeSet<ReplicaId> {
        self.recalled.as_ref().unwrap_or(&self.inherited)
    }
}

impl Doubt {
    /// Returns whether the directory is unproven or outdated.
    pub fn exists(&self) -> bool {
        self.is_unproven.load(Ordering::SeqCst) || self.is_outdated()
    }

    /// Returns whether the directory is known to be an older copy.
    pub fn is_outdated(&self) -> bool {
        self.is_outdated.load(Ordering::SeqCst)
    }

    /// Records that nothing proves the directory to be in its latest state.
    pub fn set_unproven(&self) {
        self.is_unproven.store(true, Ordering::SeqCst);
    }

    /// Records that a copy of the directory may have run while this process did not. `dead` cannot have been with it.
    pub fn begin_again(&self, dead: impl IntoIterator<Item = BrokerId>) {
        if !self.exists() {
            self.details().dead.clear();
        }
        self.note_dead(dead);
        self.set_unproven();
        self.revoke_confirmations();
    }

    /// Makes the shards reopen their confirmed replicas, which are then suspect as after a start. A process that has
    /// resumed from a snapshot of its memory remembers confirmations, and leaderships, that are as old as its disk.
    pub fn revoke_confirmations(&self) {
        self.revocations.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the number of calls of [`Self::revoke_confirmations`].
    pub fn revocations(&self) -> u64 {
        self.revocations.load(Ordering::SeqCst)
    }

    /// Records that the directory is an older copy, with all replicas that it had when the broker started.
    pub fn set_outdated(&self) {
        self.recall_outdated([]);
    }

    /// Records that an earlier run has found the directory to be an older copy. `replicas` were its
    /// [`Self::gone_back`]. Younger ones have forgotten nothing.
    pub fn recall_outdated(&self, replicas: impl IntoIterator<Item = ReplicaId>) {
        let replicas: BTreeSet<ReplicaId> = replicas.into_iter().collect();
        self.details().recalled = (!replicas.is_empty()).then_some(replicas);
        self.is_outdated.store(true, Ordering::SeqCst);
    }

    /// Ends the doubt, since all replicas are confirmed. A directory stays outdated unless it `was_outdated` before
    /// they were asked.
    pub fn end(&self, was_outdated: bool) {
        self.is_unproven.store(false, Ordering::SeqCst);
        if was_outdated {
            self.is_outdated.store(false, Ordering::SeqCst);
        }
        if !self.exists() {
            let mut details = self.details();
            // Nobody has confirmed the only replicas, and a late broker may still expose the directory.
            let inherited = if was_outdated { BTreeSet::new() } else { std::mem::take(&mut details.inherited) };
            *details = Details { inherited, ..Details::default() };
        }
    }

    /// Records that the brokers `dead` cannot share anything that an unproven directory has forgotten.
    pub fn note_dead(&self, dead: impl IntoIterator<Item = BrokerId>) {
        self.details().dead.extend(dead);
    }

    /// Sets the replicas that were gone for good before anything that an unproven directory has forgotten.
    pub fn set_gone(&self, gone: impl IntoIterator<Item = ReplicaId>) {
        self.details().gone = gone.into_iter().collect();
    }

    /// Lets the replicas go on without those of `broker`. Returns whether they might have waited for it.
    pub fn give_up(&self, broker: BrokerId) -> bool {
        let exists = self.exists();
        if exists {
            self.details().given_up.insert(broker);
        }
        exists
    }

    /// Returns the brokers that were passed to [`Self::give_up`] during this doubt.
    pub fn given_up(&self) -> BTreeSet<BrokerId> {
        self.details().given_up.clone()
    }

    /// Keeps `loss` until [`Self::forget_loss`].
    pub(crate) fn note_loss(&self, loss: FoundLoss) {
        let mut losses = self.losses.lock().unwrap_or_else(PoisonError::into_inner);
        if !losses.contains(&loss) {
            losses.push(loss);
        }
    }

    /// Returns the losses that the metadata may not name yet.
    pub fn losses(&self) -> Vec<FoundLoss> {
        self.losses.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records that the metadata names `loss`.
    pub fn forget_loss(&self, loss: FoundLoss) {
        self.losses.lock().unwrap_or_else(PoisonError::into_inner).retain(|other| *other != loss);
    }

    /// Returns the brokers without which partitions cannot elect a leader, although a majority runs.
    pub fn awaited(&self) -> Vec<BrokerId> {
        self.details().awaited.clone()
    }

    /// Sets the result of [`Self::awaited`].
    pub fn set_awaited(&self, brokers: Vec<BrokerId>) {
        self.details().awaited = brokers;
    }

    /// Records replicas that are older than this run of the broker. Those that a recovery creates later have forgotten
    /// nothing.
    pub fn inherit(&self, replicas: impl IntoIterator<Item = ReplicaId>) {
        self.details().inherited.extend(replicas);
    }

    /// Lets `replica` go on, even if it is the only one and has gone back.
    pub fn spare(&self, replica: ReplicaId) {
        self.details().inherited.remove(&replica);
    }

    /// Returns whether `replica` has gone back with an outdated directory.
    pub(crate) fn has_gone_back(&self, replica: ReplicaId) -> bool {
        self.is_outdated() && self.details().older_replicas().contains(&replica)
    }

    /// Returns the replicas that have gone back with an outdated directory, sorted.
    pub fn gone_back(&self) -> Vec<ReplicaId> {
        if self.is_outdated() { self.details().older_replicas().iter().copied().collect() } else { Vec::new() }
    }

    /// Returns whether nobody waits for `voter` on `broker`. That is `None` if the metadata no longer lists the voter.
    pub(crate) fn excuses(&self, voter: ReplicaId, broker: Option<BrokerId>) -> bool {
        let details = self.details();
        let is_given_up = broker.map_or(!details.given_up.is_empty(), |broker| details.given_up.contains(&broker));
        let has_left_first = details.gone.contains(&voter) || broker.is_some_and(|it| details.dead.contains(&it));
        // An outdated directory may have forgotten what it did with the dead brokers, or with a voter's successor.
        is_given_up || (has_left_first && !self.is_outdated())
    }

    fn details(&self) -> MutexGuard<'_, Details> {
        self.details.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTER: ReplicaId = ReplicaId::new(11);

    #[test]
    fn gone_voter_is_excused_without_its_broker_and_only_for_an_unproven_directory() {
        let (doubt, broker) = (Doubt::default(), Some(BrokerId::new(1)));
        doubt.set_unproven();
        doubt.set_gone([VOTER]);
        assert!(doubt.excuses(VOTER, broker) && !doubt.excuses(ReplicaId::new(12), broker));
        doubt.set_outdated();
        assert!(!doubt.excuses(VOTER, broker));
    }

    #[test]
    fn witness_excuses_only_for_an_unproven_directory_and_an_operator_for_any() {
        let (doubt, broker) = (Doubt::default(), BrokerId::new(1));
        doubt.set_unproven();
        doubt.note_dead([broker]);
        assert!(
            doubt.excuses(VOTER, Some(broker))
                && !doubt.excuses(VOTER, Some(BrokerId::new(2)))
                && !doubt.excuses(VOTER, None)
        );
        doubt.set_outdated();
        assert!(!doubt.excuses(VOTER, Some(broker)));
        assert!(doubt.give_up(broker));
        assert!(doubt.excuses(VOTER, Some(broker)) && doubt.excuses(VOTER, None));
    }

    #[test]
    fn replica_that_is_younger_than_the_finding_goes_back_only_with_another_one() {
        let (doubt, younger) = (Doubt::default(), ReplicaId::new(12));
        doubt.recall_outdated([VOTER]);
        doubt.inherit([VOTER, younger]);
        assert_eq!(doubt.gone_back(), [VOTER]);
        doubt.set_outdated();
        assert_eq!(doubt.gone_back(), [VOTER, younger]);
    }

    #[test]
    fn excuses_end_with_the_doubt() {
        let (doubt, broker) = (Doubt::default(), BrokerId::new(1));
        doubt.set_outdated();
        doubt.give_up(broker);
        doubt.end(false);
        assert!(doubt.is_outdated());
        doubt.end(true);
        assert!(!doubt.give_up(broker));
        doubt.set_outdated();
        assert!(!doubt.excuses(VOTER, Some(broker)));
    }
}
