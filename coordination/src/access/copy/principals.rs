//! Compares a source's users and groups with the destination's.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_basics::levels::gates;
use flowstone_protocol::{Error, pb};

use super::plan::{Change, CopyPlan};
use crate::access::names::{ADMIN, ANONYMOUS, EVERY_USER, ROLE, USER, excerpt};
use crate::access::principal::Principal;
use crate::access::rules::PRINCIPALS_MAX;

pub(super) fn compare(plan: &mut CopyPlan<'_>, source: &[pb::PrincipalDescription], feature_level: i32) {
    let (rules, mirror, login, wanted) = (plan.rules, plan.mirror, plan.login, wanted(plan, source, feature_level));
    let is_governed = |name: &String, user: &Principal| {
        rules.copies.principals.mirror(name) == mirror
            || (plan.replaces_own && !user.roles.iter().any(|it| it == ADMIN))
    };
    let copies =
        rules.stored_principals().filter_map(|(name, user)| Some(name.to_owned()).filter(|it| is_governed(it, user)));
    let deleted = Vec::from_iter(copies.filter(|name| !wanted.contains_key(name) && !login.contains(name)));
    let mut free = (PRINCIPALS_MAX + deleted.len()).saturating_sub(rules.principals.len());
    plan.changes.extend(deleted.into_iter().map(Change::DeletePrincipal));
    for (name, new) in wanted {
        let is_alike = |old: &Principal| {
            (&old.roles, old.disabled, old.is_deleted) == (&new.roles, new.disabled, new.is_deleted)
                && (&old.old_keys, &old.made_by) == (&new.old_keys, &new.made_by)
        };
        match rules.principal(name) {
            _ if login.contains(name) => plan.note("users not copied, since the copier logs in as them", name),
            None => {
                if plan.fits(&mut free, name) {
                    plan.changes.push(Change::SetPrincipal(name.clone(), new));
                }
            }
            Some(old) if rules.copies.principals.mirror(name) == mirror => {
                if !is_alike(old) || old.keys != new.keys {
                    plan.changes.push(Change::SetPrincipal(name.clone(), new));
                }
            }
            Some(old) if plan.replaces_own || (plan.is_whole && is_alike(old) && old.keys == new.keys) => {
                plan.changes.push(Change::SetPrincipal(name.clone(), new));
            }
            Some(old) if old.is_deleted => {
                if !new.disabled {
                    let reason = "users not copied, since the destination has deleted them and revoked their names; \
                                  enable them there to have them copied";
                    plan.problem(reason, name);
                }
            }
            Some(old) if is_alike(old) && old.keys == new.keys => {
                let reason = "these users are the destination's own, and stay as they are if the source changes them; \
                              delete them there to have them copied";
                plan.note(reason, name);
            }
            // Keys are salted, so it is unknown whether two of them stand for one password.
            Some(_) => {
                let reason = "users not copied, since the destination has its own of these names, whose passwords or \
                              roles may differ; delete them there to have them copied";
                plan.problem(reason, name);
            }
        }
    }
}

fn wanted<'s>(
    plan: &mut CopyPlan<'_>,
    source: &'s [pb::PrincipalDescription],
    feature_level: i32,
) -> BTreeMap<&'s String, Principal> {
    let mut wanted = BTreeMap::new();
    for listed in source {
        let creation = pb::PrincipalChange {
            principal: listed.principal.clone(),
            existence: pb::Existence::New.into(),
            set_keys: listed.keys.clone(),
            grant_roles: listed.roles.clone(),
            disabled: Some(listed.disabled),
            ..pb::PrincipalChange::default()
        };
        let with_rest = |principal: Option<Principal>| -> Result<_, Error> {
            if !gates::OWNERS.is_open_at(feature_level) {
                return Ok(principal);
            }
            let old = pb::PrincipalChange { set_keys: listed.old_keys.clone(), ..creation.clone() };
            let old_keys = Principal::changed(None, &old)?.unwrap_or_default().keys;
            Ok(principal.map(|principal| Principal { old_keys, made_by: listed.made_by.clone(), ..principal }))
        };
        match Principal::changed(None, &creation).and_then(with_rest) {
            // Below that level, a revoked name is stored as the disabled user as which it is listed.
            Ok(Some(_)) if listed.deleted && gates::REVOKED_NAMES.is_open_at(feature_level) => {
                wanted.insert(&listed.principal, Principal::revoked_name());
            }
            Ok(principal) => wanted.extend(principal.map(|principal| (&listed.principal, principal))),
            Err(error) => plan.problem(
                "users not copied, since the destination cannot store them",
                format_args!("{} ({})", excerpt(&listed.principal), error.message),
            ),
        }
    }
    wanted
}

/// Names what is missing at the destination if the source's users are not copied. `with_password` are the source's
/// users that have one.
pub(super) fn name_missing(plan: &mut CopyPlan<'_>, with_password: &[String], acls: &[pb::Acl]) {
    let (rules, login) = (plan.rules, plan.login);
    for name in with_password.iter().filter(|name| !login.contains(name)) {
        if rules.principal(name).is_none_or(|user| user.keys.is_empty()) {
            let reason =
                "users that cannot log in, since their passwords are not copied; create them at the destination";
            plan.problem(reason, excerpt(name));
        }
    }
    let with_password = BTreeSet::from_iter(with_password);
    for pb::Acl { principal, denies, .. } in acls {
        let is_one_user = principal.starts_with(USER) && ![EVERY_USER, ANONYMOUS].contains(&principal.as_str());
        if principal.starts_with(ROLE) && *denies {
            let reason = "roles with denials, whose members are not copied; add \"users\" to `access`";
            plan.problem(reason, excerpt(principal));
        } else if principal.starts_with(ROLE) {
            plan.note("roles with ACLs, whose members are not copied", excerpt(principal));
        } else if is_one_user && principal.contains("CN=") {
            let reason =
                "ACLs of these subjects, also denials, apply only if the destination has `tls.principal = \"dn\"`";
            plan.note(reason, excerpt(principal));
        } else if is_one_user && rules.principal(principal).is_none() && !with_password.contains(principal) {
            let reason = "users with ACLs that are not copied, and so need a certificate, a token or a new password";
            plan.note(reason, excerpt(principal));
        }
    }
}
