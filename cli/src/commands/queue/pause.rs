//! `flowstone queue pause` and `resume`: stop and continue the deliveries of a queue.

use super::printable;
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::Outcome;
use crate::output;
use crate::output::stdio::say;
use clap::Args;
use flowstone_client::AlterQueue;

pub(super) const EXAMPLES: &str = "\
Examples:
  flowstone queue pause mail
  flowstone queue resume mail";

#[derive(Args, Debug)]
pub(crate) struct PauseArgs {
    /// Name of the queue
    queue: String,
    /// Only check the change
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(args: &PauseArgs, is_paused: bool, common: &Common) -> Outcome {
    let change = AlterQueue::new(&args.queue).paused(is_paused).validate_only(args.dry_run);
    let queue = connect(common).await?.admin().alter_queue(change).await?;
    let would = if args.dry_run { "would be " } else { "" };
    let done = if is_paused { "paused; workers finish the jobs that they have" } else { "resumed" };
    say(format_args!("queue {} {would}{done}", printable(&queue.name)));
    if is_paused && !queue.holds_jobs {
        say(format_args!(
            "note: retention still deletes jobs that wait too long; `flowstone queue alter --hold` keeps them"
        ));
    }
    output::print_done(common.output, &queue)
}
