//! Finds the users and permissions that end when an owner loses names, so that no grant outlives its reason.

use flowstone_protocol::Offset;
use flowstone_protocol::internal::PrincipalRemoved;
use flowstone_protocol::internal::metadata_record::Record as Kind;

use super::acl::Acl;
use super::copies::OWN;
use super::principal::Principal;
use super::records::{show_acls, show_principal};
use super::rules::{AccessRules, Owner};

/// What a change of the spaces removes. Denials stay, since they protect records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndedGrants {
    /// Users of spaces, as `User:NAME`.
    pub users: Vec<String>,
    pub acls: Vec<Acl>,
}

impl AccessRules {
    /// Returns what ends if the spaces become those of `after`.
    pub(crate) fn ended_by(&self, after: &Self) -> EndedGrants {
        fn principal(owner: Option<&Owner>) -> &str {
            owner.map_or("", |owner| &owner.principal)
        }
        let users = self.principals().filter(|(name, user)| {
            user.is_of_space() && principal(self.owner_of_user(name)) != principal(after.owner_of_user(name))
        });
        let acls = self.acls().filter(|acl| {
            self.is_owners_permission(acl) && principal(self.owner_of_acl(acl)) != principal(after.owner_of_acl(acl))
        });
        EndedGrants { users: users.map(|(name, _)| name.to_owned()).collect(), acls: acls.cloned().collect() }
    }

    /// Returns whether `acl` allows something in a space with an owner, and is not known to be an administrator's.
    pub(super) fn is_owners_permission(&self, acl: &Acl) -> bool {
        !acl.denies
            && !self.administrators_permissions.contains(acl)
            && self.owner_of_acl(acl).is_some_and(|owner| !owner.principal.is_empty())
    }

    /// Returns the records that remove `ended`. `applied` is the offset of the last metadata record.
    pub(crate) fn remove_ended(&self, ended: &EndedGrants, applied: Offset) -> Vec<Kind> {
        let mut records = Vec::from_iter((!ended.acls.is_empty()).then(|| show_acls([], &ended.acls, OWN)));
        for user in &ended.users {
            records.push(if self.is_restricted(user, self.principal(user)) {
                let credential_version = applied.next().get().unsigned_abs();
                show_principal(user, &Principal { credential_version, ..Principal::revoked_name() }, OWN)
            } else {
                Kind::PrincipalRemoved(PrincipalRemoved { name: user.clone() })
            });
            records.extend(self.remove_rules_of(user));
        }
        records
    }
}
