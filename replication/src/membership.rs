//! Members of a Raft group, and their encoding. The Raft crate's own encoding of members is never stored, and is never
//! decoded from another broker's bytes.
//!
//! These are the encodings of a whole membership and of one change, big endian. A list is its length as a u32, and a u64
//! for each replica id.
//!
//! ```text
//! membership  version u8 = 1 | voters | learners
//!             version u8 = 2 | voters | learners | outgoing
//! change      version u8 = 1 | kind u8 (1 add learner, 2 promote, 3 remove) | replica id u64
//!             version u8 = 1 | kind u8 (4 enter the joint state) | promoted | removed
//!             version u8 = 1 | kind u8 (5 leave it)
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flowstone_protocol::ReplicaId;
use flowstone_storage::injected_bugs::{Bug, is_injected};
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState};

const VERSION: u8 = 1;
const VERSION_JOINT: u8 = 2;

/// Members of a Raft group. Each list is sorted, so that all replicas store the same bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    /// Replicas that vote. While the group is joint, these are the new voters.
    pub voters: Vec<ReplicaId>,
    /// Replicas that copy the log but do not vote.
    pub learners: Vec<ReplicaId>,
    /// While the group is joint, all its old voters; otherwise empty. A joint group needs a majority of these too.
    pub outgoing: Vec<ReplicaId>,
}

/// Why bytes are not a valid membership or membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// The input is too short or too long. Holds its length in bytes.
    #[error("the encoded membership has an invalid length of {0} bytes")]
    Length(usize),
    /// The format version of the bytes is newer than this release knows.
    #[error("unknown membership format {0}")]
    Version(u8),
    /// The kind of the membership change is unknown.
    #[error("unknown type of membership change {0}")]
    Kind(u8),
}

impl Membership {
    /// Returns the membership of a Raft group that has these voters, and no other member.
    pub fn of_voters(mut voters: Vec<ReplicaId>) -> Self {
        voters.sort_unstable();
        Self { voters, ..Self::default() }
    }

    /// Returns the membership of a Raft group with `replica` as its only voter.
    pub fn alone(replica: ReplicaId) -> Self {
        Self::of_voters(vec![replica])
    }

    /// Returns whether the group is between two sets of voters, and needs a majority of each.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns whether `replica` is a voter, old or new.
    pub fn votes(&self, replica: ReplicaId) -> bool {
        self.voters.contains(&replica) || self.outgoing.contains(&replica)
    }

    /// Returns each voter once, old or new.
    pub fn all_voters(&self) -> impl Iterator<Item = ReplicaId> {
        self.voters.iter().chain(self.outgoing.iter().filter(|old| !self.voters.contains(old))).copied()
    }

    /// Returns each member once.
    pub fn all(&self) -> impl Iterator<Item = ReplicaId> {
        self.all_voters().chain(self.learners.iter().copied())
    }

    /// Returns whether the replicas for which `counts` holds can elect a leader and commit entries.
    pub fn has_majority(&self, counts: impl Fn(ReplicaId) -> bool) -> bool {
        let of = |voters: &[ReplicaId]| voters.iter().filter(|voter| counts(**voter)).count() > voters.len() / 2;
        of(&self.voters) && (!self.is_joint() || of(&self.outgoing))
    }

    /// Returns whether `replica` is the only voter.
    pub fn is_only_voter(&self, replica: ReplicaId) -> bool {
        self.voters == [replica] && !self.is_joint()
    }

    /// Returns whether `replica` is a member.
    pub fn contains(&self, replica: ReplicaId) -> bool {
        self.votes(replica) || self.learners.contains(&replica)
    }

    /// Returns whether `replica` is the only member.
    pub fn is_alone(&self, replica: ReplicaId) -> bool {
        self.is_only_voter(replica) && self.learners.is_empty()
    }

    /// Returns the membership that results from applying `change`, exactly as the Raft crate would compute it.
    pub(crate) fn after(&self, change: &MembershipChange) -> Self {
        let mut next = self.clone();
        match change {
            MembershipChange::EnterJoint { .. } => next.outgoing.clone_from(&self.voters),
            MembershipChange::LeaveJoint => next.outgoing = Vec::new(),
            _ => {}
        }
        for (kind, replica) in change.steps() {
            next.voters.retain(|other| *other != replica);
            next.learners.retain(|other| *other != replica);
            match kind {
                ConfChangeType::AddLearnerNode => next.learners.push(replica),
                ConfChangeType::AddNode => next.voters.push(replica),
                ConfChangeType::RemoveNode => {}
            }
        }
        next.voters.sort_unstable();
        next.learners.sort_unstable();
        next
    }

    /// Serializes the members.
    pub fn encode(&self) -> Bytes {
        let is_joint = self.is_joint() && !is_injected(Bug::ForgetOutgoingVoters);
        let mut bytes = BytesMut::with_capacity(9 + 8 * (self.voters.len() + self.learners.len()));
        bytes.put_u8(if is_joint { VERSION_JOINT } else { VERSION });
        put_list(&mut bytes, &self.voters);
        put_list(&mut bytes, &self.learners);
        if is_joint {
            put_list(&mut bytes, &self.outgoing);
        }
        bytes.freeze()
    }

    /// Decodes members from the bytes of [`Membership::encode`].
    ///
    /// # Errors
    /// The bytes are not a valid membership.
    pub fn decode(bytes: &[u8]) -> Result<Self, MembershipError> {
        let mut reader = Reader::new(bytes);
        let is_joint = match reader.byte()? {
            VERSION => false,
            VERSION_JOINT => true,
            other => return Err(MembershipError::Version(other)),
        };
        let (voters, learners) = (reader.list()?, reader.list()?);
        let outgoing = if is_joint { reader.list()? } else { Vec::new() };
        reader.end(Self { voters, learners, outgoing })
    }

    pub(crate) fn to_raft(&self) -> ConfState {
        let ids = |members: &[ReplicaId]| members.iter().map(|member| member.get()).collect::<Vec<_>>();
        let mut state = ConfState::from((ids(&self.voters), ids(&self.learners)));
        state.voters_outgoing = ids(&self.outgoing);
        state
    }

    pub(crate) fn from_raft(state: &ConfState) -> Self {
        // The crate keeps them in hash sets.
        let ids = |members: &[u64]| {
            let mut ids: Vec<_> = members.iter().copied().map(ReplicaId::new).collect();
            ids.sort_unstable();
            ids
        };
        Self { voters: ids(&state.voters), learners: ids(&state.learners), outgoing: ids(&state.voters_outgoing) }
    }
}

/// Change of the members of a Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    /// Add the replica as a learner.
    AddLearner(ReplicaId),
    /// Make the learner a voter. A leader refuses to propose this, and promotes learners with [`Self::EnterJoint`].
    // STORED(0.3.0): Its groups changed one voter at a time.
    Promote(ReplicaId),
    /// Remove the replica. Its id is never reused.
    Remove(ReplicaId),
    /// Change several voters at once. The group is then joint, and accepts no other change than [`Self::LeaveJoint`].
    EnterJoint {
        /// Learners that become voters.
        promoted: Vec<ReplicaId>,
        /// Voters that leave the group when it leaves the joint state.
        removed: Vec<ReplicaId>,
    },
    /// Continue with the new voters alone.
    LeaveJoint,
}

impl MembershipChange {
    /// A change that leaves the members as they are: no replica has this id.
    pub const EMPTY: Self = Self::Remove(ReplicaId::new(0));

    /// Encodes the change as the payload of a membership control batch.
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(10);
        bytes.put_u8(VERSION);
        bytes.put_u8(match self {
            Self::AddLearner(_) => 1,
            Self::Promote(_) => 2,
            Self::Remove(_) => 3,
            Self::EnterJoint { .. } => 4,
            Self::LeaveJoint => 5,
        });
        match self {
            Self::AddLearner(replica) | Self::Promote(replica) | Self::Remove(replica) => bytes.put_u64(replica.get()),
            Self::EnterJoint { promoted, removed } => {
                put_list(&mut bytes, promoted);
                put_list(&mut bytes, removed);
            }
            Self::LeaveJoint => {}
        }
        bytes.freeze()
    }

    /// Decodes a change from the bytes of [`MembershipChange::encode`].
    ///
    /// # Errors
    /// The bytes are not a valid change.
    pub fn decode(bytes: &[u8]) -> Result<Self, MembershipError> {
        let mut reader = Reader::new(bytes);
        let version = reader.byte()?;
        if version != VERSION {
            return Err(MembershipError::Version(version));
        }
        let change = match reader.byte()? {
            1 => Self::AddLearner(reader.id()?),
            2 => Self::Promote(reader.id()?),
            3 => Self::Remove(reader.id()?),
            4 => Self::EnterJoint { promoted: reader.list()?, removed: reader.list()? },
            5 => Self::LeaveJoint,
            kind => return Err(MembershipError::Kind(kind)),
        };
        reader.end(change)
    }

    /// Returns what happens to each replica that the change names.
    fn steps(&self) -> Vec<(ConfChangeType, ReplicaId)> {
        match self {
            Self::AddLearner(replica) => vec![(ConfChangeType::AddLearnerNode, *replica)],
            Self::Promote(replica) => vec![(ConfChangeType::AddNode, *replica)],
            Self::Remove(replica) => vec![(ConfChangeType::RemoveNode, *replica)],
            Self::EnterJoint { promoted, removed } => {
                let promoted = promoted.iter().map(|replica| (ConfChangeType::AddNode, *replica));
                promoted.chain(removed.iter().map(|replica| (ConfChangeType::RemoveNode, *replica))).collect()
            }
            Self::LeaveJoint => Vec::new(),
        }
    }

    /// Converts the change for the Raft crate, which takes one without steps as the end of the joint state.
    pub(crate) fn to_raft(&self) -> ConfChangeV2 {
        let single = |(kind, replica): (ConfChangeType, ReplicaId)| {
            let mut single = ConfChangeSingle::default();
            single.set_change_type(kind);
            single.node_id = replica.get();
            single
        };
        let mut change = ConfChangeV2::default();
        change.set_changes(self.steps().into_iter().map(single).collect());
        if matches!(self, Self::EnterJoint { .. }) {
            // The crate's automatic end of the joint state can be missed by a new leader, and may remove the leader.
            change.set_transition(ConfChangeTransition::Explicit);
        }
        change
    }
}

fn put_list(bytes: &mut BytesMut, replicas: &[ReplicaId]) {
    bytes.put_u32(replicas.len() as u32);
    for replica in replicas {
        bytes.put_u64(replica.get());
    }
}

/// The unread part of an encoded membership or change.
struct Reader<'a> {
    rest: &'a [u8],
    wrong_length: MembershipError,
}

impl<'a> Reader<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, wrong_length: MembershipError::Length(bytes.len()) }
    }

    fn byte(&mut self) -> Result<u8, MembershipError> {
        self.rest.try_get_u8().map_err(|_| self.wrong_length)
    }

    fn id(&mut self) -> Result<ReplicaId, MembershipError> {
        self.rest.try_get_u64().map(ReplicaId::new).map_err(|_| self.wrong_length)
    }

    fn list(&mut self) -> Result<Vec<ReplicaId>, MembershipError> {
        let count = self.rest.try_get_u32().map_err(|_| self.wrong_length)? as usize;
        if self.rest.len() / 8 < count {
            return Err(self.wrong_length);
        }
        Ok((0..count).map(|_| ReplicaId::new(self.rest.get_u64())).collect())
    }

    fn end<T>(self, decoded: T) -> Result<T, MembershipError> {
        if self.rest.is_empty() { Ok(decoded) } else { Err(self.wrong_length) }
    }
}

#[cfg(test)]
mod tests {
    use flowstone_basics::random::Random;

    use super::*;

    fn ids(replicas: &[u64]) -> Vec<ReplicaId> {
        replicas.iter().copied().map(ReplicaId::new).collect()
    }

    fn joint() -> Membership {
        Membership { voters: ids(&[1, 2, 4]), learners: ids(&[5]), outgoing: ids(&[1, 2, 3]) }
    }

    fn swap() -> MembershipChange {
        MembershipChange::EnterJoint { promoted: ids(&[4]), removed: ids(&[3]) }
    }

    #[test]
    fn members_and_changes_survive_encoding() {
        let id = ReplicaId::new;
        for membership in [
            Membership::default(),
            Membership::alone(id(u64::MAX)),
            Membership { learners: vec![id(4)], ..Membership::of_voters(ids(&[1, 2, 3])) },
            joint(),
        ] {
            let bytes = membership.encode();
            assert_eq!(bytes[0] == VERSION, !membership.is_joint(), "only a joint group needs version 2");
            assert_eq!(Membership::decode(&bytes), Ok(membership));
            for cut in 0..bytes.len() {
                assert!(Membership::decode(&bytes[..cut]).is_err(), "cut at {cut}");
            }
        }
        for change in [
            MembershipChange::AddLearner(id(7)),
            MembershipChange::Promote(id(8)),
            MembershipChange::Remove(id(9)),
            swap(),
            MembershipChange::LeaveJoint,
        ] {
            let bytes = change.encode();
            assert_eq!(MembershipChange::decode(&bytes), Ok(change));
            for cut in 0..bytes.len() {
                assert!(MembershipChange::decode(&bytes[..cut]).is_err(), "cut at {cut}");
            }
        }
    }

    #[test]
    fn wrong_length_is_refused_without_allocation() {
        // Four billion voters in five bytes.
        assert_eq!(Membership::decode(&[1, 255, 255, 255, 255]), Err(MembershipError::Length(5)));
        assert_eq!(Membership::decode(&[3]), Err(MembershipError::Version(3)));
        assert_eq!(MembershipChange::decode(&[1, 9, 0, 0, 0, 0, 0, 0, 0, 1]), Err(MembershipError::Kind(9)));
    }

    #[test]
    fn mutated_bytes_are_refused_or_encode_alike() {
        let mut random = Random::from_seed(1);
        for _ in 0..20_000 {
            let mut bytes = if random.one_in(2) { joint().encode() } else { swap().encode() }.to_vec();
            for _ in 0..=random.below(3) {
                let at = random.index(bytes.len());
                bytes[at] = random.below(6) as u8;
            }
            bytes.resize(random.index(bytes.len() + 9), 0);
            if let Ok(members) = Membership::decode(&bytes) {
                assert_eq!(Membership::decode(&members.encode()), Ok(members));
            }
            if let Ok(change) = MembershipChange::decode(&bytes) {
                assert_eq!(change.encode(), bytes);
            }
        }
    }

    #[test]
    fn joint_group_needs_a_majority_of_old_and_of_new_voters() {
        let before = Membership { learners: ids(&[4, 5]), ..Membership::of_voters(ids(&[1, 2, 3])) };
        assert_eq!(before.after(&swap()), joint());
        for (up, expected) in [(&[1, 2][..], true), (&[1, 3, 4], true), (&[1, 3, 5], false), (&[1, 4], false)] {
            assert_eq!(joint().has_majority(|replica| up.contains(&replica.get())), expected, "{up:?}");
        }
        assert_eq!(joint().all().collect::<Vec<_>>(), ids(&[1, 2, 4, 3, 5]));
        let from_one = Membership { outgoing: ids(&[1]), ..Membership::alone(ReplicaId::new(2)) };
        assert!(!from_one.is_only_voter(ReplicaId::new(2)), "it must not elect itself");
    }
}
