//! Decides which users the owner of a space may create and change.
//!
//! The owner knows their passwords, so it has all that they have. Therefore it gets no name that means something to
//! others, and such a user has no role.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_protocol::{Error, ErrorCode, pb};

use super::acl::Acl;
use super::names::{UNKNOWN_GROUPS, USER, excerpt};
use super::principal::Principal;
use super::resource::is_in_topic_names;
use super::rules::{AccessRules, Owner};

/// Maximum number of users of one space. Without it, one owner could use up the cluster's.
pub(super) const SPACE_USERS_MAX: usize = 100;

impl AccessRules {
    /// Returns the name of the space whose owner has created `user`, such as `User:ads.billing`.
    pub fn space_of_user(&self, user: &str) -> Option<&str> {
        self.principal(user).filter(|stored| stored.is_of_space())?;
        self.owner_of_user(user).map(|owner| owner.space.as_str())
    }

    /// Checks that `login` may make these changes as the owner of spaces.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, or `POLICY_VIOLATION` if a space would have too many users.
    pub fn check_owner_changes(&self, login: &[String], changes: &[pb::PrincipalChange]) -> Result<(), Error> {
        let (mut seen, mut new) = (BTreeSet::new(), BTreeMap::<&str, usize>::new());
        for change in changes {
            let user = change.principal.as_str();
            let refusal = |why: &str| {
                let text =
                    format!("the owner of a space may not make this change of `{}`, because {why}", excerpt(user));
                Error::new(ErrorCode::PermissionDenied, text)
            };
            if !change.grant_roles.is_empty() || !change.revoke_roles.is_empty() {
                return Err(refusal("roles are for administrators; give the user ACLs instead"));
            }
            // A certificate or a token could have the same name, and only an administrator may shut that out.
            if change.disabled.is_some() {
                return Err(refusal(
                    "disabling and enabling are for administrators; replace its password, or delete it",
                ));
            }
            let owner = self.owner_of_user(user).filter(|owner| self.is_owner(login, owner)).ok_or_else(|| {
                refusal("its users have a prefix of the space, and then letters, digits, `.`, `_` and `-`; choose such a name, \
                     or ask an administrator")
            })?;
            // Each change is checked against the stored user, so it must not meet what an earlier one has left.
            if !seen.insert(user) {
                return Err(refusal("the request changes the user twice; send two requests"));
            }
            let is_new = self.principal(user).is_none();
            if self.space_of_user(user).is_none() && !(is_new && self.is_free(login, user)) {
                return Err(refusal("others have given that name a user, ACLs or quotas; choose another name"));
            }
            let creates = is_new && !change.delete && change.existence() != pb::Existence::Existing;
            if !change.remove_keys.is_empty() || (creates && change.set_keys.is_empty()) {
                return Err(refusal("users without a password are for administrators; give it a password"));
            }
            *new.entry(&owner.space).or_default() += usize::from(creates);
        }
        new.into_iter().try_for_each(|(space, new)| self.check_user_count(space, new))
    }

    /// Returns the users that the owner of `space` has created, sorted by name.
    pub fn users_of<'a>(&'a self, space: &'a str) -> impl Iterator<Item = (&'a str, &'a Principal)> {
        self.principals().filter(move |(name, user)| user.is_of_space() && self.space_of_user(name) == Some(space))
    }

    /// Returns the space in which a user could have this name. The empty prefix has none: it would have everybody's.
    pub(super) fn owner_of_user(&self, user: &str) -> Option<&Owner> {
        let name = user.strip_prefix(USER).filter(|name| name.chars().all(is_in_topic_names))?;
        self.owners.of_named(name).map(|(_, owner)| owner)
    }

    /// Notes that `login` has set a password of `user`, and so knows it. Who knew one that is gone is forgotten.
    pub(super) fn note_maker(&self, login: &[String], before: Option<&Principal>, user: &mut Principal) {
        let stays = |key: &pb::ScramKey| user.keys.contains(key) || user.old_keys.contains(key);
        if !before.into_iter().flat_map(|before| &before.keys).any(stays) {
            user.made_by.clear();
        }
        // A token can have hundreds of groups, of which few mean anything here.
        let is_named = |name: &str| self.principal(name).is_some() || self.acls.of(name).is_some();
        let matters = |name: &&String| name.starts_with(USER) || *name == UNKNOWN_GROUPS || is_named(name);
        user.made_by.extend(login.iter().filter(matters).cloned());
        user.made_by.sort_by_cached_key(|name| (name == UNKNOWN_GROUPS, name.clone()));
        user.made_by.dedup();
    }

    /// Returns whether the name `user` has nothing but the ACLs that `login` itself could have given to it.
    fn is_free(&self, login: &[String], user: &str) -> bool {
        let is_own = |acl: &Acl| {
            self.owns_acl(login, acl) && (self.is_owners_permission(acl) || self.owners_denials.contains(acl))
        };
        self.acls.of(user).is_none_or(|acls| acls.iter().all(is_own))
            && self.quotas_of(user).next().is_none()
            && self.owners.values().all(|owner| owner.principal != user)
    }

    fn check_user_count(&self, space: &str, new: usize) -> Result<(), Error> {
        if new == 0 || self.users_of(space).count() + new <= SPACE_USERS_MAX {
            return Ok(());
        }
        let text = format!("space `{space}` may have {SPACE_USERS_MAX} users of its own; delete some first");
        Err(Error::new(ErrorCode::PolicyViolation, text))
    }
}
