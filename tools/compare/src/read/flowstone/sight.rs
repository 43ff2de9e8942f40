//! Decides whether a login sees whole lists. A broker leaves out, without an error, what the login may not describe.

use flowstone_protocol::pb::{self, AclOperation, ResourceType};

use crate::calls::Known;
use crate::read::spelling::{hidden, is_for_all_hosts, maybe_hidden};

/// Returns why the list of topics, groups or subjects may be incomplete; `None` if the login may describe any name.
pub(super) fn hides(
    login: &Known<pb::WhoAmIResponse>,
    acls: &Known<Vec<pb::Acl>>,
    resource: ResourceType,
) -> Option<String> {
    use AclOperation::{All, Alter, Delete, Describe, Read, Write};

    let things = match resource {
        ResourceType::Topic => "topics",
        ResourceType::Group => "groups and queues",
        _ => "subjects",
    };
    let login = match login {
        Ok(login) => login,
        Err(why) => return Some(why.clone()),
    };
    let is = |principal: &str| {
        login.principal == principal || login.memberships.iter().any(|membership| membership == principal)
    };
    if matches!(login.access.as_str(), "open" | "observe") || is("Role:admin") {
        return None;
    }
    let acls = match acls {
        Ok(acls) => acls,
        Err(why) => return Some(maybe_hidden(things, why)),
    };
    let allows_all = |acl: &pb::Acl| {
        (is(&acl.principal) || (acl.principal == "User:*" && !is("User:ANONYMOUS")))
            && (acl.denies, acl.resource_type(), acl.name.as_str(), acl.is_prefix) == (false, resource, "*", false)
            && matches!(acl.operation(), All | Describe | Read | Write | Delete | Alter)
            && is_for_all_hosts(acl)
    };
    let may_deny = |acl: &pb::Acl| {
        // A token that leaves groups out gets the denials of all groups and of their roles.
        let may_be_member = is("Group:*") && !acl.principal.starts_with("User:");
        let covers_subjects = (resource, acl.resource_type()) == (ResourceType::Subject, ResourceType::Topic);
        acl.denies
            && (is(&acl.principal) || acl.principal == "User:*" || may_be_member)
            && (acl.resource_type() == resource || covers_subjects)
            && matches!(acl.operation(), All | Describe)
    };
    let sees_all = (is("Role:viewer") || acls.iter().any(allows_all)) && !acls.iter().any(may_deny);
    (!sees_all).then(|| hidden(things))
}

#[cfg(test)]
mod tests {
    use super::AclOperation::{Describe, Read};
    use super::ResourceType::{Group, Subject, Topic};
    use super::*;

    #[test]
    fn list_is_whole_only_with_a_wildcard_and_without_a_denial() {
        let acl = |principal: &str, denies, operation: AclOperation, name: &str| pb::Acl {
            principal: principal.into(),
            operation: operation.into(),
            resource_type: Topic.into(),
            name: name.into(),
            denies,
            ..Default::default()
        };
        let all = || acl("User:ann", false, Read, "*");
        for (member, acls, sees) in [
            ("Role:admin", vec![acl("User:*", true, Describe, "t")], [true; 3]),
            ("Role:viewer", vec![acl("User:*", true, Read, "t"), acl("User:bob", true, Describe, "t")], [true; 3]),
            ("Role:viewer", vec![acl("User:*", true, Describe, "t")], [false, true, false]),
            ("Role:x", vec![all()], [true, false, false]),
            ("Role:x", vec![all(), acl("Role:x", true, Describe, "t")], [false; 3]),
            ("Group:*", vec![all(), acl("Role:x", true, Describe, "t")], [false; 3]),
            ("Role:x", vec![pb::Acl { host: "10.0.0.1".into(), ..all() }], [false; 3]),
            ("Role:x", vec![acl("User:ann", false, Read, "t")], [false; 3]),
        ] {
            let principal = "User:ann".into();
            let memberships = vec![member.into()];
            let access = "enforce".into();
            let login = Ok(pb::WhoAmIResponse { principal, memberships, access, ..Default::default() });
            let acls = Ok(acls);
            assert_eq!(
                [Topic, Group, Subject].map(|kind| hides(&login, &acls, kind).is_none()),
                sees,
                "{member} {acls:?}"
            );
        }
    }
}
