//! Replica assignment of a partition, and the steps of a reassignment. The table shows a reassignment in which replica
//! `d` replaces replica `a`. Each row is a step, and each column is a field of `Assignment`: the target replicas, the
//! replicas to remove, the replicas before the reassignment, and whether the removal may begin. "At rest" means that no
//! reassignment is in progress, "wanted" that one has started, and "caught up" that `d` has copied the log.
//!
//! ```text
//!             replicas  leaving  before   may_remove
//!  at rest    a b c     -        -        no
//!  wanted     d b c     a        a b c    no           d copies the log; the change can be cancelled
//!  caught up  d b c     a        a b c    yes          d replaces a as a voter; too late to cancel
//!  at rest    d b c     -        -        no           a's broker deletes its files
//! ```
//!
//! The controller decides which replicas a partition should have. The partition's leader changes the Raft group
//! accordingly, and reports its progress. All functions here are pure. See
//! `docs/internals/replication.md`.

use std::collections::BTreeSet;

use flowstone_basics::levels::gates;
use flowstone_protocol::{BrokerId, DirectoryId, LeaderEpoch, ReplicaId};

use super::archive::CutSource;
use super::empty_start::Emptied;
use super::order::Order;

/// Maximum length of a list of given-up replicas. It forgets those of the oldest recoveries.
pub(super) const GIVEN_UP_MAX: usize = 64;

/// Location of a replica: its broker, its data directory and its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaLocation {
    pub broker: BrokerId,
    pub directory: DirectoryId,
    pub replica: ReplicaId,
}

/// Leader of a partition, as last reported to the controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    pub broker: BrokerId,
    pub epoch: LeaderEpoch,
}

impl Leader {
    /// Placeholder that means "no leader". An `Option` would cost 8 more bytes per partition.
    const NONE: Self = Self { broker: BrokerId::new(-1), epoch: LeaderEpoch::NONE };
}

/// Outcome of recovering a partition that lost its majority. A new replica took over the log of a surviving replica, in
/// the same data directory, and became the only voter. `replica` is the id of the new replica, and `from` is the id of
/// the survivor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recovered {
    pub replica: ReplicaId,
    pub from: ReplicaId,
}

/// Initial voters of a Raft group. Only these replicas may be created as voters; all others begin as learners.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InitialVoters {
    /// The initial voters are the partition's current target replicas.
    Replicas,
    /// The sorted replica ids of the initial voters. The list is empty once all initial voters have left the Raft
    /// group.
    These(Vec<ReplicaId>),
}

/// A rule of the autopilot. The rules apply in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// Replaces the replicas of a dead broker.
    Heal,
    /// Moves replicas off a disk that is too full.
    Disks,
    /// Spreads a partition's replicas over the racks.
    Racks,
    /// Balances by changing preferred leaders.
    Leaders,
    /// Balances by moving replicas.
    Replicas,
}

impl Rule {
    pub const ALL: [Self; 5] = [Self::Heal, Self::Disks, Self::Racks, Self::Leaders, Self::Replicas];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Heal => "heal",
            Self::Disks => "disks",
            Self::Racks => "racks",
            Self::Leaders => "leaders",
            Self::Replicas => "replicas",
        }
    }
}

/// Who has begun the reassignment that is in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mover {
    /// Anybody else, such as a drain. Also used while no reassignment is in progress.
    Other,
    /// A person, whose move has pinned the partition. Cancelling the move removes that pin.
    Person,
    Autopilot(Rule),
}

impl Mover {
    /// Returns the value of the field `mover` in a metadata record.
    pub(super) fn show(self) -> u32 {
        match self {
            Self::Other => 0,
            Self::Person => 1,
            Self::Autopilot(rule) => 2 + rule as u32,
        }
    }

    pub(super) fn parse(shown: u32) -> Self {
        let mut known = Rule::ALL.into_iter().map(Self::Autopilot).chain([Self::Person]);
        known.find(|mover| mover.show() == shown).unwrap_or(Self::Other)
    }
}

/// Target replicas of a partition, and the state of any reassignment in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// Target replicas, the preferred leader first.
    pub replicas: Vec<ReplicaLocation>,
    pub initial_voters: InitialVoters,
    /// Replicas that a reassignment in progress removes from the partition; empty if none is in progress.
    pub leaving: Vec<ReplicaLocation>,
    /// Replicas that the partition had before a reassignment in progress, in their original order; empty if none is in
    /// progress.
    pub before: Vec<ReplicaId>,
    /// Whether the leader may remove the replicas in the field `leaving`. Once this flag is true, the reassignment
    /// cannot be cancelled.
    pub may_remove: bool,
    pub recovered: Option<Recovered>,
    /// The state from a backup with which the initial voters begin; `None` if they begin with an empty log.
    pub restored: Option<CutSource>,
    pub emptied: Option<Box<Emptied>>,
    /// Replicas that recoveries from a survivor or a backup have dropped, the latest first. They stay through moves,
    /// because a disk may return at any time.
    pub given_up: Vec<ReplicaId>,
    /// Whether a person has chosen the brokers. The autopilot then moves only the replicas of dead brokers.
    pub is_pinned: bool,
    pub mover: Mover,
    /// Who has ordered the reassignment, unless the autopilot has. It stays after one that only adds replicas, because
    /// the metadata does not see when these have caught up.
    pub order: Option<Order>,
}

/// State of a partition in the metadata. It is small while no reassignment is in progress, because a cluster has
/// hundreds of thousands of partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionEntry {
    replicas: Box<[ReplicaLocation]>,
    leader: Leader,
    /// Rarely needed state: a reassignment in progress, the outcome of a recovery from a lost majority, a pin, or initial
    /// Raft voters that differ from the partition's replicas. `None` if the partition has none of these.
    unsettled: Option<Box<Unsettled>>,
}

const _: () = assert!(size_of::<PartitionEntry>() == 32 && size_of::<ReplicaLocation>() == 32);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Unsettled {
    initial_voters: InitialVoters,
    leaving: Box<[ReplicaLocation]>,
    before: Box<[ReplicaId]>,
    may_remove: bool,
    recovered: Option<Recovered>,
    restored: Option<Box<CutSource>>,
    emptied: Option<Box<Emptied>>,
    given_up: Box<[ReplicaId]>,
    is_pinned: bool,
    mover: Mover,
    order: Option<Box<Order>>,
}

impl PartitionEntry {
    pub fn new(assignment: Assignment) -> Self {
        let unsettled = Unsettled {
            initial_voters: assignment.initial_voters,
            leaving: assignment.leaving.into_boxed_slice(),
            before: assignment.before.into_boxed_slice(),
            may_remove: assignment.may_remove,
            recovered: assignment.recovered,
            restored: assignment.restored.map(Box::new),
            emptied: assignment.emptied,
            given_up: assignment.given_up.into_boxed_slice(),
            is_pinned: assignment.is_pinned,
            mover: assignment.mover,
            order: assignment.order.map(Box::new),
        };
        let at_rest = unsettled.initial_voters == InitialVoters::Replicas
            && unsettled.leaving.is_empty()
            && unsettled.before.is_empty()
            && !unsettled.may_remove
            && unsettled.recovered.is_none()
            && unsettled.restored.is_none()
            && unsettled.emptied.is_none()
            && unsettled.given_up.is_empty()
            && !unsettled.is_pinned;
        let unsettled = if at_rest { None } else { Some(Box::new(unsettled)) };
        Self { replicas: assignment.replicas.into_boxed_slice(), leader: Leader::NONE, unsettled }
    }

    #[must_use]
    pub fn with_leader(mut self, leader: Option<Leader>) -> Self {
        self.set_leader(leader);
        self
    }

    pub fn set_leader(&mut self, leader: Option<Leader>) {
        self.leader = leader.unwrap_or(Leader::NONE);
    }

    /// Returns the replicas that the partition should have once any reassignment is complete, the preferred leader
    /// first.
    pub fn replicas(&self) -> &[ReplicaLocation] {
        &self.replicas
    }

    /// Returns the replicas that a reassignment in progress removes from the partition's Raft group. The list is empty
    /// if the partition is not being reassigned.
    pub fn leaving(&self) -> &[ReplicaLocation] {
        self.unsettled.as_ref().map_or(&[], |unsettled| &unsettled.leaving)
    }

    /// Returns every replica that may be a member of the Raft group: the partition's target replicas, and the replicas
    /// that a reassignment in progress has yet to remove.
    pub fn places(&self) -> impl Iterator<Item = &ReplicaLocation> {
        self.replicas.iter().chain(self.leaving())
    }

    pub fn place(&self, replica: ReplicaId) -> Option<&ReplicaLocation> {
        self.places().find(|place| place.replica == replica)
    }

    /// Returns the replicas that the partition had before the current reassignment began. The list is empty if no
    /// reassignment is in progress.
    pub fn before(&self) -> &[ReplicaId] {
        self.unsettled.as_ref().map_or(&[], |unsettled| &unsettled.before)
    }

    /// Returns whether the leader may now remove the leaving replicas from the Raft group. These are the replicas that
    /// the current reassignment drops.
    pub fn may_remove(&self) -> bool {
        self.unsettled.as_ref().is_some_and(|unsettled| unsettled.may_remove)
    }

    /// Returns whether a person has chosen the brokers of the partition.
    pub fn is_pinned(&self) -> bool {
        self.unsettled.as_ref().is_some_and(|unsettled| unsettled.is_pinned)
    }

    /// Returns the rule by which the autopilot moves the partition; `None` if it is at rest, or somebody else moves it.
    pub fn autopilot_rule(&self) -> Option<Rule> {
        match self.unsettled.as_ref()?.mover {
            Mover::Autopilot(rule) => Some(rule),
            Mover::Person | Mover::Other => None,
        }
    }

    /// Returns who has ordered the reassignment; `None` if that is unknown, or the autopilot has.
    pub fn order(&self) -> Option<&Order> {
        self.unsettled.as_ref()?.order.as_deref()
    }

    /// Returns whether the reassignment in progress was cancelled, so that only replicas that it had added still leave.
    pub fn is_cancelled(&self) -> bool {
        self.may_remove() && self.replicas.iter().map(|place| &place.replica).eq(self.before())
    }

    pub fn recovered(&self) -> Option<Recovered> {
        self.unsettled.as_ref().and_then(|unsettled| unsettled.recovered)
    }

    /// Returns the state from a backup with which the initial voters begin; `None` if they begin with an empty log.
    pub fn restored(&self) -> Option<CutSource> {
        self.unsettled.as_ref()?.restored.as_deref().copied()
    }

    /// Returns the latest recovery as an empty log, if the partition ever had one.
    pub fn emptied(&self) -> Option<&Emptied> {
        self.unsettled.as_ref()?.emptied.as_deref()
    }

    /// Returns the replicas that recoveries have dropped. Their files may have the only copy of lost records, so they
    /// must be set aside, and not deleted.
    pub fn given_up(&self) -> impl Iterator<Item = ReplicaId> {
        let emptied = self.emptied().into_iter().flat_map(|emptied| &emptied.given_up);
        self.unsettled.iter().flat_map(|unsettled| &*unsettled.given_up).chain(emptied).copied()
    }

    /// Returns the sorted ids of the Raft group's initial voters. A voter that has left the group stays listed until
    /// all of them have left; then the list is empty.
    pub fn initial_voters(&self) -> Vec<ReplicaId> {
        match self.unsettled.as_ref().map(|unsettled| &unsettled.initial_voters) {
            None | Some(InitialVoters::Replicas) => sorted(&self.replicas),
            Some(InitialVoters::These(initial_voters)) => initial_voters.clone(),
        }
    }

    /// Returns a copy of this partition entry that lists no initial voters. With such an entry, every replica that a
    /// broker creates for the partition starts as a Raft learner.
    #[must_use]
    pub fn without_initial_voters(&self) -> Self {
        let assignment = Assignment { initial_voters: InitialVoters::These(Vec::new()), ..self.assignment() };
        Self::new(assignment).with_leader(self.leader())
    }

    /// Returns whether `replica` is an initial voter of the Raft group. Any other replica starts as a learner.
    pub fn is_initial_voter(&self, replica: ReplicaId) -> bool {
        match self.unsettled.as_ref().map(|unsettled| &unsettled.initial_voters) {
            None | Some(InitialVoters::Replicas) => self.replicas.iter().any(|place| place.replica == replica),
            Some(InitialVoters::These(initial_voters)) => initial_voters.contains(&replica),
        }
    }

    /// Returns the replicas that a reassignment in progress adds; none if the partition is not being reassigned.
    pub fn joining(&self) -> impl Iterator<Item = &ReplicaLocation> {
        let before = self.before();
        self.replicas.iter().filter(|place| !before.is_empty() && !before.contains(&place.replica))
    }

    /// Returns whether a reassignment is in progress. It ends when no replica remains to be removed.
    pub fn is_changing(&self) -> bool {
        !self.leaving().is_empty()
    }

    /// Returns the controller's best guess at the Raft group's voters.
    ///
    /// During a reassignment, returns the old replicas that are still in the group. The new replicas are left out
    /// because they start as learners. If no reassignment is in progress or no old replica is left, returns the
    /// partition's target replicas.
    pub fn voters(&self) -> Vec<ReplicaLocation> {
        let old: Vec<ReplicaLocation> =
            self.before().iter().filter_map(|replica| self.place(*replica).copied()).collect();
        if old.is_empty() { self.replicas.to_vec() } else { old }
    }

    /// Returns all voter sets of which the Raft group may need a majority, [`Self::voters`] first. There are several
    /// during a reassignment, because the controller does not know the leader's exact progress. Old and new replicas
    /// form one set only if the reassignment began without joint changes.
    // STORED(0.3.0): Its moves added one voter at a time, and may still be under way.
    pub fn possible_voter_sets(&self) -> Vec<Vec<ReplicaLocation>> {
        let before = self.voters();
        let mut possible_voter_sets = vec![before.clone()];
        if self.is_changing() {
            possible_voter_sets.push(before.iter().chain(self.joining()).copied().collect());
        }
        if self.may_remove() {
            possible_voter_sets.push(self.replicas.to_vec());
        }
        possible_voter_sets
    }

    /// Returns whether the controller knows that the replica has been a Raft voter. This holds for an initial voter,
    /// and for the new replica that a forced recovery made the only voter. Any other replica may have been promoted to
    /// voter without the controller's knowledge.
    pub fn has_voted(&self, replica: ReplicaId) -> bool {
        self.is_initial_voter(replica) || self.recovered().is_some_and(|recovered| recovered.replica == replica)
    }

    pub fn leader(&self) -> Option<Leader> {
        (self.leader != Leader::NONE).then_some(self.leader)
    }

    pub fn assignment(&self) -> Assignment {
        let replicas = self.replicas.to_vec();
        match self.unsettled.as_deref().cloned() {
            None => Assignment::new(replicas),
            Some(unsettled) => Assignment {
                replicas,
                initial_voters: unsettled.initial_voters,
                leaving: unsettled.leaving.into_vec(),
                before: unsettled.before.into_vec(),
                may_remove: unsettled.may_remove,
                recovered: unsettled.recovered,
                restored: unsettled.restored.map(|cut| *cut),
                emptied: unsettled.emptied,
                given_up: unsettled.given_up.into_vec(),
                is_pinned: unsettled.is_pinned,
                mover: unsettled.mover,
                order: unsettled.order.map(|order| *order),
            },
        }
    }
}

/// Why a reassignment cannot be cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotCancelled {
    /// No reassignment is in progress.
    AtRest,
    /// It is too late to cancel the reassignment: the leader may already have removed old replicas from the Raft group.
    PastReturn,
}

impl Assignment {
    /// Returns the assignment of a new partition with these replicas.
    pub fn new(replicas: Vec<ReplicaLocation>) -> Self {
        Self {
            replicas,
            initial_voters: InitialVoters::Replicas,
            leaving: Vec::new(),
            before: Vec::new(),
            may_remove: false,
            recovered: None,
            restored: None,
            emptied: None,
            given_up: Vec::new(),
            is_pinned: false,
            mover: Mover::Other,
            order: None,
        }
    }

    /// Returns the replica assignment that starts a reassignment of the partition to the replicas `wanted`. Call this
    /// only if no other reassignment is in progress. A reassignment that removes no replica is complete immediately.
    #[must_use]
    pub fn moved(entry: &PartitionEntry, wanted: Vec<ReplicaLocation>) -> Self {
        let mut next = Self::of_changed(entry);
        next.leaving.extend(entry.replicas().iter().filter(|place| !wanted.contains(place)));
        next.before = ids(entry.replicas());
        next.replicas = wanted;
        next.normal()
    }

    /// Notes who has begun this reassignment. [`Mover::Person`] pins the partition.
    #[must_use]
    pub fn by(mut self, mover: Mover) -> Self {
        self.mover = if mover == Mover::Person && self.is_pinned { Mover::Other } else { mover };
        self.is_pinned |= mover == Mover::Person;
        self.normal()
    }

    /// Notes who has ordered this change of `entry`. An earlier order stays if no replica is added or removed, and if
    /// the change only amends a reassignment in progress.
    #[must_use]
    pub fn ordered(mut self, entry: &PartitionEntry, order: Option<Order>) -> Self {
        if !entry.is_changing() && sorted(&self.replicas) != sorted(entry.replicas()) {
            self.order = order;
        }
        self
    }

    /// Returns the assignment that cancels the current reassignment and restores the previous replicas.
    ///
    /// # Errors
    /// The reason why the change cannot be cancelled.
    pub fn cancelled(entry: &PartitionEntry) -> Result<Self, NotCancelled> {
        if !entry.is_changing() {
            return Err(NotCancelled::AtRest);
        }
        if entry.may_remove() {
            return Err(NotCancelled::PastReturn);
        }
        let mut next = Self::of_changed(entry);
        // All replicas from before the change are still members: none is removed before `may_remove`, which also rules
        // out cancelling.
        next.replicas = entry.voters();
        next.leaving = entry.places().filter(|place| !entry.before().contains(&place.replica)).copied().collect();
        next.may_remove = true;
        next.is_pinned &= next.mover != Mover::Person;
        next.mover = Mover::Other;
        Ok(next.normal())
    }

    /// Returns the assignment that cancels a change which only adds replicas. `added` are the replicas without a vote.
    /// Returns `None` unless a user has ordered them: otherwise they may restore what the partition has lost.
    pub fn without_added(entry: &PartitionEntry, added: &[ReplicaId]) -> Option<Self> {
        let mut next = Self::of_changed(entry);
        (next.leaving, next.replicas) = entry.replicas().iter().copied().partition(|it| added.contains(&it.replica));
        // A user may add a replica while a recovered partition still regains its others.
        let kept_min = if entry.recovered().is_some() || entry.restored().is_some() { 2 } else { 1 };
        let is_ordered = !entry.is_changing() && entry.order().is_some_and(|order| !order.user.is_empty());
        next.before = ids(&next.replicas);
        next.may_remove = true;
        (is_ordered && next.replicas.len() >= kept_min).then(|| next.normal())
    }

    /// Applies a leader's progress report on a reassignment. The report says whether old replicas may now be removed
    /// (`may_remove`), and which ones are already `removed`. Returns the new assignment, or `None` if nothing changes.
    pub fn progressed(entry: &PartitionEntry, may_remove: bool, removed: &[ReplicaId]) -> Option<Self> {
        if !entry.is_changing() {
            return None;
        }
        let mut next = Self::of_changed(entry);
        next.may_remove |= may_remove;
        // No replica is removed before `may_remove`: such a report is about another change.
        next.leaving.retain(|place| !next.may_remove || !removed.contains(&place.replica));
        if next.leaving.len() == entry.leaving().len() && next.may_remove == entry.may_remove() {
            return None;
        }
        next.order.take_if(|_| next.leaving.is_empty());
        Some(next.normal())
    }

    /// Returns the assignment in which the new replica `fresh` replaces `lost`, a replica that has lost data.
    ///
    /// If `lost` was a voter, the leader may remove it without asking the controller again. If `lost` was a
    /// learner that a reassignment was still adding, it did not count toward the majority. That reassignment then
    /// continues as before.
    #[must_use]
    pub fn replaced(entry: &PartitionEntry, lost: ReplicaLocation, fresh: ReplicaLocation) -> Self {
        let was_joining = entry.joining().any(|place| *place == lost);
        let mut next = Self::of_changed(entry);
        if next.before.is_empty() {
            next.before = ids(entry.replicas());
        }
        for place in next.replicas.iter_mut().filter(|place| **place == lost) {
            *place = fresh;
        }
        next.leaving.push(lost);
        next.may_remove |= !was_joining;
        next.normal()
    }

    /// Returns the replica assignment that recovers a partition which has lost its majority. `from` is the id of the
    /// surviving replica, and `survivor` is the same replica under a new id. It keeps its log and becomes the only
    /// voter. `others` are new replicas that copy this log.
    #[must_use]
    pub fn recovered(survivor: ReplicaLocation, from: ReplicaId, others: Vec<ReplicaLocation>) -> Self {
        let mut replicas = vec![survivor];
        replicas.extend(others);
        Self {
            initial_voters: InitialVoters::These(Vec::new()),
            recovered: Some(Recovered { replica: survivor.replica, from }),
            ..Self::new(replicas)
        }
    }

    /// Returns the replica assignment that recovers a partition from a backup. `first` begins with the state `cut`, and
    /// is the only voter. `others` are new replicas that copy its log.
    #[must_use]
    pub fn restored(first: ReplicaLocation, cut: CutSource, others: Vec<ReplicaLocation>) -> Self {
        let replicas = std::iter::once(first).chain(others).collect();
        let initial_voters = InitialVoters::These(vec![first.replica]);
        Self { initial_voters, restored: Some(cut), ..Self::new(replicas) }.normal()
    }

    /// Returns the replica assignment that recovers a partition as an empty log. `first` is the only voter, and `others`
    /// are new replicas that copy its log.
    #[must_use]
    pub fn emptied(first: ReplicaLocation, emptied: Emptied, others: Vec<ReplicaLocation>) -> Self {
        let replicas = std::iter::once(first).chain(others).collect();
        let initial_voters = InitialVoters::These(vec![first.replica]);
        Self { initial_voters, emptied: Some(Box::new(emptied)), ..Self::new(replicas) }.normal()
    }

    /// Adds to the assignment of a recovery what outlasts the Raft group of `entry`.
    #[must_use]
    pub fn succeeding(mut self, entry: &PartitionEntry) -> Self {
        self.is_pinned = entry.is_pinned();
        self.emptied = self.emptied.or_else(|| entry.emptied().cloned().map(Box::new));
        self.given_up = entry.assignment().given_up;
        self
    }

    /// Adds to the assignment of a recovery the replicas of `entry` whose files it does not continue.
    #[must_use]
    pub fn giving_up(mut self, feature_level: i32, entry: &PartitionEntry) -> Self {
        if !gates::SKIPPED_OFFSETS.is_open_at(feature_level) {
            return self;
        }
        let survivor = self.recovered.map(|recovered| recovered.from);
        let members = entry.places().map(|place| place.replica).filter(|replica| Some(*replica) != survivor);
        // The survivor of an earlier recovery may have died before its files got their new id.
        let earlier = entry.recovered().filter(|earlier| Some(earlier.replica) != survivor).map(|earlier| earlier.from);
        self.given_up.splice(..0, members.chain(earlier));
        self.given_up.truncate(GIVEN_UP_MAX);
        self
    }

    /// Returns a copy of the partition's replica assignment, for a reassignment to modify. The copy lists the Raft
    /// group's initial voters explicitly, so that the initial voters stay the same when the field `replicas` changes.
    fn of_changed(entry: &PartitionEntry) -> Self {
        let mut assignment = entry.assignment();
        assignment.initial_voters = InitialVoters::These(entry.initial_voters());
        assignment
    }

    /// Normalizes the replica assignment by clearing state that is no longer needed. For example, the state of a
    /// reassignment is cleared once no replica remains to be removed.
    fn normal(mut self) -> Self {
        let members: BTreeSet<ReplicaId> =
            self.replicas.iter().chain(&self.leaving).map(|place| place.replica).collect();
        if self.leaving.is_empty() {
            self.may_remove = false;
            self.before.clear();
            self.mover = Mover::Other;
        }
        if let InitialVoters::These(initial_voters) = &mut self.initial_voters {
            if !initial_voters.iter().any(|initial_voter| members.contains(initial_voter)) {
                initial_voters.clear();
                self.restored = None;
            }
            if self.leaving.is_empty() && *initial_voters == sorted(&self.replicas) {
                self.initial_voters = InitialVoters::Replicas;
            }
        }
        self.recovered = self.recovered.filter(|recovered| members.contains(&recovered.replica));
        self
    }
}

fn sorted(places: &[ReplicaLocation]) -> Vec<ReplicaId> {
    let mut ids = ids(places);
    ids.sort_unstable();
    ids
}

pub fn ids(places: &[ReplicaLocation]) -> Vec<ReplicaId> {
    places.iter().map(|place| place.replica).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(id: u64) -> ReplicaLocation {
        ReplicaLocation {
            broker: BrokerId::new(id as i32),
            directory: DirectoryId::new(id.into()),
            replica: ReplicaId::new(id),
        }
    }

    fn places(ids: &[u64]) -> Vec<ReplicaLocation> {
        ids.iter().map(|id| place(*id)).collect()
    }

    fn at_rest(ids: &[u64]) -> PartitionEntry {
        PartitionEntry::new(Assignment::new(places(ids)))
    }

    fn numbers(entry: &PartitionEntry) -> (Vec<u64>, Vec<u64>, bool) {
        let ids = |places: &[ReplicaLocation]| places.iter().map(|place| place.replica.get()).collect();
        (ids(entry.replicas()), ids(entry.leaving()), entry.may_remove())
    }

    fn initial_voters(entry: &PartitionEntry) -> Vec<u64> {
        entry.initial_voters().iter().map(|id| id.get()).collect()
    }

    #[test]
    fn move_waits_for_catch_up_before_removal() {
        let moving = PartitionEntry::new(Assignment::moved(&at_rest(&[1, 2, 3]), places(&[4, 2, 3])));
        assert_eq!(numbers(&moving), (vec![4, 2, 3], vec![1], false));
        assert_eq!(moving.joining().collect::<Vec<_>>(), [&place(4)]);
        assert_eq!(initial_voters(&moving), [1, 2, 3], "the group's first members do not change");
        assert!(moving.is_initial_voter(ReplicaId::new(1)) && !moving.is_initial_voter(ReplicaId::new(4)));

        assert_eq!(Assignment::progressed(&moving, false, &[ReplicaId::new(1)]), None, "no replica may be removed yet");

        let caught_up = PartitionEntry::new(Assignment::progressed(&moving, true, &[]).expect("news"));
        assert_eq!(numbers(&caught_up), (vec![4, 2, 3], vec![1], true));
        assert_eq!(Assignment::progressed(&caught_up, true, &[ReplicaId::new(2)]), None, "nothing new");

        let done = PartitionEntry::new(Assignment::progressed(&caught_up, false, &[ReplicaId::new(1)]).expect("news"));
        assert_eq!(numbers(&done), (vec![4, 2, 3], vec![], false));
        assert!(!done.is_changing());
        assert_eq!(initial_voters(&done), [1, 2, 3]);
    }

    #[test]
    fn initial_voters_are_cleared_once_all_have_left() {
        let mut entry = at_rest(&[1, 2]);
        for wanted in [[1, 3], [4, 3]] {
            let gone: Vec<ReplicaId> = entry
                .replicas()
                .iter()
                .map(|place| place.replica)
                .filter(|replica| !wanted.contains(&replica.get()))
                .collect();
            entry = PartitionEntry::new(Assignment::moved(&entry, places(&wanted)));
            entry = PartitionEntry::new(Assignment::progressed(&entry, true, &gone).expect("news"));
        }
        assert_eq!(initial_voters(&entry), [0u64; 0]);
        assert!(!entry.is_initial_voter(ReplicaId::new(4)), "a later replica starts as a learner");
    }

    #[test]
    fn cancel_restores_replicas_until_removal_is_allowed() {
        assert_eq!(Assignment::cancelled(&at_rest(&[1])), Err(NotCancelled::AtRest));
        let moving = PartitionEntry::new(Assignment::moved(&at_rest(&[1, 2, 3]), places(&[3, 4, 5])));
        let back = PartitionEntry::new(Assignment::cancelled(&moving).expect("the move can be cancelled"));
        assert_eq!(numbers(&back), (vec![1, 2, 3], vec![4, 5], true));
        let gone = [ReplicaId::new(4), ReplicaId::new(5)];
        let done = Assignment::progressed(&back, false, &gone).expect("news");
        assert_eq!(PartitionEntry::new(done), at_rest(&[1, 2, 3]), "the original assignment is restored");

        let caught_up = PartitionEntry::new(Assignment::progressed(&moving, true, &[]).expect("news"));
        assert_eq!(Assignment::cancelled(&caught_up), Err(NotCancelled::PastReturn));
    }

    #[test]
    fn adding_replicas_completes_at_once() {
        let grown = PartitionEntry::new(Assignment::moved(&at_rest(&[1]), places(&[1, 2, 3])));
        assert_eq!(numbers(&grown), (vec![1, 2, 3], vec![], false));
        assert!(!grown.is_changing());
        assert_eq!(initial_voters(&grown), [1], "later replicas are not initial voters");
        // Shrinking back can be cancelled until the leaving replicas may be removed.
        let shrinking = PartitionEntry::new(Assignment::moved(&grown, places(&[1])));
        assert_eq!(numbers(&shrinking), (vec![1], vec![2, 3], false));
        assert_eq!(PartitionEntry::new(Assignment::cancelled(&shrinking).expect("the move can be cancelled")), grown);
    }

    #[test]
    fn reordering_replicas_changes_only_preferred_leader() {
        let turned = PartitionEntry::new(Assignment::moved(&at_rest(&[1, 2, 3]), places(&[2, 1, 3])));
        assert!(!turned.is_changing());
        assert_eq!(numbers(&turned), (vec![2, 1, 3], vec![], false));
        assert_eq!(turned, at_rest(&[2, 1, 3]), "the entry does not grow");
    }

    #[test]
    fn lost_replica_is_replaced_at_once() {
        let entry = at_rest(&[1, 2, 3]);
        let replaced = PartitionEntry::new(Assignment::replaced(&entry, place(2), place(9)));
        assert_eq!(numbers(&replaced), (vec![1, 9, 3], vec![2], true));
        assert_eq!(Assignment::cancelled(&replaced), Err(NotCancelled::PastReturn));

        // A learner is lost while it joins: the move can still be cancelled.
        let moving = PartitionEntry::new(Assignment::moved(&entry, places(&[4, 2, 3])));
        let replaced = PartitionEntry::new(Assignment::replaced(&moving, place(4), place(9)));
        assert_eq!(numbers(&replaced), (vec![9, 2, 3], vec![1, 4], false));
        let back = PartitionEntry::new(Assignment::cancelled(&replaced).expect("the move can be cancelled"));
        assert_eq!(numbers(&back), (vec![1, 2, 3], vec![9, 4], true));
    }

    #[test]
    fn recovery_leaves_survivor_as_only_voter() {
        let recovered = PartitionEntry::new(Assignment::recovered(place(9), ReplicaId::new(1), places(&[7, 8])));
        assert_eq!(numbers(&recovered), (vec![9, 7, 8], vec![], false));
        assert_eq!(recovered.recovered(), Some(Recovered { replica: ReplicaId::new(9), from: ReplicaId::new(1) }));
        assert_eq!(initial_voters(&recovered), [0u64; 0], "only the survivor starts as a voter");
        let moved = PartitionEntry::new(Assignment::moved(&recovered, places(&[7, 8])));
        assert!(moved.recovered().is_some(), "its broker may still have to learn of it");
        let moved = PartitionEntry::new(Assignment::progressed(&moved, true, &[ReplicaId::new(9)]).expect("news"));
        assert_eq!(moved.recovered(), None);
    }
}
