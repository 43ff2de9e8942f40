//! Compares a source's ACLs with the destination's.

use std::collections::BTreeSet;

use flowstone_protocol::pb::{self, AclOperation, ResourceType};

use super::plan::{Change, CopyPlan};
use crate::access::acl::{Acl, WILDCARD, check_topic};
use crate::access::mode::Mode;
use crate::access::names::{ADMIN, EVERY_USER, ROLE, USER, excerpt};
use crate::access::resource::{operation_name, type_name};
use crate::access::rules::ACLS_MAX;

/// With `lacks_subjects`, the `source` may have ACLs on subjects that it has not listed.
pub(super) fn compare(plan: &mut CopyPlan<'_>, source: &[pb::Acl], lacks_subjects: bool) {
    let (rules, mirror, wanted) = (plan.rules, plan.mirror, wanted(plan, source));
    let is_unlisted = |acl: &Acl| lacks_subjects && acl.resource_type == ResourceType::Subject;
    let governed = rules.acls().filter(|acl| plan.governs(rules.copies.acls.mirror(acl), &acl.principal));
    let removed = BTreeSet::from_iter(governed.filter(|acl| !wanted.contains(acl) && !is_unlisted(acl)));
    // Denials are removed last, so their places count as free only afterwards.
    let mut free = (ACLS_MAX + removed.iter().filter(|acl| !acl.denies).count()).saturating_sub(rules.acls.count());
    plan.changes.extend(removed.into_iter().cloned().map(Change::RemoveAcl));
    if !wanted.is_empty() && rules.mode() != Mode::Enforce {
        plan.note("the destination enforces ACLs only off loopback, since `security.access` is", rules.mode().as_str());
    }
    let limits = Vec::from_iter(wanted.iter().filter(|acl| acl.denies).map(Acl::to_pb));
    let own =
        rules.acls().filter(|acl| !acl.denies && !wanted.contains(acl) && rules.copies.acls.mirror(acl) != mirror);
    for acl in own.filter(|acl| limits.iter().any(|denial| may_limit(denial, acl))) {
        plan.note("a copied denial may limit these ACLs of the destination", acl);
    }
    let (denials, permissions): (Vec<Acl>, Vec<Acl>) = wanted.into_iter().partition(|acl| acl.denies);
    for acl in denials.into_iter().chain(permissions) {
        if !rules.acls.contains(&acl) {
            if plan.fits(&mut free, &acl) {
                plan.changes.push(Change::AddAcl(acl));
            }
        } else if rules.copies.acls.mirror(&acl) != mirror {
            let reason = "these ACLs are the destination's own, and stay if the source removes them; remove them at \
                          the destination to have them copied";
            if plan.is_whole { plan.changes.push(Change::AddAcl(acl)) } else { plan.note(reason, acl) }
        }
    }
}

/// Returns the source's ACLs that the destination can store, without those that a denial which it cannot store limits.
fn wanted(plan: &mut CopyPlan<'_>, source: &[pb::Acl]) -> BTreeSet<Acl> {
    let (mut wanted, mut lost_denials) = (BTreeSet::new(), Vec::new());
    for acl in source {
        match Acl::from_pb(acl) {
            _ if is_inert(acl) => plan.note("ACLs not copied, since they would have no effect", shown(acl)),
            Ok(acl) => drop(wanted.insert(acl)),
            Err(error) => {
                let why = error.message.split(';').next().unwrap_or_default();
                let reason = "ACLs not copied, since the destination cannot store them; rewrite them at the source";
                plan.problem(reason, format_args!("{} ({why})", shown(acl)));
                lost_denials.extend(acl.denies.then_some(acl));
            }
        }
    }
    wanted.retain(|acl| {
        let is_limited = !acl.denies && lost_denials.iter().any(|denial| may_limit(denial, acl));
        if is_limited {
            plan.problem("ACLs not copied, since a denial that may limit them cannot be copied", acl);
        }
        !is_limited
    });
    wanted
}

/// Returns whether `acl` could never decide a request here, like one about Kafka's delegation tokens.
fn is_inert(acl: &pb::Acl) -> bool {
    acl.operation() == AclOperation::Unspecified
        || acl.resource_type() == ResourceType::Unspecified
        || (acl.resource_type() == ResourceType::Topic && check_topic(&acl.name, acl.is_prefix).is_err())
        || (acl.denies && acl.principal.strip_prefix(ROLE) == Some(ADMIN))
}

/// Returns false only if no request matches both `denial` and `permission`.
fn may_limit(denial: &pb::Acl, permission: &Acl) -> bool {
    use AclOperation::{All, Create, Describe, DescribeConfigs};

    let is_one_user = |principal: &str| principal.starts_with(USER) && principal != EVERY_USER;
    let shares_client = denial.principal == permission.principal
        || !is_one_user(&denial.principal)
        || !is_one_user(&permission.principal);
    // Other operations imply the two that describe.
    let shares_operation = matches!(denial.operation(), All | Describe | DescribeConfigs)
        || [All, denial.operation()].contains(&permission.operation);
    let covers = |name: &str, is_prefix: bool, other: &str| {
        if is_prefix { other.starts_with(name) } else { name == WILDCARD || name == other }
    };
    let shares_resource = match (denial.resource_type(), permission.resource_type) {
        (ResourceType::Cluster, ResourceType::Cluster) => true,
        // `Create` on the cluster allows creating every topic.
        (ResourceType::Topic, ResourceType::Cluster) => {
            matches!((denial.operation(), permission.operation), (All | Create, All | Create))
        }
        (ResourceType::Subject, ResourceType::Topic) => may_follow(&denial.name, denial.is_prefix, &permission.name),
        (ResourceType::Topic, ResourceType::Subject) => {
            may_follow(&permission.name, permission.is_prefix, &denial.name)
        }
        (denied, allowed) => {
            denied == allowed
                && (covers(&denial.name, denial.is_prefix, &permission.name)
                    || covers(&permission.name, permission.is_prefix, &denial.name))
        }
    };
    shares_client && shares_operation && shares_resource
}

/// Returns false only if no subject that this name or prefix covers is named after a topic that begins with `topic`.
fn may_follow(subject: &str, is_prefix: bool, topic: &str) -> bool {
    [subject, topic].contains(&WILDCARD) || subject.starts_with(topic) || (is_prefix && topic.starts_with(subject))
}

/// Shows an ACL that may be invalid.
fn shown(acl: &pb::Acl) -> String {
    let operation = match acl.operation() {
        AclOperation::Unspecified => format!("operation {}", acl.operation),
        known => operation_name(known).to_owned(),
    };
    let (verb, star) = (if acl.denies { "deny" } else { "allow" }, if acl.is_prefix { WILDCARD } else { "" });
    let (principal, kind) = (excerpt(&acl.principal), type_name(acl.resource_type()));
    format!("{verb} {principal} {operation} {kind} `{}{star}`", excerpt(&acl.name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::testing::allow;

    #[test]
    fn denial_limits_permissions_across_a_topic_and_its_subjects() {
        for (subject, is_prefix, topic, is_limited) in [
            ("orders-value", false, "orders", true),
            ("ord", true, "orders", true),
            ("*", false, "orders", true),
            ("orders-key", false, "*", true),
            ("common", true, "orders", false),
        ] {
            let [on_topic, named] = [topic, subject].map(|name| allow("User:ann", AclOperation::Write, name));
            let on_subject = pb::Acl { resource_type: ResourceType::Subject.into(), is_prefix, ..named };
            for (denial, permission) in [(&on_topic, &on_subject), (&on_subject, &on_topic)] {
                assert_eq!(may_limit(denial, &Acl::from_pb(permission).expect("valid")), is_limited, "{denial:?}");
            }
        }
    }
}
