//! Decides what the deletion of a user removes, and whether its name stays revoked.
//!
//! A certificate or a token logs in without a stored user. So forgetting a user would lift all that has held such a
//! login back.

use flowstone_basics::levels::gates;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::{Error, ErrorCode};

use super::acl::Acl;
use super::copies::OWN;
use super::principal::Principal;
use super::quota::{Entity, Limits};
use super::records::{show_acls, show_quota};
use super::rules::AccessRules;

impl AccessRules {
    /// Returns what stays stored of `user` once it is deleted: its revoked name, or nothing.
    ///
    /// # Errors
    /// `UNSUPPORTED` if the deletion would lift a restriction, and the cluster cannot store revoked names yet.
    pub(super) fn left_after_deleting(
        &self,
        user: &str,
        stored: Option<&Principal>,
        feature_level: i32,
    ) -> Result<Option<Principal>, Error> {
        let is_restricted = self.is_restricted(user, stored);
        if gates::REVOKED_NAMES.is_open_at(feature_level) {
            let logs_in_otherwise = stored.is_some_and(|stored| stored.keys.is_empty());
            return Ok((is_restricted || logs_in_otherwise).then(Principal::revoked_name));
        }
        if !is_restricted {
            return Ok(None);
        }
        let message = format!(
            "`{user}` is disabled or has a denial or a quota, and below feature level {} its deletion would free a \
             certificate or token with that name; disable the user, and delete it once all brokers are upgraded",
            gates::REVOKED_NAMES
        );
        Err(Error::new(ErrorCode::Unsupported, message))
    }

    /// Returns whether something holds `user` back. For the user of a space, the denials of owners do not count: an
    /// owner could otherwise revoke any number of names.
    pub(super) fn is_restricted(&self, user: &str, stored: Option<&Principal>) -> bool {
        let roles = stored.into_iter().flat_map(|stored| &stored.roles);
        let mut acls = roles.filter_map(|role| self.acls.of_role(role)).chain(self.acls.of(user));
        let is_of_space = stored.is_some_and(Principal::is_of_space);
        let restricts = |acl: &Acl| acl.denies && !(is_of_space && self.owners_denials.contains(acl));
        stored.is_some_and(|stored| stored.disabled)
            || acls.any(|acls| acls.iter().any(restricts))
            || self.quotas_of(user).next().is_some()
    }

    /// Returns the records that remove the ACLs and quotas of `user`, so that no later user of that name gets them.
    pub(super) fn remove_rules_of(&self, user: &str) -> impl Iterator<Item = Kind> {
        let acls = self.acls.of(user).map(|acls| show_acls([], acls.iter(), OWN));
        acls.into_iter().chain(self.quotas_of(user).map(|entity| show_quota(&entity, Limits::default(), OWN)))
    }

    pub(super) fn quotas_of(&self, user: &str) -> impl Iterator<Item = Entity> {
        self.quotas.iter().map(|(entity, _)| entity).filter(move |entity| match entity {
            Entity::User(named) | Entity::Client { user: named, .. } => named == user,
            Entity::Address(_) => false,
        })
    }
}
