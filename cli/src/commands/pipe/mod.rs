//! `flowstone pipe`: checks, runs, lists and resets pipes.

mod reset;
mod run;
mod view;

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::say;
use crate::output::{self, List, counted, shell};
use clap::{Args, Subcommand};
use flowstone_pipes::{Error, Level, PipeFile};
use std::path::PathBuf;
use view::Findings;

const EXAMPLES: &str = "\
A file such as shop.toml copies a table, and then its changes, to the topic shop.public.orders:
  name = \"shop\"
  [from]
  postgres = \"postgresql://app@db/shop\"
  tables = [\"public.orders\"]

Examples:
  flowstone pipe check shop.toml
  flowstone pipe run shop.toml
  flowstone pipe list";

const CHECK_HELP: &str = "\
It changes nothing. Exit code 1: something is refused, so the pipe would not run.

Examples:
  flowstone pipe check shop.toml
  flowstone pipe check shop.toml -o json | jq -r '.[].sql // empty'    # only the SQL that mends";

/// Copy changes from and to PostgreSQL, call webhooks, or keep an SQL query running
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum PipeCommand {
    /// Try all that a pipe needs, and print the SQL that mends what is missing
    #[command(after_help = CHECK_HELP)]
    Check(File),
    Run(run::RunArgs),
    /// List the pipes of this cluster, with their state and lag
    #[command(after_help = "Examples:\n  flowstone pipe list\n  flowstone pipe list -o wide    # with both ends")]
    List,
    Reset(reset::ResetArgs),
}

#[derive(Args, Debug)]
pub(crate) struct File {
    /// The pipe's file, in TOML
    #[arg(value_name = "FILE")]
    path: PathBuf,
}

impl File {
    fn read(&self, common: &Common) -> Outcome<PipeFile> {
        if common.other_registry.registry.as_ref().is_some_and(|url| !url.is_empty()) {
            say(format_args!("warning: a pipe uses the cluster's schema registry, and not that of your settings"));
        }
        let is_name = !self.path.exists() && self.path.extension().is_none();
        let hint = if is_name { "; give the pipe's file, not its name" } else { "" };
        PipeFile::read(&self.path).map_err(|error| Failure::usage(format!("{error}{hint}")))
    }

    /// Returns the command that runs this pipe on the same cluster.
    fn run_command(&self, common: &Common) -> String {
        format!("flowstone pipe run {}{}", shell::quoted(&self.path.to_string_lossy()), common.typed_flags())
    }
}

pub(crate) async fn run(command: PipeCommand, common: &Common) -> Outcome {
    match command {
        PipeCommand::Check(file) => check(&file, common).await,
        PipeCommand::Run(args) => run::run(&args, common).await,
        PipeCommand::List => output::print(common.output, &List(flowstone_pipes::list(&connect(common).await?).await?)),
        PipeCommand::Reset(args) => reset::run(args, common).await,
    }
}

async fn check(file: &File, common: &Common) -> Outcome {
    let pipe = file.read(common)?;
    let findings = flowstone_pipes::check(&connect(common).await?, &pipe).await?;
    let refused = findings.iter().filter(|finding| matches!(finding.level, Level::Refused)).count() as u64;
    match output::print(common.output, &Findings(findings)) {
        // A script that reads only the first lines must still get the verdict.
        Ok(()) | Err(Failure::OutputClosed) => {}
        failed => return failed,
    }
    if refused > 0 {
        let refusals = counted(refused, "refusal");
        return Err(Failure::failed(format!("pipe {} cannot run; mend the {refusals}, and check again", pipe.name)));
    }
    say(format_args!("pipe {} can run: {}", pipe.name, file.run_command(common)));
    Ok(())
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match error {
            Error::Passing(_) => Exit::Unreachable,
            Error::Denied(_) => Exit::Denied,
            Error::Stop(_) => Exit::Failed,
        };
        Failure::new(exit, error.to_string())
    }
}
