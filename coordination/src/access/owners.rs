//! Decides which resources and ACLs lie in a space, and what its owner may do with the ACLs.

use flowstone_protocol::{Error, ErrorCode, pb};

use super::acl::{Acl, WILDCARD};
use super::names::{ANONYMOUS, ROLE};
use super::resource::Resource;
use super::rules::{AccessRules, Owner};
use crate::internal_topics::{InternalTopic, USAGE_TOPIC};

/// Number of ACLs in a space from which its owner can add no more. Without it, one owner could use up the cluster's.
pub(super) const SPACE_ACLS_MAX: usize = 1_000;
/// All internal topics have names that begin with this.
const INTERNAL_PREFIX: &str = "__";

impl AccessRules {
    /// Returns whether a user, one of its groups or one of its roles owns the space `name`.
    pub fn owns(&self, principals: &[String], name: &str) -> bool {
        self.owners.values().any(|owner| owner.space == name && self.is_owner(principals, owner))
    }

    pub fn owns_a_space(&self, principals: &[String]) -> bool {
        self.owners.values().any(|owner| self.is_owner(principals, owner))
    }

    /// Returns whether an administrator has made `user` known: it is stored and no user of a space, owns a space, or has
    /// an ACL that no owner of a space could have added.
    pub fn knows_user(&self, user: &str) -> bool {
        let is_of_administrator = |acl: &Acl| self.owner_of_acl(acl).is_none_or(|owner| owner.principal.is_empty());
        self.principal(user).is_some_and(|stored| !stored.is_of_space())
            || self.owners.values().any(|owner| owner.principal == user)
            || self.acls.of(user).is_some_and(|acls| acls.iter().any(is_of_administrator))
    }

    /// Returns whether all that `acl` can match lies in one space, which `principals` own.
    pub fn owns_acl(&self, principals: &[String], acl: &Acl) -> bool {
        self.owner_of_acl(acl).is_some_and(|owner| self.is_owner(principals, owner))
    }

    /// Returns whether `resource` lies in a space that `principals` own.
    pub fn owns_resource(&self, principals: &[String], resource: Resource<'_>) -> bool {
        self.owner_of(resource).is_some_and(|owner| self.is_owner(principals, owner))
    }

    /// Returns the name of the space of `resource`, and its owner. That is empty if the space has none.
    pub fn space_of(&self, resource: Resource<'_>) -> Option<(&str, &str)> {
        self.owner_of(resource).map(|owner| (owner.space.as_str(), owner.principal.as_str()))
    }

    /// Checks that `principals` may add `acl` as the owner of a space.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`.
    pub fn check_owner_adds(&self, principals: &[String], acl: &Acl) -> Result<(), Error> {
        self.check_owns_acl(principals, acl)?;
        if acl.principal == ANONYMOUS && !acl.denies {
            // With one such ACL, the brokers no longer turn away the clients that have not logged in.
            return Err(refusal(acl, "it would open the whole cluster's door to clients without a login"));
        }
        Ok(())
    }

    /// Checks that `principals` may remove `acl` as the owner of a space.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`.
    pub fn check_owner_removes(&self, principals: &[String], acl: &Acl) -> Result<(), Error> {
        self.check_owns_acl(principals, acl)?;
        if acl.denies && self.acls.contains(acl) && !self.owners_denials.contains(acl) {
            return Err(refusal(acl, "it is an administrator's denial"));
        }
        Ok(())
    }

    /// Checks that no space has too many ACLs once an owner has added and removed these.
    pub(super) fn check_space_counts<'a>(
        &self,
        added: impl Iterator<Item = &'a Acl>,
        removed: impl Iterator<Item = &'a Acl>,
    ) -> Result<(), Error> {
        let mut growth = std::collections::BTreeMap::<&str, isize>::new();
        for (acl, step) in added.map(|acl| (acl, 1)).chain(removed.map(|acl| (acl, -1))) {
            if let Some(owner) = self.owner_of_acl(acl) {
                *growth.entry(&owner.space).or_default() += step;
            }
        }
        for (space, more) in growth.into_iter().filter(|(_, more)| *more > 0) {
            let present = self.acls().filter(|acl| self.owner_of_acl(acl).is_some_and(|it| it.space == space));
            let count = present.count() + more.unsigned_abs();
            if count > SPACE_ACLS_MAX {
                let text = format!(
                    "space `{space}` would have {count} ACLs, and its owner may make {SPACE_ACLS_MAX}; replace some \
                     by a prefix or a role"
                );
                return Err(Error::new(ErrorCode::PolicyViolation, text));
            }
        }
        Ok(())
    }

    /// Returns the ACLs that allow something both in the space with `prefix` and outside it.
    pub fn acls_reaching_into<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Acl> {
        let is_wider = move |acl: &Acl| match acl.is_prefix {
            true => acl.name.len() < prefix.len() && prefix.starts_with(&acl.name),
            false => acl.name == WILDCARD,
        };
        self.acls().filter(move |acl| !acl.denies && is_wider(acl))
    }

    /// Returns the other ACLs that apply to names with `prefix`: those that lie within it, and wider denials.
    pub fn acls_within<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Acl> {
        let is_wider =
            move |acl: &Acl| if acl.is_prefix { prefix.starts_with(&acl.name) } else { acl.name == WILDCARD };
        self.acls().filter(move |acl| acl.name.starts_with(prefix) || (acl.denies && is_wider(acl)))
    }

    fn check_owns_acl(&self, principals: &[String], acl: &Acl) -> Result<(), Error> {
        match self.owns_acl(principals, acl) {
            true => Ok(()),
            false => Err(refusal(acl, "it can match names outside the spaces that this user owns")),
        }
    }

    pub(super) fn is_owner(&self, principals: &[String], owner: &Owner) -> bool {
        let is_named = match owner.principal.strip_prefix(ROLE) {
            Some(role) => self.has_role(principals, role),
            None => !owner.principal.is_empty() && principals.contains(&owner.principal),
        };
        is_named && !self.is_disabled(principals)
    }

    /// The subjects `T-key` and `T-value` belong to the space of the topic `T`, since they also follow its ACLs.
    fn owner_of(&self, resource: Resource<'_>) -> Option<&Owner> {
        let resource = resource.topic_of_subject().map_or(resource, Resource::Topic);
        let name = resource.to_pb().1;
        let is_awaited = matches!(resource, Resource::Topic(_)) && awaited_topics().contains(&name);
        if name.is_empty() || is_awaited || self.is_internal(resource) {
            return None;
        }
        let found =
            if matches!(resource, Resource::Group(_)) { self.owners.of_group(name) } else { self.owners.of(name) };
        found.map(|(_, owner)| owner)
    }

    pub(super) fn owner_of_acl(&self, acl: &Acl) -> Option<&Owner> {
        let name = acl.name.as_str();
        if !acl.is_prefix {
            return self.owner_of(Resource::from_pb(acl.resource_type, name).filter(|_| name != WILDCARD)?);
        }
        let is_group = acl.resource_type == pb::ResourceType::Group;
        let (_, owner) = if is_group { self.owners.of_all_groups(name) } else { self.owners.of_all(name) }?;
        let stays_inside = match acl.resource_type {
            // Only a prefix that denies applies to internal topics.
            pb::ResourceType::Topic if acl.denies => {
                !(name.starts_with(INTERNAL_PREFIX) || INTERNAL_PREFIX.starts_with(name))
            }
            pb::ResourceType::Topic => !awaited_topics().iter().any(|topic| topic.starts_with(name)),
            pb::ResourceType::Subject => {
                subjects_of_shorter_topics(name).all(|it| self.owner_of(Resource::Subject(&it)) == Some(owner))
            }
            pb::ResourceType::Group | pb::ResourceType::TransactionalId => true,
            pb::ResourceType::Cluster | pb::ResourceType::Unspecified => false,
        };
        stays_inside.then_some(owner)
    }
}

/// Returns the names that are internal only once the cluster has created their topics. Nobody owns them before that
/// either: an owner could take the name, or leave an ACL that opens the topic later.
fn awaited_topics() -> [&'static str; 2] {
    [InternalTopic::Schemas.name(), USAGE_TOPIC]
}

/// Returns the subjects that begin with `prefix` although their topics do not: `ads-` has `ads-key` of the topic `ads`.
fn subjects_of_shorter_topics(prefix: &str) -> impl Iterator<Item = String> {
    ["-key", "-value"].into_iter().flat_map(move |suffix| {
        let topics = (1..=suffix.len()).filter_map(move |length| prefix.strip_suffix(&suffix[..length]));
        topics.map(move |topic| format!("{topic}{suffix}"))
    })
}

fn refusal(acl: &Acl, why: &str) -> Error {
    let text = format!("the owner of a space may not change the ACL \"{acl}\", because {why}; ask an administrator");
    Error::new(ErrorCode::PermissionDenied, text)
}
