//! `flowstone queue`: manages queues, and works on their records.

mod command;
mod define;
pub(crate) mod losses;
mod remove;
mod seek;
pub(crate) mod settings;
mod take;
mod until;
mod view;
mod work;

use crate::command_line::args::Common;
use crate::failure::Outcome;
use clap::Subcommand;

const EXAMPLES: &str = "\
Examples:
  flowstone queue create mail --topic jobs --dead-letters jobs.dead
  flowstone queue work mail --parallel 8 -- ./send.sh    Run a command for each record
  flowstone queue describe mail --open                   Show what is not finished, and why";

/// Manage queues and run their workers: many workers on one partition, with retries and dead letters
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum QueueCommand {
    Create(define::CreateArgs),
    Alter(define::AlterArgs),
    List(view::ListArgs),
    Describe(view::DescribeArgs),
    Seek(seek::SeekArgs),
    Delete(remove::DeleteArgs),
    Take(take::TakeArgs),
    Work(work::WorkArgs),
}

pub(crate) async fn run(command: QueueCommand, common: &Common) -> Outcome {
    match command {
        QueueCommand::Create(args) => define::create(&args, common).await,
        QueueCommand::Alter(args) => define::alter(&args, common).await,
        QueueCommand::List(args) => view::list(&args, common).await,
        QueueCommand::Describe(args) => view::describe(&args, common).await,
        QueueCommand::Seek(args) => seek::run(&args, common).await,
        QueueCommand::Delete(args) => remove::run(&args, common).await,
        QueueCommand::Take(args) => take::run(&args, common).await,
        QueueCommand::Work(args) => work::run(&args, common).await,
    }
}
