//! The requests that create and change a space.

use flowstone_protocol::pb;

use super::description::Space;
use super::limits::{Limit, Limits};
use crate::security::principal;

/// Request to create a space; by default without an owner, limits or rules.
#[derive(Clone, Debug)]
pub struct NewSpace {
    pub(crate) space: Space,
    pub(super) validate_only: bool,
}

/// Request to change a space. What it does not name stays as it is.
#[derive(Clone, Debug)]
pub struct AlterSpace {
    /// The request, without the limits that are set.
    request: pb::AlterSpaceRequest,
    set: Limits,
}

impl NewSpace {
    /// Creates a request for a space of the names that begin with `prefix`. The empty prefix stands for all names outside
    /// the other spaces.
    pub fn new(name: impl Into<String>, prefix: impl Into<String>) -> Self {
        Space { name: name.into(), prefix: prefix.into(), ..Space::default() }.into()
    }

    /// Adds a further prefix.
    #[must_use]
    pub fn add_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.space.more_prefixes.push(prefix.into());
        self
    }

    /// Sets who may do everything in the space: `Role:NAME`, `Group:NAME`, or the name of a user.
    #[must_use]
    pub fn owner(mut self, owner: impl AsRef<str>) -> Self {
        self.space.owner = Some(principal(owner.as_ref()));
        self
    }

    /// Sets a limit.
    #[must_use]
    pub fn limit(mut self, limit: Limit, value: u64) -> Self {
        self.space.limits.set(limit, Some(value));
        self
    }

    /// Adds a rule for the space's topics: `KEY=VALUE`, `KEY<=VALUE` or `KEY>=VALUE`. The key is `replicas`, `partitions`
    /// or a setting of topics.
    #[must_use]
    pub fn require(mut self, rule: impl Into<String>) -> Self {
        self.space.rules.push(rule.into());
        self
    }

    /// Sets whether to only check the request.
    #[must_use]
    pub fn validate_only(mut self, validate_only: bool) -> Self {
        self.validate_only = validate_only;
        self
    }
}

impl From<Space> for NewSpace {
    /// Creates a request for an equal space, such as in another cluster.
    fn from(space: Space) -> Self {
        Self { space, validate_only: false }
    }
}

impl AlterSpace {
    /// Creates a request that changes nothing in the space `name`.
    pub fn new(name: impl Into<String>) -> Self {
        Self { request: pb::AlterSpaceRequest { name: name.into(), ..Default::default() }, set: Limits::default() }
    }

    /// Replaces all prefixes. Nothing is renamed: what lacks the new prefix leaves the space.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.request.prefix = Some(prefix.into());
        self
    }

    /// Adds a further prefix, after [`prefix`](Self::prefix) has replaced the present ones if that is set.
    #[must_use]
    pub fn add_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.request.add_prefixes.push(prefix.into());
        self
    }

    /// Sets whether the owner takes over what a former one has left: a new owner gets the space's users and permissions,
    /// and a new prefix may have topics and queues of another owner.
    #[must_use]
    pub fn take_over(mut self, takes_over: bool) -> Self {
        self.request.takes_over = takes_over;
        self
    }

    /// Replaces the owner, as in [`NewSpace::owner`]. The users and permissions that the former one has made end.
    #[must_use]
    pub fn owner(mut self, owner: impl AsRef<str>) -> Self {
        self.request.owner = Some(principal(owner.as_ref()));
        self
    }

    /// Leaves the space without an owner.
    #[must_use]
    pub fn without_owner(mut self) -> Self {
        self.request.owner = Some(String::new());
        self
    }

    /// Sets a limit, or removes it with `None`.
    #[must_use]
    pub fn limit(mut self, limit: Limit, value: impl Into<Option<u64>>) -> Self {
        let value = value.into();
        self.set.set(limit, value);
        self.request.unset.retain(|number| *number != limit.number());
        self.request.unset.extend(value.is_none().then(|| limit.number()));
        self
    }

    /// Adds a rule, as in [`NewSpace::require`]. It replaces a rule with the same key and comparison.
    #[must_use]
    pub fn require(mut self, rule: impl Into<String>) -> Self {
        self.request.add_rules.push(rule.into());
        self
    }

    /// Removes a rule. A key alone, such as `replicas`, removes all rules on it. Rules are removed before any is added.
    #[must_use]
    pub fn remove_rule(mut self, rule_or_key: impl Into<String>) -> Self {
        self.request.remove_rules.push(rule_or_key.into());
        self
    }

    /// Sets whether to remove all rules, except those that this request adds.
    #[must_use]
    pub fn clear_rules(mut self, clear_rules: bool) -> Self {
        self.request.clear_rules = clear_rules;
        self
    }

    /// Sets whether to only check the request.
    #[must_use]
    pub fn validate_only(mut self, validate_only: bool) -> Self {
        self.request.validate_only = validate_only;
        self
    }

    pub(crate) fn into_pb(self) -> pb::AlterSpaceRequest {
        pb::AlterSpaceRequest { set: Some(self.set.to_pb()), ..self.request }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_word_on_a_limit_counts() {
        let change = AlterSpace::new("ads").limit(Limit::Groups, None).limit(Limit::Groups, Some(5));
        let request = change.limit(Limit::DiskBytes, Some(9)).limit(Limit::DiskBytes, None).into_pb();
        assert_eq!(request.set, Some(pb::SpaceLimits { groups: Some(5), ..Default::default() }));
        assert_eq!(request.unset, [Limit::DiskBytes.number()]);
    }
}
