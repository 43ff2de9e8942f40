//! What the supervisor tells a worker: the tasks that it should have now.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use flowstone_client::{Lease, LeaseState};

use crate::engine::GroupPosition;
use crate::layout::TaskId;

/// A lease, with the group's position as far as this member knows it.
pub(super) struct Claim {
    pub(super) lease: Lease,
    pub(super) position: Mutex<GroupPosition>,
}

impl Claim {
    pub(super) fn new(lease: Lease, is_current: bool) -> Arc<Self> {
        Arc::new(Self { position: Mutex::new(GroupPosition { cursor: lease.committed(), is_current }), lease })
    }
}

/// The claims on all inputs of a task, in the order of its stage. A worker only follows a task that has none.
#[derive(Clone, Default)]
pub(super) struct Claims(pub(super) Vec<Arc<Claim>>);

impl Claims {
    pub(super) fn is_owner(&self) -> bool {
        !self.0.is_empty()
    }

    pub(super) fn is_lost(&self) -> bool {
        self.0.iter().any(|claim| claim.lease.state() == LeaseState::Lost)
    }
}

impl PartialEq for Claims {
    fn eq(&self, other: &Self) -> bool {
        self.0.iter().map(Arc::as_ptr).eq(other.0.iter().map(Arc::as_ptr))
    }
}

/// A worker commits a task that is no longer listed, and drops its claims. That releases the task's partitions.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Orders {
    pub(super) tasks: BTreeMap<TaskId, Claims>,
    pub(super) is_last: bool,
}
