//! Adds the users, ACLs and quotas of a backup to those of the cluster that is being restored.

use flowstone_protocol::Offset;
use flowstone_protocol::internal::metadata_record::Record as Kind;

use super::principal::{OLD_VERSION, Principal};
use super::records::{show_decoy_key, show_principal, show_quota};
use super::rules::AccessRules;

/// Maximum number of principals, of ACLs and of quotas in the records of one command.
const STEP_MAX: usize = 1_000;

impl AccessRules {
    /// Returns records that add some of what `old` has and these rules lack; none if nothing is missing. `applied` is
    /// the offset of the last metadata record.
    ///
    /// Nothing is taken away: an existing user keeps its password and its roles, so no administrator is locked out.
    pub(crate) fn missing_from(&self, old: &Self, applied: Offset) -> Vec<Kind> {
        let decoy = old.decoy_key().filter(|_| self.decoy_key().is_none()).map(show_decoy_key);
        let marks = &old.copies;
        let principals = old.stored_principals().filter_map(|(name, old)| {
            let merged = match self.principal(name) {
                // A version of the old cluster could be given out again here.
                None => {
                    let credential_version = applied.next().get().unsigned_abs();
                    let old_version = if old.old_keys.is_empty() { 0 } else { credential_version | OLD_VERSION };
                    Principal { credential_version, old_version, ..old.clone() }
                }
                // Its owner would get the roles of a namesake.
                Some(own) if own.is_of_space() => return None,
                Some(own) if own.is_deleted || old.roles.iter().all(|role| own.roles.contains(role)) => return None,
                Some(own) => {
                    let mut roles = [&own.roles[..], &old.roles[..]].concat();
                    roles.sort_unstable();
                    roles.dedup();
                    Principal { roles, ..own.clone() }
                }
            };
            let marks = if self.principal(name).is_some() { &self.copies } else { marks };
            Some(show_principal(name, &merged, marks.principals.mirror(&name.to_owned())))
        });
        let acls = old.show_acls_as_marked(old.acls().filter(|acl| !self.acls.contains(acl)).take(STEP_MAX));
        let quotas = old.quotas.iter().filter(|(entity, _)| self.quotas.get(entity).is_empty());
        let quotas = quotas.map(|(entity, limits)| show_quota(&entity, limits, marks.quotas.mirror(&entity)));
        decoy.into_iter().chain(principals.take(STEP_MAX)).chain(acls).chain(quotas.take(STEP_MAX)).collect()
    }
}
