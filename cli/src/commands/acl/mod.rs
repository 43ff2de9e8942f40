//! `flowstone acl`: allows and denies operations, lists the ACLs, and explains their effect.

pub(crate) mod selection;
mod suggest;

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::say;
use crate::output::{self, List, Row};
use crate::values::principal::{self, note_if_unknown, warn_if_open};
use clap::{Args, Subcommand};
use flowstone_broker::permission_reach;
use flowstone_client::security::{AccessTest, Acl, Operation, Resource, Security};
use selection::{Selection, pattern};
use serde::Serialize;

const EXAMPLES: &str = "\
Examples:
  flowstone acl allow billing produce --topic orders
  flowstone acl allow billing consume --topic 'orders-*' --group billing
  flowstone acl test billing write --topic orders
  flowstone acl list

An operation is denied unless an ACL allows it. A deny ACL overrides all allow ACLs.";

const ALLOW_EXAMPLES: &str = "\
Examples:
  flowstone acl allow billing produce --topic orders
  flowstone acl allow billing consume --topic 'orders-*' --group billing
  flowstone acl allow billing produce --topic invoices --transactional-id 'billing-*'
  flowstone acl allow billing produce --subject 'common/*'
  flowstone acl allow edge7 mirror --topic 'edge7.*' --group 'edge7.*'
  flowstone acl allow Role:ops describe describe-configs --cluster --host 10.0.0.7
  flowstone acl allow 'User:*' read --topic news       everyone who has logged in";

const DENY_EXAMPLES: &str = "\
Examples:
  flowstone acl deny billing read --topic orders-private
  flowstone acl deny billing write --subject '*'       may register no new schema
  flowstone acl deny 'User:*' all --topic '*' --host 10.0.0.66";

const DELETE_EXAMPLES: &str = "\
Examples:
  flowstone acl delete billing produce --topic orders
  flowstone acl delete billing read --topic orders-private --deny
  flowstone acl delete billing --all";

const TEST_EXAMPLES: &str = "\
Examples:
  flowstone acl test billing write --topic orders
  flowstone acl test bob consume --topic orders --group reports --member-of data --host 10.0.0.7

Exit codes: 0 everything is allowed, 5 something is denied.";

const SUGGEST_EXAMPLES: &str = "\
Examples:
  flowstone cluster config set security.access=observe      requests pass, and denials are recorded
  flowstone acl suggest > allow.sh                          later; read the file, then run it
  flowstone acl suggest billing

Each broker remembers its last 10 000 different denials until it restarts.";

/// Manage permissions on topics, groups, transactional ids, subjects and the cluster
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum AclCommand {
    /// Allow operations
    #[command(after_help = ALLOW_EXAMPLES)]
    Allow(Selection),
    /// Deny operations, whatever other ACLs allow
    #[command(after_help = DENY_EXAMPLES)]
    Deny(Selection),
    /// Delete ACLs; takes the arguments of the `acl allow` or `acl deny` that created them
    #[command(after_help = DELETE_EXAMPLES)]
    Delete(DeleteArgs),
    /// List the ACLs
    #[command(after_help = "Examples:\n  flowstone acl list\n  flowstone acl list billing -o json")]
    List(Filter),
    /// Explain whether operations are allowed, as if permissions were enforced
    #[command(after_help = TEST_EXAMPLES)]
    Test(TestArgs),
    /// Print the commands that would allow what was recently denied
    #[command(after_help = SUGGEST_EXAMPLES)]
    Suggest(Filter),
}

#[derive(Args, Debug)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    selection: Selection,
    /// Delete deny ACLs instead of allow ACLs
    #[arg(long)]
    deny: bool,
    /// Delete all ACLs of the principal
    #[arg(long, conflicts_with_all = ["operations", "topics", "groups", "transactional_ids", "subjects", "cluster", "host", "deny"])]
    all: bool,
}

#[derive(Args, Debug)]
pub(crate) struct TestArgs {
    #[command(flatten)]
    selection: Selection,
    /// Test as if the user's OIDC token listed this group; may be given several times
    #[arg(long, value_name = "GROUP")]
    member_of: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct Filter {
    /// Only this principal: NAME of a user, Role:NAME or Group:NAME
    #[arg(value_parser = principal::parse)]
    principal: Option<String>,
}

/// An ACL as it is printed.
#[derive(Debug, Serialize)]
struct Listed {
    principal: String,
    /// `allow` or `deny`.
    permission: &'static str,
    operation: &'static str,
    /// `topic`, `group`, `transactional-id`, `subject` or `cluster`.
    resource: &'static str,
    /// Name of the resource. If `prefix` is true, the ACL applies to all resources whose names begin with this text.
    name: String,
    prefix: bool,
    host: String,
    #[serde(skip)]
    pattern: String,
}

impl Listed {
    fn new(acl: &Acl) -> Self {
        Listed {
            principal: acl.principal.clone(),
            permission: if acl.denies { "deny" } else { "allow" },
            operation: acl.operation.as_str(),
            resource: selection::flag(&acl.resource),
            name: acl.resource.name().to_owned(),
            prefix: acl.is_prefix,
            host: acl.host.clone(),
            pattern: pattern(acl),
        }
    }

    fn all(acls: &[Acl]) -> List<Listed> {
        List(acls.iter().map(Listed::new).collect())
    }
}

impl Row for Listed {
    const HEADINGS: &'static [&'static str] = &["PRINCIPAL", "PERMISSION", "OPERATION", "RESOURCE", "NAME", "HOST"];
    const NARROW: usize = 6;

    fn cells(&self) -> Vec<String> {
        let name = if self.pattern.is_empty() { "-" } else { &self.pattern };
        [&self.principal, self.permission, self.operation, self.resource, name, &self.host].map(str::to_owned).into()
    }

    fn name(&self) -> String {
        self.principal.clone()
    }
}

/// The result of `acl test` for one operation on one resource.
#[derive(Debug, Serialize)]
struct Tested {
    allowed: bool,
    operation: &'static str,
    resource: &'static str,
    name: String,
    reason: String,
    /// The ACL that allowed or denied the tested operation; `None` if no ACL decided the result.
    acl: Option<Listed>,
}

impl Row for Tested {
    const HEADINGS: &'static [&'static str] = &["RESULT", "OPERATION", "RESOURCE", "NAME", "REASON"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        let name = if self.name.is_empty() { "-" } else { &self.name };
        [&Row::name(self), self.operation, self.resource, name, &self.reason].map(str::to_owned).into()
    }

    fn name(&self) -> String {
        if self.allowed { "allowed" } else { "denied" }.to_owned()
    }
}

pub(crate) async fn run(command: AclCommand, common: &Common) -> Outcome {
    match command {
        AclCommand::Allow(selection) => add(&selection.checked_acls(false)?, common).await,
        AclCommand::Deny(selection) => add(&selection.checked_acls(true)?, common).await,
        AclCommand::Delete(args) => delete(&args, common).await,
        AclCommand::Test(args) => test(&args, common).await,
        AclCommand::List(Filter { principal }) => {
            let acls = of_principal(&connect(common).await?.security(), principal.as_deref()).await?;
            output::print(common.output, &Listed::all(&acls))
        }
        AclCommand::Suggest(Filter { principal }) => suggest::run(principal.as_deref(), common).await,
    }
}

/// Returns the sorted ACLs of one principal, or of all.
async fn of_principal(security: &Security, principal: Option<&str>) -> Outcome<Vec<Acl>> {
    let mut acls = security.list_acls().await?;
    acls.retain(|acl| principal.is_none_or(|principal| acl.principal == principal));
    acls.sort();
    Ok(acls)
}

/// Prints a warning if the permission allows much more than its name says.
fn warn_of_reach(principal: &str, operation: Operation, resource: &Resource) {
    let kind = selection::flag(resource);
    if let Some(reach) = permission_reach(operation.as_str(), kind) {
        let target = match resource {
            Resource::Cluster => "the cluster".to_owned(),
            _ => format!("{kind} {:?}", resource.name()),
        };
        say(format_args!("warning: `{}` on {target} lets {principal:?} {reach}", operation.as_str()));
    }
}

async fn add(acls: &[Acl], common: &Common) -> Outcome {
    let security = connect(common).await?.security();
    let access = security.add_acls(acls.to_vec()).await?;
    for acl in acls {
        say(format_args!("added: {acl}"));
        // These permissions change topics that the command does not name.
        if !acl.denies && acl.resource == Resource::Cluster && acl.operation != Operation::Describe {
            warn_of_reach(&acl.principal, acl.operation, &acl.resource);
        }
    }
    // All ACLs of one command have the same principal.
    if let Some(acl) = acls.first() {
        note_if_unknown(&security, &acl.principal).await;
    }
    warn_if_open(access);
    output::print_done(common.output, &Listed::all(acls))
}

async fn delete(args: &DeleteArgs, common: &Common) -> Outcome {
    let named = if args.all { Vec::new() } else { args.selection.acls(args.deny)? };
    let security = connect(common).await?.security();
    let principal = &args.selection.principal;
    let mut acls = of_principal(&security, Some(principal)).await?;
    // Compare the printed form: Kafka's tools can create an ACL for a name that ends in `*` and is no prefix.
    let printed = |acl: &Acl| Listed::new(acl).cells();
    acls.retain(|acl| args.all || named.iter().any(|named| printed(named) == printed(acl)));
    if acls.is_empty() {
        let message = format!("{principal} has no such ACL; `flowstone acl list` shows the ACLs");
        return Err(Failure::new(Exit::NotFound, message));
    }
    security.remove_acls(acls.clone()).await?;
    for acl in &acls {
        say(format_args!("deleted: {acl}"));
    }
    output::print_done(common.output, &Listed::all(&acls))
}

async fn test(args: &TestArgs, common: &Common) -> Outcome {
    let requests = args.selection.checked_acls(false)?;
    if let Some(acl) = requests.iter().find(|acl| pattern(acl).ends_with('*')) {
        return Err(Failure::usage(format!("`{}` is a pattern; `acl test` needs the name itself", pattern(acl))));
    }
    let security = connect(common).await?.security();
    let mut tested = Vec::new();
    for Acl { principal, host, operation, resource, .. } in requests {
        let mut test = AccessTest::new(&principal, operation, resource.clone());
        test = args.member_of.iter().fold(test, AccessTest::group);
        if host != "*" {
            test = test.host(host);
        }
        let decision = security.test_access(test).await?;
        tested.push(Tested {
            allowed: decision.is_allowed,
            operation: operation.as_str(),
            resource: selection::flag(&resource),
            name: resource.name().to_owned(),
            reason: decision.reason,
            acl: decision.acl.as_ref().map(Listed::new),
        });
    }
    let (denied, count) = (tested.iter().filter(|tested| !tested.allowed).count(), tested.len());
    output::print(common.output, &List(tested))?;
    if denied > 0 {
        return Err(Failure::new(Exit::Denied, format!("denied: {denied} of {count}")));
    }
    Ok(())
}
