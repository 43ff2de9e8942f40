//! `flowstone acl suggest`: prints `flowstone acl allow` commands that would permit requests which the brokers have
//! denied.
//!
//! The names in denied requests are chosen by clients, and an administrator may run the output in a shell. So every
//! name is quoted, and no command is printed for a name that an ACL would treat as a wildcard pattern.

use super::selection::flag;
use super::warn_of_reach;
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use crate::output::{self, Shown, shell};
use crate::values::moment;
use crate::values::principal::bare;
use flowstone_client::ErrorCode;
use flowstone_client::security::{AccessTest, Acl, Denial, Operation, Resource, Security};
use futures::stream::{self, StreamExt, TryStreamExt};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of concurrent requests to the cluster.
const AT_A_TIME: usize = 16;
/// The principal of all clients that have not logged in.
const ANONYMOUS: &str = "User:ANONYMOUS";

/// The operations that one principal was denied on one resource.
#[derive(Debug, Serialize)]
struct Suggestion {
    principal: String,
    operations: Vec<&'static str>,
    resource: &'static str,
    name: String,
    /// Number of this principal's requests on this resource that the brokers denied.
    count: u64,
    /// Time of the last denied request, in RFC 3339.
    last: String,
    /// The `flowstone acl allow` command that would grant the denied operations.
    command: String,
    /// Whether the suggested command is printed commented out, because it would grant access to all anonymous clients.
    #[serde(skip)]
    is_comment: bool,
}

#[derive(Serialize)]
#[serde(transparent)]
struct Script(Vec<Suggestion>);

impl Shown for Script {
    fn table(&self, wide: bool) -> String {
        let line = |suggestion: &Suggestion| {
            let Suggestion { command, count, last, is_comment, .. } = suggestion;
            let facts = if wide { format!("  # denied: {count}, last at {last}") } else { String::new() };
            format!("{}{command}{facts}\n", if *is_comment { "# " } else { "" })
        };
        self.0.iter().map(line).collect()
    }

    fn name(&self) -> String {
        let principals: BTreeSet<&str> = self.0.iter().map(|suggestion| suggestion.principal.as_str()).collect();
        Vec::from_iter(principals).join("\n")
    }
}

pub(super) async fn run(only: Option<&str>, common: &Common) -> Outcome {
    let security = connect(common).await?.security();
    let listed = security.list_denials().await?;
    let denials = listed.denials.into_iter().filter(|denial| only.is_none_or(|only| denial.principal == only));
    let denials = stream::iter(denials).map(|denial| lacking_permission(&security, denial)).buffered(AT_A_TIME);
    let denials: Vec<Option<Denial>> = denials.try_collect().await?;
    let mut by_resource = BTreeMap::<(String, Resource), Vec<Denial>>::new();
    for denial in denials.into_iter().flatten() {
        by_resource.entry((denial.principal.clone(), denial.resource.clone())).or_default().push(denial);
    }
    let flags = common.typed_flags();
    let mut suggestions = Vec::new();
    for ((principal, resource), denials) in by_resource {
        let operations = Vec::from_iter(denials.iter().map(|denial| denial.operation).collect::<BTreeSet<_>>());
        let Some(command) = command(&principal, &operations, &resource) else {
            let (kind, name) = (flag(&resource), resource.name());
            say(format_args!("left out: {principal:?} on {kind} {name:?}, because no ACL can match only that"));
            continue;
        };
        for operation in &operations {
            warn_of_reach(&principal, *operation, &resource);
        }
        suggestions.push(Suggestion {
            is_comment: principal == ANONYMOUS && only.is_none(),
            principal,
            operations: operations.iter().map(|operation| operation.as_str()).collect(),
            resource: flag(&resource),
            name: resource.name().to_owned(),
            count: denials.iter().fold(0, |sum: u64, denial| sum.saturating_add(denial.count)),
            last: moment::rfc3339(denials.iter().map(|denial| denial.last_ms).max().unwrap_or(0)),
            command: format!("{command}{flags}"),
        });
    }
    if suggestions.is_empty() {
        say(format_args!(
            "nothing to suggest; brokers record denials while `security.access` is `observe` or `enforce`"
        ));
    }
    if suggestions.iter().any(|suggestion| suggestion.is_comment) {
        say(format_args!("the lines with `#` would allow everyone who has not logged in; give those clients users"));
    }
    output::print(common.output, &Script(suggestions))?;
    if !listed.silent_brokers.is_empty() {
        let silent = output::numbers(&listed.silent_brokers);
        let why = format!("it lacks the denials of broker(s) {silent}, which did not answer; try again");
        return Err(Failure::failed(why).context("the list is incomplete"));
    }
    Ok(())
}

/// Tests a previously denied request, `denial`, against the current ACLs. Returns `Some(denial)` if the request is
/// still denied only because no ACL allows it. Returns `None` if it is now allowed, if an ACL explicitly denies it, or
/// if it contains a name that is not valid in an ACL.
async fn lacking_permission(security: &Security, denial: Denial) -> Outcome<Option<Denial>> {
    let test = AccessTest::new(&denial.principal, denial.operation, denial.resource.clone());
    let test = if denial.host.is_empty() { test } else { test.host(&denial.host) };
    match security.test_access(test).await {
        Ok(decision) => Ok((!decision.is_allowed && decision.acl.is_none()).then_some(denial)),
        Err(error) if error.code() == ErrorCode::InvalidRequest => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the `flowstone acl allow` command that grants `principal` exactly `operations` on `resource`. Returns `None`
/// if no command can do that, for example because a name would be treated as a wildcard.
fn command(principal: &str, operations: &[Operation], resource: &Resource) -> Option<String> {
    Acl::allow_exactly(principal, *operations.first()?, resource.clone())?;
    let named = match resource {
        Resource::Cluster => "--cluster".to_owned(),
        _ => shell::flag(flag(resource), resource.name()),
    };
    let user = bare(principal);
    let who = if user.starts_with('-') || user.contains(':') { principal } else { user };
    let operations: Vec<&str> = operations.iter().map(|operation| operation.as_str()).collect();
    Some(format!("flowstone acl allow {} {} {named}", shell::quoted(who), operations.join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_names_exactly_what_was_denied() {
        let read = |principal: &str, resource| command(principal, &[Operation::Read], &resource);
        for (principal, resource, expected) in [
            ("User:billing", Resource::topic("orders"), "billing read --topic orders"),
            ("User:Role:admin", Resource::group("$(date)"), "User:Role:admin read --group '$(date)'"),
            ("User:-o", Resource::group("--cluster"), "User:-o read --group=--cluster"),
        ] {
            assert_eq!(read(principal, resource), Some(format!("flowstone acl allow {expected}")));
        }
        for name in ["*", "team-*", "a\nb", "\u{1b}[2K", ""] {
            assert_eq!(read("User:billing", Resource::group(name)), None, "{name:?}");
        }
        assert_eq!(read("User:*", Resource::topic("orders")), None);
    }
}
