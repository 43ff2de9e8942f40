//! `flowstone table resume`: lets a table go on after its topic has lost records, or was replaced.

use super::describe::effect;
use super::lake::{Existing, patience};
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{confirm, say, would_ask};
use crate::output::{self, List, Row};
use clap::{ArgGroup, Args};
use flowstone_table_client::Topic;
use flowstone_table_client::resume::{self, ResumeAt, Step};
use serde::Serialize;

const EXAMPLES: &str = "\
Examples:
  flowstone table resume orders --in ./lake --skip                   Retention or compaction has passed it
  flowstone table resume orders --in ./lake --at backup              The topic was restored
  flowstone table resume orders --in ./lake --at same                A standby was promoted
  flowstone table resume orders --in ./lake --at 2=1500 --dry-run    Partition 2 has lost its end";

/// Choose where a stopped table goes on. All its rows stay, and it notes the move
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, group = ArgGroup::new("choice").required(true))]
pub(crate) struct ResumeArgs {
    #[command(flatten)]
    target: Existing,

    /// Accept the gap that retention or compaction has left
    #[arg(long, group = "choice")]
    skip: bool,

    /// `backup` (where a restored topic's backup ended), `same` (the table's offsets, or where the topic parts from
    /// what the table has read), `start`, `end`, or PARTITION=OFFSET,...
    #[arg(long, value_name = "WHERE", group = "choice")]
    at: Option<ResumeAt>,

    /// Go on with this topic, if it has another name now
    #[arg(long, value_name = "NAME", conflicts_with = "skip")]
    topic: Option<String>,

    /// Show the moves, but change nothing
    #[arg(long)]
    dry_run: bool,

    /// Do not ask for confirmation. Without a terminal, --at requires it
    #[arg(short, long)]
    yes: bool,
}

#[derive(Serialize)]
struct Move {
    partition: i32,
    from: i64,
    to: i64,
    /// The offset up to which the table has the topic's records; `None` if that could not be checked.
    shared_to: Option<i64>,
}

impl Move {
    fn of(step: &Step) -> Self {
        let advance = step.advance;
        Self {
            partition: advance.partition,
            from: advance.from.offset,
            to: advance.to.offset,
            shared_to: step.shared_to,
        }
    }

    /// Says what the move means for the rows.
    fn effect(&self) -> String {
        let Self { from, to, shared_to, .. } = *self;
        match shared_to {
            None if from == to => "not checked".to_owned(),
            None => format!("{}; earlier ones are not checked", effect(from, to)),
            Some(shared) if shared >= to => effect(from, to),
            Some(shared) if from > to => format!("{}; {}", effect(shared, to), effect(from, to)),
            Some(shared) => effect(shared, to),
        }
    }
}

impl Row for Move {
    const HEADINGS: &'static [&'static str] = &["PARTITION", "FROM", "TO", "EFFECT"];
    const NARROW: usize = 4;

    fn cells(&self) -> Vec<String> {
        vec![self.name(), self.from.to_string(), self.to.to_string(), self.effect()]
    }

    fn name(&self) -> String {
        self.partition.to_string()
    }
}

pub(super) async fn run(args: &ResumeArgs, common: &Common) -> Outcome {
    let (table, version) = args.target.open().await?;
    let name = &args.target.table;
    let client = connect(common).await?;
    let topic = Topic::look_up(&client, args.topic.as_ref().unwrap_or(&version.progress.topic)).await?;
    let steps = resume::plan(&client, &version.progress, &topic, args.at.as_ref().unwrap_or(&ResumeAt::Skip)).await?;
    let removed = if args.skip {
        // Only this needs the permission to read. If it fails, the moves still help, and the writer stops at the rest.
        let found = resume::removed_tombstones(&client, &version.progress, &topic).await;
        if steps.is_empty() { found? } else { found.unwrap_or_default() }
    } else {
        Default::default()
    };

    output::print(common.output, &List(steps.iter().map(Move::of).collect()))?;
    if steps.iter().any(|step| step.shared_to.is_none()) {
        say(format_args!(
            "warning: it is unknown where {} parts from what the table has read; if new records have taken offsets that \
             the table has passed, it skips them, unless `--at PARTITION=OFFSET` names the first of those",
            topic.description.name
        ));
    }
    for (partition, below) in &removed {
        say(format_args!(
            "partition {partition} goes on where it is, without the tombstones that compaction has removed below offset \
             {below}; the table's present state may then show deleted keys"
        ));
    }

    if steps.is_empty() && removed.is_empty() {
        say(format_args!("retention has not passed the table {name}, so nothing was changed"));
    } else if args.dry_run {
        say(format_args!("dry run: the table {name} would go on at these offsets"));
    } else if args.at.is_some() && !args.yes && !would_ask(args.yes) {
        return Err(Failure::usage(
            "nothing was changed: gaps and second rows stay, so without a terminal --at needs --yes",
        ));
    } else {
        confirm(&format!("Let the table {name} go on at these offsets?"), args.yes)?;
        if !steps.is_empty() {
            resume::commit(&table, &topic, &steps, &patience(common)).await?;
        }
        if !removed.is_empty() {
            resume::accept_removed_tombstones(&table, &removed, &patience(common)).await?;
        }
        say(format_args!("`flowstone table run` now goes on at these offsets"));
    }
    Ok(())
}
