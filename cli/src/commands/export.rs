//! `flowstone export`: prints a cluster's topics, queues, roles, ACLs, quotas and levels of compatibility as a file for `apply`.

use crate::command_line::args::Common;
use crate::commands::apply::state::{self, Section};
use crate::commands::apply::write::write;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use crate::output::{self, Format};
use clap::Args;

/// Print topics, queues, their settings, roles, ACLs, quotas and the schemas' levels of compatibility as a file for `flowstone apply`
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone export > cluster.toml
  flowstone export --only topics > topics.toml

The file has no records, positions of queues, schemas, passwords, mirror topics, pins or settings of the cluster, such as the autopilot's. The
users, topics and queues that it leaves out are named on stderr.")]
pub(crate) struct ExportArgs {
    /// Only these sections
    #[arg(long, value_name = "SECTION,...", value_delimiter = ',', ignore_case = true)]
    only: Vec<Section>,
}

pub(crate) async fn run(args: ExportArgs, common: &Common) -> Outcome {
    if common.output != Format::Table {
        return Err(Failure::usage("`flowstone export` writes only TOML; leave out -o"));
    }
    let sections = if args.only.is_empty() { Section::ALL.into() } else { args.only.iter().copied().collect() };
    let (mut state, _) = state::fetch(&connect(common).await?, &sections, |_| true).await?;
    for left_out in state.leave_out() {
        say(format_args!("warning: {left_out}"));
    }
    if args.only.is_empty() {
        state.leave_out_empty_sections();
    }
    output::print_line(&write(&state))
}
