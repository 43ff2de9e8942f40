//! Decides how a mirror's copies of principals, ACLs and quotas follow its source.
//!
//! A mirror changes only what it has created or adopted, and never the login of its copier. All that cannot follow the source
//! is named. docs/internals/security.md gives the reasons.

mod acls;
mod own;
mod plan;
mod principals;
mod quotas;
#[cfg(test)]
mod tests;

use flowstone_protocol::pb;

pub use plan::CopyPlan;

use super::rules::AccessRules;

impl<'a> CopyPlan<'a> {
    /// Text before each problem of access in a copier's report.
    pub const PROBLEM_PREFIX: &'static str = "access: ";

    /// Compares a source's lists with the `rules` of the destination. `login` is the copier's user and its groups.
    pub fn new(
        rules: &'a AccessRules,
        request: &'a pb::CopyAccessRequest,
        login: &'a [String],
        feature_level: i32,
    ) -> Self {
        let mut plan = Self::empty(rules, &request.mirror, login);
        (plan.is_whole, plan.replaces_own) = (request.is_whole, request.is_whole && request.replaces_own);
        let Some(lists @ pb::AccessLists { principals, acls, quotas }) = &request.lists else { return plan };
        if let Some(listed) = acls {
            acls::compare(&mut plan, &listed.acls, request.lacks_subjects);
        }
        match principals {
            Some(listed) => principals::compare(&mut plan, &listed.principals, feature_level),
            None => {
                let acls = acls.as_ref().map(|listed| &listed.acls[..]).unwrap_or_default();
                principals::name_missing(&mut plan, &request.password_users, acls);
            }
        }
        if let Some(listed) = quotas {
            quotas::compare(&mut plan, &listed.quotas);
        }
        own::name_extra(&mut plan, lists, &request.password_users);
        plan.sort();
        plan
    }
}
