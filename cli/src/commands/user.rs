//! `flowstone user`: creates, changes, deletes and lists users.

use crate::command_line::args::Common;
use crate::commands::{role, space};
use crate::connect::{connect, password};
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm, say};
use crate::output::{self, Done, List, Row, Shown, shell};
use crate::values::principal::{self, bare, warn_if_open};
use clap::{Args, Subcommand};
use flowstone_client::Client;
use flowstone_client::security::{PrincipalChange, Security};
use flowstone_security::Secret;
use serde::Serialize;
use std::path::PathBuf;

const EXAMPLES: &str = "\
Examples:
  flowstone user create billing > billing.password
  flowstone user disable billing
  flowstone user list

The owner of a space creates and deletes the users whose names have its prefix, such as ads.importer.
The first administrator is created on a broker's machine, through the socket in its data directory:
  flowstone user create ann --role admin --server unix:/var/lib/flowstone/admin.sock";

const CREATE_EXAMPLES: &str = "\
Examples:
  flowstone user create billing                         prints a generated password, once
  flowstone user create ann --prompt --role admin
  flowstone user create billing --new-password-file /run/secrets/billing
  flowstone user create shipping --no-password          logs in with a certificate or an OIDC token";

const PASSWD_EXAMPLES: &str = "\
Examples:
  flowstone user passwd billing
  flowstone user passwd ann --prompt
  flowstone user passwd billing --keep-old > new.password     both work, while you restart its programs
  flowstone user passwd billing --drop-old                    then only the new one does";

const UNTIL_FREED: &str = "until `flowstone user create` or `flowstone user enable`";

/// Manage users and their passwords
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum UserCommand {
    /// Create a user; prints a generated password unless you give one
    #[command(after_help = CREATE_EXAMPLES)]
    Create {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        new: NewPassword,
        /// Give the user a role, such as admin or viewer; may be given several times
        #[arg(long = "role", value_name = "ROLE", value_parser = role::parse)]
        roles: Vec<String>,
    },
    /// Replace a user's password; clients with the old one are disconnected, unless you keep it
    #[command(after_help = PASSWD_EXAMPLES)]
    Passwd {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        new: NewPassword,
        /// Keep the present password valid beside the new one, until --drop-old
        #[arg(long, conflicts_with = "no_password")]
        keep_old: bool,
        /// Only end the password that --keep-old has kept, and disconnect the clients that still use it
        #[arg(long, conflicts_with_all = ["keep_old", "new_password_file", "prompt", "no_password"])]
        drop_old: bool,
    },
    /// Refuse all logins of a user, and disconnect its clients
    #[command(after_help = "Example:\n  flowstone user disable billing")]
    Disable(Named),
    /// Let a disabled user log in again, or free the revoked name of a deleted one
    #[command(after_help = "Example:\n  flowstone user enable billing")]
    Enable(Named),
    /// Delete a user with its password, roles, ACLs and quotas
    #[command(after_help = "Example:\n  flowstone user delete billing")]
    Delete {
        #[command(flatten)]
        named: Named,
        /// Do not ask for confirmation, even on a terminal
        #[arg(short, long)]
        yes: bool,
    },
    /// List the users with their roles
    #[command(after_help = "Examples:\n  flowstone user list\n  flowstone user list -o json")]
    List,
}

#[derive(Args, Debug)]
pub(crate) struct Named {
    /// Name of the user
    #[arg(value_name = "NAME", value_parser = principal::parse_user)]
    principal: String,
}

/// Where a user's new password comes from. Without any of these flags it is generated.
#[derive(Args, Debug)]
#[group(multiple = false)]
pub(crate) struct NewPassword {
    /// Take the new password from this file
    #[arg(long, value_name = "FILE")]
    new_password_file: Option<PathBuf>,
    /// Type the new password on the terminal
    #[arg(long)]
    prompt: bool,
    /// Leave the user without a password; the user then logs in with a certificate or an OIDC token
    #[arg(long)]
    no_password: bool,
}

impl NewPassword {
    fn is_generated(&self) -> bool {
        self.new_password_file.is_none() && !self.prompt && !self.no_password
    }

    /// Reads, asks for or generates the password. Returns `None` for `--no-password`.
    fn get(&self, user: &str) -> Outcome<Option<Secret>> {
        const REMEDY: &str = "use --new-password-file FILE, or leave out --prompt to have one generated";
        if let Some(path) = &self.new_password_file {
            return password::read_new(path).map(Some);
        }
        if !self.prompt {
            return Ok(self.is_generated().then(Secret::generate));
        }
        let typed = password::ask(&format!("New password of {user}"), REMEDY)?;
        if password::ask("The same again", REMEDY)?.expose() != typed.expose() {
            return Err(Failure::usage("the two passwords differ; nothing was changed"));
        }
        Ok(Some(typed))
    }
}

/// Output of `user create` and `user passwd`.
#[derive(Serialize)]
struct WithPassword<'a> {
    user: &'a str,
    principal: &'a str,
    /// The password, if it was generated.
    password: Option<&'a str>,
}

impl Shown for WithPassword<'_> {
    fn table(&self, _wide: bool) -> String {
        self.password.unwrap_or_default().to_owned()
    }

    fn name(&self) -> String {
        self.user.to_owned()
    }
}

#[derive(Debug, Serialize)]
struct Listed {
    user: String,
    principal: String,
    /// SCRAM mechanisms for which the user has a password.
    mechanisms: Vec<String>,
    roles: Vec<String>,
    disabled: bool,
    /// Whether a password is being replaced, and still valid.
    old_password: bool,
}

impl Row for Listed {
    const HEADINGS: &'static [&'static str] = &["NAME", "STATE", "PASSWORD", "ROLES", "MECHANISMS"];
    const NARROW: usize = 4;

    fn cells(&self) -> Vec<String> {
        vec![
            self.user.clone(),
            if self.disabled { "disabled" } else { "enabled" }.to_owned(),
            match (self.mechanisms.is_empty(), self.old_password) {
                (true, _) => "no",
                (false, false) => "yes",
                (false, true) => "two",
            }
            .to_owned(),
            output::words(&self.roles),
            output::words(&self.mechanisms),
        ]
    }

    fn name(&self) -> String {
        self.user.clone()
    }
}

pub(crate) async fn run(command: UserCommand, common: &Common) -> Outcome {
    if let UserCommand::Create { new, .. } | UserCommand::Passwd { new, drop_old: false, .. } = &command
        && new.is_generated()
        && common.output == output::Format::Name
    {
        return Err(Failure::usage("-o name would not print the generated password; choose another form of output"));
    }
    let client = connect(common).await?;
    let security = client.security();
    let (principal, result) = match command {
        UserCommand::Create { named: Named { principal }, new, roles } => {
            let change = roles.iter().fold(PrincipalChange::create(&principal), PrincipalChange::grant_role);
            set_password(&security, &principal, change, (&new, true), common).await?;
            for role in &roles {
                role::note_if_unused(&security, role).await;
            }
            return Ok(());
        }
        UserCommand::Passwd { named: Named { principal }, drop_old: true, .. } => {
            security.alter_principals([PrincipalChange::existing(&principal).drop_old_password()]).await?;
            (principal, "has only its newest password")
        }
        UserCommand::Passwd { named: Named { principal }, new, keep_old, .. } => {
            let change = PrincipalChange::existing(&principal);
            let change = if keep_old { change.keep_old_password() } else { change };
            let change = if new.no_password { change.remove_password() } else { change };
            return set_password(&security, &principal, change, (&new, false), common).await;
        }
        UserCommand::List => return list(&client, common).await,
        UserCommand::Disable(Named { principal }) => {
            security.disable_user(&principal).await?;
            (principal, "disabled")
        }
        UserCommand::Enable(Named { principal }) => {
            security.enable_user(&principal).await?;
            (principal, "enabled")
        }
        UserCommand::Delete { named: Named { principal }, yes } => {
            confirm(&format!("Delete user {} with its password, roles, ACLs and quotas?", bare(&principal)), yes)?;
            security.delete_user(&principal).await?;
            // The user is deleted, so a failure to list the names is not reported.
            if security.list_revoked_names().await.is_ok_and(|names| names.contains(&principal)) {
                say(format_args!("note: no certificate or token logs in with this name {UNTIL_FREED}"));
            }
            (principal, "deleted")
        }
    };
    say(format_args!("user {} {result}", bare(&principal)));
    output::print_done(common.output, &List(vec![Done::new(bare(&principal), result, false)]))
}

/// Creates or alters a user as `change` describes, and sets the user's new password in the same request. Prints the
/// password if it was generated.
async fn set_password(
    security: &Security,
    principal: &str,
    change: PrincipalChange,
    (new, is_new_user): (&NewPassword, bool),
    common: &Common,
) -> Outcome {
    let user = bare(principal);
    let password = new.get(user)?;
    let change = match &password {
        Some(password) => change.password(flowstone_client::Secret::new(password.expose())),
        None => change,
    };
    let access = security.alter_principals([change]).await.map_err(|error| match Failure::from(error) {
        // The broker has no error code for a name that is taken.
        Failure::Error { exit, message } if is_new_user && message.contains("exists already") => {
            let tip = format!("`flowstone user passwd {}` changes its password", shell::quoted(user));
            Failure::new(exit, format!("{message}; {tip}"))
        }
        other => other,
    })?;
    let once = if new.is_generated() { "; the generated password is shown only this once" } else { "" };
    match (is_new_user, &password) {
        (true, _) => say(format_args!("user {user} created{once}")),
        (false, Some(_)) => say(format_args!("password of user {user} changed{once}")),
        (false, None) => say(format_args!("password of user {user} removed")),
    }
    let password = password.as_ref().filter(|_| new.is_generated()).map(Secret::expose);
    output::print(common.output, &WithPassword { user, principal, password })?;
    if is_new_user {
        warn_if_open(access);
    }
    Ok(())
}

/// Lists the users of the spaces of an owner, whose list of all users has failed with `error`.
async fn list_own(client: &Client, error: flowstone_client::Error, common: &Common) -> Outcome {
    let users = space::own_activity(client, error).await?.into_iter().flat_map(|activity| activity.users);
    let users = users.map(|user| Listed {
        user: bare(&user.principal).to_owned(),
        principal: user.principal,
        mechanisms: user.mechanisms,
        roles: Vec::new(),
        disabled: user.disabled,
        old_password: user.has_old_password,
    });
    output::print(common.output, &List(users.collect()))
}

async fn list(client: &Client, common: &Common) -> Outcome {
    let security = client.security();
    let principals = match security.list_principals().await {
        Ok(principals) => principals.into_iter(),
        Err(error) => return list_own(client, error, common).await,
    };
    let users = principals.filter(|described| described.principal.starts_with("User:")).map(|described| Listed {
        user: bare(&described.principal).to_owned(),
        principal: described.principal,
        mechanisms: described.mechanisms,
        roles: described.roles,
        disabled: described.is_disabled,
        old_password: described.has_old_password,
    });
    output::print(common.output, &List(users.collect()))?;
    let revoked = security.list_revoked_names().await?;
    if !revoked.is_empty() {
        let names = Vec::from_iter(revoked.iter().map(|name| bare(name))).join(", ");
        say(format_args!("note: the names of these deleted users stay revoked {UNTIL_FREED}: {names}"));
    }
    Ok(())
}
