//! Names the destination's own users and ACLs that the source lacks. The source may have had them, and revoked them.

use std::collections::BTreeSet;

use flowstone_protocol::pb;

use super::plan::CopyPlan;
use crate::access::acl::Acl;
use crate::access::copies::OWN;
use crate::access::names::{ADMIN, ROLE, USER};

/// `password_users` are the source's users with a password, if `lists` has no users.
pub(super) fn name_extra(plan: &mut CopyPlan<'_>, lists: &pb::AccessLists, password_users: &[String]) {
    let (rules, login) = (plan.rules, plan.login);
    let acls = lists.acls.as_ref().map(|listed| &listed.acls[..]);
    let principals = lists.principals.iter().flat_map(|listed| &listed.principals).map(|it| &it.principal);
    let listed: BTreeSet<&str> = principals.chain(password_users).map(String::as_str).collect();
    let is_login = |name: &str| login.iter().any(|it| it == name);
    for (name, principal) in rules.principals().filter(|_| lists.principals.is_some()) {
        let is_own = rules.copies.principals.mirror(&name.to_owned()) == OWN;
        if is_own && !principal.disabled && !listed.contains(name) && !is_login(name) {
            let reason = "users that only the destination has; if the source has deleted them, delete them there too";
            // Even a whole standby needs an administrator of its own.
            let is_expected = !plan.is_whole || principal.roles.iter().any(|role| role == ADMIN);
            if is_expected {
                plan.note(reason, name);
            } else if !plan.replaces_own {
                plan.problem(reason, name);
            }
        }
    }

    let Some(acls) = acls.filter(|_| !plan.replaces_own) else { return };
    let with_acls: BTreeSet<&str> = acls.iter().map(|acl| acl.principal.as_str()).collect();
    let is_of_source = |name: &str| listed.contains(name) || with_acls.contains(name);
    let users_of_source = rules.principals().filter(|(name, _)| is_of_source(name) && !is_login(name));
    let roles: BTreeSet<&str> = users_of_source.flat_map(|(_, it)| &it.roles).map(String::as_str).collect();
    // Any other principal may be a client of the source, such as one with a certificate.
    let is_local = |name: &str| match name.strip_prefix(ROLE) {
        _ if is_of_source(name) => false,
        Some(role) => !roles.contains(role),
        None => name.starts_with(USER) && rules.principal(name).is_some(),
    };
    let at_source: BTreeSet<Acl> = acls.iter().filter_map(|acl| Acl::from_pb(acl).ok()).collect();
    let own = rules.acls().filter(|acl| rules.copies.acls.mirror(acl) == OWN && !is_login(&acl.principal));
    for acl in own.filter(|acl| !at_source.contains(*acl)) {
        if is_local(&acl.principal) {
            plan.note("ACLs of users and roles that only the destination has", acl);
        } else {
            plan.problem("ACLs that only the destination has; remove them there, or add them at the source", acl);
        }
    }
}
