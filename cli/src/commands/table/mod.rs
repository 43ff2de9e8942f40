//! `flowstone table`: copies a topic into an Iceberg table, and manages that table.

mod describe;
mod erase;
mod lake;
mod resume;
mod run;
mod run_many;
mod verify;

use crate::command_line::args::Common;
use crate::failure::{Exit, Failure, Outcome};
use clap::Subcommand;
use flowstone_tables::{Error, ErrorKind};

const EXAMPLES: &str = "\
Examples:
  flowstone table run orders --to ./lake          Copy the topic, and keep the table current
  flowstone table describe orders --in ./lake     Its rows, columns and lag";

/// Copy a topic into an Apache Iceberg table, which SQL engines read
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum TableCommand {
    Run(Box<run::RunArgs>),
    Describe(Box<describe::DescribeArgs>),
    Verify(Box<verify::VerifyArgs>),
    Erase(Box<erase::EraseArgs>),
    Resume(Box<resume::ResumeArgs>),
}

pub(crate) async fn run(command: TableCommand, common: &Common) -> Outcome {
    match command {
        TableCommand::Run(args) => run::run(&args, common).await,
        TableCommand::Describe(args) => describe::run(&args, common).await,
        TableCommand::Verify(args) => verify::run(&args, common).await,
        TableCommand::Erase(args) => erase::run(&args, common).await,
        TableCommand::Resume(args) => resume::run(&args, common).await,
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match error.kind() {
            ErrorKind::Unavailable => Exit::Unreachable,
            ErrorKind::Denied => Exit::Denied,
            ErrorKind::NotFound => Exit::NotFound,
            ErrorKind::Settings => Exit::Usage,
            _ => Exit::Failed,
        };
        Failure::new(exit, error.to_string())
    }
}
