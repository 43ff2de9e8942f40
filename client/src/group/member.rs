//! A reference to the group member that received a batch. A transaction uses it to commit the batch's offsets.

use std::sync::Arc;

use super::membership::Part;
use super::shared::SharedMember;
use crate::coordinator::Coordinator;

/// The group member that received a batch. A transaction needs it to commit the batch's offsets.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    shared: Arc<SharedMember>,
    coordinator: Arc<Coordinator>,
    /// Number of the partition's assignment to this member at the time the batch was fetched. The partition gets a new
    /// number each time it is assigned to this member.
    serial: u64,
}

impl Member {
    pub(super) fn new(shared: Arc<SharedMember>, coordinator: Arc<Coordinator>, serial: u64) -> Self {
        Self { shared, coordinator, serial }
    }

    /// Returns the group's name and the member's id.
    pub(crate) fn name(&self) -> (String, String) {
        let membership = &self.shared.state().membership;
        (membership.group().to_owned(), membership.member_id().to_owned())
    }

    pub(crate) fn coordinator(&self) -> Arc<Coordinator> {
        self.coordinator.clone()
    }

    /// Waits until the coordinator has answered all of this member's offset commits for the partition.
    pub(crate) async fn commits_answered(&self, part: &Part) {
        self.shared.commits_answered(part).await;
    }

    /// Returns the number that identifies the partition assignment under which the batch was fetched.
    pub(crate) fn serial(&self) -> u64 {
        self.serial
    }

    /// Returns the member's id and epoch if the member still owns all of `parts`. Each partition comes with the number
    /// that identifies one assignment of it to this member. Returns `None` if any partition was lost since that
    /// assignment, even if it was later assigned back.
    pub(crate) fn owner<'a>(&self, parts: impl IntoIterator<Item = (&'a Part, u64)>) -> Option<(String, i32)> {
        let state = self.shared.state();
        let owned = parts.into_iter().all(|(part, serial)| state.owns(part, serial));
        owned.then(|| (state.membership.member_id().to_owned(), state.membership.epoch()))
    }

    /// Excludes the partition from the member's own offset commits, because transactions commit its offsets from now
    /// on.
    pub(crate) fn in_transactions(&self, part: &Part) {
        self.shared.state().in_transactions(part);
    }
}
