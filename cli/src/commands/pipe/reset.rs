//! `flowstone pipe reset`: makes a stopped pipe start over, or removes it.

use super::File;
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::Outcome;
use crate::output::stdio::{confirm, say};
use crate::output::{self, Done, List};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use flowstone_basics::text::printable;
use flowstone_pipes::{Reset, describe_reset};

const EXAMPLES: &str = "\
Stop the pipe's runners first. The topics and tables that it has filled stay.

Examples:
  flowstone pipe reset shop.toml                          # copy all tables again
  flowstone pipe reset shop.toml --table public.orders    # only this one
  flowstone pipe reset shop.toml --remove                 # the pipe is no longer needed";

/// Make a stopped pipe start over, or remove it
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ResetArgs {
    #[command(flatten)]
    file: File,

    /// Of a pipe from PostgreSQL, copy only this table again
    #[arg(long, value_name = "TABLE", value_parser = NonEmptyStringValueParser::new())]
    table: Option<String>,

    /// Remove all that the pipe keeps for itself, such as its replication slot and its publication
    #[arg(long, conflicts_with = "table")]
    remove: bool,

    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn run(args: ResetArgs, common: &Common) -> Outcome {
    let pipe = args.file.read(common)?;
    let client = connect(common).await?;
    let what = Reset { table: args.table, remove: args.remove };
    let verb = if what.remove { "Remove" } else { "Reset" };
    confirm(&printable(&format!("{} {verb} pipe {}?", describe_reset(&pipe, &what), pipe.name)), args.yes)?;
    for step in flowstone_pipes::reset(&client, &pipe, &what).await? {
        say(format_args!("{step}"));
    }
    if !what.remove {
        say(format_args!("to start it: {}", args.file.run_command(common)));
    }
    let result = if what.remove { "removed" } else { "reset" };
    output::print_done(common.output, &List(vec![Done::new(&pipe.name, result, false)]))
}
