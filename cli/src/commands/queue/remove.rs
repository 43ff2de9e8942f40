//! `flowstone queue delete`: deletes queues.

use super::view::warn_of_topics;
use crate::command_line::args::Common;
use crate::commands::undoing::{Prospect, Thing};
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm, say};
use crate::output::{self, Done, List, Row, counted};
use clap::Args;
use flowstone_client::admin::QueueDescription;
use flowstone_client::{DeleteQueue, ErrorCode};
use serde::Serialize;

/// Delete queues. Their topics and dead letters stay
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone queue delete mail --dry-run    Show how many records are not finished
  flowstone queue delete mail --force      Also end its workers

For the time of the cluster's setting undelete.window, `flowstone queue undelete QUEUE` brings a queue back.")]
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
    /// Remove the progress at once, so that the deletion cannot be undone
    #[arg(long)]
    now: bool,
    /// Delete nothing, and show what would be deleted
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation. Without a terminal nothing is asked
    #[arg(short, long)]
    yes: bool,
}

/// Output of `queue delete` for one queue.
#[derive(Debug, Serialize)]
struct Deleted {
    #[serde(flatten)]
    done: Done,
    /// Until when the queue can come back. JSON has it only if the queue is known to be kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    kept_until_ms: Option<i64>,
}

impl Row for Deleted {
    const HEADINGS: &'static [&'static str] = Done::HEADINGS;
    const NARROW: usize = Done::NARROW;

    fn cells(&self) -> Vec<String> {
        self.done.cells()
    }

    fn name(&self) -> String {
        self.done.name()
    }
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
        let question = Prospect::for_question(&admin, args.now, args.yes).await.question(&whats.join(", "));
        confirm(&format!("{question} The topics keep their records."), args.yes)?;
    }
    let mut done = Vec::new();
    for (name, what) in names.into_iter().zip(whats) {
        let mut kept_until_ms = None;
        if args.dry_run {
            say(format_args!("{what} would be deleted"));
        } else {
            let deletion = admin.delete_queue_with(DeleteQueue::new(name).force(args.force).now(args.now)).await?;
            say(format_args!("{what} deleted"));
            Thing::Queue.tell_undo(name, &deletion, common);
            kept_until_ms = deletion.kept.until_ms();
        }
        done.push(Deleted { done: Done::new(name, "deleted", args.dry_run), kept_until_ms });
    }
    if args.dry_run && !done.is_empty() {
        Prospect::of(&admin, args.now).await.tell();
    }
    output::print_done(common.output, &List(done))
}
