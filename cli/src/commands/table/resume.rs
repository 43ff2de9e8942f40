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
use flowstone_table_client::resume::{self, ResumeAt};
use flowstone_tables::Advance;
use serde::Serialize;

const EXAMPLES: &str = "\
Examples:
  flowstone table resume orders --in ./lake --skip                   Retention has passed the table
  flowstone table resume orders --in ./lake --at backup              The topic was restored
  flowstone table resume orders --in ./lake --at 2=1500 --dry-run    Partition 2 has lost its end";

/// Choose where a stopped table goes on. All its rows stay, and it notes the move
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES, group = ArgGroup::new("choice").required(true))]
pub(crate) struct ResumeArgs {
    #[command(flatten)]
    target: Existing,

    /// Accept the gap that retention has left
    #[arg(long, group = "choice")]
    skip: bool,

    /// `backup` (where a restored topic's backup ended), `same` (the table's offsets, or the end if that is lower),
    /// `start`, `end`, or PARTITION=OFFSET,...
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
}

impl Row for Move {
    const HEADINGS: &'static [&'static str] = &["PARTITION", "FROM", "TO", "EFFECT"];
    const NARROW: usize = 4;

    fn cells(&self) -> Vec<String> {
        vec![self.name(), self.from.to_string(), self.to.to_string(), effect(self.from, self.to)]
    }

    fn name(&self) -> String {
        self.partition.to_string()
    }
}

pub(super) async fn run(args: &ResumeArgs, common: &Common) -> Outcome {
    let ((table, version), name) = (args.target.open().await?, &args.target.table);
    let topic = Topic::look_up(&connect(common).await?, args.topic.as_ref().unwrap_or(&version.progress.topic)).await?;
    let advances = resume::plan(&version.progress, &topic, args.at.as_ref().unwrap_or(&ResumeAt::Skip))?;
    let shown = |it: &Advance| Move { partition: it.partition, from: it.from.offset, to: it.to.offset };
    output::print(common.output, &List(advances.iter().map(shown).collect()))?;
    if advances.is_empty() {
        say(format_args!("retention has not passed the table {name}, so nothing was changed"));
    } else if args.dry_run {
        say(format_args!("dry run: the table {name} would go on at these offsets"));
    } else if args.at.is_some() && !args.yes && !would_ask(args.yes) {
        return Err(Failure::usage(
            "nothing was changed: gaps and second rows stay, so without a terminal --at needs --yes",
        ));
    } else {
        confirm(&format!("Let the table {name} go on at these offsets?"), args.yes)?;
        resume::commit(&table, &topic, advances, &patience(common)).await?;
        say(format_args!("`flowstone table run` now goes on at these offsets"));
    }
    Ok(())
}
