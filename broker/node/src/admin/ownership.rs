//! The rights over ACLs of a caller who owns a space, and lacks the permission on the cluster. Also the calls that need
//! a further permission because of a space.

use std::sync::Arc;

use flowstone_coordination::access::{AccessRules, Acl};
use flowstone_protocol::{Error, pb};

use crate::access::{Caller, Operation, Resource};
use crate::node::Node;

/// Checks that the caller may bring back the deleted topic or queue `old` under `new_name`. If that lies outside its
/// space, the space loses it for good. So the permission to read, which a team gives to others, is not enough.
///
/// # Errors
/// `PERMISSION_DENIED`.
pub fn check_may_leave_space(node: &Node, caller: &Caller, old: Resource<'_>, new_name: &str) -> Result<(), Error> {
    let left = node.table.with(|table| {
        let space = table.spaces().of(old.to_pb().1)?;
        table.spaces().of(new_name).is_none_or(|new| new.name != space.name).then(|| space.name.clone())
    });
    let Some(space) = left else { return Ok(()) };
    caller.check(Operation::Delete, old).map_err(|mut denial| {
        denial.message = format!("the new name lies outside the space `{space}`, and {}", denial.message);
        denial
    })
}

/// Checks that the caller may give the topic `name` a `total` of partitions. The controller refuses no mirror topic, so
/// it takes more than owning the space to let one grow beyond the space's limit.
///
/// # Errors
/// `PERMISSION_DENIED`.
pub(super) fn check_may_outgrow_space(node: &Node, caller: &Caller, name: &str, total: i32) -> Result<(), Error> {
    let outgrown = node.table.with(|table| {
        let topic = table.topic_named(name).filter(|topic| topic.live_mirror().is_some())?;
        let added = u64::try_from(total).ok()?.saturating_sub(topic.partitions.len() as u64);
        let space = table.space_of_topic(name).filter(|_| added > 0)?;
        (table.partitions_in(space) + added > space.limits.partitions?).then(|| space.name.clone())
    });
    let Some(space) = outgrown else { return Ok(()) };
    caller.check(Operation::Create, Resource::Cluster).map_err(|mut denial| {
        denial.message =
            format!("the mirror topic would bring space `{space}` above its partitions, and {}", denial.message);
        denial
    })
}

/// A caller who is confined to its spaces, with the rules of one moment. The controller checks each change again.
#[derive(Debug)]
pub struct Ownership<'a> {
    caller: &'a Caller,
    rules: Arc<AccessRules>,
}

impl<'a> Ownership<'a> {
    /// Returns `None` unless the caller owns a space, and is refused `operation` on the cluster.
    pub fn confining(node: &Node, caller: &'a Caller, operation: Operation) -> Option<Self> {
        Self::of(node, caller, operation).filter(|_| !caller.may(operation, Resource::Cluster))
    }

    /// As [`Self::confining`], but also while missing permissions are only recorded.
    pub(super) fn of(node: &Node, caller: &'a Caller, operation: Operation) -> Option<Self> {
        caller.acts_as_owner(operation).then(|| Self { caller, rules: node.access.rules() })
    }

    /// Returns whether all that `acl` can match lies in one of the caller's spaces.
    pub fn covers(&self, acl: &pb::Acl) -> bool {
        Acl::from_pb(acl).is_ok_and(|acl| self.rules.owns_acl(self.caller.principals(), &acl))
    }

    /// Returns whether an ACL with this name could lie in one of the caller's spaces, whatever its type of resource.
    pub fn covers_name(&self, name: &str) -> bool {
        name != "*" && self.rules.owns_resource(self.caller.principals(), Resource::Group(name))
    }

    /// Checks that the caller may add `acl`.
    ///
    /// # Errors
    /// `INVALID_REQUEST` or `PERMISSION_DENIED`.
    pub fn check_adds(&self, acl: &pb::Acl) -> Result<(), Error> {
        self.rules.check_owner_adds(self.caller.principals(), &Acl::from_pb(acl)?)
    }

    /// Checks that the caller may remove `acl`.
    ///
    /// # Errors
    /// `INVALID_REQUEST` or `PERMISSION_DENIED`.
    pub fn check_removes(&self, acl: &pb::Acl) -> Result<(), Error> {
        self.rules.check_owner_removes(self.caller.principals(), &Acl::from_pb(acl)?)
    }

    pub(super) fn check(&self, request: &pb::AlterAclsRequest) -> Result<(), Error> {
        request.add.iter().try_for_each(|acl| self.check_adds(acl))?;
        request.remove.iter().try_for_each(|acl| self.check_removes(acl))
    }
}
