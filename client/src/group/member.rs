//! Identifies the consumer group member that received a batch. A transaction needs this member to commit the batch's
//! offsets.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::membership::Part;
use super::shared::SharedMember;
use crate::cluster::coordinator::Coordinator;
use crate::error::Result;

/// The group member that received a batch. A transaction needs it to commit the batch's offsets.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    shared: Arc<SharedMember>,
    coordinator: Arc<Coordinator>,
    /// Serial number that the partition's assignment had when the record batch was fetched. A partition gets a new
    /// serial number each time it is assigned to this member.
    serial: u64,
}

impl Member {
    pub(super) fn new(shared: Arc<SharedMember>, coordinator: Arc<Coordinator>, serial: u64) -> Self {
        Self { shared, coordinator, serial }
    }

    /// Returns the name of the consumer group, and this member's id in that group.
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

    /// Returns the serial number that the batch's partition had when this member fetched the batch. A partition gets a
    /// new serial number each time it is assigned to the member.
    pub(crate) fn serial(&self) -> u64 {
        self.serial
    }

    /// Returns the member's id and epoch if the member still owns all partitions in `parts`. Returns `None` if the
    /// member has lost one of them, even if it got that partition back later.
    ///
    /// `parts` pairs each partition with the serial number of its assignment to this member.
    pub(crate) fn owner<'a>(&self, parts: impl IntoIterator<Item = (&'a Part, u64)>) -> Option<(String, i32)> {
        let state = self.shared.state();
        let owned = parts.into_iter().all(|(part, serial)| state.owns(part, serial));
        owned.then(|| (state.membership.member_id().to_owned(), state.membership.epoch()))
    }

    /// Stops the group member from committing this partition's offsets itself, because transactions commit them from
    /// now on.
    pub(crate) fn in_transactions(&self, part: &Part) {
        self.shared.state().in_transactions(part);
    }

    /// Keeps other transactions from committing past the batch that ends at `end`, until one has committed that batch.
    pub(crate) fn consumed(&self, part: &Part, end: i64) {
        self.shared.state().consumed(part, self.serial, end);
    }

    /// Fails if a transaction that commits `offset` would skip the batch of another one. `batch_ends` has the end
    /// offsets of its own batches.
    pub(crate) fn check_none_skipped(&self, part: &Part, offset: i64, batch_ends: &BTreeSet<i64>) -> Result<()> {
        self.shared.state().check_none_skipped(part, offset, batch_ends)
    }

    /// Notes that a transaction has committed `offset`, for the assignment numbered `serial`.
    pub(crate) fn committed(&self, part: &Part, serial: u64, offset: i64) {
        self.shared.state().committed_in_transaction(part, serial, offset);
    }
}
