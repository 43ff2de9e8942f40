//! [`Members`]: the members of the Raft group, as far as this replica knows them.

use flowstone_protocol::{ControlType, RaftIndex};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{EntryBody, Log, StorageError};

use crate::membership::{Membership, MembershipChange};

/// Members of the Raft group as of the last applied entry, and later changes that are known to be committed.
#[derive(Debug)]
pub(crate) struct Members {
    applied: Membership,
    /// Membership restored at startup, including the committed changes in the log that the replica has not applied yet.
    /// `None` if there were no such changes, or once the replica has applied them all.
    ahead: Option<Box<Ahead>>,
    /// Whether the log itself proves that the last membership change is committed, so that the replica still knows this
    /// after a restart.
    ///
    /// True if the last applied membership entry was a no-op, which leaves the members as they are. A leader proposes
    /// such an entry only after it has applied the previous change, so the no-op proves that this change is committed.
    /// See [`Members::open`].
    is_change_known: bool,
    /// Index of the last membership entry that was applied since the opening.
    changed_at: RaftIndex,
}

/// Membership that includes changes which are committed but not yet applied.
#[derive(Debug)]
struct Ahead {
    members: Membership,
    /// Index of the last committed change that `members` includes.
    up_to: RaftIndex,
}

impl Members {
    /// Creates the state from the Raft membership stored in the last checkpoint, without any later changes.
    pub(crate) fn of_checkpoint(applied: Membership) -> Self {
        Self { applied, ahead: None, is_change_known: false, changed_at: RaftIndex::new(0) }
    }

    /// Restores the Raft group's membership at startup. Starts from `applied`, the membership in the checkpoint, and
    /// adds all later membership changes in the log except the last one.
    ///
    /// The later changes are needed because a replica whose membership is more than one change out of date could help
    /// elect a second leader. The commit index is not stored, so it cannot show which changes are committed. However, a
    /// leader proposes a change only after applying the previous one, so all changes except the last are committed.
    pub(crate) fn open(log: &mut Log, applied: Membership) -> Result<Self, StorageError> {
        let mut members = Self::of_checkpoint(applied);
        let mut last = None;
        for index in log.checkpoint().applied.next().get()..=log.last_index().get() {
            let index = RaftIndex::new(index);
            if log.entry_meta(index)?.control != Some(ControlType::Membership) {
                continue;
            }
            if let Some(before) = last.replace(index)
                && let EntryBody::Control { payload, .. } = log.entry(before)?.body
                && let Ok(change) = MembershipChange::decode(&payload)
                && !is_injected(Bug::ForgetMembers)
            {
                members.know(before, &change);
            }
        }
        Ok(members)
    }

    /// Records a Raft membership change that is known to be committed, but that this replica has not applied yet.
    fn know(&mut self, index: RaftIndex, change: &MembershipChange) {
        self.ahead = Some(Box::new(Ahead { members: self.current().after(change), up_to: index }));
    }

    /// Returns the members that Raft uses now, including committed changes that are not applied yet.
    pub(crate) fn current(&self) -> &Membership {
        self.ahead.as_ref().map_or(&self.applied, |ahead| &ahead.members)
    }

    /// Returns the index of the change that has made the group joint, if it is committed but not applied.
    pub(crate) fn joint_committed_at(&self) -> Option<RaftIndex> {
        self.ahead.as_ref().filter(|ahead| ahead.members.is_joint()).map(|ahead| ahead.up_to)
    }

    /// Returns the members as of the last applied entry. Checkpoints store these.
    pub(crate) fn applied(&self) -> &Membership {
        &self.applied
    }

    /// Returns whether the last membership change is known to be committed. See
    /// [`crate::GroupStatus::change_is_known`].
    pub(crate) fn is_change_known(&self) -> bool {
        self.is_change_known
    }

    pub(crate) fn changed_at(&self) -> RaftIndex {
        self.changed_at
    }

    /// Applies a committed membership change. Returns whether the caller must also pass the change to Raft, which is
    /// unnecessary if the membership restored at startup already included it.
    pub(crate) fn apply(&mut self, index: RaftIndex, change: &MembershipChange) -> bool {
        let after = self.applied.after(change);
        self.is_change_known = after == self.applied;
        (self.applied, self.changed_at) = (after, index);
        let is_new = self.ahead.as_ref().is_none_or(|ahead| index > ahead.up_to);
        if self.ahead.as_ref().is_some_and(|ahead| index >= ahead.up_to) {
            self.ahead = None;
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::ReplicaId;

    use super::*;

    #[test]
    fn changes_known_at_the_opening_are_not_new_when_applied() {
        let [one, two] = [1, 2].map(ReplicaId::new);
        let index = RaftIndex::new;
        let mut members = Members::of_checkpoint(Membership::alone(one));
        members.know(index(5), &MembershipChange::AddLearner(two));
        members.know(index(7), &MembershipChange::Promote(two));
        assert_eq!(members.current().voters, [one, two]);
        assert_eq!(members.applied(), &Membership::alone(one));

        assert!(!members.apply(index(5), &MembershipChange::AddLearner(two)));
        assert_eq!(members.current().voters, [one, two], "Raft knows more than is applied");
        assert!(!members.apply(index(7), &MembershipChange::Promote(two)));
        assert_eq!(members.current(), members.applied());

        assert!(members.apply(index(9), &MembershipChange::Remove(one)));
        assert_eq!(members.current(), &Membership::alone(two));
        assert!(!members.is_change_known());
        assert!(members.apply(index(10), &MembershipChange::Remove(one)));
        assert!(members.is_change_known(), "the repetition changed nothing");
    }
}
