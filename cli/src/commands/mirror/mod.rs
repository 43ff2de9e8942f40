//! `flowstone mirror`: copies topics from another cluster, shows how far that has come, and promotes the copies.

mod access;
mod choose;
mod differences;
mod forget;
mod left_out;
mod planned;
mod promote;
mod queues;
mod repair;
mod reverse;
pub(crate) mod run;
mod schemas;
mod spaces;
mod starts;
mod view;

use crate::command_line::args::{Common, FlagSource};
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::{self, List};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use flowstone_client::Client;
use flowstone_client::mirror::Mirror;
use flowstone_mirror::file::{MirrorFile, Names};
use flowstone_mirror::{Refusal, Selection};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const RUN_HELP: &str = "\
The file, such as standby.toml:
  name = \"standby\"
  everything = true    # or only some, as in: topics = [\"orders.*\"]
  from = { kafka = \"old.example:9092\" }
  to = { server = \"new.example:7070\" }

Examples:
  flowstone mirror run standby.toml --dry-run    # list the topics, and what would be left out
  flowstone mirror run standby.toml --metrics 127.0.0.1:7080

The copier stores nothing, so it may be stopped at any time. It waits for a cluster that is down. A second copier with the
same file takes over when the first stops.";

const PROMOTE_HELP: &str = "\
Stop the source's clients first. The command copies what is left, compares the clusters, and freezes the topics of a
Flowstone source. Once the source has been unchanged for 5 seconds, it opens the topics to producers. It may be repeated,
but not undone.

Exit code 1: nothing was promoted, because the source still changes or cannot be frozen, a partition is stopped, or clients
would notice a difference. Or the source got records at the last moment, which the promoted topics lack. Or --force has
left out topics that are behind the groups' offsets. The message says which.

Examples:
  flowstone mirror promote standby.toml --dry-run
  flowstone mirror promote standby.toml --topic 'orders.*'
  flowstone mirror promote standby.toml --force    # the source is lost";

const REPAIR_HELP: &str = "\
A compacted topic stops if the source has deleted a key, and has removed the tombstone before it was copied. This command
compares the keys, writes a tombstone for each such key, and copies what is left. A running copier needs no restart.

A source that has returned from a copy of its disk lacks keys too. The mirror then has the only copy of those.

Examples:
  flowstone mirror repair edge7.toml --dry-run    # list the keys
  flowstone mirror repair edge7.toml
  flowstone mirror repair edge7.toml --topic state";

/// Copy topics from Kafka or another Flowstone cluster, with their offsets and the positions of groups
#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  flowstone mirror run standby.toml
  flowstone mirror describe standby
  flowstone mirror promote standby.toml

`flowstone mirror run --help` shows such a file.")]
pub(crate) enum MirrorCommand {
    /// Copy the topics that a file names, until Ctrl-C or SIGTERM
    Run(RunArgs),
    /// List the mirrors that fill this cluster
    #[command(after_help = "Examples:\n  flowstone mirror list\n  flowstone mirror list -o json")]
    List,
    /// Show a mirror's recovery point and lag, its stopped partitions, and what it leaves out
    #[command(after_help = "\
Examples:
  flowstone mirror describe standby
  flowstone mirror describe standby -o wide    # with every partition
  flowstone mirror describe standby -o json | jq .synced_age_ms")]
    Describe {
        /// Name of the mirror, as in its file
        #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
        mirror: String,
    },
    /// End a mirror, so that its topics take records from producers
    Promote(PromoteArgs),
    /// Choose between a standby and its source, after the source has gone back in time
    Choose(choose::ChooseArgs),
    /// Remove the keys that the source has deleted while the mirror was behind
    Repair(RepairArgs),
    /// After a promotion, make the former source's topics mirrors of the promoted ones
    Reverse(reverse::ReverseArgs),
    /// At a source, forget a mirror that no longer exists, so that erasures do not wait for it
    Forget(forget::ForgetArgs),
}

#[derive(Args, Debug)]
#[command(after_help = REPAIR_HELP)]
pub(crate) struct RepairArgs {
    /// The copier's file, in TOML
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// These topics instead of those that are stopped for keys: a name, or a pattern. May be given several times
    #[arg(long = "topic", value_name = "TOPIC")]
    selected: Vec<String>,
    /// Only compare the keys, and list those that would be removed
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; a script needs this
    #[arg(short, long)]
    yes: bool,
}

#[derive(Args, Debug)]
#[command(after_help = RUN_HELP)]
pub(crate) struct RunArgs {
    /// The copier's file, in TOML
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Only show which topics would be copied
    #[arg(long)]
    dry_run: bool,
    /// Serve the copier's metrics at this address, under /metrics and without a login
    #[arg(long, value_name = "IP:PORT", conflicts_with = "dry_run")]
    metrics: Option<SocketAddr>,
}

#[derive(Args, Debug)]
#[command(after_help = PROMOTE_HELP)]
pub(crate) struct PromoteArgs {
    /// The copier's file, in TOML
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Only these topics: a name, or a pattern such as 'orders.*'. May be given several times
    #[arg(long = "topic", value_name = "TOPIC")]
    selected: Vec<String>,
    /// Do not contact the source; what was not copied yet stays missing
    #[arg(long)]
    force: bool,
    /// Leave the source's topics writable; the records that they get later are not copied
    #[arg(long, conflicts_with = "force")]
    no_freeze: bool,
    /// Promote although clients would miss records, repeat them, or have other rights
    #[arg(long, conflicts_with = "force")]
    accept_differences: bool,
    /// Only show what would be promoted
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long)]
    yes: bool,
}

impl MirrorCommand {
    /// Returns whether the command takes its clusters and logins from a file instead of the flags.
    pub(crate) fn has_file(&self) -> bool {
        matches!(self, Self::Run(_) | Self::Promote(_) | Self::Choose(_) | Self::Repair(_) | Self::Reverse(_))
    }
}

pub(crate) async fn run(command: MirrorCommand, common: &Common) -> Outcome {
    if command.has_file() && [common.given.server, common.given.profile].contains(&FlagSource::Flag) {
        return Err(Failure::usage(
            "--server and --profile have no effect here; `from` and `to` in the file name the clusters",
        ));
    }
    match command {
        MirrorCommand::Run(args) => run::run(&args, common).await,
        MirrorCommand::Promote(args) => promote::run(&args, common).await,
        MirrorCommand::Choose(args) => choose::run(&args, common).await,
        MirrorCommand::Repair(args) => repair::run(&args, common).await,
        MirrorCommand::Reverse(args) => reverse::run(&args, common).await,
        MirrorCommand::Forget(args) => forget::run(&args, common).await,
        MirrorCommand::List => output::print(common.output, &List(connect(common).await?.mirrors().list().await?)),
        MirrorCommand::Describe { mirror } => {
            output::print(common.output, &describe(&connect(common).await?, &mirror).await?)
        }
    }
}

async fn describe(client: &Client, name: &str) -> Outcome<Mirror> {
    client.mirrors().describe(name).await?.ok_or_else(|| {
        let message = format!(
            "cluster {} has no mirror `{name}`, or this user may describe none of its topics; `flowstone mirror list` \
             at the destination shows all",
            client.cluster_id()
        );
        Failure::new(Exit::NotFound, message)
    })
}

pub(crate) fn read_file(path: &Path) -> Outcome<MirrorFile> {
    let is_name = !path.exists() && path.extension().is_none();
    let hint = if is_name { "; give the copier's file, not the mirror's name" } else { "" };
    MirrorFile::read(path).map_err(|error| Failure::usage(format!("{error}{hint}")))
}

/// Parses the values of `--topic`. They may name topics as the source does, or as the destination does.
fn selection(selected: &[String], file: &MirrorFile) -> Outcome<(Names, Selection)> {
    let names = Names::parse(selected).map_err(|why| Failure::usage(format!("--topic: {why}")))?;
    let items = names.clone();
    let prefix = file.prefix.clone();
    let selection: Selection =
        Arc::new(move |name| names.is_empty() || names.matches(name) || names.matches(&format!("{prefix}{name}")));
    Ok((items, selection))
}

fn refused(cause: Refusal, message: String) -> Failure {
    let exit = match cause {
        Refusal::Invalid => Exit::Usage,
        Refusal::Denied => Exit::Denied,
        Refusal::Unreachable => Exit::Unreachable,
    };
    Failure::new(exit, message)
}
