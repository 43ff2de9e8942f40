//! `flowstone apply`: makes a cluster's topics, queues, roles, ACLs, quotas, spaces and levels of compatibility match a file.
//!
//! `read` turns the file into a `State`, and `state` fetches the cluster's. `diff` compares the two; `scope` and
//! `needed` limit what is pruned. `plan` has the cluster check the result, each change alone and all together in a
//! `rehearsal`, and only then changes anything. `write` is the reverse of `read`, for `flowstone export`.

mod diff;
mod document;
mod needed;
mod plan;
mod queues;
mod read;
mod rehearsal;
pub(crate) mod scope;
mod spaces;
pub(crate) mod state;
#[cfg(test)]
mod tests;
mod topics;
mod view;
pub(crate) mod write;

use crate::command_line::args::Common;
use crate::commands::topic::change::confirm_record_losses;
use crate::commands::topic::retention::warn_of_small_local_limit;
use crate::commands::topic::warn_of_few_replicas;
use crate::commands::undoing::Prospect;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output;
use crate::output::moves::{self, Awaited};
use crate::output::stdio::{confirm, say};
use clap::Args;
use diff::Prune;
use document::Mistake;
use flowstone_basics::text::printable;
use plan::Plan;
use scope::Scope;
use state::Section;
use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};
use view::Differences;

/// Largest file that is read, in bytes.
const FILE_BYTES_MAX: u64 = 32 << 20;
/// Maximum number of mistakes that are printed.
const MISTAKES_SHOWN_MAX: usize = 20;

const EXAMPLES: &str = r#"Examples:
  flowstone export > cluster.toml
  flowstone apply -f cluster.toml --dry-run              the differences
  flowstone apply -f cluster.toml                        adds and changes, and deletes nothing
  flowstone apply -f cluster.toml --prune acls,quotas    also deletes those that the file does not name

A file has any of these sections:
  [topics.orders]
  partitions = 12
  replicas = 3
  config.retention.ms = "7d"

  [queues.mail]
  topics = ["orders"]
  config.share.delivery.count.limit = 10

  [roles]
  admin = ["ann", "Group:ops"]

  [acls]
  billing = [{ allow = "consume", topic = "orders*" }, { allow = "read", group = "billing" }]

  [quotas]
  billing = { in = "10MB", connections = 100 }

  [spaces.ads]
  prefix = "ads."
  owner = "Role:team-ads"
  disk = "2TB"
  require = ["replicas>=3"]

  [compatibility]
  global = "FULL"
  subjects.orders-value = "NONE""#;

/// Make topics, queues, their settings, roles, ACLs, quotas, spaces and the schemas' levels of compatibility match a file
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ApplyArgs {
    /// The file, in TOML, as `flowstone export` writes it; - is stdin
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Delete the things of these kinds that the file does not name
    #[arg(long, value_name = "KIND,...", value_delimiter = ',', ignore_case = true)]
    prune: Vec<Prune>,
    /// Only show the differences
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before topics, queues, records or replicas are deleted; a script needs this flag for all but replicas
    #[arg(short, long)]
    yes: bool,
    /// Do not wait for new replicas to catch up
    #[arg(long)]
    no_wait: bool,
}

pub(crate) async fn run(args: ApplyArgs, common: &Common) -> Outcome {
    let file = read::read(&load(&args.file)?).map_err(|mistakes| refusal(&args.file, mistakes))?;
    let client = connect(common).await?;
    let scope = if args.prune.is_empty() { Scope::default() } else { Scope::fetch(&client).await? };
    let is_wanted = |section: Section, name: &str| {
        file.state.names(section, name) || (args.prune.iter().any(|kind| kind.section() == section) && scope.has(name))
    };
    let (mut cluster, described) = state::fetch(&client, &file.state.sections, is_wanted).await?;
    scope.tell_what_is_pruned();
    scope.confine(&mut cluster, &file.state);
    if let copies @ 1.. = cluster.forget_copies(&client.security(), &file.state).await? {
        say(format_args!(
            "note: {copies} role(s), ACL(s) and quota(s) that a mirror has copied are left to its copier"
        ));
    }
    let mut diff = diff::diff(&file, &cluster, &args.prune);
    needed::spare(&client, &scope, &mut diff).await?;
    let mut plan = Plan::check(&client, (&file, &cluster), diff, described).await?;
    if !plan.diff.mistakes.is_empty() {
        return Err(refusal(&args.file, plan.diff.mistakes));
    }
    let differences = Differences::of(&plan, &cluster);
    match output::print(common.output, &differences) {
        // Exit code 0 must not hide that the changes were never made.
        Err(Failure::OutputClosed) if !args.dry_run => {}
        printed => printed?,
    }
    remark_on(&client.admin(), &plan);
    if let Some(denial) = plan.denial.take() {
        return Err(denial.context("nothing was changed"));
    }
    let (admin, count) = (client.admin(), differences.0.len());
    if count == 0 {
        say(format_args!("nothing to change"));
        return Ok(());
    }
    let planned: Vec<_> = plan.altered.iter().flat_map(|topic| topic.moves.clone()).collect();
    output::full_disks::warn(&admin, &planned).await;
    plan.check_levels(&client.schemas(), args.dry_run).await?;
    if args.dry_run {
        for topic in &plan.altered {
            topic.tell_loss(&admin).await;
        }
        if !planned.is_empty() {
            moves::tell_plan(&planned);
        }
        if !plan.diff.deleted.is_empty() || !plan.diff.deleted_queues.is_empty() {
            Prospect::of(&admin, false).await.tell();
        }
        say(format_args!("dry run: {count} change(s) would be made"));
        return Ok(());
    }
    plan.check_permissions(&client.security()).await?;
    confirm_deletions(&admin, &plan, args.yes).await?;
    let unfinished = "stopped before all changes were made (--dry-run shows the rest)";
    plan.carry_out(&client, common).await.map_err(|failure| failure.context(unfinished))?;
    if !planned.is_empty() && !args.no_wait {
        moves::wait(&admin, Awaited::Resized(&planned)).await?;
    }
    say(format_args!("{count} change(s) made"));
    Ok(())
}

fn load(path: &Path) -> Outcome<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut read = |input: &mut dyn Read| input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    let read = match path == Path::new("-") {
        true => read(&mut io::stdin()),
        false => std::fs::File::open(path).and_then(|mut file| read(&mut file)),
    };
    let path = path.display();
    if read.map_err(|error| Failure::usage(format!("cannot read {path}: {error}")))? as u64 > FILE_BYTES_MAX {
        return Err(Failure::usage(format!("{path} is larger than {}; split it", output::bytes(FILE_BYTES_MAX))));
    }
    Ok(bytes)
}

/// Returns the failure that lists a file's mistakes, each as `FILE:LINE: TEXT`.
fn refusal(path: &Path, mut mistakes: Vec<Mistake>) -> Failure {
    mistakes.sort();
    mistakes.dedup();
    let path = if path == Path::new("-") { Path::new("stdin") } else { path }.display();
    let mut message = format!("nothing was changed, because of {} mistake(s):", mistakes.len());
    for Mistake { line, what } in mistakes.iter().take(MISTAKES_SHOWN_MAX) {
        let line = line.map(|line| format!(":{line}")).unwrap_or_default();
        message.push_str(&format!("\n{path}{line}: {}", printable(what)));
    }
    Failure::usage(message)
}

/// Prints the plan's warnings, and what stays although the file does not name it.
fn remark_on(admin: &flowstone_client::Admin, plan: &Plan) {
    plan.diff.warnings.iter().for_each(|warning| say(format_args!("warning: {warning}")));
    plan.altered.iter().for_each(|topic| warn_of_small_local_limit(&topic.after));
    let created = plan.diff.created.iter().map(|(name, topic)| (name, topic.replicas));
    for (name, replicas) in created.chain(plan.altered.iter().map(|it| (&it.change.name, it.change.replicas))) {
        warn_of_few_replicas(admin, name, replicas.unwrap_or_default());
    }
    if !plan.diff.kept.is_empty() {
        let kept: Vec<String> =
            plan.diff.kept.iter().map(|(kind, count)| format!("{} ({count})", kind.name())).collect();
        say(format_args!("note: the cluster keeps what the file does not name: {}; see --prune", kept.join(", ")));
    }
}

async fn confirm_deletions(admin: &flowstone_client::Admin, plan: &Plan, yes: bool) -> Outcome {
    let mut progress = Vec::new();
    for queue in &plan.diff.queues {
        progress
            .extend(queue.topics().1.iter().map(|topic| format!("the progress of queue {} in {topic}", queue.name)));
    }
    let queues = Vec::from_iter(plan.diff.deleted_queues.iter().map(|name| format!("the queue {name}")));
    let topics = Vec::from_iter(
        (!plan.diff.deleted.is_empty()).then(|| format!("{} with all records", plan.diff.deleted.join(", "))),
    );
    let deleted = [&queues[..], &progress[..], &topics[..]].concat();
    if !deleted.is_empty() {
        if !(yes || io::stdin().is_terminal() && io::stderr().is_terminal()) {
            return Err(Failure::usage(format!(
                "nothing was changed: there is no terminal to ask for confirmation, so use --yes to delete {}",
                deleted.join(", ")
            )));
        }
        let whole = [queues, topics].concat();
        if !whole.is_empty() {
            confirm(&Prospect::for_question(admin, false, yes).await.question(&whole.join(", ")), yes)?;
        }
        // The cluster keeps only what is deleted whole.
        if !progress.is_empty() {
            confirm(&Prospect::Final.question(&progress.join(", ")), yes)?;
        }
    }
    confirm_record_losses(admin, plan.altered.iter().map(|topic| (&topic.change, &topic.after)).collect(), yes).await?;
    if plan.altered.iter().any(|topic| topic.drops_replicas()) {
        confirm("Keep fewer replicas, as shown?", yes)?;
    }
    Ok(())
}
