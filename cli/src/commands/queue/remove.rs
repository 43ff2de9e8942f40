//! `flowstone queue delete`: deletes queues.

use super::view::warn_of_topics;
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm, say};
use crate::output::{self, Done, List, counted};
use clap::Args;
use flowstone_client::ErrorCode;
use flowstone_client::admin::QueueDescription;

/// Delete queues. Their topics and dead letters stay
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone queue delete mail --dry-run    Show how many records are not finished
  flowstone queue delete mail --force      Also end its workers")]
pub(crate) struct DeleteArgs {
    /// Names of the queues
    #[arg(required = true, value_name = "QUEUE")]
    queues: Vec<String>,
    /// Delete a queue that has workers; they end with an error
    #[arg(long)]
    force: bool,
    /// Skip the queues that do not exist
    #[arg(long)]
    if_exists: bool,
    /// Delete nothing, and show what would be deleted
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation. Without a terminal nothing is asked
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn run(args: &DeleteArgs, common: &Common) -> Outcome {
    let admin = connect(common).await?.admin();
    // Check all queues before the first one is deleted.
    let (mut names, mut whats) = (Vec::new(), Vec::new());
    for name in &args.queues {
        if names.contains(&name) {
            continue;
        }
        let QueueDescription { queue, figures, .. } = match admin.describe_queue(name, 0).await {
            Err(error) if args.if_exists && error.code() == ErrorCode::UnknownQueue => continue,
            described => described?,
        };
        if queue.hidden_topics > 0 {
            warn_of_topics(&queue);
        }
        if figures.workers > 0 && !args.force {
            let workers = counted(figures.workers.into(), "worker");
            return Err(Failure::failed(format!("queue {name} has {workers}; stop them first, or use --force")));
        }
        let unknown = || "an unknown number of unfinished records".to_owned();
        names.push(name);
        whats.push(format!(
            "queue {name} with {}",
            figures.lag.map_or_else(unknown, |lag| counted(lag, "unfinished record"))
        ));
    }
    if !args.dry_run && !names.is_empty() {
        confirm(&format!("Delete {} permanently? The topics keep their records.", whats.join(", ")), args.yes)?;
    }
    let mut done = Vec::new();
    for (name, what) in names.into_iter().zip(whats) {
        if !args.dry_run {
            admin.delete_queue(name, args.force).await?;
        }
        say(format_args!("{what} {}", if args.dry_run { "would be deleted" } else { "deleted" }));
        done.push(Done::new(name, "deleted", args.dry_run));
    }
    output::print_done(common.output, &List(done))
}
