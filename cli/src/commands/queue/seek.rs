//! `flowstone queue seek`: continues a queue at other offsets.

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm, say, would_ask};
use crate::output::{self, List, Row, counted};
use crate::values::position;
use clap::Args;
use flowstone_client::admin::{QueueMove, QueuePosition};
use flowstone_client::{ErrorCode, SeekQueue};
use std::collections::BTreeSet;

/// Continue a queue at another position. It forgets its open records, and delivers all records from there on
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone queue seek mail --to start --dry-run           Show what would be delivered again
  flowstone queue seek mail --to @-1h                      Deliver the last hour again
  flowstone queue seek mail --to end                       Skip all unfinished records
  flowstone queue seek mail --to 42 --topic jobs -p 0      Continue at offset 42 of one partition")]
pub(crate) struct SeekArgs {
    /// Name of the queue
    queue: String,
    /// New position: start, end, an offset or @TIME (2026-01-31T12:00:00Z, milliseconds since 1970, or @-1h for an hour
    /// ago)
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, value_parser = position::of_queue)]
    to: QueuePosition,
    /// Change the position only in this topic; may be given several times
    #[arg(long = "topic", value_name = "TOPIC", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    topics: Vec<String>,
    /// Change the position only in this partition of each topic; may be given several times
    #[arg(short, long = "partition", value_name = "PARTITION", value_parser = clap::value_parser!(i32).range(0..))]
    partitions: Vec<i32>,
    /// Move a queue that has workers; they lose the records that they have
    #[arg(long)]
    force: bool,
    /// Change nothing, and show the new positions
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation. Without a terminal nothing is asked
    #[arg(short, long)]
    yes: bool,
}

impl Row for QueueMove {
    const HEADINGS: &'static [&'static str] = &["TOPIC", "PARTITION", "FROM", "TO"];
    const NARROW: usize = 4;

    fn cells(&self) -> Vec<String> {
        let from = self.from.map_or_else(|| "unknown".to_owned(), |offset| offset.to_string());
        vec![self.topic.clone(), self.partition.to_string(), from, self.to.to_string()]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

/// Returns each of `named` once, or `None`, which stands for all, if there is none.
fn each_or_all<T: Ord>(named: impl Iterator<Item = T>) -> BTreeSet<Option<T>> {
    let each: BTreeSet<_> = named.map(Some).collect();
    if each.is_empty() { BTreeSet::from([None]) } else { each }
}

pub(super) async fn run(args: &SeekArgs, common: &Common) -> Outcome {
    let (admin, name) = (connect(common).await?.admin(), &args.queue);
    let mut request = SeekQueue::new(name).force(args.force);
    for topic in each_or_all(args.topics.iter().map(String::as_str)) {
        for partition in each_or_all(args.partitions.iter().copied()) {
            request = request.to(topic, partition, args.to);
        }
    }
    let moves = match admin.seek_queue(request.clone().dry_run(true)).await {
        Err(error) if error.code() == ErrorCode::GroupNotEmpty => {
            // People look at the plan before they decide to stop the workers.
            if args.dry_run {
                output::print(common.output, &List(admin.seek_queue(request.force(true).dry_run(true)).await?))?;
            }
            return Err(Failure::failed(format!("queue {name} has workers; stop them first, or use --force")));
        }
        moves => moves?,
    };
    let moves = if args.dry_run {
        moves
    } else {
        if would_ask(args.yes) {
            say(format_args!("{}", output::table_of(&moves, false)));
        }
        let partitions = counted(moves.len() as u64, "partition");
        confirm(&format!("Change the position of queue {name} in {partitions}?"), args.yes)?;
        admin.seek_queue(request).await?
    };
    output::print(common.output, &List(moves))?;
    say(format_args!(
        "queue {name} {} at the listed offsets: unfinished records before them are skipped, and finished ones after \
         them come again",
        if args.dry_run { "would continue" } else { "continues" }
    ));
    Ok(())
}
