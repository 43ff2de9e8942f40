//! `flowstone export`: prints a cluster's topics, queues, roles, ACLs, quotas, spaces and levels of compatibility as a file for `apply`.

mod left_out;

use crate::command_line::args::Common;
use crate::commands::apply::scope::Scope;
use crate::commands::apply::state::{self, Section, State};
use crate::commands::apply::write::write;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use crate::output::{self, Format};
use clap::Args;
use flowstone_client::Client;

/// Print topics, queues, their settings, roles, ACLs, quotas, spaces and the schemas' levels of compatibility as a file for `flowstone apply`
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone export > cluster.toml
  flowstone export --only topics > topics.toml

The file has no records, positions of queues, schemas, passwords, mirror topics, pins or settings of the cluster, such as the autopilot's. What the
cluster has of these is named on stderr.")]
pub(crate) struct ExportArgs {
    /// Only these sections
    #[arg(long, value_name = "SECTION,...", value_delimiter = ',', ignore_case = true)]
    only: Vec<Section>,
}

/// Without `--only`, the owner of a space gets the sections and the names that it can apply.
async fn within_own_spaces(args: ExportArgs, client: &Client) -> Outcome<(ExportArgs, Scope)> {
    if !args.only.is_empty() {
        return Ok((args, Scope::default()));
    }
    let listed = client.spaces().list_without_use().await;
    if !listed.is_ok_and(|listed| !listed.is_complete && !listed.spaces.is_empty()) {
        return Ok((args, Scope::default()));
    }
    say(format_args!(
        "note: the file has only what lies in your spaces; roles, quotas and spaces are for administrators"
    ));
    let only = vec![Section::Topics, Section::Queues, Section::Acls, Section::Compatibility];
    Ok((ExportArgs { only }, Scope::fetch(client).await?))
}

pub(crate) async fn run(args: ExportArgs, common: &Common) -> Outcome {
    if common.output != Format::Table {
        return Err(Failure::usage("`flowstone export` writes only TOML; leave out -o"));
    }
    let client = connect(common).await?;
    let (args, scope) = within_own_spaces(args, &client).await?;
    let sections = if args.only.is_empty() { Section::ALL.into() } else { args.only.iter().copied().collect() };
    let (mut state, topics) = state::fetch(&client, &sections, |_, name| scope.has(name)).await?;
    scope.confine(&mut state, &State::default());
    for left_out in state.leave_out() {
        say(format_args!("warning: {left_out}"));
    }
    if args.only.is_empty() {
        for left_out in left_out::find(&client, &Vec::from_iter(topics.into_values())).await {
            say(format_args!("note: {left_out}"));
        }
    }
    output::print_line(&write(&state))
}
