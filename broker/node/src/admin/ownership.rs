//! The rights over ACLs of a caller who owns a space, and lacks the permission on the cluster.

use std::sync::Arc;

use flowstone_coordination::access::{AccessRules, Acl};
use flowstone_protocol::{Error, pb};

use crate::access::{Caller, Operation, Resource};
use crate::node::Node;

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
