//! Applies the quota `controller_mutation_rate` to creating, growing and deleting topics (KIP-599).
//!
//! A change of any size is let through while the quota is not in debt. It is charged before it is made, so that changes
//! that run side by side cannot all pass, and is given back if it fails.

use std::time::Duration;

use flowstone_protocol::{Error, ErrorCode, TopicId, pb};

use super::topics;
use crate::access::{Caller, Load, Operation, Resource, Usage};
use crate::node::Node;

/// Most partitions that one change counts. An absurd request would otherwise hold up all others until it has failed.
const PARTITIONS_MAX: usize = 10_000;

/// A change of the number of partitions.
#[derive(Clone, Copy, Debug)]
pub enum Mutation<'a> {
    /// 0 partitions stand for the cluster's default.
    Create {
        name: &'a str,
        partitions: i32,
    },
    Grow {
        name: &'a str,
        total: i32,
    },
    Delete(&'a str),
    DeleteById(TopicId),
}

/// What happens to a change while the quota is in debt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Excess {
    Refused,
    /// For clients that know no such refusal. They pause afterwards.
    Allowed,
}

/// What a change has been charged. The default is nothing, as for a dry run.
#[derive(Debug, Default)]
#[must_use = "the charge for a failed change must be given back"]
pub struct Charge(Option<(Caller, Load)>);

impl Charge {
    /// Returns the change's `result`, and gives the charge back if that is an error.
    pub fn settle<T, E>(self, result: Result<T, E>) -> Result<T, E> {
        if let (Some((caller, load)), Err(_)) = (&self.0, &result) {
            caller.refund(load);
        }
        result
    }
}

impl Mutation<'_> {
    /// Charges the change to the caller's quota.
    ///
    /// # Errors
    /// `OVERLOADED` if the quota is in debt, and `excess` is refused.
    pub fn charge(self, node: &Node, caller: &Caller, excess: Excess) -> Result<Charge, Error> {
        let Some(rate) = caller.limit(Usage::Mutations) else { return Ok(Charge::default()) };
        let Some(partitions @ 1..) = self.partitions(node, caller) else { return Ok(Charge::default()) };
        let owed = owed(caller);
        if excess == Excess::Refused && !owed.is_zero() {
            let message = format!(
                "the quota of {rate} created or deleted partitions per second is used up; try again in {} s, or raise \
                 it with `flowstone quota set --mutation-rate`",
                owed.as_millis().div_ceil(1_000)
            );
            return Err(Error::new(ErrorCode::Overloaded, message));
        }
        let load = Load::new(Usage::Mutations, partitions.min(PARTITIONS_MAX));
        caller.charge(&load);
        Ok(Charge(Some((caller.clone(), load))))
    }

    /// Returns how many partitions the change creates or deletes. Returns `None` if it is going to fail for its name or
    /// for a permission, so that the client gets that error.
    fn partitions(self, node: &Node, caller: &Caller) -> Option<usize> {
        node.table.with(|table| {
            let (operation, name, count) = match self {
                Self::Create { name, .. } if table.topic_named(name).is_some() => return None,
                Self::Create { name, partitions } => {
                    let count = if partitions == 0 { table.config().partitions() } else { partitions };
                    (Operation::Create, name, usize::try_from(count).ok()?)
                }
                Self::Grow { name, total } => {
                    let has = table.topic_named(name)?.partitions.len();
                    (Operation::Alter, name, usize::try_from(total).ok()?.checked_sub(has)?)
                }
                Self::Delete(name) => (Operation::Delete, name, table.topic_named(name)?.partitions.len()),
                Self::DeleteById(id) => {
                    let topic = table.topic(id)?;
                    (Operation::Delete, topic.name.as_str(), topic.partitions.len())
                }
            };
            caller.may(operation, Resource::Topic(name)).then_some(count)
        })
    }
}

/// Returns the time until the caller's quota lets changes through again.
pub fn owed(caller: &Caller) -> Duration {
    caller.owed(&Load::new(Usage::Mutations, 0))
}

/// Calls [`topics::create`] within the caller's quota.
pub async fn create(
    node: &Node,
    caller: &Caller,
    request: pb::CreateTopicRequest,
) -> Result<pb::CreateTopicResponse, Error> {
    let mutation = Mutation::Create { name: &request.name, partitions: request.partitions };
    let charge =
        if request.validate_only { Charge::default() } else { mutation.charge(node, caller, Excess::Refused)? };
    charge.settle(topics::create(node, caller, request).await)
}

/// Calls [`topics::alter`] within the caller's quota. A mirror topic that follows its source is not counted.
pub async fn alter(
    node: &Node,
    caller: &Caller,
    request: pb::AlterTopicRequest,
) -> Result<pb::AlterTopicResponse, Error> {
    let mutation = Mutation::Grow { name: &request.name, total: request.partitions };
    let is_free = request.validate_only || !request.mirror.is_empty();
    let charge = if is_free { Charge::default() } else { mutation.charge(node, caller, Excess::Refused)? };
    charge.settle(topics::alter(node, caller, request).await)
}

/// Calls [`topics::delete`] within the caller's quota.
pub async fn delete(
    node: &Node,
    caller: &Caller,
    request: pb::DeleteTopicRequest,
) -> Result<pb::DeleteTopicResponse, Error> {
    let charge = Mutation::Delete(&request.name).charge(node, caller, Excess::Refused)?;
    charge.settle(topics::delete(node, caller, request).await)
}
