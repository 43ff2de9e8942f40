//! `flowstone role`: gives roles to users and groups, takes them away, and lists them.

use crate::command_line::args::Common;
use crate::command_line::spelling::distance;
use crate::connect::connect;
use crate::failure::Outcome;
use crate::output::stdio::say;
use crate::output::{self, Done, List, Row};
use crate::values::principal;
use clap::{Args, Subcommand};
use flowstone_client::security::{BUILT_IN_ROLES, PrincipalChange, Security};
use serde::Serialize;
use std::collections::BTreeMap;

const EXAMPLES: &str = "\
Examples:
  flowstone role grant admin ann
  flowstone role grant analysts bob Group:data        a role of your own, for a user and an OIDC group
  flowstone acl allow Role:analysts read --topic 'events-*'

Two roles are built in: admin may do everything, viewer may describe everything.";

/// Give roles to users and groups
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum RoleCommand {
    /// Give a role to users or groups; a role need not be created first
    #[command(after_help = "Examples:\n  flowstone role grant admin ann\n  flowstone role grant viewer Group:support")]
    Grant(Members),
    /// Revoke a role from users or groups
    #[command(after_help = "Example:\n  flowstone role revoke admin ann")]
    Revoke(Members),
    /// List the roles with their members
    #[command(after_help = "Examples:\n  flowstone role list\n  flowstone role list -o json")]
    List,
}

#[derive(Args, Debug)]
pub(crate) struct Members {
    /// admin, viewer, or a name of your own
    #[arg(value_parser = parse)]
    role: String,
    /// NAME of a user, or Group:NAME for a group in OIDC tokens
    #[arg(value_name = "PRINCIPAL", required = true, value_parser = principal::parse)]
    principals: Vec<String>,
}

/// Parses the name of a role, with or without `Role:`.
pub(crate) fn parse(text: &str) -> Result<String, String> {
    match text.strip_prefix("Role:").unwrap_or(text) {
        "" => Err("write the name of a role, such as admin".to_owned()),
        role => Ok(role.to_owned()),
    }
}

#[derive(Debug, Serialize)]
struct Listed {
    role: String,
    built_in: bool,
    members: Vec<String>,
}

impl Row for Listed {
    const HEADINGS: &'static [&'static str] = &["ROLE", "BUILT-IN", "MEMBERS"];
    const NARROW: usize = 3;

    fn cells(&self) -> Vec<String> {
        vec![self.role.clone(), if self.built_in { "yes" } else { "no" }.to_owned(), output::words(&self.members)]
    }

    fn name(&self) -> String {
        self.role.clone()
    }
}

pub(crate) async fn run(command: RoleCommand, common: &Common) -> Outcome {
    let security = connect(common).await?.security();
    let (Members { role, principals }, result, to) = match &command {
        RoleCommand::List => return list(&security, common).await,
        RoleCommand::Grant(members) => (members, "granted", "to"),
        RoleCommand::Revoke(members) => (members, "revoked", "from"),
    };
    let change = |principal: &String| match command {
        RoleCommand::Grant(_) => PrincipalChange::create_or_change(principal).grant_role(role),
        _ => PrincipalChange::existing(principal).revoke_role(role),
    };
    // Users of certificates and OIDC need not exist beforehand, but a mistyped name should not pass unnoticed.
    let known = security.list_principals().await.ok();
    security.alter_principals(principals.iter().map(change).collect::<Vec<_>>()).await?;
    for principal in principals.iter().filter(|principal| principal.starts_with("User:")) {
        if known.as_ref().is_some_and(|known| known.iter().all(|known| known.principal != *principal)) {
            say(format_args!(
                "{principal} did not exist; it was created without a password, for certificates and OIDC"
            ));
        }
    }
    say(format_args!("role {role} {result} {to} {}", principals.join(", ")));
    if matches!(command, RoleCommand::Grant(_)) {
        note_if_unused(&security, role).await;
    }
    let done = principals.iter().map(|principal| Done::new(principal, result, false));
    output::print_done(common.output, &List(done.collect()))
}

/// Prints a note if `role` allows nothing.
pub(super) async fn note_if_unused(security: &Security, role: &str) {
    if let Some(doubt) = security.doubt_about_role(role).await {
        let typed = role.to_ascii_lowercase();
        let near = BUILT_IN_ROLES.into_iter().find(|name| distance(typed.as_bytes(), name.as_bytes()) <= 2);
        let hint = near.map(|name| format!("; did you mean `{name}`?")).unwrap_or_default();
        say(format_args!("note: {doubt}{hint}"));
    }
}

async fn list(security: &Security, common: &Common) -> Outcome {
    let mut roles: BTreeMap<String, Vec<String>> = BUILT_IN_ROLES.map(|role| (role.to_owned(), Vec::new())).into();
    for described in security.list_principals().await? {
        for role in described.roles {
            roles.entry(role).or_default().push(described.principal.clone());
        }
    }
    let listed =
        |(role, members): (String, _)| Listed { built_in: BUILT_IN_ROLES.contains(&role.as_str()), role, members };
    output::print(common.output, &List(roles.into_iter().map(listed).collect()))
}
