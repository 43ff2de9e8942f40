//! `flowstone queue`: manages queues, and works on their records.

mod command;
mod define;
mod deleted;
mod interruption;
mod job;
pub(crate) mod losses;
mod pause;
mod remove;
mod retry;
mod seek;
pub(crate) mod settings;
mod take;
mod until;
mod variables;
mod view;
mod work;

use crate::command_line::args::Common;
use crate::failure::Outcome;
use clap::Subcommand;
use flowstone_basics::text::printable;

const EXAMPLES: &str = "\
Examples:
  flowstone queue create mail --topic jobs --dead-letters jobs.dead
  flowstone queue work mail --parallel 8 -- ./send.sh    Run a command for each record
  flowstone queue describe mail --open                   Show what is not finished, and why
  flowstone queue retry mail --dry-run                   Preview the retry of its dead letters";

/// Manage queues and run their workers: many workers on one partition, with retries and dead letters
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum QueueCommand {
    Create(define::CreateArgs),
    Alter(define::AlterArgs),
    List(view::ListArgs),
    Describe(view::DescribeArgs),
    /// Stop the deliveries of a queue. Its workers stay connected, and finish the jobs that they have
    #[command(after_help = pause::EXAMPLES)]
    Pause(pause::PauseArgs),
    /// Continue the deliveries of a paused queue
    #[command(after_help = pause::EXAMPLES)]
    Resume(pause::PauseArgs),
    Drop(job::DropArgs),
    Reject(job::RejectArgs),
    RunNow(job::RunNowArgs),
    Retry(retry::RetryArgs),
    Seek(seek::SeekArgs),
    Delete(remove::DeleteArgs),
    Undelete(deleted::UndeleteArgs),
    Purge(deleted::PurgeArgs),
    Take(take::TakeArgs),
    Work(work::WorkArgs),
}

pub(crate) async fn run(command: QueueCommand, common: &Common) -> Outcome {
    match command {
        QueueCommand::Create(args) => define::create(&args, common).await,
        QueueCommand::Alter(args) => define::alter(&args, common).await,
        QueueCommand::List(args) if args.deleted => deleted::list(&args.queues, common).await,
        QueueCommand::List(args) => view::list(&args, common).await,
        QueueCommand::Describe(args) => view::describe(&args, common).await,
        QueueCommand::Pause(args) => pause::run(&args, true, common).await,
        QueueCommand::Resume(args) => pause::run(&args, false, common).await,
        QueueCommand::Drop(args) => job::drop(&args, common).await,
        QueueCommand::Reject(args) => job::reject(&args, common).await,
        QueueCommand::RunNow(args) => job::run_now(&args, common).await,
        QueueCommand::Retry(args) => retry::run(&args, common).await,
        QueueCommand::Seek(args) => seek::run(&args, common).await,
        QueueCommand::Delete(args) => remove::run(&args, common).await,
        QueueCommand::Undelete(args) => deleted::undelete(&args, common).await,
        QueueCommand::Purge(args) => deleted::purge(&args, common).await,
        QueueCommand::Take(args) => take::run(&args, common).await,
        QueueCommand::Work(args) => work::run(&args, common).await,
    }
}
