//! Builds the errors for requests that lack a permission. Each error says which operation was denied, and how to allow
//! it.

use flowstone_coordination::access::{Acl, Operation, Resource};
use flowstone_protocol::{Error, ErrorCode, shell};

use super::identity::Identity;
use super::reach::permission_reach;
use crate::names::repeated;

const LOG_IN: &str = "log in with `--user`, a client certificate or a token";

/// Returns the error for an anonymous client on a listener that needs a login.
pub(super) fn login_needed() -> Error {
    Error::new(ErrorCode::PermissionDenied, format!("this cluster serves only clients that have logged in; {LOG_IN}"))
}

/// Builds the error for the owner of a space, or for one of its users, that lacks a permission on the cluster. An ACL for
/// the cluster reaches into every space, so none is advised.
pub(super) fn for_administrators(identity: &Identity, operation: Operation) -> Error {
    let (principal, (verb, _)) = (identity.principal(), words(operation));
    let text = format!("{principal} may not {verb} the cluster; this is for administrators, so ask one");
    Error::new(ErrorCode::PermissionDenied, text)
}

/// Builds the error for a denied operation. `denying` is the ACL that explicitly denies the operation, or `None` if the
/// operation is denied only because no ACL allows it.
pub(super) fn denied(
    identity: &Identity,
    operation: Operation,
    resource: Resource<'_>,
    denying: Option<&Acl>,
) -> Error {
    let principal = identity.principal();
    let kind = match resource {
        Resource::Topic(_) => "topic",
        Resource::Group(_) => "group",
        Resource::TransactionalId(_) => "transactional-id",
        Resource::Subject(_) => "subject",
        Resource::Cluster => "cluster",
    };
    let (shown, flag) = match resource {
        Resource::Cluster => ("the cluster".to_owned(), "--cluster".to_owned()),
        _ => named(kind, resource.to_pb().1),
    };
    let (verb, word) = words(operation);
    let remedy = match denying {
        Some(acl) if identity.has_unknown_groups() && !acl.principal.starts_with("User:") => format!(
            "an ACL denies it ({acl}), and the token does not list all groups of this user; have the identity \
             provider send fewer groups, as a list of names"
        ),
        Some(acl) => format!("an ACL denies it ({acl}); `flowstone acl delete` removes an ACL"),
        None if identity.is_anonymous() => LOG_IN.to_owned(),
        None if !is_literal(resource.to_pb().1) => "ask an administrator for an ACL".to_owned(),
        None => {
            let user = principal
                .strip_prefix("User:")
                .filter(|name| shell::quoted(name) == *name && !name.starts_with('-') && !name.contains(':'));
            // Producers and consumers are denied `describe` first, but need more.
            let more = match (operation, resource) {
                (Operation::Describe, Resource::Topic(_)) => ", or `produce` or `consume` in place of `describe`",
                (Operation::Describe, Resource::Group(_)) => ", or `read` in place of `describe` for a consumer",
                (Operation::Describe, Resource::TransactionalId(_)) => {
                    ", or `write` in place of `describe` for a producer"
                }
                _ => "",
            };
            let warning = permission_reach(word, kind)
                .map(|reach| format!("; warning: that permission lets the user {reach}"))
                .unwrap_or_default();
            format!(
                "run `flowstone acl allow {} {word} {flag}`{more}{warning}",
                shell::quoted(user.unwrap_or(principal))
            )
        }
    };
    let error = Error::new(ErrorCode::PermissionDenied, format!("{principal} may not {verb} {shown}; {remedy}"));
    match resource {
        Resource::Topic(name) => error.with_topic(repeated(name)),
        _ => error,
    }
}

/// Formats the name of a resource in two ways: as text for an error message, and as an argument for a `flowstone acl`
/// command. `kind` is that command's flag without the dashes.
fn named(kind: &str, name: &str) -> (String, String) {
    let name = repeated(name).to_string();
    (format!("{} `{name}`", kind.replace('-', " ")), shell::flag(kind, &name))
}

/// Returns two names of an operation: the verb for an error message, and the argument for `flowstone acl`.
fn words(operation: Operation) -> (&'static str, &'static str) {
    match operation {
        Operation::Read => ("read", "read"),
        Operation::Write => ("write", "write"),
        Operation::Create => ("create", "create"),
        Operation::Delete => ("delete", "delete"),
        Operation::Alter => ("alter", "alter"),
        Operation::Describe => ("describe", "describe"),
        Operation::AlterConfigs => ("change the settings of", "alter-configs"),
        Operation::DescribeConfigs => ("read the settings of", "describe-configs"),
    }
}

/// Returns whether a resource name can be put unchanged into a suggested `flowstone acl` command. For example, a name
/// that ends in `*` cannot, because the command would treat it as a wildcard.
fn is_literal(name: &str) -> bool {
    !name.ends_with('*') && !name.contains(char::is_control) && repeated(name) == name
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::identity::Proof;

    #[test]
    fn advice_of_a_wide_permission_says_what_it_allows() {
        let user = Identity::user("pay", &[], Proof::Certificate).expect("a name");
        for (operation, resource, expected) in [
            (Operation::Alter, Resource::Cluster, "any ACL"),
            (Operation::AlterConfigs, Resource::Cluster, "defaults of every topic"),
            (Operation::Describe, Resource::Cluster, "all users"),
            (Operation::Alter, Resource::Topic("t"), "freeze"),
            (Operation::AlterConfigs, Resource::Topic("t"), "delete its records"),
            (Operation::Delete, Resource::Topic("t"), "whole topic"),
        ] {
            let message = denied(&user, operation, resource, None).message;
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn denial_names_a_command_that_a_shell_reads_as_text() {
        let message = |user, operation, resource| {
            denied(&Identity::user(user, &[], Proof::Certificate).expect("a name"), operation, resource, None).message
        };
        assert_eq!(
            message("billing", Operation::Write, Resource::Topic("orders")),
            "User:billing may not write topic `orders`; run `flowstone acl allow billing write --topic orders`"
        );
        assert!(!message("billing", Operation::Read, Resource::Group("*")).contains("acl allow"));
        let message = message("CN=a b", Operation::Read, Resource::Group("x'; $(y)"));
        assert!(message.ends_with(r#"`flowstone acl allow 'User:CN=a b' read --group "x'; "'$(y)'`"#), "{message}");
    }
}
