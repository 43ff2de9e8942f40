//! Members of a Raft group, and their encoding. The Raft crate's own encoding of members is never stored, and is never
//! decoded from another broker's bytes.
//!
//! These are the encodings of a whole membership and of one change. The fields `voters` and `learners` each hold the
//! number of ids that follow.
//!
//! ```text
//! membership  version u8 = 1 | voters u32 | voter id u64 ... | learners u32 | learner id u64 ...     (big endian)
//! change      version u8 = 1 | kind u8 (1 add learner, 2 promote, 3 remove) | replica id u64
//! ```
//! One replica changes at a time, without joint consensus: add a learner, let it catch up, promote it, then remove the
//! replica that it replaces.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flowstone_protocol::ReplicaId;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState};

const VERSION: u8 = 1;

/// Members of a Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    /// Replicas that vote.
    pub voters: Vec<ReplicaId>,
    /// Replicas that copy the log but do not vote.
    pub learners: Vec<ReplicaId>,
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
    /// Returns the membership of a Raft group with `replica` as its only voter.
    pub fn alone(replica: ReplicaId) -> Self {
        Self { voters: vec![replica], learners: Vec::new() }
    }

    /// Returns whether `replica` is the only voter.
    pub fn is_only_voter(&self, replica: ReplicaId) -> bool {
        self.voters == [replica]
    }

    /// Returns whether `replica` is a member.
    pub fn contains(&self, replica: ReplicaId) -> bool {
        self.voters.contains(&replica) || self.learners.contains(&replica)
    }

    /// Returns whether `replica` is the only member.
    pub fn is_alone(&self, replica: ReplicaId) -> bool {
        self.is_only_voter(replica) && self.learners.is_empty()
    }

    /// Returns the membership that results from applying `change`, exactly as the Raft crate would compute it.
    pub(crate) fn after(&self, change: MembershipChange) -> Self {
        let (MembershipChange::AddLearner(replica)
        | MembershipChange::Promote(replica)
        | MembershipChange::Remove(replica)) = change;
        let without =
            |members: &[ReplicaId]| -> Vec<_> { members.iter().copied().filter(|&other| other != replica).collect() };
        let mut next = Self { voters: without(&self.voters), learners: without(&self.learners) };
        match change {
            MembershipChange::AddLearner(_) => next.learners.push(replica),
            MembershipChange::Promote(_) => next.voters.push(replica),
            MembershipChange::Remove(_) => {}
        }
        next.voters.sort_unstable();
        next.learners.sort_unstable();
        next
    }

    /// Serializes the Raft group's lists of voters and learners.
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(9 + 8 * (self.voters.len() + self.learners.len()));
        bytes.put_u8(VERSION);
        for members in [&self.voters, &self.learners] {
            bytes.put_u32(members.len() as u32);
            for member in members {
                bytes.put_u64(member.get());
            }
        }
        bytes.freeze()
    }

    /// Decodes members from the bytes of [`Membership::encode`].
    ///
    /// # Errors
    /// The bytes are not a valid membership.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, MembershipError> {
        let length = MembershipError::Length(bytes.len());
        version(&mut bytes, length)?;
        let mut lists = [Vec::new(), Vec::new()];
        for members in &mut lists {
            let count = bytes.try_get_u32().map_err(|_| length)? as usize;
            if bytes.len() / 8 < count {
                return Err(length);
            }
            members.extend((0..count).map(|_| ReplicaId::new(bytes.get_u64())));
        }
        if !bytes.is_empty() {
            return Err(length);
        }
        let [voters, learners] = lists;
        Ok(Self { voters, learners })
    }

    pub(crate) fn to_raft(&self) -> ConfState {
        let ids = |members: &[ReplicaId]| members.iter().map(|member| member.get()).collect::<Vec<_>>();
        ConfState::from((ids(&self.voters), ids(&self.learners)))
    }

    pub(crate) fn from_raft(state: &ConfState) -> Self {
        // The crate keeps them in hash sets. They are sorted so that all replicas store the same bytes.
        let ids = |members: &[u64]| {
            let mut ids: Vec<_> = members.iter().copied().map(ReplicaId::new).collect();
            ids.sort_unstable();
            ids
        };
        Self { voters: ids(&state.voters), learners: ids(&state.learners) }
    }
}

/// Change of one member of a Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipChange {
    /// Add the replica as a learner.
    AddLearner(ReplicaId),
    /// Make the learner a voter.
    Promote(ReplicaId),
    /// Remove the replica. Its id is never reused.
    Remove(ReplicaId),
}

impl MembershipChange {
    /// Encodes the change as the payload of a membership control batch.
    pub fn encode(self) -> Bytes {
        let (kind, replica) = match self {
            Self::AddLearner(replica) => (1, replica),
            Self::Promote(replica) => (2, replica),
            Self::Remove(replica) => (3, replica),
        };
        let mut bytes = BytesMut::with_capacity(10);
        bytes.put_u8(VERSION);
        bytes.put_u8(kind);
        bytes.put_u64(replica.get());
        bytes.freeze()
    }

    /// Decodes a change from the bytes of [`MembershipChange::encode`].
    ///
    /// # Errors
    /// The bytes are not a valid change.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, MembershipError> {
        let length = MembershipError::Length(bytes.len());
        version(&mut bytes, length)?;
        if bytes.len() != 9 {
            return Err(length);
        }
        let kind = bytes.get_u8();
        let replica = ReplicaId::new(bytes.get_u64());
        match kind {
            1 => Ok(Self::AddLearner(replica)),
            2 => Ok(Self::Promote(replica)),
            3 => Ok(Self::Remove(replica)),
            kind => Err(MembershipError::Kind(kind)),
        }
    }

    pub(crate) fn to_raft(self) -> ConfChangeV2 {
        let (kind, replica) = match self {
            Self::AddLearner(replica) => (ConfChangeType::AddLearnerNode, replica),
            Self::Promote(replica) => (ConfChangeType::AddNode, replica),
            Self::Remove(replica) => (ConfChangeType::RemoveNode, replica),
        };
        let mut single = ConfChangeSingle::default();
        single.set_change_type(kind);
        single.node_id = replica.get();
        let mut change = ConfChangeV2::default();
        change.set_changes(vec![single].into());
        change
    }
}

fn version(bytes: &mut &[u8], length: MembershipError) -> Result<(), MembershipError> {
    match bytes.try_get_u8().map_err(|_| length)? {
        VERSION => Ok(()),
        other => Err(MembershipError::Version(other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_and_changes_survive_encoding() {
        let id = ReplicaId::new;
        for membership in [
            Membership::default(),
            Membership::alone(id(u64::MAX)),
            Membership { voters: vec![id(1), id(2), id(3)], learners: vec![id(4)] },
        ] {
            let bytes = membership.encode();
            assert_eq!(Membership::decode(&bytes), Ok(membership));
            for cut in 0..bytes.len() {
                assert!(Membership::decode(&bytes[..cut]).is_err(), "cut at {cut}");
            }
        }
        for change in
            [MembershipChange::AddLearner(id(7)), MembershipChange::Promote(id(8)), MembershipChange::Remove(id(9))]
        {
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
        assert_eq!(Membership::decode(&[2]), Err(MembershipError::Version(2)));
        assert_eq!(MembershipChange::decode(&[1, 9, 0, 0, 0, 0, 0, 0, 0, 1]), Err(MembershipError::Kind(9)));
    }
}
